//! An officer who follows only what Vatra offers reaches whoever answers, and is paged until the calls have been made.

use std::collections::BTreeSet;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use vatra_api_types::{AttentionItem, ClearBody, FindingCode, IfMatch, OnCall, Role, SeenItem};
use vatra_node::NodeHandle;
use vatra_node::desk::Selection;
use vatra_node::records::NewContact;
use vatra_protocol::{RecordId, WallMs};
use vatra_runtime::caller::Caller;
use vatra_runtime::clock::wall;
use vatra_schema::draft::{ContactDraft, ContactPatch};
use vatra_schema::enums::Tlp;

use crate::federation::{Federation, admin, edit, publish};
use crate::{advance, in_paused_time, seeds};

const HOUR_MS: u64 = 3_600_000;
/// The default of `attention.flash_deadline_s`.
const PAUSE_SECONDS: u64 = 900;
const ROLES: [&str; 5] = [
    "duty-officer",
    "duty-officer",
    "crisis",
    "head",
    "technical",
];
const PARTIES: [&str; 2] = ["person", "team"];
const USAGES: [&str; 5] = ["emergency", "voice", "mobile", "satellite", "fax"];

/// The numbers in a random roster of LT, by what UA may do with them.
#[derive(Default)]
struct Numbers {
    /// Those that somebody may answer, in one set for each contact.
    callable: Vec<BTreeSet<String>>,
    /// Those of contacts that have expired or are sealed for another member.
    hidden: BTreeSet<String>,
    /// Those that need a clearance for TLP:AMBER.
    restricted: BTreeSet<String>,
}

pub(crate) async fn add_contact(node: &NodeHandle, fields: &Value) -> RecordId {
    let draft = ContactDraft::from_json(fields.to_string().as_bytes()).unwrap();
    let contact = NewContact { draft, nonce: None };
    node.desk()
        .create_contact(&admin(), contact)
        .await
        .unwrap()
        .id
}

async fn edit_contact(node: &NodeHandle, id: RecordId, fields: &Value) {
    let patch = ContactPatch::from_json(fields.to_string().as_bytes()).unwrap();
    let written = node
        .desk()
        .update_contact(&admin(), id, patch, IfMatch::default())
        .await;
    written.unwrap();
}

async fn list_of_lt(node: &NodeHandle, caller: &Caller) -> OnCall {
    let lists = node.desk().on_call(caller).await.unwrap();
    lists
        .into_iter()
        .find(|it| it.member.as_str() == "LT")
        .unwrap()
}

async fn open_calls(node: &NodeHandle) -> Vec<AttentionItem> {
    let attention = node.desk().attention(&admin(), Selection::Overview).await;
    attention
        .unwrap()
        .items
        .into_iter()
        .flat_map(|it| it.calls)
        .collect()
}

async fn paging_members(node: &NodeHandle) -> Vec<String> {
    let urgent = open_calls(node).await.into_iter().filter(|it| it.urgent);
    let members = BTreeSet::from_iter(urgent.map(|it| it.member.unwrap().to_string()));
    Vec::from_iter(members)
}

/// Returns whether a call to LT will page again after its pause.
async fn is_paused_for_lt(node: &NodeHandle) -> bool {
    let mut calls = open_calls(node).await.into_iter();
    calls.any(|it| it.member.unwrap().as_str() == "LT" && it.paused_until.is_some())
}

async fn offered_for_lt(node: &NodeHandle) -> Option<String> {
    let mut calls = open_calls(node).await.into_iter();
    calls
        .find(|it| it.member.unwrap().as_str() == "LT")
        .unwrap()
        .phone
}

async fn stop_paging(node: &NodeHandle, seen: Option<Vec<SeenItem>>) {
    let keys = vec!["isolated=".to_owned()];
    let body = ClearBody { keys, seen };
    node.desk().clear_site_items(&admin(), body).await.unwrap();
}

/// Records that LT has not answered `caller`.
async fn no_answer(node: &NodeHandle, caller: &Caller) {
    record_call(node, caller, false).await;
}

