//! OpenAPI parameters, request bodies and responses of each operation.

use schemars::JsonSchema;
use serde_json::{Map, Value, json};
use vatra_model::draft::{AlertDraft, AlertPatch, ContactDraft, ContactPatch, ResponseDraft};
use vatra_model::exercise::NAME_PATTERN;
use vatra_model::limits::EXTERNAL_ID_BYTES_MAX;
use vatra_model::schema::enums::{AlertKind, AlertStatus, Sector, Severity, Tlp};
use vatra_model::schema::string_schemas::Token;
use vatra_model::view::ContactView;
use vatra_model::{Class, LogId, MemberCode, NodeKey, RecordId, WallMs};
use vatra_stream::{FILTER_KEYS, FILTER_VALUE_BYTES_MAX};

use super::schemas::Schemas;
use crate::alerts::ClosingBody;
use crate::audiences::{Audiences, Preview, ReaddressRequest, ReaddressResult};
use crate::bulk::BulkLine;
use crate::bundles::{BUNDLE_TYPE, BundleLine, ENTRIES_HEADER, RECEIPT_TYPE};
use crate::claims::{Claim, ClaimBody, ClaimReleaseResult, Claims};
use crate::desk::{CharterStatus, DutyReport, Me, MeshStatus};
use crate::doctor::Diagnosis;
use crate::erasures::{DeleteNowBody, EraseBody, Erasure, OpenDeletions};
use crate::exercises::{ControlCommand, ExerciseStatus, Exercises, StartBody};
use crate::inbox::{Drafts, RejectBody, ReleaseBody, Submission, Submissions};
use crate::indicators::{IndicatorCursorText, IndicatorPage};
use crate::limits::{BODY_BYTES_MAX, BULK_BODY_BYTES_MAX, BULK_LINES_MAX, PAGE_ITEMS_DEFAULT, PAGE_ITEMS_MAX};
use crate::links::CutBody;
use crate::login::{LoginBody, LoginCode, LoginToken};
use crate::logs::Logs;
use crate::members::Reach;
use crate::quarantine::{QuarantineBody, QuarantinedOrigins};
use crate::reload::ReloadResult;
use crate::responses::{
    AlertDetail, AlertListItem, BoardAlert, CursorText, Event, HealResult, PageResponse, RosterPage, StatusResponse,
    Stored,
};
use crate::routes::{Operation, Route};
use crate::service::{HistoryItem, Receipt};
use crate::subscriptions::{
    AcknowledgeBody, DiscardBody, NAME_BYTES_MAX, NamedSubscription, ReplayBody, SubscriptionList, SubscriptionRequest,
};

const NDJSON: &str = "application/x-ndjson";

/// Parameters, request body and success responses of an operation.
#[derive(Default)]
pub(super) struct OperationSpec {
    pub(super) parameters: Vec<Value>,
    pub(super) body: Option<Value>,
    pub(super) responses: Map<String, Value>,
}

impl OperationSpec {
    pub(super) fn for_route(route: &Route, schemas: &mut Schemas) -> OperationSpec {
        let mut spec = OperationSpec::default();
        if route.operation == Operation::PutAlert {
            let schema = schemas.request::<Token<EXTERNAL_ID_BYTES_MAX>>();
            spec.parameter("path", "id", "The alert's `external_id`", schema);
        } else if route.path.contains("{id}") {
            spec.parameter("path", "id", "Record id", schemas.request::<RecordId>());
        }
        if route.path.contains("{member}") {
            spec.parameter("path", "member", "Member code", schemas.request::<MemberCode>());
        }
        if route.path.contains("{name}") {
            spec.parameter("path", "name", "Subscription name", subscription_name());
        }
        if route.path.contains("{submission}") {
            spec.parameter("path", "submission", "Submission id", json!({"type": "string", "format": "uuid"}));
        }
        if route.path.contains("{exercise}") {
            spec.parameter("path", "exercise", "Exercise name", filter_value("exercise"));
        }
        spec.describe(route.operation, schemas);
        spec
    }

