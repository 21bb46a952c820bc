//! Decides which inherited options apply to a command under `lock`, `elect` or `watch --exec`.
//!
//! The command's own options are read first, as if nothing had been handed down. They are its
//! flags, its file, and the variables that differ from the parent's [`Record`], including those of
//! `etcdctl`. Then:
//!
//! 1. A context or a directory of credentials replaces everything.
//! 2. A user or another certificate replaces the identity, and keeps the cluster and its CA.
//! 3. Addresses keep the identity only if they belong to the inherited cluster.
//! 4. The inherited password goes to no other cluster, regardless of the user.
//! 5. If a changed identity of `etcdctl` cannot be used, the command fails rather than act under
//!    another one.
//!
//! In detail, the table says when each inherited option is kept. Its columns are for a command with
//! its own `--context`, with its own `--credentials`, and with neither. *Same* means that the
//! command goes to the inherited cluster.
//!
//! | inherited option | `--context` | `--credentials` | neither |
//! | --- | --- | --- | --- |
//! | `endpoints`, `cluster` | never | no own addresses (a) | no own addresses |
//! | `context` | never | (b) | same |
//! | `cacert` | never | (b) | same, or the command uses TLS, or (c) |
//! | `insecure-skip-tls-verify` | never | (b) | same, or (c) without own TLS |
//! | `credentials`, `cert`, `cert-key` | never | (b) | same, and no other certificate |
//! | `user` | never | (b), or (d) | same, and no other certificate; or (d) |
//! | `password-file` | never | (b) | same, no own `KV_PASSWORD`, and no other identity |
//! | `password` | (e) | (e) | (e) |
//!
//! * (a) Those in the directory count, unless the user had set addresses beside the parent's.
//! * (b) Same, and the directory is the parent's, beside which the user had set the option.
//! * (c) No address has `http://`, and the CA does not come from the parent's directory.
//! * (d) The variable has only a name, and the command has a password of its own.
//! * (e) Same, or the parent has not logged in with that password.
//!
//! A simpler rule, that any own option replaces all inherited ones, would be unsafe:
//!
//! * With only `--user` or `--cert`, a command would lose its addresses. It would send its writes
//!   and its password to the current context or to the default endpoint, where it holds no lock.
//! * With only the `--endpoints` of another member, it would lose the CA and the identity, and
//!   connect in plaintext.
//! * Rejecting such commands instead would break a script that works on its own, as soon as it runs
//!   under `lock`.
//!
//! That rule would also still need the [`Record`], to tell own variables from inherited ones.
//!
//! All this prevents mistakes. It does not confine the command, which can read all the variables.

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;

use flags::{Configuration, ConfigurationError, ConfigurationFlags, Origin};
use kv_client::Client;

use crate::args::{ConnectArgs, Fallbacks};
use crate::context;
use crate::environment::{RECORD, Record, real_path};
use crate::etcdctl::{self, Changes};
use crate::option::ConnectOption::{
    self, CaCert, Cert, CertKey, Cluster, Context, Credentials, Endpoints, InsecureSkipTlsVerify,
    Password, PasswordFile, User,
};
use crate::option::fingerprint;
use crate::tls::{ENDPOINTS_FILE, TlsArgs};

type Variables = Vec<(OsString, OsString)>;

/// Finds the options of a program, and returns those for the connection separately. `read` loads
/// the configuration with the variables that it is given. `fallbacks` says which other sources the
/// command in that configuration uses.
pub fn load(
    variables: impl IntoIterator<Item = (OsString, OsString)>,
    read: impl FnOnce(Variables) -> Result<Configuration, ConfigurationError>,
    fallbacks: impl FnOnce(&Configuration) -> Fallbacks,
) -> Result<(Configuration, ConnectArgs), ConfigurationError> {
    let mut variables: BTreeMap<_, _> = variables.into_iter().collect();
    let inherited = Inherited::take(&mut variables)?;
    let mut found = read(variables.into_iter().collect())?;
    inherited.discard_file(&mut found)?;

    let mut own: ConnectArgs = found.options()?;
    let fallbacks = fallbacks(&found);
    let of_etcdctl = inherited.etcdctl_options(&own, &found, fallbacks);
    if let Some(context) = &of_etcdctl {
        own.fill_from(context.clone());
    }

    let (kept, replaced) = inherited.split(&own);
    if fallbacks.etcdctl {
        inherited.check_etcdctl_identity(&own, &kept, fallbacks)?;
        found.warnings.extend(inherited.ignored_etcdctl_endpoints(&own));
    }
    if of_etcdctl.is_some() && found.origin(Endpoints.name()).is_none() {
        found.warnings.extend(inherited.used_etcdctl_endpoints());
    }

    let is_users_own = |option: &ConnectOption| match found.origin(option.name()) {
        Some(origin) => matches!(origin, Origin::Variable(_)) && own.tls.credentials.is_some(),
        None => kept.contains(option) && inherited.record.was_beside_credentials(*option),
    };
    let beside_credentials = ConnectOption::all().filter(is_users_own).collect();

    if !kept.is_empty() {
        let with_value =
            |option: &ConnectOption| (option.variable().into(), inherited.values[option].clone());
        found.add_fallbacks(kept.iter().map(with_value).collect())?;
    }

    let mut args: ConnectArgs = found.options()?;
    args.apply_origins(&found);
    if let Some(context) = of_etcdctl {
        args.override_with(own, context);
    }
    args.login.has_foreign_password = replaced.contains(&Password);
    args.replaced = replaced;
    args.beside_credentials = beside_credentials;
    Ok((found, args))
}

