//! [`Etcd`]: reads a running etcd through its gRPC API, as the source of a migration.

use std::fmt;
use std::io::{self, Seek, Write};
use std::path::PathBuf;
use std::time::Duration;

use addresses::Address;
use etcd_file::{Auth, Reader, Role, User};
use etcd_messages::{
    AuthRoleListResponse, AuthStatusResponse, AuthUserGetRequest, AuthUserGetResponse,
    AuthUserListResponse, AuthenticateRequest, AuthenticateResponse, DeleteRangeRequest,
    DeleteRangeResponse, KeyValue, LeaseLeasesResponse, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse, MemberListRequest, MemberListResponse, RangeRequest, RangeResponse,
    ResponseHeader, SnapshotResponse, StatusResponse,
};
use kv_client::kv_proto::Revision;
use kv_client::kv_proto::standby::{Problem, SourceAuth, SourceCluster, SourceMember};
use kv_client::tls::{ClientTls, KeyFiles, Options};
use prost::Message;

use crate::error::{Error, Result};
use crate::grpc::{Channel, Status, Stream};
use crate::pages::{PAGE_BYTES, Page, Pager};
use crate::probe::{Prober, Sighting};
use crate::source::{Lease, Pair, Scan, Selection, Source, TakePair};
use crate::spans::ChangedSpans;

/// The rest of a larger response is discarded, and requested again.
const MAX_KEPT_PAGE_BYTES: usize = 2 * PAGE_BYTES;

/// The longest silence within a large read. Filtering millions of keys takes etcd seconds.
const BULK_TIMEOUT: Duration = Duration::from_mins(1);

/// The number of requests for TTLs that are in flight together.
pub(crate) const CONCURRENT_LEASES: usize = 100;

/// The credentials for a source.
#[derive(Clone, Default)]
pub struct Access {
    pub ca_file: Option<PathBuf>,
    pub cert_file: Option<PathBuf>,
    /// By default, the key is in the file of the certificate.
    pub key_file: Option<PathBuf>,
    /// The name and the password.
    pub login: Option<(String, String)>,
}

impl fmt::Debug for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Access").finish_non_exhaustive()
    }
}

/// A client address of a source.
#[derive(Clone, Debug)]
pub struct Endpoint {
    /// As `HOST:PORT`.
    pub address: String,
    pub tls: Option<ClientTls>,
}

impl Endpoint {
    /// Without a scheme, the endpoint uses TLS if `access` has files for it.
    pub fn parse(url: &str, access: &Access) -> Result<Self> {
        let has_files = access.ca_file.is_some() || access.cert_file.is_some();
        let (address, has_tls) = match url.trim().split_once("://") {
            Some(("https", address)) => (address, true),
            Some(("http", _)) if has_files => {
                let why =
                    "--from-etcd has an http:// address, but TLS is requested: write https://";
                return Err(Error::Usage(why.into()));
            }
            Some(("http", address)) => (address, false),
            _ => (url.trim(), has_files),
        };
        let address: Address = (address.trim_end_matches('/').parse())
            .map_err(|error| Error::Usage(format!("--from-etcd: {error}")))?;

        let tls = if has_tls { Some(load_tls(access, None)?) } else { None };
        Ok(Self { address: address.to_string(), tls })
    }

    pub fn url(&self) -> String {
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        format!("{scheme}://{}", self.address)
    }
}

/// A client that uses one member at a time, and moves to the next after a failure.
pub struct Etcd {
    endpoints: Vec<Endpoint>,
    access: Access,
    /// The longest silence within a small call.
    timeout: Duration,
    cluster_id: Option<u64>,
    /// The cluster ID that the standby reports to etcd's clients.
    standby_id: Option<u64>,
    /// The index of the endpoint that was tried last.
    current: usize,
    /// The number of attempts to connect.
    connections: usize,
    /// The connection, and the token of its login.
    session: Option<(Channel, Option<String>)>,
    /// The users and roles that were read last.
    known_auth: Option<Auth>,
    /// The source has told the version of its users to a client with this access.
    was_admitted: bool,
}

impl fmt::Debug for Etcd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Etcd").field("endpoints", &self.endpoints).finish_non_exhaustive()
    }
}

/// The status code for a member of an unexpected cluster. gRPC does not use it.
const OTHER_CLUSTER: u32 = u32::MAX;

