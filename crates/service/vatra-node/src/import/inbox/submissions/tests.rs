//! Collection, replacement and limits of submissions.

use serde_json::Value;
use tempfile::TempDir;
use vatra_api_types::Role;
use vatra_schema::enums::{AlertKind, Sector, Severity};

use super::*;
use crate::import::inbox::assembly::JOURNAL_GROUPS_MAX;
use crate::import::inbox::collection::{Collection, GROUP_IDLE_MS, Group, OBJECTS_MAX, Request};
use crate::import::inbox::erasure::erase;
use crate::import::inbox::storage::PENDING_MAX;

const GREEN: &str = "marking-definition--34098fce-860f-48ae-8e50-ebd3cc5e41da";
const AMBER: &str = "marking-definition--f88d31f6-486f-44da-b317-01333bde0b82";

fn id(kind: &str, number: usize) -> String {
    format!("{kind}--5d0c7a44-1b2e-4c3d-8e4f-{number:012}")
}

fn object(kind: &str, number: usize, marking: &str) -> Value {
    json!({
        "type": kind, "spec_version": "2.1", "id": id(kind, number), "name": format!("{kind} {number}"),
        "created": "2026-01-01T00:00:00.000Z", "modified": "2026-01-01T00:00:00.000Z", "object_marking_refs": [marking],
    })
}

fn indicator(number: usize, marking: &str) -> Value {
    let mut indicator = object("indicator", number, marking);
    indicator["pattern"] = format!("[domain-name:value = 'h{number}.example']").into();
    indicator
}

fn report(indicators: &[usize]) -> Value {
    let mut report = object("report", 0, GREEN);
    report["object_refs"] = indicators
        .iter()
        .map(|number| id("indicator", *number))
        .collect();
    report
}

fn relationship(indicator: usize) -> Value {
    let mut relationship = object("relationship", indicator, GREEN);
    relationship["source_ref"] = id("indicator", indicator).into();
    relationship["target_ref"] = id("malware", 0).into();
    relationship
}

struct Inbox(InboxStorage, TempDir);

impl Inbox {
    fn new() -> Inbox {
        let dir = TempDir::new().unwrap();
        Inbox(InboxStorage::new(dir.path().join("inbox")), dir)
    }

    fn restart(&mut self) {
        self.0 = InboxStorage::new(self.1.path().join("inbox"));
    }

    fn post(&self, token: &str, body: &Value) -> Result<Value, ServiceError> {
        let caller = Caller::new(token, Role::Subscriber, Tlp::Green);
        let mut assembler = self.0.assembler.lock();
        assembler.submit(&self.0, &caller, "ours", body.to_string().as_bytes())
    }

    fn push(&self, token: &str, object: &Value) -> Value {
        let bundle = json!({"type": "bundle", "id": id("bundle", 0), "objects": [object]});
        self.post(token, &bundle).unwrap()
    }

    fn list(&self) -> Vec<Submission> {
        self.0
            .assembler
            .lock()
            .store_journal(&self.0, "ours")
            .unwrap();
        self.0.list().unwrap()
    }

    fn journal(&self) -> std::path::PathBuf {
        self.1.path().join("inbox/journal")
    }

    /// Returns the title and number of indicators of each pending draft, sorted.
    fn drafts(&self) -> Vec<String> {
        let pending = self
            .list()
            .into_iter()
            .filter(|it| it.state == SubmissionState::Pending);

        let describe = |submission: Submission| {
            let content = read_content(&self.0, &submission, "ours", Some(Tlp::Green)).unwrap();
            let draft = content.proposal.draft();
            format!(
                "{}: {}",
                submission.title,
                draft.map_or(0, |draft| draft.indicators.len())
            )
        };
        let mut drafts = Vec::from_iter(pending.map(describe));
        drafts.sort();
        drafts
    }

