//! The Debian package, in the format of `deb(5)`.

use std::path::Path;
use std::process::Command;

use xtask::failure::Failure;
use xtask::workspace::succeed;

use super::files::{Packer, copy, output_of, rename, write};
use super::{Architecture, BINARIES, VERSION, glibc, source_path};

const COPYRIGHT: &str = "Quorate is licensed under MIT or Apache-2.0, at your option. See \
                         LICENSE-MIT and LICENSE-APACHE in this directory.\n";

/// Builds `file` from the files in `prefix`. `work` is a directory that does not exist yet.
pub(super) fn build(
    architecture: Architecture,
    prefix: &Path,
    work: &Path,
    packer: Packer,
    file: &Path,
) -> Result<(), Failure> {
    // The files that the package installs.
    let data = work.join("data");
    let usr = data.join("usr");
    copy(&prefix.join("."), &usr)?;
    // Debian's zsh looks there for the completions of packages.
    rename(&usr.join("share/zsh/site-functions"), &usr.join("share/zsh/vendor-completions"))?;
    write(&usr.join("share/doc/quorate/copyright"), COPYRIGHT)?;
    succeed(Command::new("gzip").arg("-9nr").arg(usr.join("share/man")))?;

    // The package's metadata and maintainer scripts.
    let libc = glibc::newest_version(&BINARIES.map(|name| usr.join("bin").join(name)))?;
    // Debian 10 has GCC's runtime library under the second name.
    let libc = libc.map(|version| format!("libc6 (>= {version}), libgcc-s1 | libgcc1, "));
    let size = output_of(Command::new("du").args(["-sk", "--apparent-size"]).arg(&data))?;
    let fields = format!(
        "Package: quorate\n\
         Version: {VERSION}\n\
         Architecture: {}\n\
         Maintainer: The Quorate developers\n\
         Installed-Size: {}\n\
         Depends: {}passwd\n\
         Recommends: ca-certificates\n\
         Section: database\n\
         Priority: optional\n\
         Description: replicated key-value store with etcd's API\n \
         This package has the server kv-server, the command-line client kv-cli,\n \
         kv-backup for continuous backups, and their systemd units.\n",
        architecture.name(),
        size.split_whitespace().next().unwrap_or("0"),
        libc.unwrap_or_default(),
    );

    let control = work.join("control");
    copy(&source_path("packaging/debian/."), &control)?;
    write(&control.join("control"), fields)?;

    write(&work.join("debian-binary"), "2.0\n")?;
    packer.compressed(&control, &["."], &work.join("control.tar.gz"))?;
    packer.compressed(&data, &["."], &work.join("data.tar.gz"))?;

    // `ar` appends to an existing file, so an empty archive first replaces any earlier package.
    write(file, "!<arch>\n")?;
    let members = ["debian-binary", "control.tar.gz", "data.tar.gz"];
    succeed(Command::new("ar").current_dir(work).arg("qDS").arg(file).args(members))
}
