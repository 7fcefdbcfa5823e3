//! What is wrong with a node's sealing keys, and with the number of its logs.

use vatra_api::Gravity;
use vatra_model::MemberCode;
use vatra_model::charter::{Charter, REVOCATION_LOGS_MAX};

use super::{FindingDetail, Findings, finding};
use crate::core::Sealing;

/// Logs of one node key from which it is time for a new one.
const LOGS_MANY: usize = 48;

/// How a running node stands to sealing.
#[derive(Clone, Debug, Default)]
pub(crate) struct SealingFacts {
    /// It has sealing keys, but not this one, which the charter names now.
    lacked: Option<[u8; 32]>,
    /// It has none.
    is_relay: bool,
    hold: Vec<MemberCode>,
    own_logs: usize,
}

impl SealingFacts {
    pub(crate) fn of(sealing: &Sealing, member: MemberCode, charter: &Charter, own_logs: usize) -> SealingFacts {
        let is_relay = sealing.keys.is_empty();
        let lacked = charter.sealing_key(member).filter(|key| !is_relay && !sealing.keys.holds(key));
        SealingFacts { lacked, is_relay, hold: sealing.hold.clone(), own_logs }
    }
}

pub(super) fn judge(facts: &SealingFacts, found: &mut Findings) {
    if let Some(key) = facts.lacked {
        let what = format!(
            "the member's sealing key is {}.. now, and this node lacks it: new sealed alerts do not show here",
            hex::encode(&key[..8])
        );
        found.add(finding(
            Gravity::Critical,
            "sealing-key",
            what,
            "bring the key's file here and give it to `vatra node key add`",
        ));
    }
    if facts.is_relay {
        let what = "this node has no sealing key: it relays sealed alerts and shows none";
        found.add(finding(Gravity::Note, "relay-only", what, "if people read alerts here, run `vatra node key add`"));
    }
    for member in &facts.hold {
        let what = format!("{member} is held back: it can open nothing that this node seals");
        let remedy =
            "when it has a new sealing key, take it out of sealing.hold in node.toml and readdress what it missed";
        found.add(finding(Gravity::Warning, "held-back", what, remedy).about(member));
    }
    if facts.own_logs >= LOGS_MANY {
        let what = format!(
            "this node's key has written {} logs, and a revocation can keep {REVOCATION_LOGS_MAX} valid",
            facts.own_logs
        );
        found.add(finding(Gravity::Warning, "many-logs", what, "stop the node and run `vatra node rotate-key`"));
    }
}
