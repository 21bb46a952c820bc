//! [`Workload`]: clients of etcd's API, which record what they observe.

use std::error::Error;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU8, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::{Duration, Instant};

use etcd_messages::{
    KeyValue, LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    PutRequest, PutResponse, RangeRequest, RangeResponse, StatusRequest, StatusResponse,
    WatchCreateRequest, WatchRequestRequestUnion, WatchResponse,
};
use kv_testkit::etcd::{PUT, RANGE, range, watch};
use kv_testkit::grpc::Client;

use super::history::{History, Write};
use super::members;
use super::random::Random;

/// The deadline of every request.
pub(super) const DEADLINE: Duration = Duration::from_secs(15);

pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// The pause between small requests. It is long, so that many clusters can share a few cores.
const PAUSE: Duration = Duration::from_secs(2);

pub(super) const SMALL_BYTES: usize = 256;
const LARGE_BYTES: usize = 300_000;
const LARGE_PAUSE: Duration = Duration::from_secs(5);
const LEASE_TTL: Duration = Duration::from_secs(20);

const STATUS: &str = "/etcdserverpb.Maintenance/Status";

const PREFIX: &str = "key/";
const PREFIX_END: &str = "key0";

pub(super) type Attempt<T = ()> = Result<T, Box<dyn Error>>;

#[derive(Clone, Copy, Debug)]
enum Role {
    Writer,
    LargeWriter,
    Reader,
    Watcher,
    LeaseHolder,
}

struct Lease {
    id: i64,
    /// The server must keep the lease at least until then.
    valid_until: Instant,
}

pub(super) struct Workload {
    has_dns_outage: bool,
    started: Instant,
    history: Mutex<History>,
    next_key: AtomicU64,
    /// The member that was killed, or 0.
    killed: AtomicU8,
}

impl Workload {
    pub(super) fn new(has_dns_outage: bool) -> Arc<Self> {
        Arc::new(Self {
            has_dns_outage,
            started: Instant::now(),
            history: Mutex::default(),
            next_key: AtomicU64::new(0),
            killed: AtomicU8::new(0),
        })
    }

    pub(super) fn now(&self) -> Duration {
        self.started.elapsed()
    }

