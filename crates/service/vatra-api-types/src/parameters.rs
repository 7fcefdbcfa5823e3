//! The types of path parameters, query parameters and request headers.

use std::fmt;
use std::str::FromStr;

use http::header::IF_MATCH;
use http::{HeaderName, HeaderValue};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use vatra_protocol::exercise::NAME_PATTERN;
use vatra_protocol::limits::{EXTERNAL_ID_BYTES_MAX, MEMBERS_MAX};
use vatra_protocol::text::excerpt;
use vatra_protocol::{
    Class, EntryHash, LogId, MemberCode, NodeKey, Position, RecordId, RecordPrefix, WallMs,
};
use vatra_schema::draft::audience::AUDIENCE_NAME_BYTES_MAX;
use vatra_schema::enums::{AlertKind, AlertStatus, Sector, Severity, Tlp};
use vatra_schema::event::{FILTER_KEYS, FILTER_VALUE_BYTES_MAX};
use vatra_schema::string_schemas::Token;

use crate::endpoint::field_name;
use crate::limits::{
    IDEMPOTENCY_KEY_BYTES_MAX, PAGE_ITEMS_DEFAULT, PAGE_ITEMS_MAX, SUBSCRIPTION_NAME_BYTES_MAX,
};
use crate::{
    IndicatorCursor, IndicatorCursorText, OperationSpec, Part, Problem, RawRequest, Scalar, Schemas,
};

/// Maximum number of entity tags in an `If-Match` header.
const VERSIONS_MAX: usize = 16;
const NEXT_PAGE: &str = "The `next` value of the previous page";

/// Defines a group of parts that several routes share.
macro_rules! group {
    ($(#[$meta:meta])* $name:ident { $($(#[doc = $doc:literal])* $field:ident: $part:ty,)+ }) => {
        $(#[$meta])*
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        #[allow(missing_docs, reason = "the type of an undocumented field describes it")]
        pub struct $name {
            $($(#[doc = $doc])* pub $field: $part,)+
        }

        impl Part for $name {
            fn describe(_: &'static str, _: &str, spec: &mut OperationSpec<'_>) {
                $(<$part>::describe(field_name!($field), concat!($($doc),*).trim_ascii(), spec);)+
            }

            fn encode(&self, _: &str, request: &mut RawRequest) -> Result<(), Problem> {
                $(self.$field.encode(field_name!($field), request)?;)+
                Ok(())
            }

            fn decode(_: &'static str, request: &mut RawRequest) -> Result<$name, Problem> {
                Ok($name { $($field: Part::decode(field_name!($field), request)?,)+ })
            }
        }
    };
}

group! {
    /// The parameters of a list of records.
    ListParameters {
        limit: Option<PageLimit>,
        cursor: Option<CursorText>,
        /// Return only records that changed on this node after this position, or since this time by the node's clock
        since: Option<Since>,
        /// Group the alerts of one owner about the same item into one result, listing the others under `same_item`
        grouped: bool,
        /// Return only the record with this id. The first 8 digits or the reference code are sufficient
        id: Option<RecordPrefix>,
        /// Return only alerts with an indicator that is this value, covers it or is within it. It may be defanged
        indicator: Option<String>,
        filters: Filters,
    }
}

group! {
    /// The parameters of an event stream.
    StreamParameters {
        /// Resume after this cursor
        cursor: Option<CursorText>,
        /// Start from the oldest event (`start`) or with new events only (`now`)
        from: Option<StreamStart>,
        /// Resume the named subscription, on any node of the site. A new subscription starts at `from`
        name: Option<SubscriptionName>,
        /// Maximum number of unacknowledged events of a named subscription (default 100, at most 100,000)
        max_ack_pending: Option<u64>,
        /// Discard the position of the named subscription. The stream begins with `vatra.reset`, and repeats all events
        reset: bool,
        /// Cursor of the last event received. Overrides `cursor` and `from`.
        last_event_id: Option<LastEventId>,
        /// Deliver the alerts of one owner about the same item only once
        grouped: bool,
        /// Also emit events when the node status or the delivery state of records changes
        status_changes: bool,
        filters: Filters,
    }
}

/// Implements [`Scalar`] for types that have `FromStr`.
macro_rules! parsed_scalars {
    ($($name:ty: $description:literal, $schema:expr;)+) => {$(
        impl Scalar for $name {
            const DESCRIPTION: &'static str = $description;

            fn schema(schemas: &mut Schemas) -> Value {
                $schema(schemas)
            }

            fn parse(name: &str, text: &str) -> Result<$name, Problem> {
                parse_scalar(name, text)
            }
        }
    )+};
}

/// Parses the `text` of the parameter `name`.
fn parse_scalar<T: FromStr<Err: fmt::Display>>(name: &str, text: &str) -> Result<T, Problem> {
    text.parse()
        .map_err(|error: T::Err| Problem::parameter(name, error.to_string()))
}

parsed_scalars! {
    String: "", Schemas::request::<String>;
    RecordId: "Record id", Schemas::request::<RecordId>;
    MemberCode: "Member code", Schemas::request::<MemberCode>;
    NodeKey: "Node key", Schemas::request::<NodeKey>;
    EntryHash: "Entry hash", Schemas::request::<EntryHash>;
    LogId: "Log id", Schemas::request::<LogId>;
    Tlp: "", Schemas::request::<Tlp>;
    IndicatorCursor: "The `next` value of the previous page", Schemas::request::<IndicatorCursorText>;
    RecordPrefix: "",
        |_| json!({"type": "string", "pattern": "^([0-9a-fA-F]{8,32}|[0-9A-TV-Za-tv-z]{4}-[0-9A-TV-Za-tv-z]{4})$"});
}

/// Implements [`Scalar`] for wrappers of a string that the route's handler validates.
macro_rules! text_scalars {
    ($($name:ident: $description:expr, $schema:expr;)+) => {$(
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(&self.0)
            }
        }

        impl Scalar for $name {
            const DESCRIPTION: &'static str = $description;

            fn schema(schemas: &mut Schemas) -> Value {
                $schema(schemas)
            }

            fn parse(_: &str, text: &str) -> Result<$name, Problem> {
                Ok($name(text.to_owned()))
            }
        }
    )+};
}

/// A position in this node's store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct CursorText(
    #[schemars(regex(
        pattern = "^[0-9a-f]{32}(\\.[0-9a-f]{40}(\\.[0-9a-f]{16})?)?\\.(0|[1-9][0-9]{0,18})$"
    ))]
    pub String,
);

