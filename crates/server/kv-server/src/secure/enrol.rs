//! How a node without a certificate obtains the keyring, on the Raft port of a member.
//!
//! ```text
//! new node                                   member
//!   GREETING                     -->
//!                                <--         the certificate of the node authority
//!   compares it with its token, and begins TLS with that authority
//!   the secret, and `holder`     -->         takes the token, through the log
//!                                <--         the keyring, or why not
//! ```
//!
//! Every message after the greeting is one frame. The secret leaves the new node only after the
//! member has proved that it has a certificate from the authority in the token.

use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use addresses::Address;
use kv_data_dir::names::TLS;
use kv_data_dir::optional;
use kv_proto::auth::Secret;
use kv_proto::keyring::Keyring;
use wire::codec;
use wire::frame::{FrameReader, write_frame};
use wire::transport::Transport;
use wire_tls::{ClientTls, Options, ServerTls};

use super::join_token::JoinToken;
use super::saved::{write_derived, write_private};
use crate::config::{NODE_HOST, automatic_files};

/// Neither a TLS record nor a Raft handshake begins with its first two bytes.
pub(super) const GREETING: [u8; 8] = *b"KVJOIN1\n";

const TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum size of a message from a side that has not proved anything yet.
const MAX_UNTRUSTED_BYTES: usize = 4 << 10;

const MAX_KEYRING_BYTES: usize = 1 << 20;

/// The random number with which a node takes a token.
pub(super) type Holder = [u8; 16];

/// Why a node did not get the keyring.
#[derive(Debug)]
pub(super) enum EnrolError {
    Temporary(String),
    Final(String),
}

impl From<io::Error> for EnrolError {
    fn from(error: io::Error) -> Self {
        Self::Temporary(error.to_string())
    }
}

/// The keyring, or whether the failure is final and its reason.
type Response = Result<Keyring, (bool, String)>;

/// Asks the member at `contact` for the keyring.
pub(super) fn request(
    contact: &Address,
    token: &JoinToken,
    data_dir: &Path,
) -> Result<Keyring, EnrolError> {
    let address = contact.to_string();
    let socket = Arc::new(connect(&addresses::resolve(&address, TIMEOUT)?)?);

    // In plaintext: get the CA certificate, and verify it with the hash in the token.
    (&*socket).write_all(&GREETING)?;
    let authority =
        receive(&*socket, MAX_UNTRUSTED_BYTES, |it| codec::decode_all::<String>(it).ok());
    let authority = authority.map_err(|why| {
        EnrolError::Temporary(format!("{why}; is this the Raft port of a node with --secure?"))
    })?;
    if !token.names(&authority) {
        return Err(EnrolError::Final(
            "the join token is not for the authority of that cluster: check the address, or create \
             a new token"
                .into(),
        ));
    }

    // Begin TLS, and trust only that CA.
    let trusted = data_dir.join(TLS).join(automatic_files::NODE_CA);
    write_derived(&trusted, authority.as_bytes()).map_err(EnrolError::Final)?;
    let mut options = Options::default();
    options.trusted_ca_file = Some(trusted);
    options.server_name = Some(NODE_HOST.into());
    options.ignores_authority_dates = true;
    let tls = ClientTls::load(options).map_err(io::Error::from)?;
    let stream = tls.connect(socket, &address, TIMEOUT)?;

    // Exchange the secret for the keyring.
    let holder = holder(data_dir).map_err(EnrolError::Final)?;
    let mut frame = Vec::new();
    write_frame(&mut frame, &(&token.secret, holder), &[]).map_err(io::Error::other)?;
    send(&*stream, &frame)?;
    match receive(&*stream, MAX_KEYRING_BYTES, |it| codec::decode_all::<Response>(it).ok())? {
        Ok(keyring) => Ok(keyring),
        Err((true, why)) => Err(EnrolError::Final(why)),
        Err((false, why)) => Err(EnrolError::Temporary(why)),
    }
}

/// Serves a connection that begins like [`GREETING`]. `admit` takes the token.
pub(super) fn serve(
    socket: Arc<TcpStream>,
    tls: &ServerTls,
    authority: &str,
    admit: impl FnOnce(&Secret, Holder) -> Result<Keyring, EnrolError>,
) -> io::Result<()> {
    let mut greeting = [0; GREETING.len()];
    socket.set_read_timeout(Some(TIMEOUT))?;
    (&*socket).read_exact(&mut greeting)?;
    if greeting != GREETING {
        return Err(ErrorKind::InvalidData.into());
    }

    let mut frame = Vec::new();
    write_frame(&mut frame, &authority, &[]).map_err(io::Error::other)?;
    send(&*socket, &frame)?;

    let stream = tls.accept(socket)?.complete(TIMEOUT)?;
    let (secret, holder) = receive(&*stream, MAX_UNTRUSTED_BYTES, |it| codec::decode_all(it).ok())?;
    let response: Response = admit(&secret, holder).map_err(|failure| match failure {
        EnrolError::Temporary(why) => (false, why),
        EnrolError::Final(why) => (true, why),
    });

    frame.clear();
    write_frame(&mut frame, &response, &[]).map_err(io::Error::other)?;
    send(&*stream, &frame)
}

/// Returns the number of this node. It is saved first, so that an interrupted attempt can continue
/// with the same token.
fn holder(data_dir: &Path) -> Result<Holder, String> {
    let path = data_dir.join(TLS).join("holder");
    if let Some(holder) = optional::read(&path).and_then(|bytes| bytes.try_into().ok()) {
        return Ok(holder);
    }

    let mut holder = Holder::default();
    getrandom::fill(&mut holder).map_err(|why| why.to_string())?;
    write_private(&path, &holder)?;
    Ok(holder)
}

fn connect(addresses: &[SocketAddr]) -> io::Result<TcpStream> {
    let mut result = Err(ErrorKind::NotFound.into());
    for address in addresses {
        result = result.or_else(|_| TcpStream::connect_timeout(address, TIMEOUT));
    }
    result
}

fn send(mut stream: &dyn Transport, frame: &[u8]) -> io::Result<()> {
    stream.socket().set_write_timeout(Some(TIMEOUT))?;
    stream.write_all(frame)
}

/// Reads one frame. The sides take turns, so nothing follows it.
fn receive<T>(
    mut stream: &dyn Transport,
    max_bytes: usize,
    decode: impl FnOnce(&[u8]) -> Option<T>,
) -> io::Result<T> {
    let unexpected = || io::Error::other("unexpected response");
    let mut frames = FrameReader::new(max_bytes);
    let deadline = Instant::now() + TIMEOUT;

    loop {
        if let Some(body) = frames.next_frame().map_err(|_| unexpected())? {
            return decode(body).ok_or_else(unexpected);
        }

        let left = deadline.checked_duration_since(Instant::now()).filter(|it| !it.is_zero());
        stream.socket().set_read_timeout(Some(left.ok_or(ErrorKind::TimedOut)?))?;
        if frames.fill(&mut stream)? == 0 {
            return Err(io::Error::other("the connection was closed"));
        }
    }
}
