//! Audit logging of the outcome of each request: changes and refusals. The node's reader audits the records in a response.

use axum::body::{Body, HttpBody as _};
use axum::http::StatusCode;
use axum::response::Response;
use futures::{StreamExt as _, stream};
use vatra_api_types::routes::Operation;
use vatra_api_types::{Access, Problem, Role, Route};
use vatra_protocol::RecordId;
use vatra_runtime::audit::{AuditClass, AuditEvent, LineScope, is_restricted};
use vatra_runtime::caller::Caller;
use vatra_schema::enums::Tlp;

use crate::context::{ApiState, Call};
use crate::response::AuditDetail;

/// Maximum length of a path parameter in an event, in bytes.
const PARAMETER_BYTES_MAX: usize = 160;

/// Guard that audits a request in progress.
///
/// If dropped before `end`, for example because the client disconnected, it logs a write with the outcome `unknown`.
pub(crate) struct AuditGuard<'s> {
    state: &'s ApiState,
    route: &'static Route,
    caller: Caller,
    /// The objects that the request names.
    objects: Vec<String>,
    /// Whether the request must be logged even if it is not refused, and has not been logged yet.
    is_pending: bool,
}

impl<'s> AuditGuard<'s> {
    pub(crate) fn begin(state: &'s ApiState, route: &'static Route, call: &Call) -> Self {
        let is_pending = match route.operation {
            // The console requests this route first after any kind of sign-in.
            Operation::ReadMe => true,
            // It shows the settings of every sink and source.
            Operation::ExportSite => true,
            Operation::Login
            | Operation::BeginSso
            | Operation::CompleteSso
            | Operation::AcknowledgeStream => false,
            // These requests only read. A lookup audits the restricted alerts that it returns.
            Operation::LookUpIndicators | Operation::ExtractIndicators => false,
            _ => !call.request.method().is_safe(),
        };

        let objects = match route.operation {
            // Omit external ids, which could reveal the subject of a sealed alert.
            Operation::PutAlert => Vec::new(),
            Operation::FollowStream | Operation::FollowStreamLines => {
                let name = call
                    .query()
                    .and_then(|mut query| query.take::<String>("name"));
                name.iter()
                    .flatten()
                    .map(|name| object_name(name))
                    .collect()
            }
            _ => call
                .params
                .iter()
                .map(|(_, value)| object_name(value))
                .collect(),
        };

        AuditGuard {
            state,
            route,
            caller: call.caller.clone(),
            objects,
            is_pending,
        }
    }

    /// Logs the outcome of the request, and holds back the response until the caller's lines are durable.
    pub(crate) async fn end(mut self, result: &mut Result<Response, Problem>) {
        let needs_own_line = self.is_pending && !stores_its_token(self.route.operation);
        let scope = if needs_own_line || result.is_err() {
            LineScope::All
        } else {
            LineScope::Reads
        };
        self.log_outcome(result).await;

        // Anybody can cause anonymous lines, and health probes must not wait for them.
        if matches!(self.route.access, Access::Open) {
            if self.route.operation == Operation::CompleteSso && result.is_ok() {
                self.state.node.flush_audit().await;
            }
            return;
        }

        let actor = self.caller.actor();
        self.state.node.flush_audit_of(&actor, scope).await;

        if let Ok(response) = result
            && response.body().size_hint().exact().is_none()
        {
            let body = std::mem::take(response.body_mut());
            *response.body_mut() = self.hold_back_chunks(body, actor, scope);
        }
    }

    /// Returns a body that releases each chunk of `body` when the lines that were logged to produce it are durable.
    fn hold_back_chunks(&self, body: Body, actor: String, scope: LineScope) -> Body {
        let state = (body.into_data_stream(), self.state.node.clone(), actor);
        let chunks = stream::unfold(state, move |(mut chunks, node, actor)| async move {
            let chunk = chunks.next().await?;
            node.flush_audit_of(&actor, scope).await;
            Some((chunk, (chunks, node, actor)))
        });
        Body::from_stream(chunks.fuse())
    }

