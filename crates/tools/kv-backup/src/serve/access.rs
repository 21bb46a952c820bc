//! [`Access`]: the fresh credentials of a throwaway node, and the commands that use them.

use std::error::Error;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use std::{fmt, fs};

use flags::shell_word;
use kv_client::kv_proto::auth::ROOT;
use kv_client::tls::{self, ClientTls, KeyFiles};
use kv_client::{Client, Config};
use kv_connect::tls::{CA_FILE, IDENTITY_FILE};

use super::node::{Node, POLL_INTERVAL};
use crate::failure::Failure;
use crate::signals;

/// The password is not printed, because standard output may end up in a log that others can read.
const PASSWORD_FILE: &str = "password";

/// How long a node that listens may take to accept root's certificate.
const TIMEOUT: Duration = Duration::from_mins(1);

pub(super) struct Access {
    pub(super) endpoint: String,
    pub(super) credentials: PathBuf,
}

impl Access {
    /// Waits until root's certificate works, and gives root a password for the console.
    pub(super) fn create(node: &mut Node) -> Result<Self, Failure> {
        let deadline = Instant::now() + TIMEOUT;
        while let Err(why) = set_random_password(node) {
            node.check()?;
            if Instant::now() >= deadline {
                return Err(Failure::unavailable(format!("cannot log in to the copy: {why}")));
            }
            signals::sleep(POLL_INTERVAL);
        }

        let endpoint = format!("https://{}", node.address);
        Ok(Self { endpoint, credentials: node.credentials.clone() })
    }

    fn quoted_file(&self, name: &str) -> String {
        shell_word(&self.credentials.join(name).to_string_lossy())
    }
}

fn set_random_password(node: &Node) -> Result<(), Box<dyn Error>> {
    let identity = node.credentials.join(IDENTITY_FILE);
    let mut files = tls::Options::default();
    files.identity = Some(KeyFiles::new(&identity, &identity));
    files.trusted_ca_file = Some(node.credentials.join(CA_FILE));

    let mut config = Config::default();
    config.tls = Some(ClientTls::load(files)?);
    let mut client = Client::with_config([node.address.to_string()], config)?;

    let mut random = [0; 16];
    getrandom::fill(&mut random).map_err(|why| why.to_string())?;
    let password = format!("{:032x}", u128::from_le_bytes(random));

    client.set_password(ROOT, password.as_str().into())?;
    Ok(fs::write(node.credentials.join(PASSWORD_FILE), password + "\n")?)
}

impl fmt::Display for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let endpoint = &self.endpoint;
        let credentials = shell_word(&self.credentials.to_string_lossy());
        let ca = self.quoted_file(CA_FILE);
        let identity = self.quoted_file(IDENTITY_FILE);
        let password = self.quoted_file(PASSWORD_FILE);

        // The credentials have the endpoint too, but KV_ENDPOINTS would override that one.
        writeln!(f, "  kv-cli --endpoints {endpoint} --credentials {credentials} tree")?;
        writeln!(
            f,
            "  etcdctl --endpoints {endpoint} --cacert {ca} --cert {identity} --key {identity} \
             get '' --prefix --keys-only"
        )?;
        write!(f, "  Console: {endpoint}/ (user {ROOT}, with the password in {password})")
    }
}