/// What was handed down. It is empty for a command that is not nested.
#[derive(Default)]
struct Inherited {
    record: Record,
    /// The variables that the script has not changed, by their option.
    values: BTreeMap<ConnectOption, OsString>,
    /// The options whose variables the script has set.
    changed: Vec<ConnectOption>,
}

impl Inherited {
    /// Removes what was handed down from `variables`.
    fn take(variables: &mut BTreeMap<OsString, OsString>) -> Result<Self, ConfigurationError> {
        let record = variables.remove(&OsString::from(RECORD)).filter(|text| !text.is_empty());
        let Some(record) = record else { return Ok(Self::default()) };
        let record = Record::decode(&record).map_err(|why| {
            ConfigurationError::VariableOrFile(format!(
                "{RECORD} is invalid ({why}): pass it on unchanged, or unset all variables KV_..."
            ))
        })?;

        let mut inherited = Self { record, ..Self::default() };
        for option in ConnectOption::all() {
            let key = OsString::from(option.variable());
            let Some(value) = variables.get(&key).filter(|value| !value.is_empty()) else {
                continue;
            };

            if inherited.record.value(option) == Some(&fingerprint(option, value)) {
                inherited.values.insert(option, value.clone());
                variables.remove(&key);
            } else {
                inherited.changed.push(option);
            }
        }
        Ok(inherited)
    }

    /// Discards the connection options of the parent's file. The variables have those in force.
    fn discard_file(&self, found: &mut Configuration) -> Result<(), ConfigurationError> {
        let Some(file) = &self.record.config_file else { return Ok(()) };

        // A relative path leads to another file once the script has changed its directory.
        if real_path(file.as_ref()) != self.record.real_config_file {
            return Ok(());
        }

        // A script chooses the file by naming it, or by unsetting the addresses.
        let is_set = |option| self.values.contains_key(option) || self.changed.contains(option);
        let has_addresses = ConnectOption::ADDRESSES.iter().any(is_set);
        if found.options::<ConfigurationFlags>()?.config.is_some() || !has_addresses {
            return Ok(());
        }

        let has_user = self.record.value(User).is_some();
        let options = ConnectOption::all().filter(|option| *option != PasswordFile || has_user);
        found.discard(file.as_ref(), &options.map(ConnectOption::name).collect::<Vec<_>>())
    }

    /// Returns the options that the script has chosen with the variables of `etcdctl`. As without a
    /// parent, they yield to every other way in which the command names a cluster.
    fn etcdctl_options(
        &self,
        own: &ConnectArgs,
        found: &Configuration,
        fallbacks: Fallbacks,
    ) -> Option<context::Context> {
        let changes = Changes::since(self.record.etcdctl.as_ref()?);
        let is_named =
            own.context.is_some() || own.cluster.is_some() || own.tls.credentials.is_some();
        if is_named || !fallbacks.etcdctl {
            return None;
        }

        let mut context = match &own.endpoints {
            Some(typed) if found.origin(Endpoints.name()) == Some(&Origin::Flag) => {
                etcdctl::for_endpoints(typed)?
            }
            Some(_) => return None,
            None => match etcdctl::cluster() {
                // Addresses that the parent has passed over still belong to another cluster.
                Some(_) if !changes.has_endpoints() && self.has_foreign_etcdctl() => return None,
                Some(context) => context,
                None if self.uses_addresses(own) => etcdctl::identity_at(&self.record.urls),
                None => return None,
            },
        };
        context.user.take_if(|_| !fallbacks.user);
        changes.select(context)
    }

