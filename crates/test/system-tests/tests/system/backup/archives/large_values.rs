//! Values that are larger than an object of the archive, and than a read of the log.

use kv_proto::{Range, Setting};
use kv_testkit::Cluster;
use kv_testkit::workload::incompressible;

use super::Archive;

#[test]
fn the_largest_value_is_restored_from_a_full_backup_and_from_the_log() {
    let cluster = Cluster::start(1);
    cluster.set(Setting::MaxRequestBytes, 10 << 20);
    let value = incompressible(1, 10 << 20);
    cluster.kv().put("in the full backup", &value).unwrap();

    let archive = Archive::new();
    let _archiver = archive.follow(&cluster, &[]);
    let revision = cluster.kv().put("in the log", &value).unwrap().get();
    archive.wait_for(revision);

    let restored = archive.restore_revision(revision).unwrap();
    for key in ["in the full backup", "in the log"] {
        assert!(*restored.store.range(&Range::key(key)).unwrap().kvs[0].value == *value, "{key}");
    }
}
