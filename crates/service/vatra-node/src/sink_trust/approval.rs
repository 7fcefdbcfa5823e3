//! What to tell an operator about a sink or source that waits for an administrator's approval.

use super::{RESTORED, ROLLED_BACK};

/// Returns the remedy for the sink `name`, which is on hold for `reason`.
pub(crate) fn sink_remedy(name: &str, reason: &str) -> String {
    if is_from_old_state(reason) {
        return format!(
            "resume it as an administrator with `vatra sink resume {name}`; if you had removed it, run `vatra sink remove {name}`"
        );
    }

    // A thief may have changed the secret path of a receiver that looks familiar, so resuming comes last.
    format!(
        "after a theft, add it again with `vatra sink add --replace`, because its path may have changed; if you do not \
         recognise it, run `vatra sink remove {name}`; otherwise approve it as an administrator with `vatra sink resume {name}`"
    )
}

/// Returns the remedy for the source `name`, which is on hold for `reason`.
pub(crate) fn source_remedy(name: &str, reason: &str) -> String {
    if is_from_old_state(reason) {
        return format!(
            "approve it with `vatra source run {name} --approve`; if you had removed it, run `vatra source remove {name}`"
        );
    }

    format!(
        "after a theft, add it again with `vatra source add --replace`; otherwise run `vatra source remove {name}`, or \
         approve it with `vatra source run {name} --approve`"
    )
}

/// Returns whether the cause of a hold is a restore or a rollback. Every other cause is a revocation.
fn is_from_old_state(reason: &str) -> bool {
    [RESTORED, ROLLED_BACK].contains(&reason)
}
