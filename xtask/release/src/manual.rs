//! [`Section`]: reads commands from the manual, so that a test runs what a reader would copy.

use std::fs;

use xtask::failure::{Context, Failure};
use xtask::workspace::source_path;

/// The code blocks between a heading and the next one.
#[derive(Debug)]
pub(crate) struct Section {
    name: String,
    /// Each with its language.
    blocks: Vec<(String, String)>,
}

impl Section {
    /// `heading` is the whole line, with its `#` signs.
    pub(crate) fn read(page: &str, heading: &str) -> Result<Self, Failure> {
        let text = fs::read_to_string(source_path(page)).context(|| format!("no {page}"))?;
        Ok(Self { name: format!("{heading:?} in {page}"), blocks: blocks(&text, heading) })
    }

    /// Returns a block of shell commands. The first has the number 0.
    pub(crate) fn script(&self, number: usize) -> Result<String, Failure> {
        self.block("sh", number)
    }

    pub(crate) fn block(&self, language: &str, number: usize) -> Result<String, Failure> {
        let found = self.blocks.iter().filter(|(it, _)| it == language).nth(number);
        let missing = || Failure::new(format!("{} has no {language} block {number}", self.name));
        found.map(|(_, text)| text.clone()).ok_or_else(missing)
    }
}

fn blocks(page: &str, heading: &str) -> Vec<(String, String)> {
    let mut lines = page.lines().skip_while(|line| *line != heading).skip(1);
    let mut blocks = Vec::new();

    while let Some(line) = lines.next().filter(|line| !line.starts_with('#')) {
        // A block in a list is indented like its fence.
        let Some((indent, language)) = line.split_once("```") else { continue };
        let body = lines.by_ref().take_while(|line| line.trim() != "```");
        let body: Vec<_> = body.map(|line| line.strip_prefix(indent).unwrap_or(line)).collect();
        blocks.push((language.to_owned(), body.join("\n")));
    }
    blocks
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_section_ends_at_the_next_heading_but_not_at_a_comment() {
        let page =
            "## A\n```sh\n# one\n```\n1. B\n   ```yaml\n   a:\n    b\n   ```\n## C\n```sh\nc";
        let expected = [("sh".into(), "# one".into()), ("yaml".into(), "a:\n b".into())];
        assert_eq!(blocks(page, "## A"), expected);
    }
}
