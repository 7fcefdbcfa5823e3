//! Diagnostic rules for other nodes and members: reachability, replication lag, forks, charters and certificates.

use std::collections::{BTreeMap, BTreeSet};

use vatra_api_types::IssueSeverity::{Critical, Note, Warning};
use vatra_api_types::{
    Finding, ForkStatus, LinkDownCause, MemberStatus, NodeStatus, Reachability, RefusedBranch,
    SuppressionStatus,
};
use vatra_config::is_sibling;
use vatra_projection::incarnations::REVEALED;
use vatra_protocol::certificate::NodeCertificate;
use vatra_protocol::limits::STRAYS_MAX;
use vatra_protocol::{LogId, MemberCode, RecordId};
use vatra_runtime::maintenance::revoked::RevokedEntries;

use super::maintenance::unless_planned;
use super::{Code, Facts, FindingExt, Findings, IncarnationInfo, finding};

/// Replication lag at which a warning is raised, in seconds.
const LAG_WARNING_SECONDS: u64 = 60;

pub(super) fn check(facts: &Facts, findings: &mut Findings) {
    check_members(facts, findings);
    check_forks(facts, findings);
    check_revoked_entries(facts, findings);
    check_suppressions(facts, findings);
    check_certificates(facts, findings);
    check_charters(facts, findings);

    for cut in &facts.cuts {
        let peers = cut.peers();
        let message = format!(
            "a drill started by {} has cut this node off from {peers}: {}",
            cut.by, cut.reason
        );

        let remedy = format!(
            "wait for the drill to end, or run `vatra link heal --dir {}`",
            facts.paths.dir.display()
        );
        findings.add(finding(Note, Code::Drill, message, remedy).since(Some(cut.since)));
    }
}

/// Reports a split charter: two different epochs with the same number, both with enough signatures.
fn check_charters(facts: &Facts, findings: &mut Findings) {
    if facts.other_charters.is_empty() {
        return;
    }

    let (epoch, _) = facts.charter_epochs;
    let message = format!(
        "the federation has two conflicting charters: the epochs up to {epoch} at {} differ from this node's, \
             so members and revocations in one charter do not apply under the other",
        facts.other_charters.join(", ")
    );

    let remedy = format!(
        "agree by telephone which charter to keep. On a node that has it, run `vatra charter new --dir {} --out \
             DRAFT` and add the members and revocations that only the other charter has (compare `vatra charter show \
             --dir DIR` on both sides). Collect the signatures and apply the draft on that node; all nodes then \
             adopt it. If both charters have gained further epochs since the split, stop the nodes that have the \
             discarded one, replace their charter.vatra with the new charter, and start them again",
        facts.paths.dir.display()
    );
    findings.add(finding(Critical, Code::CharterSplit, message, remedy));
}

/// Reports entries of a revoked key that arrived before the revocation did. They have been retracted, but people may
/// already have acted on them.
fn check_revoked_entries(facts: &Facts, findings: &mut Findings) {
    for revoked in &facts.revoked {
        let at_least = if revoked.is_truncated {
            "at least "
        } else {
            ""
        };

        let unreadable = match revoked.unreadable {
            0 => String::new(),
            count => format!(" ({count} more cannot be read)"),
        };
        let message = format!(
            "{at_least}{} entries from {} ({}){unreadable} follow the last valid entry of its revoked key but \
                 arrived before the revocation; they have been retracted and are kept as evidence; {}",
            revoked.entries,
            revoked.name,
            revoked.member,
            describe_affected_records(revoked)
        );

        let rest = if revoked.is_truncated {
            "; `vatra tail --from-start` shows the records that are not listed here as `retracted` events"
        } else {
            ""
        };
        let remedy = format!(
            "notify everyone who acted on these records; {} must republish the genuine ones from another \
                 node{rest}",
            revoked.member
        );

        let records = revoked.records.clone();
        findings.add(Finding {
            records,
            ..finding(Note, Code::RevokedEntries, message, remedy).about(revoked.log)
        });
    }
}