impl Etcd {
    /// Prepares to read the etcd whose clients connect to `urls`. Opens no connection yet.
    pub fn new(urls: &[String], access: &Access) -> Result<Self> {
        if urls.is_empty() {
            return Err(Error::Usage("specify etcd's client URLs with --from-etcd".into()));
        }

        let endpoints = urls.iter().map(|url| Endpoint::parse(url, access));
        Ok(Self {
            endpoints: endpoints.collect::<Result<_>>()?,
            access: access.clone(),
            timeout: BULK_TIMEOUT,
            cluster_id: None,
            standby_id: None,
            current: 0,
            connections: 0,
            session: None,
            known_auth: None,
            was_admitted: false,
        })
    }

    /// Returns a client of the same source that opens its own connection.
    #[must_use]
    pub fn another(&self) -> Self {
        Self {
            endpoints: self.endpoints.clone(),
            access: self.access.clone(),
            connections: 0,
            session: None,
            known_auth: None,
            ..*self
        }
    }

    pub fn access(&self) -> &Access {
        &self.access
    }

    pub fn endpoints(&self) -> &[Endpoint] {
        &self.endpoints
    }

    /// Sets how long a member may take for a small call before the next member is tried.
    pub fn set_timeout(&mut self, timeout: Duration) {
        self.timeout = timeout;
    }

    /// Makes later connections fail unless they reach this cluster.
    pub fn expect_cluster(&mut self, cluster_id: u64) {
        self.cluster_id = Some(cluster_id);
    }

    /// Makes a connection to this cluster count as an outage. Around a cancelled switch, a balancer
    /// can lead to the standby for a while.
    pub(crate) fn recognise_standby(&mut self, cluster_id: u64) {
        self.standby_id = Some(cluster_id);
    }

    /// Returns a number that changes with every new connection.
    pub(crate) fn connection_number(&self) -> usize {
        self.connections
    }

    /// Returns the header of a linearizable read, whose cost does not depend on the data.
    pub fn header(&mut self) -> Result<ResponseHeader> {
        let response: RangeResponse = self.ask("KV/Range", &probe_request(0))?;
        let header = response.header.unwrap_or_default();

        // A proxy may change its backend without closing the connection.
        self.verify(&header).map_err(|status| self.failed(&status))?;
        Ok(header)
    }

    /// Returns whether a past revision has not been compacted.
    pub fn is_readable(&mut self, revision: u64) -> Result<bool> {
        match self.call::<RangeResponse>("KV/Range", &probe_request(revision)) {
            Ok(_) => Ok(true),
            Err(Status { code: Status::OUT_OF_RANGE, .. }) => Ok(false),
            Err(status) => Err(self.failed(&status)),
        }
    }

    /// Returns whether a `CORRUPT` alarm rejects a deletion. The range of that deletion is empty.
    pub(crate) fn rejects_deletions(&mut self) -> Result<bool> {
        let request = DeleteRangeRequest { key: "b".into(), range_end: "a".into(), prev_kv: false };
        let is_rejected = self.retry(|etcd| {
            let call = etcd.begin("KV/DeleteRange", &request)?.half_close();
            match call.only_response::<DeleteRangeResponse>(etcd.timeout) {
                Ok(_) => Ok(false),
                Err(status) if status.message.ends_with("corrupt cluster") => Ok(true),
                Err(status) => Err(status),
            }
        });
        is_rejected.map_err(|status| self.failed(&status))
    }

    pub(crate) fn status(&mut self) -> Result<StatusResponse> {
        self.ask("Maintenance/Status", &())
    }

    /// Returns the cluster's ID and its members.
    pub fn cluster(&mut self) -> Result<SourceCluster> {
        let cluster = self.listed_cluster()?;
        if cluster.cluster_id != 0 {
            return Ok(cluster);
        }

        Err(Error::Usage(format!(
            "{} is a gRPC proxy, which hides the members that a switch must see stop: specify \
             etcd's own client URLs with --from-etcd",
            self.endpoints[self.current].address
        )))
    }

