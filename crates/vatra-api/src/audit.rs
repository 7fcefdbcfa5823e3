//! Which requests go into the audit log.

use axum::http::{Method, StatusCode};
use axum::response::Response;

use crate::problem::Problem;
use crate::routes::{Access, Operation, Route};
use crate::{Caller, Role, Service};

/// Something that was done with authority.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AuditEvent {
    /// Who: `token NAME`, `user NAME`, `member CODE` or `node`.
    pub actor: String,
    /// What: an operation of the API, or a command.
    pub action: String,
    /// `done`, `partly`, `failed`, `forbidden`, or `unknown` if the caller did not get its answer.
    pub outcome: &'static str,
    /// Ids, names and arguments; never the contents of a record.
    pub subjects: Vec<String>,
}

impl AuditEvent {
    /// An act that was carried out.
    #[must_use]
    pub fn done(actor: String, action: &str, subjects: Vec<String>) -> AuditEvent {
        AuditEvent { actor, action: action.to_owned(), outcome: "done", subjects }
    }
}

/// The act of a request under way. It is logged when this is dropped, so also if the caller hangs up.
pub(crate) struct AuditGuard<'s, S: Service> {
    service: &'s S,
    route: &'static Route,
    event: Option<AuditEvent>,
}

/// What a handler has to add to the subjects of its act.
#[derive(Clone)]
struct Detail(String);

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
            // However the console got its token, it asks this first.
            Operation::ReadMe => Some("signIn".to_owned()),
            Operation::Login | Operation::AcknowledgeStream => None,
            operation => (!method.is_safe()).then(|| operation.id()),
        };
        // An external id may say what a sealed alert is about.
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

    /// Acts of operators are on the disk before they are answered. Alerts do not wait for that.
    pub(crate) async fn end(mut self, result: &mut Result<Response, Problem>) {
        let Some(mut event) = self.event.take() else { return };
        match result {
            // The node logs these with their ids.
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
            // Without subjects, any number of attempts make few lines.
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
