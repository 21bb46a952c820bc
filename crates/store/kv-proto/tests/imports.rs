//! Imports: every one comes back, and has the documented bytes.

use kv_proto::{Import, ImportedChange, ImportedPut, LeaseId, Revision, RpcError, Write};

pub(crate) fn example() -> Write<'static> {
    let put = ImportedPut::new(Revision::new(5), 2, Some(LeaseId::new(9)), b"value");
    let revision = Revision::new(7);
    let changes = [
        ImportedChange::new(revision, 0, b"key", Some(put)),
        ImportedChange::new(revision, 1, b"gone", None),
    ];
    Write::Import(Import::new(changes, Revision::new(8)).last())
}

pub(crate) fn encode(write: &Write<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    write.encode(&mut bytes).expect("it is short");
    bytes
}

#[test]
fn an_import_has_the_documented_bytes() {
    let expected = [
        b"\x05\x08\0\0\0\0\0\0\0\x01\x02\0\0\0\0\0\0\0".as_slice(),
        b"\x07\0\0\0\0\0\0\0\0\0\0\0\x03\0\0\0\x01\x05\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0",
        b"\x01\x09\0\0\0\0\0\0\0\x05\0\0\0\x07\0\0\0\0\0\0\0\x01\0\0\0\x04\0\0\0\0",
        b"keyvaluegone",
    ];

    let bytes = encode(&example());
    assert_eq!(bytes, expected.concat());
    assert_eq!(Write::decode(&bytes), Ok(example()));

    for cut in 0..bytes.len() {
        assert!(
            matches!(Write::decode(&bytes[..cut]), Err(RpcError::Malformed { .. })),
            "at {cut}"
        );
    }
    assert!(Write::decode(&[&*bytes, b"?"].concat()).is_err());
}
