//! Finds the options on the command line, in the variables `KV_...` and in a file.

use std::env;
use std::io;
use std::io::Write;
use std::process;

use clap::CommandFactory;
use clap::error::ErrorKind;
use flags::{Configuration, ConfigurationError, Origin};

use crate::args::Args;
use crate::args::commands::{self, Action, CertAction};
use crate::args::invocation::Invocation;
use crate::args::{groups, habits, hints};
use crate::failure::Failure;
use crate::output;

/// The variable that stands for `--config`. `KV_CONFIG` is the file of a server.
const FILE_VARIABLE: &str = "KV_CLI_CONFIG";

/// Finds the options. With `--print-config` or `--generate`, prints what they ask for and exits.
pub(crate) fn load() -> Result<Args, Failure> {
    let words = habits::translate_switches(habits::translate(env::args_os()), Args::command);
    let words = habits::translate_revocation(words, Args::command);
    let found = Configuration::load(Args::command(), FILE_VARIABLE, words.clone(), env::vars_os());
    let found = found.and_then(|found| Ok((found.options::<Args>()?, found)));
    let (mut args, found) = found.map_err(|error| match error {
        ConfigurationError::Flags(error) if error.kind() == ErrorKind::DisplayHelp => {
            let program = Args::command().override_usage("kv-cli [OPTIONS] [COMMAND]");
            let before = "{about-with-newline}\n{usage-heading} {usage}\n\n";
            let program = groups::for_help(program, before, "{all-args}{after-help}");
            program.try_get_matches_from(&words).err().unwrap_or(error).exit()
        }
        ConfigurationError::Flags(error) => hints::refuse(error, &commands::definition()),
        ConfigurationError::Elsewhere(why) => Failure::Usage(why),
    })?;
    for warning in &found.warnings {
        log::warn!("{warning}");
    }
    // A key from a variable or a file belongs to the client's own certificate.
    if let Some(Action::Cert { action: CertAction::Check(check) }) = &args.action
        && found.origin("cert-key") != Some(&Origin::Flag)
        && !args.connect.tls.presents(&check.file)
    {
        args.connect.tls.cert_key = None;
    }
    args.connect.weigh_origins(&found);
    if args.configuration.print_config {
        write!(io::stdout(), "{found}").map_err(Failure::Output)?;
        if args.connect.endpoints.is_none()
            && args.open_context().is_ok()
            && let Some(endpoints) = &args.connect.endpoints
        {
            let source = args
                .connect
                .context
                .map_or("ETCDCTL_ENDPOINTS".into(), |it| format!("the context {it:?}"));
            writeln!(io::stdout(), "# {source} names the endpoints {endpoints:?}")
                .map_err(Failure::Output)?;
        }
        process::exit(0);
    }
    if let Some(kind) = args.configuration.generate {
        found.generate(kind, &mut io::stdout()).map_err(Failure::Output)?;
        process::exit(0);
    }
    args.open_context()?;
    args.connect.open_credentials();
    args.invocation = Invocation::new(&args.connect, args.configuration.config.as_deref(), &found);
    Ok(args)
}

/// Checks what the options mean together. Each value has been checked already.
pub(crate) fn check(args: &Args) -> Result<u8, Failure> {
    args.connect.endpoints().map_err(Failure::Usage)?;
    args.connect.config().map_err(Failure::Usage)?;
    output::line(&mut io::stdout(), b"the configuration is valid").map_err(Failure::Output)?;
    Ok(0)
}
