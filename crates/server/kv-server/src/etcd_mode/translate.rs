//! Writes the native flags that etcd's flags stand for.
//!
//! [`translate`] lists the topics, each of which is one method of [`Translator`]. A flag with less
//! effect than in etcd adds a note for the log. One that cannot be honoured is an error.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt::Display;
use std::fs;
use std::net::{Ipv4Addr, TcpListener};
use std::time::Duration;

use addresses::{Address, hide_password};
use kv_node::members::Members;
use kv_proto::Setting;
use kv_proto::limits::{DEFAULT_REQUEST_BYTES, HIGHEST_REQUEST_BYTES, HIGHEST_TXN_OPS};
use raft_storage::LogIdentity;

use super::Translation;
use super::catalogue::{self, Fate};
use super::given::EtcdFlags;
use crate::cluster::given_urls::GivenUrls;
use crate::config::{MemberRecord, is_anywhere};

/// The minimum of the setting for `--max-txn-ops`. etcd has none.
const MIN_LIMIT: u64 = 2;

const DEFAULT_TOKEN: &str = "etcd-cluster";

const DEFAULT_QUOTA_BYTES: u64 = 2 << 30;

/// What the data directory says. It overrides the flags that count only at the first start.
#[derive(Default)]
pub(super) struct Stored {
    /// The identity of the log, if the node resumes one.
    pub(super) identity: Option<LogIdentity>,
    pub(super) given_urls: Option<GivenUrls>,
    pub(super) has_etcd_data: bool,
    pub(super) has_log: bool,
}

pub(super) fn translate(given: &EtcdFlags, stored: &Stored) -> Result<Translation, String> {
    let out = Translation {
        arguments: vec!["kv-server".into()],
        notes: given.unknown.clone(),
        is_quiet: false,
    };
    let mut translator = Translator { given, out };

    translator.flag("name", given.name());
    translator.flag("data-dir", given.data_dir().display());
    translator.switch("etcd-layout");

    translator.clients()?;
    translator.peers(stored)?;
    if given.get("strict-reconfig-check") != Some("false") {
        translator.switch("strict-reconfig-check");
    }

    translator.restrictions(stored)?;
    translator.by_fate()?;
    translator.actions();
    translator.wal_dir();
    translator.timing()?;
    translator.history()?;
    translator.limits()?;
    translator.streams()?;
    translator.catch_up()?;
    translator.watch_progress();
    translator.keepalive();
    translator.tokens()?;
    translator.logging()?;

    Ok(translator.out)
}

/// Appends the flags that identify the member to the `arguments` of `restore`. The member's
/// listeners and certificates need not be given.
pub(super) fn translate_restore(
    given: &EtcdFlags,
    arguments: Vec<OsString>,
) -> Result<Translation, String> {
    let out = Translation { arguments, notes: given.unknown.clone(), is_quiet: false };
    let mut translator = Translator { given, out };
    translator.flag("data-dir", given.data_dir().display());
    translator.switch("etcd-layout");
    translator.restored_member()?;
    translator.actions();
    Ok(translator.out)
}

/// A URL of etcd: a scheme, a host and a port.
#[derive(Clone, Debug)]
struct Url {
    text: String,
    is_tls: bool,
    address: Address,
}

impl Url {
    fn parse(flag: &str, text: &str) -> Result<Self, String> {
        let wrong = |why: &dyn Display| format!("--{flag} has {:?}: {why}", hide_password(text));
        let (is_tls, address) = match text.split_once("://") {
            Some(("http", address)) => (false, address),
            Some(("https", address)) => (true, address),
            _ if is_socket(text) => return Err(wrong(&"only clients can use Unix sockets")),
            _ => return Err(wrong(&"expected http://HOST:PORT or https://HOST:PORT")),
        };

        let address = address.trim_end_matches('/');
        let address = if address.starts_with(':') { &format!("0.0.0.0{address}") } else { address };

        // Port 0 asks for any free one. The flags of a node need its number.
        let free = address.strip_suffix(":0").and_then(|host| {
            let port = TcpListener::bind("0.0.0.0:0").ok()?.local_addr().ok()?.port();
            Some(format!("{host}:{port}"))
        });
        let address = free.as_deref().filter(|_| flag.contains("client")).unwrap_or(address);

        Ok(Self { text: text.into(), is_tls, address: address.parse().map_err(|why| wrong(&why))? })
    }

    /// Returns the address to listen on. For `localhost`, Go chooses IPv4.
    fn bind(&self) -> String {
        match self.address.host() {
            "localhost" => format!("127.0.0.1:{}", self.address.port()),
            _ => self.address.to_string(),
        }
    }

    /// Like [`bind`](Self::bind), but a wildcard includes IPv6 if `advertised` may need that.
    fn bind_for(&self, advertised: &Self) -> String {
        let is_ipv4 = advertised.address.host().parse::<Ipv4Addr>().is_ok();
        if is_anywhere(&self.address) && !is_ipv4 && is_dual_stack() {
            return format!("[::]:{}", self.address.port());
        }
        self.bind()
    }

    /// Returns the URL to advertise for a listener if no other is given.
    fn reachable(&self) -> Result<Self, String> {
        if !is_anywhere(&self.address) {
            return Ok(self.clone());
        }
        let scheme = if self.is_tls { "https" } else { "http" };
        Self::parse("", &format!("{scheme}://localhost:{}", self.address.port()))
    }
}

/// Returns the peer URL of a member whose flags advertise none: its address in the log if that has
/// the listener's port, or else the listener's own.
fn default_peer_url(listener: &Url, stored: &Stored) -> Result<Url, String> {
    if let Some(identity) = &stored.identity
        && let Ok(members) = identity.description.parse::<Members>()
        && let Some(address) = members.address(identity.node_id.get())
        && address.port() == listener.address.port()
    {
        let scheme = if listener.is_tls { "https" } else { "http" };
        return Url::parse("", &format!("{scheme}://{address}"));
    }

    listener.reachable()
}

/// Chooses the one Raft listener of a node: preferably the one that serves the `advertised` URL,
/// and otherwise one that is not on loopback.
fn choose_peer_listener<'u>(listeners: &'u [Url], advertised: &Url) -> &'u Url {
    listeners
        .iter()
        .find(|url| is_anywhere(&url.address) || url.bind() == advertised.bind())
        .or_else(|| listeners.iter().find(|url| !url.bind().starts_with("127.")))
        .unwrap_or(&listeners[0])
}

