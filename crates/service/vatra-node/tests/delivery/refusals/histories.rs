//! The histories. A selective receiver fails on the alerts with the title `bad`.
//!
//! HTTP 401 also stands for a refused connection, which a sink treats alike.

use std::ops::Range;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::Measure::{
    self, Extreme, Failing, Finish, Handovers, Lost, Missing, Refused, Repeats, Watched,
};
use super::webhook::Script;
use super::{Change, History};
use crate::receivers::Answer::{self, Status, Timeout};

/// The changes of an alert that ends normally.
const LIFE: [&str; 3] = ["created", "resolved", "responded"];

pub(super) fn all(site_size: usize) -> Vec<History> {
    let mut histories = Vec::new();
    histories.extend(failing_alerts());
    histories.extend(failing_edits());
    histories.extend(failing_creations());
    histories.extend(rejected_alerts());
    histories.extend(outages());
    histories.extend(long_outages());
    histories.extend(limited_receivers());
    histories.extend(uncertain_receivers());
    if site_size > 1 {
        histories.extend(banned_nodes());
    }
    histories
}

/// Some alerts get an answer that could also mean an outage.
fn failing_alerts() -> Vec<History> {
    let mut histories = Vec::new();
    for (answer, limit) in [
        (Status(502), 35),
        (Status(404), 35),
        (Timeout, 35),
        (Status(422), 11),
    ] {
        let history = History::new(format!("one alert gets {answer:?}"), selective(answer), 90)
            .with(minor("bad", 1))
            .with(probes(1.0))
            .limits([(Extreme, limit), (Watched, 50), (Failing, 0)]);
        histories.push(history);
    }

    let only_the_extreme_one: Script = Box::new(|request| match request.title.as_str() {
        "extreme" if request.at < 400.0 => Status(502),
        _ => Answer::OK,
    });
    histories.extend([
        History::new("timeouts, then a quiet time", selective(Timeout), 400)
            .with(minor("bad", 1))
            .with(probes(300.0))
            .limits([(Extreme, 35), (Watched, 50), (Failing, 0)]),
        History::new("ten alerts time out", selective(Timeout), 310)
            .with(minor("bad", 10))
            .with(probes(1.0))
            .limits([(Extreme, 45), (Watched, 300)]),
        History::new("four time out, one is urgent", selective(Timeout), 300)
            .with(severe("bad", 1))
            .with(minor("bad too", 3))
            .with(probes(200.0))
            .limits([(Extreme, 35), (Watched, 90)]),
        History::new("30 alerts get 504", selective(Status(504)), 50)
            .with(minor("bad", 30))
            .with(probes(5.0))
            .limits([(Extreme, 5), (Watched, 40), (Repeats, 0)]),
        History::new("100 alerts get 502", selective(Status(502)), 160)
            .with(minor("bad", 100))
            .with(probes(5.0))
            .limits([(Extreme, 5), (Watched, 150)]),
        History::new("502 for the extreme one", only_the_extreme_one, 450)
            .with(probes(0.0))
            .limits([(Extreme, 431)]),
        // These two are limits of the rule.
        History::new("one alert gets 503", selective(Status(503)), 60)
            .with(minor("bad", 1))
            .with(probes(1.0)),
        History::new("one 502 at a quiet sink", selective(Status(502)), 60)
            .with(minor("bad", 1))
            .limits([(Missing, 1)]),
    ]);
    histories
}

/// A quiet receiver fails on every creation, so that nothing shows whether it is down.
fn failing_creations() -> Vec<History> {
    let mut histories = Vec::new();
    for answer in [Timeout, Status(404)] {
        for ending in ["cancelled", "resolved"] {
            let script: Script = Box::new(move |request| match request.kind.as_str() {
                "created" => answer,
                _ => Answer::OK,
            });
            let name = format!("creation gets {answer:?}, and is {ending}");
            let history = History::new(name, script, 300)
                .with(minor("watched", 1))
                .with(at(10.0, series(minor("watched", 1), [ending])))
                .limits([(Watched, 200)]);
            histories.push(history);
        }
    }
    histories
}

