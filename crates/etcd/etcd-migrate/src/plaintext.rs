//! [`Plaintext`]: from where a source admits clients without TLS.
//!
//! etcd often has a listener on loopback that it does not advertise. Only its command line, which
//! it publishes at `/debug/vars`, shows that. One from a variable or a file cannot be seen.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use crate::error::Result;
use crate::etcd::{self, Access, Endpoint, Etcd};
use crate::http1;

const TIMEOUT: Duration = Duration::from_secs(3);

const LISTENER_FLAGS: [&str; 2] = ["listen-client-urls", "listen-client-http-urls"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Plaintext {
    Nowhere,
    /// On loopback or a Unix socket.
    Local,
    Anywhere,
}

impl Plaintext {
    pub(crate) fn of(source: &mut Etcd) -> Result<Self> {
        let cluster = source.cluster()?;
        let mut urls = cluster.endpoints;
        urls.extend(cluster.members.into_iter().flat_map(|member| member.client_urls));
        if Self::of_urls(&urls) == Self::Anywhere {
            return Ok(Self::Anywhere);
        }

        for endpoint in source.endpoints() {
            let variables = read_variables(endpoint, source.access()).unwrap_or_default();
            urls.extend(listener_urls(&variables));
        }
        Ok(Self::of_urls(&urls))
    }

    fn of_urls(urls: &[String]) -> Self {
        let is_encrypted = |url: &&String| url.starts_with("https:") || url.starts_with("unixs:");
        let (encrypted, plain): (Vec<_>, Vec<_>) = urls.iter().partition(is_encrypted);
        let are_local = plain.iter().all(|url| is_local(url.trim_start_matches("http://")));

        if plain.is_empty() {
            Self::Nowhere
        } else if are_local && !encrypted.is_empty() {
            Self::Local
        } else {
            // A source that has no TLS at all sets no standard, wherever it listens.
            Self::Anywhere
        }
    }
}

/// Returns whether only its own machine can reach `HOST:PORT` or `unix:PATH`.
pub(crate) fn is_local(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
    address.starts_with("unix:") || host == "localhost" || ip.is_ok_and(|ip| ip.is_loopback())
}

/// Verifies the server, because its response can excuse a listener.
fn read_variables(Endpoint { address, tls }: &Endpoint, access: &Access) -> io::Result<String> {
    let tls = tls.as_ref().map(|_| etcd::load_tls_for(b"http/1.1", access, None)).transpose();
    let tls = tls.map_err(io::Error::other)?;
    Ok(http1::get(address, tls.as_ref(), "/debug/vars", TIMEOUT)?.body)
}

/// Go prints each variable on one line, and the command line as a JSON array without spaces.
fn listener_urls(variables: &str) -> Vec<String> {
    let array = variables.lines().find_map(|line| line.strip_prefix("\"cmdline\": [\""));
    let array = array.unwrap_or_default().trim_end_matches([',', ']', '"']);
    let words: Vec<_> = array.split("\",\"").flat_map(|word| word.splitn(2, '=')).collect();

    // The last occurrence of a flag counts.
    let value_of = |flag: &str| {
        let is_flag = |word: &str| word.starts_with('-') && word.trim_start_matches('-') == flag;
        words.windows(2).rfind(|pair| is_flag(pair[0])).map(|pair| pair[1])
    };

    // With a file, etcd ignores its other flags.
    if value_of("config-file").is_some() {
        return Vec::new();
    }
    let urls = LISTENER_FLAGS.into_iter().filter_map(value_of).flat_map(|list| list.split(','));
    urls.filter(|url| !url.is_empty()).map(|url| url.trim().to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_shows_how_far_plaintext_reaches() {
        let reach = |words: &str| {
            let variables = format!("{{\n\"cmdline\": [\"etcd\",{words}],\n\"other\": 1\n}}");
            let mut urls = listener_urls(&variables);
            urls.push("https://db:2379".into());
            Plaintext::of_urls(&urls)
        };

        for (words, expected) in [
            (r#""--listen-client-urls=https://db:1,http://127.0.0.1:2""#, Plaintext::Local),
            (r#""-listen-client-urls","http://[::1]:2,unix://a:0","--name=a""#, Plaintext::Local),
            (r#""--listen-client-http-urls=http://localhost:2""#, Plaintext::Local),
            (r#""--listen-client-urls=http://localhost:2,http://0.0.0.0:3""#, Plaintext::Anywhere),
            (r#""--listen-metrics-urls=http://0.0.0.0:2""#, Plaintext::Nowhere),
            (r#""--listen-client-urls=http://db:2","--config-file","a""#, Plaintext::Nowhere),
        ] {
            assert_eq!(reach(words), expected, "{words}");
        }
    }

    #[test]
    fn a_source_without_any_tls_excuses_every_listener() {
        assert_eq!(Plaintext::of_urls(&["http://localhost:2379".into()]), Plaintext::Anywhere);
    }
}
