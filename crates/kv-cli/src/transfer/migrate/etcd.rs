//! [`Etcd`]: reads a running etcd through its gRPC API, as the source of a migration.

use std::io::{self, Seek, Write};

use addresses::Address;
use etcd_file::{Auth, Reader};
use etcd_messages::{
    AuthRoleListResponse, AuthStatusResponse, AuthUserListResponse, AuthenticateRequest,
    AuthenticateResponse, KeyValue, LeaseLeasesResponse, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse, RangeRequest, RangeResponse, SnapshotResponse,
};
use kv_client::kv_proto::Revision;
use kv_client::tls::{ClientTls, KeyFiles, Options};
use prost::Message;

use super::grpc::{Channel, Status};
use super::source::{Lease, Pair, Scan, Selection, Source, TakePair};
use super::spans::ChangedSpans;
use crate::args::import::EtcdArgs;
use crate::auth::password;
use crate::escape;
use crate::failure::Failure;

/// The target size of a page of pairs.
const PAGE_BYTES: i64 = 4 << 20;

/// The number of pairs in the first page, and the maximum in later ones.
const FIRST_PAGE_PAIRS: i64 = 100;
const MAX_PAGE_PAIRS: i64 = 10_000;

pub(super) struct Etcd {
    /// As `HOST:PORT`.
    address: String,
    tls: Option<ClientTls>,
    login: Option<AuthenticateRequest>,
    /// The connection, and the token of its login.
    session: Option<(Channel, Option<String>)>,
    /// The users and roles that were read last.
    known_auth: Option<Auth>,
}

impl Etcd {
    /// Prepares to read the etcd whose clients connect to `address`. Opens no connection yet.
    pub(super) fn new(address: &str, args: &EtcdArgs) -> Result<Self, Failure> {
        let has_files = args.etcd_cacert.is_some() || args.etcd_cert.is_some();
        let (address, has_tls) = match address.trim().split_once("://") {
            Some(("https", address)) => (address, true),
            Some(("http", _)) if has_files => {
                let why =
                    "--from-etcd has an http:// address, but TLS is requested: write https://";
                return Err(Failure::Usage(why.into()));
            }
            Some(("http", address)) => (address, false),
            _ => (address.trim(), has_files),
        };
        let address: Address = (address.trim_end_matches('/').parse())
            .map_err(|error| Failure::Usage(format!("--from-etcd: {error}")))?;

        let tls = if has_tls { Some(load_tls(args)?) } else { None };
        let login = match &args.etcd_user {
            Some(user) => {
                let (name, password) =
                    password::for_etcd(user, args.etcd_password_file.as_deref())?;
                Some(AuthenticateRequest { name, password })
            }
            None => None,
        };

        Ok(Self { address: address.to_string(), tls, login, session: None, known_auth: None })
    }

    /// Connects and logs in. There is no token if no user is given, or etcd needs none.
    fn connect(&self) -> Result<(Channel, Option<String>), Status> {
        let channel = Channel::open(&self.address, self.tls.as_ref()).map_err(Status::broken)?;

        let mut token = None;
        if let Some(login) = &self.login {
            let mut take = |response: AuthenticateResponse| {
                token = Some(response.token);
                Ok(())
            };
            match channel.call("Auth/Authenticate", None, login, &mut take) {
                Err(status) if status.message.ends_with("authentication is not enabled") => {}
                result => result?,
            }
        }
        Ok((channel, token))
    }

    /// Calls a method once, and passes each response to `take`. After a failure, the next call
    /// connects and logs in again.
    fn stream<T: Message + Default>(
        &mut self,
        method: &str,
        request: &impl Message,
        take: &mut dyn FnMut(T) -> Result<(), Status>,
    ) -> Result<(), Status> {
        let (channel, token) = match self.session.take() {
            Some(session) => session,
            None => self.connect()?,
        };

        channel.call(method, token.as_deref(), request, take)?;
        self.session = Some((channel, token));
        Ok(())
    }

    /// Calls a method that has one response. Retries once if the session has become unusable.
    fn call<T: Message + Default>(
        &mut self,
        method: &str,
        request: &impl Message,
    ) -> Result<T, Status> {
        let was_connected = self.session.is_some();
        let mut response = None;
        let mut take = |message| {
            response = Some(message);
            Ok(())
        };

        match self.stream(method, request, &mut take) {
            // The connection or the token may have expired between two rounds.
            Err(status) if was_connected && needs_new_session(&status) => {
                self.stream(method, request, &mut take)?;
            }
            result => result?,
        }
        response.ok_or_else(|| Status::broken("the response is empty"))
    }

    /// As [`call`](Self::call), with the error explained for the user.
    fn ask<T: Message + Default>(
        &mut self,
        method: &str,
        request: &impl Message,
    ) -> Result<T, Failure> {
        self.call(method, request).map_err(|status| self.failed(&status))
    }

