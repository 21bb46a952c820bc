//! Collects the licence texts of the crates in the binaries, which most of those licences require.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use cargo_metadata::{MetadataCommand, Package};
use xtask::failure::{Context, Failure};

use super::crates::Crate;
use super::source_path;

/// Returns each distinct text once, under a heading with the crates that it applies to.
pub(super) fn collect(linked: &BTreeSet<Crate>, triple: &str) -> Result<String, Failure> {
    let metadata = MetadataCommand::new()
        .manifest_path(source_path("Cargo.toml"))
        .other_options(["--locked", "--filter-platform", triple].map(String::from))
        .exec()
        .context(|| "cargo cannot list the dependencies".into())?;

    let third_party = metadata.packages.iter().filter(|package| {
        let name = package.name.to_string();
        let version = package.version.to_string();
        linked.contains(&Crate { name, version, is_local: false })
    });

    let mut crates_by_text = BTreeMap::<_, BTreeSet<_>>::new();
    for package in third_party {
        for text in texts(package) {
            let crates = crates_by_text.entry(text).or_default();
            crates.insert(format!("{} {}", package.name, package.version));
        }
    }

    let section = |(text, crates): (String, BTreeSet<String>)| {
        format!("======== {}\n\n{text}\n\n", Vec::from_iter(crates).join(", "))
    };
    Ok(crates_by_text.into_iter().map(section).collect())
}

/// Returns the licence files of a crate, or the name of its licence if it ships none.
fn texts(package: &Package) -> Vec<String> {
    let files = package.manifest_path.parent().and_then(|dir| fs::read_dir(dir).ok());
    let is_licence = |file: &fs::DirEntry| {
        let name = file.file_name().to_string_lossy().to_uppercase();
        ["LICENSE", "LICENCE", "COPYING", "NOTICE"].iter().any(|start| name.starts_with(start))
    };
    let files = files.into_iter().flatten().flatten().filter(is_licence);

    let texts: Vec<_> = files.filter_map(|file| fs::read_to_string(file.path()).ok()).collect();
    if texts.is_empty() {
        return vec![format!("Licence: {}", package.license.as_deref().unwrap_or("unknown"))];
    }
    texts.iter().map(|text| text.trim().to_owned()).collect()
}
