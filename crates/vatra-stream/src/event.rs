//! Events and their one encoding, CloudEvents 1.0 in JSON, framed so that SSE and NDJSON share the bytes.

use std::borrow::Cow;
use std::fmt;
use std::io::Write as _;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use vatra_model::view::Summary;
use vatra_model::{ChangeId, MemberCode, NodeKey, Position, RecordId, WallMs};

use crate::cursor::{Cursor, StoreId};

/// What became of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum EventType {
    /// An alert is new here.
    AlertCreated,
    /// Fields of an alert changed.
    AlertUpdated,
    /// A member answered an alert.
    AlertResponded,
    /// An alert was withdrawn.
    AlertCancelled,
    /// What an alert warned of is over.
    AlertResolved,
    /// A contact is new here.
    ContactCreated,
    /// Fields of a contact changed.
    ContactUpdated,
    /// A contact left the roster.
    ContactRemoved,
    /// A change of an alert that was told before has lost its effect: the key that made it, or one that it rests on, was
    /// revoked before that.
    AlertRetracted,
    /// The same of a contact.
    ContactRetracted,
    /// The time of an active alert has passed.
    AlertExpired,
    /// The time of a contact has passed.
    ContactExpired,
}

impl EventType {
    /// All types.
    pub const ALL: [EventType; 12] = [
        EventType::AlertCreated,
        EventType::AlertUpdated,
        EventType::AlertResponded,
        EventType::AlertCancelled,
        EventType::AlertResolved,
        EventType::ContactCreated,
        EventType::ContactUpdated,
        EventType::ContactRemoved,
        EventType::AlertRetracted,
        EventType::ContactRetracted,
        EventType::AlertExpired,
        EventType::ContactExpired,
    ];
    /// The CloudEvents `type` of an event, whatever it is, for a subscriber whose filter its record has left.
    pub const LEFT: [&'static str; 2] = ["vatra.alert.left", "vatra.contact.left"];

    /// The CloudEvents `type`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            EventType::AlertCreated => "vatra.alert.created",
            EventType::AlertUpdated => "vatra.alert.updated",
            EventType::AlertResponded => "vatra.alert.responded",
            EventType::AlertCancelled => "vatra.alert.cancelled",
            EventType::AlertResolved => "vatra.alert.resolved",
            EventType::ContactCreated => "vatra.contact.created",
            EventType::ContactUpdated => "vatra.contact.updated",
            EventType::ContactRemoved => "vatra.contact.removed",
            EventType::AlertRetracted => "vatra.alert.retracted",
            EventType::ContactRetracted => "vatra.contact.retracted",
            EventType::AlertExpired => "vatra.alert.expired",
            EventType::ContactExpired => "vatra.contact.expired",
        }
    }

    /// What a `type` is for a record of an exercise, such as `vatra.exercise.alert.created`.
    #[must_use]
    pub fn in_exercise(name: &str) -> String {
        name.replacen('.', ".exercise.", 1)
    }

    /// Whether it takes back what was told of a change. Its id is then that of the change and `.retracted`.
    #[must_use]
    pub fn is_retraction(self) -> bool {
        matches!(self, EventType::AlertRetracted | EventType::ContactRetracted)
    }
}

/// The node that made a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Origin {
    /// Its member.
    pub member: MemberCode,
    /// Its key.
    pub node: NodeKey,
}

/// The CloudEvents `source`, the same on every node: `vatra://<member>/<node key>`.
impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "vatra://{}/{}", self.member, self.node)
    }
}

/// A durable change, or something else that the store tells of a record, with the view of the record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredEvent {
    /// Its place in this store.
    pub position: Position,
    /// What it did.
    pub event_type: EventType,
    /// The record it is about.
    pub record: RecordId,
    /// The change: the event's id, the same on every node; with `.retracted` behind it if the event takes it back.
    pub change: ChangeId,
    /// The node that made the change.
    pub origin: Origin,
    /// When it was made, by its maker's clock.
    pub made_at: WallMs,
    /// When this node stored it, by this node's clock.
    pub received_at: WallMs,
    /// It tells of no change of its own but of what became of the record since `change`, here and not at other nodes. Its
    /// id is that of the change with the position behind it.
    pub is_notice: bool,
    /// The change has lost its effect since. Only they are told of it whose filter the record has left by it.
    pub is_void: bool,
    /// What filters see of the view; `None` if the record is no longer shown.
    pub summary: Option<Summary>,
    /// What filters saw of it earlier: who was shown the record so is told that it is so no longer.
    pub earlier: [Option<Summary>; 2],
    /// The view as compact JSON; never older than the change. Of a record that is no longer shown, only its id.
    pub view: Arc<[u8]>,
}

