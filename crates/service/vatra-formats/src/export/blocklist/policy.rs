//! The decision whether the values of an indicator are blocked. Lists, previews, lookups and import summaries share it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use vatra_protocol::{MemberCode, WallMs};
use vatra_schema::alert_elements::Indicator;
use vatra_schema::draft::AlertDraft;
use vatra_schema::enums::Handling;
use vatra_schema::observable::{Observable, ValueType};
use vatra_schema::response_elements::Sighting;
use vatra_schema::view::{AlertDates, AlertView};

use super::{ValueSet, Warninglist, key};
use crate::indicators::hazards::{hazard, is_page, url_hazard};
use crate::indicators::{observables, pattern};

const DAY_MS: u64 = 86_400_000;

/// The times at which undated indicators were written, by their IDs. Any other ages from the last edit of its alert.
pub type WriteTimes = BTreeMap<String, WallMs>;

/// What an operator configures. A limit of 0 is no limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Values that are never blocked, with their subdomains and the URLs on them.
    pub allow: ValueSet,
    /// Values that may be blocked although a warninglist has them, with their subdomains.
    pub warninglist_overrides: ValueSet,
    /// The members whose indicators are enforced, or `None` for all.
    pub members: Option<Vec<MemberCode>>,
    /// Maximum number of distinct addresses, networks, names and URLs of one member, and separately of its hashes.
    pub budget_values: u32,
    /// Maximum total size of one member's networks, in IPv4 addresses and IPv6 /48 prefixes.
    pub budget_addresses: u32,
    /// The members to which the budgets do not apply.
    pub budget_exempt: Vec<MemberCode>,
    /// Lifetime of an address or network.
    pub ip_lifetime_days: u32,
    /// Lifetime of a domain name.
    pub domain_lifetime_days: u32,
    /// Lifetime of a URL.
    pub url_lifetime_days: u32,
}

impl Settings {
    /// Default of `budget_values`.
    pub const BUDGET_VALUES: u32 = 250_000;
    /// Default of `budget_addresses`: sixteen networks of the widest size that can be blocked.
    pub const BUDGET_ADDRESSES: u32 = 1 << 20;
    /// Default of `ip_lifetime_days`. Addresses change hands sooner than names.
    pub const IP_LIFETIME_DAYS: u32 = 90;
    /// Default of `domain_lifetime_days` and `url_lifetime_days`: the usual term of a registration.
    pub const NAME_LIFETIME_DAYS: u32 = 365;
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            allow: ValueSet::default(),
            warninglist_overrides: ValueSet::default(),
            members: None,
            budget_values: Settings::BUDGET_VALUES,
            budget_addresses: Settings::BUDGET_ADDRESSES,
            budget_exempt: Vec::new(),
            ip_lifetime_days: Settings::IP_LIFETIME_DAYS,
            domain_lifetime_days: Settings::NAME_LIFETIME_DAYS,
            url_lifetime_days: Settings::NAME_LIFETIME_DAYS,
        }
    }
}

/// The rules of one node. The default has the default settings and the built-in warninglists.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    /// The operator's settings.
    pub settings: Arc<Settings>,
    /// The [ID](crate::origin::federation_id) of the federation.
    pub federation: String,
    /// The member that runs the node.
    pub member: Option<MemberCode>,
    /// The names and addresses of the mesh's nodes.
    pub nodes: ValueSet,
    /// The hosts of the site's sinks, sources and identity provider. Unlike `nodes`, no file may name them, because
    /// its consumers need not be allowed to see the site's settings.
    pub services: ValueSet,
    /// The operator's warninglists.
    pub warninglists: Vec<Arc<Warninglist>>,
}

/// The decision about one value of an indicator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    /// The value, or `None` if the indicator has no valid one.
    pub value: Option<Observable>,
    /// Why the value is not listed, or `None` if it is.
    pub reason: Option<Reason>,
    /// The time at which the decision changes although the alert does not.
    pub until: Option<WallMs>,
}