    fn reject_all(&self) {
        for submission in self.list() {
            let decided = Submission {
                state: SubmissionState::Rejected,
                decided_at: Some(wall()),
                ..submission
            };
            self.0.decide(&decided).unwrap();
        }
    }
}

#[test]
fn related_objects_form_one_draft_in_any_order() {
    let mut objects = vec![
        object("identity", 0, GREEN),
        indicator(1, GREEN),
        indicator(2, GREEN),
        report(&[1, 2]),
    ];
    for _ in 0..objects.len() {
        let mut inbox = Inbox::new();
        for object in objects.iter().chain(&objects).chain([&indicator(3, GREEN)]) {
            inbox.push("tool", object);
        }
        inbox.restart();
        assert_eq!(inbox.drafts(), ["indicator 3: 1", "report 0: 2"]);
        objects.rotate_left(1);
    }
}

#[test]
fn collection_mixes_neither_labels_nor_submitters() {
    let inbox = Inbox::new();
    inbox.push("tool", &indicator(1, GREEN));
    inbox.push("tool", &indicator(2, AMBER));
    inbox.push("other", &indicator(3, GREEN));
    inbox.push("tool", &report(&[1, 2, 3]));
    assert_eq!(
        inbox.drafts(),
        ["indicator 2: 1", "indicator 3: 1", "report 0: 1"]
    );
}

#[test]
fn marking_from_an_earlier_request_applies() {
    let inbox = Inbox::new();
    let marking = id("marking-definition", 1);
    let definition = json!({"type": "marking-definition", "id": marking, "definition_type": "tlp", "definition": {"tlp": "red"}});
    assert_eq!(inbox.push("tool", &definition)["status"], "complete");
    assert_eq!(
        inbox.push("tool", &indicator(1, &marking))["status"],
        "pending"
    );
    assert_eq!(inbox.list()[0].tlp, Tlp::Red);
}

#[test]
fn changed_draft_gets_a_new_id_and_decided_objects_do_not_return() {
    let inbox = Inbox::new();
    let reviewed = inbox.push("tool", &report(&[1, 2]))["id"].take();
    inbox.push("tool", &indicator(1, GREEN));
    inbox.push("tool", &report(&[1, 2]));
    assert!(
        inbox
            .list()
            .iter()
            .all(|submission| submission.id != reviewed)
    );

    inbox.reject_all();
    inbox.push("tool", &indicator(2, GREEN));
    assert_eq!(inbox.drafts(), ["indicator 2: 1"]);
}

#[test]
fn partial_version_does_not_replace_collected_indicators() {
    let mut inbox = Inbox::new();
    inbox.push("tool", &indicator(1, GREEN));
    inbox.push("tool", &report(&[1]));
    assert_eq!(inbox.drafts(), ["report 0: 1"]);

    inbox.restart();
    inbox.push("tool", &report(&[1, 2]));
    assert_eq!(inbox.drafts(), ["report 0: 0", "report 0: 1"]);
}

#[test]
fn only_alerts_of_this_federation_are_skipped() {
    for (federation, drafts) in [("ours", 0), ("theirs", 1)] {
        let inbox = Inbox::new();
        let mut report = report(&[1]);
        report["labels"] = json!([format!("vatra:origin=\"{federation}/UA\"")]);
        inbox.push("tool", &report);
        assert_eq!(inbox.drafts().len(), drafts, "{federation}");
    }
}

#[test]
fn collection_is_bounded_in_size_and_time() {
    let mut collection = Collection::default();
    for numbers in [0..1, 1..OBJECTS_MAX + 1] {
        let objects = Vec::from_iter(
            numbers
                .clone()
                .map(|number| json!({"id": id("tool", number)})),
        );
        let (mut group, versions) = Group::parse(
            json!({"objects": objects}).to_string().as_bytes(),
            WallMs(0),
        )
        .unwrap();
        let request = Request {
            id: numbers.start.to_string(),
            body_hash: String::new(),
            at: WallMs(0),
            versions,
        };
        group.add_request(request);
        collection.add(group);
        collection.trim();
    }

    assert_eq!(
        Vec::from_iter(collection.requests().map(|request| &*request.id)),
        ["1"]
    );
    assert!(
        collection.expire(WallMs(GROUP_IDLE_MS)) && !collection.expire(WallMs(GROUP_IDLE_MS + 1))
    );
}

