//! Federation-wide views for the duty desk: alert delivery by member, mesh topology, and the duty report.

use std::collections::BTreeMap;
use std::sync::Arc;

use vatra_api::{Caller, DeskService, ListQuery, Page, ViewJson};
use vatra_api_types::limits::DUTY_ALERTS_MAX;
use vatra_api_types::{
    AlertProgress, Attention, AttentionKind, AudienceStatus, CharterStatus, DutyAlert, DutyReport,
    Identity, MemberInfo, MemberProgress, MeshLink, MeshNode, MeshStatus, OnCall, Reachability,
    ServiceError,
};
use vatra_model::charter::CharterMember;
use vatra_model::schema::contact_elements::Phone;
use vatra_model::schema::enums::{AlertStatus, ContactRole, PhoneUsage, Tlp};
use vatra_model::view::{ContactView, with_field};
use vatra_model::{Audience, Class, LogId, MemberCode, NodeKey, Position, RecordKind, WallMs};
use vatra_projection::listing::ListRow;
use vatra_projection::origins::Origins;
use vatra_projection::views::{ListItem, SourceEntry};
use vatra_replica::{Cost, Replica, Trust};

use super::attention::{Situation, add_phones, open_items};
use super::lists::{self, PageItem};
use super::{Inner, NodeService, shutdown_error};
use crate::runtime::clock::wall;

/// Maximum number of active alerts that one report examines, most urgent first. This bounds its running time.
const DUTY_VIEWS_MAX: usize = 20_000;
/// Default period for which alerts count as new: one 12-hour shift.
const SHIFT_MS: u64 = 12 * 3_600_000;

/// This node's knowledge of every node's frontier and of the links between nodes.
#[derive(Clone, Debug, Default)]
struct KnownFrontiers {
    own: BTreeMap<LogId, u64>,
    heights: BTreeMap<NodeKey, BTreeMap<LogId, u64>>,
    links: Vec<(NodeKey, NodeKey, u32, Cost)>,
}

impl KnownFrontiers {
    fn of(replica: &Replica) -> KnownFrontiers {
        let nodes = replica.trust().nodes().map(|node| node.key);
        KnownFrontiers {
            own: replica
                .frontier()
                .0
                .iter()
                .map(|(log, head)| (*log, head.height))
                .collect(),
            heights: nodes
                .map(|node| (node, replica.heights_of(&node)))
                .collect(),
            links: replica.mesh_links(),
        }
    }
}

/// The frontiers of each member's nodes.
pub(super) struct MemberFrontiers {
    members: Vec<(MemberCode, Vec<BTreeMap<LogId, u64>>)>,
    own: MemberCode,
    /// Whether every other member has a node with all the entries that this node has.
    are_complete: bool,
    /// A position up to which `are_complete` applies.
    as_of: Position,
    pub(super) trust: Arc<Trust>,
    origins: Arc<Origins>,
}

impl DeskService for NodeService {
    async fn audiences(&self, clearance: Tlp) -> Result<Vec<AudienceStatus>, ServiceError> {
        self.read(move |inner| super::audiences::totals(inner, clearance))
            .await
    }

    fn identity(&self) -> Identity {
        Identity {
            node: self.inner.name.clone(),
            member: self.inner.member,
        }
    }

    async fn charter(&self) -> Result<CharterStatus, ServiceError> {
        let trust = self.trust();
        let current = trust.charter().current();
        let member = |member: &CharterMember| MemberInfo {
            code: member.code,
            name: member.name.clone(),
            role: member.role.as_str().into(),
            sealing_key: hex::encode(
                trust
                    .charter()
                    .sealing_key(member.code)
                    .unwrap_or(member.sealing.id()),
            ),
            sealing_public_key: trust
                .charter()
                .sealing_public_key(member.code)
                .unwrap_or(&member.sealing)
                .to_string(),
            root_key: member.root.to_string(),
        };
        Ok(CharterStatus {
            federation: current.federation.clone(),
            epoch: current.epoch,
            hash: hex::encode(trust.charter().hash()),
            members: current.members.iter().map(member).collect(),
            groups: current.groups.clone(),
            founding_hash: hex::encode(trust.charter().founding_hash()),
        })
    }

    async fn mesh(&self) -> Result<MeshStatus, ServiceError> {
        self.mesh_status().await
    }

    async fn board(&self, query: ListQuery) -> Result<Page<ViewJson>, ServiceError> {
        self.board_page(query).await
    }

