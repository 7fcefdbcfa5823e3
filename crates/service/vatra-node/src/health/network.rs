//! Diagnostic rules for this node's connectivity: isolation, links on the fallback transport, and listeners.

use vatra_api_types::IssueSeverity::{Critical, Note, Warning};
use vatra_api_types::{LinkDownCause, LinkStatus, LinkTransport, Reachability};
use vatra_config::NodeConfig;
use vatra_protocol::WallMs;

use super::maintenance::unless_planned;
use super::{Code, Facts, FindingExt, Findings, finding};

/// Time without any other member from which isolation is critical, in milliseconds. It outlasts a failover and the
/// restart of a node's only peer.
pub(crate) const ISOLATED_AFTER_MS: u64 = 30_000;

/// The state of a running node's links and listeners.
#[derive(Clone, Debug, Default)]
pub(crate) struct NetworkFacts {
    pub links: Vec<LinkStatus>,
    /// Reasons why a listener of the fallback transport is unusable.
    pub listener_errors: Vec<String>,
}

impl NetworkFacts {
    pub(crate) fn new(
        links: Vec<LinkStatus>,
        tcp_error: Option<&str>,
        config: &NodeConfig,
        now: WallMs,
    ) -> NetworkFacts {
        let tls = config
            .mesh
            .fallback
            .as_ref()
            .and_then(|fallback| fallback.tls.as_ref())
            .map(|tls| &tls.certificate);
        let has_expired = tls
            .and_then(|tls| tls.validity())
            .is_some_and(|(_, until)| until < now);
        let tls_error = tls
            .and_then(|tls| tls.error())
            .or(has_expired.then(|| "it has expired".to_owned()))
            .map(|error| format!("the certificate of [mesh.tls] cannot be used: {error}"));
        NetworkFacts {
            links,
            listener_errors: tcp_error
                .map(str::to_owned)
                .into_iter()
                .chain(tls_error)
                .collect(),
        }
    }
}

pub(super) fn check(facts: &Facts, findings: &mut Findings) {
    check_isolation(facts, findings);
    for link in facts.network.links.iter().filter(|link| {
        link.transport
            .is_some_and(|used| used != LinkTransport::Quic)
    }) {
        let name = format!(
            "{}/{}",
            link.member,
            link.name.as_deref().unwrap_or_default()
        );

        let cause = link
            .route_failure
            .as_ref()
            .map_or_else(String::new, |failure| format!(" ({failure})"));
        let message = format!("the link to {name} uses the TCP fallback instead of QUIC{cause}");
        let remedy = "allow UDP to the mesh port in both directions if possible; the link returns to QUIC automatically";
        findings.add(
            finding(Note, Code::LinkFallback, message, remedy)
                .about(name)
                .since(link.since),
        );
    }

    for error in &facts.network.listener_errors {
        let message =
            format!("{error}; peers that cannot use QUIC may be unable to reach this node");
        let remedy = "renew the certificate, or free the port and restart the node; to use only QUIC, set \
             `mesh.fallback = false`";
        findings.add(finding(Warning, Code::MeshListener, message, remedy));
    }
}

/// Reports a node that reaches no other member. That is only a note at first, during announced maintenance, or if a drill
/// is partly the cause.
fn check_isolation(facts: &Facts, findings: &mut Findings) {
    let others = || {
        facts
            .members
            .iter()
            .filter(|member| member.reachability != Reachability::Own)
    };
    if !others().all(|member| member.reachability == Reachability::Unreachable) {
        return;
    }

    // A federation of one member has no such time.
    let Some(since) = others()
        .filter_map(|member| member.since.or(facts.running_since))
        .max()
    else {
        return;
    };

    let is_own_drill = others().any(|member| facts.cuts_off(member));
    let planned_until = facts.coverage.planned_isolation;
    let unplanned_since = since.max(planned_until.unwrap_or(since));
    let is_lasting = unplanned_since.plus(ISOLATED_AFTER_MS) <= facts.at;
    let severity = if is_lasting && !is_own_drill {
        Critical
    } else {
        Note
    };

    // A peer's drill changes only the remedy, because its close code has no end time, unlike a maintenance window.
    let is_peers_drill = others().all(|member| member.cause == Some(LinkDownCause::Drill));
    let remedy = if is_own_drill {
        "pass on urgent alerts by telephone, or end the drill with `vatra link heal`"
    } else if is_peers_drill {
        "pass on urgent alerts by telephone; the other members report a link drill, so ask them when it ends"
    } else {
        "pass on urgent alerts by telephone; check this host's uplink, firewall and DNS, using the errors in the \
         member-unreachable findings"
    };

    let message =
        "this node cannot reach any other member; its alerts stay local, and it receives none";
    let isolated = finding(severity, Code::Isolated, message, remedy).since(Some(since));
    findings.add(unless_planned(isolated, planned_until.as_ref(), facts));
}