    /// etcd's gRPC proxy lists only itself, and no cluster ID.
    pub(crate) fn listed_cluster(&mut self) -> Result<SourceCluster> {
        let request = MemberListRequest { linearizable: true };
        let response: MemberListResponse = self.ask("Cluster/MemberList", &request)?;

        let mut cluster = SourceCluster::default();
        cluster.cluster_id = response.header.unwrap_or_default().cluster_id;
        cluster.endpoints = self.endpoints.iter().map(Endpoint::url).collect();
        for listed in response.members {
            let mut member = SourceMember::default();
            member.id = listed.id;
            member.name = listed.name;
            member.client_urls = listed.client_urls;
            cluster.members.push(member);
        }
        Ok(cluster)
    }

    /// Returns each peer URL with the ID of its member. Needs no quorum.
    pub(crate) fn peer_urls(&mut self) -> Result<Vec<(u64, String)>> {
        let request = MemberListRequest { linearizable: false };
        let response: MemberListResponse = self.ask("Cluster/MemberList", &request)?;

        let mut urls = Vec::new();
        for member in response.members {
            urls.extend(member.peer_urls.into_iter().map(|url| (member.id, url)));
        }
        Ok(urls)
    }

    /// Returns the version of the users and roles. Needs etcd 3.5 or later.
    pub fn auth_version(&mut self) -> Result<SourceAuth> {
        let status: AuthStatusResponse = self.ask("Auth/AuthStatus", &())?;

        // A proxy may change its backend without closing the connection.
        self.verify(&status.header.unwrap_or_default()).map_err(|status| self.failed(&status))?;
        self.was_admitted = true;
        Ok(SourceAuth::new(status.auth_revision, status.enabled))
    }

    /// Returns whether the users have left this version, even if that has locked this client out.
    pub(crate) fn have_users_changed(&mut self, version: SourceAuth) -> Result<bool> {
        match self.auth_version() {
            // A denial does not name its cluster, and the address may lead to the standby by now.
            Err(Error::Source(Problem::Denied, _)) if self.was_admitted && self.is_source() => {
                Ok(true)
            }
            result => Ok(result? != version),
        }
    }

    /// Returns whether the last endpoint leads to the expected cluster. Needs no login.
    fn is_source(&self) -> bool {
        let Some(source_id) = self.cluster_id else { return false };
        let prober = Prober { access: self.access.clone(), source_id, standby_ids: Vec::new() };
        matches!(prober.look_at(self.endpoints[self.current].clone()), Sighting::Source { .. })
    }

    /// Lists the leases, including all that were granted before this call.
    pub fn lease_ids(&mut self) -> Result<Vec<u64>> {
        let timeout = self.timeout;
        let listed = self.retry(|etcd| {
            // etcd lists what the member has applied, so a linearizable read must come first.
            let read = etcd.begin("KV/Range", &probe_request(0))?;
            read.half_close().only_response::<RangeResponse>(timeout)?;
            etcd.begin("Lease/LeaseLeases", &())?.half_close().only_response(timeout)
        });

        let LeaseLeasesResponse { leases, .. } = listed.map_err(|status| self.failed(&status))?;
        Ok(leases.iter().map(|lease| lease.id.cast_unsigned()).collect())
    }

    /// Returns the TTLs of these leases, in order. One that has ended has a granted TTL of 0.
    pub fn lease_times(&mut self, ids: &[u64]) -> Result<Vec<LeaseTimeToLiveResponse>> {
        let mut times = Vec::new();
        for ids in ids.chunks(CONCURRENT_LEASES) {
            let responses: Result<Vec<LeaseTimeToLiveResponse>, _> = self.retry(|etcd| {
                let mut calls = Vec::new();
                for id in ids {
                    let request = LeaseTimeToLiveRequest { id: id.cast_signed(), keys: false };
                    calls.push(etcd.begin("Lease/LeaseTimeToLive", &request)?.half_close());
                }
                calls.into_iter().map(|call| call.only_response(etcd.timeout)).collect()
            });
            times.extend(responses.map_err(|status| self.failed(&status))?);
        }
        Ok(times)
    }

