//! Stream events and their encoding as CloudEvents 1.0 JSON, in one buffer that serves both SSE and NDJSON.

mod local;

use std::fmt;
use std::io::Write as _;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use vatra_protocol::{ChangeId, Class, MemberCode, NodeKey, Position, RecordId, WallMs};
use vatra_schema::change::RecordKind;
use vatra_schema::event::DeliveredType;
pub use vatra_schema::event::EventType;
use vatra_schema::view::{Summary, for_constituent};

pub use self::local::{LocalEvent, NodeChange, NodeChangeCounts};
use crate::cursor::{Cursor, StoreId};
use crate::{Doubt, Outline};

/// The node that authored a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Origin {
    /// Member that operates the node.
    pub member: MemberCode,
    /// Public key of the node.
    pub node: NodeKey,
}

/// Formats the CloudEvents `source`, `vatra://<member>/<node key>`, which is identical on every node.
impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "vatra://{}/{}", self.member, self.node)
    }
}

/// An event read from the store: a durable change or a local notice, with the record's view.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredEvent {
    /// Position in this store's stream.
    pub position: Position,
    /// Kind of change.
    pub event_type: EventType,
    /// Affected record.
    pub record: RecordId,
    /// ID of the change, from which the event ID is derived. Identical on every node.
    pub change: ChangeId,
    /// Node that authored the change.
    pub origin: Origin,
    /// Creation time of the change, by the author's clock.
    pub made_at: WallMs,
    /// Time at which this node stored the change, by its own clock.
    pub received_at: WallMs,
    /// Whether this is a node-local notice, such as an expiry, and not a change.
    pub is_notice: bool,
    /// Whether the change was later retracted. If so, only `left` events are delivered for it.
    pub is_void: bool,
    /// Whether this retracts a record that the store never had, or a change that is in effect again.
    pub is_precaution: bool,
    /// The [urgent](Class::is_urgent) class in which the event overtakes a backlog, or `None` if it does not.
    pub urgent_class: Option<Class>,
    /// The fields in which a subscriber's copy may differ from both `summary` and `earlier`.
    pub doubt: Doubt,
    /// Filterable fields of the view, or `None` if the record is no longer visible.
    pub summary: Option<Summary>,
    /// Earlier summaries of the record, used to notify subscribers whose filter it no longer matches.
    pub earlier: [Option<Summary>; 2],
    /// The view as compact JSON, never older than the change. Only the ID if the record is no longer visible.
    pub view: Arc<[u8]>,
}

impl StoredEvent {
    /// Returns whether the record had a less restrictive label before the event.
    #[must_use]
    pub fn raises_label(&self) -> bool {
        let Some(now) = self.summary else {
            return false;
        };

        let mut earlier = self.earlier.iter().flatten();
        earlier.any(|earlier| earlier.tlp < now.tlp)
    }

    pub(crate) fn outline(&self) -> Outline {
        Outline {
            summary: self.summary,
            earlier: self.earlier,
            doubt: self.doubt,
        }
    }
}

/// The form in which an event is delivered to a subscriber.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Presentation {
    /// The event with its actual type.
    Plain,
    /// A `left` event: the record no longer matches the subscriber's filter.
    Left,
    /// A `left` event without the view, because the record's label now exceeds the subscriber's clearance.
    Hidden,
    /// A `left` event without the view, for a subscriber that probably does not have the record.
    Precaution,
}

/// An encoded event. Clones share the underlying bytes.
#[derive(Clone, Debug)]
pub struct EncodedEvent {
    position: Position,
    /// Affected record, or `None` for a control event.
    record: Option<RecordId>,
    summary: Option<Summary>,
    frame: Bytes,
    json_from: usize,
    /// The value of the attribute `cursor` within `frame`.
    cursor: Range<usize>,
    view: Range<usize>,
    /// What the ID covers apart from the view. See [`state_tag`].
    occurrence: Option<Occurrence>,
    /// `None` for a control event, and for the copy of a constituent.
    attribution: Option<Attribution>,
    left_variants: Option<Box<LeftVariants>>,
    is_void: bool,
    is_notice: bool,
    delivered_type: Option<DeliveredType>,
    is_precaution: bool,
}