/// Describes the records that entries of a revoked key affected, listing the first few by ID.
fn describe_affected_records(revoked: &RevokedEntries) -> String {
    let count = revoked.records.len();
    let named: Vec<String> = revoked
        .records
        .iter()
        .take(LISTED_RECORDS_MAX)
        .map(ToString::to_string)
        .collect();
    match count - named.len() {
        0 if count == 0 => "they affected no readable record".to_owned(),
        0 => format!("they affected these records: {}", named.join(", ")),
        more => format!(
            "they affected {count} records: {} and {more} more (`vatra doctor --json` lists all of them under \
                 `records`)",
            named.join(", ")
        ),
    }
}

/// Maximum number of record IDs in the message of a finding.
const LISTED_RECORDS_MAX: usize = 16;

fn check_members(facts: &Facts, findings: &mut Findings) {
    let in_grace_period = facts.is_in_grace_period();
    for member in &facts.members {
        match member.reachability {
            // The startup grace period applies only to members that have not been seen yet. Losing contact is reported
            // immediately.
            Reachability::Unreachable
                if (in_grace_period && member.since.is_none()) || facts.cuts_off(member) => {}
            Reachability::Unreachable => report_unreachable_member(facts, member, findings),
            Reachability::Own | Reachability::Linked | Reachability::Relayed => {
                for node in &member.nodes {
                    check_node(facts, member, node, in_grace_period, findings);
                }
            }
        }

        let behind = member.behind;
        if behind.entries > 0 && behind.seconds >= LAG_WARNING_SECONDS {
            let eta = behind.eta_seconds.map_or_else(
                || "none are arriving at the moment".to_owned(),
                |eta| format!("catch-up should finish in about {eta} s"),
            );
            let message = format!(
                "{} entries from {} have not reached this node, some for {} s; {eta}",
                behind.entries, member.member, behind.seconds
            );
            let mut refused = facts.newer_formats.iter();
            let remedy = if refused.any(|(format, _)| format.member == member.member) {
                "upgrade this node, because it has refused entries of that member that need a later version"
            } else {
                "check the links with `vatra status`; the node keeps requesting missing entries until they arrive"
            };
            findings.add(finding(Warning, Code::Behind, message, remedy).about(member.member));
        }
    }
}

/// The remedy for a link that fails over versions. The reason of the failure names both.
const UPGRADE_REMEDY: &str = "upgrade the node with the lower version, or ask its member to; until then, pass on urgent \
                              alerts by telephone unless other nodes relay them";

fn report_unreachable_member(facts: &Facts, member: &MemberStatus, findings: &mut Findings) {
    let code = member.member;
    let reason = last_error(member.reason.as_deref());
    let message = if member.nodes.is_empty() {
        format!("no node of {code} has been seen since this node started{reason}")
    } else {
        let state = if member.since.is_some() {
            "is unreachable"
        } else {
            "has not been seen since this node started"
        };
        format!(
            "{code} {state}{reason}; alerts are not being exchanged with it in either direction"
        )
    };

    let remedy = if member.cause == Some(LinkDownCause::Version) {
        UPGRADE_REMEDY.to_owned()
    } else if member.cause == Some(LinkDownCause::Drill) {
        format!("ask {code} when its link drill ends; pass on urgent alerts by telephone")
    } else if member.nodes.is_empty() {
        format!(
            "ask {code} whether its nodes are running and at which addresses; first contact uses the addresses \
             in the charter"
        )
    } else if member.cause == Some(LinkDownCause::Rejected) {
        "its charter differs from this node's or does not admit this node; get charter.vatra from a \
         member and import it with `vatra join accept`, which reports the details"
            .to_owned()
    } else {
        format!(
            "ask {code} whether its nodes are running; check addresses, DNS and firewalls in \
             both directions; pass on urgent alerts by telephone"
        )
    };

    let unreachable = finding(Warning, Code::MemberUnreachable, message, remedy)
        .about(code)
        .since(member.since);
    let planned_until = facts.coverage.planned_members.get(&code);
    findings.add(unless_planned(unreachable, planned_until, facts));
}

/// Formats the reason for a link failure as the suffix of a message.
fn last_error(reason: Option<&str>) -> String {
    match reason {
        Some(reason) => format!(" (last error: {reason})"),
        None => String::new(),
    }
}

