//! The step `install` of `cargo xtask ci --release`: tests every way to install the programs and
//! libraries that the READMEs describe.
//!
//! 1. The command of the README installs the programs from a clone.
//! 2. The command of the manual installs them from a git address.
//! 3. A project compiles with the dependency line of every library.
//! 4. The server is installed from its package, which has only the files of its own crate.
//!
//! The installed programs have to run. The git address is that of a temporary repository with the
//! current files, committed or not. Everything is built in `target/install`.

use std::fmt::Write as _;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use cargo_metadata::{Metadata, MetadataCommand, Package};
use xtask::failure::{Context, Failure};
use xtask::workspace::{self, succeed};

use crate::dist::output_of;
use crate::package::libraries;

/// Address of the project's repository in the READMEs.
const ADDRESS: &str = "REPOSITORY";

/// The page with the command that installs from a git address, and how that command begins.
const PAGE: &str = "docs/start/install.md";
const INSTALL: &str = "cargo install ";

/// The command of the README.
const INSTALL_FROM_CLONE: &str = "cargo xtask install";

const SERVER: &str = "kv-server";
const BACKUP: &str = "kv-backup";

/// The crates that are packaged only because other libraries need them.
const INTERNAL: [&str; 2] = ["raft-driver", "raft-lifecycle"];

/// Installs the programs and libraries in every way that the READMEs describe, and uses them.
///
/// # Errors
///
/// If a README lacks its line, if that line does not work, or if a program does not run.
pub(crate) fn run() -> Result<(), Failure> {
    let metadata = metadata()?;
    let folder = metadata.target_directory.join("install").into();
    let installer = Installer { root: metadata.workspace_root.clone().into(), folder };

    // Starts from nothing: cargo does not detect changes in files from a git address or in
    // packages, where all files have the same time. It would install the programs of the last run.
    make_empty(&installer.folder)?;
    let address = installer.make_repository()?;

    installer.install_from_clone(&address)?;
    test_programs(&installer.folder.join("from-clone/bin"))?;

    let command = line_of(&installer.root.join(PAGE), INSTALL)?;
    succeed(&mut installer.install_from_git(&command, &address)?)?;
    let binaries = installer.folder.join("from-git/bin");
    test_programs(&binaries)?;

    installer.depend_on_libraries(&metadata, &address)?;

    installer.install_package(&metadata)?;
    smoke_test(&installer.folder.join("from-package/bin").join(SERVER), &binaries)
}

/// Returns the members of the workspace and their dependencies. Downloads nothing.
fn metadata() -> Result<Metadata, Failure> {
    let mut command = MetadataCommand::new();
    command.current_dir(workspace::root()).no_deps();
    command.exec().context(|| "cargo cannot describe the workspace".into())
}

struct Installer {
    /// The root of the workspace.
    root: PathBuf,
    /// The folder for everything that this step creates.
    folder: PathBuf,
}

impl Installer {
    /// Returns a cargo command that optimises nothing, which would take longer than the short use
    /// of the programs. All such builds have the same folder and settings, and share dependencies.
    fn cargo(&self, args: &[&str]) -> Command {
        let mut command = workspace::cargo(args);
        command.env("CARGO_TARGET_DIR", &self.folder).env("CARGO_INCREMENTAL", "0");
        for (setting, value) in [("OPT_LEVEL", "0"), ("DEBUG", "0"), ("LTO", "off")] {
            command.env(format!("CARGO_PROFILE_DEV_{setting}"), value);
        }
        command
    }

    /// Creates a git repository with the files of the workspace, and returns its address. Does not
    /// need or change the repository of the workspace itself.
    fn make_repository(&self) -> Result<String, Failure> {
        let repository = self.folder.join("repository");
        let commit = ["commit", "--quiet", "--message", "The files as they are now"];
        for arguments in [&["init", "--quiet"][..], &["add", "--all"], &commit] {
            succeed(self.git(&repository).args(arguments))?;
        }
        Ok(format!("file://{}", repository.display()))
    }

