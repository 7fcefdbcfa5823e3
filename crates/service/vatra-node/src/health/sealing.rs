//! Diagnostic rules for a node's sealing keys.

use vatra_api_types::IssueSeverity::{Critical, Note, Warning};
use vatra_config::NodeConfig;
use vatra_protocol::MemberCode;
use vatra_protocol::charter::Charter;

use super::{Code, FindingExt, Findings, finding};

/// Sealing state of a running node.
#[derive(Clone, Debug, Default)]
pub(crate) struct SealingFacts {
    /// The member's current sealing key, if the node should have it and does not.
    missing_key: Option<[u8; 32]>,
    /// Whether the node is certified as a relay.
    is_relay: bool,
    hold: Vec<MemberCode>,
}

impl SealingFacts {
    pub(crate) fn of(config: &NodeConfig, charter: &Charter) -> SealingFacts {
        let sealing = &config.sealing;
        let member = config.member;
        let is_relay = config.is_relay_only;
        let missing_key = charter
            .sealing_key(member)
            .filter(|key| !is_relay && !sealing.keys.contains(key));
        SealingFacts {
            missing_key,
            is_relay,
            hold: sealing.hold.clone(),
        }
    }
}

pub(super) fn check(facts: &SealingFacts, findings: &mut Findings) {
    if let Some(key) = facts.missing_key {
        let message = format!(
            "this node does not have the member's current sealing key {}.., so new sealed alerts are not \
                 visible here",
            hex::encode(&key[..8])
        );
        let remedy = "install the key with `vatra node key add`, or add it to the mounted sealing keys; if the node is meant only to \
             relay, convert it with `vatra node rotate-key --relay-only`";
        findings.add(finding(Critical, Code::SealingKey, message, remedy));
    }

    if facts.is_relay {
        let message =
            "this node has no sealing key, so it relays sealed alerts but cannot show them";
        let remedy = "let people and services that need sealed alerts use a reading node";
        findings.add(finding(Note, Code::RelayOnly, message, remedy));
    }

    for member in &facts.hold {
        let message = format!(
            "{member} is listed in sealing.hold and cannot decrypt anything that this node seals"
        );
        let remedy = "once it has a new sealing key, remove it from sealing.hold in node.toml and readdress the alerts \
                 that it missed";
        findings.add(finding(Warning, Code::SealingHold, message, remedy).about(member));
    }
}
