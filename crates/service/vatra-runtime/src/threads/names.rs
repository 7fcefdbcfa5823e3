//! Node names for log messages and doctor findings.

use vatra_protocol::NodeKey;
use vatra_replica::Trust;

use crate::threads::ingest::SharedTrust;

/// Formats a node as `LT/lt-1`, or as its abbreviated key if its certificate is unknown.
pub fn name_of(trust: &Trust, node: &NodeKey) -> String {
    match trust.node(node) {
        Some(certificate) => format!("{}/{}", certificate.member, certificate.node),
        None => node.short(),
    }
}

/// Formats a node like [`name_of`], from the trust state that the driver shares with the other threads.
pub(crate) fn current_name_of(trust: &SharedTrust, node: &NodeKey) -> String {
    name_of(&trust.read(), node)
}