#[test]
fn source_replaces_and_withdraws_its_waiting_drafts() {
    let inbox = Inbox::new();
    let draft = |title: &str| {
        AlertDraft::new(
            AlertKind::Threat,
            title.to_owned(),
            Severity::Minor,
            vec![Sector::Energy],
            Tlp::Green,
        )
    };

    let proposal = |id: &str, title: Option<&str>| {
        let content = match title {
            Some(title) => ItemContent::Alert(Box::new(draft(title))),
            None => ItemContent::Withdrawn(ItemWithdrawal {
                at: None,
                reason: None,
            }),
        };
        let item = ImportItem {
            location: String::new(),
            external_id: id.to_owned(),
            content,
            restricted_values: Default::default(),
        };
        Proposal::new(
            item,
            Provenance {
                source: Some("kev".to_owned()),
                ..Provenance::default()
            },
        )
    };
    let submit = |proposals, outdated| submit_from_source(&inbox.0, "kev", proposals, &outdated);
    let send = |id, title| submit(vec![proposal(id, title)], BTreeSet::new()).unwrap();

    send("rejected", Some("Rejected"));
    inbox.reject_all();

    for (id, title) in [
        ("rejected", "Rejected"),
        ("a", "Old"),
        ("a", "New"),
        ("a", "New"),
        ("b", "Mistake"),
    ] {
        send(id, Some(title));
    }
    submit(Vec::new(), BTreeSet::from([fingerprint("b")])).unwrap();
    send("published", None);
    assert_eq!(inbox.drafts(), ["A withdrawal: 0", "New: 0"]);

    let flood = (0..PENDING_MAX - 1).map(|number| proposal(&number.to_string(), Some("Flood")));
    assert!(submit(flood.collect(), BTreeSet::new()).is_err());
    assert!(inbox.0.list().unwrap().len() <= PENDING_MAX);
}

#[test]
fn erasure_removes_a_draft_from_an_envelope_that_others_share() {
    let mut inbox = Inbox::new();
    let mut other = object("report", 9, GREEN);
    other["object_refs"] = json!([id("indicator", 2), id("indicator", 3)]);
    let mut objects = vec![report(&[1, 2]), other];
    objects.extend([1, 2, 3].map(|number| indicator(number, GREEN)));

    inbox.post("tool", &json!({"objects": objects})).unwrap();
    assert_eq!(inbox.drafts(), ["report 0: 2", "report 9: 2"]);

    erase(&inbox.0, "ours", &BTreeSet::from([id("report", 0)])).unwrap();
    let erased = inbox.list().into_iter().find(|it| it.title.is_empty());
    let cached = read_content(&inbox.0, &erased.unwrap(), "ours", Some(Tlp::Green));
    assert!(cached.is_err());

    inbox.restart();
    assert_eq!(inbox.drafts(), ["report 9: 2"]);

    for file in std::fs::read_dir(inbox.1.path().join("inbox")).unwrap() {
        let content = std::fs::read_to_string(file.unwrap().path()).unwrap();
        assert!(!content.contains("report 0") && !content.contains("h1.example"));
    }
}

