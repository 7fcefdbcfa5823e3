//! Audit logging of API requests: changes, refusals, failed authentication and reads of restricted records.
//!
//! [`AuditGuard`] covers every request, including those that return the one record named in their path. A handler that
//! returns other records reports them with [`audit_reads`]. Attribution comes only from the token and the connection.

mod hidden;

use std::net::IpAddr;

use axum::http::StatusCode;
use axum::response::Response;
use vatra_model::RecordId;
use vatra_model::schema::enums::Tlp;
use vatra_model::view::Summary;

use crate::api::{ApiState, Call};
use crate::problem::Problem;
use crate::routes::{Access, Operation, Route};
use crate::{Caller, Role, Service};

/// Actor of the requests that have no valid token.
pub const ANONYMOUS: &str = "anonymous";
/// Maximum length of a path parameter in an event, in bytes.
const PARAMETER_BYTES_MAX: usize = 160;

tokio::task_local! {
    static SOURCE: Option<IpAddr>;
}

/// An audit log entry for a privileged or state-changing action.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AuditEvent {
    /// Actor: `token NAME`, `user NAME`, `member CODE`, `sink NAME`, `anonymous` or `node`.
    pub actor: String,
    /// Name of the API operation or command.
    pub action: String,
    /// `done`, `partly`, `failed`, `forbidden`, or `unknown` if the client did not receive a result.
    pub outcome: &'static str,
    /// Ids, names and arguments. Never includes record contents.
    pub subjects: Vec<String>,
}

impl AuditEvent {
    /// Creates an event with the outcome `done`.
    #[must_use]
    pub fn done(actor: String, action: &str, subjects: Vec<String>) -> AuditEvent {
        AuditEvent { actor, action: action.to_owned(), outcome: "done", subjects }
    }

    /// Returns the class of this event when nothing else is known about its request.
    #[must_use]
    pub fn class(&self) -> AuditClass {
        let is_refusal = matches!(self.outcome, "forbidden" | "failed");
        if is_refusal && self.action != "changeLabel" { AuditClass::Routine } else { AuditClass::Essential }
    }
}

/// Selects the budget of an event. Each actor has one budget per class, so that cheap events cannot hide others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum AuditClass {
    /// A change, a delivery or an attempt to change a label. This class has no budget.
    Essential,
    /// A refused action on a stored record that is TLP:AMBER or stricter.
    Restricted,
    /// Any other refusal, a failed authentication, or an action that every token may perform.
    Routine,
}

/// The node's side of request auditing. No method blocks on the disk.
pub trait Auditing {
    /// Queues an event that a request from the address `source` caused.
    fn audit_request(&self, event: AuditEvent, class: AuditClass, source: Option<IpAddr>);

