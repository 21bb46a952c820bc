//! Pins the bytes of a standby's commands, tables and journal, as `docs/internals/formats`
//! specifies them. A failing test has found a change of the format.

use std::fs;

use kv_proto::auth::AuthCommand;
use kv_proto::levels::STANDBY_LEVEL;
use kv_proto::standby::{Problem, SourceAuth, SourceCluster, SourceMember, StandbyCommand, Step};
use kv_proto::{ClusterCommand, ImportedChange, ImportedPut, LeaseId, LogCommand, Revision};
use kv_store::{Options, Position, Store};

/// A put of `k` with the value `va` and lease 7, at revision 5.
const PUT: &str = "0500000000000000 00000000 01000000 \
                   01 0400000000000000 0200000000000000 01 0700000000000000 02000000 6b 7661";

/// The deletion of `k` at revision 6.
const DELETION: &str = "0600000000000000 00000000 01000000 00 6b";

const SOURCE: &str = "c100000000000000 0100000000000000 0100000000000000 65 0100000000000000 \
                      0200000000000000 0100000000000000 6e 0100000000000000 0100000000000000 75";

fn bytes(hex: &str) -> Vec<u8> {
    let hex: String = hex.split_whitespace().collect();
    (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect()
}

fn source() -> SourceCluster {
    let mut member = SourceMember::default();
    member.id = 2;
    member.name = "n".into();
    member.client_urls = vec!["u".into()];

    let mut source = SourceCluster::default();
    source.cluster_id = 0xc1;
    source.endpoints = vec!["e".into()];
    source.members = vec![member];
    source
}

/// Returns every kind of step, with its encoding and its changes. All but the last one can be
/// applied in this order.
fn steps() -> Vec<(Step, String, &'static str)> {
    let revision = Revision::new(6);
    let leases = Step::Leases { granted: vec![(LeaseId::new(7), 9)], ended: vec![LeaseId::new(8)] };
    let commands = vec![
        AuthCommand::AddUser { name: "a".into(), hash: None },
        AuthCommand::AddRole { name: "r".into() },
    ];

    let steps = [
        (Step::Attach(source()), &*format!("00000000 {SOURCE}"), ""),
        (
            leases,
            "04000000 0100000000000000 0700000000000000 0900000000000000 \
             0100000000000000 0800000000000000",
            "",
        ),
        (
            Step::Users { commands, source: SourceAuth::new(3, false) },
            "05000000 0200000000000000 02000000 0100000000000000 61 00 \
             07000000 0100000000000000 72 0300000000000000 00",
            "",
        ),
        (
            Step::Copy { part: 0, revision: Revision::new(5), is_last: true },
            "03000000 00000000 0500000000000000 01",
            PUT,
        ),
        (Step::Stage { part: 0 }, "01000000 00000000", DELETION),
        (Step::Follow { part: 1 }, "02000000 01000000", ""),
        (
            Step::Progress { source_revision: Revision::new(8), lag_millis: Some(1) },
            "06000000 0800000000000000 01 0100000000000000",
            "",
        ),
        (Step::Problem(Problem::Other), "07000000 06000000", ""),
        (
            Step::Compared { revision, differences: 4 },
            "08000000 0600000000000000 0400000000000000",
            "",
        ),
        (Step::Cancel, "0b000000", ""),
        (Step::Switch, "09000000", ""),
        (Step::Drain { revision }, "0a000000 0600000000000000", ""),
        (Step::Open, "0c000000", ""),
        (Step::Promote { revision }, "0d000000 0600000000000000", ""),
    ];
    steps.map(|(step, hex, changes)| (step, hex.to_owned(), changes)).into()
}

fn command(position: u64, step: Step, changes: &str) -> ClusterCommand {
    let mut command = StandbyCommand::new(position, 0xaa, step).with_changes(bytes(changes));
    command.unix_millis = 0x70 + position;
    ClusterCommand::Standby(Box::new(command))
}

fn encoded(command: &ClusterCommand) -> Vec<u8> {
    let mut bytes = Vec::new();
    command.encode(&mut bytes).unwrap();
    bytes
}

#[test]
fn commands() {
    let head = "02 08000000 0f000000 0100000000000000 aa00000000000000 7100000000000000";
    for (step, hex, changes) in steps() {
        let command = command(1, step, changes);
        let golden = bytes(&[head, &hex, changes].concat());

        assert_eq!(encoded(&command), golden, "{command:?}");
        assert_eq!(LogCommand::decode(&golden).unwrap(), LogCommand::Cluster(command));
    }
}

#[test]
fn changes() {
    let put = ImportedPut::new(Revision::new(4), 2, Some(LeaseId::new(7)), b"va");
    let mut encoded = Vec::new();
    ImportedChange::new(Revision::new(5), 0, b"k", Some(put)).encode(&mut encoded);
    ImportedChange::new(Revision::new(6), 0, b"k", None).encode(&mut encoded);

    assert_eq!(encoded, bytes(&[PUT, DELETION].concat()));
}

#[test]
fn tables_journal_and_digest() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = Store::open(dir.path(), &Options::default()).unwrap();

    let steps = (0..13).zip(steps()).map(|(at, (step, _, changes))| command(at, step, changes));
    let raise = ClusterCommand::RaiseFeatureLevel(STANDBY_LEVEL);
    for (index, command) in (1..).zip([raise].into_iter().chain(steps)) {
        store.apply(Position { term: 1, index }, &encoded(&command)).unwrap().result.unwrap();
    }
    store.flush().unwrap();

    let standby = format!(
        "0c b401 0d00000000000000 aa00000000000000 7c00000000000000 03000000 {SOURCE} \
         0300000000000000 00 0800000000000000 00 0600000000000000 7000000000000000 \
         01 7b00000000000000 00 01 0600000000000000 0400000000000000 7800000000000000 \
         0300000000000000 0100000000000000"
    );
    let names = "0d 06 01 0161 01 0172";
    let staged = format!("0c 00 12 {DELETION}");

    let manifest = fs::read(dir.path().join("state.manifest")).unwrap();
    for hex in [&standby, names, &staged] {
        let golden = bytes(hex);
        assert!(manifest.windows(golden.len()).any(|found| found == golden), "{hex}");
    }

    // The digest also covers every change of the journal, and table 12 after each step.
    assert_eq!(store.digest(), (14, 12_119_024_253_794_174_216));
}