    async fn duty(
        &self,
        caller: &Caller,
        since: Option<WallMs>,
    ) -> Result<DutyReport, ServiceError> {
        self.duty_report(caller.clearance(), since).await
    }
}

impl NodeService {
    async fn known_frontiers(&self) -> Result<KnownFrontiers, ServiceError> {
        let response = self
            .inner
            .shared
            .query(|core, _| KnownFrontiers::of(core.replica()))
            .ok_or_else(shutdown_error)?;
        response.await.map_err(|_| shutdown_error())
    }

    pub(super) async fn member_frontiers(&self) -> Result<MemberFrontiers, ServiceError> {
        let as_of = *self.inner.shared.durable.borrow();
        let mut frontiers = self.known_frontiers().await?;
        let trust = self.trust();
        let members = trust.charter().current().members.iter().map(|member| {
            let nodes = trust.nodes().filter(|node| node.member == member.code);
            (
                member.code,
                nodes
                    .filter_map(|node| frontiers.heights.remove(&node.key))
                    .collect(),
            )
        });
        let members: Vec<(MemberCode, Vec<BTreeMap<LogId, u64>>)> = members.collect();
        let has_all = |node: &BTreeMap<LogId, u64>| {
            frontiers
                .own
                .iter()
                .all(|(log, height)| node.get(log).copied().unwrap_or(0) >= *height)
        };
        Ok(MemberFrontiers {
            are_complete: members
                .iter()
                .all(|(member, nodes)| *member == self.inner.member || nodes.iter().any(has_all)),
            as_of,
            members,
            own: self.inner.member,
            trust: trust.clone(),
            origins: self.inner.shared.views.origins.clone(),
        })
    }

    /// Returns a page of alerts, each with its delivery state for every member.
    pub(super) async fn board_page(
        &self,
        query: ListQuery,
    ) -> Result<Page<ViewJson>, ServiceError> {
        let frontiers = self.member_frontiers().await?;
        self.read(move |inner| {
            Ok(lists::items(inner, RecordKind::Alert, &query)?.map(
                |PageItem {
                     mut view,
                     list_item,
                 }| {
                    view.json =
                        with_field(view.json.to_vec(), "members", &frontiers.marks(&list_item))
                            .into();
                    view
                },
            ))
        })
        .await
    }

    pub(super) async fn mesh_status(&self) -> Result<MeshStatus, ServiceError> {
        let frontiers = self.known_frontiers().await?;
        let (replica, _) = self.replica_status().await?;
        let trust = self.trust();
        let mut nodes: Vec<MeshNode> = trust
            .nodes()
            .map(|certificate| {
                let key = certificate.key;
                let last_seen = replica
                    .nodes
                    .iter()
                    .find(|node| node.node == key)
                    .and_then(|node| node.last_seen);
                let heights = frontiers
                    .heights
                    .get(&key)
                    .filter(|heights| !heights.is_empty());
                let missing_entries = heights.map(|theirs| {
                    let missing = |(log, ours): (&LogId, &u64)| {
                        ours.saturating_sub(theirs.get(log).copied().unwrap_or(0))
                    };
                    frontiers.own.iter().map(missing).sum()
                });
                MeshNode {
                    key,
                    name: certificate.node.clone(),
                    member: certificate.member,
                    site: certificate.site.clone(),
                    own: key == replica.node,
                    heard_at: last_seen.map(|at| self.inner.clock.wall_of(at)),
                    lacks: if key == replica.node {
                        Some(0)
                    } else {
                        missing_entries
                    },
                }
            })
            .collect();
        nodes.sort_by_key(|node| node.key);
        let cost = |cost: Cost| match cost {
            Cost::Lan => "lan",
            Cost::Wan => "wan",
            Cost::Metered => "metered",
        };
        let links = frontiers.links.into_iter();
        let links = links
            .map(|(from, to, rtt_ms, class)| MeshLink {
                from,
                to,
                rtt_ms,
                cost: cost(class).into(),
            })
            .collect();
        Ok(MeshStatus { nodes, links })
    }

    pub(super) async fn unreachable_members(&self) -> Result<Vec<MemberCode>, ServiceError> {
        let members = self.members(&self.replica_status().await?.0).into_iter();
        Ok(members
            .filter(|it| it.reachability == Reachability::Unreachable)
            .map(|it| it.member)
            .collect())
    }