    fn describe(&mut self, operation: Operation, schemas: &mut Schemas) {
        match operation {
            Operation::CreateAlert => {
                self.idempotency_key();
                self.json_body::<AlertDraft>(schemas, Some(alert_example()));
                self.created(schemas);
                let preview = "Return the members that would be able to read the alert, without publishing it";
                self.parameter("query", "preview", preview, json!({"type": "boolean", "default": false}));
                let republish = "Create the alert even if its external id belongs to one that ended and was pruned";
                self.parameter("query", "republish", republish, json!({"type": "boolean", "default": false}));
                let either = json!({"anyOf": [schemas.response::<Receipt>(), schemas.response::<Preview>()]});
                self.ok("The alert already existed, or the result of a preview", "application/json", either);
            }
            Operation::ReaddressAlert => {
                self.if_match();
                self.json_body::<ReaddressRequest>(
                    schemas,
                    Some(json!({"audience": ["@all"], "reason": "It spreads"})),
                );
                self.ok_json::<ReaddressResult>(schemas);
                self.responses.insert("201".to_owned(), self.responses["200"].clone());
            }
            Operation::CreateAlerts => {
                self.idempotency_key();
                let update = "Update existing alerts that have the same external id";
                self.parameter("query", "update", update, json!({"type": "boolean", "default": false}));
                let description =
                    format!("One alert per line; at most {BULK_LINES_MAX} lines and {BULK_BODY_BYTES_MAX} bytes.");
                self.body(true, &description, NDJSON, schemas.request::<AlertDraft>());
                let description =
                    "One result per request line, in order. A rejected line does not necessarily end the response";
                self.ok(description, NDJSON, schemas.response::<BulkLine>());
            }
            Operation::PutAlert => {
                self.if_match();
                self.json_body::<AlertDraft>(schemas, Some(alert_example()));
                self.created(schemas);
            }
            Operation::ListAlerts => {
                self.list_parameters(schemas);
                self.ok_json::<PageResponse<AlertListItem>>(schemas);
            }
            Operation::ReadAlert => {
                self.ok_json::<AlertDetail>(schemas);
                self.responses["200"]["headers"] = etag();
            }
            Operation::UpdateAlert => {
                self.if_match();
                let example = json!({"severity": "extreme", "sectors": {"add": ["transport"]}, "urgency": null});
                self.json_body::<AlertPatch>(schemas, Some(example));
                self.ok_json::<Receipt>(schemas);
            }
            Operation::RespondToAlert => {
                let example = json!({"acknowledged": {"by": "Duty officer"}, "assessment": "affected"});
                self.json_body::<ResponseDraft>(schemas, Some(example));
                self.ok_json::<Receipt>(schemas);
            }
            Operation::CancelAlert | Operation::ResolveAlert => {
                self.if_match();
                self.json_body::<ClosingBody>(schemas, Some(json!({"reason": "Power is back"})));
                self.body_is_optional();
                self.ok_json::<Receipt>(schemas);
            }
            Operation::ClaimAlert => {
                self.json_body::<ClaimBody>(schemas, Some(json!({"by": "Olena, night shift"})));
                self.body_is_optional();
                self.ok_json::<Claim>(schemas);
            }
            Operation::ReleaseAlert => {
                self.parameter("query", "token", "The `token` of the claim to release", whole_number());
                self.parameters.iter_mut().for_each(|parameter| parameter["required"] = json!(true));
                self.ok_json::<ClaimReleaseResult>(schemas);
            }
            Operation::ReadAlertIndicators => {
                self.parameter("query", "limit", "Maximum number of items per page", page_limit());
                self.parameter(
                    "query",
                    "cursor",
                    "The `next` value of the previous page",
                    schemas.request::<IndicatorCursorText>(),
                );
                self.ok_json::<IndicatorPage>(schemas);
            }
            Operation::ReadAlertHistory => {
                self.paging(schemas);
                self.ok_json::<PageResponse<HistoryItem>>(schemas);
            }
            Operation::ReadAlertReach => self.ok_json::<Reach>(schemas),
            Operation::ReadBoard => {
                self.list_parameters(schemas);
                // The board lists only active alerts.
                self.parameters.retain(|parameter| parameter["name"] != "status");
                self.ok_json::<PageResponse<BoardAlert>>(schemas);
            }
            Operation::ListContacts => {
                self.list_parameters(schemas);
                self.ok_json::<PageResponse<Stored<ContactView>>>(schemas);
            }
            Operation::CreateContact => {
                self.idempotency_key();
                let example = json!({"name": "Duty officer", "phones": [{"number": "+380 44 281 88 25"}]});
                self.json_body::<ContactDraft>(schemas, Some(example));
                self.created(schemas);
            }
            Operation::ReadContact => {
                self.ok_json::<Stored<ContactView>>(schemas);
                self.responses["200"]["headers"] = etag();
            }
            Operation::UpdateContact => {
                self.if_match();
                self.json_body::<ContactPatch>(schemas, Some(json!({"phones": {"remove": ["+380442818825"]}})));
                self.ok_json::<Receipt>(schemas);
            }
            Operation::RemoveContact => {
                self.if_match();
                self.ok_json::<Receipt>(schemas);
            }
            Operation::ReadRoster => {
                self.list_parameters(schemas);
                self.ok_json::<RosterPage>(schemas);
            }
            Operation::FollowStream => {
                self.stream_parameters(schemas);
                let description = "An unbounded event stream. The SSE `id` field is the cursor and `data` is the event";
                self.ok(description, "text/event-stream", schemas.response::<Event>());
            }
            Operation::FollowStreamLines => {
                self.stream_parameters(schemas);
                self.ok("An unbounded event stream, with one event per line", NDJSON, schemas.response::<Event>());
            }
            _ => self.describe_node_operation(operation, schemas),
        }
    }

