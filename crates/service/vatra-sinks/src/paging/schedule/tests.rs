//! The events that a schedule yields, across floods, failures and failovers.

use serde_json::json;
use vatra_protocol::NodeKey;
use vatra_schema::enums::{AlertStatus, Handling, Severity, ShiftDuty, Tlp};
use vatra_stream::Origin;

use super::*;
use crate::paging::content::Composer;
use crate::paging::{Closing, Outcome};

const MINUTE: u64 = 60_000;

fn item(number: u8, owner: &str, version: &str) -> AttentionItem {
    AttentionItem {
        alert: Some(RecordId([number; 16])),
        code: owner.to_owned(),
        urgent: true,
        escalates: true,
        ..AttentionItem::new(
            AttentionKind::New,
            format!("new={version}"),
            owner.parse().unwrap(),
            WallMs(0),
        )
    }
}

fn extreme(number: u8, version: &str) -> AttentionItem {
    AttentionItem {
        severity: Severity::Extreme,
        code: format!("X{number}"),
        ..item(number, "PL", version)
    }
}

fn arrived_at(minute: u64, item: AttentionItem) -> AttentionItem {
    AttentionItem {
        appeared_at: WallMs(minute * MINUTE),
        ..item
    }
}

fn new_instruction(number: u8, version: &str) -> AttentionItem {
    AttentionItem {
        kind: AttentionKind::Changed,
        key: format!("changed={version}"),
        fields: vec!["instruction".to_owned()],
        ..item(number, "PL", version)
    }
}

#[test]
fn jump_of_the_clock_neither_escalates_a_page_nor_delays_that() {
    for jumped in [10 * MINUTE, 1_000 * MINUTE] {
        let mut schedule = Schedule::new(10 * MINUTE, BTreeMap::new());
        let items = [item(1, "PL", "1")];
        let start = Instant::now();
        let mut step = |wall_ms, minutes: u64| {
            let now = WallMs(wall_ms);
            schedule.follow_clock(now, start + std::time::Duration::from_secs(minutes * 60));
            let notice = schedule.next(&items, now)?;
            schedule.finish(&notice, true, now);
            Some(notice.action)
        };

        assert_eq!(step(500 * MINUTE, 0), Some(Action::Opened));
        assert_eq!(step(jumped, 9), None);
        assert_eq!(step(jumped + MINUTE, 10), Some(Action::Escalated));
    }
}

/// Returns the settings of a pager, and the only recipient that they list.
fn pager_of_olena() -> (SinkConfig, Recipient) {
    let contact = RecordId([1; 16]);
    let contacts = BTreeMap::from([(contact, "Olena")]);
    let config = json!({
        "kind": "webhook", "url": "https://gateway.example", "tlp": "red",
        "attention": {"escalate_seconds": 60, "recipients": {"Olena": "+15550101"}, "contacts": contacts},
    });
    let olena = Recipient {
        officer: Officer {
            contact: Some(contact),
            duty: ShiftDuty::Primary,
        },
        person: None,
        address: Some("+15550101".to_owned()),
        is_default: false,
    };

    (serde_json::from_value(config).unwrap(), olena)
}

fn composer(config: SinkConfig) -> Composer {
    Composer {
        config,
        origin: Origin {
            member: "UA".parse().unwrap(),
            node: NodeKey([1; 32]),
        },
        console_url: String::new(),
    }
}

/// Returns the schedule of a sibling that takes over from `schedule`.
fn after_failover(schedule: &Schedule) -> Schedule {
    let json = schedule.report().encode(usize::MAX);
    assert!(!json.contains("Olena") && !json.contains("+1555"), "{json}");

    let saved = serde_json::from_str(&json).unwrap();
    Schedule::continuing(schedule.interval_ms, saved)
}

/// Sends all due events at `minute`, and returns the headlines of the closings.
fn closings(schedule: &mut Schedule, items: &[AttentionItem], minute: u64) -> Vec<String> {
    let (config, olena) = pager_of_olena();
    let composer = composer(config);

    let now = WallMs(minute * MINUTE);
    let mut headlines = Vec::new();
    while let Some(notice) = schedule.next(items, now) {
        schedule.finish(&notice, true, now);
        if notice.action == Action::Closed {
            let event = composer.compose(&notice, &olena, now).event;
            headlines.push(event["data"]["headline"].as_str().unwrap().to_owned());
        }
    }

    headlines
}

/// Sends all due events at `minute`, and describes them.
fn events(
    schedule: &mut Schedule,
    items: &[AttentionItem],
    minute: u64,
    is_delivered: bool,
) -> Vec<String> {
    let now = WallMs(minute * MINUTE);
    let mut events = Vec::new();
    while let Some(notice) = schedule.next(items, now) {
        schedule.finish(&notice, is_delivered, now);
        events.push(format!(
            "{:?} {}+{} {:?}",
            notice.action, notice.reference, notice.others, notice.duties
        ));
    }

    events.sort();
    events
}