    /// Records that `caller` received restricted `records` through `action`. Repeated reads are deduplicated.
    fn audit_reads(&self, caller: &Caller, action: &'static str, records: &[RecordId]);

    /// Records that `caller` exports every restricted record in a snapshot.
    fn audit_snapshot(&self, caller: &Caller);

    /// Returns the summary of a stored record, regardless of any clearance.
    fn summary_of(&self, record: RecordId) -> Option<Summary>;
}

/// Returns the client address of the API request that the current task is handling, if any.
#[must_use]
pub fn request_source() -> Option<IpAddr> {
    SOURCE.try_with(|source| *source).ok().flatten()
}

/// Runs `work` so that [`request_source`] returns `source`, and so that its audit events carry that address.
pub(crate) fn with_source<F: Future>(source: Option<IpAddr>, work: F) -> impl Future<Output = F::Output> {
    SOURCE.scope(source, work)
}

/// Returns whether reads of a record with this label are audited.
#[must_use]
pub fn is_restricted(label: Tlp) -> bool {
    label >= Tlp::Amber
}

/// Audits the restricted records among `records`, which `caller` is about to receive.
///
/// Records above the client's clearance are skipped, because the client receives at most a notice of their removal.
pub(crate) fn audit_reads(
    service: &impl Auditing,
    caller: &Caller,
    action: &'static str,
    records: impl IntoIterator<Item = (RecordId, Tlp)>,
) {
    if !is_restricted(caller.clearance()) {
        return;
    }
    let disclosed = records.into_iter().filter(|(_, label)| is_restricted(*label) && *label <= caller.clearance());
    let disclosed = Vec::from_iter(disclosed.map(|(record, _)| record));
    if !disclosed.is_empty() {
        service.audit_reads(caller, action, &disclosed);
    }
}

/// Like [`audit_reads`], for records whose labels the handler does not have.
pub(crate) fn audit_reads_by_id(
    service: &impl Auditing,
    caller: &Caller,
    action: &'static str,
    records: impl IntoIterator<Item = RecordId>,
) {
    // The client was allowed to read each record. If one has since been erased or relabelled, assume the worst.
    let label = |record| service.summary_of(record).map_or(Tlp::Red, |summary| summary.tlp).min(caller.clearance());
    audit_reads(service, caller, action, records.into_iter().map(|record| (record, label(record))));
}

/// Audits a request that was rejected before a token was accepted. `reason` must not come from the request.
pub(crate) fn audit_failed_authentication(
    service: &impl Auditing,
    source: Option<IpAddr>,
    operation: Operation,
    reason: &'static str,
) {
    let event = AuditEvent::done(ANONYMOUS.to_owned(), "authenticate", vec![operation.id(), reason.to_owned()]);
    service.audit_request(AuditEvent { outcome: "failed", ..event }, AuditClass::Routine, source);
}

/// Audits an action of `caller` that is not the outcome of a whole request.
pub(crate) fn audit_action(
    service: &impl Auditing,
    caller: &Caller,
    operation: Operation,
    outcome: &'static str,
    subjects: Vec<String>,
) {
    let event = AuditEvent { actor: caller.actor(), action: operation.id(), outcome, subjects };
    let class = event.class();
    service.audit_request(event, class, caller.source());
}

/// Guard that audits a request in progress.
///
/// If dropped before `end`, for example because the client disconnected, it logs a write with the outcome `unknown`.
pub(crate) struct AuditGuard<'s, S: Service> {
    state: &'s ApiState<S>,
    route: &'static Route,
    caller: Caller,
    /// The objects that the request names.
    objects: Vec<String>,
    /// Whether the request must be logged even if it is not refused, and has not been logged yet.
    is_pending: bool,
}

/// Response extension with which a handler adds a subject to the audit event.
#[derive(Clone)]
struct Detail(String);

/// Attaches `detail` to the response as an additional subject of the request's audit event.
pub(crate) fn with_audit_detail(mut response: Response, detail: String) -> Response {
    response.extensions_mut().insert(Detail(detail));
    response
}

impl<'s, S: Service> AuditGuard<'s, S> {
    pub(crate) fn begin(state: &'s ApiState<S>, route: &'static Route, call: &Call<S>) -> Self {
        let is_pending = match route.operation {
            // The console requests this route first after any kind of sign-in.
            Operation::ReadMe => true,
            Operation::Login | Operation::AcknowledgeStream => false,
            _ => !call.request.method().is_safe(),
        };
        let objects = match route.operation {
            // Omit external ids, which could reveal the subject of a sealed alert.
            Operation::PutAlert => Vec::new(),
            Operation::FollowStream | Operation::FollowStreamLines => {
                let name = call.parameters().and_then(|mut parameters| parameters.take("name"));
                name.iter().flatten().map(|name| object_name(name)).collect()
            }
            _ => call.params.iter().map(|(_, value)| object_name(value)).collect(),
        };
        AuditGuard { state, route, caller: call.caller.clone(), objects, is_pending }
    }