    /// Describes the operations that do not act on alerts, contacts or event streams.
    fn describe_node_operation(&mut self, operation: Operation, schemas: &mut Schemas) {
        let text = json!({"type": "string"});
        match operation {
            Operation::ListSubscriptions => self.ok_json::<SubscriptionList>(schemas),
            Operation::PutSubscription => self.request_and_response::<SubscriptionRequest, NamedSubscription>(schemas),
            Operation::AcknowledgeStream => self.request_and_response::<AcknowledgeBody, NamedSubscription>(schemas),
            Operation::ReplaySubscription => self.request_and_response::<ReplayBody, NamedSubscription>(schemas),
            Operation::DiscardDeadLetters => {
                self.request_and_response::<DiscardBody, NamedSubscription>(schemas);
                self.body_is_optional();
            }
            Operation::PauseSubscription | Operation::ResumeSubscription | Operation::RemoveSubscription => {
                self.ok_json::<NamedSubscription>(schemas)
            }
            Operation::Erase => self.request_and_response::<EraseBody, Erasure>(schemas),
            Operation::DeleteNow => self.request_and_response::<DeleteNowBody, Erasure>(schemas),
            Operation::ListDeletions | Operation::ConfirmDeletions => self.ok_json::<OpenDeletions>(schemas),
            Operation::ReadErasure => self.ok_json::<Erasure>(schemas),
            Operation::ListExercises => self.ok_json::<Exercises>(schemas),
            Operation::StartExercise => self.request_and_response::<StartBody, ExerciseStatus>(schemas),
            Operation::ControlExercise => self.request_and_response::<ControlCommand, ExerciseStatus>(schemas),
            Operation::ListSubmissions => self.ok_json::<Submissions>(schemas),
            Operation::ReadSubmission => self.ok_json::<Drafts>(schemas),
            Operation::ReleaseSubmission => self.request_and_response::<ReleaseBody, Submission>(schemas),
            Operation::RejectSubmission => self.request_and_response::<RejectBody, Submission>(schemas),
            Operation::ReadStatus => self.ok_json::<StatusResponse<'_>>(schemas),
            Operation::Diagnose => self.ok_json::<Diagnosis>(schemas),
            Operation::Reload => self.ok_json::<ReloadResult>(schemas),
            Operation::WriteSnapshot => self.ok("Success", "application/json", json!({"type": "object"})),
            Operation::ReadMe => self.ok_json::<Me<'_>>(schemas),
            Operation::ListClaims => self.ok_json::<Claims>(schemas),
            Operation::ReadCharter => self.ok_json::<CharterStatus>(schemas),
            Operation::ListAudiences => self.ok_json::<Audiences>(schemas),
            Operation::ReadMesh => self.ok_json::<MeshStatus>(schemas),
            Operation::ReadDuty => {
                let since = "Start of the period in which alerts count as new. Defaults to 12 hours ago";
                self.parameter("query", "since", since, schemas.request::<WallMs>());
                self.ok_json::<DutyReport>(schemas);
            }
            Operation::OfferLogin => self.ok_json::<LoginCode>(schemas),
            Operation::Login => {
                self.json_body::<LoginBody>(schemas, Some(json!({"code": "0123456789abcdef0123456789abcdef"})));
                self.ok_json::<LoginToken>(schemas);
            }
            Operation::ListLogs => {
                self.parameter("query", "node", "Return only the logs of this node", schemas.request::<NodeKey>());
                self.parameter(
                    "query",
                    "log",
                    "Return only this log. Requires `seq` or `from`",
                    schemas.request::<LogId>(),
                );
                let seq = "Return the entry with this sequence number instead of the last one. Requires `log`";
                self.parameter("query", "seq", seq, whole_number());
                let from = "Count the changes in the entries of `log` from this sequence number";
                self.parameter("query", "from", from, whole_number());
                self.ok_json::<Logs>(schemas);
            }
            Operation::CutLinks => {
                let example = json!({"members": ["LT"], "seconds": 600, "reason": "Exercise"});
                self.json_body::<CutBody>(schemas, Some(example));
                self.ok_json::<CutBody>(schemas);
            }
            Operation::ListQuarantine => self.ok_json::<QuarantinedOrigins>(schemas),
            Operation::QuarantineOrigin | Operation::ReleaseOrigin => {
                self.json_body::<QuarantineBody>(
                    schemas,
                    Some(json!({"origin": "LT", "reason": "Flood of false alerts"})),
                );
                self.ok_json::<QuarantinedOrigins>(schemas);
            }
            Operation::HealLinks => self.ok_json::<HealResult>(schemas),
            Operation::ExportBundle => {
                let receiver = "Omit the entries that all nodes of this member are known to have";
                self.parameter("query", "for", receiver, schemas.request::<MemberCode>());
                let description =
                    "A receipt or frontier file from the receiving node. Entries that it covers are omitted.";
                self.body(false, description, RECEIPT_TYPE, json!({}));
                self.ok("The bundle. A truncated bundle is invalid", BUNDLE_TYPE, json!({}));
                self.responses["200"]["headers"] = json!({ENTRIES_HEADER: {
                    "description": "Upper bound on the number of entries in the bundle", "schema": {"type": "integer"},
                }});
            }
            Operation::ImportBundle => {
                let description = "A bundle, up to the size limit in the node's configuration.";
                self.body(true, description, BUNDLE_TYPE, json!({}));
                let description = "Progress lines, followed by one line with the result or the problem";
                self.ok(description, NDJSON, schemas.response::<BundleLine>());
            }
            Operation::ReadFrontier => self.ok("A signed frontier file", RECEIPT_TYPE, json!({})),
            Operation::ReadOpenapi => self.ok("This OpenAPI document", "application/json", json!({"type": "object"})),
            Operation::ReadMetrics => self.ok("Metrics in Prometheus or OpenMetrics text format", "text/plain", text),
            Operation::Live => self.ok("The process is running", "text/plain", text),
            Operation::Ready => {
                let lag = "Maximum replication lag behind any member, in seconds, at which the node counts as ready";
                self.parameter("query", "max_lag", lag, whole_number());
                self.ok("The node is ready", "text/plain", text);
            }
            other => unreachable!("{other:?} is handled by `describe`"),
        }
    }