    /// Returns a git command that ignores the user's settings, such as signatures or hooks.
    fn git(&self, repository: &Path) -> Command {
        let mut git = Command::new("git");
        git.current_dir(&self.root);
        git.arg("--git-dir").arg(repository).arg("--work-tree").arg(&self.root);

        git.args(["-c", "init.defaultBranch=main"]);
        git.env("GIT_CONFIG_NOSYSTEM", "1").env("GIT_CONFIG_GLOBAL", "/dev/null");
        // Git sets this variable for hooks, and a hook may have started this step.
        git.env_remove("GIT_INDEX_FILE");
        for role in ["AUTHOR", "COMMITTER"] {
            git.env(format!("GIT_{role}_NAME"), "ci").env(format!("GIT_{role}_EMAIL"), "ci");
        }
        git
    }

    /// Runs the command of the README in a new clone.
    fn install_from_clone(&self, address: &str) -> Result<(), Failure> {
        let clone = self.folder.join("clone");
        succeed(Command::new("git").args(["clone", "--quiet", address]).arg(&clone))?;

        let line = line_of(&clone.join("README.md"), INSTALL_FROM_CLONE)?;
        let arguments: Vec<&str> = line.split_whitespace().skip(1).collect();
        let mut install = self.cargo(&arguments);
        succeed(install.current_dir(&clone).args(["--debug", "--root", "../from-clone"]))
    }

    /// Returns the documented installation command in `line`, as a shell expands it.
    fn install_from_git(&self, line: &str, address: &str) -> Result<Command, Failure> {
        // The line creates its build directory in the working directory.
        let mut shell = Command::new("sh");
        shell.arg("-c").arg(format!("printf '%s\\n' {line}")).current_dir(&self.folder);
        let words = output_of(&mut shell)?.replace(ADDRESS, address);

        let arguments: Vec<&str> = words.lines().skip(1).collect();
        let mut install = self.cargo(&arguments);
        install.current_dir(&self.folder);
        install.args(["--debug", "--root"]).arg(self.folder.join("from-git"));
        Ok(install)
    }

    /// Checks a project with the dependency lines of all libraries.
    fn depend_on_libraries(&self, metadata: &Metadata, address: &str) -> Result<(), Failure> {
        let mut manifest = "[package]\nname = \"dependent\"\nedition = \"2024\"\n\n[workspace]\n\n\
                            [dependencies]\n"
            .to_owned();
        for line in dependency_lines(metadata)? {
            let _ = writeln!(manifest, "{}", line.replace(ADDRESS, address));
        }

        let project = self.folder.join("dependent");
        make_directory(&project.join("src"))?;
        write(&project.join("src/main.rs"), "fn main() {}\n")?;
        self.write_manifest(&project, &manifest)?;
        succeed(self.cargo(&["check"]).current_dir(&project))
    }

    /// Installs the server from its package. The crates that it expects on crates.io come from
    /// their packages, too.
    fn install_package(&self, metadata: &Metadata) -> Result<(), Failure> {
        let packages = with_dependencies(metadata, SERVER);
        let mut package = self.cargo(&["package", "--no-verify", "--allow-dirty", "--offline"]);
        package.args(packages.iter().flat_map(|it| ["--package", &it.name]));
        // A lock file would contain the checksums that those crates have on crates.io.
        succeed(package.args(["--exclude-lockfile", "--quiet"]))?;

        // The unpacked packages form a workspace, where they replace their versions on crates.io.
        let folder = self.folder.join("packages");
        make_directory(&folder)?;

        let mut manifest = "[workspace]\nresolver = \"3\"\nmembers = [\"*\"]\n\n\
                            [patch.crates-io]\n"
            .to_owned();
        for Package { name, version, .. } in &packages {
            let packed = self.folder.join(format!("package/{name}-{version}.crate"));
            succeed(Command::new("tar").arg("-xzf").arg(packed).arg("-C").arg(&folder))?;
            let _ = writeln!(manifest, "{name} = {{ path = \"{name}-{version}\" }}");
        }
        self.write_manifest(&folder, &manifest)?;

        // Updates the lock file to the crates that exist here.
        let mut update = self.cargo(&["update", "--workspace", "--offline", "--quiet"]);
        succeed(update.current_dir(&folder))?;

        let mut install = self.cargo(&["install", "--debug", "--offline", "--locked"]);
        install.arg("--path").arg(folder.join(format!("{SERVER}-{}", packages[0].version)));
        succeed(install.arg("--root").arg(self.folder.join("from-package")))
    }

