//! Results of all writes, and their comparison with the store.
//!
//! Every key is written once, with a unique value. The result of a write therefore determines what
//! may be read later:
//! 1. *acknowledged*: the key exists with its value.
//! 2. *not applied*: the key does not exist.
//! 3. *unknown*: the key exists with its value, or does not exist.
//! 4. No other key exists.

use std::fmt;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WriteResult {
    Acknowledged,
    /// The write was not applied, and never will be.
    NotApplied,
    /// The write may be applied now, later, or never.
    Unknown,
}

/// The results of all writes of one writer, in order.
#[derive(Clone, Debug)]
pub(super) struct Ledger {
    writer: usize,
    results: Vec<WriteResult>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Tally {
    pub(super) acknowledged: usize,
    pub(super) not_applied: usize,
    pub(super) unknown: usize,
}

impl Ledger {
    pub(super) fn new(writer: usize) -> Self {
        Self { writer, results: Vec::new() }
    }

    /// Returns the prefix of all keys of this writer.
    pub(super) fn prefix(&self) -> String {
        format!("torture/{}/", self.writer)
    }

    /// Returns the key and the value of the next write.
    pub(super) fn next_write(&self) -> (String, String) {
        let number = self.results.len();
        (self.key(number), self.value(number))
    }

    /// Records the result of the write from [`next_write`](Self::next_write).
    pub(super) fn record(&mut self, result: WriteResult) {
        self.results.push(result);
    }

    /// Adds the writes of this writer to `tally`.
    pub(super) fn count(&self, tally: &mut Tally) {
        for result in &self.results {
            match result {
                WriteResult::Acknowledged => tally.acknowledged += 1,
                WriteResult::NotApplied => tally.not_applied += 1,
                WriteResult::Unknown => tally.unknown += 1,
            }
        }
    }

    /// Compares the ledger with all keys under [`prefix`](Self::prefix), and returns the
    /// violations.
    pub(super) fn judge<'a>(
        &self,
        found: impl Iterator<Item = (&'a [u8], &'a [u8])>,
    ) -> Vec<Violation> {
        let mut is_there = vec![false; self.results.len()];
        let mut violations = Vec::new();

        for (key, value) in found {
            let key = String::from_utf8_lossy(key).into_owned();
            let Some(number) = self.number_of(&key) else {
                violations.push(Violation::NeverWritten { key });
                continue;
            };

            is_there[number] = true;
            if value != self.value(number).as_bytes() {
                violations.push(Violation::Altered { key });
            }
        }

        for (number, (result, is_there)) in self.results.iter().zip(is_there).enumerate() {
            let key = || self.key(number);
            match (result, is_there) {
                (WriteResult::Acknowledged, false) => {
                    violations.push(Violation::Lost { key: key() });
                }
                (WriteResult::NotApplied, true) => {
                    violations.push(Violation::Applied { key: key() });
                }
                _ => {}
            }
        }
        violations
    }

    fn key(&self, number: usize) -> String {
        format!("{}{number:08}", self.prefix())
    }

    fn value(&self, number: usize) -> String {
        format!("value {number} of writer {}", self.writer)
    }

    /// Returns the number of the write that created this key, if there is one.
    fn number_of(&self, key: &str) -> Option<usize> {
        let number = key.strip_prefix(&self.prefix())?.parse().ok()?;
        (number < self.results.len() && self.key(number) == key).then_some(number)
    }
}

/// A difference between the ledger and the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Violation {
    Lost {
        key: String,
    },
    /// A key has another value than the written one.
    Altered {
        key: String,
    },
    /// A write was reported as "not applied", but its key exists.
    Applied {
        key: String,
    },
    NeverWritten {
        key: String,
    },
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lost { key } => write!(f, "{key} was acknowledged and is not there"),
            Self::Altered { key } => write!(f, "{key} holds another value than was written"),
            Self::Applied { key } => write!(f, "{key} was told \"not applied\" and is there"),
            Self::NeverWritten { key } => write!(f, "{key} is there and was never written"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ledger(results: &[WriteResult]) -> Ledger {
        let mut ledger = Ledger::new(7);
        for result in results {
            ledger.record(*result);
        }
        ledger
    }

    fn judge(ledger: &Ledger, found: &[(&str, &str)]) -> Vec<Violation> {
        let found = found.iter();
        ledger.judge(found.map(|(key, value)| (key.as_bytes(), value.as_bytes())))
    }

    const FIRST: &str = "torture/7/00000000";
    const VALUE: &str = "value 0 of writer 7";

    #[test]
    fn keys_and_values_follow_the_number_of_the_write() {
        assert_eq!(ledger(&[]).next_write(), (FIRST.into(), VALUE.into()));
        let (key, value) = ledger(&[WriteResult::Unknown; 3]).next_write();
        assert_eq!((key.as_str(), value.as_str()), ("torture/7/00000003", "value 3 of writer 7"));
    }

    #[test]
    fn an_acknowledged_write_must_be_there_with_its_value() {
        let ledger = ledger(&[WriteResult::Acknowledged]);
        assert_eq!(judge(&ledger, &[(FIRST, VALUE)]), []);
        let key = FIRST.to_owned();
        assert_eq!(judge(&ledger, &[]), [Violation::Lost { key: key.clone() }]);
        assert_eq!(judge(&ledger, &[(FIRST, "x")]), [Violation::Altered { key }]);
    }

    #[test]
    fn a_write_that_was_not_applied_must_not_be_there() {
        let ledger = ledger(&[WriteResult::NotApplied]);
        assert_eq!(judge(&ledger, &[]), []);
        let key = FIRST.to_owned();
        assert_eq!(judge(&ledger, &[(FIRST, VALUE)]), [Violation::Applied { key }]);
    }

    #[test]
    fn an_unknown_write_may_be_there_or_not_but_whole() {
        let ledger = ledger(&[WriteResult::Unknown]);
        assert_eq!(judge(&ledger, &[]), []);
        assert_eq!(judge(&ledger, &[(FIRST, VALUE)]), []);
        let key = FIRST.to_owned();
        assert_eq!(judge(&ledger, &[(FIRST, "")]), [Violation::Altered { key }]);
    }

    #[test]
    fn keys_out_of_nowhere_are_noticed() {
        let ledger = ledger(&[WriteResult::Unknown]);
        for key in ["torture/7/00000001", "torture/7/0", "torture/7/", "other"] {
            let expected = [Violation::NeverWritten { key: key.into() }];
            assert_eq!(judge(&ledger, &[(key, VALUE)]), expected);
        }
    }

    #[test]
    fn writes_are_counted_by_their_results() {
        let mut tally = Tally::default();
        ledger(&[WriteResult::Acknowledged, WriteResult::Unknown, WriteResult::Acknowledged])
            .count(&mut tally);
        ledger(&[WriteResult::NotApplied]).count(&mut tally);
        let expected = Tally { acknowledged: 2, not_applied: 1, unknown: 1 };
        assert_eq!(tally, expected);
    }
}