/// The place of an event in the stream of one store.
#[derive(Clone, Copy, Debug)]
struct Occurrence {
    store: StoreId,
    position: Position,
    replay: u64,
}

/// The attributes of an event that say who made its change, and when.
#[derive(Clone, Copy, Debug)]
struct Attribution {
    /// Their offsets within the JSON, in bytes.
    start: usize,
    end: usize,
    record: RecordId,
    received_at: WallMs,
}

impl Attribution {
    /// Replaces them by values that do not depend on the change.
    fn remove_from(self, frame: &mut Vec<u8>, json_from: usize) {
        let mut text = Vec::new();
        write_attribution(&mut text, ANONYMOUS_SOURCE, self.record, self.received_at);
        frame.splice(json_from + self.start..json_from + self.end, text);
    }
}

impl Presentation {
    fn has_view(self) -> bool {
        matches!(self, Presentation::Plain | Presentation::Left)
    }
}

/// Lazily encoded `left` variants of an event, shared by all subscribers that need them.
#[derive(Clone, Debug)]
struct LeftVariants {
    event: StoredEvent,
    cursor: Cursor,
    left: OnceLock<Arc<EncodedEvent>>,
    hidden: OnceLock<Arc<EncodedEvent>>,
    precaution: OnceLock<Arc<EncodedEvent>>,
    replay: u64,
}

impl LeftVariants {
    fn encoded(
        &self,
        cache: &OnceLock<Arc<EncodedEvent>>,
        presentation: Presentation,
    ) -> Arc<EncodedEvent> {
        let encode = || {
            Arc::new(EncodedEvent::encode_as(
                presentation,
                &self.event,
                self.cursor,
                self.replay,
            ))
        };
        cache.get_or_init(encode).clone()
    }
}

/// Separator between the SSE `id: <cursor>` line and the JSON.
const DATA: &[u8] = b"\ndata: ";
/// The JSON of an event up to its ID, which begins with the change ID and a dot.
const ID_PREFIX: &str = "{\"specversion\":\"1.0\",\"id\":\"";
/// Offset of the state tag in that JSON, in bytes.
const TAG_OFFSET: usize = ID_PREFIX.len() + 2 * size_of::<ChangeId>() + 1;
/// The `source` of an event whose author is withheld.
const ANONYMOUS_SOURCE: &str = "vatra://federation";
/// Capacity reserved for a frame in addition to the view, in bytes.
const ENVELOPE_BYTES: usize = 768;

impl EncodedEvent {
    /// Encodes a durable event of the given store for inspection. No stream resumes from its cursor.
    #[must_use]
    pub fn new(event: &StoredEvent, store: StoreId) -> EncodedEvent {
        EncodedEvent::with_cursor(event, Cursor::bare(store, event.position), 0)
    }

    /// Encodes an event that is delivered while the subscriber is at `cursor`.
    ///
    /// The ID is specific to the number `replay`, unless the event creates its record. The cursor does not affect it.
    pub(crate) fn with_cursor(event: &StoredEvent, cursor: Cursor, replay: u64) -> EncodedEvent {
        let mut encoded = EncodedEvent::encode_as(Presentation::Plain, event, cursor, replay);
        if event.earlier.iter().any(Option::is_some) || event.doubt != Doubt::NONE {
            encoded.left_variants = Some(Box::new(LeftVariants {
                event: event.clone(),
                cursor,
                left: OnceLock::new(),
                hidden: OnceLock::new(),
                precaution: OnceLock::new(),
                replay,
            }));
        }
        encoded
    }