/// The reason why a value is not listed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reason {
    /// The publisher does not want it blocked.
    Context,
    /// The alert or the indicator's validity has ended.
    Ended,
    /// The indicator's validity has not begun.
    Pending,
    /// No list has values of its type.
    UnsupportedType,
    /// It is invalid for its type.
    Invalid,
    /// Its STIX pattern matches only under conditions that a list cannot express.
    FurtherConditions,
    /// Blocking it would disrupt any network, for the given reason.
    Hazard(&'static str),
    /// Blocking it would affect the site's allowlist.
    Allowlist,
    /// Blocking it would cut a link of the mesh.
    MeshNode,
    /// Blocking it would cut the site off from one of its sinks or sources, or from its identity provider.
    SiteService,
    /// Blocking it would affect an entry of the named warninglist.
    Warninglist(Arc<str>),
    /// Its lifetime has passed.
    TooOld,
    /// The site does not enforce the indicators of its publisher.
    MemberNotEnforced,
    /// This member or the publisher has reported it as a false positive.
    FalsePositive,
    /// Its publisher has exceeded a budget.
    OverBudget,
    /// The name does not fit in a policy zone. The other files list it.
    TooLongForZone,
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Reason::Context => "context only",
            Reason::Ended => "no longer valid",
            Reason::Pending => "not yet valid",
            Reason::UnsupportedType => "no list for this type",
            Reason::Invalid => "invalid value",
            Reason::FurtherConditions => "pattern has further conditions",
            Reason::Hazard(reason) => reason,
            Reason::Allowlist => "allowlist",
            Reason::MeshNode => "node of the mesh",
            Reason::SiteService => "used by this site",
            Reason::Warninglist(name) => return write!(f, "warninglist: {name}"),
            Reason::TooOld => "too old",
            Reason::MemberNotEnforced => "member not enforced",
            Reason::FalsePositive => "false positive",
            Reason::OverBudget => "over budget",
            Reason::TooLongForZone => "name too long for the policy zone",
        })
    }
}

impl Policy {
    /// Returns a function that decides on each value of an indicator of `alert` at `now`, for consumers in the alert's
    /// realm. It returns at least one decision. A [`Selection`](super::Selection) applies the rules that span alerts.
    pub fn decider<'a>(
        &'a self,
        alert: &'a AlertView,
        now: WallMs,
    ) -> impl Fn(&Indicator) -> Vec<Decision> + 'a {
        let decide = self.dated_decider(alert, now);
        move |indicator| decide(indicator, AlertDates::of(alert))
    }

    /// Like [`Policy::decider`], for indicators that each age by their own dates.
    pub(super) fn dated_decider<'a>(
        &'a self,
        alert: &'a AlertView,
        now: WallMs,
    ) -> impl Fn(&Indicator, AlertDates) -> Vec<Decision> + 'a {
        let members = self.settings.members.as_ref();
        let is_enforced = members.is_none_or(|members| members.contains(&alert.owner));

        let mut reports = Reports::default();
        for (member, response) in &alert.responses {
            if Some(*member) == self.member || alert.writers.contains(member) {
                response
                    .false_positives()
                    .for_each(|report| reports.add(report));
            }
        }

        move |indicator, dates| {
            let period = alert.actionable_period(indicator, alert.exercise.is_some());
            let period = period.filter(|period| now < period.end);

            let mut decisions = self.decide_values(indicator, dates, now);
            for decision in &mut decisions {
                let is_reported = reports.cover(indicator, decision);
                match &period {
                    None if alert.is_context(indicator) => decision.exclude(Reason::Context),
                    None => decision.exclude(Reason::Ended),
                    _ if decision.reason.is_some() => {}
                    _ if is_reported => decision.exclude(Reason::FalsePositive),
                    _ if !is_enforced => decision.exclude(Reason::MemberNotEnforced),
                    Some(period) if now < period.start => {
                        decision.exclude(Reason::Pending);
                        decision.until = Some(period.start);
                    }
                    Some(period) if period.end < decision.until.unwrap_or(WallMs(u64::MAX)) => {
                        decision.until = Some(period.end)
                    }
                    Some(_) => {}
                }
            }
            decisions
        }
    }

    /// Returns a reason for each value of `draft` that would not be listed if it were published at `now`, apart from the
    /// alert's own status and validity.
    pub fn preview(&self, draft: &AlertDraft, now: WallMs) -> Vec<Reason> {
        let dates = AlertDates {
            is_imported: draft.external_id.is_some(),
            effective: draft.effective,
            modified: now,
        };
        let is_banned = draft.handling.iter().any(Handling::forbids_blocking);

        let mut reasons = Vec::new();
        for indicator in &draft.indicators {
            if is_banned || indicator.to_ids == Some(false) {
                reasons.push(Reason::Context);
                continue;
            }
            let decisions = self.decide_values(indicator, dates, now);
            reasons.extend(decisions.into_iter().filter_map(|decision| decision.reason));
        }
        reasons
    }

    /// Returns the start of life before which no address, network, name or URL is listed at `now`, or `None` if one of
    /// these types does not age. The result changes only from one day to the next.
    #[must_use]
    pub fn horizon(&self, now: WallMs) -> Option<WallMs> {
        let lifetimes = [
            self.settings.ip_lifetime_days,
            self.settings.domain_lifetime_days,
            self.settings.url_lifetime_days,
        ];
        if lifetimes.contains(&0) {
            return None;
        }

        let longest = lifetimes.into_iter().max()?;
        let day = (now.0 / DAY_MS).checked_sub(u64::from(longest))?;
        Some(WallMs(day * DAY_MS))
    }

    /// Returns why `value` is unsafe to block, whoever reports it.
    #[must_use]
    pub fn screen(&self, value: &Observable) -> Option<Reason> {
        let host = value.host();
        let hazard = match &host {
            Some(host) => url_hazard(value, host),
            None => hazard(value),
        };
        if let Some(reason) = hazard {
            return Some(Reason::Hazard(reason));
        }

        let Settings {
            allow,
            warninglist_overrides,
            ..
        } = &*self.settings;
        if allow.is_affected_by(value) || allow.covers(host.as_ref().unwrap_or(value)) {
            return Some(Reason::Allowlist);
        }
        if self.nodes.is_affected_by(host.as_ref().unwrap_or(value)) {
            return Some(Reason::MeshNode);
        }
        if self.services.is_affected_by(host.as_ref().unwrap_or(value)) {
            return Some(Reason::SiteService);
        }

        // A page on a popular site can be blocked, but a proxy takes the root URL for the whole site.
        let site = host.as_ref().filter(|_| !is_page(value));
        let mut meanings = Vec::from_iter(std::iter::once(value).chain(site).cloned());
        if meanings
            .iter()
            .any(|value| warninglist_overrides.covers(value))
        {
            return None;
        }
        if let Observable::Domain(name) = site.unwrap_or(value)
            && let Some(bare) = name.strip_prefix("www.")
        {
            meanings.push(Observable::Domain(bare.to_owned()));
        }

        let list = meanings
            .iter()
            .find_map(|value| Warninglist::find(&self.warninglists, value))?;
        Some(Reason::Warninglist(list))
    }

    fn decide_values(
        &self,
        indicator: &Indicator,
        dates: AlertDates,
        now: WallMs,
    ) -> Vec<Decision> {
        let (mut values, reason) = values_of(indicator);
        values.retain(|value| key::encode(value).is_some());
        if values.is_empty() {
            return vec![Decision {
                value: None,
                reason: reason.or(Some(Reason::UnsupportedType)),
                until: None,
            }];
        }

        let mut decisions = Vec::new();
        for value in values {
            let until = self.end_of_life(&value, indicator, dates);
            let mut reason = reason.clone().or_else(|| self.screen(&value));
            if until.is_some_and(|until| until <= now) {
                reason.get_or_insert(Reason::TooOld);
            }

            let until = until.filter(|_| reason.is_none());
            decisions.push(Decision {
                value: Some(value),
                reason,
                until,
            });
        }
        decisions
    }

    fn end_of_life(
        &self,
        value: &Observable,
        indicator: &Indicator,
        dates: AlertDates,
    ) -> Option<WallMs> {
        let days = match value.value_type() {
            ValueType::Ip => self.settings.ip_lifetime_days,
            ValueType::Domain => self.settings.domain_lifetime_days,
            ValueType::Url => self.settings.url_lifetime_days,
            _ => 0,
        };
        if days == 0 || indicator.valid_until.is_some() {
            return None;
        }

        let start = dates.start_of_life(indicator);
        Some(start.plus(u64::from(days) * DAY_MS))
    }
}

