//! What each operation takes and gives.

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
use crate::audiences::{Audiences, Preview, ReaddressOrder, Readdressed};
use crate::bulk::BulkLine;
use crate::bundles::{BUNDLE_TYPE, BundleLine, ENTRIES_HEADER, RECEIPT_TYPE};
use crate::claims::{Claim, ClaimBody, Claims, Released};
use crate::desk::{CharterStatus, Duty, Me, MeshStatus};
use crate::doctor::Diagnosis;
use crate::erasures::{EraseBody, Erasure};
use crate::exercises::{Control, ExerciseStatus, Exercises, StartBody};
use crate::inbox::{Drafts, RejectBody, ReleaseBody, Submission, Submissions};
use crate::indicators::{IndicatorCursorText, Indicators};
use crate::limits::{BODY_BYTES_MAX, BULK_BODY_BYTES_MAX, BULK_LINES_MAX, PAGE_ITEMS_DEFAULT, PAGE_ITEMS_MAX};
use crate::links::CutBody;
use crate::login::{LoginBody, LoginCode, LoginToken};
use crate::logs::Logs;
use crate::members::Reach;
use crate::reload::Reloaded;
use crate::responses::{
    BoardAlert, CursorText, Event, Healed, ListedAlert, PageAnswer, ReadAlert, RosterPage, Shown, StatusAnswer,
};
use crate::routes::{Operation, Route};
use crate::service::{HistoryItem, Receipt};
use crate::subscriptions::{
    AcknowledgeBody, NAME_BYTES_MAX, NamedSubscription, ReplayBody, SubscriptionList, SubscriptionOrder,
};

const NDJSON: &str = "application/x-ndjson";

/// Parameters, body and good answers of an operation.
#[derive(Default)]
pub(super) struct Described {
    pub(super) parameters: Vec<Value>,
    pub(super) body: Option<Value>,
    pub(super) responses: Map<String, Value>,
}

impl Described {
    pub(super) fn of(route: &Route, schemas: &mut Schemas) -> Described {
        let mut described = Described::default();
        if route.operation == Operation::PutAlert {
            let schema = schemas.request::<Token<EXTERNAL_ID_BYTES_MAX>>();
            described.parameter("path", "id", "The alert's `external_id`", schema);
        } else if route.path.contains("{id}") {
            described.parameter("path", "id", "The record", schemas.request::<RecordId>());
        }
        if route.path.contains("{member}") {
            described.parameter("path", "member", "The member's code", schemas.request::<MemberCode>());
        }
        if route.path.contains("{name}") {
            described.parameter("path", "name", "The subscription's name", subscription_name());
        }
        if route.path.contains("{submission}") {
            described.parameter("path", "submission", "Its id", json!({"type": "string", "format": "uuid"}));
        }
        if route.path.contains("{exercise}") {
            described.parameter("path", "exercise", "Its name", filter_value("exercise"));
        }
        described.describe(route.operation, schemas);
        described
    }

