//! `watch --batch` runs its command once for many changes.

use std::fs;

use kv_testkit::wait_until;

use crate::desk::Desk;
use crate::live::Node;

/// Changes 40 keys in one revision.
fn deploy(node: &Node, value: u32) {
    let lines: Vec<_> = (0..40).map(|key| format!("k{key}: {value}")).collect();
    let run = node.run_with(&["apply", "-", "--prefix", "app/"], lines.join("\n").as_bytes());
    assert_eq!(run.code, 0, "{run:?}");
}

#[test]
fn a_command_runs_at_the_start_for_each_change_and_once_for_all_changes_during_a_run() {
    let node = Node::start();
    let hold = node.dir.path().join("hold");
    let script = "echo $KV_REVISION; while [ -e hold ]; do sleep 0.05; done";

    // The first run does not wait for a key.
    fs::write(&hold, "").unwrap();
    let mut watch =
        node.spawn(&["watch", "app/", "--prefix", "--batch", "--exec", "sh", "-c", script]);
    assert_eq!(watch.line(), "1\n");

    (2..=4).for_each(|value| deploy(&node, value));
    node.run(&["compact", "4"]);
    fs::remove_file(&hold).unwrap();
    assert_eq!(watch.line(), "4\n");

    // A surplus run would print an earlier revision again.
    for revision in 5..=6 {
        deploy(&node, revision);
        assert_eq!(watch.line(), format!("{revision}\n"));
    }
}

#[test]
fn a_folder_without_the_flag_for_a_prefix_is_rejected() {
    // The command ends a watch that has started after all.
    Desk::new().fails("kv watch app/ --batch --exec sh -c 'kill $PPID'; :", 2, "add --prefix");
}

#[test]
fn a_failed_run_is_retried_without_another_change() {
    let node = Node::start();
    let script = "[ -e tried ] || { touch tried; exit 1; }; echo yes > done";
    let watch = node.spawn(&["watch", "app/", "--prefix", "--batch", "--exec", "sh", "-c", script]);

    watch.says("will run again");
    wait_until("the retry", || node.file("done") == "yes\n");
}