impl Decision {
    pub(super) fn exclude(&mut self, reason: Reason) {
        self.reason = Some(reason);
        self.until = None;
    }
}

/// Returns the values that an indicator names, and the reason if they cannot be blocked one by one.
///
/// Values are parsed again, because a peer can replicate anything. A list has no ports, so an endpoint yields its host.
fn values_of(indicator: &Indicator) -> (Vec<Observable>, Option<Reason>) {
    let pattern = indicator.pattern.as_deref().map(pattern::parse);
    if pattern
        .as_ref()
        .is_some_and(|pattern| pattern.has_conditions)
    {
        return (observables(indicator), Some(Reason::FurtherConditions));
    }

    let mut values = Vec::from_iter(indicator.typed_values());
    let mut is_typed = indicator.value.is_some() && indicator.has_known_type();
    for equality in pattern.iter().flat_map(|pattern| &pattern.equalities) {
        if let Some(value_type) = equality.value_type() {
            is_typed = true;
            values.extend(value_type.parse(&equality.value));
        }
    }

    values.sort_unstable();
    values.dedup();
    let reason = (is_typed && values.is_empty()).then_some(Reason::Invalid);
    (values, reason)
}

/// What the false-positive reports on one alert refer to.
#[derive(Default)]
struct Reports<'a> {
    values: BTreeSet<Observable>,
    iids: BTreeSet<&'a str>,
    is_whole_alert: bool,
}

impl<'a> Reports<'a> {
    fn add(&mut self, report: &'a Sighting) {
        if !report.values.is_empty() {
            self.values.extend(
                report
                    .values
                    .iter()
                    .filter_map(|value| Observable::detect(value)),
            );
        } else if let Some(iid) = &report.of {
            self.iids.insert(iid);
        } else {
            self.is_whole_alert = true;
        }
    }

    fn cover(&self, indicator: &Indicator, decision: &Decision) -> bool {
        self.is_whole_alert
            || self.iids.contains(indicator.iid.as_str())
            || decision
                .value
                .as_ref()
                .is_some_and(|value| self.values.contains(value))
    }
}