/// The id of an alert at its source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExternalId(pub String);

/// The UUID of a TAXII submission.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SubmissionId(pub String);

/// The name of an exercise.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExerciseName(pub String);

/// The name of a subscription or sink.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SubscriptionName(pub String);

/// The name of a source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SourceName(pub String);

/// Sectors, separated by commas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SectorList(pub String);

/// Member codes and groups, separated by commas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReaderList(pub String);

/// Maximum length of the name of a source, in bytes.
const SOURCE_NAME_BYTES_MAX: usize = 48;

text_scalars! {
    CursorText: NEXT_PAGE, Schemas::request::<CursorText>;
    ExternalId: "The alert's `external_id`", Schemas::request::<Token<EXTERNAL_ID_BYTES_MAX>>;
    SubmissionId: "Submission id", |_| json!({"type": "string", "format": "uuid"});
    ExerciseName: "Exercise name", |_| filter_schema("exercise");
    SectorList: "", |_| json!({"type": "string", "pattern": filter_schema("sector")["pattern"]});
    ReaderList: "", |_| ReaderList::pattern_schema();
    SourceName: "Source name", |_| source_name_schema();
    SubscriptionName: "Subscription name", |_| subscription_name_schema();
}

pub(crate) fn source_name_schema() -> Value {
    json!({"type": "string", "maxLength": SOURCE_NAME_BYTES_MAX, "pattern": "^[A-Za-z0-9][A-Za-z0-9._-]*$"})
}

pub(crate) fn subscription_name_schema() -> Value {
    json!({"type": "string", "minLength": 1, "maxLength": SUBSCRIPTION_NAME_BYTES_MAX, "pattern": "^[A-Za-z0-9._-]+$"})
}

impl SectorList {
    /// Returns the sectors.
    ///
    /// # Errors
    /// Fails if a name is not that of a sector.
    pub fn checked(self) -> Result<Vec<Sector>, Problem> {
        let sectors: Result<Vec<Sector>, _> = self.0.split(',').map(str::parse).collect();
        sectors.map_err(|error| Problem::parameter("sector", error.to_string()))
    }
}

