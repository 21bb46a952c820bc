//! The revisions to revert, in the notation of `kv-cli undo --revision`.

use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;

use kv_proto::Revision;
use units::whole;

/// The revisions to revert.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Revisions {
    /// `7`: a rollback of this revision and all later ones.
    From(Revision),
    /// `7-9,12-12`: an undo of only these revisions.
    Only(Spans),
}

/// Inclusive ranges of revisions, in ascending order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Spans(Vec<(Revision, Revision)>);

impl Revisions {
    pub fn first(&self) -> Revision {
        match self {
            Self::From(first) => *first,
            Self::Only(spans) => spans.bounds().unwrap_or_default().0,
        }
    }

    /// Returns the last revision before the reverted ones.
    pub fn before(&self) -> Revision {
        Revision::new(self.first().get().saturating_sub(1))
    }

    pub fn last(&self) -> Revision {
        match self {
            Self::From(_) => Revision::new(u64::MAX),
            Self::Only(spans) => spans.bounds().unwrap_or_default().1,
        }
    }

    pub fn contains(&self, revision: Revision) -> bool {
        match self {
            Self::From(first) => *first <= revision,
            Self::Only(spans) => spans.contains(revision),
        }
    }
}

impl Spans {
    /// Appends a revision, which must not be lower than the last one.
    pub fn push(&mut self, revision: Revision) {
        match self.0.last_mut() {
            Some((_, last)) if last.next() >= revision => *last = revision,
            _ => self.0.push((revision, revision)),
        }
    }

    pub fn contains(&self, revision: Revision) -> bool {
        let at = self.0.partition_point(|(_, last)| *last < revision);
        self.0.get(at).is_some_and(|(first, _)| *first <= revision)
    }

    /// Returns the first and the last revision.
    pub fn bounds(&self) -> Option<(Revision, Revision)> {
        Some((self.0.first()?.0, self.0.last()?.1))
    }

    /// Divides the spans into parts of at most `size` ranges.
    pub fn chunks(&self, size: usize) -> impl DoubleEndedIterator<Item = Self> {
        self.0.chunks(size).map(|it| Self(it.into()))
    }
}

impl From<RangeInclusive<Revision>> for Spans {
    fn from(range: RangeInclusive<Revision>) -> Self {
        if range.is_empty() { Self::default() } else { Self(vec![range.into_inner()]) }
    }
}

impl FromIterator<Revision> for Spans {
    fn from_iter<T: IntoIterator<Item = Revision>>(ascending: T) -> Self {
        let mut spans = Self::default();
        for revision in ascending {
            spans.push(revision);
        }
        spans
    }
}

impl FromStr for Revisions {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        // Revision 1 is the empty store.
        let revision = |text: &str| whole(2..=u64::MAX)(text).map(Revision::new);
        if text.starts_with('-') || !text.contains(['-', ',']) {
            return revision(text).map(Self::From);
        }

        let mut spans: Vec<(Revision, Revision)> = Vec::new();
        for part in text.split(',') {
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            let first = revision(first)?;
            let last = revision(last)?;
            if first > last || spans.last().is_some_and(|(_, before)| *before >= first) {
                return Err("expected revisions in ascending order, such as 7-9,12-15".into());
            }
            spans.push((first, last));
        }
        Ok(Self::Only(Spans(spans)))
    }
}

impl fmt::Display for Revisions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::From(first) => first.fmt(f),
            Self::Only(spans) => spans.fmt(f),
        }
    }
}

impl fmt::Display for Spans {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let spans: Vec<_> = self.0.iter().map(|(first, last)| format!("{first}-{last}")).collect();
        f.write_str(&spans.join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revisions_are_read_as_they_are_written() {
        let mut spans = Spans::default();
        for revision in [7, 8, 9, 12] {
            spans.push(Revision::new(revision));
        }

        let contained: Vec<_> = (0..20).filter(|it| spans.contains(Revision::new(*it))).collect();
        assert_eq!(contained, [7, 8, 9, 12]);

        for text in [&*spans.to_string(), "7-9,12"] {
            assert_eq!(text.parse(), Ok(Revisions::Only(spans.clone())));
        }
        assert_eq!("7".parse(), Ok(Revisions::From(Revision::new(7))));

        for wrong in ["", "1", "-7", "7-", "9-7", "7-9,9", "7,,9", "7-8-9"] {
            assert!(wrong.parse::<Revisions>().is_err(), "{wrong}");
        }
    }
}
