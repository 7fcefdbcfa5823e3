//! The status of a notification decides what it does, unless its start is well after the last one.

use std::cell::Cell;

use proptest::prelude::*;
use vatra_api_types::{ImportReport, ImportRequest};
use vatra_formats::import::{ImportDefaults, alertmanager};
use vatra_node::import::admit;

use super::*;

/// The minutes after [`Site::hour_ago`] of starts in the past and in the future.
const STARTS: [u64; 5] = [0, 10, 20, 120, 1500];

impl Site {
    /// Sends a notification that must be accepted, and returns the active alerts.
    #[track_caller]
    fn apply(&self, alarm: Value) -> Vec<String> {
        let response = self.notify(&[alarm]);
        assert_eq!(response.status, 200, "{}", response.text());
        self.active()
    }

    /// Returns a notification about an alarm that has been firing since `start`.
    fn firing_since(&self, name: &str, start: WallMs) -> Value {
        let mut alarm = self.firing(name, 0);
        alarm["startsAt"] = json!(start);
        alarm
    }

    fn end(&self, id: &str) {
        self.act("POST", &format!("{}/resolve", path_of(id)), &json!({}));
    }

    /// Creates the alert of an alarm whose only notification has arrived at `heard`, and returns its ID.
    fn fire_at(&self, name: &str, heard: WallMs) -> String {
        let body = json!({"alerts": [self.firing(name, 0)]}).to_string();
        let defaults = ImportDefaults {
            audience: Some(vec!["UA".to_owned()]),
            ..ImportDefaults::default()
        };
        let mut read = alertmanager::read(body.as_bytes(), Tlp::Green, &defaults, heard).unwrap();

        let item = admit(read.remove(0), Tlp::Red, &mut ImportReport::default());
        let request = ImportRequest {
            items: Vec::from_iter(item),
            take_over: false,
        };
        self.act("POST", "/api/v1/imports", &json!(request));
        id_of(&self.officer.get("/api/v1/alerts").json()["items"][0])
    }
}

fn hours_ago(hours: u64) -> WallMs {
    WallMs(wall().0 - hours * 3_600_000)
}

#[derive(Clone, Copy, Debug)]
enum Event {
    Firing { start: u64 },
    Resolved { start: u64, end: u64 },
    EndedByPerson,
    Erased,
}

fn event() -> impl Strategy<Value = Event> {
    let time = || proptest::sample::select(STARTS.to_vec());
    prop_oneof![
        5 => time().prop_map(|start| Event::Firing { start }),
        3 => (time(), time()).prop_map(|(start, end)| Event::Resolved { start, end }),
        1 => Just(Event::EndedByPerson),
        1 => Just(Event::Erased),
    ]
}

#[test]
#[ignore = "slow"]
fn firing_alarm_has_exactly_one_active_alert_unless_a_person_has_ended_it() {
    let site = Site::start();
    let cases = Cell::new(0);

    proptest!(ProptestConfig::with_cases(24), |(events in proptest::collection::vec(event(), 1..16))| {
        cases.set(cases.get() + 1);
        check_events(&site, &format!("Alarm {}", cases.get()), &events);
    });
}

/// Applies `events` to the alarm `name`, and compares its alerts with a model after each.
fn check_events(site: &Site, name: &str, events: &[Event]) {
    let others = site.active();
    let mut active: Option<String> = None;
    let mut is_held = false;
    let mut known_start = None;

    for event in events {
        let mut must_open = false;
        match *event {
            Event::Firing { start } => {
                assert_eq!(site.notify(&[site.firing(name, start)]).status, 200);
                must_open = active.is_none() && !is_held;
                if must_open {
                    known_start = Some(start).filter(|start| site.at(*start) <= wall());
                }
            }
            Event::Resolved { start, end } => {
                let mut alarm = site.resolved(name, start);
                alarm["endsAt"] = json!(site.at(end));
                assert_eq!(site.notify(&[alarm]).status, 200);

                let is_stale = start < end && known_start.is_some_and(|known| end < known);
                if !is_stale {
                    active = None;
                    is_held = false;
                }
            }
            Event::EndedByPerson => {
                if let Some(id) = active.take() {
                    site.end(&id);
                    is_held = true;
                }
            }
            Event::Erased => {
                if let Some(id) = active.take() {
                    site.erase(&id);
                    is_held = true;
                    known_start = None;
                }
            }
        }

        let mut found = site.active();
        found.retain(|id| !others.contains(id));
        if must_open {
            assert_eq!(found.len(), 1, "{event:?}");
            active = found.first().cloned();
        }
        assert_eq!(found, active.as_slice(), "{event:?}");
    }
}