async fn record_call(node: &NodeHandle, caller: &Caller, is_reached: bool) {
    let note = json!({"text": "Called", "call": {"member": "LT", "reached": is_reached}});
    let note = serde_json::from_value(note).unwrap();
    node.desk().add_note(caller, note, None).await.unwrap();
    advance(1).await;
}

/// Gives LT a random roster, which its two nodes then edit during a partition.
async fn write_roster(federation: &mut Federation, random: &mut StdRng) -> Numbers {
    let mut numbers = Numbers::default();
    let mut contacts = Vec::new();
    for index in 0..random.random_range(1..9) {
        let usages = Vec::from_iter(USAGES.sample(random, 2));
        let own = [0, 1].map(|last| format!("+37055501{index}{last}"));
        let mut fields = json!({
            "name": format!("Contact {index}"), "role": ROLES.choose(random), "party": PARTIES.choose(random), "tlp": "green",
            "phones": [{"number": own[0], "usage": usages[0]}, {"number": own[1], "usage": usages[1]}],
        });

        let kind = random.random_range(0..6);
        match kind {
            0 => fields["valid_until"] = json!(WallMs(wall().0 - HOUR_MS)),
            1 => fields["audience"] = json!(["LT", "PL"]),
            2 => {
                fields["audience"] = json!(["LT", "UA"]);
                fields["tlp"] = "amber".into();
                numbers.restricted.extend(own.clone());
            }
            _ => {}
        }

        if kind < 2 {
            numbers.hidden.extend(own);
        } else {
            let callable = own
                .into_iter()
                .zip(usages)
                .filter(|(_, usage)| **usage != "fax");
            numbers
                .callable
                .push(callable.map(|(number, _)| number).collect());
        }
        contacts.push(add_contact(&federation.node(2 + index % 2), &fields).await);
    }
    advance(3).await;

    // Some shifts have not begun, which leaves a gap.
    federation.partition(&[3]);
    for (node, duty) in [(2, "primary"), (3, "backup"), (3, "primary")] {
        let from = WallMs(wall().0 - HOUR_MS + random.random_range(0..2) * 5 * HOUR_MS);
        let shift = json!({
            "id": format!("{duty}{node}"), "duty": duty, "person": contacts.choose(random), "from": from, "to": from.plus(4 * HOUR_MS),
        });
        let holder = *contacts.choose(random).unwrap();
        edit_contact(
            &federation.node(node),
            holder,
            &json!({"shifts": {"add": [shift]}}),
        )
        .await;
    }
    federation.heal().await;
    advance(5).await;
    numbers
}

#[test]
fn following_the_offers_reaches_whichever_listed_person_answers() {
    for seed in seeds(0..12) {
        println!("seed {seed}");
        in_paused_time(async {
            let mut federation = Federation::with_nodes(&["UA", "LT", "PL"], 2, 4).await;
            let numbers = write_roster(&mut federation, &mut StdRng::seed_from_u64(seed)).await;
            let desks = [federation.node(0), federation.node(1)];

            federation.partition(&[0, 1]);
            publish(&desks[0], 1, json!({})).await;
            advance(40).await;

            let list = list_of_lt(&desks[0], &admin()).await;
            assert_eq!(json!(list), json!(list_of_lt(&desks[1], &admin()).await));

            // The desks take turns, and nobody answers.
            let mut dialled = BTreeSet::new();
            for desk in desks.iter().cycle().take(list.callable_count()) {
                assert!(
                    dialled.insert(offered_for_lt(desk).await.unwrap()),
                    "{dialled:?}"
                );
                no_answer(desk, &admin()).await;
            }

            // A list has at least the desk and four further contacts, each with all its numbers.
            let reached = numbers.callable.iter().filter(|it| it.is_subset(&dialled));
            let reached = Vec::from_iter(reached);
            assert!(reached.len() >= numbers.callable.len().min(5), "{list:?}");
            assert_eq!(
                dialled.len(),
                reached.iter().map(|it| it.len()).sum::<usize>()
            );

            let reader = Caller::new("reader", Role::Contributor, Tlp::Green);
            let report = desks[0].desk().duty_report(&reader, None).await.unwrap();
            let for_reader = json!([report, list_of_lt(&desks[0], &reader).await]).to_string();
            let for_admin =
                json!(desks[0].desk().duty_report(&admin(), None).await.unwrap()).to_string();
            for number in &numbers.hidden {
                assert!(!for_admin.contains(number), "{for_admin}");
            }
            for number in numbers.hidden.union(&numbers.restricted) {
                assert!(!for_reader.contains(number), "{for_reader}");
            }
        });
    }
}

