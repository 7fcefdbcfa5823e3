//! The submissions of a source when another node of the site takes over its polls.

use serde_json::json;
use tokio::sync::watch;
use vatra_node::NodeHandle;
use vatra_protocol::WallMs;
use vatra_runtime::clock::wall;

use crate::advance;
use crate::federation::admin;
use crate::polled::{Site, document, event};
use crate::restrictions::serve_collection;
use crate::sources::alone_in_paused_time;
use crate::versions::message;

const SITE_SIZE: usize = 2;

/// Stops the polling node, and returns its sibling once that has taken over.
async fn fail_over(site: &mut Site) -> NodeHandle {
    let poller = site.node().sources().list().remove(0).polled_by.unwrap();
    let is_poller = |it: &usize| site.federation.node(*it).config().name == poller;
    let first = (0..SITE_SIZE).find(is_poller).unwrap();

    site.federation.stop(first).await;
    advance(20).await;
    site.federation.node(1 - first)
}

/// Starts the stopped node, which takes its source back. Returns it.
async fn fail_back(site: &mut Site) -> NodeHandle {
    site.federation.heal().await;
    advance(20).await;

    let poller = site.node().sources().list().remove(0).polled_by.unwrap();
    let mut nodes = site.federation.running_nodes().into_iter();
    nodes.find(|it| it.config().name == poller).unwrap()
}

/// Returns the titles of the submissions at `node`, in alphabetical order.
async fn waiting(node: &NodeHandle) -> Vec<String> {
    let submissions = node.inbox().submissions(&admin()).await.unwrap();
    let mut titles = Vec::from_iter(submissions.into_iter().map(|it| it.title));
    titles.sort();
    titles
}

#[test]
fn former_poller_discards_its_submissions_once_a_sibling_has_read_the_source() {
    let green = |number| event(number, 0, "tlp:green", &["a"]);

    alone_in_paused_time(async {
        let mut site = Site::start(SITE_SIZE, document([0, 1, 2].map(green))).await;
        let settings = json!({"review": true, "interval_seconds": 5});
        site.configure(None, settings).await;

        let sibling = fail_over(&mut site).await;
        site.body.send_replace(document([0, 1].map(green)));
        advance(10).await;
        assert_eq!(waiting(&sibling).await, ["Event 0", "Event 1"]);

        let poller = fail_back(&mut site).await;
        site.poll(document([event(0, 1, "tlp:red", &["a"]), green(1)]))
            .await;
        assert_eq!(waiting(&poller).await, ["Event 1"]);
        assert!(waiting(&sibling).await.is_empty());
    });
}

#[test]
fn sibling_reads_a_collection_again_from_its_oldest_waiting_submission() {
    let date = "2023-01-01T12:00:00.000Z";
    let object = json!({
        "type": "vulnerability", "spec_version": "2.1", "name": "Flaw", "created": date, "modified": date,
        "id": "vulnerability--00000000-0000-4000-8000-000000000001",
    });

    alone_in_paused_time(async {
        let (_objects, served) = watch::channel(vec![object]);
        let url = serve_collection(served).await;
        let mut site = Site::start(SITE_SIZE, String::new()).await;
        let settings = json!({
            "kind": "taxii", "format": null, "url": url, "unlabelled_tlp": "green", "review": true, "interval_seconds": 5,
        });
        site.configure(None, settings).await;

        let sibling = fail_over(&mut site).await;
        assert_eq!(waiting(&sibling).await, ["Flaw"]);

        let poller = fail_back(&mut site).await;
        assert_eq!(waiting(&poller).await, ["Flaw"]);
        assert!(waiting(&sibling).await.is_empty());
    });
}

#[test]
fn warning_that_has_left_its_feed_keeps_waiting_at_the_former_poller() {
    alone_in_paused_time(async {
        let start = WallMs(wall().0 - 600_000);
        let warning =
            |number, event| message(start, number, "Alert", "Leave.").replace("Flood", event);
        let mut site = Site::start(SITE_SIZE, warning(0, "Flood")).await;
        let settings = json!({"format": "cap", "review": true, "interval_seconds": 5});
        site.configure(None, settings).await;

        let sibling = fail_over(&mut site).await;
        for (number, event) in [(1, "Fire"), (2, "Storm")] {
            site.body.send_replace(warning(number, event));
            advance(10).await;
        }

        let poller = fail_back(&mut site).await;
        assert_eq!(waiting(&poller).await, ["Storm"]);
        assert_eq!(waiting(&sibling).await, ["Fire", "Flood"]);
    });
}
