//! The entries that one clearance sees, and the rules that span alerts: budgets and exemptions.

use std::cmp::Reverse;
use std::collections::binary_heap::PeekMut;
use std::collections::{BTreeMap, BinaryHeap};
use std::ops::{Range, RangeInclusive};
use std::sync::{Arc, OnceLock};

use vatra_protocol::{Class, MemberCode, RecordId, WallMs};
use vatra_schema::enums::Tlp;
use vatra_schema::observable::Observable;

use super::exemption::Exemptions;
use super::segment::{Budget, Segment, Source, Usage};
use super::value_set::with_containers;
use super::{Decision, Exemption, Policy, Reason, key};

/// What decides which alerts a client's blocklists are made from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Readership {
    /// The strictest label of those alerts.
    pub clearance: Tlp,
    /// Whether they belong to exercises instead of real operations.
    pub is_exercise: bool,
    /// Whether the alerts with an audience are left out.
    pub omits_sealed: bool,
}

impl Readership {
    /// Returns the readership of all real alerts up to `clearance`.
    #[must_use]
    pub fn with_clearance(clearance: Tlp) -> Readership {
        Readership {
            clearance,
            is_exercise: false,
            omits_sealed: false,
        }
    }
}

/// A snapshot of the blocklists for one readership.
///
/// Budgets count only the alerts that it may read, so that a list reveals nothing about the others.
#[derive(Debug)]
pub struct Selection {
    pub(super) policy: Arc<Policy>,
    pub(super) segments: Vec<Arc<Segment>>,
    /// The number of each segment, in ascending order.
    numbers: Vec<u64>,
    pub(super) readership: Readership,
    exemptions: Exemptions,
    /// An upper bound of what each member needs of each budget.
    usage: BTreeMap<(Budget, MemberCode), Usage>,
    /// The result of each budget, computed on first use. An old feed always has too many hashes, and ranking them must
    /// not delay those who ask about other values.
    network: OnceLock<Withheld>,
    hashes: OnceLock<Withheld>,
}

/// What does not fit in one budget.
#[derive(Debug)]
struct Withheld {
    /// Whether each entry of each segment is over budget. Empty for a segment without such an entry.
    entries: Vec<Vec<bool>>,
    excess: Vec<Excess>,
}

/// What a member has listed beyond its budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Excess {
    /// The member.
    pub member: MemberCode,
    /// The number of withheld values, counted once per alert.
    pub values: u64,
    /// The newest alert with a withheld value.
    pub alert: RecordId,
}

/// An entry during a merge.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Item<'a> {
    pub(super) key: &'a [u8],
    pub(super) source: &'a Source,
    pub(super) segment: usize,
    pub(super) index: usize,
}

/// An entry's claim on a budget of its member.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Claim {
    precedence: Precedence,
    /// The rank of the value among the member's distinct values.
    value: u32,
    segment: u32,
    index: u32,
}

/// The order in which the claims on one budget are admitted.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Precedence {
    /// Urgent alerts come first, and then old ones, so that a flood unblocks nothing. Ageing makes room for new values.
    Network { class: Class, issued_at: WallMs },
    /// The newest come first, because nothing else makes room.
    Hash {
        since_s: Reverse<u32>,
        issued_at: Reverse<WallMs>,
    },
}

