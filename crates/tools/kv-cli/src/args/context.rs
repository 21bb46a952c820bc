//! `context`: saves and selects named sets of connection options.

use std::collections::BTreeMap;
use std::io::Write;
use std::path;

use clap::Subcommand;
use kv_connect::ConnectArgs;
use kv_connect::context::{Context, SavedContexts};
use serde_json::json;

use crate::escape;
use crate::failure::Failure;
use crate::output::{self, Format, written};

/// Subcommands of `context`.
#[derive(Debug, Subcommand)]
pub(crate) enum ContextAction {
    /// Save the current --endpoints, TLS options, --user and --password-file as NAME
    #[command(alias = "set")]
    Add {
        /// The name of the context
        name: String,
    },
    /// Use NAME whenever no option or variable names a cluster
    ///
    /// At the prompt or in a script, the following commands go to NAME in any case.
    Use {
        /// The name of the context; omit it to use none
        name: Option<String>,
    },
    /// List the contexts, with a * before the one in use
    #[command(alias = "ls")]
    List,
    /// Show the cluster that commands go to, and what names it
    #[command(alias = "current")]
    Show,
    /// Forget a context
    #[command(alias = "rm")]
    Remove {
        /// The name of the context
        name: String,
    },
}

/// Runs `context`. `given` has the options of this process.
pub(crate) fn run(
    action: ContextAction,
    given: &ConnectArgs,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let mut saved = SavedContexts::read().map_err(Failure::Usage)?;

    let message = match action {
        ContextAction::List => {
            warn_if_overridden(given, &saved);
            return list(&saved, format, out);
        }
        ContextAction::Show => return show(given, format, out),
        ContextAction::Add { name } => {
            let mut context = given.to_context().map_err(Failure::Usage)?;
            if context.user.as_ref().is_some_and(|user| user.contains(':')) {
                let why = "a context stores no password, from --user or from etcdctl's variables: \
                           use --password-file, or 'kv-cli login'";
                return Err(Failure::Usage(why.into()));
            }

            // The paths must be absolute, because later commands run in other directories.
            let Context { cacert, cert, key, password_file, .. } = &mut context;
            for file in [cacert, cert, key, password_file].into_iter().flatten() {
                *file = path::absolute(&file).map_err(Failure::Input)?;
            }

            let message = format!("saved {name:?} for {}", context.endpoints);
            saved.contexts.insert(name, context);
            message
        }
        ContextAction::Use { name } => {
            let target = match &name {
                Some(name) => saved.get(name).map_err(Failure::Usage)?.endpoints.as_str(),
                None => "no context",
            };
            let message = match given.inherited_from() {
                None => format!("kv-cli now uses {target}"),
                Some(origin) => format!("kv-cli uses {target} only where {origin} is not set"),
            };

            saved.current = name;
            warn_if_overridden(given, &saved);
            message
        }
        ContextAction::Remove { name } => {
            // An unknown name is an error.
            saved.get(&name).map_err(Failure::Usage)?;
            saved.contexts.remove(&name);
            saved.current.take_if(|current| *current == name);
            format!("removed {name:?}")
        }
    };

    saved.write().map_err(Failure::Usage)?;
    match format {
        Format::Json => list(&saved, format, out),
        Format::Text | Format::Table => {
            written(writeln!(out, "{}", escape::visible(message.as_bytes())))
        }
    }
}

/// Returns advice for a failed command that has addresses but no identity, as one does that was
/// copied from a log. The addresses may be another cluster's, so they never get the credentials of
/// the context in use.
pub(crate) fn missing_flag(given: &ConnectArgs) -> Option<String> {
    let is_typed = given.endpoints.is_some() && given.inherited_from().is_none();
    let has_identity =
        given.context.is_some() || given.tls.cert.is_some() || given.login.user.is_some();
    if !is_typed || has_identity {
        return None;
    }

    if let Some(name) = SavedContexts::read().ok().and_then(|saved| saved.current) {
        return Some(format!(
            "--endpoints overrides the context in use: if it is the same cluster, replace that \
             flag with --context {}",
            escape::for_shell(name.as_bytes())
        ));
    }

    let lacks_ca = given.tls.cacert.is_none() && given.urls().ok()?.starts_with("https://");
    lacks_ca.then(|| "for a secure cluster, add --credentials DIR, or --cacert FILE".into())
}

fn warn_if_overridden(given: &ConnectArgs, saved: &SavedContexts) {
    if let Some(warning) = given.overrides(saved) {
        output::warn(&warning);
    }
}

fn show(given: &ConnectArgs, format: Format, out: &mut impl Write) -> Result<(), Failure> {
    let Context { endpoints, user, .. } = given.to_context().map_err(Failure::Usage)?;
    // `--user` may have the form NAME:PASSWORD, and the password must not be printed.
    let user = user.as_deref().and_then(|user| user.split(':').next());
    let source = given.source();
    let fields = [
        ("context", given.context.as_deref()),
        ("endpoints", Some(&*endpoints)),
        ("source", Some(&*source)),
        ("user", user),
    ];

    if format == Format::Json {
        return written(output::json(out, &BTreeMap::from(fields)));
    }

    let rows = fields
        .into_iter()
        .filter_map(|(name, value)| Some([name.into(), escape::cell(value?.as_bytes())]));
    written(output::rows(out, format, ["field", "value"], rows))
}

fn list(saved: &SavedContexts, format: Format, out: &mut impl Write) -> Result<(), Failure> {
    if format == Format::Json {
        return written(output::json(out, &json!(saved)));
    }

    let rows = saved.contexts.iter().map(|(name, context)| {
        let mark = if saved.current.as_ref() == Some(name) { "*" } else { "" };
        let user = context.user.as_deref().unwrap_or_default();
        [mark, name, &context.endpoints, user].map(|text| escape::cell(text.as_bytes()))
    });
    written(output::rows(out, format, ["", "context", "endpoints", "user"], rows))
}
