//! Merging of a charter that an operator submits into the one that a node holds.
//!
//! A merge with a peer's copy skips what it cannot use. An operator must instead be told that a statement has no effect.

use vatra_protocol::charter::{Charter, CharterError};

/// Returns `held` with the epochs and statements of `update`.
///
/// # Errors
/// Fails if the epochs of the two conflict, or if a revocation in `update` would not take effect, because its root key
/// has been replaced or its member has reached the limit.
pub fn merge(held: &Charter, update: &Charter) -> Result<Charter, CharterError> {
    let outcome = held.merged(&update.encode())?;
    if let Some(epoch) = outcome.diverged {
        return Err(CharterError::Diverged { epoch });
    }

    // Adding a revocation again yields the reason for which the merge has skipped it.
    let mut merged = outcome.charter.unwrap_or_else(|| held.clone());
    for own in update.own_revocations() {
        merged.revoke(own.clone())?;
    }

    Ok(merged)
}

/// Returns whether `held` already contains everything in `update`.
#[must_use]
pub fn contains(held: &Charter, update: &Charter) -> bool {
    merge(held, update).is_ok_and(|merged| merged.state_hash() == held.state_hash())
}