/// A quiet receiver has no route for some types of edit.
fn failing_edits() -> Vec<History> {
    let change = |second, kind| at(second, series(severe("watched", 1), [kind]));
    let responses = (1..=12).flat_map(|second| change(f64::from(second), "responded"));
    let mut rise = change(10.0, "updated");
    rise[0].severity = "extreme";

    let for_responses = || without_route(&["responded"]);
    let for_edits = || without_route(&["responded", "updated"]);
    vec![
        History::new("404 for twelve responses", for_responses(), 90)
            .with(severe("watched", 1))
            .with(responses.collect())
            .with(change(40.0, "cancelled"))
            .limits([(Watched, 35)]),
        History::new("404 for the responses to a storm", for_responses(), 120)
            .with(severe("good", 20))
            .with(severe("watched", 1))
            .with(at(5.0, series(severe("good", 20), ["responded"])))
            .with(change(5.0, "responded"))
            .with(change(40.0, "cancelled"))
            .limits([(Watched, 35)]),
        History::new("404 for both edits", for_edits(), 90)
            .with(severe("watched", 1))
            .with(change(1.0, "responded"))
            .with(change(2.0, "updated"))
            .with(change(4.0, "cancelled"))
            .limits([(Watched, 35)]),
        History::new("404 for a response, then a rise", for_responses(), 90)
            .with(minor("watched", 1))
            .with(change(1.0, "responded"))
            .with(rise)
            .limits([(Watched, 35)]),
        History::new(
            "404 for a creation, a restart",
            outage(Status(404), 0..40, healthy()),
            120,
        )
        .with(cancelled("good"))
        .restart(20.0)
        .limits([(Lost, 0)]),
    ]
}

fn rejected_alerts() -> Vec<History> {
    let firewall = || selective(Status(403));

    let mut histories = Vec::new();
    for (at, limit) in [(0.5, 11), (10.0, 10), (65.0, 10)] {
        let history = History::new(format!("27 rejected, extreme at {at}"), firewall(), 110)
            .with(severe("bad", 27))
            .with(probes(at))
            .limits([(Extreme, limit), (Watched, 40)]);
        histories.push(history);
    }

    for count in [30, 300] {
        let history = History::new(format!("two edits, then {count} rejected"), firewall(), 320)
            .with(series(minor("good", 2), ["created", "updated"]))
            .with(minor("bad", count))
            .with(minor("watched", 1))
            .latency(100)
            .limits([(Watched, count), (Repeats, count / 10)]);
        histories.push(history);
    }

    let mut mixed = minor("good", 900);
    for change in mixed.iter_mut().step_by(3) {
        change.alert.0 = "bad";
    }
    let worsening = outage(Status(422), 0..50, selective(Status(503)));
    histories.extend([
        History::new("one 422 at a quiet sink", selective(Status(422)), 240)
            .with(minor("bad", 1))
            .limits([(Failing, 0), (Handovers, 4)]),
        History::new("40 rejected twice, slow", firewall(), 120)
            .with(series(minor("bad", 40), ["created", "updated"]))
            .with(at(15.0, minor("watched", 1)))
            .latency(400)
            .limits([(Watched, 90)]),
        History::new("1,000 rejected in a row", firewall(), 870)
            .with(severe("bad", 1000))
            .with(probes(60.0))
            .limits([(Extreme, 5), (Watched, 800)]),
        History::new("every third of 900 rejected", firewall(), 100)
            .with(mixed)
            .with(probes(0.0))
            .limits([(Extreme, 12), (Watched, 60)]),
        History::new("amid 300 rejected severe ones", firewall(), 200)
            .with(severe("bad", 150))
            .with(severe("watched", 1))
            .with(severe("bad too", 150))
            .limits([(Watched, 170)]),
        History::new("a dead letter starts to get 503", worsening, 120)
            .with(minor("bad", 1))
            .with(probes(100.0))
            .limits([(Extreme, 10)]),
    ]);
    histories
}

fn outages() -> Vec<History> {
    let down = |answer, seconds| outage(answer, seconds, selective(Status(403)));

    let mut histories = Vec::new();
    for answer in [Status(500), Status(502), Status(503), Status(401), Timeout] {
        let history = History::new(format!("outage with {answer:?}"), down(answer, 0..20), 90)
            .with(series(minor("good", 60), ["created", "updated"]))
            .limits([(Missing, 0), (Finish, 80)]);
        histories.push(history);
    }

    for answer in [Status(403), Status(401)] {
        let name = format!("{answer:?} for 200 alerts");
        let brief = History::new(name, down(answer, 0..20), 70)
            .with(minor("good", 200))
            .limits([(Refused, 70), (Finish, 60)]);
        let name = format!("{answer:?} for 2,000 alerts");
        let long = History::new(name, down(answer, 0..120), 300)
            .with(minor("good", 2000))
            .limits([(Refused, 387), (Finish, 260)]);
        histories.extend([brief, long]);
    }

    histories.extend([
        History::new("403, then a restart", down(Status(403), 0..15), 40)
            .with(series(minor("good", 3), LIFE))
            .restart(15.0)
            .limits([(Missing, 0)]),
        History::new("500 for a withdrawal", down(Status(500), 10..25), 60)
            .with(cancelled("good"))
            .limits([(Watched, 27)]),
        History::new(
            "brief 502 beside 100 rejected",
            down(Status(502), 199..205),
            250,
        )
        .with(severe("bad", 100))
        .with(at(200.0, minor("watched", 1)))
        .limits([(Watched, 40)]),
        History::new(
            "outage beside 25 dead letters",
            down(Status(502), 100..300),
            370,
        )
        .with(severe("bad", 25))
        .with(at(101.0, minor("good", 200)))
        .with(at(102.0, minor("watched", 1)))
        .limits([(Watched, 260)]),
    ]);
    histories
}