impl ReaderList {
    fn pattern_schema() -> Value {
        // Every visible ASCII character except the comma.
        let name = format!("[!-+.-~-]{{1,{AUDIENCE_NAME_BYTES_MAX}}}");
        let pattern = format!("^{name}(,{name}){{0,{}}}$", MEMBERS_MAX - 1);
        json!({"type": "string", "pattern": pattern})
    }

    /// Returns the names. The charter decides later whether they exist.
    ///
    /// # Errors
    /// Fails unless there are 1 to [`MEMBERS_MAX`] names, each of 1 to [`AUDIENCE_NAME_BYTES_MAX`] visible ASCII
    /// characters.
    pub fn checked(self) -> Result<Vec<String>, Problem> {
        let is_name = |name: &String| {
            (1..=AUDIENCE_NAME_BYTES_MAX).contains(&name.len())
                && name.bytes().all(|byte| byte.is_ascii_graphic())
        };

        let names = Vec::from_iter(self.0.split(',').map(str::to_owned));
        if names.len() <= MEMBERS_MAX && names.iter().all(is_name) {
            return Ok(names);
        }

        let detail = format!(
            "to must be 1 to {MEMBERS_MAX} member codes or groups, separated by commas, as in LT,@baltic"
        );
        Err(Problem::parameter("to", detail))
    }
}

impl SourceName {
    /// Returns the name if it is valid.
    ///
    /// # Errors
    /// Fails unless it has 1 to 48 letters, digits, hyphens, underscores or dots, and starts with a letter or digit.
    pub fn checked(self) -> Result<String, Problem> {
        let is_valid = self.0.len() <= SOURCE_NAME_BYTES_MAX
            && self.0.starts_with(|c: char| c.is_ascii_alphanumeric());
        if is_valid && let Ok(name) = SubscriptionName(self.0).checked() {
            return Ok(name);
        }

        let rule = "letters, digits, '-', '_' or '.', and start with a letter or digit";
        Err(Problem::parameter(
            "name",
            format!("source name must be 1 to {SOURCE_NAME_BYTES_MAX} {rule}"),
        ))
    }
}

impl SubscriptionName {
    /// Returns the name if it is valid.
    ///
    /// # Errors
    /// Fails unless it has 1 to [`SUBSCRIPTION_NAME_BYTES_MAX`] letters, digits, hyphens, underscores or dots.
    pub fn checked(self) -> Result<String, Problem> {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);

        // HTTP clients remove these segments from a path.
        if matches!(self.0.as_str(), "." | "..") {
            return Err(Problem::parameter(
                "name",
                "subscription name must not be . or ..",
            ));
        }

        if (1..=SUBSCRIPTION_NAME_BYTES_MAX).contains(&self.0.len()) && self.0.bytes().all(is_plain)
        {
            return Ok(self.0);
        }

        let detail = format!(
            "subscription name must be 1 to {SUBSCRIPTION_NAME_BYTES_MAX} letters, digits, '-', '_' or '.'"
        );
        Err(Problem::parameter("name", detail).with_limit(SUBSCRIPTION_NAME_BYTES_MAX as u64))
    }
}

/// The maximum is `i64::MAX`, so that clients in any language can represent the value.
impl Scalar for u64 {
    fn schema(_: &mut Schemas) -> Value {
        json!({"type": "integer", "minimum": 0, "maximum": i64::MAX})
    }

    fn parse(name: &str, text: &str) -> Result<u64, Problem> {
        let number = text
            .parse()
            .ok()
            .filter(|number| *number <= i64::MAX as u64);
        number.ok_or_else(|| {
            Problem::parameter(
                name,
                format!(
                    "{name} must be a non-negative integer, not {:?}",
                    excerpt(text)
                ),
            )
        })
    }
}

impl Scalar for WallMs {
    fn schema(schemas: &mut Schemas) -> Value {
        schemas.request::<WallMs>()
    }

    fn parse(name: &str, text: &str) -> Result<WallMs, Problem> {
        let invalid = || {
            Problem::parameter(
                name,
                format!("{name} must be a timestamp such as 2026-12-17T22:00:00Z"),
            )
        };
        WallMs::parse(text).ok_or_else(invalid)
    }
}

