//! An announced absence wakes nobody. A real alert, an urgent alert that is not delivered and an overrun still do.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde_json::json;
use vatra_api_types::{
    ClearBody, FindingCode, MaintenanceRequest, MaintenanceScope, MaintenanceStarted, OutageCause,
    Status,
};
use vatra_protocol::WallMs;
use vatra_runtime::clock::wall;

use crate::federation::{Federation, admin, publish};
use crate::receivers::{Behaviour, Kind, Receiver};
use crate::{advance, in_paused_time, seeds};

/// Time without any other member after which a desk is paged.
const ISOLATED_AFTER_MS: u64 = 30_000;
/// Time that the health check and the pager may need together.
const REACTION_MS: u64 = 4_000;
/// The kinds of item that can ask for a call.
const CALLS: [&str; 2] = ["isolated", "undelivered"];

/// The site of UA with its pager.
struct Site {
    federation: Federation,
    pager: Receiver,
}

impl Site {
    async fn start(federation: Federation) -> Site {
        let pager = Receiver::start(Kind::Webhook, Behaviour::PROMPT).await;
        let mut sink = pager.config();
        sink["attention"] = json!({"escalate_seconds": 86_400});
        federation
            .subscribe(Kind::Webhook.name(), json!({"sink": sink}))
            .await;

        // A node reports no absence in its first 15 seconds.
        advance(11).await;
        Site { federation, pager }
    }

    async fn announce(
        &self,
        node: usize,
        scope: MaintenanceScope,
        seconds: u64,
    ) -> MaintenanceStarted {
        let request = MaintenanceRequest {
            scope,
            seconds,
            reason: "Switch swap".to_owned(),
        };
        let node = self.federation.node(node);
        let started = node.admin().start_maintenance(&admin(), request).await;

        advance(2).await;
        started.unwrap()
    }

    async fn status(&self, node: usize) -> Status {
        let node = self.federation.node(node);
        node.admin().status(&admin()).await.unwrap()
    }

    async fn issues(&self, node: usize) -> Vec<FindingCode> {
        let issues = self.status(node).await.issues.into_iter();
        issues.map(|issue| issue.code).collect()
    }

    /// Publishes an extreme alert at `node`, and returns the time.
    async fn publish(&self, node: usize) -> WallMs {
        let at = wall();
        let fields = json!({"severity": "extreme"});
        publish(&self.federation.node(node), 1, fields).await;
        at
    }

    /// Returns the time of the first urgent page about an item of one of these `kinds`.
    fn first_page(&self, kinds: &[&str]) -> Option<WallMs> {
        let state = self.pager.state();
        let mut urgent = state.messages.iter().filter(|it| it.data["urgent"] == true);
        let page = urgent.find(|it| kinds.iter().any(|kind| it.data["item"]["kind"] == *kind));
        page.map(|it| it.at)
    }

    /// Checks that the first page of these `kinds` came promptly after `due`, and not before it.
    #[track_caller]
    fn assert_paged(&self, kinds: &[&str], due: WallMs) {
        let paged = self.first_page(kinds);
        let in_time = due..=due.plus(REACTION_MS);
        assert!(
            paged.is_some_and(|at| in_time.contains(&at)),
            "{kinds:?} was due at {due}, and paged at {:?}",
            paged.map(|at| at.to_string())
        );
    }
}

async fn advance_to(time: WallMs) {
    advance(time.0.saturating_sub(wall().0).div_ceil(1000)).await;
}

#[test]
fn announced_absence_pages_only_when_it_overruns() {
    in_paused_time(async {
        let mut site = Site::start(Federation::with_site_of(1).await).await;
        let end = site
            .announce(1, MaintenanceScope::Node, 90)
            .await
            .window
            .until;

        site.federation.stop(1).await;
        advance(35).await;
        assert_eq!(site.issues(0).await, []);

        // The window was saved at once, and not only at the shutdown.
        let saved = site.federation.node(0).config().dir.join("desk.json");
        assert!(
            std::fs::read_to_string(saved)
                .unwrap()
                .contains("announced_until")
        );
        site.federation.stop(0).await;
        site.federation.start(0).await;
        advance(35).await;

        let status = site.status(0).await;
        assert!(status.healthy, "{:?}", status.issues);
        assert_eq!(status.members[0].excused_until, Some(end));
        assert_eq!(status.maintenance[0].reason, None);
        assert!(site.federation.node(0).admin().readiness().is_isolated);

        advance_to(end.plus(2_000)).await;
        assert_eq!(site.issues(0).await, [FindingCode::MemberUnreachable]);

        advance(33).await;
        site.assert_paged(&CALLS, end.plus(ISOLATED_AFTER_MS));
        assert!(site.issues(0).await.contains(&FindingCode::Isolated));
    });
}