    /// Writes `Cargo.toml`, and copies the lock file to keep the versions that are already
    /// downloaded.
    fn write_manifest(&self, folder: &Path, manifest: &str) -> Result<(), Failure> {
        write(&folder.join("Cargo.toml"), manifest)?;
        let copied = fs::copy(self.root.join("Cargo.lock"), folder.join("Cargo.lock"));
        copied.context(|| "cannot copy Cargo.lock".into()).map(drop)
    }
}

/// Returns the dependency line from the README of each library that is meant for other projects.
fn dependency_lines(metadata: &Metadata) -> Result<Vec<String>, Failure> {
    let libraries = libraries()?.into_iter().filter(|it| !INTERNAL.contains(&it.as_str()));
    let line = |library: String| {
        let directory = metadata.workspace_root.join(workspace::crate_directory(&library)?);
        let readme = directory.join("README.md");
        line_of(readme.as_std_path(), &format!("{library} = "))
    };
    libraries.map(line).collect()
}

/// Returns the crate `name`, followed by every crate of the workspace that it needs.
fn with_dependencies<'a>(metadata: &'a Metadata, name: &str) -> Vec<&'a Package> {
    let members = metadata.workspace_packages();
    let find = |name: &str| members.iter().copied().find(|member| member.name.as_str() == name);

    // A breadth-first search, in which `found` is also the queue.
    let mut found: Vec<&Package> = find(name).into_iter().collect();
    let mut next = 0;
    while let Some(package) = found.get(next) {
        let local = package.dependencies.iter().filter(|it| it.path.is_some());
        let dependencies: Vec<_> = local.filter_map(|it| find(&it.name)).collect();
        for dependency in dependencies {
            if !found.iter().any(|it| it.name == dependency.name) {
                found.push(dependency);
            }
        }
        next += 1;
    }
    found
}

fn test_programs(directory: &Path) -> Result<(), Failure> {
    smoke_test(&directory.join(SERVER), directory)?;
    succeed(Command::new(directory.join(BACKUP)).arg("--version"))
}

/// Runs the demo of a server, and writes and reads a key with the `kv-cli` in `cli_directory`.
fn smoke_test(server: &Path, cli_directory: &Path) -> Result<(), Failure> {
    let directory = tempfile::tempdir().context(|| "cannot create a temporary directory".into())?;
    let script = directory.path().join("script");
    write(&script, "put colour green\nget colour\n")?;

    let mut demo = Command::new(server);
    demo.args(["demo", "--port", "0"]).env("PATH", cli_directory).stderr(Stdio::inherit());
    demo.stdin(File::open(&script).context(|| format!("cannot open {}", script.display()))?);
    let output = demo.output().context(|| format!("cannot run {demo:?}"))?;

    let output = String::from_utf8_lossy(&output.stdout);
    if !output.ends_with("\nok\ngreen\n") {
        return Err(Failure::new(format!("a put and a get in {demo:?} printed {output:?}")));
    }
    Ok(())
}

/// Returns the first line of a file that begins with `start`.
fn line_of(file: &Path, start: &str) -> Result<String, Failure> {
    let text = fs::read_to_string(file).context(|| format!("cannot read {}", file.display()))?;
    // As in a shell, a backslash continues a line.
    let text = text.replace("\\\n", "");
    let line = text.lines().find(|line| line.starts_with(start)).map(str::to_owned);
    line.ok_or_else(|| {
        Failure::new(format!("{} has no line that starts with {start:?}", file.display()))
    })
}

/// Creates an empty folder. Deletes its previous contents.
fn make_empty(folder: &Path) -> Result<(), Failure> {
    if folder.exists() {
        fs::remove_dir_all(folder).context(|| format!("cannot remove {}", folder.display()))?;
    }
    make_directory(folder)
}