    /// Builds the duty report. `since` is the start of the shift.
    pub(super) async fn duty_report(
        &self,
        clearance: Tlp,
        since: Option<WallMs>,
    ) -> Result<DutyReport, ServiceError> {
        let situation = self.situation().await?;
        self.read(move |inner| {
            let (at, frontiers) = (wall(), &situation.frontiers);
            let since = since.unwrap_or(WallMs(at.0.saturating_sub(SHIFT_MS)));
            let mut duty = DutyReport {
                tlp: Tlp::Green,
                at,
                since,
                new: Vec::new(),
                not_reached: Vec::new(),
                unanswered: Vec::new(),
                changed_since_answer: Vec::new(),
                attention: open_items(inner, &situation, clearance, None)?,
                on_call: on_call(inner, &situation, clearance, true, at)?,
            };
            add_phones(&mut duty.attention, &duty.on_call);
            let rows = undelivered_endings(inner, &duty.attention)
                .into_iter()
                .chain(active_alerts(inner, clearance));
            let snapshot = inner.shared.views.reader.snapshot()?;
            let corrections = inner.current_listing().corrections().clone();
            for row in rows {
                let may_be_missing = frontiers.may_be_missing(&row);
                let (is_active, is_feed) = (
                    !row.summary.status.is_terminal(),
                    row.summary.class == Some(Class::Bulk),
                );
                // Read an alert only if its list row shows that it may belong to a list that is not full.
                let candidates = [
                    (row.latest_at >= since, &duty.new),
                    (may_be_missing, &duty.not_reached),
                    (
                        row.summary.owner != frontiers.own && !is_feed,
                        &duty.unanswered,
                    ),
                    (row.latest != row.created, &duty.changed_since_answer),
                ];
                if !candidates
                    .iter()
                    .any(|(may_belong, list)| *may_belong && list.len() < DUTY_ALERTS_MAX)
                {
                    continue;
                }
                let Some(item) = inner
                    .shared
                    .views
                    .list_item(&snapshot, row.record, row.latest)?
                else {
                    continue;
                };
                let received_at = item
                    .received_at
                    .map_or(row.latest_at, |at| corrections.local_time(row.created, at));
                let summary = item.summary;
                let own = item.responses.get(&frontiers.own);
                let is_acknowledged = own.is_some_and(|response| response.is_acknowledged);
                let missing = if may_be_missing {
                    frontiers.lacking(&item)
                } else {
                    Vec::new()
                };
                let is_changed = own.is_some_and(|it| {
                    let is_edited = it.version.as_ref() != Some(&item.version);
                    it.is_outdated
                        || (is_edited
                            && it
                                .instruction
                                .as_ref()
                                .is_some_and(|tag| *tag != item.instruction))
                });
                let lists = [
                    (is_active && received_at >= since, &mut duty.new),
                    (!missing.is_empty(), &mut duty.not_reached),
                    (
                        summary.owner != frontiers.own && !is_acknowledged && !is_feed,
                        &mut duty.unanswered,
                    ),
                    (
                        is_active && is_acknowledged && is_changed,
                        &mut duty.changed_since_answer,
                    ),
                ];
                for (belongs, list) in lists {
                    if belongs && list.len() < DUTY_ALERTS_MAX && summary.tlp <= clearance {
                        duty.tlp = duty.tlp.max(summary.tlp);
                        list.push(DutyAlert {
                            id: row.record,
                            code: row.record.code(),
                            owner: summary.owner,
                            class: summary.class.unwrap_or(Class::Routine),
                            status: summary.status,
                            severity: summary.severity,
                            tlp: summary.tlp,
                            title: item.title.clone(),
                            received_at,
                            missing: missing.clone(),
                            claim: inner.claim_of(row.record),
                        });
                    }
                }
            }
            duty.tlp = duty
                .attention
                .items
                .iter()
                .map(|item| item.tlp)
                .fold(duty.tlp, Tlp::max);
            duty.tlp = duty
                .on_call
                .iter()
                .filter_map(|call| call.tlp)
                .fold(duty.tlp, Tlp::max);
            Ok(duty)
        })
        .await
    }
}

impl MemberFrontiers {
    /// Returns `false` if every member is known to have the alert of `row`.
    pub(super) fn may_be_missing(&self, row: &ListRow) -> bool {
        !self.are_complete || row.summary.is_sealed || row.latest > self.as_of
    }

