//! [`Probe`]: finds out which cluster responds at an address, and holds a stream to it.
//!
//! A probe asks for a watch of an empty range. Both servers reject that without a login or a
//! quorum, keep the stream open, and name their cluster, member and revision in the response.

use std::io::ErrorKind;
use std::time::Duration;
use std::{fmt, mem, thread};

use etcd_messages::{
    ResponseHeader, WatchCreateRequest, WatchRequest, WatchRequestRequestUnion, WatchResponse,
};

use crate::etcd::Endpoint;
use crate::grpc::{Channel, Status, Stream};
use crate::{Access, Etcd};

/// The time after which an address counts as silent.
const TIMEOUT: Duration = Duration::from_secs(5);

/// What a probe has found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Sighting {
    /// A member of the source. A learner tells neither its ID nor its revision.
    Source {
        member: Option<u64>,
        revision: u64,
    },
    /// The source has ended the stream after an announcement, so its process may still run.
    GracefulStop,
    Standby,
    Refused,
    /// Anything that proves nothing, such as a timeout.
    Unclear(String),
}

impl fmt::Display for Sighting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Source { .. } => "the source responds",
            Self::GracefulStop => "the source is shutting down",
            Self::Standby => "the standby responds",
            Self::Refused => "connection refused",
            Self::Unclear(why) => why,
        })
    }
}

/// What all probes have in common.
#[derive(Clone, Debug)]
pub(crate) struct Prober {
    pub(crate) access: Access,
    pub(crate) source_id: u64,
    /// The cluster IDs that the standby may show to clients of etcd.
    pub(crate) standby_ids: Vec<u64>,
}

impl Prober {
    pub(crate) fn probe(&self, url: &str) -> Probe {
        Probe { prober: self.clone(), endpoint: self.endpoint(url), stream: None, is_ending: false }
    }

    pub(crate) fn look_at(&self, endpoint: Endpoint) -> Sighting {
        Probe { prober: self.clone(), endpoint: Ok(endpoint), stream: None, is_ending: false }
            .look()
    }

    pub(crate) fn endpoint(&self, url: &str) -> Result<Endpoint, String> {
        // A member may advertise URLs with and without TLS.
        let access = if url.starts_with("http://") { &Access::default() } else { &self.access };
        Endpoint::parse(url, access).map_err(|error| error.to_string())
    }

    /// Returns those of `urls` at which the source responds, each once, with the ID of the member.
    pub(crate) fn find_source<'a>(
        &self,
        urls: impl Iterator<Item = &'a String>,
    ) -> Vec<(String, Option<u64>)> {
        let mut distinct = Vec::new();
        for url in urls {
            if !distinct.contains(&url) {
                distinct.push(url);
            }
        }

        let look = |url: &String| match self.probe(url).look() {
            Sighting::Source { member, .. } => Some((url.clone(), member)),
            _ => None,
        };
        thread::scope(|scope| {
            let probes: Vec<_> = distinct.iter().map(|url| scope.spawn(|| look(url))).collect();
            probes.into_iter().filter_map(|probe| probe.join().ok()?).collect()
        })
    }

    /// Returns a client that logs in at a URL of [`find_source`](Self::find_source). Any other URL
    /// may lead to a stranger, such as `localhost`. With TLS, a URL without it gets no client.
    pub(crate) fn client(&self, url: &str) -> Option<Etcd> {
        let mut client = Etcd::new(&[url.to_owned()], &self.access).ok()?;
        client.expect_cluster(self.source_id);
        Some(client)
    }

    fn identify(&self, header: &ResponseHeader) -> Sighting {
        if header.cluster_id == self.source_id {
            let revision = header.revision.cast_unsigned();
            Sighting::Source { member: Some(header.member_id), revision }
        } else if self.standby_ids.contains(&header.cluster_id) {
            Sighting::Standby
        } else {
            Sighting::Unclear("another cluster responds".into())
        }
    }
}

pub(crate) struct Probe {
    prober: Prober,
    endpoint: Result<Endpoint, String>,
    /// Only the source ends this stream. It is kept through any silence.
    stream: Option<Stream>,
    /// The source has announced the end of that stream. A later reset would hide this.
    is_ending: bool,
}

impl Probe {
    /// Asks on the stream. Makes a new connection only when the source has closed that.
    pub(crate) fn look(&mut self) -> Sighting {
        if let Some(mut stream) = self.stream.take() {
            let response = stream.send(&request()).and_then(|()| next_header(&mut stream));
            self.is_ending |= stream.is_going_away();

            if response.is_ok() {
                self.stream = Some(stream);
                return self.interpret(response);
            }
            if mem::take(&mut self.is_ending) {
                return Sighting::GracefulStop;
            }
        }

        let mut stream = match self.connect() {
            Ok(stream) => stream,
            Err(sighting) => return sighting,
        };
        let sighting = self.interpret(next_header(&mut stream));
        self.stream = matches!(sighting, Sighting::Source { .. }).then_some(stream);
        sighting
    }

    fn connect(&self) -> Result<Stream, Sighting> {
        let endpoint = self.endpoint.as_ref().map_err(|why| Sighting::Unclear(why.clone()))?;
        let channel = Channel::open(&endpoint.address, endpoint.tls.as_ref(), TIMEOUT);
        let channel = channel.map_err(|error| match error.kind() {
            ErrorKind::ConnectionRefused => Sighting::Refused,
            _ => Sighting::Unclear(error.to_string()),
        })?;

        let stream = channel.open_stream("Watch/Watch", None, &request());
        stream.map_err(|status| Sighting::Unclear(status.message))
    }

    fn interpret(&self, response: Result<Option<ResponseHeader>, Status>) -> Sighting {
        match response {
            Ok(Some(header)) => self.prober.identify(&header),
            Ok(None) => Sighting::Unclear("no response".into()),
            // etcd's learners serve no streams, so they renew no leases either.
            Err(status) if status.message.ends_with("not supported for learner") => {
                Sighting::Source { member: None, revision: 0 }
            }
            Err(status) => Sighting::Unclear(status.message),
        }
    }
}

/// Returns `None` if the server is silent. Only one part of each response has the header.
fn next_header(stream: &mut Stream) -> Result<Option<ResponseHeader>, Status> {
    while let Some(part) = stream.poll::<WatchResponse>(TIMEOUT)? {
        if part.header.is_some() {
            return Ok(part.header);
        }
    }
    Ok(None)
}

fn request() -> WatchRequest {
    let create =
        WatchCreateRequest { key: "b".into(), range_end: "a".into(), ..Default::default() };
    WatchRequest { request_union: Some(WatchRequestRequestUnion::CreateRequest(create)) }
}