fn long_outages() -> Vec<History> {
    let mut histories = Vec::new();
    for (status, refused_max) in [(403, 800), (502, 300)] {
        let mut trickle = minor("good", 50);
        for (number, change) in (0..).zip(&mut trickle) {
            change.at = f64::from(number) * 6.0;
        }

        let script = outage(Status(status), 0..300, healthy());
        let history = History::new(format!("{status} for five minutes"), script, 400)
            .with(trickle)
            .limits([(Refused, refused_max), (Finish, 340)]);
        histories.push(history);
    }

    for (status, limit) in [(500, 140), (502, 135)] {
        let script = outage(Status(status), 0..300, healthy());
        let history = History::new(format!("{status} until 300, slow, storm"), script, 700)
            .with(severe("good", 200))
            .with(probes(200.0))
            .latency(1000)
            .limits([(Extreme, limit), (Missing, 0)]);
        histories.push(history);
    }
    histories
}

fn limited_receivers() -> Vec<History> {
    let limited_after_outage = outage(Status(500), 0..60, limited(429, 10, 14.0));
    vec![
        History::new("rate limit, 429", limited(429, 10, 14.0), 60)
            .with(severe("good", 30))
            .limits([(Finish, 45), (Repeats, 0), (Handovers, 0)]),
        History::new("rate limit, 403", limited(403, 10, 14.0), 300)
            .with(series(minor("good", 30), LIFE))
            .limits([(Missing, 0)]),
        History::new("quota for five minutes", limited(429, 100, 300.0), 350)
            .with(series(minor("good", 50), LIFE))
            .limits([(Missing, 0), (Repeats, 0), (Refused, 20)]),
        History::new("500, then a rate limit", limited_after_outage, 170)
            .with(minor("good", 60))
            .limits([(Finish, 160), (Repeats, 0)]),
        History::new("slow receiver, restart", healthy(), 200)
            .with(severe("good", 120))
            .with(probes(9.0))
            .latency(1000)
            .restart(30.0)
            .limits([(Extreme, 3), (Missing, 0), (Repeats, 1)]),
    ]
}

/// The receiver acts on an event and fails all the same, or fails at random.
fn uncertain_receivers() -> Vec<History> {
    let always_acts: Script = Box::new(|request| {
        request.has_effect = true;
        selective(Timeout)(request)
    });
    let rejects_responses: Script = Box::new(|request| match request.kind.as_str() {
        "responded" => Status(422),
        _ => Answer::OK,
    });

    vec![
        History::new("acts, times out once", acts_then(Answer::OK), 90)
            .with(minor("bad", 1))
            .with(probes(1.0))
            .limits([(Extreme, 20), (Repeats, 1), (Failing, 0)]),
        History::new("acts, always times out", always_acts, 300)
            .with(minor("bad", 1))
            .with(probes(1.0))
            // This alert keeps the history going, so that it counts repetitions until its end.
            .with(at(290.0, minor("good", 1)))
            .limits([(Extreme, 35), (Repeats, 10)]),
        History::new("acts, times out, then 409", acts_then(Status(409)), 120)
            .with(minor("bad", 1))
            .with(at(90.0, cancelled("bad").split_off(1)))
            .limits([(Watched, 5), (Failing, 0)]),
        History::new("responses are rejected", rejects_responses, 40)
            .with(cancelled("good"))
            .limits([(Watched, 10)]),
        History::new("30% get 502", flaky(502), 400)
            .with(series(minor("good", 100), LIFE))
            .limits([(Missing, 0), (Failing, 0)]),
        History::new("30% of severe ones get 502", flaky(502), 400)
            .with(series(
                severe("good", 100),
                ["created", "updated", "resolved"],
            ))
            .limits([(Lost, 0), (Failing, 0)]),
        History::new("30% get 500", flaky(500), 200)
            .with(series(minor("good", 100), LIFE))
            .limits([(Missing, 3), (Failing, 0)]),
    ]
}

