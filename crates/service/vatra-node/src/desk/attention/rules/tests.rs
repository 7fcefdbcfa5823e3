//! Tables of what LT's desk lists after a sequence of events. UA owns the alert, and PL may edit it too.

use serde_json::{Value, json};
use vatra_protocol::MemberCode;
use vatra_schema::brief::{Known, READ_TOPIC, Times};
use vatra_schema::draft::ResponseDraft;
use vatra_schema::response_elements::Acknowledgement;
use vatra_schema::view::{AlertView, MATERIAL_FIELDS};
use vatra_schema::{Op, Value as OpValue};

use self::Step::{Acknowledge, AcknowledgeWithoutState, Clear, Edit, Merge};
use super::*;
use crate::desk::attention::history::History;

const NOON: &str = "2027-01-04T12:00:00.000000Z";

#[derive(Clone, Debug)]
enum Step {
    /// UA writes these fields.
    Edit(Value),
    /// The view gets these fields without a write, as it does when concurrent edits meet.
    Merge(Value),
    Acknowledge,
    /// As the releases before 0.4.0 did.
    AcknowledgeWithoutState,
    /// Clears every item that is listed.
    Clear,
}

struct Story {
    alert: AlertView,
    history: History,
}

fn own() -> MemberCode {
    "LT".parse().unwrap()
}

impl Story {
    fn play(steps: &[Step]) -> Story {
        let fields = json!({
            "status": "active", "title": "Flood", "instruction": "Leave.", "severity": "severe", "tlp": "green",
            "onset": "2027-01-04T20:00:00Z", "expires": "2027-01-05T08:00:00Z",
        });
        let view = json!({
            "id": "ab".repeat(16), "code": "108M-SBXH", "owner": "UA", "writers": ["PL", "UA"], "kind": "incident",
            "cancel_disputed": false, "class": "flash", "sectors": ["energy"], "issued_at": NOON, "modified_at": NOON,
            "version": ["cd".repeat(16)], "newer_than_node": false,
        });

        let mut story = Story {
            alert: merged(view, &fields),
            history: History::default(),
        };
        story.record(&fields);
        for step in steps {
            story.apply(step);
        }
        story
    }

    fn apply(&mut self, step: &Step) {
        match step {
            Edit(fields) => self.edit(fields.clone()),
            Merge(fields) => self.alert = merged(json!(self.alert), fields),
            Acknowledge => self.acknowledge(true),
            AcknowledgeWithoutState => self.acknowledge(false),
            Clear => {
                let keys = Vec::from_iter(self.items().into_iter().map(|item| item.key));
                let mut cleared = ResponseDraft::clearing(&keys).unwrap().cleared;
                cleared.push(
                    Known::of(&self.alert).to_cleared(self.alert.acknowledged_version(own())),
                );
                self.respond(cleared, Vec::new());
            }
        }
    }

    fn edit(&mut self, mut fields: Value) {
        let is_material = MATERIAL_FIELDS
            .iter()
            .any(|field| fields.get(field).is_some())
            || fields["severity"] == "extreme"
            || fields["handling"] == json!(["pap:red"]);
        if is_material {
            fields["revision"] = json!(self.alert.revision + 1);
        }

        self.record(&fields);
        self.alert = merged(json!(self.alert), &fields);
        self.alert.version[0].0[0] += 1;
    }

    fn record(&mut self, fields: &Value) {
        let text = |value: &Value| match value {
            Value::String(text) => WallMs::parse(text).map_or(text.clone(), |at| at.0.to_string()),
            other => other.to_string(),
        };
        let fields = fields.as_object().unwrap().iter();
        let writes = fields.map(|(field, value)| (field.clone(), Some(text(value))));
        self.history.push(
            self.alert.owner,
            self.alert.modified_at.to_ms(),
            writes.collect(),
        );
    }

    fn acknowledge(&mut self, records_state: bool) {
        let coverage = self.alert.coverage();
        let mut cleared = vec![Known::of(&self.alert).to_cleared(Some(&coverage))];
        cleared.retain(|(topic, _)| records_state || topic != READ_TOPIC);
        if self.alert.status.is_terminal() || self.alert.cancel_disputed {
            cleared.push(("ended".to_owned(), self.alert.status.to_string()));
        }

        let response = self.alert.responses.entry(own()).or_default();
        response.cleared.remove("changed");
        response.answered = Some(coverage);
        response.acknowledged = Some(Acknowledgement {
            by: "Desk".to_owned(),
            credential: None,
            at: self.alert.issued_at,
        });
        self.respond(cleared, vec![("acknowledged".to_owned(), None)]);
    }