#[test]
fn page_that_may_have_arrived_is_closed_after_a_restart_with_or_without_the_job() {
    for has_job in [true, false] {
        let mut schedule = Schedule::new(10 * MINUTE, BTreeMap::new());
        events(&mut schedule, &[item(1, "UA", "a")], 1, false);

        let mut schedule = after_failover(&schedule);
        schedule.may_open = has_job;
        let closings = events(&mut schedule, &[], 2, true);
        assert_eq!(closings.len(), 1, "{closings:?}");
        assert!(!schedule.has_pages());
    }
}

#[test]
fn escalation_continues_across_restarts_until_the_item_is_closed() {
    let mut saved = "{}".to_owned();
    for (minute, version, expected) in [
        (1, Some("a"), "Opened UA+0 [Primary]"),
        (2, Some("a"), ""),
        (3, Some("b"), "Opened UA+0 [Primary]"),
        (6, Some("b"), "Escalated UA+0 [Backup]"),
        (11, Some("b"), "Escalated UA+0 [Primary, Backup]"),
        (12, None, "Closed UA+0 [Primary, Backup]"),
        (20, None, ""),
    ] {
        let mut schedule = Schedule::new(5 * MINUTE, serde_json::from_str(&saved).unwrap());
        let items = Vec::from_iter(version.map(|version| item(1, "UA", version)));
        assert_eq!(
            events(&mut schedule, &items, minute, true).concat(),
            expected
        );
        saved = serde_json::to_string(&schedule.report().pages).unwrap();
    }
}

#[test]
fn open_pages_contain_only_items_that_have_paged() {
    let paged = Vec::from_iter((1..=5).map(|number| item(number, "UA", "a")));
    let mut schedule = Schedule::new(5 * MINUTE, BTreeMap::new());
    events(&mut schedule, &paged, 1, true);

    let open = schedule.open_pages();
    assert!(paged.iter().all(|item| open.contains(item)));
    assert!(
        !open.contains(&item(6, "UA", "a")),
        "not on the shared page"
    );
    assert!(open.contains(&AttentionItem {
        status: AlertStatus::Cancelled,
        urgent: false,
        ..paged[0].clone()
    }));

    let mut inherited = after_failover(&schedule).open_pages();
    assert!(paged.iter().all(|item| inherited.contains(item)));
    assert!(!inherited.contains(&item(6, "PL", "a")));

    inherited.remove_inherited();
    assert!(!paged.iter().any(|item| inherited.contains(item)));
}

#[test]
fn inherited_page_is_not_closed_during_catch_up() {
    let mut schedule = Schedule::new(5 * MINUTE, BTreeMap::new());
    events(&mut schedule, &[item(1, "UA", "a")], 1, true);

    let mut schedule = after_failover(&schedule);
    schedule.may_close_inherited = false;
    events(&mut schedule, &[item(2, "PL", "a")], 2, true);
    assert_eq!(
        events(&mut schedule, &[], 3, true),
        ["Closed PL+0 [Primary]"]
    );

    schedule.may_close_inherited = true;
    assert_eq!(
        events(&mut schedule, &[], 4, true),
        ["Closed UA+0 [Primary]"]
    );
}

#[test]
fn item_that_does_not_escalate_pages_once() {
    let mut schedule = Schedule::new(5 * MINUTE, BTreeMap::new());
    let items = [AttentionItem {
        escalates: false,
        ..item(1, "UA", "a")
    }];

    assert_eq!(
        events(&mut schedule, &items, 1, true),
        ["Opened UA+0 [Primary]"]
    );
    assert_eq!(events(&mut schedule, &items, 60, true), [""; 0]);
}

#[test]
fn displaced_pager_closes_only_the_pages_of_closed_items() {
    let mut schedule = Schedule::new(5 * MINUTE, BTreeMap::new());
    events(
        &mut schedule,
        &[item(1, "UA", "a"), item(2, "LT", "a")],
        1,
        true,
    );

    schedule.may_open = false;
    let items = [item(2, "LT", "b"), item(3, "PL", "a")];
    assert_eq!(
        events(&mut schedule, &items, 60, true),
        ["Closed UA+0 [Primary]"]
    );
    assert_eq!(
        events(&mut schedule, &items[1..], 61, true),
        ["Closed LT+0 [Primary]"]
    );
    assert!(!schedule.has_pages());
}

