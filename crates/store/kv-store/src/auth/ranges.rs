//! [`Ranges`]: the union of the key ranges of some permissions.

use kv_proto::Span;
use kv_proto::auth::Permission;

/// Ranges in key order, which neither overlap nor touch. So a span that is covered lies in one.
#[derive(Debug)]
pub(crate) struct Ranges(Vec<(Vec<u8>, End)>);

/// The exclusive end of a range. The order of the variants is that of the ends.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum End {
    Before(Vec<u8>),
    Unbounded,
}

impl<'a> FromIterator<&'a Permission> for Ranges {
    fn from_iter<T: IntoIterator<Item = &'a Permission>>(permissions: T) -> Self {
        let spans = permissions.into_iter().flat_map(|it| Span::parse(&it.key, &it.range_end));
        let mut all: Vec<_> = spans
            .map(|span| match span {
                // No key lies between a key and the same with a zero byte.
                Span::One(key) => (key.to_vec(), End::Before([key, b"\0"].concat())),
                Span::Between(start, end) => (start.to_vec(), End::Before(end.to_vec())),
                Span::From(start) => (start.to_vec(), End::Unbounded),
            })
            .collect();
        all.sort_unstable();

        // Each range starts a new one, extends the last one, or lies within the last one.
        let mut merged: Vec<(Vec<u8>, End)> = Vec::new();
        for (start, end) in all {
            match merged.last_mut() {
                Some((_, End::Unbounded)) => break,
                Some((_, End::Before(last))) if *last < start => merged.push((start, end)),
                Some((_, last)) if *last < end => *last = end,
                Some(_) => {}
                None => merged.push((start, end)),
            }
        }
        Self(merged)
    }
}

impl Ranges {
    /// Returns the parts of a span that are covered, in order.
    pub(crate) fn within<'a>(&'a self, span: Span<'a>) -> impl Iterator<Item = Span<'a>> {
        let (Span::One(first) | Span::Between(first, _) | Span::From(first)) = span;
        let passed =
            self.0.partition_point(|(_, end)| matches!(end, End::Before(it) if **it <= *first));

        self.0[passed..].iter().map_while(move |(start, end)| {
            let start = first.max(start);
            span.contains(start).then(|| match (span, end) {
                (Span::One(_), _) => span,
                (Span::Between(_, to), End::Before(end)) => Span::Between(start, to.min(end)),
                (Span::Between(_, to), End::Unbounded) => Span::Between(start, to),
                (Span::From(_), End::Before(end)) => Span::Between(start, end),
                (Span::From(_), End::Unbounded) => Span::From(start),
            })
        })
    }

    /// Returns whether every key of a set is covered. `first_from` returns the set's lowest key at
    /// or above its argument. Visits one key for each range, however many keys that range has.
    pub(super) fn cover_all<'k>(
        &self,
        mut first_from: impl FnMut(&[u8]) -> Option<&'k [u8]>,
    ) -> bool {
        let mut unchecked: &[u8] = b"";
        while let Some(key) = first_from(unchecked) {
            let before = self.0.partition_point(|(start, _)| **start <= *key);
            match self.0[..before].last() {
                Some((_, End::Unbounded)) => break,
                Some((_, End::Before(end))) if *key < **end => unchecked = end,
                _ => return false,
            }
        }
        true
    }

    /// Returns whether every key of the span is covered. An empty span counts as its first key.
    pub(super) fn cover(&self, span: Span<'_>) -> bool {
        let (Span::One(first) | Span::Between(first, _) | Span::From(first)) = span;
        let before = self.0.partition_point(|(start, _)| **start <= *first);
        match (self.0[..before].last(), span) {
            (Some((_, End::Unbounded)), _) => true,
            (Some((_, End::Before(end))), Span::One(_)) => *first < **end,
            (Some((_, End::Before(end))), Span::Between(_, to)) => *first < **end && *to <= **end,
            (None, _) | (_, Span::From(_)) => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use kv_proto::auth::Right;

    use super::*;

    #[test]
    fn a_set_of_keys_is_checked_with_one_lookup_for_each_range() {
        let ranges = Ranges::from_iter(&[b"a", b"c"].map(|it| Permission::prefix(Right::Read, it)));

        for (extra, expected) in [("c", (true, 3)), ("b", (false, 2)), ("d", (false, 3))] {
            let keys = (0..100).flat_map(|number| [format!("a{number}"), format!("c{number}")]);
            let keys: Vec<_> = keys.chain([extra.into()]).collect();

            let mut lookups = 0;
            let is_covered = ranges.cover_all(|start| {
                lookups += 1;
                keys.iter().map(String::as_bytes).filter(|key| *key >= start).min()
            });
            assert_eq!((is_covered, lookups), expected, "{extra}");
        }
    }
}
