//! The mark with which the signers of a revocation state that nobody else has had the key.
//!
//! The node's siblings then take over its sinks and sources instead of pausing them. The mark ends the name in the
//! revocation, so it is signed, and reaches them however the revocation does.

use vatra_protocol::charter::{Charter, Revocation};
use vatra_protocol::{MemberCode, NodeKey};

/// End of the name in the revocation of a retired key.
const MARK: &str = ", retired";

/// Marks the key of `revocation` as retired.
pub fn mark(revocation: &mut Revocation) {
    revocation.name.push_str(MARK);
}

/// Returns whether `revocation` has the mark.
#[must_use]
pub fn is_marked(revocation: &Revocation) -> bool {
    revocation.name.ends_with(MARK)
}

/// Returns the name in `revocation` without the mark.
#[must_use]
pub fn node_name(revocation: &Revocation) -> &str {
    revocation
        .name
        .strip_suffix(MARK)
        .unwrap_or(&revocation.name)
}

/// Returns whether `charter` revokes this key of `member`, and none of its revocations leaves open that it was stolen.
#[must_use]
pub fn is_retired(charter: &Charter, member: MemberCode, key: NodeKey) -> bool {
    // The merged list has one name for each key, which could hide the member's own report of a theft.
    let own = charter
        .own_revocations()
        .iter()
        .filter(|own| own.member == member);
    let merged = charter.revocations();
    let mut revocations = merged
        .iter()
        .filter(|it| it.only_of.is_none_or(|only| only == member))
        .chain(own.map(|own| &own.revocation))
        .filter(|it| it.key == key);

    charter.is_revoked(member, &key) && revocations.all(is_marked)
}
