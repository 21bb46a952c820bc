//! `kv-server`: a node of a replicated key-value store.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::env;
use std::fmt::Display;
use std::io::{self, stdout};
use std::panic::PanicHookInfo;
use std::path::Path;
use std::process::{self, ExitCode};
use std::thread;

use addresses::Address;
use env_logger::Target;
use flags::{Configuration, ConfigurationError};
use kv_server::etcd_mode::{self, Start, Translation};
use kv_server::stdio::{self, print_error};
use kv_server::{
    Command, LogCommand, NodeOptions, Options, Server, Settings, SignalThread, SnapshotCommand,
    StartError, demo, logging, offline, ownership,
};

/// The exit code for flags that contradict each other; clap uses the same one for unknown flags.
const USAGE: u8 = 2;

/// The exit code for all other failures.
const FAILURE: u8 = 1;

#[global_allocator]
static ALLOCATOR: allocator::Counting = allocator::Counting;

fn main() -> ExitCode {
    // `kv-server etcd` takes etcd's flags, which are translated before they are parsed.
    let Translation { arguments, notes, is_quiet } =
        match etcd_mode::prepare(env::args_os().collect(), env::vars_os()) {
            Ok(Start::Node(translation)) => translation,
            Ok(Start::Print(text)) => {
                stdio::print(&text);
                return ExitCode::SUCCESS;
            }
            Err(why) => {
                print_error(&why);
                return ExitCode::from(USAGE);
            }
        };

    let (options, mut configuration) = match Options::load(arguments, env::vars_os()) {
        Ok(found) => found,
        Err(ConfigurationError::Flags(error)) => error.exit(),
        Err(ConfigurationError::VariableOrFile(why)) => {
            print_error(&why);
            return ExitCode::from(USAGE);
        }
    };
    configuration.warnings.extend(notes);

    if !options.node.core_dumps
        && let Err(error) = platform::disable_core_dumps()
    {
        configuration.warnings.push(format!("cannot disable core dumps: {error}"));
    }

    // These options and the subcommands do not start a node.
    if options.configuration.print_config {
        stdio::print(&configuration.to_string().trim_end());
        return ExitCode::SUCCESS;
    }
    if let Some(kind) = options.configuration.generate {
        let written = configuration.generate(kind, &mut stdout());
        return if written.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE };
    }
    if options.configuration.check_config {
        return check(&options.node, &configuration);
    }

    if let Some(command) = options.command {
        logging::start(options.node.log_format, options.node.verbose, Target::Stderr);
        if !options.node.verbose {
            logging::set_quiet();
        }
        warn_of(&configuration);
        return run_subcommand(command);
    }

    // A node must not block on its output, so all output goes through a thread from here on.
    if let Err(error) = stdio::start() {
        print_error(&error);
        return ExitCode::FAILURE;
    }
    std::panic::set_hook(Box::new(report_panic));
    let log_target = Target::Pipe(stdio::log_target());
    logging::start(options.node.log_format, options.node.verbose, log_target);
    if is_quiet {
        logging::set_quiet();
    }

    warn_of(&configuration);
    let code = run_node(options.node, &configuration);
    stdio::finish();
    code
}

/// Runs a node until it stops, and reports a failure.
fn run_node(options: NodeOptions, configuration: &Configuration) -> ExitCode {
    // Signals are handled first, because a node may wait for its peers for a long time.
    let signals = match SignalThread::start(configuration.clone()) {
        Ok(signals) => signals,
        Err(error) => {
            print_error(&error);
            return ExitCode::FAILURE;
        }
    };

    allocator::return_freed_memory();

    let data_dir = options.member.data_dir.clone();
    ownership::warn_of_start_as_root(&data_dir);

    match serve(options, signals) {
        Ok(()) => ExitCode::SUCCESS,
        Err(StartError::Flags(error)) => {
            print_error(&configuration.explain(&error.to_string()));
            ExitCode::from(USAGE)
        }
        Err(error) => {
            print_failure(&error, ownership::diagnose_start(&data_dir));
            ExitCode::FAILURE
        }
    }
}

/// Checks that the options do not contradict each other. Each value has been checked already.
fn check(node: &NodeOptions, configuration: &Configuration) -> ExitCode {
    for warning in &configuration.warnings {
        print_error(warning);
    }

    // Loading the TLS files logs the same warnings as at a start. The takeover's checks read those
    // files again, and return their findings.
    logging::start(logging::LogFormat::Text, false, Target::Stderr);
    logging::set_quiet();
    let settings = kv_server::check_start(node);
    log::set_max_level(log::LevelFilter::Off);

    match settings {
        Ok(settings) => {
            for warning in kv_server::takeover_warnings(node, &settings) {
                print_error(&format_args!("warning: {warning}"));
            }
            stdio::print(&"the configuration is valid");
            ExitCode::SUCCESS
        }
        Err(error) => {
            print_error(&configuration.explain(&error.to_string()));
            ExitCode::from(USAGE)
        }
    }
}

fn warn_of(configuration: &Configuration) {
    for warning in &configuration.warnings {
        log::warn!("{warning}");
    }
}