    fn describe(&mut self, operation: Operation, schemas: &mut Schemas) {
        match operation {
            Operation::CreateAlert => {
                self.idempotency_key();
                self.json_body::<AlertDraft>(schemas, Some(alert_example()));
                self.created(schemas);
                let preview = "Write nothing, and answer who would be able to read it";
                self.parameter("query", "preview", preview, json!({"type": "boolean", "default": false}));
                let either = json!({"anyOf": [schemas.answer::<Receipt>(), schemas.answer::<Preview>()]});
                self.ok("It was there already; or the preview", "application/json", either);
            }
            Operation::ReaddressAlert => {
                self.if_match();
                self.json_body::<ReaddressOrder>(schemas, Some(json!({"audience": ["@all"], "reason": "It spreads"})));
                self.ok_json::<Readdressed>(schemas);
                self.responses.insert("201".to_owned(), self.responses["200"].clone());
            }
            Operation::CreateAlerts => {
                self.idempotency_key();
                let update = "Bring alerts up to date whose external id is known";
                self.parameter("query", "update", update, json!({"type": "boolean", "default": false}));
                let description =
                    format!("One alert per line; at most {BULK_LINES_MAX} lines and {BULK_BODY_BYTES_MAX} bytes.");
                self.body(true, &description, NDJSON, schemas.request::<AlertDraft>());
                let description = "One line for each line, in order; more lines may follow a line that was refused";
                self.ok(description, NDJSON, schemas.answer::<BulkLine>());
            }
            Operation::PutAlert => {
                self.if_match();
                self.json_body::<AlertDraft>(schemas, Some(alert_example()));
                self.created(schemas);
            }
            Operation::ListAlerts => {
                self.list_parameters(schemas);
                self.ok_json::<PageAnswer<ListedAlert>>(schemas);
            }
            Operation::ReadAlert => {
                self.ok_json::<ReadAlert>(schemas);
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
                self.parameter("query", "token", "The claim that ends", whole_number());
                self.parameters.iter_mut().for_each(|parameter| parameter["required"] = json!(true));
                self.ok_json::<Released>(schemas);
            }
            Operation::ReadAlertIndicators => {
                self.parameter("query", "limit", "Items of a page", page_limit());
                self.parameter(
                    "query",
                    "cursor",
                    "`next` of the page before",
                    schemas.request::<IndicatorCursorText>(),
                );
                self.ok_json::<Indicators>(schemas);
            }
            Operation::ReadAlertHistory => {
                self.paging(schemas);
                self.ok_json::<PageAnswer<HistoryItem>>(schemas);
            }
            Operation::ReadAlertReach => self.ok_json::<Reach>(schemas),
            Operation::ReadBoard => {
                self.list_parameters(schemas);
                // It has no others.
                self.parameters.retain(|parameter| parameter["name"] != "status");
                self.ok_json::<PageAnswer<BoardAlert>>(schemas);
            }
            Operation::ListContacts => {
                self.list_parameters(schemas);
                self.ok_json::<PageAnswer<Shown<ContactView>>>(schemas);
            }
            Operation::CreateContact => {
                self.idempotency_key();
                let example = json!({"name": "Duty officer", "phones": [{"number": "+380 44 281 88 25"}]});
                self.json_body::<ContactDraft>(schemas, Some(example));
                self.created(schemas);
            }
            Operation::ReadContact => {
                self.ok_json::<Shown<ContactView>>(schemas);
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
                let description = "Events without end; `id` is the cursor, `data` an event";
                self.ok(description, "text/event-stream", schemas.answer::<Event>());
            }
            Operation::FollowStreamLines => {
                self.stream_parameters(schemas);
                self.ok("Events without end, one per line", NDJSON, schemas.answer::<Event>());
            }
            _ => self.describe_of_node(operation, schemas),
        }
    }

