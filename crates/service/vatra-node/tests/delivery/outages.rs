//! What a site reports about its outages and late alerts, and to whom.

use std::fs;

use serde_json::{Value, json};
use vatra_api_types::{
    AlertDirection, Availability, FindingCode, Outage, OutageCause, OutageReport, OutageScope, Role,
};
use vatra_config::layout::{ALIVE_FILE, FENCE_FILE, OUTAGES_FILE};
use vatra_protocol::{RecordId, WallMs};
use vatra_runtime::caller::Caller;
use vatra_runtime::clock::wall;
use vatra_schema::enums::Tlp;

use crate::federation::{Federation, Snapshot, admin, edit, publish, view};
use crate::receivers::{Behaviour, DESK, Kind, Receiver};
use crate::{advance, in_paused_time};

/// The precision of the record, in milliseconds.
const TOLERANCE_MS: u64 = 5_000;

async fn report_for(
    federation: &Federation,
    node: usize,
    caller: &Caller,
    since: WallMs,
) -> OutageReport {
    let node = federation.node(node);
    let report = node.outages().report(caller, Some(since), None).await;
    report.unwrap()
}

async fn report(federation: &Federation, node: usize, since: WallMs) -> OutageReport {
    report_for(federation, node, &admin(), since).await
}

fn outages_of(report: &OutageReport, scope: OutageScope) -> Vec<Outage> {
    let outages = report.outages.iter().filter(|it| it.scope == scope);
    outages.cloned().collect()
}

fn row<'a>(report: &'a OutageReport, name: &str) -> &'a Availability {
    report
        .availability
        .iter()
        .find(|it| it.name == name)
        .unwrap()
}

fn late_ids(report: &OutageReport) -> Vec<RecordId> {
    report.late_alerts.iter().map(|it| it.id).collect()
}

#[track_caller]
fn assert_lasted(outages: &[Outage], from: WallMs, until: WallMs) {
    let [outage] = outages else {
        panic!("expected one outage: {outages:?}");
    };

    let errors = [
        outage.from.0.abs_diff(from.0),
        outage.until.0.abs_diff(until.0),
    ];
    assert!(
        errors.iter().all(|ms| *ms <= TOLERANCE_MS),
        "{outage:?}: {errors:?}"
    );
}

fn snapshot_with_record(federation: &Federation, node: usize) -> Snapshot {
    let dir = federation.node(node).config().dir.clone();
    let mut snapshot = federation.snapshot(node);
    for name in [OUTAGES_FILE, ALIVE_FILE] {
        snapshot
            .files
            .insert(name, fs::read(dir.join(name)).unwrap());
    }
    snapshot
}

/// Stops a node and leaves its record as it was while it ran.
async fn kill(federation: &mut Federation, node: usize) {
    let snapshot = snapshot_with_record(federation, node);
    federation.revert(node, &snapshot).await;
}

async fn add_pager(federation: &Federation) -> Receiver {
    let pager = Receiver::start(Kind::Webhook, Behaviour::PROMPT).await;
    let mut sink = pager.config();
    sink["attention"] = json!({"escalate_seconds": 86_400});
    federation.subscribe("pager", json!({"sink": sink})).await;
    pager
}

fn pages(pager: &Receiver) -> Vec<String> {
    let state = pager.state();
    let texts = state
        .messages
        .iter()
        .filter_map(|it| it.data["message"].as_str());
    texts.map(str::to_owned).collect()
}

#[test]
fn cut_is_an_outage_only_if_no_relay_remains() {
    in_paused_time(async {
        let mut federation = Federation::with_nodes(&["UA", "LT", "PL"], 1, 3).await;
        let since = wall();

        // This cuts the link between UA and LT, and no other.
        federation.isolate(0);
        advance(20).await;
        assert_eq!(report(&federation, 0, since).await.outages, []);

        let from = wall();
        federation.partition(&[1]);
        advance(90).await;
        let until = wall();
        federation.heal().await;
        advance(10).await;

        let report = report(&federation, 0, since).await;
        assert_lasted(&report.outages, from, until);
        let outage = &report.outages[0];
        assert_eq!(
            (&*outage.name, outage.cause),
            ("LT", OutageCause::NoContact)
        );
        assert_eq!(row(&report, "PL").ratio, Some(1.0));
    });
}