fn check_node(
    facts: &Facts,
    member: &MemberStatus,
    node: &NodeStatus,
    in_grace_period: bool,
    findings: &mut Findings,
) {
    let name = format!("{}/{}", member.member, node.name);
    if node.writable == Some(false) {
        let message = format!("{name} reports that its store is read-only");
        let remedy = format!("notify {} if it is not already aware", member.member);
        findings.add(finding(Note, Code::PeerReadOnly, message, remedy).about(&name));
    }

    let is_peer = facts.peers.contains(&node.node);
    let is_down = matches!(
        node.reachability,
        Reachability::Relayed | Reachability::Unreachable
    );
    if is_peer && is_down && !in_grace_period && !facts.cuts_off_node(member, node.node) {
        let reason = last_error(node.reason.as_deref());
        let certificate = |key| {
            facts
                .received_certificates
                .iter()
                .find(|certificate| certificate.key == key)
        };

        let own = facts.certificates.first();
        let other = certificate(node.node);
        let (severity, effect) = if node.reachability == Reachability::Unreachable {
            (Warning, "it is not reachable through other nodes either")
        } else if own
            .zip(other)
            .is_some_and(|(own, other)| is_sibling(own, other))
        {
            (
                Warning,
                "other nodes are relaying its entries, but the nodes of a site need direct links to agree on claims",
            )
        } else {
            (Note, "other nodes are relaying its entries")
        };

        let message = format!("the link to {name} is down{reason}; {effect}");
        let remedy = match other {
            Some(other) if is_rebuilt(facts, other) => revocation_remedy(facts, other),
            _ if node.cause == Some(LinkDownCause::Version) => UPGRADE_REMEDY.to_owned(),
            _ => "check that the node is running and that its mesh port is open for UDP and TCP; this node reconnects \
                  automatically; if it is gone for good, its member must revoke it with `vatra node revoke`"
                .to_owned(),
        };
        let link_down = finding(severity, Code::LinkDown, message, remedy)
            .about(&name)
            .since(node.since);
        let planned_until = facts.coverage.planned_nodes.get(&node.node);
        findings.add(unless_planned(link_down, planned_until, facts));
    }
}

/// Reports that the site cannot agree on claims, and names the siblings that this node is waiting for.
pub(super) fn check_site_quorum(facts: &Facts, findings: &mut Findings) {
    // Raft stops while the store rejects writes, which has its own finding.
    let is_writable = facts.store.read_only_reason.is_none();
    if !facts.lacks_site_quorum || !is_writable || facts.is_in_grace_period() {
        return;
    }

    let message = "this node cannot reach a majority of its site; alerts and streams still work, but claims are rejected";
    let remedy = match facts.unlinked_siblings.as_slice() {
        [] => "run `vatra doctor` on the other nodes of the site".to_owned(),
        [name] => format!(
            "start {name}; if it is permanently gone, revoke it with `vatra node revoke {name}`"
        ),
        names => format!(
            "start {}; if one is permanently gone, revoke it with `vatra node revoke NAME`",
            names.join(" and ")
        ),
    };

    // A name can have several keys after a rebuild, of which only the newest is a sibling.
    let planned_until = |name: &String| {
        let certificates = facts.received_certificates.iter();
        let named = certificates.filter(|it| it.member == facts.member && it.node == *name);
        let newest = named.max_by_key(|it| it.serial)?;
        facts.coverage.planned_nodes.get(&newest.key)
    };
    let ends = facts.unlinked_siblings.iter().map(planned_until);

    let no_quorum = finding(Warning, Code::SiteQuorum, message, remedy);
    findings.add(unless_planned(no_quorum, ends.min().flatten(), facts));
}

/// Returns whether a node with a newer key has taken the name of `old`, as when a host is rebuilt.
fn is_rebuilt(facts: &Facts, old: &NodeCertificate) -> bool {
    let mut certificates = facts.received_certificates.iter();
    certificates.any(|newer| newer.key != old.key && replaces(newer, old))
}