fn run_subcommand(command: Command) -> ExitCode {
    let node_dir = node_dir(&command).map(Path::to_owned);
    let _as_owner = match node_dir.as_deref().map(ownership::act_as_owner).transpose() {
        Ok(switched) => switched,
        Err(error) => {
            print_error(&error);
            return ExitCode::FAILURE;
        }
    };

    let out = &mut stdout();
    let done = match command {
        Command::Demo(options) => {
            return demo::run(&options).unwrap_or_else(|error| {
                print_error(&error);
                ExitCode::FAILURE
            });
        }
        Command::Log { command: LogCommand::Inspect { dir } } => offline::log::inspect(&dir, out),
        Command::Log { command: LogCommand::Verify { dir } } => offline::log::verify(&dir, out),
        Command::Snapshot { command: SnapshotCommand::Verify { file } } => {
            offline::snapshot::verify(&file, out)
        }
        Command::Etcd => {
            print_error(&"etcd must be the first argument");
            return ExitCode::from(USAGE);
        }
        Command::ResetRootPassword { dir } => offline::reset::root_password(&dir, out),
        Command::ResetAuthority { dir } => offline::reset::authority(&dir, out),
        Command::Resolve(options) => offline::resolve::run(&options, out),
        Command::Restore(options) => offline::restore::run(*options, out),
        Command::Recover(options) => offline::recover::run(&options, &mut io::stdin().lock(), out),
    };

    match done {
        Ok(()) => ExitCode::SUCCESS,
        // The reader of the output has closed it, like `head` does: this is no failure.
        Err(error) if error.is_broken_pipe() => ExitCode::SUCCESS,
        Err(error) => {
            print_failure(&error, node_dir.as_deref().and_then(ownership::diagnose_command));
            ExitCode::from(if error.is_usage() { USAGE } else { FAILURE })
        }
    }
}

/// Returns the data directory of the existing node on which a subcommand works.
fn node_dir(command: &Command) -> Option<&Path> {
    match command {
        Command::Log { command: LogCommand::Inspect { dir } | LogCommand::Verify { dir } }
        | Command::ResetRootPassword { dir }
        | Command::ResetAuthority { dir } => Some(dir),
        Command::Resolve(options) => Some(&options.dir),
        Command::Recover(options) => Some(&options.data_dir),
        // `restore` switches to the directory's owner itself, after opening its inputs.
        Command::Restore(_) | Command::Snapshot { .. } | Command::Demo(_) | Command::Etcd => None,
    }
}

/// Prints an error, and the remedy if the data directory has files of another user.
fn print_failure(error: &dyn Display, diagnosis: Option<String>) {
    match diagnosis {
        Some(diagnosis) => print_error(&format_args!("{error}. {diagnosis}")),
        None => print_error(&error),
    }
}

/// Reports a panic like the standard library, but without waiting for the reader of standard error.
fn report_panic(panic: &PanicHookInfo<'_>) {
    let thread = thread::current();
    let name = thread.name().unwrap_or("unnamed");
    let trace = Backtrace::capture();
    let trace = match trace.status() {
        BacktraceStatus::Captured => format!("\n{trace}"),
        _ => String::new(),
    };
    stdio::alert(&format_args!("thread {name:?} {panic}{trace}"));
}

/// Serves until a signal asks to stop.
fn serve(options: NodeOptions, signals: SignalThread) -> Result<(), StartError> {
    if options.throwaway {
        exit_with_parent()?;
    }

    let prepared = kv_server::prepare_start(options)?;
    let settings = &prepared.settings.clone();
    let server = Server::start_prepared(prepared)?;
    signals.control(&server);

    // A collector of etcd's log expects nothing but JSON, on both outputs.
    if !settings.has_etcd_layout() {
        print_addresses(&server, settings);
    }
    server.notify_when_ready()?;

    let outcome = server.wait();
    signals.finish();
    outcome.map_err(|error| error.to_string().into())
}

/// Exits the process when standard input closes, which happens even if the parent is killed.
fn exit_with_parent() -> io::Result<()> {
    let watch = || {
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        // The data is thrown away, so there is nothing to shut down gracefully.
        process::exit(0)
    };
    thread::Builder::new().name("parent".into()).spawn(watch).map(drop)
}

/// Prints the addresses of the node to standard output.
fn print_addresses(server: &Server, settings: &Settings) {
    let node = settings.node_id;
    // kv-cli cannot use a Unix socket.
    if settings.client_binds.iter().all(|bind| bind.tcp().is_none()) {
        let raft = server.raft_address();
        let clients = &settings.client_binds[0];
        let ready = format_args!("kv-server: node {node} ready: raft {raft}, clients {clients}");
        return stdio::print(&format_args!("{ready}\ndata: {}", server.data()));
    }

    let advertised = server.advertised_address();
    // Only an address with TLS has its scheme.
    let scheme = if advertised.contains("://") { "" } else { "http://" };
    let connection = match settings.credentials() {
        Some(dir) => format!("--credentials {}", flags::shell_path(dir)),
        None => format!("--endpoints {advertised}"),
    };

    // A browser rarely trusts the node's CA, or has a client certificate.
    let console_hint = if scheme.is_empty() {
        format!("open it with: kv-cli {connection} console\n")
    } else {
        String::new()
    };

    stdio::print(&format_args!(
        "kv-server: node {node} ready: raft {}, clients {}\n\
         connect with: kv-cli {connection}\n\
         console: {scheme}{advertised}/\n\
         {console_hint}data: {}",
        server.raft_address(),
        Address::from(server.client_address()),
        server.data(),
    ));
}