    /// Logs the outcome of the request. Malformed requests and requests for objects that do not exist are not logged.
    async fn log_outcome(&mut self, result: &mut Result<Response, Problem>) {
        let is_pending = std::mem::take(&mut self.is_pending);
        match result {
            Ok(response) if !response.status().is_success() => {}
            // The node audits publications itself, with the record ids. A preview changes nothing.
            Ok(_)
                if matches!(
                    self.route.operation,
                    Operation::CreateAlert
                        | Operation::PutAlert
                        | Operation::PreviewAlert
                        | Operation::PreviewReaddress
                        | Operation::PreviewRelease
                ) => {}
            Ok(response) if is_pending => {
                let location = response
                    .headers()
                    .get("location")
                    .and_then(|path| path.to_str().ok());
                if let Some(path) = location
                    && let Some(id) = path.rsplit('/').next()
                {
                    self.objects.push(id.to_owned());
                }
                if let Some(AuditDetail(detail)) = response.extensions_mut().remove::<AuditDetail>()
                {
                    self.objects.push(detail);
                }
                self.log_action("done");

                // The node logs some effects of such an action under its own name.
                if self.requires(Role::Operator) {
                    self.state.node.flush_audit().await;
                }
            }
            Ok(_) => {}
            Err(problem) => match problem.status {
                // The handler has logged this with the name of the person.
                StatusCode::FORBIDDEN if self.route.operation == Operation::CompleteSso => {}
                StatusCode::FORBIDDEN => self.log_refusal("forbidden"),
                StatusCode::UNAUTHORIZED if self.requires(Role::Subscriber) => {
                    self.log_refusal("forbidden")
                }
                StatusCode::CONFLICT | StatusCode::TOO_MANY_REQUESTS => self.log_refusal("failed"),
                StatusCode::NOT_FOUND => {
                    let operation = self.route.operation;
                    let Some(path) = self.objects.first() else {
                        return;
                    };

                    if let Some(object) =
                        super::hidden_objects::find(&self.state.node, &self.caller, operation, path)
                            .await
                    {
                        self.objects = vec![object];
                        self.log("forbidden", AuditClass::Restricted);
                    }
                }
                status if status.is_server_error() && is_pending => self.log_action("unknown"),
                _ => {}
            },
        }
    }

    fn requires(&self, role: Role) -> bool {
        matches!(self.route.access, Access::Role(required) if required.includes(role))
    }

    /// Returns the label of the stored record that the path names.
    fn label(&self) -> Option<Tlp> {
        let record = self.objects.first()?.parse().ok()?;
        self.state.node.reader(&self.caller).unchecked_label(record)
    }

    fn log_action(&mut self, outcome: &'static str) {
        // A contributor could otherwise write without limit by abandoning requests for objects that do not exist.
        let is_plausible = outcome == "done"
            || self.objects.is_empty()
            || self.requires(Role::Operator)
            || self.label().is_some();
        let is_essential = is_plausible && self.requires(Role::Contributor);
        self.log(
            outcome,
            if is_essential {
                AuditClass::Essential
            } else {
                AuditClass::Routine
            },
        );
    }

    fn log_refusal(&mut self, outcome: &'static str) {
        let is_restricted = self.label().is_some_and(is_restricted);
        self.log(
            outcome,
            if is_restricted {
                AuditClass::Restricted
            } else {
                AuditClass::Routine
            },
        );
    }

    fn log(&mut self, outcome: &'static str, class: AuditClass) {
        let action = match self.route.operation {
            Operation::ReadMe => "signIn".to_owned(),
            operation => operation.id(),
        };
        let event = AuditEvent {
            actor: self.caller.actor(),
            action,
            outcome,
            subjects: std::mem::take(&mut self.objects),
        };
        self.state
            .node
            .audit_request(event, class, self.caller.address());
    }
}

impl Drop for AuditGuard<'_> {
    fn drop(&mut self) {
        if self.is_pending {
            self.log_action("unknown");
        }
    }
}

/// Returns whether the changes that `operation` makes are durable with the name of its token. Its response need not wait
/// for an audit line that says the same.
fn stores_its_token(operation: Operation) -> bool {
    matches!(
        operation,
        Operation::AddComment
            | Operation::CancelAlert
            | Operation::CreateAlert
            | Operation::CreateAlerts
            | Operation::ImportAlarms
            | Operation::PutAlert
            | Operation::ResolveAlert
            | Operation::RespondToAlert
            | Operation::UpdateAlert
    )
}

/// Returns a request parameter in a form that is safe to log. Text that cannot name an object is replaced, so that a
/// client cannot write lines or other subjects of its own.
fn object_name(text: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_./".contains(&byte);
    match text.parse::<RecordId>() {
        Ok(record) => record.to_string(),
        Err(_) if text.len() <= PARAMETER_BYTES_MAX && text.bytes().all(is_plain) => {
            text.to_owned()
        }
        Err(_) => "(invalid)".to_owned(),
    }
}
