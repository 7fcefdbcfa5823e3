//! The maintenance windows that this node has announced or received (docs/design/health.md).
//!
//! Like a silence in Alertmanager, a window always ends, and affects only notification. [`Coverage`] says whose absence the
//! windows excuse.

mod coverage;
mod explanation;

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use vatra_api_types::{CutStatus, MaintenanceRequest, MaintenanceScope, MaintenanceWindow};
use vatra_protocol::certificate::NodeCertificate;
use vatra_protocol::limits::WINDOW_SECONDS_MAX;
use vatra_protocol::wire::Window;
use vatra_protocol::{MemberCode, MonoMs, NodeKey, WallMs};
use vatra_replica::{Now, Trust, WindowReport};
use vatra_runtime::clock::Clock;

pub(crate) use self::coverage::Coverage;
use self::explanation::{is_isolated, unexplained_absences};

/// Smallest jump of the wall clock that moves the windows, in milliseconds. Below it, their times stay exactly the same.
const CLOCK_JUMP_MS_MIN: u64 = 1_000;
/// Time within which the links that one piece of work interrupts all drop, or all return, in milliseconds.
const LINK_SPREAD_MS: u64 = 10_000;

/// The last window of each node, also after its end, from which an overrun is counted.
pub(crate) type LastWindows = BTreeMap<NodeKey, KnownWindow>;

/// The windows of a running node. No method blocks.
pub(crate) struct Windows {
    clock: Clock,
    state: Mutex<State>,
}

/// A window as this node has recorded it. Its times are by this node's clock, unless they say otherwise.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KnownWindow {
    name: String,
    member: MemberCode,
    site: String,
    scope: MaintenanceScope,
    /// The end in the announcement, by which a repetition is recognised.
    announced_until: WallMs,
    /// The clock of the announcing node when it last opened or withdrew the window.
    signed_at: WallMs,
    /// The time at which that arrived.
    heard_at: WallMs,
    until: WallMs,
    is_withdrawn: bool,
    /// The nodes that have been unreachable since before the window, or that it does not explain for another reason.
    absent: BTreeSet<NodeKey>,
    /// Whether this node has become isolated by an absence that no window explains.
    #[serde(default)]
    has_unplanned_isolation: bool,
    reason: Option<String>,
    by: Option<String>,
}

/// What this node knows about an admitted node, which may be itself.
pub(crate) struct NodeView<'a> {
    pub(crate) certificate: &'a NodeCertificate,
    pub(crate) is_reachable: bool,
    /// The start of its current reachability, or `None` if it has not been seen since this node started.
    pub(crate) since: Option<WallMs>,
    pub(crate) report: Option<WindowReport>,
    /// The nodes to which it had links according to its last beacon.
    pub(crate) neighbours: &'a [NodeKey],
}

struct State {
    own: NodeCertificate,
    windows: LastWindows,
    /// The time since which each node has been unreachable for a reason other than work at this node.
    missed_since: BTreeMap<NodeKey, MonoMs>,
    /// The clock reading to which the times in `windows` refer.
    anchor: Now,
    now: Now,
}

impl Windows {
    pub(crate) fn new(own: NodeCertificate, clock: Clock) -> Windows {
        Windows {
            clock,
            state: Mutex::new(State::new(own, clock.now())),
        }
    }

    /// Continues with the windows that an earlier process has saved.
    pub(crate) fn restore(&self, saved: LastWindows) {
        self.lock().restore(saved);
    }

    pub(crate) fn to_save(&self) -> LastWindows {
        self.lock().windows.clone()
    }