/// Maximum number of items in a page, from 1 to [`PAGE_ITEMS_MAX`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PageLimit(pub usize);

impl Default for PageLimit {
    fn default() -> PageLimit {
        PageLimit(PAGE_ITEMS_DEFAULT)
    }
}

impl fmt::Display for PageLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Scalar for PageLimit {
    const DESCRIPTION: &'static str = "Maximum number of items per page";

    fn schema(_: &mut Schemas) -> Value {
        json!({"type": "integer", "minimum": 1, "maximum": PAGE_ITEMS_MAX, "default": PAGE_ITEMS_DEFAULT})
    }

    fn parse(name: &str, text: &str) -> Result<PageLimit, Problem> {
        let limit = u64::parse(name, text)?;
        let max = PAGE_ITEMS_MAX as u64;
        if !(1..=max).contains(&limit) {
            return Err(Problem::parameter(
                name,
                format!("{name} must be 1 to {max}, not {limit}"),
            )
            .with_limit(max));
        }

        Ok(PageLimit(limit as usize))
    }
}

/// Lower bound on the changes that a query includes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Since {
    /// Changes after this position.
    Position(Position),
    /// Changes stored at or after this time, by this node's clock.
    Time(WallMs),
}

impl Since {
    /// Returns whether a change stored at this position and time is within the bound.
    #[must_use]
    pub fn includes(self, position: Position, at: WallMs) -> bool {
        match self {
            Since::Position(since) => position > since,
            Since::Time(since) => at >= since,
        }
    }
}

impl fmt::Display for Since {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Since::Position(position) => position.0.fmt(f),
            Since::Time(time) => time.fmt(f),
        }
    }
}

impl Scalar for Since {
    fn schema(schemas: &mut Schemas) -> Value {
        json!({"anyOf": [u64::schema(schemas), WallMs::schema(schemas)]})
    }

    fn parse(name: &str, text: &str) -> Result<Since, Problem> {
        let position = u64::parse(name, text)
            .ok()
            .map(|position| Since::Position(Position(position)));
        let expected = "must be a position (a non-negative integer) or a timestamp such as 2026-12-17T22:00:00Z";
        let since = position.or_else(|| WallMs::parse(text).map(Since::Time));
        since.ok_or_else(|| Problem::parameter(name, format!("{name} {expected}")))
    }
}

/// The point at which an event stream starts if it has no cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamStart {
    /// The oldest event.
    Beginning,
    /// The next new event.
    Now,
}

impl fmt::Display for StreamStart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(if *self == StreamStart::Now {
            "now"
        } else {
            "start"
        })
    }
}

impl Scalar for StreamStart {
    fn schema(_: &mut Schemas) -> Value {
        json!({"type": "string", "enum": ["start", "now"], "default": "now"})
    }

    fn parse(name: &str, text: &str) -> Result<StreamStart, Problem> {
        match text {
            "start" => Ok(StreamStart::Beginning),
            "now" => Ok(StreamStart::Now),
            _ => Err(Problem::parameter(
                name,
                format!("{name} must be start or now, not {:?}", excerpt(text)),
            )),
        }
    }
}

/// Filter conditions, all of which must match. Each is one of [`FILTER_KEYS`] and its value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filters(pub Vec<(String, String)>);

impl Filters {
    /// Adds a condition such as `("sector", "energy,transport")`. The node validates it.
    #[must_use]
    pub fn with(mut self, key: &str, value: impl fmt::Display) -> Filters {
        self.0.push((key.to_owned(), value.to_string()));
        self
    }
}

impl Part for Filters {
    fn describe(_: &'static str, _: &str, spec: &mut OperationSpec<'_>) {
        for name in FILTER_KEYS {
            let description = match name {
                "realm" => {
                    "Realms to include. Without `realm` or `exercise`, only operational records match"
                }
                "exercise" => "Match alerts of the exercise with this name",
                "min_severity" => "Minimum severity",
                "external_id" => "Id of the alert at its source. A trailing `*` matches by prefix",
                "place" => "Country codes. A record whose place is unknown always matches",
                "awaiting" => {
                    "Match active alerts that one of these members has not acknowledged since their last material change"
                }
                "text" => {
                    "In a list of alerts: words, \"phrases\", prefixes* and indicator values, all of which must match. \
                     Elsewhere: a substring of the title, body, instruction, name, agency, team or id. Case is ignored"
                }
                _ => {
                    "Comma-separated values, any of which may match. Repeat the parameter to require several conditions"
                }
            };

            let schema = if name == "min_severity" {
                spec.schemas.request::<Severity>()
            } else {
                filter_schema(name)
            };
            spec.parameter("query", name, description, schema);
        }
    }

