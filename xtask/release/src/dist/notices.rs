//! Collects the licence texts of the crates in the binaries, which most of those licences require.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use cargo_metadata::{DependencyKind, MetadataCommand, Package};
use xtask::failure::{Context, Failure};

use super::{BINARIES, source_path};

/// Returns each different text once, behind the crates that it applies to.
pub(super) fn collect(triple: &str) -> Result<String, Failure> {
    let metadata = MetadataCommand::new()
        .manifest_path(source_path("Cargo.toml"))
        .other_options(["--locked", "--filter-platform", triple].map(String::from))
        .exec()
        .context(|| "cargo cannot list the dependencies".into())?;
    let nodes = metadata.resolve.iter().flat_map(|resolve| &resolve.nodes);
    let nodes: BTreeMap<_, _> = nodes.map(|node| (&node.id, node)).collect();
    let binaries = metadata.packages.iter().filter(|it| BINARIES.contains(&it.name.as_str()));
    let (mut waiting, mut linked): (Vec<_>, _) =
        (binaries.map(|it| &it.id).collect(), BTreeSet::new());
    while let Some(id) = waiting.pop() {
        let dependencies =
            nodes.get(id).filter(|_| linked.insert(id)).into_iter().flat_map(|it| &it.deps);
        let normal = dependencies
            .filter(|it| it.dep_kinds.iter().any(|it| it.kind == DependencyKind::Normal));
        waiting.extend(normal.map(|it| &it.pkg));
    }
    let mut crates_by_text = BTreeMap::<_, BTreeSet<_>>::new();
    for package in linked.into_iter().map(|id| &metadata[id]).filter(|it| it.source.is_some()) {
        for text in texts(package) {
            crates_by_text
                .entry(text)
                .or_default()
                .insert(format!("{} {}", package.name, package.version));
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
