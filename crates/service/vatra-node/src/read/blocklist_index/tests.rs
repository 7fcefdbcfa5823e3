use parking_lot::RwLock;
use serde_json::{Value, json};
use vatra_formats::export::blocklist::{File, Format, Settings};
use vatra_projection::listing::Listing;
use vatra_projection::testing::{LT, NOW, ProjectorFixture, UA, edit, log_of, member, secret};
use vatra_protocol::{Class, Entry, EntryDraft, EntryHash, Hlc, RecordId, Seq};
use vatra_schema::change::record_id;
use vatra_schema::draft::AlertDraft;
use vatra_schema::{Change, Op, SectionId};

use vatra_schema::enums::Tlp;

use super::*;
use crate::read::lists::tests::with_records;

const DAY_MS: u64 = 86_400_000;

/// A store whose alerts are all published at `NOW`.
#[derive(Default)]
struct History {
    fixture: ProjectorFixture,
    titles: BTreeMap<RecordId, &'static str>,
}

impl History {
    fn write(&mut self, writer: u8, change: &Change) {
        let head = self.fixture.heads.get(&writer).copied();
        let (seq, prev) = head.unwrap_or((0, EntryHash::ZERO));
        let draft = EntryDraft {
            realm: vatra_protocol::Realm::OPS,
            log: log_of(writer),
            seq: Seq(seq),
            prev,
            hlc: Hlc((NOW.0 << 16) + seq),
            class: Class::Routine,
            key: None,
        };

        let entry = Entry::sign(&draft, vec![change.encode()], &secret(writer)).unwrap();
        self.fixture.heads.insert(writer, (seq + 1, entry.hash()));
        self.fixture.ingest(vec![Arc::new(entry)]);
    }

    /// Publishes an imported alert whose source document is `effective_days` old.
    fn publish(
        &mut self,
        title: &'static str,
        effective_days: i64,
        indicators: Vec<Value>,
    ) -> RecordId {
        let json = json!({
            "kind": "threat", "title": title, "severity": "minor", "sectors": ["energy"], "tlp": "green",
            "external_id": title.replace(' ', "-"), "effective": ago(effective_days), "indicators": indicators,
        });
        let draft = AlertDraft::from_json(json.to_string().as_bytes()).unwrap();
        let creates = draft.into_creates(member(UA), [0; 16]).unwrap();
        let id = record_id(member(UA), &creates.alert);

        for create in std::iter::once(creates.alert).chain(creates.parts) {
            self.write(UA, &Change::Create(create));
        }
        self.titles.insert(id, title);
        id
    }

