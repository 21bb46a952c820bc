//! Hides the password of a URL, for messages that quote an address.

/// Replaces the password in `USER:PASSWORD@HOST` with `***`.
///
/// The text may be invalid, and a password may contain any character. So everything between the
/// first colon outside a scheme and the last `@` is hidden, even if that spans several addresses.
///
/// ```
/// assert_eq!(addresses::hide_password("http://ann:p@/,s@a:1"), "http://ann:***@a:1");
/// assert_eq!(addresses::hide_password("unix:///run/kv@1"), "unix:///run/kv@1");
/// ```
pub fn hide_password(text: &str) -> String {
    let Some((login, host)) = text.rsplit_once('@') else { return text.to_owned() };

    let mut colons = login.match_indices(':').map(|(at, _)| at);
    match colons.find(|at| !login[*at..].starts_with("://")) {
        Some(at) => format!("{}:***@{host}", &login[..at]),
        None => text.to_owned(),
    }
}
