//! Log heads recorded in a charter draft, from which the cutoffs of removed members and replaced root keys are derived.
//!
//! The heads are not signed. They let `vatra charter remove` and `vatra charter add` work without a node.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::{Deserialize, Serialize};
use vatra_config::decode_certificate;
use vatra_protocol::certificate::SignedCertificate;
use vatra_protocol::charter::{
    Charter, CharterEpoch, Cutoff, LogEnd, MemberCutoff, PinnedEntry, PinnedRange, Revocation,
    StoredHead, Writer,
};
use vatra_protocol::{ChangeId, EntryHash, LogId, MemberCode, Seq};

/// A node that the drafter's node knows, and what the drafter's node stores of its logs.
#[derive(Clone, Debug)]
pub(crate) struct NodeHeads {
    pub(crate) certificate: SignedCertificate,
    cutoff: Cutoff,
}

/// The form of [`NodeHeads`] in a draft file.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct DraftNode {
    /// Certificate of the node, in base64.
    certificate: String,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    statements: BTreeSet<ChangeId>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    last_valid: Vec<DraftEntry>,
}

/// A range of valid entries in a draft file, which ends with the entry `seq`.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct DraftEntry {
    log: LogId,
    #[serde(default)]
    first: Seq,
    seq: Seq,
    hash: EntryHash,
    /// The further entries that the range pins, because the log is forked.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pins: Vec<PinnedEntry>,
}

impl DraftEntry {
    pub(crate) fn list(cutoff: &Cutoff) -> Vec<DraftEntry> {
        let mut entries = Vec::new();
        for (log, end) in &cutoff.logs {
            for range in end.ranges() {
                entries.push(DraftEntry {
                    log: *log,
                    first: range.first,
                    seq: range.last,
                    hash: range.hash,
                    pins: end.branch_pins_of(range),
                });
            }
        }

        entries
    }

    pub(crate) fn to_cutoff(entries: &[DraftEntry], statements: &BTreeSet<ChangeId>) -> Cutoff {
        let mut by_log: BTreeMap<LogId, Vec<PinnedRange>> = BTreeMap::new();
        for entry in entries {
            by_log.entry(entry.log).or_default().push(PinnedRange {
                first: entry.first,
                last: entry.seq,
                hash: entry.hash,
            });
        }

        let mut cutoff = Cutoff {
            statements: statements.clone(),
            ..Cutoff::default()
        };
        for (log, ranges) in by_log {
            let of_log = entries.iter().filter(|entry| entry.log == log);
            let pins = of_log.flat_map(|entry| entry.pins.iter().copied());
            cutoff.keep(log, LogEnd::from_iter(ranges).with_pins(pins));
        }

        cutoff
    }
}

impl NodeHeads {
    /// Groups `heads` by node, and adds the nodes in `certificates` that have no logs.
    ///
    /// Omits nodes that `charter` has never admitted, and logs that one of its member cutoffs has already ended.
    pub(crate) fn group(
        charter: &Charter,
        certificates: &[SignedCertificate],
        heads: &[StoredHead],
    ) -> Vec<NodeHeads> {
        let mut nodes = BTreeMap::new();
        let is_open = |head: &&StoredHead| {
            charter
                .member_cutoff(Writer::new(
                    head.certificate.certificate(),
                    head.incarnation,
                ))
                .is_none()
        };

        let open = heads.iter().filter(is_open);
        let without_logs = certificates
            .iter()
            .map(|certificate| (certificate, Cutoff::default()));
        for (certificate, cutoff) in open
            .map(|head| (&head.certificate, head.cutoff_under(charter)))
            .chain(without_logs)
        {
            let node = || NodeHeads {
                certificate: certificate.clone(),
                cutoff: Cutoff::default(),
            };
            nodes
                .entry(certificate.encode())
                .or_insert_with(node)
                .cutoff
                .append(&cutoff);
        }

        nodes
            .into_values()
            .filter(|node| charter.admit_log(&node.certificate).is_ok())
            .collect()
    }

    pub(crate) fn from_file(node: &DraftNode) -> anyhow::Result<NodeHeads> {
        let certificate = decode_certificate(&node.certificate)
            .map_err(|problem| anyhow::anyhow!("{problem}"))?;
        Ok(NodeHeads {
            certificate,
            cutoff: DraftEntry::to_cutoff(&node.last_valid, &node.statements),
        })
    }

    pub(crate) fn to_file(&self) -> DraftNode {
        DraftNode {
            certificate: BASE64_STANDARD.encode(self.certificate.encode()),
            statements: self.cutoff.statements.clone(),
            last_valid: DraftEntry::list(&self.cutoff),
        }
    }
}

/// Returns the member cutoffs that `next` requires. Each keeps everything that `nodes` records of the member.
///
/// If only a member's root key is replaced, its certified nodes remain trusted, unless an epoch or `next` revokes them.
/// Unilateral revocations that `next` omits are ignored, because they lapse with the root key.
pub(crate) fn member_cutoffs(
    previous: &Charter,
    next: &CharterEpoch,
    nodes: &[NodeHeads],
) -> Vec<MemberCutoff> {
    let earlier = previous
        .epochs()
        .iter()
        .flat_map(|signed| &signed.epoch().revocations);
    let revocations: Vec<&Revocation> = earlier.chain(&next.revocations).collect();

    next.members_to_cut_off(previous.current())
        .into_iter()
        .map(|member| member_cutoff(member, previous, next, nodes, &revocations))
        .collect()
}

/// Returns the cutoff of one member: its nodes that remain trusted, and what `revocations` keep of the other nodes' logs.
fn member_cutoff(
    member: MemberCode,
    previous: &Charter,
    next: &CharterEpoch,
    nodes: &[NodeHeads],
    revocations: &[&Revocation],
) -> MemberCutoff {
    let nodes = nodes
        .iter()
        .filter(|node| node.certificate.certificate().member == member);
    let cutoffs_of = |signed: &SignedCertificate| {
        let scopes = [None, Some(member)].map(|only_of| (signed.certificate().key, only_of));
        revocations
            .iter()
            .filter(|revoked| scopes.contains(&revoked.scope()))
            .map(|revoked| &revoked.cutoff)
            .collect::<Vec<_>>()
    };

    let mut trusted = Vec::new();
    for node in nodes.clone() {
        let signed = &node.certificate;
        let is_trusted = next.may_trust_nodes(previous.current(), member)
            && previous
                .admit_in_term(signed, previous.term(member))
                .is_ok()
            && cutoffs_of(signed).is_empty();
        if is_trusted {
            trusted.push(signed.clone());
        }
    }

    let mut cutoff = Cutoff::default();
    for node in nodes {
        let key = node.certificate.certificate().key;
        if trusted.iter().any(|signed| signed.certificate().key == key) {
            continue;
        }

        let mut kept = node.cutoff.clone();
        for revoked in cutoffs_of(&node.certificate) {
            kept.intersect(revoked);
        }
        cutoff.append(&kept);
    }

    MemberCutoff {
        member,
        trusted,
        cutoff,
    }
}
