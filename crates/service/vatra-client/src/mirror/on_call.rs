//! Who is on call, as a mirror of contacts keeps it. All times are those of the node's clock.

use std::collections::BTreeSet;
use std::ops::Range;

use serde::{Deserialize, Serialize};
use vatra_api_types::OnCall;
use vatra_api_types::routes::ReadOnCall;
use vatra_protocol::{MemberCode, RecordId, WallMs};
use vatra_schema::contact_elements::Shift;

use crate::{Client, Error};

/// Maximum age of the list. It also depends on contacts that the mirror's filter hides, and on the state of the mesh.
const REFRESH_INTERVAL_MS: u64 = 60_000;

/// Who was on call at each member at one time.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct OnCallSnapshot {
    /// The time at which the list was read, by the node's clock.
    pub at: WallMs,
    /// The response of `GET /api/v1/on-call`.
    pub items: Vec<OnCall>,
}

/// The list, and when it must be read again.
#[derive(Debug, Default)]
pub(super) struct OnCallCopy {
    pub(super) snapshot: Option<OnCallSnapshot>,
    pub(super) has_contact_changed: bool,
    /// The members whose call lists have details of a contact that was removed.
    withdrawn: BTreeSet<MemberCode>,
    /// The period in which the list needs no refresh unless a contact changes.
    period: Option<Range<WallMs>>,
}

impl OnCallCopy {
    /// Returns whether the list may have changed by `now`.
    pub(super) fn is_due(&self, now: WallMs, is_replaying: bool) -> bool {
        let is_current = self.period.as_ref().is_some_and(|it| it.contains(&now));

        // Each request is costly for the node, so the changes of a replay cause only one.
        !is_current || !self.withdrawn.is_empty() || (self.has_contact_changed && !is_replaying)
    }

    /// Reads the list from `node`. After a transient failure, it stays due.
    pub(super) async fn refresh(
        &mut self,
        node: &Client,
        now: WallMs,
        shifts: Vec<&Shift>,
    ) -> Result<(), Error> {
        self.snapshot = match node.send(ReadOnCall {}).await {
            Ok(list) => Some(OnCallSnapshot {
                at: now,
                items: list.items,
            }),
            Err(error) if error.status() == Some(403) => {
                if self.period.is_none() {
                    tracing::warn!(%error, "this token may not read who is on call");
                }
                None
            }
            Err(error) if error.is_transient() => {
                tracing::warn!(%error, "failed to read who is on call");
                self.period = None;

                // The details of an erased contact must not wait for the node.
                let withdrawn = std::mem::take(&mut self.withdrawn);
                if let Some(snapshot) = &mut self.snapshot {
                    snapshot.items.retain(|it| !withdrawn.contains(&it.member));
                }
                return Ok(());
            }
            Err(error) => return Err(error),
        };

        let mut changes = Vec::from_iter(shifts.iter().map(|shift| shift.from));
        for member in self.snapshot.iter().flat_map(|it| &it.items) {
            changes.extend(member.people.iter().map(|person| person.until));
            changes.extend(member.gap.and_then(|gap| gap.to));
        }
        changes.retain(|at| *at > now);
        let latest = now.plus(REFRESH_INTERVAL_MS);

        self.period = Some(now..changes.into_iter().fold(latest, WallMs::min));
        self.has_contact_changed = false;
        self.withdrawn.clear();
        Ok(())
    }

    /// Notes the call lists that have details of `contact`, which was removed.
    pub(super) fn withdraw(&mut self, contact: RecordId) {
        for list in self.snapshot.iter().flat_map(|it| &it.items) {
            let has_contact = list.contact == Some(contact)
                || list.people.iter().any(|it| it.contact == contact)
                || list.fallbacks.iter().any(|it| it.contact == contact);
            if has_contact {
                self.withdrawn.insert(list.member);
            }
        }
    }
}