#[test]
fn caller_of_low_clearance_ends_the_pages_only_after_every_number_or_five() {
    for seed in seeds(0..8) {
        println!("seed {seed}");
        in_paused_time(async {
            let mut federation = Federation::with_nodes(&["UA", "LT", "PL"], 2, 4).await;
            write_roster(&mut federation, &mut StdRng::seed_from_u64(seed)).await;
            let desk = federation.node(0);

            federation.partition(&[0, 1]);
            publish(&desk, 1, json!({})).await;
            advance(40).await;

            let operator = Caller::new("operator", Role::Operator, Tlp::Green);
            let readable = list_of_lt(&desk, &operator).await.callable_count();
            let listed = list_of_lt(&desk, &admin()).await.callable_count();
            for attempts in 1..=readable.clamp(1, 5) {
                no_answer(&desk, &operator).await;

                let has_tried_all = attempts >= listed && readable == listed;
                let has_ended = !is_paused_for_lt(&desk).await;
                assert_eq!(has_ended, has_tried_all || attempts == 5, "call {attempts}");
            }
        });
    }
}

#[test]
fn caller_of_low_clearance_does_not_end_the_pages_about_a_number_that_it_cannot_read() {
    in_paused_time(async {
        let mut federation = Federation::with_site_of(1).await;
        for (name, tlp, number) in [
            ("Desk", "green", "+3705550100"),
            ("Crisis", "amber", "+3705550101"),
        ] {
            let fields = json!({"name": name, "party": "team", "role": "duty-officer", "tlp": tlp, "audience": ["LT", "UA"], "phones": [{"number": number}]});
            add_contact(&federation.author(), &fields).await;
        }
        advance(3).await;

        let desk = federation.node(0);
        federation.isolate(0);
        publish(&desk, 1, json!({})).await;
        advance(40).await;

        no_answer(&desk, &Caller::new("operator", Role::Operator, Tlp::Green)).await;
        assert!(is_paused_for_lt(&desk).await);
        assert_eq!(offered_for_lt(&desk).await.unwrap(), "+3705550101");

        no_answer(&desk, &admin()).await;
        assert!(!is_paused_for_lt(&desk).await);
        assert_eq!(paging_members(&desk).await, [""; 0]);
    });
}

#[test]
fn call_pauses_the_pages_until_each_member_is_reached_or_tried() {
    in_paused_time(async {
        let mut federation = Federation::with_nodes(&["UA", "LT", "PL"], 1, 2).await;
        let phones = json!([{"number": "+3705550100"}, {"number": "+3705550101"}]);
        add_contact(
            &federation.author(),
            &json!({"name": "Desk", "tlp": "green", "phones": phones}),
        )
        .await;
        advance(3).await;

        let desk = federation.node(0);
        federation.isolate(0);
        publish(&desk, 1, json!({})).await;
        advance(40).await;
        assert_eq!(paging_members(&desk).await, ["LT", "PL"]);

        no_answer(&desk, &admin()).await;
        assert_eq!(paging_members(&desk).await, [""; 0]);
        advance(PAUSE_SECONDS).await;
        assert_eq!(paging_members(&desk).await, ["LT", "PL"]);

        no_answer(&desk, &admin()).await;
        advance(PAUSE_SECONDS).await;
        assert_eq!(paging_members(&desk).await, ["PL"]);

        // Another alert starts at the head of the list, and needs its own attempts.
        no_answer(&desk, &admin()).await;
        publish(&desk, 1, json!({})).await;
        advance(1).await;
        assert_eq!(offered_for_lt(&desk).await.unwrap(), "+3705550100");
        no_answer(&desk, &admin()).await;
        assert!(
            open_calls(&desk)
                .await
                .iter()
                .any(|it| it.paused_until.is_some())
        );

        stop_paging(&desk, None).await;
        assert!(
            open_calls(&desk)
                .await
                .iter()
                .all(|it| !it.urgent && it.paused_until.is_none())
        );
    });
}

