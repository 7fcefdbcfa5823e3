//! Audit logging of API requests.

use axum::http::{Method, StatusCode};
use axum::response::Response;

use crate::problem::Problem;
use crate::routes::{Access, Operation, Route};
use crate::{Caller, Role, Service};

/// An audit log entry for a privileged or state-changing action.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AuditEvent {
    /// Actor: `token NAME`, `user NAME`, `member CODE` or `node`.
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
}

/// Guard that audits a request in progress.
///
/// If dropped before `end`, for example because the client disconnected, it logs the event with the outcome `unknown`.
pub(crate) struct AuditGuard<'s, S: Service> {
    service: &'s S,
    route: &'static Route,
    event: Option<AuditEvent>,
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
    pub(crate) fn begin(
        service: &'s S,
        route: &'static Route,
        method: &Method,
        caller: &Caller,
        params: &[(String, String)],
    ) -> Self {
        let name = match route.operation {
            // The console requests this route first after any kind of sign-in.
            Operation::ReadMe => Some("signIn".to_owned()),
            Operation::Login | Operation::AcknowledgeStream => None,
            operation => (!method.is_safe()).then(|| operation.id()),
        };
        // Omit external ids, which could reveal the subject of a sealed alert.
        let subjects =
            params.iter().filter(|_| route.operation != Operation::PutAlert).map(|(_, value)| format!("{value:.64}"));
        let event = name.map(|event| AuditEvent {
            actor: format!("token {}", caller.name()),
            action: event,
            outcome: "unknown",
            subjects: subjects.collect(),
        });
        AuditGuard { service, route, event }
    }

    /// Logs the event with the outcome of the request. Client errors other than 403 are not logged.
    ///
    /// Successful operator and admin actions are flushed to disk before the response is sent. Other requests do not
    /// wait for the flush.
    pub(crate) async fn end(mut self, result: &mut Result<Response, Problem>) {
        let Some(mut event) = self.event.take() else { return };
        match result {
            // The node audits these itself, with the record ids.
            Ok(_) if matches!(self.route.operation, Operation::CreateAlert | Operation::PutAlert) => return,
            Ok(response) if !response.status().is_success() => return,
            Ok(response) => {
                event.outcome = "done";
                event.subjects.extend(
                    response
                        .headers()
                        .get("location")
                        .and_then(|path| Some(path.to_str().ok()?.rsplit('/').next()?.to_owned())),
                );
                event.subjects.extend(response.extensions_mut().remove().map(|Detail(detail)| detail));
            }
            // Omit the subjects so that repeated attempts collapse into a few lines.
            Err(problem) if problem.status() == StatusCode::FORBIDDEN => {
                (event.outcome, event.subjects) = ("forbidden", Vec::new())
            }
            Err(problem) if problem.status().is_client_error() => return,
            Err(_) => {}
        }
        self.service.audit(event);
        if result.is_ok() && matches!(self.route.access, Access::Role(role) if role >= Role::Operator) {
            self.service.flush_audit().await;
        }
    }
}

impl<S: Service> Drop for AuditGuard<'_, S> {
    fn drop(&mut self) {
        self.event.take().into_iter().for_each(|event| self.service.audit(event));
    }
}