#[test]
fn displaced_pager_closes_a_page_whose_attempt_may_have_arrived() {
    let mut schedule = Schedule::new(5 * MINUTE, BTreeMap::new());
    let mut item = item(1, "UA", "a");
    events(&mut schedule, &[item.clone()], 1, false);
    schedule.may_open = false;

    // The successor keeps escalating until somebody has seen the cancellation.
    item.status = AlertStatus::Cancelled;
    item.urgent = false;
    schedule.keep_urgent(&mut item);
    assert_eq!(events(&mut schedule, &[item], 30, true), [""; 0]);

    assert_eq!(
        events(&mut schedule, &[], 60, true),
        ["Closed UA+0 [Primary]"]
    );
}

#[test]
fn shared_page_starts_anew_once_its_items_are_closed() {
    let mut schedule = Schedule::new(5 * MINUTE, BTreeMap::new());
    let mut items = Vec::from_iter((0..4).map(|number| item(number, "PL", "a")));
    events(&mut schedule, &items, 1, true);
    events(&mut schedule, &items, 11, true);

    items[3] = item(4, "PL", "a");
    assert_eq!(
        events(&mut schedule, &items, 12, true),
        ["Opened PL+0 [Primary]"]
    );
}

#[test]
fn new_instruction_has_its_own_page_and_reaches_whoever_was_paged() {
    let mut schedule = Schedule::new(60 * MINUTE, BTreeMap::new());
    let (config, olena) = pager_of_olena();
    let notice = schedule
        .next(&[item(9, "PL", "a")], WallMs(MINUTE))
        .unwrap();
    schedule.page(&notice).paged.insert(olena.officer);
    schedule.finish(&notice, true, WallMs(MINUTE));

    let mut items = Vec::from_iter((0..5).map(|number| item(number, "PL", "a")));
    events(&mut schedule, &items, 2, true);
    items.push(new_instruction(9, "b"));

    let notice = schedule.next(&items, WallMs(3 * MINUTE)).unwrap();
    assert_eq!(notice.item.as_ref(), items.last());
    assert_eq!(schedule.earlier_recipients(&notice, &config), [olena]);
}

#[test]
fn new_orders_reach_whoever_a_sibling_has_paged() {
    let mut schedule = Schedule::new(60 * MINUTE, BTreeMap::new());
    let (config, olena) = pager_of_olena();
    let announcement = [item(9, "PL", "a")];
    let notice = schedule.next(&announcement, WallMs(MINUTE)).unwrap();
    schedule.page(&notice).paged.insert(olena.officer);
    schedule.finish(&notice, true, WallMs(MINUTE));
    let paged = [olena];

    // The alert is erased while its page is open.
    let mut sibling = after_failover(&schedule);
    events(&mut sibling, &announcement, 2, true);
    let mut notice = sibling.next(&[], WallMs(3 * MINUTE)).unwrap();
    notice.is_withdrawal = true;
    assert_eq!(sibling.earlier_recipients(&notice, &config), paged);

    // Its instruction changes after the acknowledgement.
    events(&mut schedule, &[], 2, true);
    let mut sibling = after_failover(&schedule);
    let change = new_instruction(9, "b");
    let notice = sibling.next(&[change], WallMs(3 * MINUTE)).unwrap();
    assert_eq!(sibling.earlier_recipients(&notice, &config), paged);
}

#[test]
fn flood_does_not_displace_who_was_paged_about_an_earlier_alert() {
    let mut schedule = Schedule::new(60 * MINUTE, BTreeMap::new());
    let (config, olena) = pager_of_olena();
    let announcement = [item(99, "PL", "a")];
    let notice = schedule.next(&announcement, WallMs(MINUTE)).unwrap();
    schedule.page(&notice).paged.insert(olena.officer);
    schedule.finish(&notice, true, WallMs(MINUTE));
    events(&mut schedule, &[], 2, true);

    let flood = Vec::from_iter((0..40).map(|number| item(number, "PL", "a")));
    events(&mut schedule, &flood, 3, true);
    events(&mut schedule, &[], 4, true);

    let mut sibling = after_failover(&schedule);
    let change = new_instruction(99, "b");
    let notice = sibling.next(&[change], WallMs(5 * MINUTE)).unwrap();
    assert_eq!(sibling.earlier_recipients(&notice, &config), [olena]);
}

#[test]
fn instruction_stays_on_the_shared_page_until_it_changes_again() {
    let mut schedule = Schedule::new(60 * MINUTE, BTreeMap::new());
    let (_, olena) = pager_of_olena();
    let mut items = Vec::from_iter((0..3).map(|number| item(number, "PL", "a")));
    events(&mut schedule, &items, 1, true);

    // Nobody is known to have been paged about this alert, so it gets no page of its own.
    items.push(new_instruction(9, "b"));
    let shared = schedule.next(&items, WallMs(2 * MINUTE)).unwrap();
    schedule.page(&shared).paged.insert(olena.officer);
    schedule.finish(&shared, true, WallMs(2 * MINUTE));
    assert_eq!(events(&mut schedule, &items, 3, true), [""; 0]);

    items[3] = new_instruction(9, "c");
    let own = schedule.next(&items, WallMs(4 * MINUTE)).unwrap();
    assert_eq!(own.item.as_ref(), items.last());
    assert_ne!(own.page, shared.page);
}

