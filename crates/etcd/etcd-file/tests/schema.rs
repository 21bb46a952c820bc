//! A written file has every field that etcd's tools look for in one of their own.

use std::io::Cursor;

use etcd_file::{Totals, Writer};

#[test]
fn a_file_has_the_metadata_of_a_snapshot_of_etcd() {
    let etcd = include_bytes!("data/etcd-3.7.4-users.db");
    let writer = Writer::new(Cursor::new(Vec::new())).unwrap();
    let (file, _) = writer.finish(&Totals { compacted: 1, applied_index: 1, term: 1 }, []).unwrap();

    // The value of a field follows its name.
    for field in ["confState{", "consistent_index\0", "storageVersion3.", "term\0"] {
        let is_in = |file: &[u8]| file.windows(field.len()).any(|it| it == field.as_bytes());
        assert!(is_in(etcd) && is_in(file.get_ref()), "{field:?}");
    }
}
