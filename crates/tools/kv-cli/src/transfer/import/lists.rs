//! Recognises the keys of a list in both notations: `allow/0`, and Spring's `allow[0]`.

/// Returns the name of a list, given what the keys of its items start with.
pub(super) fn name<'a>(path: &'a [u8], separator: &str) -> &'a [u8] {
    path.strip_suffix(separator.as_bytes()).or_else(|| path.strip_suffix(b"[")).unwrap_or(path)
}

/// Returns the name of each list around a key, and what follows the item's number. The outermost
/// list comes first.
pub(super) fn around<'a>(
    key: &'a [u8],
    separator: &'a str,
) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
    let separator = separator.as_bytes();

    (1..key.len()).filter_map(move |length| {
        let (name, below) = key.split_at(length);
        let item = below.strip_prefix(separator).or_else(|| below.strip_prefix(b"["))?;
        let digits = item.iter().take_while(|byte| byte.is_ascii_digit()).count();

        let rest = &item[digits..];
        let is_whole = rest.is_empty() || rest.starts_with(separator) || rest.starts_with(b"]");
        (digits > 0 && is_whole).then_some((name, rest))
    })
}
