//! Updates and revocations of STIX indicators, which apply to every alert that holds the indicator's ID.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use vatra_api_types::ServiceError;
use vatra_formats::identity::{is_loose, is_stix_indicator, item_of};
use vatra_formats::import::handling::is_permission;
use vatra_protocol::WallMs;
use vatra_schema::alert_elements::Indicator;
use vatra_schema::draft::AlertDraft;
use vatra_schema::enums::Handling;
use vatra_schema::view::AlertView;

use super::{Doubt, INDICATOR_RESTRICTED, Plan, Planner, Step, amendment, erased_error};

/// The fields of an amendment that replaces some indicators. Several such amendments can be combined.
pub(in crate::import) const INDICATORS: &[&str] = &["indicators"];

impl Planner<'_> {
    /// Plans the updates of the other alerts that hold indicators of `draft`, and removes the loose indicators that need
    /// no further alert. Returns whether the draft must still be published.
    pub(super) fn plan_indicators(
        &self,
        id: &str,
        draft: &mut AlertDraft,
        plan: &mut Plan,
    ) -> Result<bool, ServiceError> {
        // The caller has decided about the item itself.
        let count = draft.indicators.len();
        draft
            .indicators
            .retain(|indicator| indicator.iid == id || !self.erased.contains(&indicator.iid));
        if draft.indicators.len() < count {
            if draft.indicators.is_empty() && is_loose(id) {
                return Err(erased_error());
            }
            plan.omission = Some(format!(
                "{} erased indicator(s) left out",
                count - draft.indicators.len()
            ));
        }

        // A polled document has the current version of all its items, and those that it lacks are withdrawn.
        if self.provenance.document.is_some() {
            return Ok(true);
        }

        let (same, others): (Vec<_>, Vec<_>) = self
            .own_holders()
            .partition(|alert| item_of(alert) == Some(id));
        let mut held_elsewhere = BTreeSet::new();
        for alert in others {
            let is_active = !alert.status.is_terminal();
            if is_active {
                self.plan_updates(draft, alert, plan);
            }

            let stands_for_them = is_active || item_of(alert).is_some_and(is_loose);
            // An alert that has ended keeps its indicators from returning, whatever their handling.
            let is_covered =
                |rule: &Handling| is_permission(*rule) || alert.handling.contains(rule);
            let keeps_handling = !is_active || draft.handling.iter().all(is_covered);
            if stands_for_them
                && keeps_handling
                && self.is_for_audience(alert)
                && self.may_disclose(draft, alert)
            {
                held_elsewhere.extend(by_id(alert).into_keys());
            }
        }

        for alert in same.iter().filter(|alert| self.is_for_audience(alert)) {
            let stored = by_id(alert);
            held_elsewhere.retain(|id| !stored.contains_key(id));
            for indicator in &mut draft.indicators {
                // A new version of a report can repeat an indicator that has been revoked since.
                if let Some(stored) = stored.get(indicator.iid.as_str())
                    && stored.modified > indicator.modified
                {
                    indicator.clone_from(stored);
                }
            }
        }

        if !is_loose(id) || held_elsewhere.is_empty() {
            return Ok(true);
        }

        draft
            .indicators
            .retain(|indicator| !held_elsewhere.contains(indicator.iid.as_str()));
        Ok(!draft.indicators.is_empty() || !same.is_empty())
    }

    /// Plans to replace those indicators of `alert` of which `draft` has a later version, or which it forbids to block.
    fn plan_updates(&self, draft: &AlertDraft, alert: &Arc<AlertView>, plan: &mut Plan) {
        let updated = later_indicators(draft, alert);
        if updated.is_empty() {
            return;
        }

        if self.may_disclose(draft, alert) {
            plan.steps.push(replacement(alert, updated));
            return;
        }

        // Like a revocation, the end of an indicator reaches every readdressed copy.
        if self.origins.contains_key(&alert.id) {
            plan.steps.extend(shortening(alert, &updated));
            if are_only_shortened(alert, &updated) {
                return;
            }
        }

        plan.doubts.push(Doubt {
            alert: alert.clone(),
            reason: INDICATOR_RESTRICTED,
        });
    }
}