/// Returns the remedy for the missing link to the old key of a rebuilt host.
fn revocation_remedy(facts: &Facts, old: &NodeCertificate) -> String {
    let NodeCertificate {
        member, node, key, ..
    } = old;

    let action = if *member == facts.member {
        "revoke".to_owned()
    } else {
        format!("ask {member} to revoke")
    };

    // The name would be ambiguous, so the command has the key.
    format!(
        "{node} now has a newer key, but its old key is still valid; {action} the old key with \
         `vatra node revoke {key} --dir DIR --member KEYS`"
    )
}

fn check_forks(facts: &Facts, findings: &mut Findings) {
    for fork in &facts.forks {
        // Whoever has signed a cutoff has accepted the branches that it pins.
        if fork.ended {
            if let Some(seq) = fork.unpinned_seq {
                findings.add(unpinned_branch(facts, fork, seq));
            } else if let Some(branch) = fork.refused {
                findings.add(refused_branch(facts, fork, branch));
            } else if is_full(fork) {
                findings.add(incomplete_branches(fork));
            }
            continue;
        }

        let is_own = fork.node == facts.node;
        let owner = if is_own {
            "this node's".to_owned()
        } else {
            format!("{}/{}'s", fork.member, fork.name)
        };
        let message = format!(
            "{owner} log {} is forked: it has two different entries with sequence number {}; both branches are \
                 kept and marked as forked, so no data is lost",
            fork.log, fork.seq
        );

        let suffix = if fork.settled {
            "; the node has since moved to a new log"
        } else {
            ""
        };

        let remedy = match (is_own, fork.settled) {
            (true, true) => {
                "find out whether a second node uses this key or an old copy of the store was restored; review \
                     the alerts marked `forked` and cancel the incorrect ones"
                    .to_owned()
            }
            (true, false) => "restart the node so that it opens a new incarnation".to_owned(),
            (false, _) => format!(
                "ask {} to run `vatra doctor` on that node: either a copy of it is running or its key is \
                     stolen; verify its alerts marked `forked` by telephone",
                fork.member
            ),
        };

        let severity = if fork.settled && !is_own {
            Note
        } else {
            Warning
        };

        let successor = incarnation_after_fork(facts, fork).filter(|_| is_own && fork.settled);
        let is_old = successor.is_some_and(|incarnation| {
            facts.at.0.saturating_sub(incarnation.opened.0) > FORK_FRESH_MS
        });
        let severity = if is_old { Note } else { severity };

        // If the log was abandoned for another reason, the fork may have been detected later, at an unknown time.
        let is_caused_by_fork =
            |incarnation: &&IncarnationInfo| incarnation.reason.as_deref() == Some(REVEALED);
        let since = successor
            .filter(is_caused_by_fork)
            .map(|incarnation| incarnation.opened);
        findings.add(
            finding(severity, Code::Fork, format!("{message}{suffix}"), remedy)
                .about(fork.log)
                .since(since),
        );
    }
}

/// Returns whether a forked log has more entries than a node accepts from its fork point on.
fn is_full(fork: &ForkStatus) -> bool {
    fork.strays >= STRAYS_MAX as u64
}

/// Returns the finding about the ended log of `fork`, which has reached the limit of strays.
fn incomplete_branches(fork: &ForkStatus) -> Finding {
    let ForkStatus {
        log,
        name,
        member,
        seq,
        ..
    } = fork;
    let message = format!(
        "the ended log {log} of {member}/{name} is forked at entry {seq}, and a node accepts only {STRAYS_MAX} entries \
         from there on, so nodes may show different records"
    );
    let remedy = format!(
        "{member} revokes the key again with `--keep` below that entry, and publishes the retracted alerts again"
    );
    finding(Warning, Code::Fork, message, remedy).about(log)
}