    fn encode_as(
        presentation: Presentation,
        event: &StoredEvent,
        cursor: Cursor,
        replay: u64,
    ) -> EncodedEvent {
        debug_assert!(!event.view.contains(&b'\n'), "a view is compact JSON");

        let (mut frame, json_from) = open_frame(&cursor, event.view.len());
        let StoredEvent {
            record,
            origin,
            made_at,
            received_at,
            ..
        } = event;

        let mut summaries = event.earlier.iter().chain([&event.summary]).flatten();
        let delivered_type = DeliveredType {
            record_kind: event.event_type.record_kind(),
            change: (presentation == Presentation::Plain).then_some(event.event_type),
            is_exercise: summaries.any(|summary| summary.is_exercise),
        };

        let is_creation = matches!(
            event.event_type,
            EventType::AlertCreated | EventType::ContactCreated
        );
        let is_first_state = is_creation && !event.is_notice && presentation == Presentation::Plain;
        let occurrence = (!is_first_state).then_some(Occurrence {
            store: cursor.store,
            position: event.position,
            replay,
        });
        let tagged_view = if presentation.has_view() {
            &event.view[..]
        } else {
            &[]
        };
        let tag = state_tag(tagged_view, occurrence);
        write_id_and_type(&mut frame, presentation, event, delivered_type, tag);

        let start = frame.len() - json_from;
        write_attribution(&mut frame, origin, *record, *made_at);
        let attribution = Attribution {
            start,
            end: frame.len() - json_from,
            record: *record,
            received_at: *received_at,
        };

        write_infallible(
            &mut frame,
            format_args!(
                ",\"recordedtime\":\"{received_at}\",\"datacontenttype\":\"application/json\",",
            ),
        );
        let cursor_text = write_cursor_and_open_data(&mut frame, &cursor);

        let view_from = frame.len();
        if !presentation.has_view() {
            let is_contact = delivered_type.record_kind == RecordKind::Contact;
            let kind = if is_contact { "contact" } else { "alert" };
            write_infallible(
                &mut frame,
                format_args!("{{\"id\":\"{record}\",\"kind\":\"{kind}\"}}"),
            );
        } else {
            frame.extend_from_slice(&event.view);
        }

        let view = view_from..frame.len();
        close_frame(&mut frame);

        let summary = event
            .summary
            .filter(|_| presentation != Presentation::Precaution);
        EncodedEvent {
            position: cursor.position,
            summary,
            record: Some(event.record),
            is_precaution: event.is_precaution || presentation == Presentation::Precaution,
            frame: frame.into(),
            json_from,
            cursor: cursor_text,
            view,
            occurrence,
            attribution: Some(attribution),
            left_variants: None,
            is_void: event.is_void,
            is_notice: event.is_notice,
            delivered_type: Some(delivered_type),
        }
    }

    /// Returns a copy of a selected event that has `cursor` instead of its own. It has no `left` variants.
    pub(crate) fn with_other_cursor(&self, cursor: Cursor) -> EncodedEvent {
        let (mut frame, json_from) = open_frame(&cursor, self.view.len());
        frame.extend_from_slice(&self.frame[self.json_from..self.cursor.start]);

        let cursor_from = frame.len();
        write_infallible(&mut frame, format_args!("{cursor}"));
        let cursor_text = cursor_from..frame.len();

        let view_from = frame.len() + self.view.start - self.cursor.end;
        frame.extend_from_slice(&self.frame[self.cursor.end..]);

        EncodedEvent {
            position: cursor.position,
            frame: frame.into(),
            json_from,
            cursor: cursor_text,
            view: view_from..view_from + self.view.len(),
            left_variants: None,
            ..*self
        }
    }