/// Returns the indicators of `draft` that are later than those of `alert`, or that it newly forbids to block.
pub(super) fn later_indicators(draft: &AlertDraft, alert: &AlertView) -> Vec<Indicator> {
    let stored = by_id(alert);
    let forbids_blocking = |rules: &[Handling]| rules.iter().any(Handling::forbids_blocking);
    let adds_ban = forbids_blocking(&draft.handling) && !forbids_blocking(&alert.handling);

    let mut updated = Vec::new();
    for new in &draft.indicators {
        let Some(old) = stored.get(new.iid.as_str()) else {
            continue;
        };

        // The handling of the draft does not reach the other alert, so the indicator itself must carry the ban.
        let is_context = adds_ban || new.to_ids == Some(false);
        let is_banned = is_context && new.modified == old.modified && !alert.is_context(old);
        if new.modified > old.modified || is_banned {
            let to_ids = if adds_ban { Some(false) } else { new.to_ids };
            updated.push(Indicator {
                to_ids,
                ..new.clone()
            });
        }
    }

    updated
}

/// Returns the step that gives `alert` only the earlier ends and the bans among the `later` versions of its indicators.
pub(super) fn shortening(alert: &Arc<AlertView>, later: &[Indicator]) -> Option<Step> {
    let stored = by_id(alert);
    let shortened = |new: &Indicator| shortened(stored.get(new.iid.as_str())?, new);
    let ended = Vec::from_iter(later.iter().filter_map(shortened));
    (!ended.is_empty()).then(|| replacement(alert, ended))
}

/// Returns whether the [`shortening`] leaves out nothing of the `later` versions of the indicators of `alert`.
pub(super) fn are_only_shortened(alert: &AlertView, later: &[Indicator]) -> bool {
    let stored = by_id(alert);
    later.iter().all(|new| {
        stored.get(new.iid.as_str()).is_none_or(|&old| {
            let taken = Indicator {
                modified: new.modified,
                ..shortened(old, new).unwrap_or_else(|| old.clone())
            };
            taken == *new
        })
    })
}

/// Returns `old` with the earlier end or the ban on blocking of `new`, and nothing else of it, if `new` has either.
fn shortened(old: &Indicator, new: &Indicator) -> Option<Indicator> {
    // A source that corrects a value no longer stands by the old one.
    let is_replaced = (&new.value, &new.pattern) != (&old.value, &old.pattern);
    let is_banned = is_replaced || new.to_ids == Some(false);

    let shortened = Indicator {
        valid_until: old.valid_until.into_iter().chain(new.valid_until).min(),
        to_ids: if is_banned { Some(false) } else { old.to_ids },
        ..old.clone()
    };

    (shortened != *old).then_some(Indicator {
        modified: new.modified,
        ..shortened
    })
}

/// Returns the step that revokes the indicator `id` of `alert` as of `at`, unless that changes nothing.
///
/// The indicator stays in the alert with the time of its revocation, so that an older version cannot return.
pub(super) fn revocation(alert: &Arc<AlertView>, id: &str, at: Option<WallMs>) -> Option<Step> {
    let stored = alert
        .indicators
        .iter()
        .find(|indicator| indicator.iid == id)?;
    let revoked = Indicator {
        to_ids: Some(false),
        modified: at.or(stored.modified),
        ..stored.clone()
    };
    if revoked == *stored || revoked.modified < stored.modified {
        return None;
    }

    Some(replacement(alert, vec![revoked]))
}

fn replacement(alert: &Arc<AlertView>, indicators: Vec<Indicator>) -> Step {
    let mut draft = amendment(alert);
    let mut fields = INDICATORS;
    match &indicators[..] {
        // The alert of a single indicator expires with it.
        [only] if item_of(alert) == Some(&only.iid) => {
            draft.expires = only.valid_until;
            draft.source_modified = only.modified.max(draft.source_modified);
            fields = &["indicators", "expires"];
        }
        _ => draft.source_partial = true,
    }

    draft.indicators = indicators;
    Step::Amend {
        alert: alert.clone(),
        draft,
        fields,
    }
}

fn by_id(alert: &AlertView) -> BTreeMap<&str, &Indicator> {
    let from_stix = alert
        .indicators
        .iter()
        .filter(|indicator| is_stix_indicator(&indicator.iid));
    from_stix
        .map(|indicator| (indicator.iid.as_str(), indicator))
        .collect()
}