    /// Operations that are about the node.
    fn describe_of_node(&mut self, operation: Operation, schemas: &mut Schemas) {
        let text = json!({"type": "string"});
        match operation {
            Operation::ListSubscriptions => self.ok_json::<SubscriptionList>(schemas),
            Operation::PutSubscription => self.exchange::<SubscriptionOrder, NamedSubscription>(schemas),
            Operation::AcknowledgeStream => self.exchange::<AcknowledgeBody, NamedSubscription>(schemas),
            Operation::ReplaySubscription => self.exchange::<ReplayBody, NamedSubscription>(schemas),
            Operation::PauseSubscription
            | Operation::ResumeSubscription
            | Operation::DiscardDeadLetters
            | Operation::RemoveSubscription => self.ok_json::<NamedSubscription>(schemas),
            Operation::Erase => self.exchange::<EraseBody, Erasure>(schemas),
            Operation::ReadErasure => self.ok_json::<Erasure>(schemas),
            Operation::ListExercises => self.ok_json::<Exercises>(schemas),
            Operation::StartExercise => self.exchange::<StartBody, ExerciseStatus>(schemas),
            Operation::ControlExercise => self.exchange::<Control, ExerciseStatus>(schemas),
            Operation::ListSubmissions => self.ok_json::<Submissions>(schemas),
            Operation::ReadSubmission => self.ok_json::<Drafts>(schemas),
            Operation::ReleaseSubmission => self.exchange::<ReleaseBody, Submission>(schemas),
            Operation::RejectSubmission => self.exchange::<RejectBody, Submission>(schemas),
            Operation::ReadStatus => self.ok_json::<StatusAnswer<'_>>(schemas),
            Operation::Diagnose => self.ok_json::<Diagnosis>(schemas),
            Operation::Reload => self.ok_json::<Reloaded>(schemas),
            Operation::WriteSnapshot => self.ok("Done", "application/json", json!({"type": "object"})),
            Operation::ReadMe => self.ok_json::<Me<'_>>(schemas),
            Operation::ListClaims => self.ok_json::<Claims>(schemas),
            Operation::ReadCharter => self.ok_json::<CharterStatus>(schemas),
            Operation::ListAudiences => self.ok_json::<Audiences>(schemas),
            Operation::ReadMesh => self.ok_json::<MeshStatus>(schemas),
            Operation::ReadDuty => {
                let since = "Since when alerts count as new; for the last 12 hours unless it is given";
                self.parameter("query", "since", since, schemas.request::<WallMs>());
                self.ok_json::<Duty>(schemas);
            }
            Operation::OfferLogin => self.ok_json::<LoginCode>(schemas),
            Operation::Login => {
                self.json_body::<LoginBody>(schemas, Some(json!({"code": "0123456789abcdef0123456789abcdef"})));
                self.ok_json::<LoginToken>(schemas);
            }
            Operation::ListLogs => {
                self.parameter("query", "node", "Only logs of this node", schemas.request::<NodeKey>());
                self.parameter("query", "log", "Only this log; give seq with it", schemas.request::<LogId>());
                let seq = "Tell the entry of the log in this place instead of the last one";
                self.parameter("query", "seq", seq, whole_number());
                self.ok_json::<Logs>(schemas);
            }
            Operation::CutLinks => {
                let example = json!({"members": ["LT"], "seconds": 600, "reason": "Exercise"});
                self.json_body::<CutBody>(schemas, Some(example));
                self.ok_json::<CutBody>(schemas);
            }
            Operation::HealLinks => self.ok_json::<Healed>(schemas),
            Operation::ExportBundle => {
                let receiver = "Leave out what every node of this member is known to hold";
                self.parameter("query", "for", receiver, schemas.request::<MemberCode>());
                let description =
                    "A receipt or frontier file of the node that is to get the bundle: what it covers is left out.";
                self.body(false, description, RECEIPT_TYPE, json!({}));
                self.ok("The bundle; one that breaks off is none", BUNDLE_TYPE, json!({}));
                self.responses["200"]["headers"] = json!({ENTRIES_HEADER: {
                    "description": "Entries in it at most", "schema": {"type": "integer"},
                }});
            }
            Operation::ImportBundle => {
                let description = "A bundle, at most as large as the node's configuration allows.";
                self.body(true, description, BUNDLE_TYPE, json!({}));
                let description = "Lines of progress, then one with the result or the problem";
                self.ok(description, NDJSON, schemas.answer::<BundleLine>());
            }
            Operation::ReadFrontier => self.ok("A signed frontier file", RECEIPT_TYPE, json!({})),
            Operation::ReadOpenapi => self.ok("This description", "application/json", json!({"type": "object"})),
            Operation::ReadMetrics => self.ok("Metrics", "text/plain", text),
            Operation::Live => self.ok("It runs", "text/plain", text),
            Operation::Ready => {
                let lag = "Ready only if the node is behind no member by more seconds";
                self.parameter("query", "max_lag", lag, whole_number());
                self.ok("It serves", "text/plain", text);
            }
            other => unreachable!("{other:?} is described with the records"),
        }
    }

    fn parameter(&mut self, place: &str, name: &str, description: &str, schema: Value) {
        let is_required = place == "path";
        self.parameters.push(json!({
            "name": name, "in": place, "description": description, "required": is_required, "schema": schema,
        }));
    }

    fn idempotency_key(&mut self) {
        let schema = json!({
            "type": "string", "minLength": 1, "maxLength": crate::IDEMPOTENCY_KEY_BYTES_MAX, "pattern": "^[!-~]+$",
        });
        let description = "The same key of the same caller creates the same record once, also after a restart.";
        self.parameter("header", "Idempotency-Key", description, schema);
    }

    fn if_match(&mut self) {
        let description = "Change it only if its `ETag` is still this one; else 412 with what is there now.";
        let schema = json!({"type": "string", "minLength": 18, "maxLength": 18, "pattern": "^\"[0-9a-f]{16}\"$"});
        self.parameter("header", "If-Match", description, schema);
    }

    fn paging(&mut self, schemas: &mut Schemas) {
        self.parameter("query", "limit", "Items of a page", page_limit());
        self.parameter("query", "cursor", "`next` of the page before", schemas.request::<CursorText>());
    }

    fn list_parameters(&mut self, schemas: &mut Schemas) {
        self.paging(schemas);
        let since = "Only records that changed here after this position, or since this time by the node's clock";
        self.parameter("query", "since", since, json!({"anyOf": [whole_number(), schemas.request::<WallMs>()]}));
        let grouped = "Alerts of several owners about the same item are one, with the others under `same_item`";
        self.parameter("query", "grouped", grouped, json!({"type": "boolean", "default": false}));
        let id = "Only the record with this id, of which the first 8 digits or the code suffice";
        let beginning = "^([0-9a-fA-F]{8,32}|[0-9A-TV-Za-tv-z]{4}-[0-9A-TV-Za-tv-z]{4})$";
        self.parameter("query", "id", id, json!({"type": "string", "pattern": beginning}));
        self.filters(schemas);
    }