    /// Connects to the next member, and logs in. There is no token if no user is given, or etcd
    /// needs none.
    fn connect(&mut self) -> Result<(Channel, Option<String>), Status> {
        if self.connections > 0 {
            self.current = (self.current + 1) % self.endpoints.len();
        }
        self.connections += 1;

        let Endpoint { address, tls } = &self.endpoints[self.current];
        let channel = Channel::open(address, tls.as_ref(), self.timeout).map_err(Status::broken)?;

        let mut token = None;
        if let Some((name, password)) = self.access.login.clone() {
            let login = AuthenticateRequest { name, password };
            match channel.call::<AuthenticateResponse>("Auth/Authenticate", None, &login) {
                Err(status) if status.message.ends_with("authentication is not enabled") => {}
                response => token = Some(response?.token),
            }
        }

        if self.cluster_id.is_some() {
            let response: RangeResponse =
                channel.call("KV/Range", token.as_deref(), &probe_request(0))?;
            self.verify(&response.header.unwrap_or_default())?;
        }
        Ok((channel, token))
    }

    fn verify(&self, header: &ResponseHeader) -> Result<(), Status> {
        let found = header.cluster_id;
        match self.cluster_id {
            _ if self.standby_id == Some(found) => {
                Err(Status::broken("the address leads to the standby itself"))
            }
            Some(expected) if expected != found => Err(Status {
                code: OTHER_CLUSTER,
                message: format!("it belongs to cluster {found:x}, not to the source {expected:x}"),
            }),
            _ => Ok(()),
        }
    }

    fn begin(&mut self, method: &str, request: &impl Message) -> Result<Stream, Status> {
        let session = match self.session.take() {
            Some(session) => session,
            None => self.connect()?,
        };

        let (channel, token) = self.session.insert(session);
        channel.open_stream(method, token.as_deref(), request)
    }

    /// Runs `attempt` on the current connection, and then on a new one to each member until it
    /// succeeds. That covers an expired token as well as a member that is down or a learner.
    fn retry<T>(
        &mut self,
        mut attempt: impl FnMut(&mut Self) -> Result<T, Status>,
    ) -> Result<T, Status> {
        let last_connection = self.connections + self.endpoints.len();
        loop {
            let status = match attempt(self) {
                Err(status) if status.code != Status::OUT_OF_RANGE => status,
                result => return result,
            };

            self.session = None;
            if self.connections >= last_connection {
                return Err(status);
            }
        }
    }

    /// Begins a call on the current connection, and leaves the stream of requests open.
    pub fn open_stream(&mut self, method: &str, request: &impl Message) -> Result<Stream> {
        self.retry(|etcd| etcd.begin(method, request)).map_err(|status| self.failed(&status))
    }

    /// Calls an idempotent method that has one response.
    pub fn call<T: Message + Default>(
        &mut self,
        method: &str,
        request: &impl Message,
    ) -> Result<T, Status> {
        self.retry(|etcd| etcd.begin(method, request)?.half_close().only_response(etcd.timeout))
    }

    /// As [`call`](Self::call), with the error explained for the user.
    pub fn ask<T: Message + Default>(&mut self, method: &str, request: &impl Message) -> Result<T> {
        self.call(method, request).map_err(|status| self.failed(&status))
    }

    /// Gives up the connection on which a call has failed, and explains the failure.
    pub fn failed(&mut self, Status { code, message }: &Status) -> Error {
        self.session = None;
        let Endpoint { address, tls } = &self.endpoints[self.current];

        let (problem, remedy) = match *code {
            _ if message.ends_with("user name is empty") => {
                (Problem::Denied, "; it requires a login, so add --etcd-user root")
            }
            _ if message.ends_with("permission denied") => {
                (Problem::Denied, "; a migration needs a user with the role root")
            }
            _ if message.contains("authentication failed") => (Problem::Denied, ""),
            Status::UNIMPLEMENTED => (Problem::Other, "; a standby needs etcd 3.5 or later"),
            OTHER_CLUSTER => {
                (Problem::OtherCluster, "; check --from-etcd. The standby keeps its data")
            }
            Status::UNAVAILABLE if tls.is_none() && self.cluster_id.is_none() => {
                (Problem::Unreachable, "; if it uses TLS, add --etcd-cacert FILE")
            }
            Status::UNAVAILABLE => (Problem::Unreachable, ""),
            _ => (Problem::Other, ""),
        };
        Error::Source(problem, format!("cannot read etcd at {address}: {message}{remedy}"))
    }