    fn encode(&self, _: &str, request: &mut RawRequest) -> Result<(), Problem> {
        request.query.pairs.extend_from_slice(&self.0);
        Ok(())
    }

    fn decode(_: &'static str, request: &mut RawRequest) -> Result<Filters, Problem> {
        Ok(Filters(request.query.take_all(&FILTER_KEYS)))
    }
}

/// Returns the schema of a filter parameter, usually a comma-separated list of enum values.
fn filter_schema(name: &str) -> Value {
    fn to_strings<T: ToString>(values: &[T]) -> Vec<String> {
        values.iter().map(ToString::to_string).collect()
    }

    let values = match name {
        "severity" => to_strings(Severity::ALL),
        "sector" => to_strings(Sector::ALL),
        "kind" => to_strings(AlertKind::ALL),
        "status" => [
            to_strings(AlertStatus::ALL),
            to_strings(&["expired", "left"]),
        ]
        .concat(),
        "class" => to_strings(&Class::ALL),
        "tlp" => to_strings(Tlp::ALL),
        "record" => to_strings(&["alert", "contact"]),
        "realm" => to_strings(&["ops", "exercise"]),
        "exercise" => return json!({"type": "string", "pattern": NAME_PATTERN}),
        "place" => to_strings(&["[A-Z]{2}"]),
        "owner" | "awaiting" => to_strings(&["[A-Z][A-Z0-9]{1,7}"]),
        _ => {
            return json!({"type": "string", "minLength": 1, "x-max-bytes": FILTER_VALUE_BYTES_MAX});
        }
    };
    let alternatives = values.join("|").replace('+', "\\+");
    json!({"type": "string", "pattern": format!("^({alternatives})(,({alternatives}))*$"), "maxLength": FILTER_VALUE_BYTES_MAX})
}

fn add_header(request: &mut RawRequest, name: &str, value: &str) -> Result<(), Problem> {
    let invalid =
        || Problem::parameter(name, format!("{name} must not contain control characters"));
    let header_name = HeaderName::try_from(name).map_err(|_| invalid())?;
    let header_value = HeaderValue::from_str(value).map_err(|_| invalid())?;
    request.headers.append(header_name, header_value);
    Ok(())
}

/// The `Idempotency-Key` header. Repeating a request with the same key and token creates no second record.
///
/// Keys are restricted to visible ASCII, so that they read the same in every log and header.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdempotencyKey(pub String);

impl IdempotencyKey {
    const HEADER: &str = "Idempotency-Key";

    /// Reads the key of a request, if it has one. Fails if the header is invalid or repeated.
    pub fn from_headers(headers: &http::HeaderMap) -> Result<Option<IdempotencyKey>, Problem> {
        let name = IdempotencyKey::HEADER;
        let max = IDEMPOTENCY_KEY_BYTES_MAX;
        let mut values = headers.get_all(name).iter();
        let Some(value) = values.next() else {
            return Ok(None);
        };

        match (
            value
                .to_str()
                .ok()
                .filter(|key| key.bytes().all(|byte| byte.is_ascii_graphic())),
            values.next(),
        ) {
            (Some(key), None) if (1..=max).contains(&key.len()) => {
                Ok(Some(IdempotencyKey(key.to_owned())))
            }
            _ => {
                let detail =
                    format!("expected one {name} header of 1 to {max} visible ASCII characters");
                Err(Problem::parameter(name, detail).with_limit(max as u64))
            }
        }
    }
}

impl Part for Option<IdempotencyKey> {
    fn describe(_: &'static str, _: &str, spec: &mut OperationSpec<'_>) {
        let schema = json!({"type": "string", "minLength": 1, "maxLength": IDEMPOTENCY_KEY_BYTES_MAX, "pattern": "^[!-~]+$"});
        let description = "Makes retries safe: the same key from the same token creates the record only once, even across restarts.";
        spec.parameter("header", IdempotencyKey::HEADER, description, schema);
    }