#[test]
fn site_item_is_called_closed_while_an_unrelated_one_is_open() {
    let items = ["p2", "p3"].map(|sink| AttentionItem {
        alert: None,
        kind: AttentionKind::PageFailed,
        key: format!("page_failed:{sink}="),
        code: "ua-1".to_owned(),
        ..item(1, "UA", "a")
    });

    let mut schedule = Schedule::new(60 * MINUTE, BTreeMap::new());
    closings(&mut schedule, &items, 1);
    assert_eq!(
        closings(&mut schedule, &items[1..], 2),
        ["TLP:GREEN CLOSED ua-1 No longer waits for a reaction"]
    );
}

#[test]
fn page_whose_calls_move_to_another_page_is_not_called_closed() {
    let call = AttentionItem {
        kind: AttentionKind::Undelivered,
        key: "undelivered:LT=a".to_owned(),
        code: "108M-SBXH".to_owned(),
        member: Some("LT".parse().unwrap()),
        ..item(1, "UA", "a")
    };
    let isolation = [AttentionItem {
        alert: None,
        kind: AttentionKind::Isolated,
        key: "isolated=".to_owned(),
        code: "ua-1".to_owned(),
        calls: vec![call.clone()],
        ..item(1, "UA", "a")
    }];
    let undelivered = [call];

    let mut schedule = Schedule::new(60 * MINUTE, BTreeMap::new());
    closings(&mut schedule, &undelivered, 1);
    let mut schedule = after_failover(&schedule);
    assert_eq!(
        closings(&mut schedule, &isolation, 2),
        ["TLP:GREEN STILL OPEN 108M-SBXH Another page waits for a reaction"]
    );
    assert_eq!(
        closings(&mut schedule, &undelivered, 3),
        ["TLP:GREEN STILL OPEN ua-1 Another page waits for a reaction"]
    );
    assert_eq!(
        closings(&mut schedule, &[item(2, "PL", "a")], 4),
        ["TLP:GREEN CLOSED 108M-SBXH No longer waits for a reaction"]
    );
}

#[test]
fn failure_to_page_the_primary_does_not_delay_the_backup() {
    let mut schedule = Schedule::new(5 * MINUTE, BTreeMap::new());
    let items = [item(1, "UA", "a")];
    events(&mut schedule, &items, 1, false);
    assert!(schedule.has_failures());
    assert_eq!(
        events(&mut schedule, &items, 6, true),
        ["Opened UA+0 [Primary, Backup]"]
    );
}

#[test]
fn extreme_alert_has_its_own_page_in_a_storm() {
    let mut schedule = Schedule::new(60 * MINUTE, BTreeMap::new());
    let storm = Vec::from_iter((0..50).map(|number| item(number, "PL", "a")));
    events(&mut schedule, &storm, 1, true);

    // No time passes. One alert is new, one was on the shared page, and one had its own.
    let mut items = storm.clone();
    items.push(extreme(99, "a"));
    items[20] = extreme(20, "b");
    items[0] = extreme(0, "b");
    assert_eq!(
        events(&mut schedule, &items, 1, true),
        [
            "Opened X0+0 [Primary]",
            "Opened X20+0 [Primary]",
            "Opened X99+0 [Primary]"
        ]
    );

    items[0] = extreme(0, "c");
    assert_eq!(events(&mut schedule, &items, 1, true), [""; 0]);

    // The storm does not keep the page of an extreme alert open.
    items[20] = item(50, "PL", "a");
    assert_eq!(
        events(&mut schedule, &items, 1, true),
        ["Closed X20+0 [Primary]"]
    );
}

#[test]
fn storm_of_extreme_alerts_is_bounded_and_sent_first() {
    let mut schedule = Schedule::new(60 * MINUTE, BTreeMap::new());
    let mut items = Vec::from_iter((0..50).map(|number| extreme(number, "a")));
    items.push(item(200, "PL", "a"));

    let now = WallMs(MINUTE);
    let mut sent = Vec::new();
    while let Some(notice) = schedule.next(&items, now) {
        schedule.finish(&notice, true, now);
        sent.push(notice.reference);
    }
    assert_eq!(sent.len(), EXTREME_PAGES_PER_ORIGIN_MAX + 2);
    assert_eq!(sent.last().unwrap(), "PL");

    // Newer ones push those of the shared page out of the list, which opens no other page.
    let newer = (50..100).map(|number| arrived_at(2, extreme(number, "a")));
    items.splice(EXTREME_PAGES_PER_ORIGIN_MAX..50, newer);
    assert_eq!(
        events(&mut schedule, &items, 2, true),
        ["Opened X50+49 [Primary]"]
    );
}