/// Returns the finding about the ended log of `fork`, whose cutoff does not pin the branches that begin at `seq`.
fn unpinned_branch(facts: &Facts, fork: &ForkStatus, seq: u64) -> Finding {
    let ForkStatus {
        log,
        node,
        name,
        member,
        ..
    } = fork;
    let records = facts.forked_records.get(log).cloned().unwrap_or_default();

    let mut message = format!(
        "a retired key of {member}/{name} may be in use: its ended log {log} has a branch at entry {seq} that its cutoff \
         does not name, and both branches are in effect"
    );
    if is_full(fork) {
        message.push_str(&format!(
            "; a node accepts only {STRAYS_MAX} entries from there on, so nodes may differ until the log is cut below it"
        ));
    }
    if !records.is_empty() {
        let named = list_records(&records);
        message.push_str(&format!("; the records that they change include {named}"));
    }

    let below = seq
        .checked_sub(1)
        .map_or("none".to_owned(), |seq| seq.to_string());
    let remedy = format!(
        "verify these records with {member} by telephone; if one is forged, {member} runs `vatra node revoke {node} --keep \
         {log}:{below}`, which also retracts the later genuine entries; if both branches are genuine, it uses `--keep \
         {log}:all`; for a removed member, use `vatra charter revoke` instead; this finding names at most \
         {LISTED_RECORDS_MAX} records, and none that you cannot read or that is in quarantine, so {member} must check all \
         alerts that are marked `forked`, with TLP:RED clearance, before it accepts the branches"
    );

    Finding {
        records,
        ..finding(Critical, Code::Fork, message, remedy).about(log)
    }
}

/// Returns the finding about the ended log of `fork`, which has a `branch` that has no effect at this node.
fn refused_branch(facts: &Facts, fork: &ForkStatus, branch: RefusedBranch) -> Finding {
    let ForkStatus {
        log,
        node,
        name,
        member,
        ..
    } = fork;
    let RefusedBranch { seq, last_seq, .. } = branch;
    let cause = format!(
        "a clone or a thief has used a retired key of {member}/{name}: its ended log {log} has a branch at entry {seq} \
         that its cutoff does not name"
    );
    let revoke = format!("`vatra node revoke {node} --keep {log}:all`");

    if !branch.proven {
        let message = format!(
            "{cause}; this node has kept the branch that it received first, but a later entry is pruned, so it cannot \
             prove that this is the genuine one"
        );
        let remedy = format!(
            "compare `vatra digest` with {member}, and let a node that differs fetch its store again; {member} then runs \
             {revoke} at a node that shows its genuine alerts; for a removed member, use `vatra charter revoke` instead"
        );
        return finding(Critical, Code::Fork, message, remedy).about(log);
    }

    let records = facts.forked_records.get(log).cloned().unwrap_or_default();
    let mut message = format!("{cause}; that branch has no effect at this node");
    if !records.is_empty() {
        let named = list_records(&records);
        message.push_str(&format!(", which has retracted its changes to {named}"));
    }

    let remedy = format!(
        "ask {member} by telephone whether a clone of the host wrote the records that any node names in this finding, \
         and notify everyone who acted on forged ones; if they are genuine, {member} restores them with {revoke} at such \
         a node; otherwise it uses `--keep {log}:{last_seq}`, which is final and ends this finding; for a removed member, use `vatra \
         charter revoke` instead; this finding names at most {LISTED_RECORDS_MAX} records, and none that you could not read"
    );

    Finding {
        records,
        ..finding(Warning, Code::Fork, message, remedy).about(log)
    }
}

/// Returns the IDs of the first of `records`, separated by commas.
fn list_records(records: &[RecordId]) -> String {
    let listed = records.iter().take(LISTED_RECORDS_MAX);
    Vec::from_iter(listed.map(ToString::to_string)).join(", ")
}

/// Returns the incarnation that followed the one containing this node's forked log, or the latest incarnation if there
/// is no such record.
fn incarnation_after_fork<'f>(facts: &'f Facts, fork: &ForkStatus) -> Option<&'f IncarnationInfo> {
    let log =
        |incarnation: &IncarnationInfo| LogId::derive(fork.member, &fork.node, incarnation.number);
    let after = facts
        .incarnations
        .iter()
        .position(|incarnation| log(incarnation) == fork.log)
        .and_then(|index| facts.incarnations.get(index + 1));
    after.or_else(|| facts.incarnations.last())
}

/// Age after which a resolved fork of this node's own log is downgraded to a note, in milliseconds.
const FORK_FRESH_MS: u64 = 7 * 24 * 3_600_000;