/// How a subscriber is told of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Presentation {
    /// As what it is.
    Plain,
    /// As the end of what it was shown: the record passes its filter no longer.
    Left,
    /// The same, and the record's label now exceeds its clearance.
    Hidden,
}

/// An event as bytes. Clones share them.
#[derive(Clone, Debug)]
pub struct EncodedEvent {
    position: Position,
    /// The record whose contents it has.
    visible_record: Option<RecordId>,
    summary: Option<Summary>,
    frame: Bytes,
    json_from: usize,
    view: Range<usize>,
    left_variants: Option<Box<LeftVariants>>,
    is_void: bool,
    has_left: bool,
}

/// What is needed to tell subscribers that the record has left their filters; encoded once, by the first that wants it.
#[derive(Clone, Debug)]
struct LeftVariants {
    event: StoredEvent,
    store: StoreId,
    left: OnceLock<Arc<EncodedEvent>>,
    hidden: OnceLock<Arc<EncodedEvent>>,
}

/// Frames begin with `id: ` and the cursor, then this.
const DATA: &[u8] = b"\ndata: ";
/// Room for everything in a frame but the view.
const ENVELOPE_BYTES: usize = 640;

impl EncodedEvent {
    /// Encodes a durable event of a store.
    #[must_use]
    pub fn new(event: &StoredEvent, store: StoreId) -> EncodedEvent {
        let mut encoded = EncodedEvent::encode_as(Presentation::Plain, event, store);
        if event.earlier.iter().any(Option::is_some) {
            let (left, hidden) = (OnceLock::new(), OnceLock::new());
            encoded.left_variants = Some(Box::new(LeftVariants { event: event.clone(), store, left, hidden }));
        }
        encoded
    }

    fn encode_as(presentation: Presentation, event: &StoredEvent, store: StoreId) -> EncodedEvent {
        debug_assert!(!event.view.contains(&b'\n'), "a view is compact JSON");
        let cursor = Cursor { store, position: event.position };
        let (mut frame, json_from) = open_frame(&cursor, event.view.len());
        let StoredEvent { record, change, origin, made_at, received_at, .. } = event;
        write_infallible(&mut frame, format_args!("{{\"specversion\":\"1.0\",\"id\":\"{change}"));
        if event.is_notice {
            write_infallible(&mut frame, format_args!(".{}", event.position));
        }
        if event.event_type.is_retraction() {
            frame.extend_from_slice(b".retracted");
        }
        let cause = event.event_type.as_str();
        let (kind, left) = match cause.strip_prefix("vatra.contact.") {
            Some(_) => ("contact", EventType::LEFT[1]),
            None => ("alert", EventType::LEFT[0]),
        };
        // A consumer that goes by the type does not take an exercise for real, whatever its filter lets through.
        let is_exercise = event.earlier.iter().chain([&event.summary]).flatten().any(|summary| summary.is_exercise);
        let [cause, left] =
            [cause, left].map(|name| if is_exercise { Cow::Owned(EventType::in_exercise(name)) } else { name.into() });
        match presentation {
            Presentation::Plain => write_infallible(&mut frame, format_args!("\",\"type\":\"{cause}\"")),
            Presentation::Left => {
                write_infallible(&mut frame, format_args!(".left\",\"type\":\"{left}\",\"cause\":\"{cause}\""));
            }
            // What was done to the record is no longer for this subscriber.
            Presentation::Hidden => write_infallible(&mut frame, format_args!(".left\",\"type\":\"{left}\"")),
        }
        write_infallible(
            &mut frame,
            format_args!(
                ",\"source\":\"{origin}\",\"subject\":\"{record}\",\"time\":\"{made_at}\",\
                 \"recordedtime\":\"{received_at}\",\"datacontenttype\":\"application/json\",\
                 \"cursor\":\"{cursor}\",\"data\":",
            ),
        );
        let view_from = frame.len();
        if presentation == Presentation::Hidden {
            write_infallible(&mut frame, format_args!("{{\"id\":\"{record}\",\"kind\":\"{kind}\"}}"));
        } else {
            frame.extend_from_slice(&event.view);
        }
        let view = view_from..frame.len();
        close_frame(&mut frame);
        EncodedEvent {
            position: event.position,
            summary: event.summary,
            visible_record: event.summary.map(|_| event.record),
            frame: frame.into(),
            json_from,
            view,
            left_variants: None,
            is_void: event.is_void,
            has_left: presentation != Presentation::Plain,
        }
    }