#[test]
fn repeat_with_an_earlier_or_future_start_extends_the_alert_and_a_future_start_is_unknown() {
    let site = Site::start();
    let id = site.fire_at("Disk", hours_ago(20));
    for start in [site.at(1500), hours_ago(30), hours_ago(20), site.at(120)] {
        assert_eq!(site.apply(site.firing_since("Disk", start)), [id.as_str()]);
    }

    let expires: WallMs = serde_json::from_value(site.read(&id)["expires"].take()).unwrap();
    assert!(expires > site.at(24 * 60));

    let active = site.apply(site.firing("Fan", 120));
    assert_eq!(site.read(&active[0])["onset"], Value::Null);
    assert_eq!(site.server.alert_count(), 2);
}

#[test]
fn expired_alert_is_replaced_and_is_not_reported_as_resolved() {
    let site = Site::start();
    let expired = site.fire_at("Disk", hours_ago(26));

    site.apply(site.firing("Disk", 0));
    wait_until(
        "only the new alert is active",
        || matches!(&site.active()[..], [id] if *id != expired),
    );

    assert!(site.apply(site.resolved("Disk", 0)).is_empty());
    assert_eq!(site.read(&expired)["status"], "active");
}

#[test]
fn ending_and_erasure_hold_until_the_source_is_silent_for_a_day() {
    let site = Site::start();
    for (hours, opened) in [(23, 0), (26, 1)] {
        for (index, remove) in [Site::end, Site::erase].into_iter().enumerate() {
            let before = site.active().len();
            let name = format!("Disk {hours} {index}");
            remove(&site, &site.fire_at(&name, hours_ago(hours)));

            let active = site.apply(site.firing_since(&name, hours_ago(hours)));
            assert_eq!(active.len(), before + opened, "{hours}");
        }
    }
}

#[test]
fn start_well_after_the_last_notification_opens_a_new_alert() {
    let site = Site::start();
    let keep = |_: &Site, _: &str| {};
    for (index, remove) in [keep, Site::end, Site::erase].into_iter().enumerate() {
        let name = format!("Disk {index}");
        let old = site.fire_at(&name, hours_ago(8));
        remove(&site, &old);

        for _ in ["its return", "a repeat"] {
            site.apply(site.firing(&name, 10));
            wait_until("only the new alert is active", || {
                let active = site.active();
                active.len() == index + 1 && !active.contains(&old)
            });
        }
    }
}

#[test]
fn erasure_of_a_resolved_alert_holds_nothing() {
    let site = Site::start();
    for _ in 0..5 {
        let active = site.apply(site.firing("Disk", 0));
        assert_eq!(active.len(), 1);

        site.apply(site.resolved("Disk", 0));
        site.erase(&active[0]);
    }
}

#[test]
fn erasure_of_a_copy_holds() {
    let site = Site::start();
    let original = site.apply(site.firing("Disk", 0)).remove(0);
    site.erase(&site.readdress(&original, &json!({"audience": ["LT"]})));
    assert!(site.apply(site.firing("Disk", 10)).is_empty());

    site.apply(site.resolved("Disk", 10));
    assert_eq!(site.apply(site.firing("Disk", 10)).len(), 1);
}

#[test]
fn date_from_a_fast_clock_does_not_block_a_resolution() {
    let site = Site::start();
    site.fire_at("Disk", wall().plus(3_600_000));
    assert!(site.apply(site.resolved("Disk", 0)).is_empty());
    assert_eq!(site.apply(site.firing("Disk", 0)).len(), 1);
}

#[test]
fn relabelled_alert_is_not_published_at_its_old_label_after_it_has_expired() {
    let site = Site::start();
    let relabelled = |name| {
        let id = site.fire_at(name, hours_ago(26));
        site.act("PATCH", &path_of(&id), &json!({"tlp": "red"}));
        id
    };

    // A refused notification shows too that the source is not silent.
    let disk = relabelled("Disk");
    assert_eq!(site.notify(&[site.firing("Disk", 10)]).status, 409);
    site.end(&disk);
    assert!(site.apply(site.firing("Disk", 10)).is_empty());

    let fan = relabelled("Fan");
    let notification = json!({"alerts": [site.firing("Fan", 10)]});
    site.act("POST", &format!("{WEBHOOK}?tlp=green"), &notification);
    assert_ne!(site.active()[0], fan);
    assert_eq!(site.monitor.get("/api/v1/alerts").json()["total"], 0);
}

