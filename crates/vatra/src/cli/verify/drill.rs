//! `vatra verify --drill`: announces a window, cuts one member off from all others, checks both sides, and heals.
//!
//! The cuts and the window expire by themselves, so the federation also heals if this process is killed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use serde_json::json;
use vatra_api_types::routes::{CutLinks, EndMaintenance, HealLinks, ReadMe, StartMaintenance};
use vatra_api_types::{
    CutRequest, CutTarget, LinkState, MaintenanceRequest, MaintenanceScope, Status,
};
use vatra_client::Error;
use vatra_protocol::MemberCode;

use super::node::{Node, concurrently};
use super::verdict::{Partition, Phase};
use super::verifier::{Coverage, Verifier, warn_of_interference};
use super::watch::catch_first_signal;
use super::{VerifyArgs, junit};
use crate::cli::exit::{Exit, usage};
use crate::cli::print::{self, Printer};
use crate::cli::{input, maintenance};

const REASON: &str = "vatra verify --drill";
/// Duration of the partition if `--for` is not given.
const DEFAULT_DURATION: Duration = Duration::from_secs(60);
/// Time by which the cuts outlast the partition and the timeout of its check, so that they do not expire under slow requests.
const CUT_MARGIN: Duration = Duration::from_secs(60);
/// Maximum time for a cut to close its links, or for a window to arrive after the notice.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval at which a partition that holds is inspected again.
const RECHECK_INTERVAL: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A drill whose preconditions hold.
pub(super) struct Drill<'a> {
    member: MemberCode,
    args: &'a VerifyArgs,
    nodes: &'a [Node],
    /// The nodes of `member`.
    inside: Vec<&'a Node>,
    /// One node in each of its sites.
    announcers: Vec<&'a Node>,
    /// All other members, including those without a listed node.
    others: Vec<MemberCode>,
    duration: Duration,
    cut_seconds: u64,
    window_seconds: u64,
}

