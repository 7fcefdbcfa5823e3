//! Writes to alerts and contacts: authorisation, submission to the core, and auditing.
//!
//! A write returns once it is durable on this node. It never waits for another node.

mod alerts;
mod arrivals;
mod attachments;
mod audiences;
mod contacts;
mod erasures;
mod exercises;
mod false_positives;
mod item_audiences;
mod kept_edits;
mod labels;
mod notes;
pub mod probes;
mod publication;
mod withheld;

use std::sync::Arc;

use tokio::sync::Semaphore;
use vatra_api_types::{IfMatch, Role, ServiceError, ServiceErrorKind, WriteResult};
use vatra_core::local::{self, CallOptions, LocalOp};
use vatra_protocol::{MemberCode, Sha256};
use vatra_runtime::audit::AuditEvent;
use vatra_runtime::caller::Caller;
use vatra_runtime::errors::{service_error, shutdown_error};
use vatra_runtime::startup::random;
use vatra_runtime::threads::mailbox::{Producer, Urgency};
use vatra_schema::enums::Tlp;

pub use self::alerts::CloseAction;
pub(crate) use self::alerts::reported_values;
pub(crate) use self::arrivals::Arrivals;
pub use self::attachments::File;
pub use self::contacts::NewContact;
pub(crate) use self::exercises::announced_exercises;
pub(crate) use self::item_audiences::{ItemAudiences, ItemKey, Keep};
pub(crate) use self::notes::{Notice, note_draft};
pub use self::publication::{NewAlert, OnExisting};
use crate::context::{Context, Queue};
use crate::mesh::MeshView;
use crate::read::Catalog;

/// Maximum number of local changes in flight, applied separately to imports and to other calls. Further clients wait.
const OPS_IN_FLIGHT_MAX: usize = 8_192;

/// Creates and changes this member's alerts, responses and contacts.
///
/// Each method checks the caller's clearance and audience permissions. A record that the caller may not see is reported
/// as `NotFound`. A method that fails has no effect, unless the error's kind is `Fault`.
pub struct Records {
    context: Arc<Context>,
    catalog: Arc<Catalog>,
    mesh: MeshView,
    op_permits: Semaphore,
    /// Separate permits for imports, so that a large import never blocks an alert.
    import_permits: Semaphore,
}

impl Records {
    pub(crate) fn new(context: Arc<Context>, catalog: Arc<Catalog>, mesh: MeshView) -> Records {
        Records {
            context,
            catalog,
            mesh,
            op_permits: Semaphore::new(OPS_IN_FLIGHT_MAX),
            import_permits: Semaphore::new(OPS_IN_FLIGHT_MAX),
        }
    }

    async fn submit(
        &self,
        caller: &Caller,
        op: LocalOp,
        if_match: IfMatch,
    ) -> Result<WriteResult, ServiceError> {
        self.check_not_probe(&op)?;

        let urgency = if op.is_urgent() {
            Urgency::Urgent
        } else {
            Urgency::Local
        };
        let queue = Queue {
            urgency,
            producer: Producer::LOCAL,
        };

        let mut results = self.submit_all(caller, vec![op], if_match, queue).await;
        results.pop().unwrap_or_else(|| Err(shutdown_error()))
    }

    /// Submits operations to the core and returns one result for each. They are committed together where possible.
    async fn submit_all(
        &self,
        caller: &Caller,
        ops: Vec<LocalOp>,
        if_match: IfMatch,
        queue: Queue,
    ) -> Vec<Result<WriteResult, ServiceError>> {
        let count = ops.len();
        let changes: usize = ops.iter().map(LocalOp::change_count).sum();
        let permits = u32::try_from(changes.clamp(1, OPS_IN_FLIGHT_MAX))
            .expect("value is clamped to fit in u32");

        let semaphore = if queue.producer == Producer::IMPORTS {
            &self.import_permits
        } else {
            &self.op_permits
        };
        let Ok(_permits) = semaphore.acquire_many(permits).await else {
            return vec![Err(shutdown_error()); count];
        };

        // The request may have been authenticated long ago.
        if let Err(error) = caller.check_credential() {
            return vec![Err(error); count];
        }

        let options = call_options(caller, if_match);
        let results = match self.context.submit(ops, options, queue).await {
            Ok(results) => results,
            Err(error) => return vec![Err(error); count],
        };

        // A bulk request or a source has no status of its own that would be audited.
        if results.contains(&Err(local::LocalError::BudgetExhausted)) {
            let event = AuditEvent::done(caller.actor(), "exceedWriteBudget", Vec::new());
            self.context.audit().record(AuditEvent {
                outcome: "failed",
                ..event
            });
        }

        results
            .into_iter()
            .map(|result| result.map(api_write_result).map_err(service_error))
            .collect()
    }
}

/// Derives a record nonce from the token name, the idempotency key and the bulk line number (0 outside bulk). The same
/// inputs give the same record id, so a retry finds the record even after a restart.
#[must_use]
pub fn idempotent_nonce(caller: &Caller, key: &str, line: u64) -> [u8; 16] {
    let mut hash = Sha256::new();
    hash.update(b"vatra idempotency v1");
    for text in [caller.name(), key] {
        hash.update((text.len() as u64).to_le_bytes());
        hash.update(text.as_bytes());
    }

    hash.update(line.to_le_bytes());
    let full = hash.finalize();
    let mut nonce = [0; 16];
    nonce.copy_from_slice(&full[..16]);
    nonce
}

/// Returns the options with which the core enforces the permissions of `caller` and attributes its changes.
fn call_options(caller: &Caller, if_match: IfMatch) -> CallOptions {
    CallOptions {
        clearance: caller.clearance(),
        may_address: caller.may_address().map(<[MemberCode]>::to_vec),
        may_widen: caller.role().includes(Role::Operator),
        may_fill_quota: caller.role() == Role::Admin && caller.is_cleared_for(Tlp::Red),
        token_name: Some(caller.name().to_owned()),
        versions: if_match.0,
    }
}

/// Rejects a TLP label above the client's clearance, so that a client cannot write a record that it could not read.
fn check_clearance(caller: &Caller, tlp: Tlp) -> Result<(), ServiceError> {
    if caller.is_cleared_for(tlp) {
        return Ok(());
    }

    let detail = format!(
        "tlp is {tlp}, but token {:?} is only cleared for {}",
        caller.name(),
        caller.clearance()
    );
    Err(ServiceError::forbidden(detail)
        .with_field("tlp")
        .with_remedy(format!("use a token created with --tlp {tlp}")))
}

fn nonce(given: Option<[u8; 16]>) -> Result<[u8; 16], ServiceError> {
    match given {
        Some(nonce) => Ok(nonce),
        None => {
            random().map_err(|error| ServiceError::new(ServiceErrorKind::Fault, error.to_string()))
        }
    }
}

fn api_write_result(written: local::WriteResult) -> WriteResult {
    WriteResult {
        id: written.record,
        position: written.position,
        log: written.log,
        seq: written.seq,
        created: written.created,
        changed: written.changed,
        kept: written.kept_fields,
        without_key: written.without_key,
        still_readable: Vec::new(),
        limit_used_percent: written.limit_used_percent,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_cannot_write_above_its_clearance() {
        let caller = Caller::of_source("feed", Tlp::Green);

        assert!(check_clearance(&caller, Tlp::Green).is_ok());
        assert!(check_clearance(&caller, Tlp::Amber).is_err());
    }
}
