//! `cargo xtask model`: checks every state of a small cluster. This builds `raft-model` with
//! optimisations and assertions, and passes the arguments on.

use crate::failure::{Context, Failure};
use crate::workspace::succeed;
use crate::{mutations, workspace};

/// Has the checker look for mistakes in the core, made on purpose, instead of exploring a scenario.
const MUTATIONS: &str = "--mutations";

/// Runs `raft-model` with these arguments. `--help` lists them.
pub fn run(arguments: &[String]) -> Result<(), Failure> {
    if arguments == [MUTATIONS] {
        let mut test = mutations::cargo(&["test", "--profile", "sim", "--package", "raft-model"])?;
        return succeed(test.args(["--features", "core-mutations", "--test", "core_mutations"]));
    }
    let mut model = workspace::cargo(&["run", "--profile", "sim", "--package", "raft-model"]);
    let status = model.arg("--").args(arguments).status();
    let status = status.context(|| "cannot run the model checker".into())?;
    if status.success() {
        return Ok(());
    }
    Err(Failure::new("the model checker did not end well: see above"))
}