/// The receiver refuses only the nodes that have the sink first.
fn banned_nodes() -> Vec<History> {
    let banned = |answer, count, from| -> Script {
        Box::new(move |request| {
            let is_banned = request.node < count && request.at >= from;
            if is_banned { answer } else { Answer::OK }
        })
    };

    let mut histories = vec![
        History::new("a ban in mid-backlog", banned(Status(403), 1, 0.5), 100)
            .with(minor("good", 100))
            .with(probes(1.0))
            .limits([(Extreme, 26), (Missing, 0)]),
    ];
    for answer in [Status(403), Status(502), Timeout, Status(401)] {
        let limit_for_two = if matches!(answer, Timeout) { 40 } else { 31 };
        for (count, limit) in [(1, 20), (2, limit_for_two)] {
            let name = format!("{count} of 3 nodes get {answer:?}");
            let history = History::new(name, banned(answer, count, 0.0), 150)
                .with(minor("good", 100))
                .with(probes(0.0))
                .limits([(Extreme, limit), (Missing, 0)]);
            histories.push(history);
        }
    }
    histories
}

impl History {
    fn new(name: impl Into<String>, script: Script, end: u32) -> History {
        History {
            name: name.into(),
            changes: Vec::new(),
            script,
            end: f64::from(end),
            latency: Duration::ZERO,
            restart_at: None,
            limits: Vec::new(),
        }
    }

    fn with(mut self, changes: Vec<Change>) -> History {
        self.changes.extend(changes);
        self
    }

    fn latency(mut self, milliseconds: u64) -> History {
        self.latency = Duration::from_millis(milliseconds);
        self
    }

    fn restart(mut self, at: f64) -> History {
        self.restart_at = Some(at);
        self
    }

    fn limits<const N: usize>(mut self, limits: [(Measure, usize); N]) -> History {
        for (measure, limit) in limits {
            self.limits.push((measure, limit as f64));
        }
        self
    }
}

fn creations(title: &'static str, severity: &'static str, count: usize) -> Vec<Change> {
    let creation = |number| Change {
        at: 0.0,
        alert: (title, number),
        severity,
        kind: "created",
    };
    (0..count).map(creation).collect()
}

fn minor(title: &'static str, count: usize) -> Vec<Change> {
    creations(title, "minor", count)
}

fn severe(title: &'static str, count: usize) -> Vec<Change> {
    creations(title, "severe", count)
}

/// Returns an extreme and a minor alert, whose delays are measured.
fn probes(second: f64) -> Vec<Change> {
    let extreme = creations("extreme", "extreme", 1);
    at(second, [extreme, minor("watched", 1)].concat())
}

/// Returns a severe alert that is cancelled after ten seconds, between two responses.
fn cancelled(title: &'static str) -> Vec<Change> {
    let ending = series(severe(title, 1), ["responded", "cancelled", "responded"]);
    [severe(title, 1), at(10.0, ending)].concat()
}

/// Returns a change of the first kind for each of `alerts`, then one of the second kind, and so on.
fn series<const N: usize>(alerts: Vec<Change>, kinds: [&'static str; N]) -> Vec<Change> {
    let mut changes = Vec::new();
    for kind in kinds {
        changes.extend(alerts.iter().map(|it| Change { kind, ..*it }));
    }
    changes
}

fn at(second: f64, mut changes: Vec<Change>) -> Vec<Change> {
    for change in &mut changes {
        change.at = second;
    }
    changes
}

fn healthy() -> Script {
    Box::new(|_| Answer::OK)
}

fn selective(answer: Answer) -> Script {
    Box::new(move |request| {
        let is_bad = request.title.starts_with("bad");
        if is_bad { answer } else { Answer::OK }
    })
}

fn without_route(kinds: &'static [&'static str]) -> Script {
    Box::new(move |request| {
        let has_route = !kinds.contains(&request.kind.as_str());
        if has_route { Answer::OK } else { Status(404) }
    })
}

fn outage(answer: Answer, seconds: Range<u32>, mut otherwise: Script) -> Script {
    let seconds = f64::from(seconds.start)..f64::from(seconds.end);
    Box::new(move |request| {
        if seconds.contains(&request.at) {
            answer
        } else {
            otherwise(request)
        }
    })
}

/// Answers with `status` for `pause` seconds after each `count` events.
fn limited(status: u16, count: u32, pause: f64) -> Script {
    let mut accepted = 0_u32;
    let mut paused_until = 0.0;
    Box::new(move |request| {
        if request.at < paused_until {
            return Status(status);
        }

        accepted += 1;
        if accepted.is_multiple_of(count) {
            paused_until = request.at + pause;
        }
        Answer::OK
    })
}

/// Acts on the creation of a bad alert without responding, and answers its retries with `afterwards`.
fn acts_then(afterwards: Answer) -> Script {
    let mut has_acted = false;
    Box::new(move |request| {
        if request.title != "bad" || request.kind != "created" {
            return Answer::OK;
        }
        if has_acted {
            return afterwards;
        }

        has_acted = true;
        request.has_effect = true;
        Timeout
    })
}

fn flaky(status: u16) -> Script {
    let mut random = StdRng::seed_from_u64(1);
    Box::new(move |_| {
        let fails = random.random_bool(0.3);
        if fails { Status(status) } else { Answer::OK }
    })
}