fn make_directory(folder: &Path) -> Result<(), Failure> {
    fs::create_dir_all(folder).context(|| format!("cannot make {}", folder.display()))
}

fn write(file: &Path, text: &str) -> Result<(), Failure> {
    fs::write(file, text).context(|| format!("cannot write {}", file.display()))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_library_says_how_to_depend_on_it() {
        let metadata = metadata().expect("cargo describes the workspace");
        let lines = dependency_lines(&metadata).expect("each README has one");
        assert!(lines.iter().any(|line| line.starts_with("raft-core = ")), "{lines:?}");
    }

    /// Returns `library` and everything below it, with the features that `program` gives them.
    fn features_below(library: &str, program: &str) -> BTreeSet<String> {
        let mut tree = workspace::cargo(&["tree", "--no-dedupe", "--package", program]);
        tree.args(["--edges", "normal,build", "--prefix", "depth", "--format", " {p} {f}"]);
        let tree = output_of(&mut tree).expect("cargo prints the tree");

        let rows = tree.lines().map(|line| {
            let (depth, package) = line.split_once(' ').expect("a depth and a package");
            (depth.parse::<usize>().expect("a depth"), package.to_owned())
        });
        let mut rows = rows.skip_while(|(_, package)| package.split(' ').next() != Some(library));
        let (top, first) = rows.next().expect("the program depends on the library");

        let below = rows.take_while(|(depth, _)| *depth > top).map(|(_, package)| package);
        below.chain([first]).collect()
    }

    #[test]
    fn an_installation_compiles_the_store_and_tls_once() {
        for library in ["kv-store", "rustls"] {
            let of_server = features_below(library, SERVER);
            for program in ["kv-cli", BACKUP] {
                let own = features_below(library, program);
                let differences: Vec<_> = own.symmetric_difference(&of_server).collect();
                assert!(differences.is_empty(), "unify in shared-features: {differences:#?}");
            }
        }
    }

    #[test]
    fn the_manual_has_the_command_of_the_readme() {
        let command = |page| line_of(&workspace::source_path(page), INSTALL_FROM_CLONE);
        assert_eq!(command(PAGE), Ok(command("README.md").expect("the README has the command")));
    }

    /// Writes a workspace whose three programs print `word`.
    fn write_programs(root: &Path, word: &str) -> Result<(), Failure> {
        for program in [SERVER, "kv-cli", BACKUP] {
            let package = root.join(program);
            make_directory(&package.join("src"))?;

            let manifest = format!("[package]\nname = \"{program}\"\nedition = \"2024\"\n");
            write(&package.join("Cargo.toml"), &manifest)?;
            write(&package.join("src/main.rs"), &format!("fn main() {{ print!(\"{word}\") }}"))?;
        }
        write(&root.join("Cargo.toml"), "[workspace]\nresolver = \"3\"\nmembers = [\"kv-*\"]\n")
    }

    #[test]
    fn a_second_installation_has_the_code_of_its_own_commit() -> Result<(), Failure> {
        let temporary = tempfile::tempdir().expect("a temporary folder");
        let root = temporary.path().join("sources");
        let installer = Installer { root, folder: temporary.path().into() };
        let command = line_of(&workspace::source_path(PAGE), INSTALL)?;

        for word in ["old", "new"] {
            write_programs(&installer.root, word)?;
            let address = installer.make_repository()?;
            let mut install = installer.install_from_git(&command, &address)?;
            succeed(install.env("CARGO_HOME", temporary.path().join("home")))?;

            let server = installer.folder.join("from-git/bin").join(SERVER);
            assert_eq!(output_of(&mut Command::new(server))?, word);
        }
        Ok(())
    }

    #[test]
    fn a_readme_without_its_line_is_named() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let readme = folder.path().join("README.md");
        write(&readme, "# wire\n\nwire = { git = \"REPOSITORY\" }\n").expect("it is written");

        let line = line_of(&readme, "wire = ");
        assert_eq!(line.as_deref(), Ok("wire = { git = \"REPOSITORY\" }"));

        let failure = line_of(&readme, "handoff = ").expect_err("there is no such line");
        assert!(failure.to_string().contains("README.md has no line"), "{failure}");
    }
}