    /// Reads the range of `request` page by page.
    fn read_pages(&mut self, request: RangeRequest, take: &mut TakePair<'_>) -> Result<Scan> {
        let mut pager = Pager::new(request);
        loop {
            let Some(page) = self.page(&pager.request, pager.limit)? else {
                return Ok(Scan::Compacted);
            };
            if !pager.accept(&page) {
                continue;
            }

            let has_more = pager.advance(&page);
            page.pairs.into_iter().try_for_each(&mut *take)?;
            if !has_more {
                return Ok(Scan::Complete);
            }
        }
    }

    /// Reads up to `limit` pairs, or fewer if the source or a proxy rejects the response as too
    /// large. Returns `None` if the requested revision has been compacted.
    pub(crate) fn page(&mut self, request: &RangeRequest, limit: usize) -> Result<Option<Page>> {
        let mut lowered = limit;
        let page = self.retry(|etcd| {
            loop {
                match etcd.receive_page(request, lowered) {
                    Err(Status { code: Status::RESOURCE_EXHAUSTED, .. }) if lowered > 1 => {
                        lowered /= 2;
                    }
                    page => return page,
                }
            }
        });

        match page {
            Ok(page) => Ok(Some(Page { was_rejected: lowered < limit, ..page })),
            Err(Status { code: Status::OUT_OF_RANGE, .. }) => Ok(None),
            Err(status) => Err(self.failed(&status)),
        }
    }

    fn receive_page(&mut self, request: &RangeRequest, limit: usize) -> Result<Page, Status> {
        let request = RangeRequest { limit: (limit as u64).cast_signed(), ..request.clone() };
        let mut stream = self.begin("KV/Range", &request)?.half_close();

        let mut page = Page::default();
        while let Some(part) = stream.next_part(BULK_TIMEOUT)? {
            page.bytes += part.len();
            let RangeResponse { header, kvs, more, count } =
                Message::decode(part).map_err(Status::broken)?;

            page.revision = header.map_or(page.revision, |it| it.revision.cast_unsigned());
            page.pairs.extend(kvs.into_iter().map(Pair::from));
            page.count = page.count.max(count.try_into().unwrap_or_default());
            page.has_more |= more;

            if page.bytes > MAX_KEPT_PAGE_BYTES {
                page.has_more = true;
                break;
            }
        }
        Ok(page)
    }

    /// Returns the users and roles without passwords and permissions. Needs no snapshot.
    pub(crate) fn auth_outline(&mut self) -> Result<Auth> {
        let AuthUserListResponse { users, .. } = self.ask("Auth/UserList", &())?;
        let AuthRoleListResponse { roles, .. } = self.ask("Auth/RoleList", &())?;

        let roles = roles.into_iter().map(|name| Role { name, permissions: Vec::new() }).collect();
        let mut auth = Auth { roles, ..Auth::default() };
        for name in users {
            let request = AuthUserGetRequest { name: name.clone() };
            let AuthUserGetResponse { roles, .. } = self.ask("Auth/UserGet", &request)?;
            auth.users.push(User { name, hash: None, roles });
        }
        Ok(auth)
    }

    /// Downloads a snapshot for its users and roles: no other method returns the password hashes.
    fn read_auth_from_snapshot(&mut self) -> Result<Auth> {
        let cannot_store = |why: io::Error| {
            format!(
                "cannot store its snapshot in a temporary file ({why}); TMPDIR chooses the disk"
            )
        };
        let unreadable = |why: String| Error::other(format!("cannot read etcd's users: {why}"));

        let mut file = tempfile::tempfile().map_err(|why| unreadable(cannot_store(why)))?;
        let mut stream = self.open_stream("Maintenance/Snapshot", &())?.half_close();
        while let Some(part) = stream.next_part(BULK_TIMEOUT).map_err(|why| self.failed(&why))? {
            let part = SnapshotResponse::decode(part).map_err(|why| unreadable(why.to_string()))?;
            file.write_all(&part.blob).map_err(|why| unreadable(cannot_store(why)))?;
        }

        file.rewind().map_err(|why| unreadable(why.to_string()))?;
        Reader::open(file).and_then(|mut it| it.auth()).map_err(|why| unreadable(why.to_string()))
    }
}

/// With a `server_name`, verifies the server for that host instead of the one that is dialled.
pub(crate) fn load_tls(access: &Access, server_name: Option<&str>) -> Result<ClientTls> {
    load_tls_for(b"h2", access, server_name)
}