/// The phases that have run, each with its name.
type Phases = Vec<(&'static str, Phase)>;

impl<'a> Drill<'a> {
    /// Checks that `member` can be cut off with these `nodes`. Changes nothing.
    pub(super) fn plan(
        member: MemberCode,
        nodes: &'a [Node],
        args: &'a VerifyArgs,
    ) -> anyhow::Result<Drill<'a>> {
        let duration = args.duration.unwrap_or(DEFAULT_DURATION);
        let cut = duration.max(args.timeout).saturating_add(CUT_MARGIN);

        // The window also covers the wait for convergence after the heal.
        let window_seconds = args
            .notice
            .window_seconds(cut.saturating_add(args.timeout))?;

        let inside = Vec::from_iter(nodes.iter().filter(|node| node.member == member));
        if inside.is_empty() || inside.len() == nodes.len() {
            return Err(usage(format!(
                "--drill {member}: list every node of {member}, and at least one of another member"
            )));
        }

        let mut others = BTreeSet::new();
        let mut sites = BTreeMap::<String, Vec<&Node>>::new();
        for node in &inside {
            let status = node.status()?;
            check_ready(node, &status, &inside)?;

            others.extend(status.members.iter().map(|it| it.member));
            sites.entry(status.site).or_default().push(node);
        }
        others.remove(&member);

        // A relay has no authority for its site, so in a site of relays each announces its own absence.
        let mut announcers = Vec::new();
        for site in sites.into_values() {
            match site.iter().find(|node| !node.is_relay_only) {
                Some(reader) => announcers.push(*reader),
                None => announcers.extend(site),
            }
        }

        Ok(Drill {
            member,
            args,
            nodes,
            inside,
            announcers,
            others: others.into_iter().collect(),
            duration,
            cut_seconds: cut.as_secs(),
            window_seconds,
        })
    }

    pub(super) fn run(&self, out: &mut Printer) -> anyhow::Result<Exit> {
        warn_of_interference(self.nodes, None);
        let verifier = Verifier::new(self.nodes, Coverage::ListedNodes, Vec::new());

        let before = self.check(&verifier, None, Instant::now());
        before.print("Before the drill", out)?;
        let is_sound = before.passed();
        let mut phases = vec![("before", before)];

        if is_sound {
            let is_interrupted = catch_first_signal()?;
            let result = self
                .announce(&is_interrupted, out)
                .and_then(|()| self.partition_and_heal(&verifier, &is_interrupted, out));
            self.end_windows();
            phases.extend(result?);
        } else {
            print::warning("nothing was cut, because the federation fails without a drill");
        }

        self.report(&phases, out)
    }

    /// Opens the windows, and waits until every listed node knows them.
    fn announce(&self, is_interrupted: &AtomicBool, out: &mut Printer) -> anyhow::Result<()> {
        let mut last = None;
        for node in &self.announcers {
            let scope = if node.is_relay_only {
                MaintenanceScope::Node
            } else {
                MaintenanceScope::Site
            };
            let request = || StartMaintenance {
                body: MaintenanceRequest {
                    scope,
                    seconds: self.window_seconds,
                    reason: REASON.to_owned(),
                },
            };

            let started = node.api.call(request).with_context(|| {
                format!(
                    "nothing was cut, because {} failed to announce a window",
                    node.name
                )
            })?;
            maintenance::print_announcement(&started, out)?;
            last = Some(started);
        }

        let notice = last.map_or(Duration::ZERO, |it| self.args.notice.begin(&it));
        wait_until(notice, || is_interrupted.load(Ordering::Relaxed));

        let knows_windows = |status: Status| {
            let mut announcers = self.announcers.iter();
            announcers.all(|node| status.maintenance.iter().any(|it| it.node == node.key))
        };
        concurrently(self.nodes, |node| {
            if !wait_until(SETTLE_TIMEOUT, || node.status().is_ok_and(knows_windows)) {
                print::warning(&print::sanitize(&format!(
                    "{} does not know of the window, and may page; it may run an older version",
                    node.name
                )));
            }
        });

        ensure!(
            !is_interrupted.load(Ordering::Relaxed),
            "interrupted; nothing was cut"
        );
        Ok(())
    }

    fn partition_and_heal(
        &self,
        verifier: &Verifier<'_>,
        is_interrupted: &AtomicBool,
        out: &mut Printer,
    ) -> anyhow::Result<Phases> {
        let partitioned = self.partition(verifier, is_interrupted);

        // Some nodes may have cut their links although another has failed to.
        let healed_at = Instant::now();
        self.heal();

        let partitioned = partitioned?;
        partitioned.print(&format!("{} cut off", self.member), out)?;

        let mut healed = self.check(verifier, None, healed_at);
        healed.after_heal = true;
        healed.print("Healed", out)?;
        Ok(vec![("partitioned", partitioned), ("healed", healed)])
    }

    /// Cuts the links, and checks the partition until its time is up, it has leaked, or a signal arrives.
    fn partition(
        &self,
        verifier: &Verifier<'_>,
        is_interrupted: &AtomicBool,
    ) -> anyhow::Result<Phase> {
        let cut_at = Instant::now();
        self.cut()?;
        print::note(&format!(
            "{} is cut off for {}; Ctrl-C heals early",
            self.member,
            humantime::format_duration(self.duration)
        ));

        let names = |is_inside: bool| {
            let nodes = self.nodes.iter();
            let group = nodes.filter(|node| (node.member == self.member) == is_inside);
            Vec::from_iter(group.map(|node| node.name.clone()))
        };
        let partition = Partition {
            groups: vec![names(true), names(false)],
            since: input::now(),
        };

        let mut phase = self.check(verifier, Some(partition), Instant::now());
        while phase.partition_holds == Some(true)
            && let Some(remaining) = self.duration.checked_sub(cut_at.elapsed())
            && !wait_until(remaining.min(RECHECK_INTERVAL), || {
                is_interrupted.load(Ordering::Relaxed)
            })
        {
            verifier.recheck_partition(&mut phase);
        }
        Ok(phase)
    }

    /// Cuts every node of the member off from the other members, and waits for its links to close.
    fn cut(&self) -> anyhow::Result<()> {
        // `CutTarget::All` would cut off the siblings too.
        let body = CutRequest {
            members: CutTarget::Members(self.others.clone()),
            nodes: Vec::new(),
            seconds: self.cut_seconds,
            reason: REASON.to_owned(),
        };
        let is_cut_off = |status: Status| {
            let mut links = status.links.iter();
            links.all(|link| link.member == self.member || link.state != LinkState::Up)
        };

        let results = concurrently(&self.inside, |node| -> Result<(), Error> {
            node.api.call(|| CutLinks { body: body.clone() })?;

            // A link that stays up fails the check of the partition.
            wait_until(SETTLE_TIMEOUT, || node.status().is_ok_and(is_cut_off));
            Ok(())
        });
        for (node, result) in self.inside.iter().zip(results) {
            result.with_context(|| format!("{} failed to cut its links", node.name))?;
        }
        Ok(())
    }

    fn heal(&self) {
        concurrently(&self.inside, |node| {
            if let Err(error) = node.api.call(|| HealLinks {}) {
                print::warning(&print::sanitize(&format!(
                    "failed to heal the links of {}; run `vatra link heal` there: {error}",
                    node.name
                )));
            }
        });
    }

    fn end_windows(&self) {
        for node in &self.announcers {
            if let Err(error) = node.api.call(|| EndMaintenance {}) {
                print::warning(&print::sanitize(&format!(
                    "failed to end the window of {}; run `vatra node maintenance --end` there: {error}",
                    node.name
                )));
            }
        }
    }

    /// Publishes probes and waits for convergence, which is timed from `started`.
    fn check(
        &self,
        verifier: &Verifier<'_>,
        partition: Option<Partition>,
        started: Instant,
    ) -> Phase {
        let availability = verifier.publish_probes(partition.as_ref());
        verifier.wait_for_convergence(availability, partition, started, self.args.timeout)
    }

    fn report(&self, phases: &Phases, out: &mut Printer) -> anyhow::Result<Exit> {
        let passed = phases.iter().all(|(_, phase)| phase.passed());
        if out.is_json() {
            let phases = Vec::from_iter(phases.iter().map(|(_, phase)| phase));
            out.json(&json!({"passed": passed, "drill": self.member, "phases": phases}))?;
        } else {
            let unlisted = phases.iter().flat_map(|(_, it)| &it.findings.not_verified);
            let names = Vec::from_iter(BTreeSet::from_iter(unlisted.map(String::as_str)));
            if !names.is_empty() {
                out.line(&print::sanitize(&format!(
                    "Not verified: {}",
                    names.join(", ")
                )))?;
            }

            let verdict = if passed { "PASS" } else { "FAIL" };
            out.line(&format!("Verdict: {}", print::health(passed, verdict)))?;
        }

        if let Some(path) = &self.args.junit {
            let named = Vec::from_iter(phases.iter().map(|(name, phase)| (*name, phase)));
            junit::save(path, &named)?;
        }
        Ok(if passed { Exit::Success } else { Exit::Failure })
    }
}