    /// Whether it tells a subscriber that the record has left its filter.
    pub(crate) fn has_left(&self) -> bool {
        self.has_left
    }

    /// Whether the change made the alert graver, ended it, or may have brought it to new readers.
    pub fn is_significant(&self) -> bool {
        let Some(now) = &self.summary else { return true };
        let is_escalated = |then: &Summary| then.severity < now.severity || then.class > now.class;
        let is_wider = |then: &Summary| then.tlp > now.tlp || now.sectors & !then.sectors != 0;
        self.earlier().any(|then| is_escalated(then) || is_wider(then) || then.status != now.status)
    }

    /// Whether the change has lost its effect since.
    pub(crate) fn is_void(&self) -> bool {
        self.is_void
    }

    /// What filters saw of the record earlier, where that differs from now.
    pub(crate) fn earlier(&self) -> impl Iterator<Item = &Summary> {
        self.left_variants.iter().flat_map(|leaving| leaving.event.earlier.iter().flatten())
    }

    /// The same event for a subscriber whose filter the record has left, with the record's view if it may see that.
    pub(crate) fn left(&self, is_readable: bool) -> Option<Arc<EncodedEvent>> {
        let LeftVariants { event, store, left, hidden } = self.left_variants.as_deref()?;
        let (encoded, presentation) =
            if is_readable { (left, Presentation::Left) } else { (hidden, Presentation::Hidden) };
        Some(encoded.get_or_init(|| Arc::new(EncodedEvent::encode_as(presentation, event, *store))).clone())
    }

    pub(crate) fn visible_record(&self) -> Option<RecordId> {
        self.visible_record
    }

    /// The event's place in this store.
    #[must_use]
    pub fn position(&self) -> Position {
        self.position
    }

    /// What filters see; `None` for an event about the stream itself, or about a record that is no longer shown.
    #[must_use]
    pub fn summary(&self) -> Option<&Summary> {
        self.summary.as_ref()
    }

    /// The event as an SSE message, `id:` and `data:` and the empty line.
    #[must_use]
    pub fn sse(&self) -> Bytes {
        self.frame.clone()
    }

    /// The event as a line of NDJSON.
    #[must_use]
    pub fn line(&self) -> Bytes {
        self.frame.slice(self.json_from..self.frame.len() - 1)
    }

    /// The view, the event's `data`.
    #[must_use]
    pub fn view(&self) -> &[u8] {
        &self.frame[self.view.clone()]
    }

    /// Bytes that the event takes, with those of telling subscribers that the record left their filters.
    #[must_use]
    pub fn bytes(&self) -> usize {
        if self.left_variants.is_some() { 2 * self.frame.len() } else { self.frame.len() }
    }
}

/// What a node counts up when something changes that is no change of a record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeChangeCounts {
    /// How the node and its links are.
    pub status: u64,
    /// Who holds which records.
    pub reach: u64,
    /// Who of the site has which alert.
    pub claims: u64,
}

/// One of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeChange {
    /// How the node and its links are.
    Status,
    /// Who holds which records.
    Reach,
    /// Who of this site has which alert.
    Claims,
}

impl NodeChange {
    /// All of them.
    pub const ALL: [NodeChange; 3] = [NodeChange::Status, NodeChange::Reach, NodeChange::Claims];

    /// The CloudEvents `type` without `vatra.`.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            NodeChange::Status => "status.changed",
            NodeChange::Reach => "reach.changed",
            NodeChange::Claims => "claims.changed",
        }
    }
}

/// An event about the stream itself, told by this node. The cursor is where a subscriber goes on that saw it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the field names are self-explanatory")]
pub enum LocalEvent {
    /// Everything up to here was told or did not match.
    Checkpoint {
        /// The last position behind the subscriber.
        at: Position,
    },
    /// Something changed about the node, for subscribers that asked for it.
    NodeChanged {
        /// The last position behind the subscriber.
        at: Position,
        change: NodeChange,
    },
    /// The subscriber was too slow and is cut off: `from` is the last that it was given, `to` the end of what waits.
    Lagged {
        /// The last position that was told.
        from: Position,
        /// The last position that was not.
        to: Position,
    },
    /// The stream does not go on where the subscriber was. It goes on with the oldest event that is held.
    Reset {
        /// The last position before that.
        to: Position,
        /// Why, for people.
        reason: String,
    },
}