pub(crate) fn load_tls_for(
    protocol: &[u8],
    access: &Access,
    server_name: Option<&str>,
) -> Result<ClientTls> {
    let mut options = Options::default();
    options.identity = access.cert_file.as_ref().map(|cert| {
        let key = access.key_file.as_ref().unwrap_or(cert);
        KeyFiles::new(cert, key)
    });
    options.trusted_ca_file.clone_from(&access.ca_file);
    options.server_name = server_name.map(str::to_owned);
    options.alpn_protocols = vec![protocol.to_vec()];

    ClientTls::load(options).map_err(|why| Error::Usage(why.to_string()))
}

/// Returns a request that counts a single key. To etcd, revision 0 means the current one.
pub(crate) fn probe_request(revision: u64) -> RangeRequest {
    let revision = revision.cast_signed();
    RangeRequest { key: vec![0].into(), revision, count_only: true, ..RangeRequest::default() }
}

impl Source for Etcd {
    fn as_running(&mut self) -> Option<&mut Etcd> {
        Some(self)
    }

    fn revision(&mut self) -> Result<u64> {
        Ok(self.header()?.revision.cast_unsigned())
    }

    fn pairs(&mut self, selected: Selection, take: &mut TakePair<'_>) -> Result<Scan> {
        let request = range_request(selected);
        if selected.since <= Revision::FRESH.get() {
            return self.read_pages(request, take);
        }

        let mut spans = ChangedSpans::since(selected.since);
        let keys_scan = self.pairs(Selection::all_keys(selected.at), &mut |pair| {
            spans.add(pair);
            Ok(())
        })?;
        if keys_scan == Scan::Compacted {
            return Ok(Scan::Compacted);
        }

        for span in spans.finish() {
            let filtered = RangeRequest {
                key: span.start.into(),
                range_end: span.end.into(),
                min_mod_revision: selected.since.cast_signed(),
                ..request.clone()
            };
            if self.read_pages(filtered, take)? == Scan::Compacted {
                return Ok(Scan::Compacted);
            }
        }
        Ok(Scan::Complete)
    }

    fn leases(&mut self) -> Result<Vec<Lease>> {
        let mut leases = Vec::new();
        let ids = self.lease_ids()?;
        for (&id, response) in ids.iter().zip(self.lease_times(&ids)?) {
            // A lease that has just expired has a TTL of 0.
            if let Ok(ttl_seconds @ 1..) = u64::try_from(response.granted_ttl) {
                leases.push(Lease { id, ttl_seconds });
            }
        }
        Ok(leases)
    }

    fn auth(&mut self) -> Result<Auth> {
        // An unchanged status saves downloading another snapshot. etcd 3.4 lacks this method.
        let status = self.call::<AuthStatusResponse>("Auth/AuthStatus", &()).ok();
        if let Some(known) = &self.known_auth
            && let Some(status) = status
            && known.revision == status.auth_revision
            && known.is_enabled == status.enabled
        {
            return Ok(known.clone());
        }

        let AuthUserListResponse { users, .. } = self.ask("Auth/UserList", &())?;
        let AuthRoleListResponse { roles, .. } = self.ask("Auth/RoleList", &())?;
        if users.is_empty() && roles.is_empty() {
            return Ok(Auth::default());
        }

        let auth = self.read_auth_from_snapshot()?;
        self.known_auth = Some(auth.clone());
        Ok(auth)
    }
}

/// Returns a request for the whole key space, without a revision filter.
fn range_request(selected: Selection) -> RangeRequest {
    RangeRequest {
        key: vec![0].into(),
        range_end: vec![0].into(),
        revision: selected.at.cast_signed(),
        keys_only: selected.keys_only,
        ..RangeRequest::default()
    }
}

impl From<KeyValue> for Pair {
    fn from(pair: KeyValue) -> Self {
        Self {
            key: pair.key.into(),
            value: pair.value.into(),
            created: pair.create_revision.cast_unsigned(),
            modified: pair.mod_revision.cast_unsigned(),
            version: pair.version.cast_unsigned(),
            lease: pair.lease.cast_unsigned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_taken_as_people_write_it() {
        let etcd = |address| Endpoint::parse(address, &Access::default());
        for address in ["db:2379", "http://db:2379", " http://db:2379/ "] {
            assert_eq!(etcd(address).expect("it is right").address, "db:2379", "{address}");
        }
        assert!(etcd("db").is_err());
    }
}