    fn parameter(&mut self, location: &str, name: &str, description: &str, schema: Value) {
        let is_required = location == "path";
        self.parameters.push(json!({
            "name": name, "in": location, "description": description, "required": is_required, "schema": schema,
        }));
    }

    fn idempotency_key(&mut self) {
        let schema = json!({
            "type": "string", "minLength": 1, "maxLength": crate::IDEMPOTENCY_KEY_BYTES_MAX, "pattern": "^[!-~]+$",
        });
        let description =
            "Makes retries safe: the same key from the same token creates the record only once, even across restarts.";
        self.parameter("header", "Idempotency-Key", description, schema);
    }

    fn if_match(&mut self) {
        let description = "Apply the change only if the record's `ETag` matches. Otherwise the response is 412 with the current \
             record.";
        let schema = json!({"type": "string", "minLength": 18, "maxLength": 18, "pattern": "^\"[0-9a-f]{16}\"$"});
        self.parameter("header", "If-Match", description, schema);
    }

    fn paging(&mut self, schemas: &mut Schemas) {
        self.parameter("query", "limit", "Maximum number of items per page", page_limit());
        self.parameter("query", "cursor", "The `next` value of the previous page", schemas.request::<CursorText>());
    }

    fn list_parameters(&mut self, schemas: &mut Schemas) {
        self.paging(schemas);
        let since =
            "Return only records that changed on this node after this position, or since this time by the node's clock";
        self.parameter("query", "since", since, json!({"anyOf": [whole_number(), schemas.request::<WallMs>()]}));
        let grouped = "Group the alerts of one owner about the same item into one result, listing the others under \
             `same_item`";
        self.parameter("query", "grouped", grouped, json!({"type": "boolean", "default": false}));
        let id = "Return only the record with this id. The first 8 digits or the reference code are sufficient";
        let id_pattern = "^([0-9a-fA-F]{8,32}|[0-9A-TV-Za-tv-z]{4}-[0-9A-TV-Za-tv-z]{4})$";
        self.parameter("query", "id", id, json!({"type": "string", "pattern": id_pattern}));
        self.filters(schemas);
    }