    /// Returns the other members that can read a record with `audience`.
    pub(super) fn other_readers<'a>(
        &'a self,
        audience: Option<&'a Audience>,
    ) -> impl Iterator<Item = MemberCode> + 'a {
        let reads = move |member: &MemberCode| {
            *member != self.own && audience.is_none_or(|it| it.contains(*member))
        };
        self.members.iter().map(|(member, _)| *member).filter(reads)
    }

    /// Returns whether a node of `member` has reported that it has `entry`.
    pub(super) fn has_entry(&self, member: MemberCode, entry: &SourceEntry) -> bool {
        let mut nodes = self
            .members
            .iter()
            .filter(|(code, _)| *code == member)
            .flat_map(|(_, nodes)| nodes);
        nodes.any(|node| {
            node.get(&entry.log)
                .is_some_and(|height| *height > entry.seq.0)
        })
    }

    /// Returns the members of an alert's audience that are not known to have its current version.
    pub(super) fn lacking(&self, alert: &ListItem) -> Vec<MemberCode> {
        let ListItem {
            audience,
            sources: entries,
            ..
        } = alert;
        // A member without the key may store the entries, but cannot decrypt them.
        let without_key = self
            .origins
            .members_without_key(entries.iter().filter_map(|it| it.key), self.trust.charter());
        let lacks = |(member, nodes): &&(MemberCode, Vec<BTreeMap<LogId, u64>>)| {
            // A member always has its own entries, even if it has not reported so or has no nodes left.
            let of_others = || entries.iter().filter(|entry| entry.member != *member);
            let has_all = |node: &BTreeMap<LogId, u64>| {
                of_others().all(|SourceEntry { log, seq, .. }| {
                    node.get(log).is_some_and(|height| *height > seq.0)
                })
            };
            let has_answered = alert
                .responses
                .get(member)
                .is_some_and(|it| it.version.as_ref() == Some(&alert.version));
            let has_entries =
                !entries.is_empty() && (of_others().next().is_none() || nodes.iter().any(has_all));
            audience
                .as_ref()
                .is_none_or(|audience| audience.contains(*member))
                && (without_key.contains(member)
                    || !(*member == self.own || has_entries || has_answered))
        };
        self.members
            .iter()
            .filter(lacks)
            .map(|(member, _)| *member)
            .collect()
    }

    /// Returns an alert's delivery state for each member of its audience.
    fn marks(&self, alert: &ListItem) -> BTreeMap<MemberCode, MemberProgress> {
        let ListItem {
            audience,
            responses,
            sources,
            ..
        } = alert;
        let without_key = self
            .origins
            .members_without_key(sources.iter().filter_map(|it| it.key), self.trust.charter());
        let lacking = self.lacking(alert);
        let mark = |member: MemberCode| {
            let response = responses.get(&member);
            let mark = match response {
                _ if without_key.contains(&member) => AlertProgress::Missing,
                Some(response) if response.is_acknowledged && !response.is_outdated => {
                    AlertProgress::Acknowledged
                }
                // The member responded to a less severe version and has not received the update.
                Some(response) if response.is_outdated && lacking.contains(&member) => {
                    AlertProgress::Missing
                }
                Some(response) if response.is_seen || response.is_acknowledged => {
                    AlertProgress::Seen
                }
                _ if lacking.contains(&member) => AlertProgress::Missing,
                _ => AlertProgress::Received,
            };
            let (assessment, at) = (
                response.and_then(|response| response.assessment),
                response.map(|response| response.at),
            );
            (
                member,
                MemberProgress {
                    mark,
                    assessment,
                    at,
                },
            )
        };
        let members = self.members.iter().map(|(member, _)| *member);
        members
            .filter(|member| {
                audience
                    .as_ref()
                    .is_none_or(|audience| audience.contains(*member))
            })
            .map(mark)
            .collect()
    }
}

/// Returns the rows of our ended alerts that are still active at an unreachable member.
fn undelivered_endings(inner: &Inner, attention: &Attention) -> Vec<ListRow> {
    let endings = attention
        .items
        .iter()
        .filter(|it| it.kind == AttentionKind::Undelivered && it.status.is_terminal());
    let mut alerts = Vec::from_iter(endings.map(|item| item.alert));
    alerts.dedup();
    let listing = inner.shared.listing.read();
    alerts
        .into_iter()
        .filter_map(|alert| listing.get(alert).copied())
        .collect()
}

