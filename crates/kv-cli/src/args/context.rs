//! `context`: saves and selects named sets of connection options.

use std::io::Write;
use std::path;

use clap::Subcommand;
use kv_connect::context::{Context, Saved};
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
    Use {
        /// The name of the context; omit it to use none
        name: Option<String>,
    },
    /// List the contexts, with a * before the one in use
    #[command(alias = "ls")]
    List,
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
    given: &Context,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let mut saved = Saved::read().map_err(Failure::Usage)?;
    let done = match action {
        ContextAction::List => return list(&saved, format, out),
        ContextAction::Add { name } => {
            if given.user.as_ref().is_some_and(|user| user.contains(':')) {
                let why = "a context stores no password: use --password-file, or 'kv-cli login'";
                return Err(Failure::Usage(why.into()));
            }
            let mut context = given.clone();
            let Context { cacert, cert, key, password_file, .. } = &mut context;
            // Later commands run in other directories.
            for file in [cacert, cert, key, password_file].into_iter().flatten() {
                *file = path::absolute(&file).map_err(Failure::Input)?;
            }
            let done = format!("saved {name:?} for {}", context.endpoints);
            saved.contexts.insert(name, context);
            done
        }
        ContextAction::Use { name } => {
            let context =
                name.as_deref().map(|name| saved.get(name)).transpose().map_err(Failure::Usage)?;
            let place = context.map_or("no context", |it| &it.endpoints);
            let done = format!("from its next start, kv-cli uses {place}");
            saved.current = name;
            done
        }
        ContextAction::Remove { name } => {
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
            written(writeln!(out, "{}", escape::visible(done.as_bytes())))
        }
    }
}

fn list(saved: &Saved, format: Format, out: &mut impl Write) -> Result<(), Failure> {
    if format == Format::Json {
        return written(output::json(out, &json!(saved)));
    }
    let rows = saved.contexts.iter().map(|(name, context)| {
        let mark = if saved.current.as_ref() == Some(name) { "*" } else { "" };
        let user = context.user.as_deref().unwrap_or_default();
        [mark, name, &context.endpoints, user].map(|it| escape::cell(it.as_bytes()))
    });
    written(output::rows(out, format, ["", "context", "endpoints", "user"], rows))
}
