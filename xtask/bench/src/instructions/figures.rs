//! Stored instruction counts: a file with one path per line.

use std::fs;
use std::path::Path;

use xtask::failure::{Context, Failure};

const HEADER: &str = "\
# Instructions a step of each path in xtask/hot-paths, on x86-64: the program lists what a step is.
# Counted and written by `cargo xtask bench instructions --store`, and compared by `cargo xtask ci`.
";

/// Instructions per step for each path, in the order of the program that lists them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Figures(Vec<(String, u64)>);

impl Figures {
    pub(super) fn read(path: &Path) -> Result<Self, Failure> {
        let text =
            fs::read_to_string(path).context(|| format!("cannot read {}", path.display()))?;
        Self::parse(&text).context(|| format!("cannot read {}", path.display()))
    }

    pub(super) fn write(&self, path: &Path) -> Result<(), Failure> {
        fs::write(path, self.to_text()).context(|| format!("cannot write {}", path.display()))
    }

    /// Returns the figure of a path, if it is stored.
    pub(super) fn of(&self, name: &str) -> Option<u64> {
        self.all().find(|(known, _)| *known == name).map(|(_, count)| count)
    }

    pub(super) fn push(&mut self, name: &str, count: u64) {
        self.0.push((name.to_owned(), count));
    }

    pub(super) fn all(&self) -> impl Iterator<Item = (&str, u64)> {
        self.0.iter().map(|(name, count)| (name.as_str(), *count))
    }

    fn parse(text: &str) -> Result<Self, String> {
        let mut figures = Vec::new();
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            let figure =
                parse_line(line).ok_or_else(|| format!("`{line}` is no path with its figure"))?;
            figures.push(figure);
        }
        Ok(Self(figures))
    }

    fn to_text(&self) -> String {
        let rows = self.all().map(|(name, count)| format!("{name:<14} {count:>9}\n"));
        HEADER.to_owned() + &rows.collect::<String>()
    }
}

fn parse_line(line: &str) -> Option<(String, u64)> {
    let (name, count) = line.split_once(' ')?;
    let count = count.trim().parse().ok().filter(|count| *count > 0)?;
    Some((name.to_owned(), count))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_written_is_read_again() {
        let mut figures = Figures::default();
        figures.push("core-1", 5815);
        figures.push("append-read", 20);
        assert_eq!(Figures::parse(&figures.to_text()), Ok(figures));
    }

    #[test]
    fn a_line_that_is_no_figure_is_named() {
        for line in ["core-1", "core-1 many", "core-1 0"] {
            let said = Figures::parse(line).expect_err("no figure");
            assert_eq!(said, format!("`{line}` is no path with its figure"));
        }
    }
}