    /// Opens this node's window, which replaces its earlier one.
    pub(crate) fn open(
        &self,
        request: MaintenanceRequest,
        by: &str,
        nodes: &[NodeView<'_>],
    ) -> MaintenanceWindow {
        self.lock().open(request, by, nodes)
    }

    /// Ends this node's window. Returns `false` if none was open.
    pub(crate) fn end(&self) -> bool {
        self.lock().end()
    }

    /// Records what the admitted `nodes` announce, and forgets the windows of all others. `drill` has the links that this
    /// node has cut.
    pub(crate) fn follow(&self, nodes: &[NodeView<'_>], drill: Option<&CutStatus>) {
        let mut state = self.lock();
        state.follow(nodes);
        state.exclude_unrelated_absences(nodes, drill);
    }

    /// Returns the window that this node's beacons must carry.
    pub(crate) fn announced(&self) -> Option<Window> {
        let state = self.lock();
        let (_, own) = state.open_windows().find(|it| *it.0 == state.own.key)?;
        Some(Window {
            until: own.announced_until,
            is_for_site: own.scope == MaintenanceScope::Site,
        })
    }

    /// Returns whether this node's siblings should run the site's sinks and sources.
    pub(crate) fn is_handing_over(&self) -> bool {
        self.announced().is_some_and(|window| !window.is_for_site)
    }

    /// Returns the open windows of all nodes.
    pub(crate) fn list(&self) -> Vec<MaintenanceWindow> {
        let state = self.lock();
        let open = state.open_windows();
        open.map(|(node, window)| window.describe(*node)).collect()
    }

    /// Returns the open windows that cover this node: its own, and those of its site.
    pub(crate) fn covering(&self) -> Vec<MaintenanceWindow> {
        let state = self.lock();
        let open = state.open_windows();
        open.filter(|(node, window)| window.covers(node, &state.own))
            .map(|(node, window)| window.describe(*node))
            .collect()
    }

    /// Returns the end of the last open window that covers this node.
    pub(crate) fn covered_until(&self) -> Option<WallMs> {
        self.covering().iter().map(|window| window.until).max()
    }

    pub(crate) fn coverage(&self, trust: &Trust) -> Coverage {
        let members = trust.charter().current().members.iter();
        let members = Vec::from_iter(members.map(|member| member.code));

        let state = self.lock();
        let nodes = Vec::from_iter(trust.nodes());
        Coverage::of(&state.windows, &state.own, &members, &nodes)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        state.advance(self.clock.now());
        state
    }
}

impl KnownWindow {
    fn end(&self) -> WallMs {
        if self.is_withdrawn {
            self.until.min(self.heard_at)
        } else {
            self.until
        }
    }

    fn is_at_site_of(&self, node: &NodeCertificate) -> bool {
        (self.member, &self.site) == (node.member, &node.site)
    }

    /// Returns whether this window of `announcer` covers `node`. It never covers an absence that preceded it.
    fn covers(&self, announcer: &NodeKey, node: &NodeCertificate) -> bool {
        let is_site_covered = self.scope == MaintenanceScope::Site && self.is_at_site_of(node);
        node.key == *announcer || (is_site_covered && !self.absent.contains(&node.key))
    }

    fn describe(&self, node: NodeKey) -> MaintenanceWindow {
        MaintenanceWindow {
            node,
            name: self.name.clone(),
            member: self.member,
            site: self.site.clone(),
            scope: self.scope,
            until: self.end(),
            reason: self.reason.clone(),
            by: self.by.clone(),
        }
    }
}

impl State {
    fn new(own: NodeCertificate, now: Now) -> State {
        State {
            own,
            windows: LastWindows::new(),
            missed_since: BTreeMap::new(),
            anchor: now,
            now,
        }
    }

    /// Sets the time. The windows move with a jump of the wall clock, so that they count down on the monotonic one.
    fn advance(&mut self, now: Now) {
        self.now = now;
        let expected = self.anchor.wall.plus(now.mono.since(self.anchor.mono));
        if now.wall.0.abs_diff(expected.0) < CLOCK_JUMP_MS_MIN {
            return;
        }

        let moved = |time: WallMs| WallMs(time.plus(now.wall.0).0.saturating_sub(expected.0));
        for window in self.windows.values_mut() {
            window.heard_at = moved(window.heard_at);
            window.until = moved(window.until);
        }
        self.anchor = now;
    }

    fn restore(&mut self, mut saved: LastWindows) {
        // A clock that was set back while the node was down would prolong a window.
        let latest = self.now.wall.plus(CLOCK_JUMP_MS_MIN);
        saved.retain(|_, window| window.heard_at <= latest);
        self.windows = saved;
    }

    fn open_windows(&self) -> impl Iterator<Item = (&NodeKey, &KnownWindow)> {
        let windows = self.windows.iter();
        windows.filter(|(_, window)| window.end() > self.now.wall)
    }

    fn open(
        &mut self,
        request: MaintenanceRequest,
        by: &str,
        nodes: &[NodeView<'_>],
    ) -> MaintenanceWindow {
        let now = self.now.wall;
        let until = now.plus(request.seconds.min(WINDOW_SECONDS_MAX) * 1000);
        let window = KnownWindow {
            reason: Some(request.reason),
            by: Some(by.to_owned()),
            ..self.new_window(&self.own, request.scope, until, now, nodes)
        };

        let described = window.describe(self.own.key);
        self.windows.insert(self.own.key, window);
        described
    }

    fn end(&mut self) -> bool {
        let now = self.now.wall;
        let own = self.windows.get_mut(&self.own.key);
        let Some(window) = own.filter(|window| window.end() > now) else {
            return false;
        };

        window.is_withdrawn = true;
        window.heard_at = now;
        true
    }

    fn follow(&mut self, nodes: &[NodeView<'_>]) {
        let is_admitted = |key: &NodeKey| nodes.iter().any(|it| it.certificate.key == *key);
        self.windows.retain(|key, _| is_admitted(key));

        for node in nodes {
            if let Some(report) = node.report {
                self.receive(node, report, nodes);
            }
        }

        // If a node that has returned is lost again, that is a new absence.
        for window in self.windows.values_mut() {
            if window.end() > self.now.wall {
                for node in nodes.iter().filter(|node| node.is_reachable) {
                    window.absent.remove(&node.certificate.key);
                }
                window.has_unplanned_isolation &= is_isolated(&self.own, nodes);
            }
        }
    }

    /// Keeps the windows that cover this node from excusing a lasting absence that its work or its `drill` does not explain.
    fn exclude_unrelated_absences(&mut self, nodes: &[NodeView<'_>], drill: Option<&CutStatus>) {
        let earlier = std::mem::take(&mut self.missed_since);
        let is_isolated = is_isolated(&self.own, nodes);

        let now = self.now;
        for other in unexplained_absences(&self.own, nodes, drill) {
            let since = earlier.get(&other.key).copied().unwrap_or(now.mono);
            self.missed_since.insert(other.key, since);
            if now.mono.since(since) < LINK_SPREAD_MS {
                continue;
            }

            let is_announced = self.open_windows().any(|(key, it)| it.covers(key, other));
            for (announcer, window) in &mut self.windows {
                let is_ours = window.end() > now.wall && window.covers(announcer, &self.own);
                if !is_ours || window.covers(announcer, other) {
                    continue;
                }

                let is_new = window.absent.insert(other.key);
                window.has_unplanned_isolation |= is_new && is_isolated && !is_announced;
            }
        }
    }

    fn receive(&mut self, node: &NodeView<'_>, report: WindowReport, nodes: &[NodeView<'_>]) {
        let announcer = node.certificate;
        let now = self.now.wall;
        let heard_at = WallMs(now.0.saturating_sub(self.now.mono.since(report.since)));

        // A relay has no authority in its site.
        let scope = match report.window {
            Some(window) if window.is_for_site && !announcer.is_relay => MaintenanceScope::Site,
            _ => MaintenanceScope::Node,
        };

        if let Some(known) = self.windows.get_mut(&announcer.key) {
            // After our restart, a peer may relay a beacon that is older than the one that we have saved.
            let is_outdated = !node.is_reachable && report.clock < known.signed_at;
            if is_outdated || heard_at < known.heard_at {
                return;
            }

            // A repetition prolongs nothing. It can undo a withdrawal, because the first beacon after a start may lack the window.
            let is_same = |it: Window| (it.until, scope) == (known.announced_until, known.scope);
            if report.window.is_none_or(is_same) {
                if known.is_withdrawn != report.window.is_none() && known.until > heard_at {
                    known.is_withdrawn = report.window.is_none();
                    known.heard_at = heard_at;
                    known.signed_at = report.clock;
                }
                return;
            }
        }

        let Some(Window { until, .. }) = report.window else {
            return;
        };

        // Neither a wrong clock at one end nor the late relay of a beacon may prolong the window.
        let by_their_clock = now.plus(until.0.saturating_sub(report.clock.0));
        let longest = heard_at.plus(WINDOW_SECONDS_MAX * 1000);
        let window = KnownWindow {
            until: until.min(by_their_clock).min(longest),
            signed_at: report.clock,
            ..self.new_window(announcer, scope, until, heard_at, nodes)
        };
        self.windows.insert(announcer.key, window);
    }

    fn new_window(
        &self,
        announcer: &NodeCertificate,
        scope: MaintenanceScope,
        until: WallMs,
        heard_at: WallMs,
        nodes: &[NodeView<'_>],
    ) -> KnownWindow {
        let replaced = self.windows.get(&announcer.key);
        let replaced = replaced.filter(|window| window.end() > heard_at);

        let mut absent = BTreeSet::new();
        for node in nodes {
            let other = node.certificate;
            let was_absent = !node.is_reachable && node.since.is_none_or(|it| it < heard_at);
            let is_concerned = [other.member, self.own.member].contains(&announcer.member);

            // An extension goes on excusing what the window has excused.
            let was_excused = replaced.is_some_and(|window| {
                let is_cut_off = window.member != other.member;
                window.covers(&announcer.key, other)
                    || (is_cut_off && !window.absent.contains(&other.key))
            });
            if was_absent && is_concerned && !was_excused && other.key != announcer.key {
                absent.insert(other.key);
            }
        }

        KnownWindow {
            name: announcer.node.clone(),
            member: announcer.member,
            site: announcer.site.clone(),
            scope,
            announced_until: until,
            signed_at: heard_at,
            heard_at,
            until,
            is_withdrawn: false,
            absent,
            has_unplanned_isolation: replaced.is_some_and(|it| it.has_unplanned_isolation),
            reason: None,
            by: None,
        }
    }
}

#[cfg(test)]
mod tests;