/// In Go, either wildcard covers IPv4 and IPv6. Here `[::]` does, if the kernel agrees.
fn is_dual_stack() -> bool {
    fs::read("/proc/sys/net/ipv6/bindv6only").is_ok_and(|it| it == b"0\n")
}

fn is_socket(url: &str) -> bool {
    url.starts_with("unix:") || url.starts_with("unixs:")
}

fn has_tls(url: &str) -> bool {
    url.starts_with("https://") || url.starts_with("unixs:")
}

fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|item| !item.is_empty())
}

fn joined<T: Display>(items: impl IntoIterator<Item = T>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(",")
}

/// Parses a whole number in the notations of Go's flags and of YAML.
fn whole_number(text: &str) -> Option<u64> {
    let text = text.replace('_', "").to_lowercase();
    match text.split_at_checked(2) {
        Some(("0x", digits)) => u64::from_str_radix(digits, 16).ok(),
        Some(("0o", digits)) => u64::from_str_radix(digits, 8).ok(),
        Some(("0b", digits)) => u64::from_str_radix(digits, 2).ok(),
        // Helm writes large integers with an exponent.
        _ => text.parse().ok().or_else(|| text.parse::<f64>().ok()?.to_string().parse().ok()),
    }
}

struct Translator<'a> {
    given: &'a EtcdFlags,
    out: Translation,
}

impl<'a> Translator<'a> {
    fn flag(&mut self, name: &str, value: impl Display) {
        self.out.arguments.push(format!("--{name}={value}").into());
    }

    fn switch(&mut self, name: &str) {
        self.out.arguments.push(format!("--{name}").into());
    }

    fn note(&mut self, name: &str, what: &str) {
        self.out.notes.push(format!("--{name} {what}"));
    }

    fn urls(&self, flag: &str) -> Result<Vec<Url>, String> {
        items(self.given.get(flag).unwrap_or_default()).map(|it| Url::parse(flag, it)).collect()
    }

    /// Returns the URLs to listen on for clients or for peers, as they are written: at least one.
    fn listeners(&self, flag: &str) -> Vec<&'a str> {
        let of = |flag| items(self.given.get(flag).unwrap_or_default());
        let is_peer = flag.contains("peer");