    fn read_at<T>(&self, now: WallMs, work: impl FnOnce(&VisibleRecords<'_>) -> T) -> T {
        let listing = RwLock::new(Listing::load(&self.fixture.projector.views).unwrap());
        with_records(&self.fixture, &listing, Tlp::Red, |records| {
            work(&VisibleRecords {
                request: records.request.clone(),
                scope: records.scope,
                expiry_time: now,
                snapshot: records.snapshot.clone(),
                ..*records
            })
        })
    }
}

fn ago(days: i64) -> WallMs {
    WallMs(NOW.0.saturating_add_signed(-days * DAY_MS as i64))
}

fn seen(value: &str, days: i64) -> Value {
    json!({"value": value, "last_seen": ago(days)})
}

/// Returns indicators that fill the core of an alert, followed by `last`, which is therefore in a part.
fn large(days: Option<i64>, last: Value) -> Vec<Value> {
    let mut indicators = Vec::new();
    for number in 0..vatra_schema::fields::INDICATORS_MAX {
        let mut indicator =
            json!({"iid": format!("a{number}"), "value": format!("198.51.100.{number}")});
        if let Some(days) = days {
            indicator["last_seen"] = json!(ago(days));
        }
        indicators.push(indicator);
    }

    indicators.push(last);
    indicators.last_mut().unwrap()["iid"] = json!("z");
    indicators
}

fn history() -> History {
    let mut history = History::default();
    let hash = |byte: &str| byte.repeat(16);

    let new = ["203.0.113.1", "203.0.113.2", "new.example", &hash("1a")];
    history.publish("new", 0, Vec::from(new.map(|value| seen(value, 1))));
    history.publish("last day", 0, vec![seen("edge.example", 364)]);
    let valid = json!({"value": "203.0.113.3", "last_seen": ago(900), "valid_until": ago(-5)});
    history.publish("still valid", 900, vec![valid]);
    let pending = json!({"value": "203.0.113.4", "last_seen": ago(900), "valid_from": ago(-1)});
    history.publish("pending", 900, vec![pending]);
    history.publish("new part", 900, large(Some(900), seen("203.0.113.5", 1)));
    history.publish(
        "undated part",
        1,
        large(Some(900), json!({"value": "203.0.113.6"})),
    );

    let reported = history.publish("false positive", 900, vec![seen("203.0.113.2", 900)]);
    let report = json!({"id": "s", "kind": "false-positive", "values": ["203.0.113.2"]});
    let add = Op::Add {
        set: "sightings".into(),
        key: "s".into(),
        value: vatra_schema::Value::Text(report.to_string()),
    };
    history.write(
        LT,
        &edit(reported, SectionId::Response(member(LT)), Vec::new(), add),
    );

    let old = [
        "203.0.113.7",
        "10.0.0.1",
        "old.example",
        "https://old.example/a",
        &hash("2b"),
    ];
    history.publish("old", 0, Vec::from(old.map(|value| seen(value, 400))));
    history.publish(
        "old with parts",
        0,
        large(Some(900), seen(&hash("3c"), 900)),
    );
    history.publish(
        "old document",
        900,
        large(None, json!({"value": "203.0.113.8"})),
    );
    history
}

fn policy(settings: Settings) -> Policy {
    Policy {
        settings: Arc::new(settings),
        member: Some(member(LT)),
        ..Policy::default()
    }
}

fn select(
    state: &mut State,
    records: &VisibleRecords<'_>,
    policy: &Policy,
    oldest: Age,
) -> Arc<Selection> {
    let deadline = Instant::now() + FILE_WAIT;
    assert!(
        state
            .update(records, policy.clone(), oldest, deadline)
            .unwrap()
    );

    let mut false_positives = FalsePositiveIndex::new(member(LT));
    false_positives.refresh(records).unwrap();
    state.set_exemptions(false_positives.exemptions(), Vec::new());
    state.selection(Readership::with_clearance(Tlp::Red), oldest)
}

/// Decides on every alert, without regard to its summary.
fn select_all(history: &History, policy: &Policy, now: WallMs) -> Arc<Selection> {
    let views = &history.fixture.projector.views;
    let snapshot = views.reader.snapshot().unwrap();
    let empty = Segment::default();

    let mut builder = empty.successor(policy, now);
    for id in history.titles.keys() {
        let view = views.whole_view(&snapshot, *id).unwrap().unwrap();
        builder.add(view.as_alert().unwrap(), 0, &WriteTimes::new());
    }

    let reported = Exemption::FalsePositive {
        value: Observable::detect("203.0.113.2").unwrap(),
        clearance: Tlp::Green,
        is_exercise: false,
    };
    let segments = BTreeMap::from([(0, Arc::new(builder.finish()))]);
    Arc::new(Selection::new(
        Arc::new(policy.clone()),
        &segments,
        [&reported],
        Readership::with_clearance(Tlp::Red),
    ))
}

/// Writes a file. Omits the comment with the number of exclusions if that does not count old alerts.
fn write(selection: &Arc<Selection>, format: Format) -> Vec<String> {
    let mut file = File::new(selection.clone(), format, NOW, |_| Ok::<_, ()>(true)).unwrap();
    let text = file.next_chunk(usize::MAX, |_| false);

    let mut lines = Vec::from_iter(text.lines().map(str::to_owned));
    lines.retain(|line| format.has_old_values() || !line.contains("Vatra blocklist"));
    lines
}

#[test]
fn list_of_addresses_decodes_no_old_alert() {
    let history = history();
    let mut state = State::default();
    let selection = history.read_at(NOW, |records| {
        select(
            &mut state,
            records,
            &policy(Settings::default()),
            Age::Current,
        )
    });

    // Every alert that is decoded is added to a segment.
    let decoded = state.segments.values().flat_map(|segment| segment.alerts());
    assert_eq!(
        Vec::from_iter(decoded.map(|id| history.titles[&id])),
        [
            "new",
            "last day",
            "still valid",
            "pending",
            "new part",
            "undated part",
            "false positive"
        ]
    );
    assert_eq!(
        write(&selection, Format::Ipv4),
        ["203.0.113.1", "203.0.113.3", "203.0.113.5", "203.0.113.6"]
    );
}

#[test]
fn files_equal_those_from_all_alerts_for_any_lifetimes_and_time() {
    let history = history();

    for (ip, domain, url) in [
        (90, 365, 365),
        (0, 1, 1),
        (1, 1, 401),
        (1, 1, 1),
        (1, u32::MAX, 1),
    ] {
        let policy = policy(Settings {
            ip_lifetime_days: ip,
            domain_lifetime_days: domain,
            url_lifetime_days: url,
            budget_values: 2 + ip,
            ..Settings::default()
        });

        // The same index passes through time, so that alerts move between its segments.
        let mut state = State::default();
        for now in [NOW, WallMs(ago(-1).0 - 1), ago(-1), ago(-400)] {
            let expected = select_all(&history, &policy, now);

            history.read_at(now, |records| {
                for (name, format) in Format::FILES {
                    let oldest = Age::needed_by(format);
                    let found = select(&mut state, records, &policy, oldest);
                    let case =
                        format!("{name} at {now} with the lifetimes {ip}, {domain} and {url}");
                    assert_eq!(write(&found, format), write(&expected, format), "{case}");
                    assert_eq!(found.excess(), expected.excess(), "{case}");
                }
            });
        }
    }
}

#[test]
fn long_list_is_decided_again_after_a_false_positive_but_not_after_a_comment() {
    let mut history = History::default();
    let alert = history.publish("long", 0, large(Some(1), seen("203.0.113.5", 1)));

    let mut state = State::default();
    let mut update = |history: &History| {
        history.read_at(NOW, |records| {
            // Each read has a new listing, which does not count its changes.
            state.listing_changes = None;
            let selection = select(
                &mut state,
                records,
                &policy(Settings::default()),
                Age::Current,
            );
            let is_listed = write(&selection, Format::Ipv4).contains(&"203.0.113.5".to_owned());
            (state.generation, is_listed)
        })
    };
    let response = |set: &str, element: Value| {
        let add = Op::Add {
            set: set.into(),
            key: "r".into(),
            value: vatra_schema::Value::Text(element.to_string()),
        };
        edit(alert, SectionId::Response(member(LT)), Vec::new(), add)
    };
    let (generation, _) = update(&history);

    let comment =
        json!({"id": "r", "number": 1, "at": NOW, "by": "Desk", "text": "Seen here too."});
    history.write(LT, &response("comments", comment));
    assert_eq!(update(&history), (generation, true));

    let report = json!({"id": "r", "kind": "false-positive", "of": "z"});
    history.write(LT, &response("sightings", report));
    assert!(!update(&history).1);
}
