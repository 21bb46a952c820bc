//! [`Site`]: a source with its standby, for the tests of a switch. A cluster stands in for etcd.

use std::net::TcpListener;
use std::process::Command;

use etcd_messages::{AlarmRequest, AlarmResponse};
use kv_client::{Client, Kv};
use kv_proto::admin::Alarm;
use kv_proto::standby::{Phase, Standby};
use kv_proto::{AlarmCommand, LeaseCommand, LeaseId};
use kv_testkit::faults::{Relay, Tripwire};
use kv_testkit::semantics::leased;
use kv_testkit::{Cluster, Process, TIMEOUT, grpc, programs, run, wait_for_ok, wait_until};

pub(super) const LOCK_LEASE: LeaseId = LeaseId::new(7);

const STOP_REQUEST: &str = "stop every member";

/// A source with a lock, and its standby.
pub(super) struct Site {
    pub(super) mirror: Process,
    pub(super) source: Cluster,
    pub(super) standby: Cluster,
}

impl Site {
    pub(super) fn new(source_size: usize) -> Self {
        Self::of(Cluster::start(source_size), Cluster::start(1))
    }

    pub(super) fn of(source: Cluster, standby: Cluster) -> Self {
        source.wait_for_features();

        let mut client = source.client();
        let grant = LeaseCommand::Grant { id: Some(LOCK_LEASE), ttl_millis: 600_000 };
        client.change_leases(&grant).unwrap();
        client.put_with(leased(b"lock", LOCK_LEASE)).unwrap();

        let urls = source.endpoints().join(",");
        let address = standby.client_address(1);
        let mirror = Process::spawn(&mut migrate(&address, &["mirror", "--from-etcd", &urls]));
        wait_until("a comparison", || state(&standby.kv()).comparison.is_some());
        Self { mirror, source, standby }
    }

    pub(super) fn migrate(&self, words: &[&str]) -> Command {
        migrate(&self.standby.client_address(1), words)
    }

    /// Replaces the mirror with one that reads the source at this address.
    pub(super) fn mirror_from(&mut self, address: &str) {
        self.mirror.kill();
        self.mirror = Process::spawn(&mut self.migrate(&["mirror", "--from-etcd", address]));

        let standby = self.standby.kv();
        wait_until("the new URL", || state(&standby).source.endpoints[0].ends_with(address));
    }

    pub(super) fn phase(&self) -> Phase {
        state(&self.standby.kv()).phase
    }

    pub(super) fn alarms(&self) -> Vec<u64> {
        let response: AlarmResponse = wait_for_ok("the alarms", || {
            let mut client = grpc::Client::connect(&self.source.client_address(1)).unwrap();
            client.call("/etcdserverpb.Maintenance/Alarm", &AlarmRequest::default())
        });
        response.alarms.iter().map(|alarm| alarm.member_id).collect()
    }

    /// Returns a test for a frozen source that is cheap enough for a tripwire.
    pub(super) fn freeze_detector(&self) -> impl Fn() -> bool + Clone + use<> {
        let source = self.source.kv();
        move || source.delete("absent").is_err_and(|error| error.to_string().contains("CORRUPT"))
    }

    pub(super) fn kill_command(&self, nodes: impl IntoIterator<Item = usize>) -> String {
        let pids: Vec<_> =
            nodes.into_iter().map(|node| self.source.pid(node).to_string()).collect();
        format!("kill -9 {}", pids.join(" "))
    }

    /// Starts a switch, and returns when it waits for the source to stop.
    pub(super) fn drain(&self) -> Process {
        let switch = Process::spawn(&mut self.migrate(&["switch"]));
        switch.wait_for_log(STOP_REQUEST);
        switch
    }

    /// Starts a command, and cuts it off from the standby at the first moment with this state.
    pub(super) fn hold(
        &self,
        words: &[&str],
        phase: Phase,
        needs_alarm: bool,
    ) -> (Process, Tripwire) {
        let standby = self.standby.kv();
        let is_frozen = self.freeze_detector();
        let tripwire = Tripwire::to(self.standby.client_address(1), move || {
            state(&standby).phase == phase && (!needs_alarm || is_frozen())
        });

        let process = Process::spawn(&mut migrate(&tripwire.address(), words));
        tripwire.wait();
        (process, tripwire)
    }

    /// Does what `etcdctl alarm disarm` does.
    pub(super) fn disarm(&self) {
        let disarm = AlarmCommand::Disarm { kind: Alarm::Corrupt, member: self.alarms()[0] };
        self.source.client().change_alarms(disarm).unwrap();
    }

    /// Kills a member of the source, and forwards its address to the standby.
    pub(super) fn replace(&mut self, node: usize) -> Relay {
        self.source.kill(node);
        let address = self.source.client_address(node);
        let listener = wait_for_ok("the address", || TcpListener::bind(&address));
        Relay::forward(listener, self.standby.client_address(1))
    }

    pub(super) fn wait_for_key(&self, key: &str) {
        let standby = self.standby.kv();
        wait_until(key, || standby.get(key).unwrap().is_some());
    }
}

pub(super) fn migrate(address: &str, words: &[&str]) -> Command {
    let mut command = programs::cli(&[address.to_owned()]);
    command.arg("migrate").args(words);
    command
}

pub(super) fn state(standby: &Kv) -> Standby {
    standby.with(Client::standby).unwrap().reply.standby.unwrap_or_default()
}

/// Returns the command that `output` suggests after `label`.
#[track_caller]
pub(super) fn printed(output: &str, label: &str) -> Command {
    let (_, rest) = output.split_once(&format!("{label}: kv-cli ")).expect(output);
    let words = rest.lines().next().unwrap().split(' ').map(|word| word.trim_matches('\''));

    let mut command = programs::command(programs::path("kv-cli"));
    command.args(words).arg(format!("--timeout={}s", TIMEOUT.as_secs()));
    command
}

#[track_caller]
pub(super) fn succeeds(mut command: Command) -> String {
    let (code, out, err) = run(&mut command);
    assert_eq!(code, Some(0), "{err}");
    out
}

#[track_caller]
pub(super) fn fails(mut command: Command, reason: &str) -> String {
    let (code, _, err) = run(&mut command);
    assert!(code != Some(0) && err.contains(reason), "{code:?}: {err}");
    err
}
