//! The parts of a prefix that the user may read.

use kv_client::kv_proto::auth::{Permission, Right};
use kv_client::kv_proto::{ExitCode, Range, Span};
use kv_client::{Client, Error, Kv};

use crate::failure::Failure;

/// Returns the whole prefix if the user may read it, and otherwise the parts that the user's
/// permissions cover. Those may overlap. Fails if there are none.
pub(super) fn parts(kv: &Kv, prefix: &[u8]) -> Result<Vec<Range>, Failure> {
    let whole = Range::prefix(prefix);
    let mut probe = whole.clone();
    probe.options.count_only = true;
    let denial = match kv.range(&probe) {
        Ok(_) => return Ok(vec![whole]),
        Err(error) if error.exit_code() == ExitCode::NotPermitted => error,
        Err(error) => return Err(error.into()),
    };

    let permissions = kv.with(own_permissions).unwrap_or_default();
    let parts: Vec<_> = permissions
        .into_iter()
        .filter(|permission| permission.right != Right::Write)
        .filter_map(|permission| intersection(&whole, permission))
        .collect();
    if parts.is_empty() { Err(denial.into()) } else { Ok(parts) }
}

fn own_permissions(client: &mut Client) -> Result<Vec<Permission>, Error> {
    let user = client.auth_status()?.user.unwrap_or_default();

    let mut all = Vec::new();
    for role in client.roles_of(&user)? {
        all.extend(client.permissions_of(&role)?);
    }
    Ok(all)
}

/// Returns the keys of `whole` that a permission covers, if there are any.
fn intersection(whole: &Range, Permission { key, range_end, .. }: Permission) -> Option<Range> {
    let outer = Span::parse(&whole.key, &whole.range_end).ok()?;
    let inner = Span::parse(&key, &range_end).ok()?;

    let start = key.as_slice().max(&whole.key);
    let end = match (inner, outer) {
        (Span::One(_), _) => &[],
        (Span::Between(_, end), Span::Between(_, limit)) => end.min(limit),
        (Span::Between(_, end), _) => end,
        (Span::From(_), _) => &whole.range_end,
    };

    let overlaps = inner.contains(start) && outer.contains(start);
    overlaps.then(|| Range::new(start.into(), end.into()))
}