    fn encode(&self, _: &str, request: &mut RawRequest) -> Result<(), Problem> {
        for key in self.iter() {
            add_header(request, IdempotencyKey::HEADER, &key.0)?;
        }
        Ok(())
    }

    fn decode(_: &'static str, request: &mut RawRequest) -> Result<Self, Problem> {
        IdempotencyKey::from_headers(&request.headers)
    }
}

/// Precondition for an update (`If-Match`, RFC 9110, section 13.1.1): the record must have one of these versions.
/// `None` accepts any version.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IfMatch(pub Option<Vec<String>>);

impl Part for IfMatch {
    fn describe(_: &'static str, _: &str, spec: &mut OperationSpec<'_>) {
        let description = "Apply the change only if the record's `ETag` matches. Otherwise the response is 412 with the current record.";
        let schema = json!({"type": "string", "minLength": 18, "maxLength": 18, "pattern": "^\"[0-9a-f]{16}\"$"});
        spec.parameter("header", "If-Match", description, schema);
    }

    fn encode(&self, _: &str, request: &mut RawRequest) -> Result<(), Problem> {
        for versions in self.0.iter() {
            add_header(
                request,
                "If-Match",
                &format!("\"{}\"", versions.join("\", \"")),
            )?;
        }
        Ok(())
    }

    fn decode(_: &'static str, request: &mut RawRequest) -> Result<IfMatch, Problem> {
        let mut versions = Vec::new();
        for value in request.headers.get_all(IF_MATCH) {
            for tag in value.to_str().unwrap_or("?").split(',').map(str::trim) {
                if tag == "*" {
                    return Ok(IfMatch(None));
                }

                let tag = tag.strip_prefix("W/").unwrap_or(tag);
                let unquoted = tag.strip_prefix('"').and_then(|tag| tag.strip_suffix('"'));
                match unquoted {
                    Some(version) if versions.len() < VERSIONS_MAX => {
                        versions.push(without_coding(version).to_owned())
                    }
                    _ => {
                        let detail = format!(
                            "If-Match must be * or a list of up to {VERSIONS_MAX} quoted ETag values"
                        );
                        return Err(Problem::parameter("If-Match", detail));
                    }
                }
            }
        }

        if versions.is_empty() {
            return Ok(IfMatch(None));
        }

        Ok(IfMatch(Some(versions)))
    }
}

/// Returns one of our entity tags, without its quotes, as it was before a compressing proxy has appended to it.
///
/// Caddy and Apache append the content coding, as in `0123abcd-gzip`, and pass `If-Match` on as the client sends it. Our own
/// tags have no hyphen.
#[must_use]
pub fn without_coding(tag: &str) -> &str {
    tag.split_once('-').map_or(tag, |(ours, _coding)| ours)
}

/// The `Last-Event-ID` header: the cursor after which a reconnecting client resumes.
///
/// An invalid value is never rejected, because a browser would then stop reconnecting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LastEventId(pub String);

impl LastEventId {
    const HEADER: &str = "Last-Event-ID";
}

impl Part for Option<LastEventId> {
    fn describe(_: &'static str, description: &str, spec: &mut OperationSpec<'_>) {
        let schema = spec.schemas.request::<CursorText>();
        spec.parameter("header", LastEventId::HEADER, description, schema);
    }

    fn encode(&self, _: &str, request: &mut RawRequest) -> Result<(), Problem> {
        for cursor in self.iter() {
            add_header(request, LastEventId::HEADER, &cursor.0)?;
        }
        Ok(())
    }

    fn decode(_: &'static str, request: &mut RawRequest) -> Result<Self, Problem> {
        let last = request
            .headers
            .get(LastEventId::HEADER)
            .filter(|last| !last.is_empty());
        Ok(last.map(|last| LastEventId(String::from_utf8_lossy(last.as_bytes()).into_owned())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reader_list_has_the_limits_of_an_audience() {
        let is_valid = |count: usize, name_bytes: usize| {
            let names = vec!["a".repeat(name_bytes); count];
            ReaderList(names.join(",")).checked().is_ok()
        };

        assert!(is_valid(MEMBERS_MAX, AUDIENCE_NAME_BYTES_MAX));
        assert!(!is_valid(MEMBERS_MAX + 1, 1));
        assert!(!is_valid(1, AUDIENCE_NAME_BYTES_MAX + 1));
    }
}