impl LocalEvent {
    /// Encodes the event of this store, told by this node at this moment.
    #[must_use]
    pub fn encode(self, store: StoreId, node: Origin, now: WallMs) -> EncodedEvent {
        let cursor_at = |position| Cursor { store, position };
        let (kind, at, data) = match self {
            LocalEvent::Checkpoint { at } => ("checkpoint", at, format!("{{\"position\":{at}}}")),
            LocalEvent::NodeChanged { at, change } => (change.as_str(), at, "{}".to_owned()),
            LocalEvent::Lagged { from, to } => {
                let data = format!("{{\"from\":\"{}\",\"to\":\"{}\"}}", cursor_at(from), cursor_at(to));
                ("lagged", from, data)
            }
            LocalEvent::Reset { to, reason } => {
                let reason = serde_json::Value::from(reason);
                ("reset", to, format!("{{\"to\":\"{}\",\"reason\":{reason}}}", cursor_at(to)))
            }
        };
        let cursor = cursor_at(at);
        let (mut frame, json_from) = open_frame(&cursor, 0);
        write_infallible(
            &mut frame,
            format_args!(
                "{{\"specversion\":\"1.0\",\"id\":\"{kind}.{cursor}.{}\",\"source\":\"{node}\",\
                 \"type\":\"vatra.{kind}\",\"time\":\"{now}\",\"datacontenttype\":\"application/json\",\
                 \"cursor\":\"{cursor}\",\"data\":",
                now.0,
            ),
        );
        let view_from = frame.len();
        frame.extend_from_slice(data.as_bytes());
        let view = view_from..frame.len();
        close_frame(&mut frame);
        EncodedEvent {
            position: at,
            summary: None,
            visible_record: None,
            frame: frame.into(),
            json_from,
            view,
            left_variants: None,
            is_void: false,
            has_left: false,
        }
    }
}

fn open_frame(cursor: &Cursor, view_bytes: usize) -> (Vec<u8>, usize) {
    let mut frame = Vec::with_capacity(ENVELOPE_BYTES + view_bytes);
    write_infallible(&mut frame, format_args!("id: {cursor}"));
    frame.extend_from_slice(DATA);
    let json_from = frame.len();
    (frame, json_from)
}

fn close_frame(frame: &mut Vec<u8>) {
    frame.extend_from_slice(b"}\n\n");
}