/// Returns up to [`DUTY_VIEWS_MAX`] active alerts within `clearance`, ordered by class, severity and recency.
fn active_alerts(inner: &Inner, clearance: Tlp) -> Vec<ListRow> {
    let listing = inner.shared.listing.read();
    let is_active = |row: &&ListRow| {
        let summary = &row.summary;
        (summary.record_kind, summary.status) == (RecordKind::Alert, AlertStatus::Active)
            && !summary.is_expired
            && !summary.is_exercise
            && summary.tlp <= clearance
    };
    let mut by_urgency: [Vec<&ListRow>; lists::URGENCY_RANKS] = Default::default();
    for row in listing.newest_first(None).filter(is_active) {
        let rows = &mut by_urgency[lists::urgency(&row.summary)];
        rows.extend((rows.len() < DUTY_VIEWS_MAX).then_some(row));
    }
    by_urgency
        .into_iter()
        .rev()
        .flatten()
        .take(DUTY_VIEWS_MAX)
        .copied()
        .collect()
}

/// Returns, for every other member, the contact to call and the person who is on shift.
pub(super) fn on_call(
    inner: &Inner,
    Situation {
        frontiers,
        unreachable,
        ..
    }: &Situation,
    clearance: Tlp,
    may_be_sealed: bool,
    at: WallMs,
) -> anyhow::Result<Vec<OnCall>> {
    let mut contacts: Vec<ContactView> = super::roster::views(inner, clearance, None)?;
    contacts
        .retain(|contact| contact.valid_at(at) && (may_be_sealed || contact.audience.is_none()));
    let call = |member: MemberCode| {
        let of_member = contacts
            .iter()
            .filter(|contact| contact.owner == member && !contact.phones.is_empty());
        let best =
            of_member.min_by_key(|contact| (contact.on_call_at(at).is_empty(), rank(contact.role)));
        let person = best.and_then(|contact| {
            contact
                .on_call_at(at)
                .first()
                .map(|shift| shift.person.clone())
        });
        // A shift may refer to another roster contact by ID.
        let on_shift = contacts
            .iter()
            .find(|contact| person.as_ref() == Some(&contact.id.to_string()));
        let person = on_shift.map(|contact| contact.name.clone()).or(person);
        // List the numbers of the person on shift before those of the desk.
        let mut phones = on_shift.map(numbers).unwrap_or_default();
        phones.extend(best.map(numbers).unwrap_or_default());
        OnCall {
            member,
            contact: best.map(|contact| contact.id),
            tlp: best
                .into_iter()
                .chain(on_shift)
                .map(|contact| contact.tlp)
                .max(),
            name: best.map(|contact| contact.name.clone()),
            person,
            phones,
            local_time: best
                .and_then(|contact| contact.tz.as_deref())
                .and_then(|zone| local_time(zone, at)),
            as_of: best.map(|contact| contact.last_verified.unwrap_or(contact.issued_at)),
            unreachable: unreachable.contains(&member),
        }
    };
    Ok(frontiers.other_readers(None).map(call).collect())
}

/// Returns a contact's telephone numbers in the order in which to try them.
fn numbers(contact: &ContactView) -> Vec<Phone> {
    let mut phones = contact.phones.clone();
    phones.sort_by_key(|phone| match phone.usage {
        Some(PhoneUsage::Emergency) => 0,
        Some(PhoneUsage::Voice) | None => 1,
        Some(PhoneUsage::Mobile) => 2,
        Some(PhoneUsage::Satellite) => 3,
        Some(PhoneUsage::Fax) => 4,
    });
    phones
}

/// Returns the calling priority of a role. Lower values are called first.
fn rank(role: Option<ContactRole>) -> usize {
    use ContactRole::{Crisis, DutyOfficer, Head, Liaison, Technical};
    const CALL_ORDER: [ContactRole; 5] = [DutyOfficer, Crisis, Head, Liaison, Technical];
    role.and_then(|role| CALL_ORDER.iter().position(|called| *called == role))
        .unwrap_or(CALL_ORDER.len())
}

/// Formats `at` as `HH:MM` in the IANA time zone `zone`. Returns `None` if the zone is unknown.
fn local_time(zone: &str, at: WallMs) -> Option<String> {
    let moment = jiff::Timestamp::from_millisecond(i64::try_from(at.0).ok()?).ok()?;
    Some(moment.in_tz(zone).ok()?.strftime("%H:%M").to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_time_applies_zone_and_daylight_saving() {
        let at =
            |time: &str| local_time("Europe/Kyiv", WallMs::parse(time).expect("time is valid"));
        assert_eq!(at("2026-12-20T22:30:00Z").as_deref(), Some("00:30"));
        assert_eq!(at("2026-07-20T22:30:00Z").as_deref(), Some("01:30"));
        assert_eq!(local_time("Nowhere/Else", WallMs(0)), None);
    }
}