        let mut urls: Vec<_> = of(flag).collect();
        if urls.is_empty() {
            urls.push(if is_peer { "http://localhost:2380" } else { "http://localhost:2379" });
        }
        if !is_peer {
            urls.extend(of("listen-client-http-urls"));
        }
        urls
    }

    /// Returns the [listeners](Self::listeners) of `flag`, and the other URLs to which the same TLS
    /// flags apply: etcd serves its metrics with the certificate of its client URLs.
    fn sharing_certificate(&self, flag: &str) -> Vec<&'a str> {
        let mut urls = self.listeners(flag);
        if flag == "listen-client-urls" {
            urls.extend(items(self.given.get("listen-metrics-urls").unwrap_or_default()));
        }
        urls
    }

    /// Fails if a URL needs a certificate, and the flags with this prefix give none.
    fn check_certificate(&self, prefix: &str, urls: &[&str]) -> Result<(), String> {
        let has_certificate = self.given.get(&format!("{prefix}cert-file")).is_some()
            || self.given.is_on(&format!("{prefix}auto-tls"));
        match urls.iter().find(|url| has_tls(url) && !has_certificate) {
            Some(url) => Err(format!("{url} needs --{prefix}cert-file and --{prefix}key-file")),
            None => Ok(()),
        }
    }

    /// Returns a number, unless it is 0: that selects the default in etcd.
    fn number(&self, flag: &str) -> Result<Option<u64>, String> {
        let Some(text) = self.given.get(flag) else { return Ok(None) };
        let number =
            whole_number(text).ok_or_else(|| format!("--{flag} is {text:?}: expected a number"))?;
        Ok(Some(number).filter(|number| *number > 0))
    }

    /// Sets a limit to the nearest value that the store supports.
    fn limit(&mut self, flag: &str, setting: Setting, wanted: u64, max: u64) -> Result<(), String> {
        if wanted < MIN_LIMIT {
            self.note(flag, &format!("is raised to its minimum, {MIN_LIMIT}"));
        } else if wanted > max {
            self.note(flag, &format!("is lowered to its maximum, {max}: larger requests fail"));
            self.flag("capped-flags", setting);
        }
        self.set(flag, setting, wanted.clamp(MIN_LIMIT, max))
    }

    fn set(&mut self, flag: &str, setting: Setting, value: u64) -> Result<(), String> {
        setting.check(value).map_err(|why| format!("--{flag} cannot be honoured: {why}"))?;
        self.flag("set", format!("{setting}={}", kv_report::setting_text(setting, value)));
        Ok(())
    }

    fn clients(&mut self) -> Result<(), String> {
        let listeners = self.listeners("listen-client-urls");
        let sharing = self.sharing_certificate("listen-client-urls");
        self.check_certificate("", &sharing)?;

        let parse = |flag, urls: &[&str]| {
            let ports = urls.iter().filter(|url| !is_socket(url));
            ports.map(|url| Url::parse(flag, url)).collect::<Result<Vec<_>, _>>()
        };
        let ports = parse("listen-client-urls", &listeners)?;
        // Beside TLS, a plaintext port must be marked as one.
        let plaintext_prefix = if sharing.into_iter().any(has_tls) { "http://" } else { "" };
        self.bind_all("client-bind", &ports, plaintext_prefix);
        for socket in listeners.iter().filter(|url| is_socket(url)) {
            self.flag("client-bind", socket);
        }

        let default = ports.first().map(Url::reachable).transpose()?;
        let given = self.given.get("advertise-client-urls");
        let advertised = given.or(default.as_ref().map(|url| &*url.text)).unwrap_or(listeners[0]);
        let advertised: Vec<_> = items(advertised).collect();

        // A proxy in front of the node may add TLS, so the advertised scheme is free.
        let mut reached = parse("advertise-client-urls", &advertised)?;
        reached.retain(|url| !url.text.ends_with(":0"));
        if let Some(url) = reached.iter().find(|url| url.is_tls).or(reached.first()) {
            self.flag("client-advertise", &url.address);
        }
        self.flag("client-urls", joined(advertised));

        let metrics = self.urls("listen-metrics-urls")?;
        let (encrypted, plain): (Vec<_>, Vec<_>) = metrics.into_iter().partition(|url| url.is_tls);
        self.bind_all("metrics-bind", &plain, "");
        self.bind_all("metrics-tls-bind", &encrypted, "");

        let origins = items(self.given.get("cors").unwrap_or_default());
        let (wildcards, origins): (Vec<_>, Vec<_>) = origins.partition(|it| it.contains('*'));
        if !wildcards.is_empty() {
            self.note("cors", "has no effect with *: list the origins to allow");
        }
        if !origins.is_empty() {
            self.flag("allow-origin", joined(origins));
        }
        Ok(())
    }

    /// Writes `flag` once for each distinct address. etcd may listen both on all addresses and on
    /// one of them, or twice on the same.
    fn bind_all(&mut self, flag: &str, urls: &[Url], plaintext_prefix: &str) {
        let is_dual = is_dual_stack();
        let bind = |url: &Url| {
            let port = url.address.port();
            // A wildcard without TLS must not swallow an address that requires it, or the reverse.
            let covers = |other: &Url| {
                is_anywhere(&other.address)
                    && other.address.port() == port
                    && other.is_tls == url.is_tls
            };
            match (urls.iter().any(covers), is_dual) {
                (true, true) => format!("[::]:{port}"),
                (true, false) => format!("0.0.0.0:{port}"),
                (false, _) => url.bind(),
            }
        };

        for (at, address) in urls.iter().map(bind).enumerate() {
            if urls[..at].iter().all(|earlier| bind(earlier) != address) {
                let is_plaintext = urls.iter().any(|url| !url.is_tls && bind(url) == address);
                let prefix = if is_plaintext { plaintext_prefix } else { "" };
                self.flag(flag, format!("{prefix}{address}"));
            }
        }
    }

    /// Returns the members in the order of their names, which every member must agree on.
    fn initial_cluster(&self) -> Result<BTreeMap<String, Vec<Url>>, String> {
        let mut members = BTreeMap::<_, Vec<_>>::new();
        for item in items(self.given.get("initial-cluster").unwrap_or_default()) {
            let wrong =
                || format!("--initial-cluster has {:?}: expected NAME=URL", hide_password(item));
            let (name, url) = item.split_once('=').ok_or_else(wrong)?;
            members.entry(name.to_owned()).or_default().push(Url::parse("initial-cluster", url)?);
        }
        Ok(members)
    }

    fn peers(&mut self, stored: &Stored) -> Result<(), String> {
        let name = self.given.name();
        let listeners = self.listeners("listen-peer-urls");
        self.check_certificate("peer-", &listeners)?;
        let listeners = listeners.iter().map(|url| Url::parse("listen-peer-urls", url));
        let listeners = listeners.collect::<Result<Vec<_>, _>>()?;
        let mut members = self.initial_cluster()?;

        // This member's URLs come from the first source that has any.
        let mut own = self.urls("initial-advertise-peer-urls")?;
        if own.is_empty() {
            own = members.get(name).cloned().unwrap_or_default();
        }
        if own.is_empty() {
            own.push(default_peer_url(&listeners[0], stored)?);
        }
        if let Some(other) = listeners.iter().chain(&own).find(|it| it.is_tls != own[0].is_tls) {
            let one = &own[0].text;
            let other = &other.text;
            return Err(format!("the peer URLs {one} and {other} have different schemes: use one"));
        }

        // The others connect to the first URL in the list of members.
        let listed = members.get(name).and_then(|urls| urls.first()).map(|url| &url.address);
        let advertised = own.iter().find(|url| Some(&url.address) == listed).unwrap_or(&own[0]);
        let listener = choose_peer_listener(&listeners, advertised);
        if listeners.len() > 1 {
            self.note("listen-peer-urls", &format!("has several; only {} is used", listener.text));
        }
        self.flag("bind", listener.bind_for(advertised));

        let urls = joined(own.iter().map(|url| &url.text));
        // An unchanged flag may be older than a `member update`.
        let last =
            stored.given_urls.as_ref().filter(|it| stored.identity.is_some() && it.urls == urls);
        self.flag("advertise", last.map_or(&advertised.address, |last| &last.address));
        self.flag("peer-urls", urls);
        let token = self.given.get("initial-cluster-token").unwrap_or(DEFAULT_TOKEN);
        self.flag("member-record", MemberRecord::file_name(&advertised.address, token));
        if self.given.has_api_v2 {
            self.switch("had-api-v2");
        }
        if self.given.is_on("force-new-cluster") {
            self.switch("force-new-cluster");
        }

        // A copy of a cluster must find its own members, and not the original. A restored member
        // must find the others that may have been restored.
        let others = members.iter().filter(|(other, _)| *other != name);
        let others = joined(others.map(|(_, urls)| &urls[0].address));
        if (stored.identity.is_some() || stored.has_etcd_data) && !others.is_empty() {
            self.flag("initial-peers", others);
        }

        // As in etcd, the flags that begin with `initial` otherwise count only at the first start.
        if let Some(stored) = &stored.identity {
            self.flag("node-id", stored.node_id.get());
            self.flag("cluster-id", format!("{:x}", stored.cluster_id));
            return Ok(());
        }

        // The takeover finds the members in etcd's files.
        if stored.has_etcd_data {
            return Ok(());
        }

        if members.is_empty() {
            members.insert(name.to_owned(), own.clone());
        }
        self.first_start(&members, advertised)
    }

    fn first_start(
        &mut self,
        members: &BTreeMap<String, Vec<Url>>,
        own: &Url,
    ) -> Result<(), String> {
        let name = self.given.name();
        self.position_in(members)?;

        match self.given.get("initial-cluster-state").unwrap_or("new") {
            "new" => self.initial_member(members, own),
            "existing" if members.len() > 1 => {
                let others = members.iter().filter(|(other, _)| *other != name);
                self.flag("join", joined(others.map(|(_, urls)| &urls[0].address)));

                // Sample configurations spell out the default, so it names no particular cluster.
                let token = self.given.get("initial-cluster-token");
                if let Some(token) = token.filter(|token| *token != DEFAULT_TOKEN) {
                    self.flag("cluster-token", token);
                }
                Ok(())
            }
            "existing" => Err("--initial-cluster-state is existing, and the data directory is \
                               empty: list the other members in --initial-cluster"
                .into()),
            other => Err(format!("--initial-cluster-state is {other:?}: expected new or existing")),
        }
    }

    /// A restore creates a new cluster, whatever `--initial-cluster-state` says.
    fn restored_member(&mut self) -> Result<(), String> {
        let name = self.given.name();
        let advertised = self.urls("initial-advertise-peer-urls")?;
        let mut members = self.initial_cluster()?;
        if members.is_empty() {
            let listener = Url::parse("listen-peer-urls", self.listeners("listen-peer-urls")[0])?;
            let own = advertised.first().cloned().unwrap_or(listener.reachable()?);
            members.insert(name.to_owned(), vec![own]);
        }
        if members.len() > 1 && self.given.is_on("force-new-cluster") {
            return Err("--force-new-cluster would make the restored member a separate cluster: \
                        remove it from the member's flags"
                .into());
        }

        self.position_in(&members)?;
        let listed = &members[name][0];
        let own = advertised.iter().find(|url| url.address == listed.address);
        let own = own.or(advertised.first()).unwrap_or(listed);
        self.flag("bind", &own.address);
        self.initial_member(&members, own)
    }

    fn initial_member(
        &mut self,
        members: &BTreeMap<String, Vec<Url>>,
        own: &Url,
    ) -> Result<(), String> {
        let name = self.given.name();
        let position = self.position_in(members)?;
        if members[name][0].address != own.address {
            return Err(format!(
                "--initial-advertise-peer-urls has {}, but --initial-cluster has {} for {name}: \
                 use the same URL in both",
                own.text, members[name][0].text
            ));
        }

        let token = self.given.get("initial-cluster-token");
        self.flag("node-id", position + 1);
        self.flag("cluster-token", token.unwrap_or(DEFAULT_TOKEN));
        self.flag("cluster", joined(members.values().map(|urls| &urls[0].address)));
        Ok(())
    }

    /// Fails unless the members include this one.
    fn position_in(&self, members: &BTreeMap<String, Vec<Url>>) -> Result<usize, String> {
        let name = self.given.name();
        members.keys().position(|other| other == name).ok_or_else(|| {
            let names = joined(members.keys());
            format!("--name {name} is not in --initial-cluster, which has {names}")
        })
    }

    /// Rejects a new node if a restriction of access cannot take effect. A node with data has
    /// served in the same way before, and an upgrade or a takeover must not stop it.
    fn restrictions(&mut self, stored: &Stored) -> Result<(), String> {
        let mut lost = self.given.lost_restrictions.clone();
        for flag in catalogue::all() {
            if let Fate::Tls(urls) = flag.fate
                && self.given.get(flag.name).is_some_and(|value| flag.restricts_access(value))
                && !self.listeners(urls).into_iter().any(has_tls)
            {
                lost.push(format!(
                    "--{} has no effect, because --{urls} is not https: remove the flag, or use \
                     https:// in the whole cluster",
                    flag.name
                ));
            }
        }

        if !lost.is_empty() && !stored.has_log && !stored.has_etcd_data {
            return Err(format!("a new node must not ignore a protection: {}", lost.join("; ")));
        }
        self.out.notes.append(&mut lost);
        Ok(())
    }

    /// Handles the flags that the [`catalogue`] passes through, ignores or rejects.
    fn by_fate(&mut self) -> Result<(), String> {
        for flag in catalogue::all() {
            let name = flag.name;
            let Some(value) = self.given.get(name) else { continue };

            match flag.fate {
                Fate::Translated => {}
                Fate::Tls(urls) if self.sharing_certificate(urls).into_iter().any(has_tls) => {
                    self.flag(name, value);
                }
                Fate::Tls(_) | Fate::Rejected(_) if matches!(value, "false" | "off" | "*") => {}
                Fate::Tls(_) if flag.restricts_access(value) => {}
                Fate::Tls(urls) => {
                    self.note(name, &format!("has no effect: --{urls} is not https"));
                }
                Fate::Ignored(why) => self.note(name, &format!("has no effect: {why}")),
                Fate::Rejected(why) => return Err(format!("--{name} cannot be honoured: {why}")),
            }
        }

        let same_as_native =
            ["tls-min-version", "tls-max-version", "cipher-suites", "production", "auto-rejoin"];
        for name in same_as_native {
            if let Some(value) = self.given.get(name) {
                self.flag(name, joined(items(value)));
            }
        }
        Ok(())
    }

    fn actions(&mut self) {
        for name in ["print-config", "check-config"] {
            if self.given.is_on(name) {
                self.switch(name);
            }
        }
    }

    fn wal_dir(&mut self) {
        if let Some(dir) = self.given.get("wal-dir") {
            self.flag("etcd-wal-dir", dir);
            self.note("wal-dir", "is only read by a takeover: the node's log is in --data-dir");
        }
    }

    fn timing(&mut self) -> Result<(), String> {
        let heartbeat = self.number("heartbeat-interval")?.unwrap_or(100);
        let election = self.number("election-timeout")?.unwrap_or(1000);
        if election / 5 < heartbeat {
            return Err(format!(
                "--election-timeout {election} must be at least five times --heartbeat-interval \
                 {heartbeat}"
            ));
        }

        self.flag("heartbeat-interval", format!("{heartbeat}ms"));
        // etcd chooses each timeout from this range.
        self.flag("election-timeout-min", format!("{election}ms"));
        self.flag("election-timeout-max", format!("{}ms", election.saturating_mul(2)));
        Ok(())
    }

    fn history(&mut self) -> Result<(), String> {
        const RETENTION: &str = "auto-compaction-retention";
        const QUOTA: &str = "quota-backend-bytes";

        let retention = self.given.get(RETENTION).unwrap_or("0");
        match self.given.get("auto-compaction-mode").unwrap_or("periodic") {
            "periodic" => {
                let unit = if retention.parse::<u64>().is_ok() { "h" } else { "" };
                let time = format!("{retention}{unit}");
                units::duration(&time)
                    .map_err(|why| format!("--{RETENTION} is {retention:?}: {why}"))?;
                self.flag("keep-time", time);
            }
            "revision" => {
                self.flag("keep-time", "0h");
                let revisions = self.number(RETENTION).or_else(|why| {
                    // To take it for a time would discard history that etcd keeps.
                    let nanos = units::duration(retention).map_err(|_| why)?.as_nanos();
                    let what = "is a duration, but the mode is revision: as in etcd, it keeps";
                    self.note(RETENTION, &format!("{what} {nanos} revisions, one per nanosecond"));
                    Ok::<_, String>(u64::try_from(nanos).ok().filter(|count| *count > 0))
                })?;
                if let Some(revisions) = revisions {
                    self.flag("keep-revisions", revisions);
                    // Clients rely on this pause to finish their paged lists.
                    self.flag("compaction-interval", "5m");
                }
            }
            other => {
                return Err(format!(
                    "--auto-compaction-mode is {other:?}: expected periodic or revision"
                ));
            }
        }

        // Only the quota limits the history.
        self.flag("keep-size", "unlimited");
        self.flag("keep-memory", "unlimited");
        if self.given.get(QUOTA).is_some_and(|quota| quota.starts_with('-')) {
            self.flag("quota", "unlimited");
        } else {
            let bytes = self.number(QUOTA)?.unwrap_or(DEFAULT_QUOTA_BYTES);
            self.flag("quota", kv_report::setting_text(Setting::Quota, bytes));
        }
        self.switch("keep-alarms");
        Ok(())
    }

    fn limits(&mut self) -> Result<(), String> {
        if let Some(bytes) = self.number("max-request-bytes")? {
            let default = u64::from(DEFAULT_REQUEST_BYTES);
            if bytes < default {
                self.note("max-request-bytes", &format!("is raised to its minimum, {default}"));
            }
            let max = HIGHEST_REQUEST_BYTES.into();
            self.limit("max-request-bytes", Setting::MaxRequestBytes, bytes.max(default), max)?;
        }

        if let Some(count) = self.number("max-txn-ops")? {
            self.limit("max-txn-ops", Setting::MaxTxnOps, count, HIGHEST_TXN_OPS.into())?;
        }
        Ok(())
    }

    fn catch_up(&mut self) -> Result<(), String> {
        if let Some(count) = self.number("snapshot-catchup-entries")? {
            self.flag("snapshot-catchup-entries", count);
        }
        if let Some(time) = self.given.get("wait-for-leader") {
            self.flag("wait-for-leader", time);
        }
        Ok(())
    }

    fn streams(&mut self) -> Result<(), String> {
        const FLAG: &str = "max-concurrent-streams";
        // etcd's default is the largest number, which stands for no limit.
        let Some(count) = self.number(FLAG)?.filter(|count| *count < u32::MAX.into()) else {
            return Ok(());
        };
        self.flag(FLAG, count);

        // The setting rejects calls, and counts watches too. etcd's flag does neither, so the flag
        // must not lower the setting. This also replaces a low value that 0.2.0 has stored.
        let default = Setting::MaxStreams.default_value().unwrap_or(count);
        self.set(FLAG, Setting::MaxStreams, count.max(default))
    }

    /// Returns a duration. A negative one turns its feature off in etcd, as zero does.
    fn duration(&mut self, flag: &str) -> Option<Duration> {
        let text = self.given.get(flag)?;
        if text.starts_with('-') {
            return Some(Duration::ZERO);
        }

        // A configuration file has durations in nanoseconds.
        let nanos = whole_number(text).map(Duration::from_nanos);
        let parsed = nanos.map_or_else(|| units::duration(text), Ok);
        parsed.inspect_err(|why| self.note(flag, &format!("has no effect: {why}"))).ok()
    }

    fn watch_progress(&mut self) {
        const FLAG: &str = "watch-progress-notify-interval";
        if let Some(interval) = self.duration(FLAG).filter(|it| !it.is_zero()) {
            self.flag(FLAG, units::duration_text(interval));
        }
    }

    fn keepalive(&mut self) {
        const FLAG: &str = "grpc-keepalive-interval";
        if let Some(interval) = self.duration(FLAG).filter(|it| !it.is_zero()) {
            // etcd's gRPC library has the same minimum.
            self.flag(FLAG, units::duration_text(interval.max(Duration::from_secs(1))));
        }
    }

    fn tokens(&mut self) -> Result<(), String> {
        let millis = self.number("auth-token-ttl")?.map(|seconds| seconds.saturating_mul(1000));
        let options: Vec<_> = items(self.given.get("auth-token").unwrap_or("simple")).collect();
        let option = |name| options.iter().find_map(|it| it.strip_prefix(name));

        match options.first() {
            Some(&"simple") => {}
            Some(&"jwt") if option("priv-key=").is_some() => {
                self.note("auth-token", "selects JWT, but clients get this store's own tokens");
                let ttl = option("ttl=").map(units::duration).transpose();
                let ttl = ttl.map_err(|why| format!("--auth-token: ttl: {why}"))?;
                // etcd's default. With JWT, it ignores --auth-token-ttl.
                let ttl = ttl.filter(|it| !it.is_zero()).unwrap_or(Duration::from_mins(5));
                self.flag("auth-token-max-age", units::duration_text(ttl));
                let millis = ttl.as_millis().try_into().unwrap_or(u64::MAX);
                return self.set("auth-token", Setting::AuthTokenTtl, millis);
            }
            _ => {
                return Err("--auth-token cannot be honoured: expected simple, or jwt with a \
                            priv-key; tokens from another issuer are not supported"
                    .into());
            }
        }

        millis.map_or(Ok(()), |millis| self.set("auth-token-ttl", Setting::AuthTokenTtl, millis))
    }

    fn logging(&mut self) -> Result<(), String> {
        let default = if self.given.is_on("debug") { "debug" } else { "info" };
        match &*self.given.get("log-level").unwrap_or(default).to_lowercase() {
            "debug" => self.switch("verbose"),
            "info" => {}
            "warn" | "warning" | "error" | "dpanic" | "panic" | "fatal" => self.out.is_quiet = true,
            other => return Err(format!("--log-level is {other:?}: expected debug, info or warn")),
        }

        match self.given.get("log-format").unwrap_or("json") {
            "json" => self.flag("log-format", "json"),
            "console" => {}
            other => return Err(format!("--log-format is {other:?}: expected json or console")),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Options, Settings};

    fn with_variables(flags: &str, variables: &[(&str, &str)]) -> Result<Translation, String> {
        let flags: Vec<OsString> = flags.split_whitespace().map(Into::into).collect();
        let variables = variables.iter().map(|(name, value)| (name.into(), value.into()));
        translate(&EtcdFlags::read(&flags, variables)?, &Stored::default())
    }

    #[test]
    fn a_restriction_without_effect_stops_only_a_new_node() {
        let dir = tempfile::tempdir().unwrap();
        let [empty, misspelled] = ["empty.yaml", "misspelled.yaml"].map(|it| dir.path().join(it));
        fs::write(&empty, "name: a\n").unwrap();
        fs::write(&misspelled, "client_cert_auth: true\n").unwrap();
        let only_file = format!("--config-file {}", empty.display());
        let beside_file = format!("{only_file} --client-cert-auth");
        let in_file = format!("--config-file {}", misspelled.display());

        for (flags, variable, is_lost) in [
            ("--client-cert-auth", None, true),
            ("--trusted-ca-file ca --listen-metrics-urls https://a:1 --auto-tls", None, true),
            ("--peer-cert-allowed-cn etcd", None, true),
            ("", Some(("ETCD_CLIENT_CERT_AUT", "true")), true),
            (&beside_file, None, true),
            (&in_file, None, true),
            (&only_file, Some(("ETCD_TRUSTED_CA_FILE", "ca")), true),
            (&only_file, Some(("ETCD_CLIENT_CERT_AUT", "true")), true),
            ("--client-cert-auth=false --cert-file a --key-file b", None, false),
            ("", Some(("ETCD_CLIENT_CERT_AUT", "false")), false),
            ("", Some(("ETCD_CLIENT_PORT", "2379")), false),
        ] {
            let new = with_variables(flags, variable.as_slice());
            assert_eq!(new.is_err(), is_lost, "{flags} {variable:?}: {new:?}");

            let words: Vec<OsString> = flags.split_whitespace().map(Into::into).collect();
            let variables = variable.map(|(name, value)| (name.into(), value.into()));
            let given = EtcdFlags::read(&words, variables).unwrap();
            let existing = translate(&given, &Stored { has_log: true, ..Stored::default() });
            assert!(!is_lost || !existing.unwrap().notes.is_empty(), "{flags} {variable:?}");
        }
    }

    fn words(flags: &str) -> String {
        let words = with_variables(flags, &[]).unwrap().arguments;
        words.join(" ".as_ref()).into_string().unwrap() + " "
    }

    fn settings(translation: Translation) -> Settings {
        Settings::try_from(Options::load(translation.arguments, []).unwrap().0.node).unwrap()
    }

    #[test]
    fn without_flags_the_node_has_the_defaults_of_etcd() {
        let node = settings(with_variables("", &[]).unwrap());
        assert_eq!(node.client_binds[0].to_string(), "127.0.0.1:2379");
        assert_eq!(node.members.to_string(), "1=localhost:2380");
        assert_eq!(node.data_dir.to_str(), Some("default.etcd"));
        assert_eq!(node.timing.election_timeout_min, Duration::from_secs(1));
        assert_eq!((node.flags.get(Setting::KeepTime), node.keep_revisions), (Some(0), None));
        let sizes = [Setting::Quota, Setting::KeepSize].map(|it| node.flags.limit(it));
        assert_eq!(sizes, [2 << 30, u64::MAX]);
    }

    #[test]
    fn flags_are_read_as_go_reads_them_and_override_variables() {
        let flags = "-name=b --listen-client-urls http://:1,http://127.0.0.1:1 -enable-pprof \
                     --auto-compaction-retention=8 --experimental-initial-corrupt-check=true";
        let variables = [
            ("ETCD_NAME", "overridden"),
            ("ETCD_INITIAL_CLUSTER", "c=http://c:3,b=http://b:2,a=http://a:1,"),
            ("ETCD_ENABLE_V2", "false"),
            ("ETCD_PROXY", "off"),
            ("ETCD_VERSION", "v3.7"),
            ("ETCD_DISCOVERY", ""),
        ];
        let translation = with_variables(flags, &variables).unwrap();
        assert_eq!(translation.notes.len(), 4, "{:?}", translation.notes);
        let node = settings(translation);
        assert_eq!((node.node_id, &*node.members.to_string()), (2, "1=a:1,2=b:2,3=c:3"));
        assert!(
            node.client_binds.len() == 1 && node.client_ports().all(|it| it.ip().is_unspecified())
        );
        assert_eq!(node.flags.get(Setting::KeepTime), Some(8 * 3_600_000));
    }

    #[test]
    fn the_entries_for_catching_up_are_a_minimum() {
        for (given, kept) in [(5000, 10_000), (100_000, 100_000)] {
            let flag = format!("--experimental-snapshot-catchup-entries={given}");
            let node = settings(with_variables(&flag, &[]).unwrap());

            assert_eq!(node.log_retention.entries, kept);
            assert_eq!(node.flags.get(Setting::LogKeepEntries), None);
        }
    }

    #[test]
    fn the_wait_for_a_leader_has_no_limit_unless_it_is_given() {
        let wait = |flags| settings(with_variables(flags, &[]).unwrap()).wait_for_leader;

        assert_eq!(wait("--election-timeout=5000"), Duration::MAX);
        assert_eq!(wait("--wait-for-leader=1m"), Duration::from_mins(1));
        assert_eq!(wait("--wait-for-leader=forever"), Duration::MAX);
    }

    #[test]
    fn metrics_may_have_tls_while_clients_have_none() {
        let flags = "--auto-tls --listen-metrics-urls https://127.0.0.1:1,http://127.0.0.1:2";
        let words = words(flags);

        assert!(words.contains("--auto-tls"), "{words}");
        assert!(words.contains("--metrics-tls-bind=127.0.0.1:1"), "{words}");
        assert!(words.contains("--metrics-bind=127.0.0.1:2"), "{words}");
        assert!(words.contains("--client-bind=http://127.0.0.1:2379"), "{words}");
    }

    #[test]
    fn each_client_url_keeps_its_scheme() {
        let urls =
            "https://10.0.0.1:1,http://localhost:1,unix://s:1,https://[::1]:2,http://[::1]:2";
        let words = words(&format!("--auto-tls --listen-client-urls {urls}"));
        let binds = words.split(' ').filter_map(|word| word.strip_prefix("--client-bind="));
        let expected = ["10.0.0.1:1", "http://127.0.0.1:1", "http://[::1]:2", "unix://s:1"];
        assert_eq!(binds.collect::<Vec<_>>(), expected);
        let node = settings(with_variables("--listen-client-urls unix:///s", &[]).unwrap());
        assert_eq!(node.client_ports().count(), 0);
        let any = "--listen-client-urls http://127.0.0.1:0 --advertise-client-urls http://a:0";
        let node = settings(with_variables(any, &[]).unwrap());
        assert_eq!(node.client_address.to_string(), node.client_binds[0].to_string());
    }

    #[test]
    fn a_file_replaces_flags_and_variables() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let content = "\u{feff}name: 'n'\r\nwal-dir:\r\nheartbeat-interval: 500\r\n\
            election-timeout: 5000\r\nlisten-peer-urls: https://127.0.0.1:2,https://10.0.0.1:2\r\n\
            initial-advertise-peer-urls: https://10.0.0.1:2\r\nlog-outputs: [stderr]\r\n\
            socket-options:\r\n  reuse-address: true\r\nclient-transport-security:\r\n  \
            auto-tls: false\r\npeer-transport-security:\r\n  cert-file: c\r\n  \
            client-cert-auth: true\r\n  allowed-cn:\r\n  - a\r\n  - b\r\n";
        std::fs::write(&file, content).unwrap();
        let words = words(&format!("--data-dir=other --config-file {}", file.path().display()));
        for word in [
            "--data-dir=n.etcd ",
            "--bind=10.0.0.1:2 ",
            "--election-timeout-max=10000ms ",
            "--peer-cert-file=c ",
            "--peer-cert-allowed-cn=a,b ",
        ] {
            assert!(words.contains(word), "{word}in {words}");
        }
    }

    #[test]
    fn a_file_may_be_utf_16_with_a_byte_order_mark() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |bytes: &[u8]| {
            std::fs::write(&file, bytes).unwrap();
            let variables = [("ETCD_CONFIG_FILE", file.path().to_str().unwrap())];
            with_variables("", &variables).map(|translated| translated.arguments)
        };
        let expected = read("name: n\ndata-dir: é\n".as_bytes()).unwrap();

        for order in [u16::to_le_bytes, u16::to_be_bytes] {
            let text = "\u{feff}name: n\r\ndata-dir: é\r\n";
            let bytes: Vec<u8> = text.encode_utf16().flat_map(order).collect();
            assert_eq!(read(&bytes).unwrap(), expected);
            assert!(read(&bytes[2..]).unwrap_err().contains("without a byte order mark"));
        }
    }

    fn with_file(content: &str) -> Result<String, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        let urls = "listen-client-urls: https://127.0.0.1:1\n";
        std::fs::write(&file, format!("{urls}{content}")).unwrap();
        // As in etcd, the other variables are not even read.
        let variables = [("ETCD_CONFIG_FILE", file.path().to_str().unwrap()), ("ETCD_DEBUG", "?")];
        Ok(with_variables("", &variables)?.arguments.join(" ".as_ref()).into_string().unwrap())
    }

    #[test]
    fn no_way_to_write_a_restriction_is_skipped() {
        let anchors = "a: &a {client-cert-auth: true, cert-file: a}\n\
                       b: &b {<<: *a, cert-file: b}\noff: &off {client-cert-auth: false}\n";

        for content in [
            "client-transport-security: *b",
            "client-transport-security: {<<: *a, cert-file: b}",
            "client-transport-security: {<<: [*b, *a, *off]}",
            "<<: {client-transport-security: *b}",
            "client-transport-security: *b\npeer-transport-security: {peer-auto-tls: false}",
            "Client-Transport-Security: {Client-Cert-Auth: y, cert-file: b, allowed-cn: []}",
        ] {
            let words = with_file(&format!("{anchors}{content}")).unwrap();
            let has_all = words.contains("--client-cert-auth=true") && words.contains("file=b");
            assert!(has_all, "{content}: {words}");
        }

        for (content, cause) in [
            ("client-transport-security: {<<: *a, allowed-cn: [x]}", "allowed-cn\" is not"),
            ("client-transport-security: {<<: *a, client-cert-auht: true}", "auht\" is not"),
            ("client-transport-security: {<<: *a, peer-auto-tls: true}", "auto-tls\" is not"),
            ("client-transport-security: {client-cert-auth: true, <<: *off}", "put that line"),
            ("client-transport-security: *a\nclient-cert-auth: false", "contradicts"),
            ("client-transport-security: {<<: text}", "expected lines"),
            ("# TLS\u{2028}client-transport-security: *a", "line 5 has a Unicode"),
            ("client-tran\u{17f}port-security: *a", "not ASCII"),
            ("peer-transport-security: {allowed-cn: ['']}", "empty or"),
            ("peer-transport-security: {allowed-cn: ['Acme, Inc']}", "a comma"),
            ("ClientTLSInfo: {CRLFile: revoked}", "meant as a restriction"),
            ("!!binary Y2xpZW50LXRyYW5zcG9ydC1zZWN1cml0eQ==: *a", "!!binary"),
        ] {
            let said = with_file(&format!("{anchors}{content}")).expect_err(content);
            assert!(said.contains(cause), "{content}: {said}");
        }
    }

    #[test]
    fn a_number_may_have_any_notation_of_go_or_yaml() {
        let tls = "client-transport-security: {auto-tls: true}";
        for number in ["1.024e+03", "1_024", "1_024.0", "0X4_00", "0o2_000", "0b100_0000_0000"] {
            let of_file = with_file(&format!("{tls}\nquota-backend-bytes: {number}")).unwrap();
            assert!(of_file.contains("--quota=1KiB"), "{number}: {of_file}");
            assert!(words(&format!("--max-txn-ops={number}")).contains("max-txn-ops=1024 "));
        }
        for wrong in ["1.5", "-1", "_", "0x", "inf", "1e30"] {
            assert_eq!(whole_number(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn a_tab_may_follow_a_colon_and_stays_inside_a_value() {
        let content = "# Gr\u{fc}\u{df}e\r\n#\rname:\t\tn\ndata-dir:\t'\u{e4}:\tb'\n\
                       client-transport-security:\t\n  auto-tls:\ttrue\n";
        let words = with_file(content).unwrap();
        assert!(words.contains("--name=n --data-dir=\u{e4}:\tb "), "{words}");
        assert!(words.contains("--auto-tls=true"), "{words}");
        // etcd rejects a tab as indentation too.
        with_file("client-transport-security:\n\tauto-tls: true").unwrap_err();
    }

    #[test]
    fn a_limit_below_the_minimum_is_raised() {
        let translation = with_variables("--max-txn-ops=1", &[]).unwrap();
        assert_eq!(translation.notes.len(), 1, "{:?}", translation.notes);
        let wanted = [(Setting::MaxTxnOps, Some(2))];
        assert_eq!(settings(translation).announcement.settings, wanted.into_iter().collect());
    }

    #[test]
    fn the_stream_limit_never_lowers_the_number_of_watches() {
        for (count, watches) in [(1, 65_536), (100_000, 100_000)] {
            let words = words(&format!("--max-concurrent-streams={count}"));
            let expected = format!("--max-concurrent-streams={count} --set=max-streams={watches} ");
            assert!(words.contains(&expected), "{words}");
        }
    }

    #[test]
    fn the_progress_interval_is_a_duration_or_nanoseconds() {
        for (text, seconds) in [("1m", Some(60)), ("2000000000", Some(2)), ("0s", None)] {
            let flags = format!("--experimental-watch-progress-notify-interval={text}");
            let node = settings(with_variables(&flags, &[]).unwrap());
            assert_eq!(node.etcd.watch_progress_notify_interval, seconds.map(Duration::from_secs));
        }
    }

    #[test]
    fn a_wildcard_among_the_origins_allows_only_the_others() {
        let node = settings(with_variables("--cors=*,https://a.example", &[]).unwrap());
        assert_eq!(node.allowed_origins, ["https://a.example"]);
    }

    #[test]
    fn the_ipv4_wildcard_accepts_peers_at_an_advertised_ipv6_address() {
        let flags = "--listen-peer-urls=http://0.0.0.0:2 --initial-advertise-peer-urls=http://";
        assert_eq!(words(&format!("{flags}[::1]:2")).contains("--bind=[::]:2 "), is_dual_stack());
        assert!(words(&format!("{flags}127.0.0.1:2")).contains("--bind=0.0.0.0:2 "));
    }

    #[test]
    fn a_duration_in_revision_mode_keeps_what_etcd_keeps() {
        for (retention, revisions) in [("1h", Some(3_600_000_000_000)), ("0s", None)] {
            let flags =
                format!("--auto-compaction-mode=revision --auto-compaction-retention={retention}");
            let translation = with_variables(&flags, &[]).unwrap();
            assert_eq!(translation.notes.len(), 1, "{:?}", translation.notes);
            let node = settings(translation);
            assert_eq!(
                (node.flags.get(Setting::KeepTime), node.keep_revisions),
                (Some(0), revisions)
            );
        }
    }

    #[test]
    fn what_etcd_starts_with_and_weakens_nothing_is_only_noted() {
        let flags = "--max-request-bytes 1000 --max-txn-ops 100000 --log-level=INFO";
        let translation = with_variables(flags, &[("ETCD_ENABLE_V2", "true")]).unwrap();
        assert_eq!(translation.notes.len(), 3, "{:?}", translation.notes);
        let wanted =
            [(Setting::MaxTxnOps, Some(16_384)), (Setting::MaxRequestBytes, Some(3 << 19))];
        assert_eq!(settings(translation).announcement.settings, wanted.into_iter().collect());
    }

    #[test]
    fn limits_become_settings_and_a_newcomer_joins_through_its_peers() {
        let flags = "--max-txn-ops 500 --auth-token jwt,priv-key=k,ttl=10m --auto-compaction-mode \
                     revision --auto-compaction-retention 7";
        let node = settings(with_variables(flags, &[]).unwrap());
        let wanted = [(Setting::MaxTxnOps, Some(500)), (Setting::AuthTokenTtl, Some(600_000))];
        assert_eq!(node.announcement.settings, wanted.into_iter().collect());
        assert_eq!(node.keep_revisions, Some(7));
        let joins = "--name b --initial-cluster a=http://a:1,b=http://b:1 \
                     --initial-cluster-state existing";
        let words = words(joins);
        assert!(words.contains("--advertise=b:1 --peer-urls=http://b:1 "), "{words}");
        assert!(words.contains("--join=a:1 "), "{words}");
    }

    #[test]
    fn what_cannot_be_honoured_is_rejected_by_name() {
        for (flags, cause) in [
            ("--frobnicate", "--frobnicate"),
            ("--name", "--name needs a value"),
            ("--auto-tls true", "after '='"),
            ("--auto-tls=maybe", "true or false"),
            ("--discovery-srv example.org", "--discovery-srv cannot"),
            ("--enable-v2", "--enable-v2 cannot"),
            ("--auth-token jwt,priv-key=k,ttl=5ms", "--auth-token cannot"),
            ("--auto-compaction-mode revision --auto-compaction-retention 9ns", "a number"),
            ("--auth-token jwt,pub-key=k", "--auth-token cannot"),
            ("--listen-peer-urls unix://a:1", "only clients"),
            ("--listen-client-urls a:1", "expected http://"),
            ("--listen-client-urls https://a:1", "--cert-file"),
            ("--listen-metrics-urls https://a:1", "--cert-file"),
            ("--peer-auto-tls --listen-peer-urls https://a:1,http://b:1", "different schemes"),
            ("--initial-cluster a=http://a:1", "--name default is not in"),
            ("--initial-cluster-state existing", "list the other members"),
            ("--heartbeat-interval 300", "five times"),
            ("--auto-compaction-retention soon", "\"soon\""),
            ("--config-file /no/such", "/no/such"),
        ] {
            let said = with_variables(flags, &[]).expect_err(flags);
            assert!(said.contains(cause), "{flags}: {said}");
        }
    }
}