#[test]
fn all_nodes_report_one_outage_although_one_was_killed_during_it() {
    in_paused_time(async {
        let mut federation = Federation::with_site_of(3).await;
        let since = wall();
        federation.partition(&[3]);
        advance(20).await;

        let killed_at = wall();
        let name = federation.node(1).identity().node;
        kill(&mut federation, 1).await;
        advance(20).await;
        assert_eq!(report(&federation, 0, since).await.silent_nodes, [&*name]);

        let started_at = wall();
        federation.start(1).await;
        advance(20).await;
        let until = wall();
        federation.heal().await;
        advance(10).await;

        let first = report(&federation, 0, since).await;
        assert_lasted(&outages_of(&first, OutageScope::Member), since, until);
        assert_lasted(
            &outages_of(&first, OutageScope::Node),
            killed_at,
            started_at,
        );
        assert_eq!(outages_of(&first, OutageScope::Site), []);

        for node in 0..3 {
            let report = report(&federation, node, since).await;
            assert_eq!(report.outages, first.outages);
            assert!(report.silent_nodes.is_empty());
            assert!(
                report.availability.iter().all(|it| it.unknown_ms == 0),
                "{report:?}"
            );
        }
    });
}

#[test]
fn downtime_of_the_only_node_is_listed_and_unknown_for_other_members() {
    in_paused_time(async {
        let mut federation = Federation::with_site_of(1).await;
        for cause in [OutageCause::Crashed, OutageCause::Stopped] {
            let since = wall();
            advance(10).await;

            let from = wall();
            match cause {
                OutageCause::Crashed => kill(&mut federation, 0).await,
                _ => federation.stop(0).await,
            }
            advance(60).await;
            let until = wall();
            federation.heal().await;
            advance(10).await;

            let report = report(&federation, 0, since).await;
            assert_lasted(&report.outages, from, until);
            let outage = &report.outages[0];
            assert_eq!((outage.scope, outage.cause), (OutageScope::Site, cause));

            let lt = row(&report, "LT");
            assert!(lt.unknown_ms.abs_diff(60_000) <= TOLERANCE_MS, "{lt:?}");
            assert!(lt.available_ms <= 20_000 + TOLERANCE_MS, "{lt:?}");
        }
    });
}

#[test]
fn unwritable_record_is_reported_and_invents_no_downtime() {
    in_paused_time(async {
        let mut federation = Federation::with_site_of(1).await;
        let since = wall();
        advance(5).await;

        // Even root can neither append to a directory nor replace it with a file.
        let path = federation.dir(0).join(OUTAGES_FILE);
        let saved = path.with_extension("saved");
        fs::rename(&path, &saved).unwrap();
        fs::create_dir(&path).unwrap();
        advance(25).await;
        let finding = federation.finding(FindingCode::OutagesUnsaved).await;
        assert!(finding.is_some_and(|it| it.contains(OUTAGES_FILE)));

        federation.stop(0).await;
        fs::remove_dir(&path).unwrap();
        fs::rename(&saved, &path).unwrap();
        federation.start(0).await;
        advance(3).await;

        let report = report(&federation, 0, since).await;
        assert_eq!(report.outages, []);
        assert!(row(&report, "LT").unknown_ms >= 25_000, "{report:?}");
        assert_eq!(federation.finding(FindingCode::OutagesUnsaved).await, None);
    });
}

