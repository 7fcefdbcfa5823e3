//! The version of a long list of indicators, by which an index avoids reading the list again after a comment.

use vatra_projection::listing::{ListRow, Listing};
use vatra_protocol::{Position, WallMs};
use vatra_schema::view::AlertView;
use vatra_store::{ReadError, Snapshot};
use xxhash_rust::xxh3::Xxh3Default;

/// The latest event of an alert that is not a response.
#[derive(Clone, Copy)]
pub struct LatestRevision {
    position: Position,
    /// A retraction can use a position again, but has a new date.
    added: WallMs,
}

impl LatestRevision {
    /// Returns the latest revision of the alert of `row`.
    #[must_use]
    pub fn of(listing: &Listing, row: &ListRow) -> LatestRevision {
        let latest = listing.revisions(row).and_then(|all| all.last().copied());
        let latest = latest.unwrap_or_else(|| row.as_revision());
        LatestRevision {
            position: latest.position,
            added: latest.added,
        }
    }
}

/// Returns a hash that changes with everything in `alert`, except for responses other than sightings. Returns `None` if the
/// alert has no parts. Does not read their content.
///
/// `revision` must have been read before `snapshot` was taken, and `alert` from that snapshot.
///
/// # Errors
/// Fails if the store cannot be read.
pub fn list_version(
    snapshot: &Snapshot,
    alert: &AlertView,
    revision: LatestRevision,
) -> Result<Option<u64>, ReadError> {
    if alert.parts.is_empty() {
        return Ok(None);
    }

    let mut hash = Xxh3Default::new();
    hash.update(&revision.position.0.to_le_bytes());
    hash.update(&revision.added.0.to_le_bytes());

    // A part that is stored together with a response causes no revision.
    for part in alert.active_parts() {
        let latest = snapshot.id(part.id)?.map_or(0, |row| row.latest.0);
        hash.update(&latest.to_le_bytes());
    }

    for (member, response) in &alert.responses {
        for sighting in response.current_sightings() {
            hash.update(serde_json::json!([member, sighting]).to_string().as_bytes());
        }
    }

    Ok(Some(hash.digest()))
}