    fn stream_parameters(&mut self, schemas: &mut Schemas) {
        self.parameter("query", "cursor", "Resume after this cursor", schemas.request::<CursorText>());
        let from = "Start from the oldest event (`start`) or with new events only (`now`)";
        self.parameter("query", "from", from, json!({"type": "string", "enum": ["start", "now"], "default": "now"}));
        let name = "Resume the named subscription, on any node of the site. A new subscription starts at `from`";
        self.parameter("query", "name", name, subscription_name());
        let last = "Cursor of the last event received. Overrides `cursor` and `from`.";
        self.parameter("header", "Last-Event-ID", last, schemas.request::<CursorText>());
        let grouped = "Deliver the alerts of one owner about the same item only once";
        self.parameter("query", "grouped", grouped, json!({"type": "boolean", "default": false}));
        let changes = "Also emit events when the node status or the delivery state of records changes";
        self.parameter("query", "status_changes", changes, json!({"type": "boolean", "default": false}));
        self.filters(schemas);
    }

    fn filters(&mut self, schemas: &mut Schemas) {
        for name in FILTER_KEYS {
            let description = match name {
                "realm" => "Realms to include. Without `realm` or `exercise`, only operational records match",
                "exercise" => "Match alerts of the exercise with this name",
                "min_severity" => "Minimum severity",
                "external_id" => "Id of the alert at its source. A trailing `*` matches by prefix",
                "awaiting" => {
                    "Match active alerts that one of these members has not acknowledged at their current severity"
                }
                "text" => "Case-insensitive search in title, body, instruction, name, agency, team and id",
                _ => {
                    "Comma-separated values, any of which may match. Repeat the parameter to require several \
                     conditions"
                }
            };
            let schema = if name == "min_severity" { schemas.request::<Severity>() } else { filter_value(name) };
            self.parameter("query", name, description, schema);
        }
    }