#[test]
fn undelivered_alert_pages_as_quickly_as_without_a_window() {
    // The call has its own item at first, and is part of the item about the isolation later.
    for absent_seconds in [5, 35] {
        let [without, within] = [false, true].map(|is_announced| {
            in_paused_time(async {
                let mut site = Site::start(Federation::with_site_of(1).await).await;
                if is_announced {
                    site.announce(1, MaintenanceScope::Node, 600).await;
                }

                site.federation.stop(1).await;
                advance(absent_seconds).await;
                if !is_announced && absent_seconds > 30 {
                    clear_isolation(&site).await;
                }

                let published_at = site.publish(0).await;
                advance(5).await;
                site.assert_paged(&CALLS, published_at);
                site.first_page(&CALLS).unwrap().0 - published_at.0
            })
        });

        // The pager reads the list once a second.
        assert!(within <= without + 1_000, "{within} ms, not {without}");
    }
}

/// Clears the item about the isolation, and forgets the pages so far.
async fn clear_isolation(site: &Site) {
    let body = ClearBody {
        keys: vec!["isolated=".to_owned()],
        seen: None,
    };
    let node = site.federation.node(0);
    node.desk().clear_site_items(&admin(), body).await.unwrap();

    advance(3).await;
    site.pager.state().messages.clear();
}

#[test]
fn clearing_before_a_window_ends_does_not_cover_the_overrun() {
    in_paused_time(async {
        let mut site = Site::start(Federation::with_site_of(1).await).await;
        let end = site
            .announce(1, MaintenanceScope::Node, 45)
            .await
            .window
            .until;

        site.federation.stop(1).await;
        advance(35).await;
        clear_isolation(&site).await;

        advance_to(end.plus(ISOLATED_AFTER_MS + REACTION_MS)).await;
        site.assert_paged(&CALLS, end.plus(ISOLATED_AFTER_MS));
    });
}

#[test]
fn lost_uplink_pages_although_one_member_is_excused() {
    in_paused_time(async {
        let federation = Federation::with_nodes(&["UA", "LT", "PL", "EE"], 1, 4).await;
        let mut site = Site::start(federation).await;
        site.announce(1, MaintenanceScope::Site, 600).await;
        site.federation.stop(1).await;
        advance(3).await;
        assert_eq!(site.issues(0).await, []);

        let cut_at = wall();
        site.federation.partition(&[0]);
        advance(35).await;
        site.assert_paged(&CALLS, cut_at.plus(ISOLATED_AFTER_MS));
    });
}

#[test]
fn node_in_maintenance_hands_its_pager_to_a_sibling() {
    in_paused_time(async {
        let mut site = Site::start(Federation::with_site_of(3).await).await;
        let deliverer = site.federation.deliverer(Kind::Webhook).unwrap();
        let issues_before = site.issues(0).await;

        let started = site.announce(deliverer, MaintenanceScope::Node, 600).await;
        let successor = site.federation.deliverer(Kind::Webhook).unwrap();
        let name = site.federation.node(successor).identity().node;
        assert_ne!(successor, deliverer);
        assert_eq!(json!(started.handed_over), json!({name: ["webhook"]}));

        site.federation.isolate(deliverer);
        advance(40).await;
        assert_eq!(site.first_page(&CALLS), None);
        for node in 0..3 {
            assert_eq!(site.issues(node).await, issues_before, "node {node}");
        }

        let published_at = site.publish(3).await;
        advance(5).await;
        site.assert_paged(&["new"], published_at);
    });
}

#[test]
fn sibling_in_maintenance_is_no_successor() {
    in_paused_time(async {
        let site = Site::start(Federation::with_site_of(2).await).await;
        let first = site.federation.deliverer(Kind::Webhook).unwrap();
        let started = site.announce(first, MaintenanceScope::Node, 600).await;
        assert!(started.kept.is_empty(), "{started:?}");

        // Whichever of them has the pager now, one of these delivers nothing.
        for node in [1 - first, first, 1 - first] {
            let started = site.announce(node, MaintenanceScope::Node, 600).await;
            assert!(started.handed_over.is_empty(), "{started:?}");
            assert_eq!(started.kept, ["webhook"]);
        }
    });
}