#[test]
fn inherited_page_knows_its_alert_when_it_closes() {
    let mut schedule = Schedule::new(60 * MINUTE, BTreeMap::new());
    events(&mut schedule, &[new_instruction(7, "a")], 1, true);

    let mut sibling = after_failover(&schedule);
    let notice = sibling.next(&[], WallMs(2 * MINUTE)).unwrap();
    let items = sibling.last_items(&notice);
    assert_eq!(items[0].alert, Some(RecordId([7; 16])));
    assert_eq!(items[0].kind, AttentionKind::Changed);
}

#[test]
fn successor_asks_for_the_alert_of_a_page_that_has_been_quiet_for_a_day() {
    let mut schedule = Schedule::new(10_000 * MINUTE, BTreeMap::new());
    for minute in [1, 1_440] {
        events(&mut schedule, &[item(7, "PL", "a")], minute, true);
    }

    let open = after_failover(&schedule).open_pages();
    assert_eq!(*open.alerts(), BTreeSet::from([RecordId([7; 16])]));
}

#[test]
fn closing_gives_its_reason_within_the_clearance() {
    let mut schedule = Schedule::new(60 * MINUTE, BTreeMap::new());
    events(&mut schedule, &[item(1, "UA", "a")], 1, true);
    let mut notice = schedule.next(&[], WallMs(2 * MINUTE)).unwrap();

    let named = "TLP:AMBER CLOSED UA Acknowledged\n> by Olena";
    let unnamed = "TLP:AMBER CLOSED UA Acknowledged";
    let withheld = "TLP:GREEN CLOSED UA No longer waits for a reaction";
    for (tlp, is_whole, may_name_people, expected) in [
        (Tlp::Amber, true, true, named),
        (Tlp::Amber, false, true, unnamed),
        (Tlp::Amber, true, false, unnamed),
        (Tlp::Red, true, true, withheld),
    ] {
        notice.may_name_people = may_name_people;
        notice.closings = vec![Closing {
            alert: Some(RecordId([1; 16])),
            outcome: Outcome::Acknowledged {
                by: "Olena".to_owned(),
            },
            tlp,
            is_sealed: true,
        }];

        let (mut config, olena) = pager_of_olena();
        config.tlp = Tlp::Amber;
        config.whole = is_whole;
        let composer = composer(config);

        let event = composer.compose(&notice, &olena, WallMs(0)).event;
        assert_eq!(event["data"]["message"], expected);
        assert_eq!(event.to_string().contains("Olena"), expected == named);
        assert_eq!(composer.disclosed(&notice).is_some(), expected != withheld);
    }
}

#[test]
fn page_has_the_restrictions_of_the_content_that_it_shows() {
    for (tlp, sealed, whole, start) in [
        (Tlp::Amber, false, false, "TLP:AMBER PAP:RED EXTREME X1"),
        (Tlp::Amber, true, true, "TLP:AMBER PAP:RED EXTREME X1"),
        (Tlp::Amber, true, false, "TLP:AMBER EXTREME X1"),
        (Tlp::Red, false, true, "TLP:RED URGENT X1"),
    ] {
        let items = [AttentionItem {
            tlp,
            sealed,
            handling: vec![Handling::PapRed],
            ..extreme(1, "a")
        }];
        let mut schedule = Schedule::new(5 * MINUTE, BTreeMap::new());
        let notice = schedule.next(&items, WallMs(MINUTE)).unwrap();

        let (mut config, olena) = pager_of_olena();
        config.tlp = Tlp::Amber;
        config.whole = whole;
        let page = composer(config).compose(&notice, &olena, WallMs(0));

        for text in [page.field("headline"), page.field("message")] {
            assert!(text.unwrap().starts_with(start), "{text:?}");
        }
        let event = page.event.to_string().to_uppercase();
        assert_eq!(event.contains("PAP:"), start.contains("PAP:"), "{event}");
    }
}

