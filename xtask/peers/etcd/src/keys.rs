//! The workloads of `kv-cli bench`: puts and gets of short keys, all at one member.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use etcd_messages::{PutRequest, RangeRequest, RangeResponse};
use serde_json::Value;

use crate::closed_loop::{Worker, measure, prepare};
use crate::frames::Client;
use crate::values::{self, scattered};
use crate::{Flags, PUT, RANGE, Result, Workload, json};

const MISSING: &str = "a key that was written is missing";

/// Draws keys, and sends a request for each over `C`.
struct Caller<C> {
    client: C,
    workload: Workload,
    value_size: usize,
    keys: usize,
    draws: usize,
}

pub async fn run(flags: &Flags, member: &str) -> Result<Value> {
    let value_size = flags.value_size;

    // Gets need keys that exist.
    if flags.workload != Workload::Put {
        let client = Client::connect(member).await?;
        let write = async move |key| client.call::<()>(PUT, &put(key, value_size)).await;
        prepare(flags.keys, write).await?;
    }

    if flags.json {
        let mut callers = Vec::new();
        for number in 0..flags.connections * flags.in_flight {
            let client = json::Client::connect(member).await?;
            callers.push(Caller::new(client, number, flags));
        }
        return measure(flags, callers).await;
    }

    let mut callers = Vec::new();
    for _ in 0..flags.connections {
        let client = Client::connect(member).await?;
        for _ in 0..flags.in_flight {
            callers.push(Caller::new(client.clone(), callers.len(), flags));
        }
    }
    measure(flags, callers).await
}

impl<C> Caller<C> {
    fn new(client: C, number: usize, flags: &Flags) -> Self {
        let Flags { workload, value_size, keys, .. } = *flags;
        Self { client, workload, value_size, keys, draws: number << 32 }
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
            return self.client.call::<()>(PUT, &put(key, self.value_size)).await.map(drop);
        }

        let serializable = self.workload == Workload::GetStale;
        let get = RangeRequest { key: name(key).into(), serializable, ..RangeRequest::default() };
        match self.client.call::<RangeResponse>(RANGE, &get).await?.kvs.first() {
            Some(pair) if pair.value.len() == self.value_size => Ok(()),
            _ => Err(MISSING.into()),
        }
    }
}

impl Worker for Caller<json::Client> {
    async fn step(&mut self) -> Result<()> {
        let number = self.draw();
        let key = BASE64_STANDARD.encode(name(number));
        if self.workload == Workload::Put {
            let value = BASE64_STANDARD.encode(values::generate(self.value_size));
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

fn put(key: usize, value_size: usize) -> PutRequest {
    PutRequest {
        key: name(key).into(),
        value: values::generate(value_size),
        ..PutRequest::default()
    }
}

/// `format!` would take a tenth of this client's time.
fn write_digits(mut number: usize, digits: &mut [u8]) {
    for digit in digits.iter_mut().rev() {
        *digit = b"0123456789"[number % 10];
        number /= 10;
    }
}