#[test]
fn unwritable_record_warns_its_node_and_the_readers_of_the_site_until_it_is_saved() {
    const LT: usize = 2;

    in_paused_time(async {
        let federation = Federation::with_site_of(2).await;
        let pager = add_pager(&federation).await;
        let since = wall();
        let has_issue = async |node| {
            let status = federation.node(node).admin().status(&admin()).await;
            let mut issues = status.unwrap().issues.into_iter();
            issues.any(|it| it.code == FindingCode::OutagesUnsaved)
        };

        let path = federation.dir(1).join(OUTAGES_FILE);
        fs::remove_file(&path).unwrap();
        fs::create_dir(&path).unwrap();
        advance(25).await;

        let name = federation.node(1).identity().node;
        let reader = Caller::new("reader", Role::Subscriber, Tlp::Green);
        for node in [0, 1] {
            let report = report_for(&federation, node, &reader, since).await;
            assert_eq!(report.unsaved_nodes, [&*name]);
        }
        assert_eq!(report(&federation, LT, since).await.unsaved_nodes, [""; 0]);
        assert!(has_issue(1).await && !has_issue(0).await && !has_issue(LT).await);
        assert!(pager.state().messages.is_empty());

        fs::remove_dir(&path).unwrap();
        advance(12).await;
        assert!(!has_issue(1).await);
        assert_eq!(report(&federation, 0, since).await.unsaved_nodes, [""; 0]);
        assert!(fs::read_to_string(&path).unwrap().contains("began"));
    });
}

#[test]
fn restart_keeps_unreachable_since_and_pages_no_earlier() {
    in_paused_time(async {
        let mut federation = Federation::with_site_of(1).await;
        let pager = add_pager(&federation).await;
        let lt = async |federation: &Federation| {
            let status = federation.node(0).admin().status(&admin()).await.unwrap();
            let mut members = status.members.into_iter();
            members.find(|it| it.member.to_string() == "LT").unwrap()
        };

        let cut_at = wall();
        federation.partition(&[1]);
        advance(10).await;
        let since = lt(&federation).await.unreachable_since.unwrap();
        assert!(since.0.abs_diff(cut_at.0) <= TOLERANCE_MS);

        federation.stop(0).await;
        advance(60).await;
        federation.start(0).await;

        // The grace period and the time until the page count from the start, although the outage is older than both.
        for _ in 0..5 {
            let status = lt(&federation).await;
            assert_eq!(
                (status.unreachable_since, status.since),
                (Some(since), None)
            );
            assert_eq!(pages(&pager), [""; 0]);
            advance(2).await;
        }

        federation.heal().await;
        advance(5).await;
        assert_eq!(lt(&federation).await.unreachable_since, None);
    });
}

#[test]
fn late_alerts_are_listed_in_both_directions_and_announced_with_their_age() {
    for audience in [Value::Null, json!(["UA", "LT"])] {
        in_paused_time(async {
            let mut federation = Federation::with_site_of(1).await;
            let pager = add_pager(&federation).await;
            let mail = federation.add_sink(Kind::Mail, Behaviour::PROMPT).await;
            let since = wall();

            // Neither an alert that arrives in time nor one that is not urgent is late.
            let fields = json!({"audience": audience});
            federation.publish(1, fields.clone()).await;
            publish(&federation.node(0), 1, fields.clone()).await;
            advance(10).await;
            federation.partition(&[1]);
            federation.publish(1, json!({"severity": "minor"})).await;

            let incoming = federation.publish(1, fields.clone()).await[0];
            advance(1).await;
            let outgoing = publish(&federation.node(0), 1, fields).await[0];

            // The wait for the confirmation survives a restart.
            advance(10).await;
            federation.stop(0).await;
            federation.start(0).await;
            advance(60).await;
            let waiting = report(&federation, 0, since).await.late_alerts;
            assert!(matches!(&waiting[..], [it] if it.id == outgoing && it.delivered_at.is_none()));

            federation.heal().await;
            advance(20).await;
            let late = report(&federation, 0, since).await.late_alerts;
            assert_eq!(
                Vec::from_iter(late.iter().map(|it| (it.id, it.direction))),
                [
                    (incoming, AlertDirection::Incoming),
                    (outgoing, AlertDirection::Outgoing)
                ]
            );
            for alert in &late {
                assert!(
                    (70_000..85_000).contains(&alert.delay_ms) && !alert.doubtful,
                    "{alert:?}"
                );
            }

            // These sinks get the content of a sealed alert only if they ask for whole ones.
            let expected = usize::from(audience.is_null());
            let has_age =
                |text: &&String| text.contains(" UTC, 1 min 1") && text.contains(&incoming.code());
            assert_eq!(pages(&pager).iter().filter(has_age).count(), expected);

            let mails = mail.state().messages.clone().into_iter();
            let mails = Vec::from_iter(mails.filter(|it| it.mailbox == DESK).map(|it| it.text));
            assert_eq!(mails.iter().filter(has_age).count(), expected, "{mails:?}");
        });
    }
}