    fn respond(
        &mut self,
        cleared: Vec<(String, String)>,
        mut writes: Vec<(String, Option<String>)>,
    ) {
        let draft = ResponseDraft {
            cleared,
            ..ResponseDraft::default()
        };
        for op in draft
            .desk_ops(&self.alert, own(), self.alert.issued_at)
            .unwrap()
        {
            if let Op::Add {
                key,
                value: OpValue::Text(value),
                ..
            } = op
            {
                writes.push((format!("cleared:{key}"), None));
                let response = self.alert.responses.entry(own()).or_default();
                response
                    .cleared
                    .insert(key, serde_json::from_str(&value).unwrap());
            }
        }
        self.history.push(own(), self.alert.issued_at, writes);
    }

    fn items(&self) -> Vec<AttentionItem> {
        let read_history = &|| self.history.clone();
        let subject = Subject::new(&self.alert, own(), self.alert.issued_at, read_history);
        let mut items = announcements(&subject, None);
        items.extend(changes::conflict(&subject));
        items
    }

    /// Describes each item by its key and its headline, and marks an urgent one with `!`.
    ///
    /// A page repeats if its key changes, so the keys are spelled out, apart from their hashes.
    fn listed(&self) -> String {
        let circumstances = format!(".{:x}", Known::of(&self.alert).circumstances_tag());
        let describe = |item: AttentionItem| {
            let key = item.key.replace(&self.alert.content_tag(), "CONTENT");
            let key = key
                .strip_suffix(&circumstances)
                .map_or(key.clone(), |start| format!("{start}.STATE"));
            format!(
                "{key} {}{}",
                item.headline(),
                if item.urgent { "!" } else { "" }
            )
        };
        Vec::from_iter(self.items().into_iter().map(describe)).join(" | ")
    }
}

fn merged(mut view: Value, fields: &Value) -> AlertView {
    for (name, value) in fields.as_object().unwrap() {
        view[name] = value.clone();
    }
    serde_json::from_value(view).unwrap()
}

fn order(text: &str) -> Step {
    Edit(json!({"instruction": text}))
}

fn severity(level: &str) -> Step {
    Edit(json!({"severity": level}))
}

fn status(status: &str) -> Step {
    Edit(json!({"status": status}))
}

fn dispute() -> Step {
    Merge(json!({"conflicts": {"instruction": ["Leave.", "Stay."]}}))
}