fn write_infallible(frame: &mut Vec<u8>, text: fmt::Arguments<'_>) {
    frame.write_fmt(text).expect("writing to a Vec cannot fail");
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use vatra_model::Class;
    use vatra_model::change::RecordKind;
    use vatra_model::schema::enums::{AlertKind, AlertStatus, Severity, Tlp};

    use super::*;

    const STORE: StoreId = StoreId([7; 16]);

    fn origin() -> Origin {
        Origin { member: "LT".parse().unwrap(), node: NodeKey([2; 32]) }
    }

    fn summary() -> Summary {
        Summary {
            record_kind: RecordKind::Alert,
            tlp: Tlp::Green,
            alert_kind: Some(AlertKind::Outage),
            severity: Severity::Severe,
            status: AlertStatus::Active,
            cancel_disputed: false,
            has_conflicts: false,
            class: Some(Class::Flash),
            sectors: 1,
            owner: "LT".parse().unwrap(),
            item: None,
            is_expired: false,
            text_hash: 0,
            ack_hash: 0,
            is_sealed: false,
            is_exercise: false,
        }
    }

    fn event() -> StoredEvent {
        StoredEvent {
            position: Position(42),
            event_type: EventType::AlertCreated,
            record: RecordId([3; 16]),
            change: ChangeId([4; 16]),
            origin: origin(),
            made_at: WallMs(1_764_000_000_123),
            received_at: WallMs(1_764_000_009_000),
            is_notice: false,
            is_void: false,
            summary: Some(summary()),
            earlier: [None; 2],
            view: Arc::from(&br#"{"title":"Grid \n down"}"#[..]),
        }
    }

    #[test]
    fn event_encodes_as_cloud_event_for_sse_and_ndjson() {
        let encoded = EncodedEvent::new(&event(), STORE);
        let cursor = "07070707070707070707070707070707.42";
        let line = encoded.line();
        assert_eq!(line.last(), Some(&b'\n'));
        assert_eq!(line.iter().filter(|b| **b == b'\n').count(), 1);
        let value: Value = serde_json::from_slice(&line).unwrap();
        let expected = json!({
            "specversion": "1.0",
            "id": "04".repeat(16),
            "source": format!("vatra://LT/{}", "02".repeat(32)),
            "type": "vatra.alert.created",
            "subject": "03".repeat(16),
            "time": "2025-11-24T16:00:00.123Z",
            "recordedtime": "2025-11-24T16:00:09.000Z",
            "datacontenttype": "application/json",
            "cursor": cursor,
            "data": {"title": "Grid \n down"},
        });
        assert_eq!(value, expected);
        let text = std::str::from_utf8(&line).unwrap();
        assert_eq!(encoded.sse(), format!("id: {cursor}\ndata: {text}\n").into_bytes());
        assert_eq!(encoded.view(), &*event().view);
    }

    #[test]
    fn retraction_has_distinct_id() {
        let retracted = StoredEvent { event_type: EventType::AlertRetracted, ..event() };
        let value: Value = serde_json::from_slice(&EncodedEvent::new(&retracted, STORE).line()).unwrap();
        assert_eq!(value["id"], json!(format!("{}.retracted", "04".repeat(16))));
        assert_eq!(value["type"], json!("vatra.alert.retracted"));
        assert_eq!(EventType::ALL.iter().filter(|kind| kind.is_retraction()).count(), 2);
    }

    #[test]
    fn left_event_has_distinct_id_and_respects_clearance() {
        let cancelled =
            StoredEvent { event_type: EventType::AlertCancelled, earlier: [Some(summary()), None], ..event() };
        let encoded = EncodedEvent::new(&cancelled, STORE);
        let decode =
            |is_readable| -> Value { serde_json::from_slice(&encoded.left(is_readable).unwrap().line()).unwrap() };
        let (seen, hidden) = (decode(true), decode(false));
        for left in [&seen, &hidden] {
            assert_eq!(left["id"], json!(format!("{}.left", "04".repeat(16))));
            assert_eq!((&left["type"], &left["subject"]), (&json!("vatra.alert.left"), &json!("03".repeat(16))));
        }
        assert_eq!((&seen["cause"], &seen["data"]["title"]), (&json!("vatra.alert.cancelled"), &json!("Grid \n down")));
        assert_eq!(hidden["data"], json!({"id": "03".repeat(16), "kind": "alert"}));
        assert!(hidden.get("cause").is_none(), "{hidden}");
        assert!(EncodedEvent::new(&event(), STORE).left(true).is_none());
    }

    #[test]
    fn notice_id_includes_position() {
        let expired = StoredEvent { event_type: EventType::AlertExpired, is_notice: true, ..event() };
        let value: Value = serde_json::from_slice(&EncodedEvent::new(&expired, STORE).line()).unwrap();
        assert_eq!(
            (&value["id"], &value["type"]),
            (&json!(format!("{}.42", "04".repeat(16))), &json!("vatra.alert.expired"))
        );
    }

    #[test]
    fn attribute_names_follow_cloudevents_conventions() {
        // CloudEvents 1.0.2, "Naming Conventions": lower-case letters and digits.
        let line = EncodedEvent::new(&event(), STORE).line();
        let value: Value = serde_json::from_slice(&line).unwrap();
        for name in value.as_object().unwrap().keys() {
            assert!(name.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit()), "{name}");
        }
        for event_type in EventType::ALL {
            assert!(event_type.as_str().starts_with("vatra."));
        }
    }

    #[test]
    fn control_events_carry_resume_cursor() {
        let encode = |event: LocalEvent| -> Value {
            serde_json::from_slice(&event.encode(STORE, origin(), WallMs(5)).line()).unwrap()
        };
        let cursor = |position: u64| Cursor { store: STORE, position: Position(position) }.to_string();
        let checkpoint = encode(LocalEvent::Checkpoint { at: Position(9) });
        assert_eq!((&checkpoint["type"], &checkpoint["cursor"]), (&json!("vatra.checkpoint"), &json!(cursor(9))));
        let lagged = encode(LocalEvent::Lagged { from: Position(3), to: Position(8) });
        assert_eq!((&lagged["type"], &lagged["cursor"]), (&json!("vatra.lagged"), &json!(cursor(3))));
        assert_eq!(lagged["data"], json!({"from": cursor(3), "to": cursor(8)}));
        let reset = encode(LocalEvent::Reset { to: Position(8), reason: "of \"another\"\n store".into() });
        assert_eq!((&reset["type"], &reset["cursor"]), (&json!("vatra.reset"), &json!(cursor(8))));
        assert_eq!(reset["data"], json!({"to": cursor(8), "reason": "of \"another\"\n store"}));
    }
}