#[test]
fn growing_group_is_only_appended_to_the_journal_until_it_is_read() {
    let inbox = Inbox::new();
    inbox.push("tool", &object("malware", 0, GREEN));

    let mut sizes = Vec::new();
    let mut status = Value::Null;
    for number in 10..40 {
        inbox.push("tool", &indicator(number, GREEN));
        status = inbox.push("tool", &relationship(number));
        sizes.push(std::fs::metadata(inbox.journal()).unwrap().len());
    }
    assert_eq!(sizes[29] - sizes[28], sizes[1] - sizes[0]);
    assert!(inbox.0.list().unwrap().is_empty());

    assert_eq!(inbox.drafts(), ["malware 0: 30"]);
    assert_eq!(status["id"], inbox.list()[0].id);
    assert_eq!(status["status"], "pending");
    assert!(!inbox.journal().exists());
}

#[test]
fn journal_yields_the_drafts_of_an_import_after_each_request() {
    let mut revoked = indicator(1, GREEN);
    revoked["revoked"] = true.into();
    revoked["modified"] = "2026-01-02T00:00:00.000Z".into();

    let mut objects = vec![
        object("malware", 0, AMBER),
        indicator(1, GREEN),
        relationship(1),
        indicator(2, AMBER),
        relationship(2),
        indicator(3, AMBER),
        report(&[1, 2, 3, 4]),
        indicator(4, GREEN),
        revoked,
    ];
    for _ in 0..2 {
        for _ in 0..objects.len() {
            let (lazy, eager) = (Inbox::new(), Inbox::new());
            for object in &objects {
                assert_eq!(
                    lazy.push("tool", object)["id"],
                    eager.push("tool", object)["id"]
                );
                eager.list();
            }

            assert_eq!(lazy.drafts(), eager.drafts());
            objects.rotate_left(1);
        }
        objects.reverse();
    }
}

#[test]
fn acknowledged_objects_join_their_stored_group_after_a_crash() {
    let mut inbox = Inbox::new();
    inbox.push("tool", &report(&[1, 2, 3]));
    inbox.push("tool", &indicator(1, GREEN));
    assert_eq!(inbox.drafts(), ["report 0: 1"]);

    inbox.push("tool", &indicator(2, GREEN));
    let journal = std::fs::read(inbox.journal()).unwrap();
    let torn = [&journal[..], &journal[..100]].concat();

    // The second crash comes after the drafts were stored, but before the journal was deleted.
    for _ in 0..2 {
        std::fs::write(inbox.journal(), &torn).unwrap();
        inbox.restart();
        assert_eq!(inbox.drafts(), ["report 0: 2"]);
    }

    std::fs::write(inbox.journal(), [b"{}\n", &journal[..]].concat()).unwrap();
    inbox.restart();
    let refused = inbox.post("tool", &json!({"objects": [indicator(3, GREEN)]}));
    assert!(refused.unwrap_err().detail.contains("journal is corrupt"));
}

#[test]
fn invalid_object_is_refused_at_once_and_loses_no_other() {
    let mut exercise = object("malware", 0, GREEN);
    exercise["labels"] = json!(["exercise"]);

    let inbox = Inbox::new();
    inbox.push("tool", &exercise);
    inbox.push("tool", &indicator(1, GREEN));
    let mut invalid = indicator(2, GREEN);
    invalid["labels"] = json!(["exercise"]);
    for object in [invalid, relationship(1)] {
        assert!(inbox.post("tool", &json!({"objects": [object]})).is_err());
    }
    assert_eq!(inbox.drafts(), ["indicator 1: 1"]);

    // Only its sample makes the malware a draft, and that does not refer to the malware.
    let inbox = Inbox::new();
    exercise["sample_refs"] = json!([id("file", 0)]);
    for object in [exercise, object("file", 0, GREEN), indicator(1, GREEN)] {
        inbox.push("tool", &object);
    }
    assert_eq!(inbox.drafts(), ["indicator 1: 1"]);
}

#[test]
fn journal_is_bounded() {
    let inbox = Inbox::new();
    for number in 0..=JOURNAL_GROUPS_MAX {
        inbox.push("tool", &object("tool", number, GREEN));
    }

    let journal = std::fs::read_to_string(inbox.journal()).unwrap();
    assert_eq!(journal.lines().count(), 1);
}