    /// Returns a copy of a selected event with the view that a constituent receives. It has no `left` variants.
    pub(crate) fn for_constituent(&self) -> EncodedEvent {
        let reduced = for_constituent(self.view());
        let mut frame = self.frame[..self.cursor.start].to_vec();

        // The tag of the whole view would show a replay when somebody has responded.
        let tag = format!("{:016x}", state_tag(&reduced, self.occurrence));
        frame[self.json_from + TAG_OFFSET..][..tag.len()].copy_from_slice(tag.as_bytes());

        // An expiry, a retraction or a restoration can refer to a response. Only a creation has no occurrence.
        if let Some(attribution) = self.attribution
            && self.occurrence.is_some()
        {
            attribution.remove_from(&mut frame, self.json_from);
        }

        let cursor = frame.len()..frame.len() + self.cursor.len();
        frame.extend_from_slice(&self.frame[self.cursor.start..self.view.start]);

        let view = frame.len()..frame.len() + reduced.len();
        frame.extend_from_slice(&reduced);
        close_frame(&mut frame);

        EncodedEvent {
            frame: frame.into(),
            cursor,
            view,
            attribution: None,
            left_variants: None,
            ..*self
        }
    }

    /// Returns whether the event reports a member's response.
    pub(crate) fn is_response(&self) -> bool {
        let change = self.delivered_type.and_then(|it| it.change);
        change == Some(EventType::AlertResponded)
    }

    /// Returns the type of the event, or `None` for a control event.
    #[must_use]
    pub fn delivered_type(&self) -> Option<DeliveredType> {
        self.delivered_type
    }

    /// Returns whether this is a `left` event.
    pub(crate) fn has_left(&self) -> bool {
        self.delivered_type.is_some_and(|it| it.change.is_none())
    }

    /// Returns whether the record is gone, or its change [is significant](is_significant_change).
    pub fn is_significant(&self) -> bool {
        let Some(now) = &self.summary else {
            return true;
        };
        self.earlier().any(|then| is_significant_change(then, now))
    }

    /// Returns whether the record is an [item of a feed](Summary::is_feed_item), and was one before the event.
    #[must_use]
    pub fn is_about_feed_item(&self) -> bool {
        let mut summaries = self.earlier().chain(&self.summary).peekable();
        summaries.peek().is_some() && summaries.all(Summary::is_feed_item)
    }

    /// See [`StoredEvent::is_notice`].
    #[must_use]
    pub fn is_notice(&self) -> bool {
        self.is_notice
    }

    /// Returns whether the change was later retracted.
    pub(crate) fn is_void(&self) -> bool {
        self.is_void
    }

    /// Iterates over the earlier summaries of the record that differ from the current one.
    pub(crate) fn earlier(&self) -> impl Iterator<Item = &Summary> {
        self.left_variants
            .iter()
            .flat_map(|leaving| leaving.event.earlier.iter().flatten())
    }

    /// Returns the `left` variant of this event, if it has one. The view is included only if `is_readable`.
    pub(crate) fn left(&self, is_readable: bool) -> Option<Arc<EncodedEvent>> {
        let variants = self.left_variants.as_deref()?;
        Some(if is_readable {
            variants.encoded(&variants.left, Presentation::Left)
        } else {
            variants.encoded(&variants.hidden, Presentation::Hidden)
        })
    }

    /// Returns the `left` variant without content, for a subscriber that may have the record from another store.
    pub(crate) fn precaution(&self) -> Option<Arc<EncodedEvent>> {
        let variants = self.left_variants.as_deref()?;
        Some(variants.encoded(&variants.precaution, Presentation::Precaution))
    }

    /// Returns whether this withdrawal is probably unnecessary, or has been undone. Do not show it to people.
    #[must_use]
    pub fn is_precaution(&self) -> bool {
        self.is_precaution
    }

    /// Returns the class of the alert or, if it is no longer visible, the class that it had.
    #[must_use]
    pub fn class(&self) -> Option<Class> {
        self.summary().or_else(|| self.earlier().last())?.class
    }

    pub(crate) fn outline(&self) -> Outline {
        match &self.left_variants {
            Some(variants) => variants.event.outline(),
            None => Outline {
                summary: self.summary,
                earlier: [None; 2],
                doubt: Doubt::NONE,
            },
        }
    }