fn check_suppressions(facts: &Facts, findings: &mut Findings) {
    let faults = facts.suppressions.iter().filter(|change| change.is_fault);
    if let Some(last) = faults.clone().map(|change| change.at).max() {
        let members: BTreeSet<String> = faults
            .clone()
            .map(|change| change.member.to_string())
            .collect();
        let members: Vec<String> = members.into_iter().collect();
        let message = format!(
            "{} changes or entries from {} are suppressed because this version crashes on them; they are \
                 stored and forwarded, but not visible on this node",
            faults.count(),
            members.join(", ")
        );
        let remedy =
            "report this as a bug and attach the log; they are retried after the next upgrade";
        findings.add(finding(Critical, Code::HeldBack, message, remedy).since(Some(last)));
    }

    let mut by_member: BTreeMap<MemberCode, Vec<&SuppressionStatus>> = BTreeMap::new();
    let is_fresh =
        |change: &&SuppressionStatus| facts.at.0.saturating_sub(change.at.0) < SUPPRESSION_FRESH_MS;
    for change in facts
        .suppressions
        .iter()
        .filter(|change| !change.is_fault)
        .filter(is_fresh)
    {
        by_member.entry(change.member).or_default().push(change);
    }

    for (member, changes) in by_member {
        let reasons: BTreeSet<&str> = changes.iter().map(|change| &*change.reason).collect();
        let reasons: Vec<&str> = reasons.into_iter().collect();
        let last = changes.iter().map(|change| change.at).max();

        // Only the member that wrote the changes can fix the cause.
        let severity = if member == facts.member {
            Warning
        } else {
            Note
        };

        let message = format!(
            "{} recent changes from {member} are invalid and have no effect on any node: {}",
            changes.len(),
            reasons.join(", ")
        );
        let remedy = format!(
            "ask {member} which software or user made them; other changes are not affected"
        );
        findings.add(
            finding(severity, Code::InvalidChanges, message, remedy)
                .about(member)
                .since(last),
        );
    }
}

/// Age after which a suppressed change no longer causes a finding, in milliseconds. The node status still counts it.
const SUPPRESSION_FRESH_MS: u64 = 24 * 3_600_000;

/// Reports certificates that are not yet valid or have been superseded. Node certificates never expire, so expiry
/// cannot partition the mesh.
fn check_certificates(facts: &Facts, findings: &mut Findings) {
    for certificate in &facts.certificates {
        let name = format!("{}/{}", certificate.member, certificate.node);
        let is_own = certificate.key == facts.node;
        if certificate.not_before > facts.at {
            let ahead = (certificate.not_before.0 - facts.at.0) / 1000;
            let message = format!(
                "the certificate of {name} only becomes valid in {ahead} s according to this node's clock"
            );
            let remedy = "check this node's clock; the certificate is still accepted";
            findings.add(finding(Warning, Code::CertificateEarly, message, remedy).about(&name));
        }

        let newer = facts
            .received_certificates
            .iter()
            .filter(|other| replaces(other, certificate))
            .max_by_key(|c| c.serial);
        let Some(newer) = newer else { continue };
        let has_new_key = newer.key != certificate.key;
        let key = if has_new_key {
            "a different key"
        } else {
            "the same key"
        };
        let message = format!(
            "{name} is using a newer certificate with {key}, which supersedes the one in node.toml"
        );

        let remedy = match (is_own, has_new_key) {
            (true, true) => {
                "two nodes have this name; recreate one of them under a different name with `vatra node init`"
                    .to_owned()
            }
            (true, false) => "set node.certificate in node.toml to the newer certificate".to_owned(),
            (false, _) => format!(
                "get the newer certificate from {}: run `vatra node show` on that node, then {}`vatra peer add` \
                     on this one",
                certificate.member,
                if has_new_key { "`vatra peer remove` and " } else { "" }
            ),
        };

        let severity = if has_new_key { Warning } else { Note };
        findings.add(finding(severity, Code::CertificateSuperseded, message, remedy).about(name));
    }
}

fn replaces(newer: &NodeCertificate, older: &NodeCertificate) -> bool {
    let same_node =
        newer.key == older.key || (newer.member == older.member && newer.node == older.node);
    same_node && newer.serial > older.serial
}
