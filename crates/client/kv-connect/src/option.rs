//! [`ConnectOption`]: the options that a command hands down to a nested one.

use std::ffi::OsStr;

/// An option that names a cluster, says whom to trust, or says who the user is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ConnectOption {
    Endpoints,
    Cluster,
    Context,
    Credentials,
    CaCert,
    InsecureSkipTlsVerify,
    Cert,
    CertKey,
    User,
    PasswordFile,
    /// Only a variable can set it.
    Password,
}

impl ConnectOption {
    /// The options that name a cluster.
    pub(crate) const ADDRESSES: [Self; 3] = [Self::Endpoints, Self::Cluster, Self::Context];

    /// The options that say whom to trust, and who the user is.
    pub(crate) const CREDENTIALS: [Self; 7] = [
        Self::Credentials,
        Self::CaCert,
        Self::InsecureSkipTlsVerify,
        Self::Cert,
        Self::CertKey,
        Self::User,
        Self::PasswordFile,
    ];

    pub(crate) fn all() -> impl Iterator<Item = Self> {
        Self::ADDRESSES.into_iter().chain(Self::CREDENTIALS).chain([Self::Password])
    }

    /// Returns the name that the option has as a flag, in a configuration file, and in the record
    /// that a nested command of any version reads.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Endpoints => "endpoints",
            Self::Cluster => "cluster",
            Self::Context => "context",
            Self::Credentials => "credentials",
            Self::CaCert => "cacert",
            Self::InsecureSkipTlsVerify => "insecure-skip-tls-verify",
            Self::Cert => "cert",
            Self::CertKey => "cert-key",
            Self::User => "user",
            Self::PasswordFile => "password-file",
            Self::Password => "password",
        }
    }

    /// Returns the name of the option's environment variable.
    pub(crate) fn variable(self) -> String {
        format!("KV_{}", self.name().to_ascii_uppercase().replace('-', "_"))
    }
}

/// Returns a text that changes with the value. A script may unset a password to hide it from a
/// program, so a password leaves only a checksum that is too short to identify it.
pub(crate) fn fingerprint(option: ConnectOption, value: &OsStr) -> String {
    let value = value.to_string_lossy();
    let (public, secret) = match (option, value.split_once(':')) {
        (ConnectOption::Password, _) => ("", &*value),
        (ConnectOption::User, Some(parts)) => parts,
        _ => return value.into_owned(),
    };

    let add = |sum: u16, byte: u8| sum.wrapping_mul(263).wrapping_add(byte.into());
    format!("{public}:{}", secret.bytes().fold(0, add))
}
