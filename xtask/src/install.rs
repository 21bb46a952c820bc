//! `cargo xtask install`: installs the programs from this clone.
//!
//! `cargo install --path` takes one package at a time. The three calls share the workspace's
//! build directory, so the programs' common code is compiled once.

use xtask::failure::Failure;
use xtask::workspace;

const PROGRAMS: [&str; 3] = ["kv-server", "kv-cli", "kv-backup"];

const HELP: &str = "\
Build kv-server, kv-cli and kv-backup, and install them in Cargo's bin directory

Usage: cargo xtask install [OPTIONS]

The options are those of `cargo install`, for example:
      --root <DIR>  Install in DIR/bin [default: ~/.cargo]
      --debug       Build sooner, but slower programs

To remove the programs, run `cargo uninstall kv-server kv-cli kv-backup`.";

pub(crate) fn run(arguments: &[String]) -> Result<(), Failure> {
    if crate::wants_help(arguments) {
        println!("{HELP}");
        return Ok(());
    }

    for program in PROGRAMS {
        let mut install = workspace::cargo(&["install", "--locked", "--path"]);
        install.arg(workspace::source_path(&workspace::crate_directory(program)?));

        // A relative path in the options refers to the user's working directory.
        workspace::succeed(install.args(arguments).current_dir("."))?;
    }
    Ok(())
}
