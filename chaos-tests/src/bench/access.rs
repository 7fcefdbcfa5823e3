//! The `announcement` and `session` benchmarks: the cost of post-quantum key wraps, and of console sessions.

use std::path::Path;
use std::time::{Duration, Instant};

use serde_json::json;
use vatra_sim::scenario::network::Network as _;

use super::latency::milliseconds;
use super::{ALL_MEMBERS, Figure};
use crate::lab::{Lab, LabConfig, Topology, text};

/// Number of requests with each kind of credential.
const REQUESTS: usize = 2_000;

/// Measures the first alert to an audience of 13 members over one 256 kbit/s link.
pub(super) fn measure_announcement(dir: Option<&Path>) -> anyhow::Result<Vec<(Figure, f64)>> {
    let mut plan = LabConfig::of(&ALL_MEMBERS).with_topology(Topology::Line);
    plan.parent = dir.map(Path::to_owned);
    let mut lab = Lab::new(&plan)?;
    let mut link = lab.emulate_link(0, 1)?;
    for direction in link.directions() {
        link.set_conditions(
            direction,
            serde_json::from_value(json!({"rate": "256kbit", "delay": "50ms"}))?,
        );
    }

    for node in 0..2 {
        lab.start(node)?;
    }

    let ua = lab.client(0);
    let lt = lab.client(1);
    let deliver = |audience: &[&str]| {
        let alert = json!({
            "kind": "incident", "title": "Wiper", "severity": "extreme", "sectors": ["energy"], "tlp": "amber", "audience": audience,
        });
        let begin = Instant::now();
        let id = ua.publish(&alert)?.id;
        lab.wait_until(60, "the sealed alert", || lt.has_alert(&id))
            .map(|_| milliseconds(begin.elapsed()))
    };

    // The first delivery includes the handshake, so use another audience for it.
    deliver(&["LT"])?;
    Ok(vec![
        (Figure::NewAudience, deliver(&ALL_MEMBERS)?),
        (Figure::KnownAudience, deliver(&ALL_MEMBERS)?),
    ])
}

/// Compares the latency of the cheapest request with a session and with a token, in alternation.
pub(super) fn measure_session(lab: &Lab) -> anyhow::Result<Vec<(Figure, f64)>> {
    let token = lab.client(0);
    let code = token
        .post("/api/v1/login-codes", &json!({}))?
        .expect_status(200)?["code"]
        .take();
    let session = token.with_token(&text(
        &token
            .post("/login", &json!({"code": code}))?
            .expect_status(200)?,
        "token",
    ));

    let mut times: [Vec<Duration>; 2] = Default::default();
    for _ in 0..REQUESTS {
        for (client, times) in [token, &session].into_iter().zip(&mut times) {
            let begin = Instant::now();
            client.get("/api/v1/claims")?.expect_status(200)?;
            times.push(begin.elapsed());
        }
    }

    let [token, session] =
        times.map(|mut times| milliseconds(*times.select_nth_unstable(REQUESTS / 2).1));
    Ok(vec![(Figure::SessionRatio, session / token)])
}
