//! Finds the options on the command line, in the variables `KV_...` and in a file.

use std::env;
use std::ffi::OsString;
use std::io;
use std::io::Write;
use std::process;

use clap::CommandFactory;
use clap::error::ErrorKind;
use flags::{Configuration, ConfigurationError, Origin};
use kv_connect::Fallbacks;

use crate::args::Args;
use crate::args::commands::{Action, CertAction};
use crate::args::invocation::Invocation;
use crate::args::{etcdctl, groups, hints, line};
use crate::failure::Failure;
use crate::output;

/// The variable that stands for `--config`. `KV_CONFIG` is the file of a server.
const FILE_VARIABLE: &str = "KV_CLI_CONFIG";

/// Belongs to a server, whose environment the scripts in its container share.
const SERVER_VERBOSE: &str = "KV_VERBOSE";

/// Finds the options. With `--print-config` or `--generate`, prints what they ask for and exits.
pub(crate) fn load() -> Result<Args, Failure> {
    let words = etcdctl::translate(env::args_os());
    let words = etcdctl::translate_switches(words, Args::command);
    let words = etcdctl::translate_revocation(words, Args::command);

    let (mut args, configuration) = match parse(&words) {
        Ok(parsed) => parsed,
        Err(ConfigurationError::Flags(error)) if error.kind() == ErrorKind::DisplayHelp => {
            exit_with_help(&words, error)
        }
        Err(ConfigurationError::Flags(error)) => hints::exit_with(error, &line::definition()),
        Err(ConfigurationError::VariableOrFile(why)) => return Err(Failure::Usage(why)),
    };
    for warning in &configuration.warnings {
        log::warn!("{warning}");
    }

    // A key from a variable or a file belongs to the client's own certificate, so `cert check` must
    // not match it against another one.
    if let Some(Action::Cert { action: CertAction::Check(check) }) = &args.action
        && configuration.origin("cert-key") != Some(&Origin::Flag)
        && !args.connect.tls.presents(&check.file)
    {
        args.connect.tls.cert_key = None;
    }

    if args.configuration.print_config {
        print_config(&mut args, &configuration).map_err(Failure::Output)?;
        process::exit(0);
    }
    if let Some(kind) = args.configuration.generate {
        configuration.generate(kind, &mut io::stdout()).map_err(Failure::Output)?;
        process::exit(0);
    }

    args.open_context()?;
    args.connect.open_credentials().map_err(Failure::Usage)?;
    let config_file = args.configuration.config.as_deref();
    args.invocation = Invocation::new(&args.connect, config_file, &configuration);
    Ok(args)
}

/// Returns the options, and the record of where each one comes from.
fn parse(words: &[OsString]) -> Result<(Args, Configuration), ConfigurationError> {
    let variables = env::vars_os().filter(|(name, _)| !name.eq_ignore_ascii_case(SERVER_VERBOSE));
    let read =
        |variables| Configuration::load(Args::command(), FILE_VARIABLE, words.to_vec(), variables);
    // Invalid options are reported below.
    let fallbacks = |found: &Configuration| {
        found.options::<Args>().map_or(Fallbacks::ALL, |args| args.fallbacks())
    };

    let (configuration, connect) = kv_connect::load(variables, read, fallbacks)?;
    let args = Args { connect, ..configuration.options()? };
    Ok((args, configuration))
}

/// Prints the help that `words` ask for, with the commands in groups.
fn exit_with_help(words: &[OsString], ungrouped_help: clap::Error) -> ! {
    let program = Args::command().override_usage("kv-cli [OPTIONS] [COMMAND]");
    let before = "{about-with-newline}\n{usage-heading} {usage}\n\n";
    let program = groups::for_help(program, before, "{all-args}{after-help}");

    let help = program.try_get_matches_from(words).err().unwrap_or(ungrouped_help);
    help.exit()
}

/// Prints the options, and a comment if the endpoints come from somewhere else.
fn print_config(args: &mut Args, configuration: &Configuration) -> io::Result<()> {
    write!(io::stdout(), "{configuration}")?;

    if configuration.origin("endpoints").is_none()
        && args.open_context().is_ok()
        && let Some(endpoints) = &args.connect.endpoints
    {
        let source = match &args.connect.context {
            Some(name) => format!("the context {name:?}"),
            None => "ETCDCTL_ENDPOINTS".into(),
        };
        writeln!(io::stdout(), "# {source} names the endpoints {endpoints:?}")?;
    }
    Ok(())
}

/// Checks what the options mean together. Each value has been checked already.
pub(crate) fn check(args: &Args) -> Result<u8, Failure> {
    args.connect.endpoints().map_err(Failure::Usage)?;
    args.connect.config().map_err(Failure::Usage)?;
    output::line(&mut io::stdout(), b"the configuration is valid").map_err(Failure::Output)?;
    Ok(0)
}
