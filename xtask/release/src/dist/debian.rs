//! The Debian package, in the format of `deb(5)`.

use std::path::Path;
use std::process::Command;

use xtask::failure::Failure;
use xtask::workspace::succeed;

use super::files::{Packer, copy, output_of, rename, write};
use super::{BINARIES, VERSION, architecture, source_path};

const COPYRIGHT: &str = "Quorate is licensed under MIT or Apache-2.0, at your option. See \
                         LICENSE-MIT and LICENSE-APACHE in this directory.\n";

/// Builds `file` from the files in `prefix`. `work` is a directory that does not exist yet.
pub(super) fn build(
    prefix: &Path,
    work: &Path,
    packer: Packer,
    file: &Path,
) -> Result<(), Failure> {
    let (data, control) = (work.join("data"), work.join("control"));
    let usr = data.join("usr");
    copy(&prefix.join("."), &usr)?;
    rename(&usr.join("share/quorate/kv-server.toml"), &data.join("etc/kv-server.toml"))?;
    // Debian's zsh looks there for the completions of packages.
    rename(&usr.join("share/zsh/site-functions"), &usr.join("share/zsh/vendor-completions"))?;
    write(&usr.join("share/doc/quorate/copyright"), COPYRIGHT)?;
    succeed(Command::new("gzip").arg("-9nr").arg(usr.join("share/man")))?;

    let mut symbols = Command::new("readelf");
    symbols.arg("--version-info").args(BINARIES.map(|name| usr.join("bin").join(name)));
    let libc = newest_glibc(&output_of(&mut symbols)?);
    let libc = libc.map(|(major, minor)| format!("libc6 (>= {major}.{minor}), libgcc-s1, "));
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
        architecture()?,
        size.split_whitespace().next().unwrap_or("0"),
        libc.unwrap_or_default(),
    );
    copy(&source_path("packaging/debian/."), &control)?;
    write(&control.join("control"), fields)?;
    write(&control.join("conffiles"), "/etc/kv-server.toml\n")?;

    write(&work.join("debian-binary"), "2.0\n")?;
    packer.compressed(&control, &["."], &work.join("control.tar.gz"))?;
    packer.compressed(&data, &["."], &work.join("data.tar.gz"))?;
    // `ar` adds to a file that exists.
    write(file, "!<arch>\n")?;
    let members = ["debian-binary", "control.tar.gz", "data.tar.gz"];
    succeed(Command::new("ar").current_dir(work).arg("qDS").arg(file).args(members))
}

/// Returns the highest version of the C library that the output of `readelf` names.
fn newest_glibc(symbols: &str) -> Option<(u32, u32)> {
    let version = |word: &str| {
        let mut numbers = word.strip_prefix("GLIBC_")?.split('.').map(str::parse);
        Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
    };
    symbols.split_whitespace().filter_map(version).max()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_of_the_c_library_are_compared_as_numbers() {
        let symbols = "Name: GLIBC_2.9 Name: GLIBC_2.34 Name: GLIBC_2.2.5 GLIBC_PRIVATE GCC_4.2.0";
        assert_eq!(newest_glibc(symbols), Some((2, 34)));
        assert_eq!(newest_glibc("No version information found"), None);
    }
}