    /// Returns the record that the event describes, or `None` for a control event or a record that is not visible.
    pub fn visible_record(&self) -> Option<RecordId> {
        self.summary.and(self.record)
    }

    /// Returns the affected record, even if it is not visible, or `None` for a control event.
    #[must_use]
    pub fn record(&self) -> Option<RecordId> {
        self.record
    }

    /// Returns the position of the event's cursor. It is the event's own, unless the event has overtaken others.
    #[must_use]
    pub fn position(&self) -> Position {
        self.position
    }

    /// Returns the filterable fields, or `None` for a control event or a record that is no longer visible.
    #[must_use]
    pub fn summary(&self) -> Option<&Summary> {
        self.summary.as_ref()
    }

    /// Returns the event as an SSE message: an `id:` line, a `data:` line and a blank line.
    ///
    /// The data is on one line, because `sseclient` and `sseclient-py` use the first lines of an event that was cut off. Part
    /// of one line is either discarded or invalid JSON.
    #[must_use]
    pub fn sse(&self) -> Bytes {
        self.frame.clone()
    }

    /// Returns the event as one NDJSON line, including the newline.
    #[must_use]
    pub fn line(&self) -> Bytes {
        self.frame.slice(self.json_from..self.frame.len() - 1)
    }

    /// Returns the event's `data`, which is the record's view.
    #[must_use]
    pub fn view(&self) -> &[u8] {
        &self.frame[self.view.clone()]
    }

    /// Returns the approximate size in bytes, including an allowance for the `left` variants.
    #[must_use]
    pub fn bytes(&self) -> usize {
        if self.left_variants.is_some() {
            2 * self.frame.len()
        } else {
            self.frame.len()
        }
    }
}

/// Returns whether a change from `then` to `now` escalates an alert, or changes its status, a dispute or who may read it.
#[must_use]
pub fn is_significant_change(then: &Summary, now: &Summary) -> bool {
    let is_escalated = then.severity < now.severity
        || then.content_hash != now.content_hash
        || then.attention < now.attention
        || then.class > now.class;
    let has_other_readers = then.tlp != now.tlp || now.sectors & !then.sectors != 0;
    let has_other_status = then.status != now.status
        || then.is_expired != now.is_expired
        || then.cancel_disputed != now.cancel_disputed;

    is_escalated || has_other_readers || has_other_status
}

/// Returns the part of an event's ID that follows the change ID.
///
/// It covers the data, so one ID never stands for two states. Except for a creation, it also covers the position: a
/// node that lags can return a subscriber to an older state, and the event that corrects this must not look like a
/// duplicate.
fn state_tag(view: &[u8], occurrence: Option<Occurrence>) -> u64 {
    // A writer controls the view, so the hash must be cryptographic. SHA-256 would dominate the cost of a replay.
    let mut hash = blake3::Hasher::new();
    hash.update(view);

    if let Some(occurrence) = occurrence {
        hash.update(&occurrence.store.0);
        hash.update(&occurrence.position.0.to_be_bytes());
        hash.update(&occurrence.replay.to_be_bytes());
    }

    let hash = hash.finalize();
    u64::from_be_bytes(std::array::from_fn(|index| hash.as_bytes()[index]))
}

/// Starts the JSON object of an event with its `specversion`, `id`, `type` and, if it has one, `cause`.
fn write_id_and_type(
    frame: &mut Vec<u8>,
    presentation: Presentation,
    event: &StoredEvent,
    delivered_type: DeliveredType,
    tag: u64,
) {
    let change = &event.change;
    write_infallible(frame, format_args!("{ID_PREFIX}{change}.{tag:016x}"));

    if event.event_type.is_retraction() && presentation.has_view() {
        frame.extend_from_slice(b".retracted");
    }

    if presentation != Presentation::Plain {
        frame.extend_from_slice(b".left");
    }
    write_infallible(frame, format_args!("\",\"type\":\"{delivered_type}\""));

    // The other `left` events omit `cause`: their subscriber is no longer cleared to know what happened to the record.
    if presentation == Presentation::Left {
        let cause = DeliveredType {
            change: Some(event.event_type),
            ..delivered_type
        };
        write_infallible(frame, format_args!(",\"cause\":\"{cause}\""));
    }
}

