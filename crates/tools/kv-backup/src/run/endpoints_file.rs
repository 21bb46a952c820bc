//! Keeps the addresses in a directory of credentials current.
//!
//! An archiver follows the members while it runs. Without this file, it could not restart after all
//! machines were replaced.

use std::io;
use std::net::SocketAddr;
use std::path::Path;

use durable_fs::AtomicWrite;
use log::{info, warn};

/// Follows a change of the members' client addresses from `before` to `members`.
pub(super) fn follow(file: &Path, before: &[String], members: &[String]) {
    if let Err(why) = rewrite(file, before, members) {
        warn!(
            "cannot update the members in {}: {why}; list {} there before the next restart",
            file.display(),
            members.join(", ")
        );
    }
}

fn rewrite(file: &Path, before: &[String], members: &[String]) -> io::Result<()> {
    let text = text_file::read(file)?;
    let listed: Vec<_> = text.trim().split(',').map(str::trim).collect();

    let updated = updated(&listed, before, members);
    if updated != listed {
        AtomicWrite::new(file, 0o600).owned_like_directory().write(updated.join(",") + "\n")?;
        info!("updated the members in {}", file.display());
    }
    Ok(())
}

/// Returns the URLs without former members, and with all current ones. The operator's other
/// addresses stay.
fn updated(listed: &[&str], before: &[String], members: &[String]) -> Vec<String> {
    let is_in = |addresses: &[String], url: &str| addresses.iter().any(|it| it == address_of(url));
    let mut urls: Vec<String> = listed.iter().map(|&url| url.into()).collect();

    // A list without any member probably names a load balancer, and the members may be unreachable.
    if !listed.iter().any(|url| is_in(before, url) || is_in(members, url)) {
        return urls;
    }

    let is_new = |member: &&String| !listed.iter().any(|url| address_of(url) == *member);
    let added = members.iter().filter(is_new).filter(|it| !is_wildcard(it));
    urls.extend(added.map(|member| format!("https://{member}")));

    let current = urls.iter().filter(|url| is_in(members, url) || !is_in(before, url));
    let current: Vec<_> = current.cloned().collect();
    if current.is_empty() { urls } else { current }
}

fn address_of(url: &str) -> &str {
    url.strip_prefix("https://").unwrap_or(url)
}

fn is_wildcard(address: &str) -> bool {
    address.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_unspecified())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(listed: &str, before: &str, members: &str) -> String {
        let addresses = |text: &str| text.split(',').map(String::from).collect::<Vec<_>>();
        let listed: Vec<_> = listed.split(',').collect();
        updated(&listed, &addresses(before), &addresses(members)).join(",")
    }

    #[test]
    fn members_come_and_go_and_other_addresses_stay() {
        assert_eq!(after("https://a:1", "a:1", "a:1,b:1"), "https://a:1,https://b:1");
        assert_eq!(after("own:1,https://a:1", "a:1", "b:1"), "own:1,https://b:1");
        assert_eq!(after("https://balancer:1", "a:1", "b:1"), "https://balancer:1");
        assert_eq!(after("https://a:1", "a:1", "0.0.0.0:1"), "https://a:1");
    }
}
