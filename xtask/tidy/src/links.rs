//! Rules for a Markdown file: no broken relative links, and none of the leftovers in [`marks`].
//! A path into the manual in a message or a comment counts as a link too.

use std::fs;
use std::path::Path;

use super::Finding;
use super::marks;

/// Finds every problem in the document at `path` in `root`.
pub(crate) fn check(root: &Path, path: &str, text: &str) -> Vec<Finding> {
    let folder = root.join(path);
    let folder = folder.parent().unwrap_or(root);
    let mut findings = Vec::new();

    for (line, text) in text.lines().enumerate() {
        if let Some(mark) = marks::leftover(text) {
            findings.push(Finding::new(path, line + 1, format!("`{mark}` is left over")));
        }
        if let Some(home) = marks::machine_path(text) {
            let what = format!("a path under /{home} is of one machine only");
            findings.push(Finding::new(path, line + 1, what));
        }
    }

    for (line, target) in relative_links(text) {
        if let Some(what) = broken_link(folder, text, target) {
            findings.push(Finding::new(path, line, what));
        }
    }
    findings
}

/// Finds the paths into the manual that lead nowhere, in the source file at `path` in `root`.
pub(crate) fn check_references(root: &Path, path: &str, text: &str) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (line, text) in (1..).zip(text.lines()) {
        let problems = manual_paths(text).filter_map(|target| broken_link(root, "", target));
        findings.extend(problems.map(|what| Finding::new(path, line, what)));
    }
    findings
}

/// Returns the words of a line that name a page of the manual, with their anchors.
fn manual_paths(line: &str) -> impl Iterator<Item = &str> {
    let is_separator = |it: char| !it.is_alphanumeric() && !"/.#-_".contains(it);
    line.split(is_separator)
        .filter(|word| word.starts_with("docs/") && word.contains(".md"))
        .map(|word| word.trim_end_matches('.'))
}

/// Returns what is wrong with a link to `target` from the document `text`, which is in `folder`.
fn broken_link(folder: &Path, text: &str, target: &str) -> Option<String> {
    let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
    if file.is_empty() && has_anchor(text, anchor) {
        return None;
    }

    let path = folder.join(file);
    if !path.exists() {
        return Some(format!("no file at the link `{file}`"));
    }

    if anchor.is_empty() || fs::read_to_string(path).is_ok_and(|page| has_anchor(&page, anchor)) {
        return None;
    }
    Some(format!("no heading at the link `{target}`"))
}

fn has_anchor(page: &str, wanted: &str) -> bool {
    anchors(page).any(|anchor| anchor == wanted)
}

/// Returns the lines outside code blocks, with their numbers.
fn prose(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut in_fence = false;
    (1..).zip(text.lines()).filter(move |(_, line)| {
        if line.trim_start().starts_with("```") {
            in_fence = !in_fence;
        }
        !in_fence
    })
}

/// Returns the anchors that GitHub gives the headings.
fn anchors(text: &str) -> impl Iterator<Item = String> {
    let headings = prose(text).filter_map(|(_, line)| line.strip_prefix('#'));
    headings.map(|heading| {
        let mut anchor = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        anchor.retain(|it| it.is_alphanumeric() || "-_".contains(it));
        anchor
    })
}

/// Returns the targets of all relative links, and their lines.
fn relative_links(text: &str) -> Vec<(usize, &str)> {
    prose(text).flat_map(|(at, line)| targets(line).map(move |target| (at, target))).collect()
}

/// Returns the relative targets in one line: of `[text](target)`, and of `[name]: target`.
fn targets(line: &str) -> impl Iterator<Item = &str> {
    let inline = line.match_indices("](").filter_map(move |(at, open)| {
        let is_code = line[..at].matches('`').count() % 2 == 1;
        let (target, _) = line[at + open.len()..].split_once(')')?;
        (!is_code).then_some(target)
    });

    let named = line.strip_prefix('[').and_then(|rest| rest.split_once("]: "));
    let named = named.map(|(_, target)| target);

    inline.chain(named).filter_map(|target| {
        // A title may follow the target.
        let target = target.split_whitespace().next()?;
        let is_elsewhere = target.contains("://") || target.starts_with("mailto:");
        (!is_elsewhere).then_some(target)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dead_link_is_found_where_it_stands() {
        let folder = tempfile::tempdir().expect("a temporary folder");
        std::fs::write(folder.path().join("there.md"), "## A node's `kv-cli`")
            .expect("a file is written");
        let text = "[a](there.md)\n[b](../x.md#y), [c](there.md#z)\n\n[d]: nowhere.md\n\
                    # Top\n[e](there.md#a-nodes-kv-cli), [f](#top), [g](#bottom)\n";

        let found = check(folder.path(), "README.md", text);
        let found: Vec<String> = found.iter().map(ToString::to_string).collect();
        assert_eq!(
            found,
            [
                "README.md:2: no file at the link `../x.md`",
                "README.md:2: no heading at the link `there.md#z`",
                "README.md:4: no file at the link `nowhere.md`",
                "README.md:6: no heading at the link `#bottom`",
            ]
        );
    }

    #[test]
    fn a_message_cannot_refer_to_a_missing_page_or_heading() {
        let root = tempfile::tempdir().expect("a temporary folder");
        // A variable hides these samples from the check of this file.
        let docs = "docs";
        fs::create_dir(root.path().join(docs)).expect("a folder is created");
        fs::write(root.path().join(docs).join("a.md"), "# Lost quorum").expect("a file is written");
        let text = format!(
            "// See `{docs}/a.md`, and {docs}/a.md#lost-quorum.\n\
             warn!(\"see {docs}/b.md\");\n\
             warn!(\"see {docs}/a.md#disasters\");\n"
        );

        let found = check_references(root.path(), "main.rs", &text);
        let lines: Vec<_> = found.iter().map(|finding| finding.line).collect();
        assert_eq!(lines, [2, 3]);
    }

    #[test]
    fn only_relative_links_are_looked_up() {
        let text = "[a](https://x.org/y) [b](#here) [c](mailto:a@b.c) `[d](e)` x[0](y\n\
                    ```\n[f](g)\n```\n[h](i \"title\")\n";
        assert_eq!(relative_links(text), [(1, "#here"), (5, "i")]);
    }

    #[test]
    fn marks_and_machine_paths_are_found_in_documents_too() {
        let text = concat!("# A\nTO", "DO\nsee /home/me\n");
        let found = check(Path::new("."), "a.md", text);
        let lines: Vec<_> = found.iter().map(|finding| finding.line).collect();
        assert_eq!(lines, [2, 3]);
    }
}
