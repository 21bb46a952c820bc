//! Rewrites a library's README for its package.
//!
//! A registry shows the README without the files around it, so relative links become plain text.
//! The exception is a label that the crate's `lib.rs` defines as a module of its guide. That link
//! leads to docs.rs, and rustdoc still prefers the crate's own definition.
//!
//! The rules apply to single lines: keep a sentence about Git or the registry on its own line.

use std::collections::BTreeMap;

use super::package_name;

/// Replaces the line that explains the placeholder for the Git URL.
const ORIGIN: &str = "This crate is part of Quorate, a replicated key-value store. \
                      Imports omit the package's prefix `quorate-`.";

pub(super) fn rewrite(original: &str, crate_root: &str, library: &str, version: &str) -> String {
    let package = package_name(library);
    let title = format!("# {library}");
    let git_dependency = format!("{library} = {{ git = \"REPOSITORY\" }}");
    let chapters: BTreeMap<_, _> = crate_root.lines().filter_map(chapter).collect();
    let labels = original.lines().filter_map(relative_label);
    let labels: Vec<_> = labels.filter(|label| !chapters.contains_key(label)).collect();

    let mut lines = Vec::new();
    let mut is_code = false;
    for line in original.lines() {
        is_code ^= line.starts_with("```");

        if line == title {
            lines.push(format!("# {package}"));
        } else if line == git_dependency {
            lines.push(format!("{package} = \"{version}\""));
        } else if is_code {
            lines.push(line.to_owned());
        } else if let Some(label) = relative_label(line) {
            if let Some(module) = chapters.get(label) {
                let import = library.replace('-', "_");
                lines.push(format!(
                    "[{label}]: https://docs.rs/{package}/{version}/{import}/guide/{module}/"
                ));
            }
        } else if line.contains("`REPOSITORY`") {
            lines.push(ORIGIN.to_owned());
        } else if !line.contains("crates.io") {
            lines.push(without_relative_links(line, &labels));
        }
    }
    lines.join("\n") + "\n"
}

/// Replaces the original names, under which a reader could get an unrelated project.
pub(super) fn rename_libraries(mut text: String, libraries: &[String]) -> String {
    for old in libraries {
        let new = package_name(old);
        text = text.replace(&format!("`{old}`"), &format!("`{new}`"));
        text = text.replace(&format!("-p {old} "), &format!("-p {new} "));
    }
    text
}

/// Returns the label and the module if this line of Rust documents `[label]: guide::module`.
fn chapter(line: &str) -> Option<(&str, &str)> {
    let comment = line.trim_start().strip_prefix("//")?.strip_prefix(['!', '/'])?;
    let (label, path) = comment.strip_prefix(" [")?.split_once("]: ")?;
    Some((label, path.trim_start_matches("crate::").strip_prefix("guide::")?))
}

/// Returns the label if this line is `[label]: target`, with a relative target.
fn relative_label(line: &str) -> Option<&str> {
    let (label, target) = line.strip_prefix('[')?.split_once("]: ")?;
    is_relative(target).then_some(label)
}

fn is_relative(target: &str) -> bool {
    !target.contains("://") && !target.starts_with('#')
}

/// Reduces `[text](relative target)`, and `[text][label]` for these labels, to their text.
fn without_relative_links(line: &str, labels: &[&str]) -> String {
    let mut plain = String::new();
    let mut rest = line;
    while let Some((before, link)) = rest.split_once('[') {
        let (text, after) = split_relative_link(link, labels).unwrap_or(("[", link));
        plain.push_str(before);
        plain.push_str(text);
        rest = after;
    }
    plain + rest
}

/// Parses what follows a `[`. Returns the text of a relative link, and the rest of the line.
fn split_relative_link<'a>(link: &'a str, labels: &[&str]) -> Option<(&'a str, &'a str)> {
    let (text, rest) = link.split_once(']')?;
    if let Some(inline) = rest.strip_prefix('(') {
        let (target, after) = inline.split_once(')')?;
        return is_relative(target).then_some((text, after));
    }

    let (label, after) = rest.strip_prefix('[')?.split_once(']')?;
    labels.contains(&label).then_some((text, after))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readers_are_directed_to_the_renamed_packages() {
        let original = "# wire\n```toml\nwire = { git = \"REPOSITORY\" }\n```\n\
                        `REPOSITORY` is a URL.\n`wire` on crates.io is unrelated.\n\
                        See `wire-tls`, `wire::Frame` and `cargo doc -p wire --open`.\n";
        let expected = format!(
            "# quorate-wire\n```toml\nquorate-wire = \"1.2.3\"\n```\n{ORIGIN}\n\
             See `quorate-wire-tls`, `wire::Frame` and `cargo doc -p quorate-wire --open`.\n"
        );
        let text = rewrite(original, "", "wire", "1.2.3");
        assert_eq!(rename_libraries(text, &["wire".into(), "wire-tls".into()]), expected);
    }

    #[test]
    fn a_link_to_a_chapter_of_the_guide_leads_to_its_rendered_page() {
        let original = "[a][first], [b][other]\n[first]: src/first-node.md\n[other]: b.md\n";
        let expected = "[a][first], b\n[first]: \
                        https://docs.rs/quorate-raft-node/1.2.3/raft_node/guide/first_node/\n";
        for root in ["//! [first]: guide::first_node", "  /// [first]: crate::guide::first_node"] {
            assert_eq!(rewrite(original, root, "raft-node", "1.2.3"), expected);
        }
    }

    #[test]
    fn only_relative_links_become_text() {
        let relative = "[0] [a](../a.md), [b][near].\n[near]: src/b.md\n";
        assert_eq!(rewrite(relative, "", "wire", "1.2.3"), "[0] a, b.\n");

        let others = "[a](https://example.org) [b](#top) [c][far]\n[far]: https://example.org\n\
                      ```\ncalls[0](x)\n```\n";
        assert_eq!(rewrite(others, "", "wire", "1.2.3"), others);
    }
}
