//! [`MockRegistry`]: a sparse registry on loopback, to which a real cargo can publish.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;

use serde_json::{Value, json};
use sha2::{Digest, Sha256};

const OK: &str = "200 OK";

pub(super) struct MockRegistry {
    pub(super) url: String,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
pub(super) struct State {
    /// The status and the message of each of the next uploads. `None` accepts one.
    pub(super) rejections: VecDeque<Option<(&'static str, String)>>,
    /// The package of every upload, whether it was accepted or not.
    pub(super) uploads: Vec<String>,
    /// The index files and the `.crate` files, by the first and the last segment of their paths.
    files: BTreeMap<String, Vec<u8>>,
}

impl MockRegistry {
    /// Starts the registry, which runs until the process exits.
    pub(super) fn start() -> io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let url = format!("http://{}", listener.local_addr()?);

        let config = json!({ "dl": format!("{url}/crates/{{crate}}"), "api": url });
        let files = [("index/config.json".to_owned(), config.to_string().into_bytes())].into();
        let state = Arc::new(Mutex::new(State { files, ..State::default() }));

        let shared = Arc::clone(&state);
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                // Cargo reports a broken connection.
                let _ = serve(&stream, &shared);
            }
        });
        Ok(Self { url, state })
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }
}

/// Responds to one HTTP request.
fn serve(mut stream: &TcpStream, state: &Mutex<State>) -> io::Result<()> {
    let mut reader = BufReader::new(stream);
    let lines = reader.by_ref().lines().map_while(Result::ok);
    let head: Vec<_> = lines.take_while(|it| !it.is_empty()).map(|it| it.to_lowercase()).collect();
    let Some(path) = head.first().and_then(|it| it.split(' ').nth(1)) else { return Ok(()) };

    if head.iter().any(|it| it == "expect: 100-continue") {
        stream.write_all(b"HTTP/1.1 100 Continue\r\n\r\n")?;
    }
    let length = head.iter().find_map(|it| it.strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    reader.read_exact(&mut body)?;

    let mut state = state.lock().unwrap();
    let (status, response) =
        if path == "/api/v1/crates/new" { state.upload(&body) } else { state.download(path) };

    let length = response.len();
    write!(stream, "HTTP/1.1 {status}\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n")?;
    stream.write_all(&response)
}

impl State {
    fn download(&self, path: &str) -> (&'static str, Vec<u8>) {
        // The index has directories between these, which follow from the name.
        let first = path.split('/').nth(1).unwrap();
        let last = path.rsplit('/').next().unwrap();
        match self.files.get(&format!("{first}/{last}")) {
            Some(file) => (OK, file.clone()),
            None => ("404 Not Found", Vec::new()),
        }
    }

    fn upload(&mut self, body: &[u8]) -> (&'static str, Vec<u8>) {
        // The metadata and the `.crate` file each follow their 32-bit length.
        let (length, rest) = body.split_first_chunk().unwrap();
        let (metadata, rest) = rest.split_at(u32::from_le_bytes(*length) as usize);
        let archive = &rest[size_of::<u32>()..];
        let mut entry: Value = serde_json::from_slice(metadata).unwrap();

        let name = entry["name"].as_str().unwrap().to_owned();
        self.uploads.push(name.clone());
        if let Some((status, detail)) = self.rejections.pop_front().flatten() {
            return (status, json!({ "errors": [{ "detail": detail }] }).to_string().into_bytes());
        }

        // An entry of the index differs from the metadata only in these fields.
        let checksum: Vec<_> =
            Sha256::digest(archive).iter().map(|it| format!("{it:02x}")).collect();
        entry["cksum"] = checksum.concat().into();
        for dependency in entry["deps"].as_array_mut().unwrap() {
            dependency["req"] = dependency["version_req"].clone();
        }

        self.files.insert(format!("index/{name}"), entry.to_string().into_bytes());
        self.files.insert(format!("crates/{name}"), archive.to_vec());
        (OK, b"{}".to_vec())
    }
}