#[test]
fn list_starts_at_its_head_again_once_somebody_has_answered() {
    in_paused_time(async {
        let federation = Federation::with_site_of(1).await;
        let phones = [0, 1, 2].map(|last| json!({"number": format!("+370555010{last}")}));
        let fields = json!({"name": "Desk", "tlp": "green", "phones": phones});
        add_contact(&federation.author(), &fields).await;
        advance(3).await;

        let desk = federation.node(0);
        no_answer(&desk, &admin()).await;
        assert_eq!(list_of_lt(&desk, &admin()).await.next, Some(1));

        record_call(&desk, &admin(), true).await;
        assert_eq!(list_of_lt(&desk, &admin()).await.next, Some(0));
    });
}

#[test]
fn no_number_is_skipped_after_an_edit_a_new_contact_or_a_call_with_a_lower_clearance() {
    in_paused_time(async {
        let mut federation = Federation::with_nodes(&["UA", "LT", "PL"], 1, 2).await;
        let author = federation.author();
        let contact = |role: &str, number: &str| json!({"name": role, "role": role, "party": "team", "tlp": "green", "phones": [{"number": number}]});

        let mut sealed = contact("crisis", "+3705550102");
        sealed["tlp"] = "amber".into();
        sealed["audience"] = json!(["LT", "UA"]);
        add_contact(&author, &sealed).await;
        add_contact(&author, &contact("head", "+3705550103")).await;
        advance(3).await;

        // PL lacks the alert, and LT has it but does not acknowledge it.
        let desk = federation.node(0);
        let alert = publish(&desk, 1, json!({})).await[0];
        advance(PAUSE_SECONDS + 5).await;
        let offer = async || list_of_lt(&desk, &admin()).await;

        no_answer(&desk, &Caller::new("operator", Role::Operator, Tlp::Green)).await;
        let list = offer().await;
        assert_eq!(list.phones[list.next.unwrap()].number, "+3705550102");

        add_contact(&author, &contact("duty-officer", "+3705550101")).await;
        advance(3).await;
        federation.isolate(0);
        advance(40).await;
        let list = offer().await;
        assert_eq!(list.phones[list.next.unwrap()].number, "+3705550101");

        // In an isolation, one clearing also stops the overdue call.
        stop_paging(&desk, None).await;
        let attention = desk.desk().attention(&admin(), Selection::Overview).await;
        let items = attention.unwrap().items;
        assert!(
            items
                .iter()
                .all(|it| !it.urgent && it.paused_until.is_none()),
            "{items:?}"
        );

        for (order, expected) in [
            ("A", "+3705550101"),
            ("B", "+3705550102"),
            ("C", "+3705550103"),
        ] {
            assert!(edit(&desk, alert, json!({"instruction": order})).await);
            advance(1).await;
            assert_eq!(offered_for_lt(&desk).await.unwrap(), expected);
            no_answer(&desk, &admin()).await;
        }
    });
}