#[test]
fn flood_shares_a_page_and_does_not_absorb_another_origin() {
    let mut schedule = Schedule::new(5 * MINUTE, BTreeMap::new());
    let mut items = Vec::from_iter((0..50).map(|number| item(number, "PL", "a")));
    let first = events(&mut schedule, &items, 1, true);
    assert_eq!(first[PAGES_PER_ORIGIN_MAX..], ["Opened PL+46 [Primary]"]);

    // The list keeps the items that have pages of their own, and newer ones push the others out.
    let own = items[..PAGES_PER_ORIGIN_MAX].iter().flat_map(|it| it.alert);
    assert_eq!(*schedule.open_pages().alerts(), BTreeSet::from_iter(own));
    let newer = (50..100).map(|number| arrived_at(2, item(number, "PL", "a")));
    items.splice(PAGES_PER_ORIGIN_MAX.., newer.chain([item(200, "LT", "a")]));
    assert_eq!(
        events(&mut schedule, &items, 2, true),
        ["Opened LT+0 [Primary]", "Opened PL+49 [Primary]"]
    );

    // An older item that takes the place of a closed one is no news.
    items[PAGES_PER_ORIGIN_MAX] = item(49, "PL", "a");
    assert_eq!(events(&mut schedule, &items, 3, true), [""; 0]);
    assert_eq!(events(&mut schedule, &[], 4, true).len(), 5);
}

#[test]
fn inherited_page_closes_in_the_realm_of_its_item() {
    for exercise in [false, true] {
        // An item about the site has the name of its node as its code.
        let item = AttentionItem {
            exercise,
            code: "EXERCISE-1".to_owned(),
            ..item(1, "UA", "a")
        };
        let mut schedule = Schedule::new(60 * MINUTE, BTreeMap::new());
        events(&mut schedule, &[item], 1, true);

        let notice = after_failover(&schedule).next(&[], WallMs(2 * MINUTE));
        assert_eq!(notice.unwrap().is_exercise, exercise);
    }
}

/// Sends the next event at `minute`, and returns its key.
fn next_key(schedule: &mut Schedule, items: &[AttentionItem], minute: u64) -> Option<String> {
    let now = WallMs(minute * MINUTE);
    let mut notice = schedule.next(items, now)?;
    schedule.page(&notice).assign_key(&mut notice);
    schedule.finish(&notice, true, now);
    Some(notice.notification)
}

#[test]
fn page_of_version_0_4_0_keeps_its_key_and_is_closed_for_whoever_was_paged() {
    let (config, olena) = pager_of_olena();
    let items = [item(1, "UA", "a")];
    let id = "296169d15c9c9dc5";
    let report = json!({
        "failing": null,
        "pages": {id: {"origin": "shared", "reference": "UA", "opened_at": MINUTE, "sent": [0, 23_934], "failures": 0}},
        "informed": {"01".repeat(16): {"at": MINUTE, "officers": [olena.officer]}},
    });
    let mut schedule = Schedule::continuing(5 * MINUTE, serde_json::from_value(report).unwrap());

    assert_eq!(next_key(&mut schedule, &items, 2), None);
    assert_eq!(next_key(&mut schedule, &items, 6).unwrap(), id);

    let closing = schedule.next(&[], WallMs(7 * MINUTE)).unwrap();
    assert_eq!(schedule.earlier_recipients(&closing, &config), [olena]);
}

#[test]
fn sibling_gives_the_same_news_the_same_key() {
    let mut schedule = Schedule::new(60 * MINUTE, BTreeMap::new());
    let first = next_key(&mut schedule, &[item(1, "UA", "a")], 1);
    let mut sibling = after_failover(&schedule);

    let news = [item(1, "UA", "b")];
    let second = next_key(&mut schedule, &news, 2);
    assert_ne!(second, first);
    assert_eq!(next_key(&mut sibling, &news, 3), second);
    assert_eq!(next_key(&mut after_failover(&schedule), &news, 61), second);
}

#[test]
fn node_without_the_saved_state_rings_only_for_another_version() {
    let cancelled = AttentionItem {
        status: AlertStatus::Cancelled,
        ..item(1, "PL", "b")
    };
    for [earlier, later] in [
        [item(1, "PL", "a"), cancelled],
        [new_instruction(1, "a"), new_instruction(1, "b")],
    ] {
        let [earlier, later] = [[earlier], [later]];
        let fresh = || Schedule::new(60 * MINUTE, BTreeMap::new());
        let mut schedule = fresh();
        let first = next_key(&mut schedule, &earlier, 1);
        assert_eq!(next_key(&mut fresh(), &earlier, 2), first);

        let second = next_key(&mut fresh(), &later, 3);
        assert_ne!(second, first);
        assert_eq!(next_key(&mut schedule, &later, 4), second);
    }
}