#[test]
fn report_shows_the_window_and_the_overrun_of_a_stopped_node() {
    const LT: usize = 2;

    in_paused_time(async {
        let mut site = Site::start(Federation::with_site_of(2).await).await;
        let since = wall();
        let lt_end = site
            .announce(LT, MaintenanceScope::Node, 20)
            .await
            .window
            .until;
        site.announce(0, MaintenanceScope::Site, 600).await;

        let stopped_at = wall();
        site.federation.stop(1).await;
        site.federation.stop(LT).await;
        advance(12).await;
        let site_end = wall();
        assert!(site.federation.node(0).admin().end_maintenance().unwrap());

        advance(24).await;
        let started_at = wall();
        site.federation.heal().await;
        advance(5).await;

        let sibling = site.federation.node(1).identity().node;
        for (node, name, end, cause) in [
            (0, "LT", lt_end, OutageCause::NoContact),
            (0, &*sibling, site_end, OutageCause::Stopped),
            (LT, "", lt_end, OutageCause::Stopped),
        ] {
            let node = site.federation.node(node);
            let report = node.outages().report(&admin(), Some(since), None).await;
            let report = report.unwrap();

            let name = if name.is_empty() { &*report.site } else { name };
            let outages = Vec::from_iter(report.outages.iter().filter(|it| it.name == name));
            let causes = Vec::from_iter(outages.iter().map(|it| (it.cause, it.planned)));
            assert_eq!(
                causes,
                [(OutageCause::Maintenance, true), (cause, false)],
                "{report:?}"
            );

            let times = [outages[0].from, outages[1].from, outages[1].until];
            for (time, expected) in times.into_iter().zip([stopped_at, end, started_at]) {
                assert!(time.0.abs_diff(expected.0) <= REACTION_MS, "{outages:?}");
            }
        }
    });
}

#[test]
fn last_node_keeps_paging_in_its_window_and_its_end_reaches_others() {
    in_paused_time(async {
        let mut site = Site::start(Federation::with_site_of(1).await).await;
        let started = site.announce(0, MaintenanceScope::Node, 600).await;
        assert_eq!(started.kept, ["webhook"]);

        site.federation.stop(0).await;
        site.federation.start(0).await;
        advance(12).await;
        for node in [0, 1] {
            assert_eq!(site.status(node).await.maintenance.len(), 1, "node {node}");
        }

        let published_at = site.publish(1).await;
        advance(5).await;
        site.assert_paged(&["new"], published_at);

        assert!(site.federation.node(0).admin().end_maintenance().unwrap());
        advance(2).await;
        site.federation.stop(0).await;
        advance(2).await;
        assert_eq!(site.issues(1).await, [FindingCode::MemberUnreachable]);
    });
}

#[test]
#[ignore = "slow"]
fn random_windows_silence_only_the_announced_absence() {
    for seed in seeds(0..4) {
        println!("seed {seed}");
        in_paused_time(play(&mut StdRng::seed_from_u64(seed)));
    }
}

/// Plays an absence of LT or a cut of UA's uplink, under random windows, and checks who is paged when.
async fn play(random: &mut StdRng) {
    const LT: usize = 2;
    let mut site = Site::start(Federation::with_site_of(2).await).await;

    let announcers = [
        (LT, MaintenanceScope::Node),
        (LT, MaintenanceScope::Site),
        (0, MaintenanceScope::Site),
    ];
    let &(announcer, scope) = announcers.choose(random).unwrap();
    let seconds = random.random_range(20..50);
    let end = site.announce(announcer, scope, seconds).await.window.until;

    // The pager may change its node at the start and at the end of this window.
    if random.random_bool(0.5) {
        let seconds = random.random_range(1..90);
        site.announce(1, MaintenanceScope::Node, seconds).await;
    }

    let real_alert_at = site.publish(LT).await;
    advance(5).await;
    site.assert_paged(&["new"], real_alert_at);

    if random.random_bool(0.5) {
        site.federation.stop(LT).await;
    } else {
        site.federation.partition(&[0, 1]);
    }

    // Exactly one of these ends the silence: an urgent alert of ours, the overrun, or LT's return.
    let overrun_at = end.plus(ISOLATED_AFTER_MS);
    let quiet_seconds = (overrun_at.0 - wall().0) / 1000;
    match random.random_range(0..3) {
        0 => {
            advance(random.random_range(1..quiet_seconds - 5)).await;
            let published_at = site.publish(random.random_range(0..2)).await;
            advance(5).await;
            site.assert_paged(&CALLS, published_at);
        }
        1 => {
            advance_to(overrun_at.plus(REACTION_MS)).await;
            site.assert_paged(&CALLS, overrun_at);
        }
        _ => {
            advance(random.random_range(1..quiet_seconds - 3)).await;
            site.federation.heal().await;
            advance_to(overrun_at.plus(REACTION_MS)).await;
            assert_eq!(site.first_page(&CALLS), None);
        }
    }
}
