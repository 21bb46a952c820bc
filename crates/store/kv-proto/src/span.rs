//! The keys that a request selects: a key and a range end, with etcd's semantics.

use std::ops::Bound;

use crate::error::RpcError;

/// The range end that means "to the end of the key space".
pub const TO_THE_END: &[u8] = b"\0";

/// The keys that a `key` and a `range_end` select together.
///
/// Invariant: the end of [`Between`](Span::Between) is never below the start, because
/// `BTreeMap::range` panics on such [`bounds`](Span::bounds).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Span<'a> {
    /// This key only.
    One(&'a [u8]),
    /// All keys from the first one up to the second one, exclusive.
    Between(&'a [u8], &'a [u8]),
    /// All keys from this one to the end of the key space.
    From(&'a [u8]),
}

impl<'a> Span<'a> {
    /// Parses a key and a range end. An empty `range_end` selects one key, and `\0` extends to the
    /// end of the key space. A `range_end` at or below `key` is valid and selects nothing.
    ///
    /// # Errors
    ///
    /// [`RpcError::EmptyKey`] if `key` is empty. To select every key, start at `\0`, the smallest
    /// key.
    pub fn parse(key: &'a [u8], range_end: &'a [u8]) -> Result<Self, RpcError> {
        match (key, range_end) {
            ([], _) => Err(RpcError::EmptyKey),
            (key, []) => Ok(Self::One(key)),
            (key, TO_THE_END) => Ok(Self::From(key)),
            (key, end) => Ok(Self::Between(key, end.max(key))),
        }
    }

    /// Returns the keys as bounds for an ordered map.
    pub fn bounds(self) -> (Bound<&'a [u8]>, Bound<&'a [u8]>) {
        match self {
            Self::One(key) => (Bound::Included(key), Bound::Included(key)),
            Self::Between(start, end) => (Bound::Included(start), Bound::Excluded(end)),
            Self::From(start) => (Bound::Included(start), Bound::Unbounded),
        }
    }

    /// Returns whether the span contains `key`.
    pub fn contains(self, key: &[u8]) -> bool {
        match self {
            Self::One(one) => key == one,
            Self::Between(start, end) => start <= key && key < end,
            Self::From(start) => start <= key,
        }
    }
}

/// Returns the range end for a prefix: the smallest key above all keys with that prefix. If the
/// prefix is empty or all `0xff`, the range extends to the end of the key space.
pub fn prefix_end(prefix: &[u8]) -> Vec<u8> {
    let Some(last) = prefix.iter().rposition(|byte| *byte < u8::MAX) else {
        return TO_THE_END.to_vec();
    };
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    end
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_ends_before_the_next_key_that_does_not_begin_with_it() {
        assert_eq!(prefix_end(b"a"), b"b");
        assert_eq!(prefix_end(b"a\xff"), b"b");
        assert_eq!(prefix_end(b"a\xfe\xff\xff"), b"a\xff");
        assert_eq!(prefix_end(b"\xff\xff"), b"\0");
        assert_eq!(prefix_end(b""), b"\0");
    }

    #[test]
    fn a_key_and_a_range_end_are_parsed_as_etcd_means_them() {
        assert_eq!(Span::parse(b"a", b""), Ok(Span::One(b"a")));
        assert_eq!(Span::parse(b"a", b"c"), Ok(Span::Between(b"a", b"c")));
        assert_eq!(Span::parse(b"a", b"\0"), Ok(Span::From(b"a")));
        assert_eq!(Span::parse(b"\0", b"\0"), Ok(Span::From(b"\0")));
        assert_eq!(Span::parse(b"", b"\0"), Err(RpcError::EmptyKey));
    }

    #[test]
    fn a_range_that_ends_before_it_starts_is_empty_and_safe_for_a_map() {
        let span = Span::parse(b"c", b"a").expect("a key is there");
        assert!(!span.contains(b"b") && !span.contains(b"c"));
        let set = std::collections::BTreeSet::from([b"b".to_vec()]);
        assert_eq!(set.range::<[u8], _>(span.bounds()).count(), 0);
    }
}