    fn body(&mut self, is_required: bool, description: &str, media_type: &str, schema: Value) {
        self.body = Some(json!({
            "required": is_required,
            "description": description,
            "content": {media_type: {"schema": schema}},
        }));
    }

    fn json_body<T: JsonSchema>(&mut self, schemas: &mut Schemas, example: Option<Value>) {
        let description = format!("At most {BODY_BYTES_MAX} bytes.");
        self.body(true, &description, "application/json", schemas.request::<T>());
        if let (Some(body), Some(example)) = (&mut self.body, example) {
            body["content"]["application/json"]["example"] = example;
        }
    }

    fn request_and_response<Body: JsonSchema, Answer: JsonSchema>(&mut self, schemas: &mut Schemas) {
        self.json_body::<Body>(schemas, None);
        self.ok_json::<Answer>(schemas);
    }

    fn body_is_optional(&mut self) {
        if let Some(body) = &mut self.body {
            body["required"] = json!(false);
        }
    }

    fn ok(&mut self, description: &str, media_type: &str, schema: Value) {
        let response = json!({"description": description, "content": {media_type: {"schema": schema}}});
        self.responses.insert("200".to_owned(), response);
    }

    fn ok_json<T: JsonSchema>(&mut self, schemas: &mut Schemas) {
        self.ok("Success", "application/json", schemas.response::<T>());
    }

    fn created(&mut self, schemas: &mut Schemas) {
        for (status, description) in
            [("201", "The record was created and is durable"), ("200", "The record already existed")]
        {
            self.responses.insert(
                status.to_owned(),
                json!({
                    "description": description,
                    "headers": {"Location": {"description": "Path of the record", "schema": {"type": "string"}}},
                    "content": {"application/json": {"schema": schemas.response::<Receipt>()}},
                }),
            );
        }
    }
}

fn subscription_name() -> Value {
    json!({"type": "string", "minLength": 1, "maxLength": NAME_BYTES_MAX, "pattern": "^[A-Za-z0-9._-]+$"})
}

fn page_limit() -> Value {
    json!({"type": "integer", "minimum": 1, "maximum": PAGE_ITEMS_MAX, "default": PAGE_ITEMS_DEFAULT})
}

fn whole_number() -> Value {
    json!({"type": "integer", "minimum": 0, "maximum": i64::MAX})
}

fn etag() -> Value {
    json!({"ETag": {"description": "Version for use in `If-Match`. Member responses do not change it", "schema": {"type": "string"}}})
}

fn alert_example() -> Value {
    json!({
        "kind": "outage", "title": "Substation tripped", "severity": "severe", "sectors": ["energy"], "tlp": "green",
        "body": "330 kV line lost at 06:30 UTC.", "expires": "2026-01-15T06:30:00Z",
    })
}

/// Returns the schema of a filter parameter, usually a comma-separated list of enum values.
fn filter_value(name: &str) -> Value {
    let values = match name {
        "severity" => to_strings(Severity::ALL),
        "sector" => to_strings(Sector::ALL),
        "kind" => to_strings(AlertKind::ALL),
        "status" => [to_strings(AlertStatus::ALL), vec!["expired".to_owned(), "left".to_owned()]].concat(),
        "class" => to_strings(&Class::ALL),
        "tlp" => to_strings(Tlp::ALL),
        "record" => vec!["alert".to_owned(), "contact".to_owned()],
        "realm" => to_strings(&["ops", "exercise"]),
        "exercise" => return json!({"type": "string", "pattern": NAME_PATTERN}),
        "owner" | "awaiting" => vec!["[A-Z][A-Z0-9]{1,7}".to_owned()],
        _ => return json!({"type": "string", "minLength": 1, "x-max-bytes": FILTER_VALUE_BYTES_MAX}),
    };
    let alternatives = values.join("|").replace('+', "\\+");
    json!({"type": "string", "pattern": format!("^({alternatives})(,({alternatives}))*$"), "maxLength": FILTER_VALUE_BYTES_MAX})
}

fn to_strings<W: ToString>(values: &[W]) -> Vec<String> {
    values.iter().map(ToString::to_string).collect()
}