#[test]
fn isolation_rings_for_each_alert_that_needs_a_call() {
    let isolation = |calls: &[(u8, &str)]| {
        let call = |&(number, member): &(u8, &str)| AttentionItem {
            kind: AttentionKind::Undelivered,
            key: format!("undelivered:{member}=a"),
            ..item(number, "UA", "a")
        };
        [AttentionItem {
            alert: None,
            kind: AttentionKind::Isolated,
            key: "isolated=".to_owned(),
            calls: calls.iter().map(call).collect(),
            ..item(1, "UA", "a")
        }]
    };

    let mut schedule = Schedule::new(60 * MINUTE, BTreeMap::new());
    let mut keys = BTreeSet::new();
    for (minute, calls, rings) in [
        (1, &[][..], true),
        (2, &[(1, "LT")], true),
        (3, &[(1, "LT"), (1, "PL")], false),
        (4, &[(1, "LT"), (2, "LT")], true),
        (5, &[(2, "LT")], false),
    ] {
        let items = isolation(calls);
        let key = next_key(&mut schedule, &items, minute);
        assert_eq!(key.is_some_and(|key| keys.insert(key)), rings, "{calls:?}");

        schedule = after_failover(&schedule);
        if !calls.is_empty() {
            assert_eq!(next_key(&mut schedule, &items, minute), None);
        }
    }

    // This is what version 0.4.0 has saved.
    let items = isolation(&[(1, "LT")]);
    let mut page = Page::new(String::new(), MINUTE);
    page.sent = Some((0, version_of(&items[0])));
    let mut upgraded = Schedule::new(60 * MINUTE, [(item_id(&items[0]), page)].into());
    assert_eq!(next_key(&mut upgraded, &items, 2), None);
}

#[test]
fn removal_that_has_paged_stays_urgent_after_a_restart() {
    let mut removal = [AttentionItem {
        kind: AttentionKind::Removed,
        key: "removed:a=1".to_owned(),
        ..item(1, "UA", "a")
    }];
    let mut schedule = Schedule::new(60 * MINUTE, BTreeMap::new());
    let unpaged = after_failover(&schedule);
    events(&mut schedule, &removal, 1, true);

    removal[0].set_urgent(false);
    unpaged.keep_urgent(&mut removal[0]);
    assert!(!removal[0].urgent);
    after_failover(&schedule).keep_urgent(&mut removal[0]);
    assert!(removal[0].urgent);
}

#[test]
fn shared_page_gets_a_new_key_for_each_new_item_and_none_for_a_reaction() {
    let mut schedule = Schedule::new(60 * MINUTE, BTreeMap::new());
    let mut items = Vec::from_iter((0..6).map(|number| item(number, "PL", "a")));
    events(&mut schedule, &items, 1, true);

    items.pop();
    assert_eq!(next_key(&mut schedule, &items, 2), None);
    let mut schedule = after_failover(&schedule);
    assert_eq!(next_key(&mut schedule, &items, 3), None);
    items.pop();
    assert_eq!(next_key(&mut schedule, &items, 4), None);

    // The second of these takes the place of all that the page had.
    let mut keys = BTreeSet::from([shared_page_id(&items[0])]);
    for (minute, length) in [(5, 4), (6, 3)] {
        items.truncate(length);
        items.push(item(10 + minute, "PL", "a"));
        assert!(keys.insert(next_key(&mut schedule, &items, minute.into()).unwrap()));
    }
}

/// Returns a schedule in which each of `members` has had a flood of severe alerts and one of extreme alerts.
fn after_storms(members: u8) -> (Schedule, Vec<AttentionItem>) {
    let mut items = Vec::new();
    for member in 0..members {
        let owner = String::from_iter([member / 26, member % 26].map(|it| char::from(b'A' + it)));
        for number in 0..16 {
            // Real IDs cannot be compressed.
            let digest = vatra_protocol::Sha256::digest([member, number]);
            let alert = RecordId(std::array::from_fn(|index| digest[index]));
            let brief =
                json!({"status": "active", "severity": "severe", "tlp": "green", "title": "Flood"});
            let mut brief: vatra_schema::brief::Brief = serde_json::from_value(brief).unwrap();
            brief.orders_tag = u16::from_be_bytes([digest[20], digest[21]]);
            brief.is_revised = true;

            items.push(AttentionItem {
                alert: Some(alert),
                code: alert.code(),
                severity: [Severity::Extreme, Severity::Severe][usize::from(number / 12)],
                brief: Some(brief),
                ..item(0, &owner, "a")
            });
        }
    }

    // One pass opens all pages. Their events then follow without another assignment.
    let mut schedule = Schedule::new(60 * MINUTE, BTreeMap::new());
    let (_, olena) = pager_of_olena();
    let mut now = 1_800_000_000_000;
    schedule.next(&items, WallMs(now));
    for (id, items) in schedule.assign(&items, now) {
        now += 997;
        let page = schedule.pages.get_mut(&id).unwrap();
        page.opened_at = now;
        page.paged.insert(olena.officer);

        let mut notice = page.notice(&id, &items, 60 * MINUTE, now).unwrap();
        page.assign_key(&mut notice);
        schedule.finish(&notice, true, WallMs(now));
    }

    (schedule, items)
}