/// Checks that `node` can cut its links, and that it knows no node of its member that is not `listed`.
fn check_ready(node: &Node, status: &Status, listed: &[&Node]) -> anyhow::Result<()> {
    let Node { name, member, .. } = node;
    let role = node.api.call(|| ReadMe {})?.role;
    if !["operator", "admin"].contains(&&*role) {
        return Err(usage(format!(
            "the token of {name} has the role {role}; a drill needs `operator` at each node of {member}"
        )));
    }

    let own = status.members.iter().filter(|it| it.member == *member);
    for sibling in own.flat_map(|it| &it.nodes) {
        if listed.iter().all(|it| it.key != sibling.node) {
            return Err(usage(format!(
                "{} of {member} is not listed, and would relay across the partition; add its own URL, or revoke it if it \
                 is gone",
                sibling.name
            )));
        }
    }

    // The drill would replace them, and end them when it is over.
    if !status.cuts.is_empty() {
        bail!("{name} already has a link cut; end it with `vatra link heal`");
    }
    if status.maintenance.iter().any(|it| it.node == node.key) {
        bail!("{name} is in maintenance; end that with `vatra node maintenance --end`");
    }
    Ok(())
}

/// Waits until `condition` holds, but for at most `timeout`. Returns whether it holds.
fn wait_until(timeout: Duration, mut condition: impl FnMut() -> bool) -> bool {
    let started = Instant::now();
    while !condition() {
        if started.elapsed() >= timeout {
            return false;
        }
        thread::sleep(POLL_INTERVAL);
    }
    true
}
