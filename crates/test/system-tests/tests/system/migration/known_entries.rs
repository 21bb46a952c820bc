//! The server's table of the entries in a data directory. A file that the table lacks would stay
//! behind when its node is set aside, and the next node would use it.

use std::fs;
use std::path::Path;

use kv_server::testing::is_known_entry;

use crate::access::secure;
use crate::migration::fixtures::AsEtcd;

fn assert_all_known(dir: &Path) {
    assert!(dir.join("meta").exists());
    for entry in fs::read_dir(dir).unwrap() {
        let name = entry.unwrap().file_name().into_string().unwrap();
        assert!(is_known_entry(&name), "add {name} to kv-data-dir/src/names.rs");
    }
}

#[test]
fn the_table_has_every_entry_of_a_secure_node() {
    let mut cluster = secure::bootstrap(1);
    secure::root(&cluster, 1).put(b"key", b"value").unwrap();
    cluster.stop(1);

    assert_all_known(&cluster.data_dir(1));
    assert!(!is_known_entry("config.yaml"));
}

#[test]
fn the_table_has_every_entry_of_members_with_etcds_flags() {
    let mut cluster = AsEtcd::new();
    cluster.start("abc", "abc", &[]);
    cluster.kv('a').put("key", "value").unwrap();

    cluster.kill("c");
    fs::remove_dir_all(cluster.data_dir('c').join("member")).unwrap();
    cluster.rejoin('c', "abc", &[]);
    cluster.kv('c').put("key", "after the rejoin").unwrap();

    for name in ['a', 'b', 'c'] {
        assert_all_known(&cluster.data_dir(name));
    }
}