/// Plays the steps of each row after the `first` ones.
#[track_caller]
fn check(first: &[Step], rows: &[(&[Step], &str)]) {
    let mut wrong = Vec::new();
    for (steps, expected) in rows {
        let listed = Story::play(&[first, steps].concat()).listed();
        if listed != *expected {
            wrong.push(format!(
                "{steps:?}\n  lists    {listed}\n  expected {expected}"
            ));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn alert_is_new_until_somebody_reacts() {
    check(
        &[],
        &[
            (&[], "new=severe.0.CONTENT.1.active New severe alert!"),
            (
                &[order("Stay.")],
                "new=severe.1.CONTENT.1.active New severe alert!",
            ),
            (
                &[severity("moderate")],
                "new=moderate.0.CONTENT.0.active New moderate alert",
            ),
            (&[severity("minor")], ""),
            (
                &[severity("minor"), order("Stay.")],
                "new=minor.1.CONTENT.0.active New minor alert!",
            ),
            (
                &[dispute()],
                "new=severe.0.CONTENT.1.active.STATE New severe alert!",
            ),
            (
                &[status("cancelled")],
                "new=severe.0.CONTENT.1.cancelled New severe alert, since cancelled",
            ),
            (&[status("cancelled"), Clear], ""),
            (&[Acknowledge], ""),
            (&[Clear], ""),
        ],
    );
}

#[test]
fn difference_from_the_known_state_is_listed() {
    let settlement = Merge(json!({"conflicts": {}}));
    for reaction in [Acknowledge, Clear] {
        check(
            &[reaction],
            &[
                (
                    &[order("Stay.")],
                    "changed=severe.1.CONTENT.1 Changed instruction!",
                ),
                (&[order("Stay."), Clear], ""),
                (&[order("Stay."), Acknowledge], ""),
                (
                    &[order("Stay."), order("Leave.")],
                    "changed=severe.2.CONTENT.1 Changed instruction!",
                ),
                (
                    &[severity("extreme")],
                    "changed=extreme.1.CONTENT.1 Severity raised to extreme!",
                ),
                (
                    &[severity("extreme"), severity("severe")],
                    "changed=severe.1.CONTENT.1 Changed revision!",
                ),
                (
                    &[severity("moderate")],
                    "changed=moderate.0.CONTENT.0.STATE Severity lowered",
                ),
                (
                    &[severity("minor"), Acknowledge, order("Stay.")],
                    "changed=minor.1.CONTENT.0 Changed instruction!",
                ),
                (
                    &[
                        severity("minor"),
                        Acknowledge,
                        Edit(json!({"title": "Rain"})),
                    ],
                    "changed=minor.1.CONTENT.0 Changed title",
                ),
                (
                    &[Edit(json!({"tlp": "amber"}))],
                    "changed=severe.0.CONTENT.1.STATE New label",
                ),
                (
                    &[Edit(json!({"handling": ["pap:red"]}))],
                    "changed=severe.1.CONTENT.1.STATE Stricter restriction!",
                ),
                (
                    &[dispute()],
                    "changed=severe.0.CONTENT.1.STATE Instruction disputed!",
                ),
                (&[dispute(), Clear], ""),
                (
                    &[dispute(), Clear, settlement.clone()],
                    "changed=severe.0.CONTENT.1.STATE Instruction settled!",
                ),
            ],
        );
    }
}

#[test]
fn ending_and_its_reversal_are_listed() {
    let disputed = Merge(json!({"cancel_disputed": true}));
    check(
        &[Acknowledge],
        &[
            (&[status("cancelled")], "ended=cancelled Alert cancelled!"),
            (&[status("resolved")], "ended=resolved Alert resolved"),
            (
                &[order("Stay."), status("superseded")],
                "ended=superseded Alert superseded!",
            ),
            (&[status("cancelled"), Acknowledge], ""),
            (
                &[status("cancelled"), Clear, status("active")],
                "ended=active Alert is active despite its ending!",
            ),
            (
                std::slice::from_ref(&disputed),
                "ended=active Alert is active despite its ending!",
            ),
            (&[disputed.clone(), Acknowledge], ""),
        ],
    );
}

#[test]
fn acknowledgement_without_a_state_covers_the_content_until_it_is_outdated() {
    check(
        &[AcknowledgeWithoutState],
        &[
            (&[], ""),
            (
                &[dispute()],
                "changed=severe.0.CONTENT.1.STATE Instruction disputed",
            ),
            (&[dispute(), Clear], ""),
            (
                &[Edit(json!({"tlp": "amber"}))],
                "changed=severe.0.CONTENT.1.STATE New label",
            ),
            (
                &[Edit(json!({"handling": ["pap:green"]}))],
                "changed=severe.0.CONTENT.1.STATE Changed handling",
            ),
            (
                &[severity("moderate")],
                "changed=moderate.0.CONTENT.0.STATE Severity lowered",
            ),
            (
                &[order("Stay.")],
                "changed=severe.1.CONTENT.1 Changed instruction!",
            ),
            (
                &[order("Stay."), dispute()],
                "changed=severe.1.CONTENT.1 Changed instruction!",
            ),
            (
                &[severity("extreme")],
                "changed=extreme.1.CONTENT.1 Severity raised to extreme!",
            ),
            (&[status("cancelled")], "ended=cancelled Alert cancelled!"),
        ],
    );
}

#[test]
fn changed_times_are_listed_quietly_and_leave_other_keys_alone() {
    let until = |time: &str| Edit(json!({"expires": format!("2027-01-05T{time}:00Z")}));
    let key = |expires: &str| {
        let times = Times {
            onset: WallMs::parse("2027-01-04T20:00:00Z"),
            expires: WallMs::parse(&format!("2027-01-05T{expires}:00Z")),
        };
        format!("times={} Times changed", times.to_cleared().1)
    };
    let next_morning = Merge(json!({"modified_at": "2027-01-05T08:30:00.000000Z"}));
    let before_expiry = Merge(json!({"modified_at": "2027-01-05T07:30:00.000000Z"}));

    for reaction in [Acknowledge, Clear] {
        check(
            &[reaction],
            &[
                (&[until("13:59")], ""),
                (&[until("11:00"), until("14:00")], &key("14:00")),
                (&[until("14:00"), until("15:00")], &key("14:00")),
                (&[until("14:00"), until("20:00")], &key("20:00")),
                (&[until("02:00")], &key("02:00")),
                (&[until("15:00"), Acknowledge, until("20:00")], ""),
                (&[until("15:00"), Clear, until("20:00")], ""),
                (&[before_expiry.clone(), until("10:00")], ""),
                (&[next_morning.clone(), until("10:00")], &key("10:00")),
                (
                    &[
                        next_morning.clone(),
                        until("10:00"),
                        Acknowledge,
                        until("11:00"),
                    ],
                    "",
                ),
                (
                    &[until("14:00"), order("Stay.")],
                    "changed=severe.1.CONTENT.1 Changed instruction, expires!",
                ),
                (
                    &[until("14:00"), status("resolved")],
                    "ended=resolved Alert resolved",
                ),
            ],
        );
    }

    let tomorrow = "2027-01-05T09:00:00Z";
    let added = Times {
        onset: WallMs::parse(tomorrow),
        expires: None,
    };
    check(
        &[Edit(json!({"onset": null, "expires": null})), Acknowledge],
        &[
            (&[until("20:00")], ""),
            (
                &[Edit(json!({"onset": tomorrow}))],
                &format!("times={} Times changed", added.to_cleared().1),
            ),
            (&[Edit(json!({"onset": tomorrow})), Clear], ""),
        ],
    );

    let alarm = Merge(json!({"external_id": "alertmanager:1"}));
    check(&[alarm, Acknowledge], &[(&[until("20:00")], "")]);
    check(&[AcknowledgeWithoutState], &[(&[until("20:00")], "")]);
}