    fn failed(&self, Status { code, message }: &Status) -> Failure {
        let remedy = if message.ends_with("user name is empty") {
            "; it requires a login, so add --etcd-user root"
        } else if message.ends_with("permission denied") {
            "; the import needs a user with the role root"
        } else if *code == Status::UNAVAILABLE && self.tls.is_none() {
            "; if it uses TLS, add --etcd-cacert FILE"
        } else {
            ""
        };

        let message = escape::visible(message.as_bytes());
        Failure::Source(format!("cannot read etcd at {}: {message}{remedy}", self.address))
    }

    /// Reads the range of `request` page by page.
    fn read_pages(
        &mut self,
        mut request: RangeRequest,
        take: &mut TakePair<'_>,
    ) -> Result<Scan, Failure> {
        loop {
            let response: RangeResponse = match self.call("KV/Range", &request) {
                Ok(response) => response,
                Err(Status { code: Status::OUT_OF_RANGE, .. }) => return Ok(Scan::Compacted),
                Err(status) => return Err(self.failed(&status)),
            };

            let after_last = response.kvs.last().map(|pair| [&pair.key[..], &b"\0"[..]].concat());
            let bytes = (response.encoded_len() as u64).cast_signed();
            for pair in response.kvs {
                take(pair.into())?;
            }

            let Some(next) = after_last.filter(|_| response.more) else {
                return Ok(Scan::Complete);
            };
            request.key = next.into();
            // The limit counts pairs, so it is scaled to bring the next page near the target size.
            request.limit = (request.limit * PAGE_BYTES / bytes).clamp(1, MAX_PAGE_PAIRS);
        }
    }

    /// Downloads a snapshot for its users and roles: no other method returns the password hashes.
    fn read_auth_from_snapshot(&mut self) -> Result<Auth, Failure> {
        let cannot_store = |why: io::Error| {
            format!(
                "cannot store its snapshot in a temporary file ({why}); TMPDIR chooses the disk"
            )
        };
        let unreadable = |why: String| Failure::Source(format!("cannot read etcd's users: {why}"));

        let mut file = tempfile::tempfile().map_err(|why| unreadable(cannot_store(why)))?;
        let mut store = |piece: SnapshotResponse| {
            file.write_all(&piece.blob)
                .map_err(|why| Status { code: 0, message: cannot_store(why) })
        };
        self.stream("Maintenance/Snapshot", &(), &mut store)
            .map_err(|status| self.failed(&status))?;

        file.rewind().map_err(|why| unreadable(why.to_string()))?;
        Reader::open(file).and_then(|mut it| it.auth()).map_err(|why| unreadable(why.to_string()))
    }
}

fn load_tls(args: &EtcdArgs) -> Result<ClientTls, Failure> {
    let mut options = Options::default();
    options.identity = args.etcd_cert.as_ref().map(|cert| {
        let key = args.etcd_key.as_ref().unwrap_or(cert);
        KeyFiles::new(cert, key)
    });
    options.trusted_ca_file.clone_from(&args.etcd_cacert);
    options.alpn_protocols = vec![b"h2".to_vec()];

    ClientTls::load(options).map_err(|why| Failure::Usage(why.to_string()))
}

fn needs_new_session(status: &Status) -> bool {
    matches!(status.code, Status::UNAVAILABLE | Status::UNAUTHENTICATED)
        || status.message.ends_with("revision of auth store is old")
}

impl Source for Etcd {
    fn revision(&mut self) -> Result<u64, Failure> {
        // To etcd, revision 0 means the current one.
        let request = range_request(0, Selection::all_keys(0));
        let response: RangeResponse =
            self.ask("KV/Range", &RangeRequest { count_only: true, ..request })?;
        Ok(response.header.unwrap_or_default().revision.cast_unsigned())
    }

    fn pairs(&mut self, selected: Selection, take: &mut TakePair<'_>) -> Result<Scan, Failure> {
        let request = range_request(FIRST_PAGE_PAIRS, selected);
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

    fn leases(&mut self) -> Result<Vec<Lease>, Failure> {
        let mut leases = Vec::new();
        for lease in self.ask::<LeaseLeasesResponse>("Lease/LeaseLeases", &())?.leases {
            let request = LeaseTimeToLiveRequest { id: lease.id, keys: false };
            let response: LeaseTimeToLiveResponse = self.ask("Lease/LeaseTimeToLive", &request)?;
            // A lease that has just expired has a TTL of 0.
            if let Ok(ttl_seconds @ 1..) = u64::try_from(response.granted_ttl) {
                leases.push(Lease { id: lease.id.cast_unsigned(), ttl_seconds });
            }
        }
        Ok(leases)
    }

    fn auth(&mut self) -> Result<Auth, Failure> {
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

/// Returns a request for the whole key space, without a revision filter. A `limit` of 0 means none.
fn range_request(limit: i64, selected: Selection) -> RangeRequest {
    RangeRequest {
        key: vec![0].into(),
        range_end: vec![0].into(),
        limit,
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
        let etcd = |address| Etcd::new(address, &EtcdArgs::default());
        for address in ["db:2379", "http://db:2379", " http://db:2379/ "] {
            assert_eq!(etcd(address).expect("it is right").address, "db:2379", "{address}");
        }
        assert!(etcd("db").is_err());
    }
}