impl Selection {
    /// Selects from numbered `segments`. Does not visit their entries.
    #[must_use]
    pub fn new<'a>(
        policy: Arc<Policy>,
        segments: &BTreeMap<u64, Arc<Segment>>,
        exemptions: impl IntoIterator<Item = &'a Exemption>,
        readership: Readership,
    ) -> Selection {
        let mut usage = BTreeMap::<(Budget, MemberCode), Usage>::new();
        for segment in segments.values() {
            for (account, more) in &segment.usage {
                let sum = usage.entry(*account).or_default();
                *sum = sum.plus(*more);
            }
        }

        Selection {
            policy,
            segments: segments.values().cloned().collect(),
            numbers: segments.keys().copied().collect(),
            readership,
            exemptions: Exemptions::new(exemptions, readership.is_exercise),
            usage,
            network: OnceLock::new(),
            hashes: OnceLock::new(),
        }
    }

    /// Returns the members with withheld addresses, networks, names or URLs. The first call ranks their values.
    ///
    /// Hashes are not reported, because their budget is the normal way in which they leave the lists.
    #[must_use]
    pub fn excess(&self) -> &[Excess] {
        &self.withheld(Budget::Network).excess
    }

    /// Returns whether the segment `number` has `alert`.
    #[must_use]
    pub fn has_alert(&self, number: u64, alert: RecordId) -> bool {
        let segment = self.numbers.binary_search(&number);
        segment.is_ok_and(|segment| self.segments[segment].alerts().any(|id| id == alert))
    }

    /// Returns the final decision on `value` of `alert`, which is in the segment `number`.
    #[must_use]
    pub fn decision(&self, number: u64, alert: RecordId, value: &Observable) -> Option<Decision> {
        let segment = self.numbers.binary_search(&number).ok()?;
        let index = self.segments[segment].find(alert, &key::encode(value)?)?;
        let item = self.item(segment, index);
        if !self.shows(item.source) {
            return None;
        }

        let reason = self.reason(&item).cloned();
        let until = self.segments[segment].entries[index]
            .until()
            .filter(|_| reason.is_none());
        Some(Decision {
            value: Some(value.clone()),
            reason,
            until,
        })
    }

    /// Like [`Selection::decision`], for `value` and for each host, domain and network of `alert` that contains it.
    #[must_use]
    pub fn covering_decisions(
        &self,
        number: u64,
        alert: RecordId,
        value: &Observable,
    ) -> Vec<Decision> {
        let hosts = value
            .host()
            .into_iter()
            .flat_map(|host| with_containers(&host));
        with_containers(value)
            .chain(hosts)
            .filter_map(|value| self.decision(number, alert, &value))
            .collect()
    }

    pub(super) fn shows(&self, source: &Source) -> bool {
        let readership = self.readership;
        source.tlp <= readership.clearance
            && source.is_exercise == readership.is_exercise
            && !(source.is_sealed && readership.omits_sealed)
    }

    /// Returns the time at which the value of `item` was seen.
    pub(super) fn seen(&self, item: &Item<'_>) -> WallMs {
        self.segments[item.segment].entries[item.index].seen()
    }

    pub(super) fn reason(&self, item: &Item<'_>) -> Option<&Reason> {
        if let Some(reason) = self.reason_before_budget(item) {
            return Some(reason);
        }

        let withheld = self.withheld(Budget::of(item.key));
        let is_over_budget = withheld.entries[item.segment].get(item.index) == Some(&true);
        is_over_budget.then_some(&Reason::OverBudget)
    }

    fn reason_before_budget(&self, item: &Item<'_>) -> Option<&Reason> {
        let segment = &self.segments[item.segment];
        if let Some(reason) = segment.reason(&segment.entries[item.index]) {
            return Some(reason);
        }

        self.exemptions.reason(item.key, item.source.tlp)
    }

    /// Returns the entries of each segment whose keys start with one of `tags`.
    pub(super) fn ranges(&self, tags: &RangeInclusive<u8>) -> Vec<Range<usize>> {
        self.segments
            .iter()
            .map(|segment| segment.with_tags(tags))
            .collect()
    }

    /// Merges the visible entries in `ranges` in key order. Consumes the ranges, so that a later call continues.
    pub(super) fn merge<'a>(
        &'a self,
        ranges: &'a mut [Range<usize>],
    ) -> impl Iterator<Item = Item<'a>> {
        let mut heads = BinaryHeap::new();
        for (segment, range) in ranges.iter().enumerate() {
            if !range.is_empty() {
                heads.push(Reverse(self.item(segment, range.start)));
            }
        }

        let items = std::iter::from_fn(move || {
            let mut head = heads.peek_mut()?;
            let item = head.0;
            let range = &mut ranges[item.segment];
            range.start += 1;

            if range.start < range.end {
                head.0 = self.item(item.segment, range.start);
            } else {
                PeekMut::pop(head);
            }
            Some(item)
        });
        items.filter(|item| self.shows(item.source))
    }

    fn item(&self, segment: usize, index: usize) -> Item<'_> {
        let run = &self.segments[segment];
        let entry = &run.entries[index];
        Item {
            key: run.key(entry),
            source: run.source(entry),
            segment,
            index,
        }
    }

    fn fits(&self, usage: Usage) -> bool {
        let settings = &self.policy.settings;
        let is_within = |used: u64, limit: u32| limit == 0 || used <= u64::from(limit);
        is_within(usage.values, settings.budget_values)
            && is_within(usage.addresses, settings.budget_addresses)
    }

    fn withheld(&self, budget: Budget) -> &Withheld {
        let result = match budget {
            Budget::Network => &self.network,
            Budget::Hashes => &self.hashes,
        };
        result.get_or_init(|| self.apply_budget(budget))
    }

    /// Visits the entries of a member only if it may have exceeded `budget`.
    fn apply_budget(&self, budget: Budget) -> Withheld {
        let mut withheld = Withheld {
            entries: vec![Vec::new(); self.segments.len()],
            excess: Vec::new(),
        };

        for (&(charged, member), &usage) in &self.usage {
            let is_exempt = self.policy.settings.budget_exempt.contains(&member);
            if charged == budget && !is_exempt && !self.fits(usage) {
                self.admit(member, self.claims_of(member, budget), &mut withheld);
            }
        }
        withheld
    }

    /// Admits the sorted `claims` of `member` while they fit, and adds the others to `withheld`.
    fn admit(&self, member: MemberCode, claims: Vec<Claim>, withheld: &mut Withheld) {
        let mut is_admitted = vec![false; claims.len() + 1];
        let mut used = Usage::default();
        let mut values = 0;
        let mut newest = None;

        for claim in claims {
            if is_admitted[claim.value as usize] {
                continue;
            }

            let segment = claim.segment as usize;
            let item = self.item(segment, claim.index as usize);
            let needed = used.plus(Usage::of(item.key));
            if self.fits(needed) {
                used = needed;
                is_admitted[claim.value as usize] = true;
                continue;
            }

            values += 1;
            newest = newest.max(Some((item.source.issued_at, item.source.id)));
            withheld.entries[segment].resize(self.segments[segment].entries.len(), false);
            withheld.entries[segment][item.index] = true;
        }

        if let Some((_, alert)) = newest {
            withheld.excess.push(Excess {
                member,
                values,
                alert,
            });
        }
    }

    fn claims_of(&self, member: MemberCode, budget: Budget) -> Vec<Claim> {
        let mut claims = Vec::new();
        let mut ranges = self.ranges(&budget.tags());
        let mut previous: &[u8] = &[];
        let mut value = 0;

        for item in self.merge(&mut ranges) {
            if item.source.owner != member || self.reason_before_budget(&item).is_some() {
                continue;
            }

            value += u32::from(item.key != previous);
            previous = item.key;
            claims.push(Claim {
                precedence: self.precedence(&item, budget),
                value,
                segment: item.segment as u32,
                index: item.index as u32,
            });
        }

        claims.sort_unstable();
        claims
    }

    fn precedence(&self, item: &Item<'_>, budget: Budget) -> Precedence {
        let Source {
            class, issued_at, ..
        } = *item.source;
        match budget {
            Budget::Network => Precedence::Network { class, issued_at },
            Budget::Hashes => Precedence::Hash {
                since_s: Reverse(self.segments[item.segment].entries[item.index].since_s),
                issued_at: Reverse(issued_at),
            },
        }
    }

    /// Returns the number of entries that have been found to be over budget so far.
    #[cfg(test)]
    pub(super) fn withheld_so_far(&self) -> u64 {
        let results = [self.network.get(), self.hashes.get()]
            .into_iter()
            .flatten();
        results.flat_map(|it| &it.excess).map(|it| it.values).sum()
    }
}