    fn stream_parameters(&mut self, schemas: &mut Schemas) {
        self.parameter("query", "cursor", "Begin after this cursor", schemas.request::<CursorText>());
        let from = "Begin with the oldest event or with what comes from now on";
        self.parameter("query", "from", from, json!({"type": "string", "enum": ["start", "now"], "default": "now"}));
        let name =
            "Go on where the subscription of this name was, at whichever node of the site; a new one begins at `from`";
        self.parameter("query", "name", name, subscription_name());
        let last = "The last cursor that was seen; it wins over the parameters.";
        self.parameter("header", "Last-Event-ID", last, schemas.request::<CursorText>());
        let grouped = "Alerts of several owners about the same item are told once";
        self.parameter("query", "grouped", grouped, json!({"type": "boolean", "default": false}));
        let changes = "Tell also when the state of the node, or who holds which records, has changed";
        self.parameter("query", "status_changes", changes, json!({"type": "boolean", "default": false}));
        self.filters(schemas);
    }

    fn filters(&mut self, schemas: &mut Schemas) {
        for name in FILTER_KEYS {
            let description = match name {
                "realm" => "Without this or `exercise`, only what is real passes",
                "exercise" => "Alerts of the exercise with this name",
                "min_severity" => "At least as grave as this",
                "external_id" => "This id at its source, or the beginning of one and `*`",
                "awaiting" => "Alerts in force that one of these members has not acknowledged as grave as they are now",
                "text" => "This text in a title, body, instruction, name, agency, team or id, whatever the case",
                _ => "One of these, separated by commas; repeat the parameter for conditions that must all hold",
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

    fn exchange<Body: JsonSchema, Answer: JsonSchema>(&mut self, schemas: &mut Schemas) {
        self.json_body::<Body>(schemas, None);
        self.ok_json::<Answer>(schemas);
    }

    fn body_is_optional(&mut self) {
        if let Some(body) = &mut self.body {
            body["required"] = json!(false);
        }
    }

    fn ok(&mut self, description: &str, media_type: &str, schema: Value) {
        let answer = json!({"description": description, "content": {media_type: {"schema": schema}}});
        self.responses.insert("200".to_owned(), answer);
    }

    fn ok_json<T: JsonSchema>(&mut self, schemas: &mut Schemas) {
        self.ok("Done", "application/json", schemas.answer::<T>());
    }

    fn created(&mut self, schemas: &mut Schemas) {
        for (status, description) in [("201", "Created and on the disk"), ("200", "It was there already")] {
            self.responses.insert(
                status.to_owned(),
                json!({
                    "description": description,
                    "headers": {"Location": {"description": "The record's address", "schema": {"type": "string"}}},
                    "content": {"application/json": {"schema": schemas.answer::<Receipt>()}},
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
    json!({"ETag": {"description": "For `If-Match`; answers of members do not change it", "schema": {"type": "string"}}})
}

fn alert_example() -> Value {
    json!({
        "kind": "outage", "title": "Substation tripped", "severity": "severe", "sectors": ["energy"], "tlp": "green",
        "body": "330 kV line lost at 06:30 UTC.", "expires": "2026-01-15T06:30:00Z",
    })
}

/// The schema of a filter's value: one word or several with commas between them.
fn filter_value(name: &str) -> Value {
    let words = match name {
        "severity" => texts(Severity::ALL),
        "sector" => texts(Sector::ALL),
        "kind" => texts(AlertKind::ALL),
        "status" => [texts(AlertStatus::ALL), vec!["expired".to_owned(), "left".to_owned()]].concat(),
        "class" => texts(&Class::ALL),
        "tlp" => texts(Tlp::ALL),
        "record" => vec!["alert".to_owned(), "contact".to_owned()],
        "realm" => texts(&["ops", "exercise"]),
        "exercise" => return json!({"type": "string", "pattern": NAME_PATTERN}),
        "owner" | "awaiting" => vec!["[A-Z][A-Z0-9]{1,7}".to_owned()],
        _ => return json!({"type": "string", "minLength": 1, "x-max-bytes": FILTER_VALUE_BYTES_MAX}),
    };
    let word = words.join("|").replace('+', "\\+");
    json!({"type": "string", "pattern": format!("^({word})(,({word}))*$"), "maxLength": FILTER_VALUE_BYTES_MAX})
}

fn texts<W: ToString>(words: &[W]) -> Vec<String> {
    words.iter().map(ToString::to_string).collect()
}
