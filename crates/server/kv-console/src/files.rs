//! The files of the pages, embedded in the binary.

/// Returns the content type and the text of the file at the path of a URL.
pub fn file(path: &str) -> Option<(&'static str, &'static str)> {
    macro_rules! files {
        ($($content_type:literal: [$($name:literal),*])*) => {
            match path {
                "/" => Some(("text/html; charset=utf-8", include_str!("../web/index.html"))),
                $($(concat!("/console/", $name) => {
                    Some(($content_type, include_str!(concat!("../web/", $name))))
                })*)*
                _ => None,
            }
        };
    }

    files! {
        "image/svg+xml": ["icon.svg"]
        // A cluster may have no access to the internet, so the node serves this runbook. The file
        // is a symbolic link into the manual, because `cargo vendor` copies only this crate.
        "text/plain; charset=utf-8": ["deleted-namespace.txt"]
        "text/css; charset=utf-8": ["style.css"]
        "text/javascript; charset=utf-8": [
            "api.js", "bytes.js", "change.js", "changes.js", "cluster.js", "controls.js", "diff.js",
            "dom.js", "editor.js", "explain.js", "format.js", "graphs.js", "key.js", "logs.js",
            "main.js", "members.js", "operations.js", "prefix.js", "undo.js", "raft.js",
            "top.js", "tree.js", "viewer.js", "widgets.js",
            "exclusions.js", "kubernetes.js", "lag.js",
            "folder.js", "level.js", "pairs.js", "tree-keyboard.js", "values.js"
        ]
    }
}