    /// Fails if the script has chosen an identity with the variables of `etcdctl`, but the command
    /// would act in the inherited cluster under another one.
    fn check_etcdctl_identity(
        &self,
        own: &ConnectArgs,
        kept: &[ConnectOption],
        fallbacks: Fallbacks,
    ) -> Result<(), ConfigurationError> {
        let Some(changes) = self.record.etcdctl.as_ref().map(Changes::since) else { return Ok(()) };
        let has_identity = own.login.user.is_some()
            || own.context.is_some()
            || own.tls.credentials.is_some()
            || self.has_other_certificate(own);
        let (variable, flag) = if has_identity {
            return Ok(());
        } else if changes.has_user() && fallbacks.user {
            ("ETCDCTL_USER", "--user")
        } else if changes.has_certificate() && own.tls.cert.is_none() {
            ("ETCDCTL_CERT", "--cert")
        } else {
            return Ok(());
        };

        // A script may address one cluster with `etcdctl`'s variables, and name this one itself.
        let is_foreign = self.has_foreign_etcdctl();
        let keeps_identity = [User, Cert, Credentials].iter().any(|option| kept.contains(option));
        let why = if is_foreign && self.uses_addresses(own) {
            "ETCDCTL_ENDPOINTS has none of those addresses"
        } else if !is_foreign && keeps_identity {
            "it does not apply to the addresses that are in force"
        } else {
            return Ok(());
        };

        Err(ConfigurationError::VariableOrFile(format!(
            "the job has set {variable}, which cannot be used for the outer command's cluster at \
             {}, because {why}: pass {flag} or --context, or unset the variable",
            self.record.urls
        )))
    }

    /// Returns a note if the command goes to the inherited cluster although `ETCDCTL_ENDPOINTS`
    /// names another. The script may have set the variable to the value that it already had.
    fn ignored_etcdctl_endpoints(&self, own: &ConnectArgs) -> Option<String> {
        (self.uses_addresses(own) && self.has_foreign_etcdctl()).then(|| {
            format!(
                "note: ignoring ETCDCTL_ENDPOINTS, and using the outer command's cluster at {}: \
                 pass --endpoints or --context to choose a cluster, or unset the variable",
                self.record.urls
            )
        })
    }

    /// Returns a note if `ETCDCTL_ENDPOINTS` leads the command away from the inherited cluster. The
    /// script may have set the variable only for its own calls of `etcdctl`.
    fn used_etcdctl_endpoints(&self) -> Option<String> {
        self.has_foreign_etcdctl().then(|| {
            format!(
                "note: using ETCDCTL_ENDPOINTS, which the job has set, instead of the outer \
                 command's addresses {}: pass --endpoints or --context to choose a cluster",
                self.record.urls
            )
        })
    }

    /// Returns true if `ETCDCTL_ENDPOINTS` is set, and has no address of the inherited cluster.
    fn has_foreign_etcdctl(&self) -> bool {
        let mut known = self.record.members.iter().chain([&self.record.urls]);
        etcdctl::cluster().is_some_and(|context| {
            !known.any(|addresses| etcdctl::overlap(&context.endpoints, addresses))
        })
    }

    /// Returns true if addresses were handed down, and the command goes to them.
    fn uses_addresses(&self, own: &ConnectArgs) -> bool {
        let has_addresses = [Endpoints, Cluster].iter().any(|it| self.values.contains_key(it));
        has_addresses && self.keeps_addresses(own)
    }

    /// Returns the inherited options that apply beside `own`, and those that do not.
    fn split(&self, own: &ConnectArgs) -> (Vec<ConnectOption>, Vec<ConnectOption>) {
        // The check may ask the nodes, so it runs only if an option depends on it.
        let is_same = LazyCell::new(|| self.is_same_cluster(own));
        let has_certificate = self.has_other_certificate(own);
        let has_user = own.login.user.is_some();
        let uses_tls = own.tls.is_used(own.address_list()) == Ok(true);

        // Returns the decision of the command's own context or directory, if it has either.
        let overruled = |option| {
            if own.context.is_some() {
                return Some(false);
            }
            let dir = real_path(own.tls.credentials.as_deref()?);
            let is_users_own = self.record.was_beside_credentials(option);
            Some(is_users_own && dir == self.record.credentials && *is_same)
        };

        // No arm is a wildcard, so that a new option cannot be handed down without a decision.
        self.values.keys().copied().partition(|&option| match option {
            Endpoints | Cluster => self.keeps_addresses(own),
            Context => overruled(option).unwrap_or_else(|| *is_same),
            // A CA is no identity, and clusters may share one.
            CaCert => {
                overruled(option).unwrap_or_else(|| uses_tls || self.keeps_tls(own) || *is_same)
            }
            InsecureSkipTlsVerify => {
                overruled(option).unwrap_or_else(|| (!uses_tls && self.keeps_tls(own)) || *is_same)
            }
            User if own.context.is_none() && self.is_user_repeated(own) => true,
            // A new user keeps the certificate, which the port may require. The login overrides it.
            Credentials | Cert | CertKey | User => {
                overruled(option).unwrap_or_else(|| !has_certificate && *is_same)
            }
            PasswordFile => overruled(option).unwrap_or_else(|| {
                let has_password = self.changed.contains(&Password);
                let is_other_user = own.login.user.as_ref() != self.record.value(User);
                let is_replaced = if has_user { is_other_user } else { has_certificate };
                !has_password && !is_replaced && *is_same
            }),
            Password => !self.record.uses_password || *is_same,
        })
    }