    pub(super) fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap()
    }

    pub(super) fn log(&self, message: &str) {
        eprintln!("{:7.2} {message}", self.now().as_secs_f64());
    }

    /// Starts the clients, which run until the process exits.
    pub(super) fn start_clients(self: &Arc<Self>, leader: u8) {
        for member in 1..=members::COUNT {
            for role in [Role::Writer, Role::Reader, Role::Watcher, Role::LeaseHolder] {
                self.start_client(role, member);
            }
        }

        // Through a follower, a large value is both forwarded and replicated over slow links.
        self.start_client(Role::LargeWriter, members::next(leader));
    }

    /// Sends the clients of a killed member to the next one.
    pub(super) fn avoid(&self, member: u8) {
        self.killed.store(member, SeqCst);
    }

    pub(super) fn connect(&self, mut member: u8) -> Attempt<Client> {
        if member == self.killed.load(SeqCst) {
            member = members::next(member);
        }
        Ok(Client::connect(&members::client_address(member))?)
    }

    /// Without DNS, etcd's followers cannot forward renewals. If that counted, etcd would fail in
    /// every outage, which would excuse any failure of Quorate.
    pub(super) fn connect_for_leases(&self, member: u8) -> Attempt<Client> {
        self.connect(if self.has_dns_outage { self.find_leader()? } else { member })
    }

    pub(super) fn running_members(&self) -> impl Iterator<Item = u8> {
        (1..=members::COUNT).filter(|member| *member != self.killed.load(SeqCst))
    }

    pub(super) fn find_leader(&self) -> Attempt<u8> {
        // The leader of an earlier term may not know that it was deposed.
        match self.newest_claim()? {
            Some((_, true, member)) => Ok(member),
            _ => Err("there is no leader".into()),
        }
    }

    pub(super) fn highest_term(&self) -> Attempt<u64> {
        Ok(self.newest_claim()?.map_or(0, |(term, ..)| term))
    }

    /// Returns the highest term, whether a member leads in that term, and that member.
    fn newest_claim(&self) -> Attempt<Option<(u64, bool, u8)>> {
        let mut claims = Vec::new();
        for member in self.running_members() {
            let mut client = self.connect(member)?;
            let status: StatusResponse = client.call_within(STATUS, &StatusRequest {}, DEADLINE)?;

            let is_leader = status.header.is_some_and(|header| header.member_id == status.leader);
            claims.push((status.raft_term, is_leader, member));
        }
        Ok(claims.into_iter().max())
    }

    fn start_client(self: &Arc<Self>, role: Role, member: u8) {
        let name = format!("{role:?} {member}");
        self.history().streaks.insert(name.clone(), Vec::new());

        let workload = Arc::clone(self);
        thread::spawn(move || {
            // The members take turns, so that requests are spread over the pause.
            thread::sleep(PAUSE * u32::from(member - 1) / u32::from(members::COUNT));

            let mut lease = None;
            while let Err(error) = workload.run_until_error(&name, role, member, &mut lease) {
                workload.log(&format!("{name}: {error}"));
                workload.history().streaks.insert(name.clone(), Vec::new());
                thread::sleep(RETRY_PAUSE);
            }
        });
    }

    fn run_until_error(
        &self,
        name: &str,
        role: Role,
        member: u8,
        lease: &mut Option<Lease>,
    ) -> Attempt {
        let mut client = match role {
            Role::LeaseHolder => self.connect_for_leases(member)?,
            _ => self.connect(member)?,
        };
        let pause = match role {
            Role::LargeWriter => LARGE_PAUSE,
            _ => PAUSE,
        };

        loop {
            match role {
                Role::Writer => self.put(&mut client, SMALL_BYTES)?,
                Role::LargeWriter => self.put(&mut client, LARGE_BYTES)?,
                Role::Reader => self.read_latest(&mut client)?,
                Role::Watcher => self.watch(&mut client, name)?,
                Role::LeaseHolder => self.hold(&mut client, lease)?,
            }
            self.record_success(name);
            thread::sleep(pause);
        }
    }

    fn record_success(&self, name: &str) {
        self.history().streaks.entry(name.into()).or_default().push(self.now());
    }

    pub(super) fn put(&self, client: &mut Client, bytes: usize) -> Attempt {
        let number = self.next_key.fetch_add(1, SeqCst);
        let key = format!("{PREFIX}{number:05}").into();
        let value = Random::new(number).bytes(bytes).into();
        let request = PutRequest { key, value, ..PutRequest::default() };

        let sent = self.now();
        let response: PutResponse = client.call_within(PUT, &request, DEADLINE)?;
        let latency = self.now().saturating_sub(sent);

        let mod_revision = response.header.unwrap_or_default().revision;
        self.log(&format!("revision {mod_revision}: {bytes} bytes in {latency:.1?}"));

        let PutRequest { key, value, .. } = request;
        let pair = KeyValue { key, value, mod_revision, ..KeyValue::default() };
        self.history().writes.push(Write { pair, sent, latency });
        Ok(())
    }

    fn read_latest(&self, client: &mut Client) -> Attempt {
        let latest = self.history().writes.last().cloned().ok_or("nothing is written")?;
        let request = RangeRequest { key: latest.pair.key.clone(), ..RangeRequest::default() };

        let response: RangeResponse = client.call_within(RANGE, &request, DEADLINE)?;
        self.history().check_read(&[latest], &response.kvs);
        Ok(())
    }

    pub(super) fn read_all(&self, client: &mut Client) -> Attempt {
        let writes = self.history().writes.clone();
        let request = range(PREFIX, PREFIX_END);

        let response: RangeResponse = client.call_within(RANGE, &request, DEADLINE)?;
        self.history().check_read(&writes, &response.kvs);
        Ok(())
    }

    /// Resumes a watch after its last event, and follows it until it fails.
    fn watch(&self, client: &mut Client, name: &str) -> Attempt {
        let last = self.history().events.get(name).and_then(|events| events.last().cloned());
        let start_revision = last.map_or(1, |event| event.mod_revision + 1);
        let request = WatchCreateRequest { start_revision, ..watch::keys(PREFIX, PREFIX_END) };

        let mut stream = client.open("/etcdserverpb.Watch/Watch", &[])?;
        watch::ask(&mut stream, WatchRequestRequestUnion::CreateRequest(request));

        loop {
            let response = stream.receive_within(DEADLINE).ok_or("no event has arrived")??;
            let response: WatchResponse = response.ok_or("the stream has closed")?;
            if response.canceled {
                return Err(format!("the watch was cancelled: {}", response.cancel_reason).into());
            }

            for pair in response.events.into_iter().filter_map(|event| event.kv) {
                self.history().events.entry(name.into()).or_default().push(pair);
                self.record_success(name);
            }
        }
    }

    /// Renews the lease, or obtains one.
    fn hold(&self, client: &mut Client, lease: &mut Option<Lease>) -> Attempt {
        let valid_until = Instant::now() + LEASE_TTL;
        let Some(held) = lease else {
            *lease = Some(Lease { id: grant(client, LEASE_TTL)?, valid_until });
            return Ok(());
        };

        let request = LeaseKeepAliveRequest { id: held.id };
        let response: LeaseKeepAliveResponse =
            client.call_within("/etcdserverpb.Lease/LeaseKeepAlive", &request, DEADLINE)?;
        if response.ttl > 0 {
            held.valid_until = valid_until;
            return Ok(());
        }

        if Instant::now() < held.valid_until {
            self.history().violations.push("a lease expired early".into());
        }
        *lease = None;
        Err("the lease has expired".into())
    }
}

pub(super) fn grant(client: &mut Client, ttl: Duration) -> Attempt<i64> {
    let request = LeaseGrantRequest { id: 0, ttl: ttl.as_secs().try_into()? };
    let response: LeaseGrantResponse =
        client.call_within("/etcdserverpb.Lease/LeaseGrant", &request, DEADLINE)?;
    Ok(response.id)
}