#[test]
fn desk_is_neither_an_officer_without_a_shift_nor_a_fax() {
    in_paused_time(async {
        let federation = Federation::with_site_of(1).await;
        let author = federation.author();
        let shift = json!({"id": "own", "person": "Officer", "from": wall().plus(HOUR_MS), "to": wall().plus(2 * HOUR_MS)});

        for (name, party, role, usage, last) in [
            ("Fax", "team", "duty-officer", "fax", 1),
            ("Desk", "team", "duty-officer", "emergency", 2),
            ("Crisis", "team", "crisis", "satellite", 3),
            ("Press", "team", "press", "voice", 4),
            ("Officer", "person", "duty-officer", "mobile", 5),
        ] {
            let phone = json!({"number": format!("+370555010{last}"), "usage": usage});
            let shifts = Vec::from_iter((party == "person").then_some(&shift));
            let fields = json!({"name": name, "party": party, "role": role, "tlp": "green", "phones": [phone], "shifts": shifts});
            add_contact(&author, &fields).await;
        }
        advance(3).await;

        let list = list_of_lt(&federation.node(0), &admin()).await;
        let owners = Vec::from_iter(list.phones.iter().filter_map(|it| list.owner_of(it).0));
        assert_eq!(owners, ["Desk", "Crisis", "Officer"]);
    });
}

#[test]
fn imported_shift_ends_where_a_swap_begins() {
    in_paused_time(async {
        let federation = Federation::with_site_of(1).await;
        let author = federation.author();
        for name in ["Olena", "Taras"] {
            add_contact(&author, &json!({"name": name, "tlp": "green"})).await;
        }

        let swap_at = wall().plus(6 * HOUR_MS);
        let end = wall().plus(10 * HOUR_MS);
        let imported_id = format!("{}1", vatra_formats::import::icalendar::ID_PREFIX);
        let shifts = json!([
            {"id": imported_id, "person": "Olena", "from": wall(), "to": end},
            {"id": "swap", "person": "Taras", "from": swap_at, "to": end},
        ]);
        add_contact(
            &author,
            &json!({"name": "Desk", "tlp": "green", "shifts": shifts}),
        )
        .await;
        advance(3).await;

        let list = list_of_lt(&federation.node(0), &admin()).await;
        assert_eq!(list.people[0].until, swap_at);
    });
}

#[test]
fn shift_during_a_known_absence_is_refused_at_every_node() {
    in_paused_time(async {
        let federation = Federation::with_site_of(2).await;
        let node = federation.node(0);
        add_contact(&node, &json!({"name": "Olena", "tlp": "green"})).await;
        let desk = add_contact(&node, &json!({"name": "Desk", "tlp": "green"})).await;
        let leave = json!({"name": "Personnel", "tlp": "amber", "audience": ["UA"]});
        let leave = add_contact(&node, &leave).await;

        // Olena is away from hour 10 to hour 20.
        let start = WallMs(wall().0 / HOUR_MS * HOUR_MS);
        let hour = |number: u64| start.plus(number * HOUR_MS);
        let from = hour(10).to_string()[..19].replace(['-', ':'], "");
        let text = format!(
            "BEGIN:VCALENDAR\nBEGIN:VEVENT\nSUMMARY:Olena vacation\nDTSTART:{from}Z\nDURATION:PT10H\nEND:VEVENT\nEND:VCALENDAR\n"
        );
        let rota = serde_json::from_value(json!({"text": text})).unwrap();
        node.desk()
            .import_rota(&admin(), leave, rota)
            .await
            .unwrap();
        advance(3).await;

        let sibling = federation.node(1);
        let shifts = |from, to| json!([{"id": "swap", "person": "Olena", "from": hour(from), "to": hour(to)}]);
        let enter = async |caller: &Caller, from, to| {
            let fields = json!({"shifts": shifts(from, to)}).to_string();
            let patch = ContactPatch::from_json(fields.as_bytes()).unwrap();
            let written = sibling
                .desk()
                .update_contact(caller, desk, patch, IfMatch::default());
            written.await.map_err(|error| format!("{error:?}"))
        };

        let error = enter(&admin(), 5, 11).await.unwrap_err();
        assert!(
            error.contains("shifts[0].person") && error.contains("Personnel"),
            "{error}"
        );

        let green = Caller::new("green", Role::Admin, Tlp::Green);
        let error = enter(&green, 19, 30).await.unwrap_err();
        assert!(
            error.contains("is absent") && !error.contains("Personnel"),
            "{error}"
        );

        let fields = json!({"name": "Second line", "shifts": shifts(12, 13)}).to_string();
        let draft = ContactDraft::from_json(fields.as_bytes()).unwrap();
        let contact = NewContact { draft, nonce: None };
        assert!(node.desk().create_contact(&admin(), contact).await.is_err());

        enter(&green, 5, 10).await.unwrap();
        enter(&green, 20, 30).await.unwrap();
    });
}