    /// Returns true if the command names another certificate than its parent. A script may pass the
    /// same flags to every command, and leave the login to variables.
    fn has_other_certificate(&self, own: &ConnectArgs) -> bool {
        let inherited = self.record.value(Cert).and_then(|file| real_path(file.as_ref()));
        own.tls
            .cert
            .as_deref()
            .is_some_and(|file| inherited.is_none() || real_path(file) != inherited)
    }

    /// Returns true if addresses without a scheme still mean TLS, even at another cluster. Only
    /// the CA in a directory of credentials is known to be for one cluster.
    fn keeps_tls(&self, own: &ConnectArgs) -> bool {
        let is_of_directory =
            self.record.credentials.is_some() && !self.record.was_beside_credentials(CaCert);
        !is_of_directory && !own.address_list().contains("http://")
    }

    /// Returns true if the command has a password of its own. Its script may then have set
    /// `KV_USER` to the inherited name, which cannot be told from leaving it alone.
    fn is_user_repeated(&self, own: &ConnectArgs) -> bool {
        let is_only_name = self.record.value(User).is_some_and(|user| !user.contains(':'));
        is_only_name && (own.login.password_file.is_some() || self.changed.contains(&Password))
    }

    /// Returns true if the command goes to the inherited addresses.
    fn keeps_addresses(&self, own: &ConnectArgs) -> bool {
        if own.context.is_some() || own.endpoints.is_some() || own.cluster.is_some() {
            return false;
        }

        let Some(dir) = &own.tls.credentials else { return true };
        let is_users_own =
            ConnectOption::ADDRESSES.iter().any(|it| self.record.was_beside_credentials(*it));
        is_users_own || !dir.join(ENDPOINTS_FILE).exists()
    }

    /// Returns true if the command goes to the inherited cluster.
    fn is_same_cluster(&self, own: &ConnectArgs) -> bool {
        let naming = [Endpoints, Cluster, Credentials];
        if self.keeps_addresses(own) && naming.iter().any(|it| self.values.contains_key(it)) {
            return true;
        }

        // An error in the options is reported when the command completes them.
        let mut own = own.clone();
        if own.open_context(Fallbacks::ALL).is_err() || own.open_credentials().is_err() {
            return false;
        }
        self.has_nodes(&own).unwrap_or(false)
    }

    /// Returns whether the addresses of `own` lead to the inherited cluster. For another member or
    /// another name of a node, only the handshakes can tell.
    fn has_nodes(&self, own: &ConnectArgs) -> Option<bool> {
        let parent = self.parent_options(own);
        let known = parent.endpoints().ok()?;
        let named = own.endpoints().ok()?;
        if named.iter().all(|address| known.contains(address)) {
            return Some(true);
        }

        // These clients have no password or token.
        let config = parent.config().ok()?;
        let has_same_timeline = |address: &String| {
            let client = Client::with_config([address], config.clone()).ok()?;
            client.is_other_cluster(address).ok()?;
            Some(client.timeline()? == self.record.timeline?)
        };
        let verdict = named.iter().filter_map(has_same_timeline).reduce(|all, it| all && it);

        // The command may be waiting for a member that restarts.
        let are_members = named.iter().all(|address| self.record.members.contains(address));
        Some(verdict.unwrap_or(are_members))
    }

    /// Returns `own` with the addresses of the parent, and with the TLS options that it lacks.
    fn parent_options(&self, own: &ConnectArgs) -> ConnectArgs {
        let file = |option| self.record.value(option).map(PathBuf::from);
        let skips_verification = self.record.value(InsecureSkipTlsVerify);

        let mut parent = own.clone();
        parent.cluster = None;
        parent.endpoints = Some(self.record.urls.clone());
        parent.tls = TlsArgs {
            credentials: None,
            cacert: own.tls.cacert.clone().or(file(CaCert)),
            cert: file(Cert),
            cert_key: file(CertKey),
            insecure_skip_tls_verify: skips_verification.is_some_and(|value| value == "true"),
        };
        if own.tls.cert.is_some() {
            parent.tls.cert.clone_from(&own.tls.cert);
            parent.tls.cert_key.clone_from(&own.tls.cert_key);
        }
        parent
    }
}
