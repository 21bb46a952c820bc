//! Damaged, missing and foreign objects: each is reported, and none is restored.

use std::fs;
use std::path::Path;

use kv_testkit::{Cluster, run, wait_for, wait_until};
use serde_json::Value;

use super::{Archive, pairs_at, put};

/// Archives a few writes, with two full backups or more. Returns the revisions of the writes.
fn fill(archive: &Archive, cluster: &Cluster) -> Vec<u64> {
    let mut client = cluster.client();
    let mut revisions = Vec::new();
    for (round, flags) in [&[][..], &["--full-interval", "1ms"], &[]].into_iter().enumerate() {
        let mut archiver = archive.follow(cluster, flags);
        if flags.is_empty() {
            for key in ["a", "b"] {
                revisions.push(put(&mut client, &format!("{key}{round}")));
                archive.wait_for(revisions[revisions.len() - 1]);
            }
        } else {
            archiver.wait_for_log("is complete");
        }
        archiver.stop();
    }
    revisions
}

#[test]
fn any_object_that_is_damaged_missing_or_foreign_is_reported_and_never_restored() {
    let archive = Archive::new();
    let other = Archive::new();
    let cluster = Cluster::start(1);
    let other_cluster = Cluster::start(1);
    let revisions = fill(&archive, &cluster);
    fill(&other, &other_cluster);
    archive.assert_intact();

    let mut client = cluster.client();
    let early = revisions[0];
    let last = revisions[3];
    let segments = archive.objects("/log/");
    let ends = |names: Vec<String>| [names[0].clone(), names[names.len() - 1].clone()];
    let mut names = [ends(archive.objects("/index/")), ends(archive.objects("/full/"))].concat();
    names.extend([1, segments.len() - 2, segments.len() - 1].map(|it| segments[it].clone()));

    let mut failures = 0;
    let mut fallbacks = 0;
    for name in names {
        let path = archive.path(&name);
        let kind = format!("/{}/", name.split('/').nth(1).unwrap());
        let intact = fs::read(&path).unwrap();
        let mut flipped = intact.clone();
        *flipped.last_mut().unwrap() ^= 1;
        let foreign = fs::read(other.path(&other.objects(&kind)[0])).unwrap();

        for content in [Some(flipped), Some(Vec::new()), Some(foreign), None] {
            match content {
                Some(bytes) => fs::write(&path, bytes).unwrap(),
                // Nothing can show that a last segment has existed.
                None if Some(&name) == segments.last() => continue,
                None => fs::remove_file(&path).unwrap(),
            }

            let (code, out, said) = run(&mut archive.command("verify", &[]));
            assert!(code == Some(3) && out.contains(&name), "{name}: {out}{said}");
            for (revision, result) in
                [(early, archive.restore_revision(early)), (last, archive.restore(&[]))]
            {
                match result {
                    Ok(restored) => {
                        assert_eq!(restored.pairs(), pairs_at(&mut client, revision), "{name}");
                        fallbacks += usize::from(restored.warnings.contains("older full backup"));
                    }
                    Err((code, said)) => {
                        assert!(code == 3 && said.contains(&name), "{name}: {said}");
                        failures += 1;
                    }
                }
            }
        }
        fs::write(&path, intact).unwrap();
    }
    assert!(failures >= 8 && fallbacks >= 4, "{failures} failures, {fallbacks} fallbacks");

    let stranger = format!("{}.bak", segments[segments.len() - 1]);
    fs::write(archive.path(&stranger), "").unwrap();
    let (code, out, _) = run(&mut archive.command("verify", &[]));
    assert!(code == Some(3) && out.contains(&format!("{stranger} is foreign")), "{out}");
    assert!(archive.restore(&[]).unwrap().warnings.contains(&stranger));

    let surplus = format!("{}1", archive.objects("/full/")[0].strip_suffix('0').unwrap());
    fs::write(archive.path(&surplus), "").unwrap();
    assert!(run(&mut archive.command("verify", &[])).1.contains(&format!("{surplus} is foreign")));
}

#[test]
fn what_a_restore_does_not_need_does_not_prevent_it() {
    let archive = Archive::new();
    let cluster = Cluster::start(1);
    fs::write(Path::new(&archive.url).join("Icon\r"), "").unwrap();
    let mut archiver = archive.follow(&cluster, &[]);

    let is_idle = |name: &String| {
        let text = String::from_utf8_lossy(&fs::read(archive.path(name)).unwrap()).into_owned();
        let header: Value = serde_json::from_str(text.split(' ').next().unwrap()).unwrap();
        header["content"]["after"] == header["content"]["end"]["index"]
    };
    let idle = wait_for("segments without entries", || {
        let idle: Vec<_> = archive.objects("/log/").into_iter().filter(is_idle).take(3).collect();
        (idle.len() == 3).then_some(idle)
    });
    let last = put(&mut cluster.client(), "key");
    archiver.stop();

    // The first idle segment precedes the full backup.
    fs::remove_file(archive.path(&idle[0])).unwrap();
    fs::write(archive.path(&idle[1]), "damaged").unwrap();
    fs::remove_file(archive.path(&idle[2])).unwrap();

    let restored = archive.restore(&[]).unwrap();
    assert_eq!(restored.store.revision().get(), last);
    assert!(idle.iter().all(|it| restored.warnings.contains(it)), "{}", restored.warnings);
    assert_eq!(run(&mut archive.command("verify", &[])).0, Some(3));
}

#[test]
fn a_restore_reports_a_hole_of_many_segments_in_one_line() {
    let archive = Archive::new();
    let cluster = Cluster::start(1);
    let mut client = cluster.client();
    let mut archiver = archive.follow(&cluster, &[]);
    let before = archive.objects("/log/").len();

    let mut revision = 0;
    for _ in 0..6 {
        revision = put(&mut client, "key");
        archive.wait_for(revision);
    }
    let hole = archive.objects("/log/").split_off(before);
    archive.wait_for(put(&mut client, "later"));
    archiver.stop();

    // A restore lists only the segments after the newest full backup.
    let mut archiver = archive.follow(&cluster, &["--full-interval", "1ms"]);
    archiver.wait_for_log("is complete");
    archiver.stop();
    for name in &hole {
        fs::remove_file(archive.path(name)).unwrap();
    }

    let (code, said) = archive.restore_revision(revision).err().unwrap();
    assert!(code == 3 && said.contains("and so are the"), "{said}");
    assert!(said.lines().count() <= 3, "{said}");
}

#[test]
fn an_archiver_notices_that_its_archive_was_deleted_and_fills_it_again() {
    let archive = Archive::new();
    let cluster = Cluster::start(1);
    let mut archiver = archive.follow(&cluster, &["--keep", "1d"]);
    wait_until("the first check", || archive.objects("/log/").len() > 3);

    fs::rename(&archive.url, archive.dir.path().join("moved")).unwrap();
    archive.wait_for(put(&mut cluster.client(), "key"));
    let last = put(&mut cluster.client(), "last");
    archiver.stop();

    assert_eq!(archive.newest_revision(), Ok(last));
}
