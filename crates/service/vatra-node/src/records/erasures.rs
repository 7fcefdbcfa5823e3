//! Erasure and deletion of records, and the members' confirmations.

use std::collections::BTreeSet;

use vatra_api_types::{
    Delivery, Erasure, ErasureConfirmation, IfMatch, NodeReach, OpenDeletions, Reachability,
    ServiceError, ServiceErrorKind,
};
use vatra_core::local::LocalOp;
use vatra_protocol::erasure::Statement;
use vatra_protocol::keys::SignatureBytes;
use vatra_protocol::{ChangeId, MemberCode, RecordId, RecordPrefix};
use vatra_runtime::caller::Caller;
use vatra_runtime::clock::wall;

use super::Records;
use crate::health::deletions::open_deletions;

impl Records {
    /// Erases a record owned by this member. Returns once the erase statement is durable.
    pub async fn erase(
        &self,
        caller: &Caller,
        record: RecordId,
        reason: String,
    ) -> Result<(), ServiceError> {
        self.submit(
            caller,
            LocalOp::Erase { record, reason },
            IfMatch::default(),
        )
        .await?;
        Ok(())
    }

    /// Ends the grace period of the erase `statements` of a record at every node. Fails with `Invalid` unless the
    /// member's root key has signed them.
    pub async fn delete_now(
        &self,
        caller: &Caller,
        record: RecordId,
        statements: Vec<ChangeId>,
        signature: SignatureBytes,
    ) -> Result<(), ServiceError> {
        let op = LocalOp::DeleteNow {
            record,
            statements,
            signature,
        };
        self.submit(caller, op, IfMatch::default()).await?;
        Ok(())
    }

    /// Returns the deletions that wait for a revocation, a peer or a confirmation.
    #[must_use]
    pub fn open_deletions(&self) -> OpenDeletions {
        open_deletions(self.context.origins(), &self.context.trust())
    }

    /// Resumes the suspended deletions and gives up this member's missing entries. Returns what it has confirmed.
    pub async fn confirm_deletions(&self, caller: &Caller) -> Result<OpenDeletions, ServiceError> {
        let mut confirmed = self.open_deletions();
        let written = self
            .submit(caller, LocalOp::ConfirmDeletions, IfMatch::default())
            .await?;

        confirmed
            .missing
            .retain(|missing| missing.member == self.context.member && written.changed);
        Ok(confirmed)
    }

    /// Resolves a prefix or reference code among the records that erase statements name. No list contains them.
    ///
    /// Fails with `NotFound` if none matches, and with `Conflict` if several do. A full ID is returned unchecked.
    pub fn erased_id(&self, prefix: RecordPrefix) -> Result<RecordId, ServiceError> {
        if let Some(id) = prefix.full_id() {
            return Ok(id);
        }

        let origins = self.context.origins();
        let ledger = origins.erasure_ledger();
        let mut matches = BTreeSet::new();
        for (_, _, held) in ledger.all_statements() {
            let Statement::Erase { changes, .. } = &*held.statement else {
                continue;
            };
            let records = changes
                .iter()
                .map(|(change, named)| origins.masked_record(change, *named));
            matches.extend(records.filter(|record| prefix.matches(*record)));
        }

        match Vec::from_iter(matches)[..] {
            [id] => Ok(id),
            [] => {
                let detail = format!("no erasure of {prefix} was found on this node");
                Err(ServiceError::not_found(detail))
            }
            [first, second, ..] => {
                let detail =
                    format!("ID {prefix} is ambiguous; use a full ID, such as {first} or {second}");
                Err(ServiceError::new(ServiceErrorKind::Conflict, detail))
            }
        }
    }

    /// Returns the progress of an erasure, or `NotFound` if the record is not erased.
    pub async fn erasure(&self, id: RecordId) -> Result<Erasure, ServiceError> {
        let Some(statements) = self.catalog.erase_statements(id).await? else {
            let detail = format!("no erasure of {id} was found on this node");
            return Err(ServiceError::not_found(detail));
        };

        let entries = statements.last_seqs.into_iter().collect();
        let reach = self.mesh.reach(id, entries, BTreeSet::new()).await?;
        let members = Vec::from_iter(
            reach
                .members
                .into_iter()
                .map(|reach| confirmation(reach.member, reach.delivery)),
        );

        let first = statements.first;
        Ok(Erasure {
            id,
            by: first.as_ref().map(|first| first.by),
            at: first.as_ref().map(|first| first.at),
            reason: first.map(|first| first.reason).unwrap_or_default(),
            confirmed: members.iter().filter(|member| member.confirmed).count(),
            members,
            deletion: statements.deletion,
        })
    }
}

/// Summarises whether the `nodes` of a member have received the erase statements.
fn confirmation(member: MemberCode, nodes: Vec<NodeReach>) -> ErasureConfirmation {
    let unconfirmed = nodes
        .iter()
        .filter(|node| node.state != Delivery::Delivered)
        .min_by_key(|node| node.reachability);

    let text = match unconfirmed {
        Some(node) if nodes.len() > 1 => {
            format!("{member}/{} {}", node.name, describe_unconfirmed(node))
        }
        Some(node) => format!("{member} {}", describe_unconfirmed(node)),
        None if nodes.is_empty() => format!("{member} has never been seen"),
        None => format!("{member} confirmed"),
    };

    ErasureConfirmation {
        member,
        confirmed: unconfirmed.is_none() && !nodes.is_empty(),
        text,
        nodes,
    }
}

fn describe_unconfirmed(node: &NodeReach) -> String {
    if node.reachability != Reachability::Unreachable {
        return "has not confirmed yet".to_owned();
    }
    let Some(since) = node.since else {
        return "unreachable since this node started".to_owned();
    };

    let time = format!("{:.16}", since.to_string()).replace('T', " ");
    let today = format!("{:.10} ", wall().to_string());
    format!("unreachable since {}", time.trim_start_matches(&today))
}