#[test]
fn report_has_room_for_every_page_of_the_largest_federation() {
    for members in [13, 64] {
        let (schedule, items) = after_storms(members);
        let json = schedule.report().encode(24 * 1024);
        assert!(json.len() <= 24 * 1024, "{}", json.len());

        let mut sibling = Schedule::continuing(60 * MINUTE, serde_json::from_str(&json).unwrap());
        assert!(sibling.pages.keys().eq(schedule.pages.keys()), "{members}");
        assert!(sibling.pages.values().all(|page| page.paged.len() == 1));
        assert!(sibling.next(&items, WallMs(1_800_000_900_000)).is_none());

        // Whoever was paged gets the cancellation of any alert.
        for item in &items {
            let cancellation = AttentionItem {
                kind: AttentionKind::Ended,
                ..item.clone()
            };
            assert!(sibling.acting_on(&cancellation).is_some());
        }
    }
}

#[test]
fn large_report_keeps_its_most_important_pages_in_plain_json() {
    let (schedule, _) = after_storms(3);
    let json = schedule.report().encode(24 * 1024);
    let members: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert!(members["pages"].as_object().unwrap().len() >= 25, "{json}");

    let json = schedule.report().encode(1024);
    let report: PagerReport = serde_json::from_str(&json).unwrap();
    assert!(json.len() <= 1024 && report.has_work());
}

#[test]
fn items_of_a_shared_page_do_not_page_again_after_a_restart() {
    let items = [1, 2, 3, 4, 5].map(|number| item(number, "PL", "1"));
    let mut schedule = Schedule::new(10 * MINUTE, BTreeMap::new());
    events(&mut schedule, &items, 1, true);

    // The items that had pages of their own are closed, so there would be room for the others.
    events(&mut schedule, &items[3..], 2, true);
    let mut schedule = after_failover(&schedule);
    assert_eq!(events(&mut schedule, &items[3..], 3, true), [""; 0]);
}

/// Returns a schedule that has reported the end of more alerts than a report has room for, and the items of these endings.
fn after_flood_of_endings() -> (Schedule, Vec<AttentionItem>) {
    let (mut schedule, mut items) = after_storms(64);
    schedule.pages.retain(|id, page| page.origin == *id);
    let shown = schedule.report().stated_items();
    items.retain(|item| !shown.contains(&item_id(item)));

    let now = 1_800_000_900_000;
    for item in &mut items {
        let mut statement = Statement::of(item, now).unwrap();
        statement.end(now);
        schedule.unreviewed.insert(item_id(item), statement);
        item.status = AlertStatus::Resolved;
    }

    (schedule, items)
}

/// Saves the report of `schedule`, and returns what the site and the node's own file then have.
fn save(schedule: &mut Schedule) -> (PagerReport, PagerReport) {
    let site = serde_json::from_str(&schedule.report().encode(24 * 1024)).unwrap();
    schedule.note_saved(&site);

    let file = json!(schedule.report().unshared_part());
    (site, serde_json::from_value(file).unwrap())
}

#[test]
fn restart_keeps_the_statements_for_which_the_site_has_no_room() {
    let (mut schedule, items) = after_flood_of_endings();
    let (mut saved, file) = save(&mut schedule);
    assert!(saved.unreviewed.len() < items.len());

    saved.add_work(&file);
    let restarted = Schedule::continuing(MINUTE, saved);
    assert!(restarted.unreviewed.keys().eq(schedule.unreviewed.keys()));
    for (id, page) in &schedule.pages {
        assert!(restarted.pages[id].shown.keys().eq(page.shown.keys()));
    }
}

#[test]
fn each_statement_of_a_flood_is_reviewed_by_one_node_after_a_failover() {
    let now = WallMs(1_800_001_000_000);
    let (mut displaced, items) = after_flood_of_endings();
    displaced.pages.clear();
    let (site, file) = save(&mut displaced);

    let mut restarted = Schedule::continuing(MINUTE, file);
    for former in [&mut displaced, &mut restarted] {
        for _ in 0..2 {
            former.step_down(&site);
            former.review_statements(&items, now);
        }
        assert!(former.report().has_work() && !former.has_pages());

        // The endings are retracted.
        let mut successor = Schedule::continuing(MINUTE, site.clone());
        successor.review_statements(&[], now);
        former.review_statements(&[], now);
        assert!(!successor.pages.is_empty());
        assert_eq!(successor.pages.len() + former.pages.len(), items.len());
        assert!(former.pages.values().all(|page| page.paged.len() == 1));

        former.pages.clear();
        assert!(!former.report().has_work());
    }
}