    /// Logs the outcome of the request. Malformed requests and requests for objects that do not exist are not logged.
    ///
    /// Successful operator and admin actions are flushed to disk before the response is sent. Other requests do not
    /// wait for the flush.
    pub(crate) async fn end(mut self, result: &mut Result<Response, Problem>) {
        let is_pending = std::mem::take(&mut self.is_pending);
        match result {
            Ok(response) if !response.status().is_success() => {}
            // The node audits these itself, with the record ids.
            Ok(_) if matches!(self.route.operation, Operation::CreateAlert | Operation::PutAlert) => {}
            Ok(response) if is_pending => {
                let location = response.headers().get("location").and_then(|path| path.to_str().ok());
                self.objects.extend(location.and_then(|path| path.rsplit('/').next()).map(str::to_owned));
                self.objects.extend(response.extensions_mut().remove().map(|Detail(detail)| detail));
                self.log_action("done");
                if self.requires(Role::Operator) {
                    self.state.service.flush_audit().await;
                }
            }
            Ok(_) => self.log_read(),
            Err(problem) => match problem.status() {
                StatusCode::FORBIDDEN => self.log_refusal("forbidden"),
                StatusCode::CONFLICT | StatusCode::TOO_MANY_REQUESTS => self.log_refusal("failed"),
                StatusCode::NOT_FOUND => {
                    let (operation, path) = (self.route.operation, self.objects.first());
                    let Some(path) = path else { return };
                    if let Some(object) = hidden::find(self.state, &self.caller, operation, path).await {
                        self.objects = vec![object];
                        self.log("forbidden", AuditClass::Restricted);
                    }
                }
                // This response contains the current state of the record.
                StatusCode::PRECONDITION_FAILED => {
                    audit_reads_by_id(&self.state.service, &self.caller, "readCurrentVersion", self.record());
                }
                status if status.is_server_error() && is_pending => self.log_action("unknown"),
                _ => {}
            },
        }
    }

    fn requires(&self, role: Role) -> bool {
        matches!(self.route.access, Access::Role(required) if required >= role)
    }

    /// Returns the record that the path names.
    fn record(&self) -> Option<RecordId> {
        self.objects.first()?.parse().ok()
    }

    fn log_read(&self) {
        let action = match self.route.operation {
            Operation::ReadAlert => "readAlert",
            Operation::ReadAlertIndicators => "readAlertIndicators",
            Operation::ReadAlertHistory => "readAlertHistory",
            Operation::ReadAlertReach => "readAlertReach",
            Operation::ReadContact => "readContact",
            _ => return,
        };
        let (service, Some(record)) = (&self.state.service, self.record()) else { return };
        // The history of a sealed alert can contain changes that were made under a stricter label than the current one.
        if self.route.operation == Operation::ReadAlertHistory
            && service.summary_of(record).is_some_and(|summary| summary.is_sealed)
        {
            audit_reads(service, &self.caller, action, [(record, self.caller.clearance())]);
        } else {
            audit_reads_by_id(service, &self.caller, action, [record]);
        }
    }

    fn log_action(&mut self, outcome: &'static str) {
        // A contributor could otherwise write without limit by abandoning requests for objects that do not exist.
        let is_plausible = outcome == "done"
            || self.objects.is_empty()
            || self.requires(Role::Operator)
            || self.record().is_some_and(|record| self.state.service.summary_of(record).is_some());
        let is_essential = is_plausible && self.requires(Role::Contributor);
        self.log(outcome, if is_essential { AuditClass::Essential } else { AuditClass::Routine });
    }

    fn log_refusal(&mut self, outcome: &'static str) {
        let summary = self.record().and_then(|record| self.state.service.summary_of(record));
        let is_restricted = summary.is_some_and(|summary| is_restricted(summary.tlp));
        self.log(outcome, if is_restricted { AuditClass::Restricted } else { AuditClass::Routine });
    }

    fn log(&mut self, outcome: &'static str, class: AuditClass) {
        let action = match self.route.operation {
            Operation::ReadMe => "signIn".to_owned(),
            operation => operation.id(),
        };
        let event =
            AuditEvent { actor: self.caller.actor(), action, outcome, subjects: std::mem::take(&mut self.objects) };
        self.state.service.audit_request(event, class, self.caller.source());
    }
}

impl<S: Service> Drop for AuditGuard<'_, S> {
    fn drop(&mut self) {
        if self.is_pending {
            self.log_action("unknown");
        }
    }
}

/// Returns a request parameter in a form that is safe to log. Text that cannot name an object is replaced, so that a
/// client cannot write lines or other subjects of its own.
fn object_name(text: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_./".contains(&byte);
    match text.parse::<RecordId>() {
        Ok(record) => record.to_string(),
        Err(_) if text.len() <= PARAMETER_BYTES_MAX && text.bytes().all(is_plain) => text.to_owned(),
        Err(_) => "(invalid)".to_owned(),
    }
}