#[test]
fn member_is_told_who_has_no_number_for_it() {
    in_paused_time(async {
        let federation = Federation::with_members(&["UA", "LT", "PL"], 1).await;
        let soon = wall().plus(HOUR_MS);

        for (field, value, expected) in [
            (
                "phones",
                json!([{"number": "+3805550100", "usage": "fax"}]),
                Some("LT, PL"),
            ),
            ("role", json!("press"), Some("LT, PL")),
            ("valid_until", json!(soon), Some("LT, PL")),
            ("audience", json!(["UA", "LT"]), Some("PL")),
            ("party", json!("team"), None),
        ] {
            let mut fields =
                json!({"name": "Desk", "tlp": "green", "phones": [{"number": "+3805550101"}]});
            fields[field] = value;
            add_contact(&federation.node(0), &fields).await;

            // The node reuses a recent diagnosis.
            advance(10).await;
            let message = federation.finding(FindingCode::ContactMissing).await;
            let members = message.as_ref().and_then(|it| it.rsplit(": ").next());
            assert_eq!(members, expected, "{field}");
        }
    });
}

#[test]
fn stop_paging_covers_what_was_seen_and_outlasts_a_restart() {
    in_paused_time(async {
        let mut federation = Federation::with_nodes(&["UA", "LT", "PL"], 1, 2).await;
        let urgent_items = async |federation: &Federation| {
            let node = federation.node(0);
            let attention = node.desk().attention(&admin(), Selection::Overview).await;
            attention
                .unwrap()
                .items
                .iter()
                .filter(|it| it.urgent)
                .count()
        };

        federation.stop(1).await;
        let desk = federation.node(0);
        publish(&desk, 1, json!({})).await;
        advance(60).await;
        let seen = Vec::from_iter(open_calls(&desk).await.iter().map(AttentionItem::as_seen));

        let unseen = publish(&desk, 1, json!({"audience": ["UA", "LT"]})).await[0];
        advance(1).await;
        stop_paging(&desk, Some(seen)).await;
        let paging = open_calls(&desk).await.into_iter().filter(|it| it.urgent);
        assert_eq!(Vec::from_iter(paging.filter_map(|it| it.alert)), [unseen]);

        stop_paging(&desk, None).await;
        drop(desk);
        federation.stop(0).await;
        advance(5).await;
        federation.start(0).await;
        advance(120).await;
        assert_eq!(urgent_items(&federation).await, 0);

        // The next isolation is news again.
        federation.start(1).await;
        advance(60).await;
        federation.stop(1).await;
        advance(120).await;
        assert_eq!(urgent_items(&federation).await, 1);
    });
}

#[test]
fn shift_of_a_restricted_officer_is_no_gap_for_a_lower_clearance() {
    in_paused_time(async {
        let federation = Federation::with_site_of(1).await;
        let node = federation.node(0);
        add_contact(
            &node,
            &json!({"name": "Olena", "tlp": "amber", "audience": ["UA"]}),
        )
        .await;

        let shift =
            json!({"id": "day", "person": "Olena", "from": wall(), "to": wall().plus(HOUR_MS)});
        add_contact(
            &node,
            &json!({"name": "Desk", "tlp": "green", "shifts": [shift]}),
        )
        .await;

        for (caller, gaps) in [
            (admin(), 1),
            (Caller::new("desk", Role::Operator, Tlp::Green), 0),
        ] {
            let attention = node.desk().attention(&caller, Selection::Overview).await;
            let items = attention.unwrap().items;
            assert_eq!(
                items.iter().filter(|it| it.key == "uncovered=").count(),
                gaps
            );
        }
    });
}