fn write_attribution(
    frame: &mut Vec<u8>,
    source: impl fmt::Display,
    record: RecordId,
    time: WallMs,
) {
    write_infallible(
        frame,
        format_args!(",\"source\":\"{source}\",\"subject\":\"{record}\",\"time\":\"{time}\""),
    );
}

fn open_frame(cursor: &Cursor, view_bytes: usize) -> (Vec<u8>, usize) {
    let mut frame = Vec::with_capacity(ENVELOPE_BYTES + view_bytes);
    write_infallible(&mut frame, format_args!("id: {cursor}"));
    frame.extend_from_slice(DATA);
    let json_from = frame.len();
    (frame, json_from)
}

/// Writes the attribute `cursor` and the name of `data`. Returns the range of the cursor's text.
fn write_cursor_and_open_data(frame: &mut Vec<u8>, cursor: &Cursor) -> Range<usize> {
    frame.extend_from_slice(b"\"cursor\":\"");
    let from = frame.len();
    write_infallible(frame, format_args!("{cursor}"));
    let text = from..frame.len();

    frame.extend_from_slice(b"\",\"data\":");
    text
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

    use super::*;
    use crate::testing::summary;

    const STORE: StoreId = StoreId([7; 16]);

    fn origin() -> Origin {
        Origin {
            member: "LT".parse().unwrap(),
            node: NodeKey([2; 32]),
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
            is_precaution: false,
            urgent_class: None,
            doubt: Doubt::NONE,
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
            "id": "04".repeat(16) + ".9146bbebfbafb69a",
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
        assert_eq!(
            encoded.sse(),
            format!("id: {cursor}\ndata: {text}\n").into_bytes()
        );
        assert_eq!(encoded.view(), &*event().view);
    }

    #[test]
    fn expiry_does_not_tell_a_constituent_who_has_responded_last() {
        let expiry = StoredEvent {
            event_type: EventType::AlertExpired,
            is_notice: true,
            ..event()
        };
        let after_a_response = StoredEvent {
            origin: Origin {
                member: "PL".parse().unwrap(),
                node: NodeKey([6; 32]),
            },
            made_at: WallMs(1_764_000_005_000),
            ..expiry.clone()
        };

        let cursor = Cursor::bare(STORE, Position(7));
        let lines = [expiry, after_a_response].map(|event| {
            let reduced = EncodedEvent::new(&event, STORE).for_constituent();
            reduced.with_other_cursor(cursor).line()
        });
        assert_eq!(lines[0], lines[1]);

        let value: Value = serde_json::from_slice(&lines[0]).unwrap();
        assert_eq!(value["cursor"], cursor.to_string());
        assert_eq!(value["data"]["title"], "Grid \n down");
    }

    #[test]
    fn retraction_has_distinct_id() {
        let retracted = StoredEvent {
            event_type: EventType::AlertRetracted,
            ..event()
        };
        let value: Value =
            serde_json::from_slice(&EncodedEvent::new(&retracted, STORE).line()).unwrap();
        assert_eq!(
            value["id"],
            json!(format!("{}.b2f10bee5c573521.retracted", "04".repeat(16)))
        );
        assert_eq!(value["type"], json!("vatra.alert.retracted"));
        assert_eq!(
            EventType::ALL
                .iter()
                .filter(|kind| kind.is_retraction())
                .count(),
            2
        );
    }

    #[test]
    fn event_for_record_leaving_filter_has_distinct_id_and_respects_clearance() {
        let cancelled = StoredEvent {
            event_type: EventType::AlertCancelled,
            earlier: [Some(summary()), None],
            ..event()
        };
        let encoded = EncodedEvent::new(&cancelled, STORE);
        let decode = |is_readable| -> Value {
            serde_json::from_slice(&encoded.left(is_readable).unwrap().line()).unwrap()
        };
        let seen = decode(true);
        let hidden = decode(false);
        assert_ne!(seen["id"], hidden["id"]);
        for left in [&seen, &hidden] {
            assert!(left["id"].as_str().unwrap().ends_with(".left"));
            assert_eq!(&left["type"], &json!("vatra.alert.left"));
            assert_eq!(&left["subject"], &json!("03".repeat(16)));
        }

        assert_eq!(&seen["cause"], &json!("vatra.alert.cancelled"));
        assert_eq!(&seen["data"]["title"], &json!("Grid \n down"));
        assert_eq!(
            hidden["data"],
            json!({"id": "03".repeat(16), "kind": "alert"})
        );
        assert!(hidden.get("cause").is_none(), "{hidden}");
        assert!(EncodedEvent::new(&event(), STORE).left(true).is_none());
    }

    #[test]
    fn id_depends_on_the_state_and_except_for_a_creation_on_the_position() {
        let id = |event_type, position, view: &str| {
            let event = StoredEvent {
                event_type,
                position: Position(position),
                view: view.as_bytes().into(),
                ..event()
            };
            let line = EncodedEvent::new(&event, STORE).line();
            serde_json::from_slice::<Value>(&line).unwrap()["id"].take()
        };

        let created = EventType::AlertCreated;
        let expired = EventType::AlertExpired;
        assert_eq!(id(created, 1, "1"), id(created, 2, "1"));
        assert_ne!(id(created, 1, "1"), id(created, 1, "2"));
        assert_ne!(id(expired, 1, "1"), id(expired, 2, "1"));
    }

    #[test]
    fn attribute_names_follow_cloudevents_conventions() {
        // CloudEvents 1.0.2, "Naming Conventions": lower-case letters and digits.
        let line = EncodedEvent::new(&event(), STORE).line();
        let value: Value = serde_json::from_slice(&line).unwrap();
        for name in value.as_object().unwrap().keys() {
            assert!(
                name.bytes()
                    .all(|b| b.is_ascii_lowercase() || b.is_ascii_digit()),
                "{name}"
            );
        }

        for event_type in EventType::ALL {
            assert!(event_type.as_str().starts_with("vatra."));
        }
    }

    #[test]
    fn control_events_carry_resume_cursor() {
        let encode = |event: LocalEvent| -> Value {
            let encoded = event.encode(|at| Cursor::bare(STORE, at), origin(), WallMs(5));
            serde_json::from_slice(&encoded.line()).unwrap()
        };
        let cursor = |position| Cursor::bare(STORE, Position(position)).to_string();

        let checkpoint = encode(LocalEvent::Checkpoint {
            is_caught_up: true,
            is_ready: true,
            is_isolated: false,
            at: Position(9),
        });
        assert_eq!(&checkpoint["type"], &json!("vatra.checkpoint"));
        assert_eq!(&checkpoint["cursor"], &json!(cursor(9)));

        let lagged = encode(LocalEvent::Lagged {
            from: Position(3),
            to: Position(8),
        });
        assert_eq!(&lagged["type"], &json!("vatra.lagged"));
        assert_eq!(&lagged["cursor"], &json!(cursor(3)));
        assert_eq!(lagged["data"], json!({"from": cursor(3), "to": cursor(8)}));

        let reset = encode(LocalEvent::Reset {
            to: Position(8),
            reason: "of \"another\"\n store".into(),
        });
        assert_eq!(&reset["type"], &json!("vatra.reset"));
        assert_eq!(&reset["cursor"], &json!(cursor(8)));
        assert_eq!(
            reset["data"],
            json!({"to": cursor(8), "reason": "of \"another\"\n store"})
        );
    }
}