#[test]
fn alerts_that_refill_a_store_are_not_late() {
    in_paused_time(async {
        let mut federation = Federation::with_site_of(1).await;
        let since = wall();

        // The record is as old as the store, as after a restore. The fence reveals that both are outdated.
        let mut backup = snapshot_with_record(&federation, 0);
        backup.files.remove(FENCE_FILE);
        federation.stop(0).await;
        federation.heal().await;

        let mut alerts = federation.publish(1, json!({})).await;
        alerts.extend(publish(&federation.node(0), 1, json!({})).await);
        advance(10).await;

        federation.revert(0, &backup).await;
        advance(70).await;
        federation.heal().await;
        advance(20).await;

        for alert in alerts {
            assert!(view(&federation.node(0), alert).await.is_some());
        }
        assert_eq!(report(&federation, 0, since).await.late_alerts, []);
    });
}

#[test]
fn alert_that_a_sibling_had_in_time_is_not_late() {
    in_paused_time(async {
        let mut federation = Federation::with_site_of(2).await;
        federation.stop(1).await;
        federation.publish(1, json!({})).await;
        publish(&federation.node(0), 1, json!({})).await;
        advance(70).await;

        // The period begins after the first node had the alerts, and before the second has them.
        let since = wall();
        federation.heal().await;
        advance(10).await;
        for node in 0..2 {
            assert_eq!(report(&federation, node, since).await.late_alerts, []);
        }

        federation.split(1);
        advance(5).await;
        let alone = report(&federation, 1, since).await;
        assert_eq!((alone.late_alerts.len(), alone.silent_nodes.len()), (2, 1));
    });
}

#[test]
fn report_has_no_trace_of_an_alert_that_the_caller_may_not_read() {
    in_paused_time(async {
        let mut federation = Federation::with_site_of(1).await;
        let green = Caller::new("desk", Role::Subscriber, Tlp::Green);
        let since = wall();

        federation.partition(&[1]);
        let mut alerts = Vec::new();
        for tlp in ["red", "green", "green", "green"] {
            let fields = json!({"tlp": tlp, "audience": ["UA", "LT"]});
            alerts.extend(federation.publish(1, fields).await);
            advance(1).await;
        }
        advance(70).await;
        federation.heal().await;
        advance(10).await;

        let (raised, erased, quarantined) = (alerts[1], alerts[2], alerts[3]);
        let full = report(&federation, 0, since).await;
        assert_eq!((late_ids(&full), full.tlp), (alerts.clone(), Tlp::Red));

        let expected = OutageReport {
            tlp: Tlp::Green,
            late_alerts: full.late_alerts[1..].to_vec(),
            ..full
        };
        assert_eq!(report_for(&federation, 0, &green, since).await, expected);

        let author = federation.author();
        assert!(edit(&author, raised, json!({"tlp": "amber"})).await);
        let caller = admin();
        let erasure = author.records().erase(&caller, erased, "test".to_owned());
        erasure.await.unwrap();
        advance(5).await;

        let for_green = report_for(&federation, 0, &green, since).await;
        assert_eq!(
            (late_ids(&for_green), for_green.tlp),
            (vec![quarantined], Tlp::Green)
        );
        assert_eq!(
            late_ids(&report(&federation, 0, since).await),
            [alerts[0], raised, quarantined]
        );

        let node = federation.node(0);
        let quarantine = node.admin().quarantine(&caller, "LT", None, Some(since));
        quarantine.await.unwrap();
        advance(5).await;
        assert_eq!(report(&federation, 0, since).await.late_alerts, []);
    });
}

#[test]
fn empty_period_is_refused() {
    in_paused_time(async {
        let federation = Federation::with_site_of(1).await;
        let node = federation.node(0);
        let tomorrow = Some(wall().plus(86_400_000));
        let error = node
            .outages()
            .report(&admin(), tomorrow, None)
            .await
            .unwrap_err();
        assert!(
            error.detail.starts_with("since must be before"),
            "{error:?}"
        );
    });
}