#[test]
fn lesser_token_neither_silences_nor_detects_a_higher_alarm() {
    let site = Site::start();
    let fire_as_amber = |name| {
        site.act("POST", WEBHOOK, &json!({"alerts": [site.firing(name, 0)]}));
        let id = site.active().remove(0);
        let alert = site.read(&id);
        assert_eq!(
            json!([alert["title"], alert["tlp"]]),
            json!([name, "amber"])
        );
        id
    };

    let amber = fire_as_amber("Disk");
    assert_eq!(site.apply(site.resolved("Disk", 0)), [amber.as_str()]);
    let green = site.apply(site.firing("Disk", 0)).remove(0);
    let external_id = site.read(&green)["external_id"].take();
    assert!(external_id.as_str().unwrap().ends_with("-1-green"));
    assert_eq!(site.apply(site.resolved("Disk", 0)), [amber.as_str()]);

    site.end(&site.apply(site.firing("Ended", 0))[0]);
    fire_as_amber("Ended");
    site.erase(&site.apply(site.firing("Erased", 0))[0]);
    fire_as_amber("Erased");

    site.apply(site.firing("Active", 0));
    let amber = fire_as_amber("Active");
    assert_eq!(site.apply(site.resolved("Active", 0))[0], amber);

    let mut squatter = alert("Disk");
    squatter["external_id"] = external_id
        .as_str()
        .unwrap()
        .replace("1-green", "2-amber")
        .into();
    let refused = site.monitor.json("POST", "/api/v1/alerts", &squatter);
    assert_eq!(refused.problem_field().as_deref(), Some("external_id"));
}

#[test]
fn ended_copy_holds_only_at_the_label_of_the_notification() {
    let site = Site::start();
    for (label, opened) in [("amber", 0), ("green", 1)] {
        let notification = json!({"alerts": [site.firing(label, 0)]});
        site.act("POST", WEBHOOK, &notification);
        let request = json!({"audience": ["LT"], "tlp": label});
        let copy = site.readdress(&site.active()[0], &request);

        site.act("POST", WEBHOOK, &notification);
        assert_eq!(site.active(), [copy.as_str()]);

        site.end(&copy);
        site.act("POST", WEBHOOK, &notification);
        assert_eq!(site.active().len(), opened, "{label}");
    }

    assert_eq!(site.read(&site.active()[0])["tlp"], "amber");
}

#[test]
fn label_that_is_raised_after_an_ending_neither_lifts_nor_extends_its_hold() {
    let site = Site::start();
    for (name, is_readdressed) in [("Disk", false), ("Fan", true)] {
        let mut id = site.apply(site.firing(name, 0)).remove(0);
        if is_readdressed {
            id = site.readdress(&id, &json!({"audience": ["LT"]}));
        }
        site.end(&id);
        site.act("PATCH", &path_of(&id), &json!({"tlp": "red"}));
        assert!(site.apply(site.firing(name, 0)).is_empty(), "{name}");

        // A green token could have ended the alert, so that must not silence an amber alarm.
        site.act("POST", WEBHOOK, &json!({"alerts": [site.firing(name, 0)]}));
        assert_eq!(site.active().len(), 1, "{name}");
        site.end(&site.active()[0]);
    }
}

#[test]
fn last_refused_notification_decides_whether_an_ending_holds() {
    let site = Site::start();
    for refusals in 1..=4 {
        let name = format!("Disk {refusals}");
        let id = site.apply(site.firing(&name, 0)).remove(0);
        site.act("PATCH", &path_of(&id), &json!({"tlp": "red"}));

        let flapping = [site.resolved(&name, 0), site.firing(&name, 0)];
        for alarm in flapping.iter().cycle().take(refusals) {
            assert_eq!(site.notify(std::slice::from_ref(alarm)).status, 409);
        }
        site.end(&id);

        let was_resolved = refusals % 2 == 1;
        let active = site.apply(site.firing(&name, 0));
        assert_eq!(active.len(), usize::from(was_resolved), "{name}");

        site.apply(site.resolved(&name, 0));
        assert_eq!(site.apply(site.firing(&name, 0)).len(), 1, "{name}");
        site.apply(site.resolved(&name, 0));
    }
}

#[test]
fn successors_of_an_expired_copy_keep_its_narrower_audience() {
    let site = Site::start();
    for (name, to) in [("Disk", "LT"), ("Fan", "@federation")] {
        let path = format!("{WEBHOOK}?tlp=green&to={to}");
        let notify = |alarm: Value| site.act("POST", &path, &json!({"alerts": [alarm]}));
        let fire = || {
            notify(site.firing(name, 0));
            site.active().remove(0)
        };

        let original = fire();
        let mut expired = site.readdress(&original, &json!({"audience": ["UA"]}));
        for _ in 0..2 {
            let past = json!({"expires": site.at(10)});
            site.act("PATCH", &path_of(&expired), &past);

            let successor = fire();
            assert_ne!(successor, expired);
            assert_eq!(site.read(&successor)["audience"], json!(["UA"]));
            assert_eq!(fire(), successor);
            expired = successor;
        }

        notify(site.resolved(name, 0));
        let requested = site.read(&original)["audience"].take();
        assert_eq!(site.read(&fire())["audience"], requested);
    }
}
