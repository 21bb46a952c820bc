//! Finds the test code in a source file by matching braces in masked text.

use std::ops::RangeInclusive;

use super::mask::mask;

/// Positions of items in a Rust file. Lines count from 1.
#[derive(Debug)]
pub(crate) struct Outline {
    /// Items with `#[cfg(test)]`.
    tests: Vec<RangeInclusive<usize>>,
}

impl Outline {
    pub(crate) fn of(source: &str) -> Self {
        let text = Text::new(mask(source).chars().collect());
        Self { tests: text.items_with("#[cfg(test)]") }
    }

    /// Returns whether this line belongs to an item with `#[cfg(test)]`.
    pub(crate) fn is_test(&self, line: usize) -> bool {
        self.tests.iter().any(|lines| lines.contains(&line))
    }
}

/// Masked source, with the line of every character.
struct Text {
    chars: Vec<char>,
    lines: Vec<usize>,
}

impl Text {
    fn new(chars: Vec<char>) -> Self {
        let mut lines = Vec::with_capacity(chars.len());
        let mut line = 1;
        for c in &chars {
            lines.push(line);
            if *c == '\n' {
                line += 1;
            }
        }

        Self { chars, lines }
    }

    /// Returns the positions of a character. This is quick even in a program without optimisations.
    fn positions(&self, wanted: char) -> impl Iterator<Item = usize> {
        let all = self.chars.iter().enumerate();
        all.filter_map(move |(at, c)| (*c == wanted).then_some(at))
    }

    /// Returns the last character of the item at `from`: the closing brace of the first `{`, or a
    /// `;` before that, outside of parentheses and brackets.
    fn end_of_item(&self, from: usize) -> Option<usize> {
        let mut nested = 0_usize;
        for (at, c) in self.chars.iter().enumerate().skip(from) {
            match c {
                '(' | '[' => nested += 1,
                ')' | ']' => nested = nested.saturating_sub(1),
                ';' if nested == 0 => return Some(at),
                '{' if nested == 0 => return self.closing_brace(at),
                _ => {}
            }
        }
        None
    }

    fn closing_brace(&self, open: usize) -> Option<usize> {
        let mut depth = 0_usize;
        for (at, c) in self.chars.iter().enumerate().skip(open) {
            match c {
                '{' => depth += 1,
                '}' if depth == 1 => return Some(at),
                '}' => depth -= 1,
                _ => {}
            }
        }
        None
    }

    /// Returns the lines of every item that has an attribute which starts like this.
    fn items_with(&self, attribute: &str) -> Vec<RangeInclusive<usize>> {
        let attribute: Vec<char> = attribute.chars().collect();
        let mut items = Vec::new();
        for at in self.positions('#') {
            if self.chars[at..].starts_with(&attribute) {
                let end = self.end_of_item(at + attribute.len()).unwrap_or(self.chars.len() - 1);
                items.push(self.lines[at]..=self.lines[end]);
            }
        }
        items
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_item_ends_at_its_own_brace() {
        let outline = Outline::of("#[cfg(test)]\nfn a(x: [u8; 3]) {\n  '}' // }\n}\nfn b() {}\n");
        assert!(outline.is_test(4) && !outline.is_test(5));
    }

    #[test]
    fn test_items_are_known() {
        let outline = Outline::of("fn a() {}\n#[cfg(test)]\nmod tests {\n  x\n}\nfn b() {}\n");
        let tests: Vec<_> = (1..=6).filter(|line| outline.is_test(*line)).collect();
        assert_eq!(tests, [2, 3, 4, 5]);
        assert!(Outline::of("#[cfg(test)]\nmod tests;\nx\n").is_test(2));
        assert!(!Outline::of("#[cfg(test)]\nmod tests;\nx\n").is_test(3));
    }
}
