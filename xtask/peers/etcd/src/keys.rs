//! The workloads of `kv-cli bench`: puts and gets of short keys. All go to the leader, where they
//! are fastest.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use etcd_messages::{PutRequest, RangeRequest, RangeResponse};
use serde_json::Value;

use crate::closed_loop::{Worker, measure, prepare};
use crate::frames::Client;
use crate::{Flags, PUT, RANGE, Result, Workload, json, letters, scattered};

const MISSING: &str = "a key that was written is missing";

/// Draws keys, and sends a request for each over `C`.
struct Caller<C> {
    client: C,
    workload: Workload,
    template: &'static [u8],
    keys: usize,
    draws: usize,
}

pub async fn run(flags: &Flags, leader: &str) -> Result<Value> {
    let template = letters(flags.value_size);
    if flags.workload != Workload::Put {
        let client = Client::connect(leader).await?;
        let write = async move |key| client.call::<()>(PUT, &put(key, template)).await;
        prepare(flags.keys, write).await?;
    }
    if flags.json {
        let mut callers = Vec::new();
        for number in 0..flags.connections * flags.in_flight {
            let client = json::Client::connect(leader).await?;
            callers.push(Caller::new(client, number, flags, template));
        }
        return measure(flags, callers).await;
    }
    let mut callers = Vec::new();
    for _ in 0..flags.connections {
        let client = Client::connect(leader).await?;
        for _ in 0..flags.in_flight {
            callers.push(Caller::new(client.clone(), callers.len(), flags, template));
        }
    }
    measure(flags, callers).await
}

impl<C> Caller<C> {
    fn new(client: C, number: usize, flags: &Flags, template: &'static [u8]) -> Self {
        Self { client, workload: flags.workload, template, keys: flags.keys, draws: number << 32 }
    }

    fn draw(&mut self) -> usize {
        self.draws += 1;
        scattered(self.draws) % self.keys
    }
}

impl Worker for Caller<Client> {
    async fn step(&mut self) -> Result<()> {
        let key = self.draw();
        if self.workload == Workload::Put {
            return self.client.call::<()>(PUT, &put(key, self.template)).await.map(drop);
        }
        let serializable = self.workload == Workload::GetStale;
        let get = RangeRequest { key: name(key).into(), serializable, ..RangeRequest::default() };
        match self.client.call::<RangeResponse>(RANGE, &get).await?.kvs.first() {
            Some(pair) if pair.value.len() == self.template.len() => Ok(()),
            _ => Err(MISSING.into()),
        }
    }
}

impl Worker for Caller<json::Client> {
    async fn step(&mut self) -> Result<()> {
        let number = self.draw();
        let key = BASE64_STANDARD.encode(name(number));
        if self.workload == Workload::Put {
            let value = BASE64_STANDARD.encode(put(number, self.template).value);
            let put = format!(r#"{{"key":"{key}","value":"{value}"}}"#);
            return self.client.post("/v3/kv/put", &put).await.map(drop);
        }
        let is_stale = self.workload == Workload::GetStale;
        let get = format!(r#"{{"key":"{key}","serializable":{is_stale}}}"#);
        let is_found = self.client.post("/v3/kv/range", &get).await?.contains(r#""value":"#);
        if is_found { Ok(()) } else { Err(MISSING.into()) }
    }
}

fn name(key: usize) -> Vec<u8> {
    let mut name = b"bench/0000000000".to_vec();
    write_digits(key, &mut name["bench/".len()..]);
    name
}

/// The key's number overwrites the first letters of the value.
fn put(key: usize, template: &[u8]) -> PutRequest {
    let mut value = template.to_vec();
    write_digits(key, &mut value[..template.len().min(16)]);
    PutRequest { key: name(key).into(), value: value.into(), ..PutRequest::default() }
}

/// `format!` would take a tenth of this client's time.
fn write_digits(mut number: usize, digits: &mut [u8]) {
    for digit in digits.iter_mut().rev() {
        *digit = b"0123456789"[number % 10];
        number /= 10;
    }
}
