//! Named contexts: the addresses of a cluster, with the options that connect to it.
//!
//! A context counts only as a whole, and only if nothing else names a cluster. So the credentials
//! of one cluster never go to the addresses of another.

use std::collections::BTreeMap;
use std::fs;
use std::io::{ErrorKind, Write};
use std::path::{self, PathBuf};

use clap::Subcommand;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::escape;
use crate::failure::Failure;
use crate::input::state_directory;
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

/// How to reach a cluster. The saved ones have paths of files, but never a password.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Context {
    pub(crate) endpoints: String,
    pub(crate) cacert: Option<PathBuf>,
    pub(crate) cert: Option<PathBuf>,
    pub(crate) key: Option<PathBuf>,
    pub(crate) insecure_skip_tls_verify: bool,
    pub(crate) user: Option<String>,
    pub(crate) password_file: Option<PathBuf>,
}

#[derive(Default, Serialize, Deserialize)]
struct Saved {
    current: Option<String>,
    contexts: BTreeMap<String, Context>,
}

impl Saved {
    /// A damaged file is an error: without it, commands would go to another cluster.
    fn read() -> Result<Self, Failure> {
        let Some(path) = file() else { return Ok(Self::default()) };
        let read = match fs::read(&path) {
            // Scripts that use no context must work with any home directory.
            Err(why) if why.kind() == ErrorKind::NotFound || !path.exists() => {
                return Ok(Self::default());
            }
            read => read.and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)),
        };
        let shown = path.display();
        read.map_err(|why| Failure::Usage(format!("cannot read {shown}: {why}; fix or remove it")))
    }

    fn write(&self) -> Result<(), Failure> {
        let no_home = || Failure::Usage("cannot save a context: set HOME or XDG_STATE_HOME".into());
        let path = file().ok_or_else(no_home)?;
        let write = || -> std::io::Result<()> {
            let dir = path.parent().unwrap_or(&path);
            fs::create_dir_all(dir)?;
            let mut partial = tempfile::NamedTempFile::new_in(dir)?;
            partial.write_all(&serde_json::to_vec_pretty(self)?)?;
            Ok(partial.persist(&path).map(drop)?)
        };
        write().map_err(|why| Failure::Usage(format!("cannot write {}: {why}", path.display())))
    }

    fn get(&self, name: &str) -> Result<&Context, Failure> {
        self.contexts.get(name).ok_or_else(|| {
            Failure::Usage(format!("there is no context {name:?}: see 'kv-cli context list'"))
        })
    }
}

fn file() -> Option<PathBuf> {
    Some(state_directory()?.join("contexts.json"))
}

/// Returns the context with this name, or else the one in use.
pub(crate) fn find(name: Option<&str>) -> Result<Option<(String, Context)>, Failure> {
    let saved = Saved::read()?;
    let name = name.or(saved.current.as_deref());
    name.map(|name| Ok((name.to_owned(), saved.get(name)?.clone()))).transpose()
}

/// Runs `context`. `given` has the options of this process.
pub(crate) fn run(
    action: ContextAction,
    given: &Context,
    format: Format,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let mut saved = Saved::read()?;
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
            let context = name.as_deref().map(|name| saved.get(name)).transpose()?;
            let place = context.map_or("no context", |it| &it.endpoints);
            let done = format!("from its next start, kv-cli uses {place}");
            saved.current = name;
            done
        }
        ContextAction::Remove { name } => {
            saved.get(&name)?;
            saved.contexts.remove(&name);
            saved.current.take_if(|current| *current == name);
            format!("removed {name:?}")
        }
    };
    saved.write()?;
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
