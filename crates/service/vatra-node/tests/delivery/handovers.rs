//! The submissions of a source when another node of the site takes over its polls.

use serde_json::json;
use tokio::sync::watch;
use vatra_api_types::SubmissionId;
use vatra_node::NodeHandle;
use vatra_protocol::WallMs;
use vatra_runtime::clock::wall;

use crate::advance;
use crate::federation::admin;
use crate::polled::{Site, document, event, notices};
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

/// Returns the text of the only notice on the attention list of `node`.
async fn notice_text(node: &NodeHandle) -> String {
    let mut items = notices(node).await;
    assert_eq!(items.len(), 1, "{items:?}");
    items.remove(0).text.unwrap()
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
        assert!(notices(&poller).await.is_empty());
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
fn desk_is_told_where_warnings_wait_that_have_left_their_feed() {
    alone_in_paused_time(async {
        let start = WallMs(wall().0 - 600_000);
        let warning =
            |number, event| message(start, number, "Alert", "Leave.").replace("Flood", event);
        let mut site = Site::start(SITE_SIZE, warning(0, "Flood")).await;
        let settings = json!({"format": "cap", "review": true, "interval_seconds": 5});
        site.configure(None, settings.clone()).await;

        site.poll(warning(1, "Fire")).await;

        // The node that has the draft is down.
        let sibling = fail_over(&mut site).await;
        assert_eq!(waiting(&sibling).await, ["Fire"]);
        let while_down = notice_text(&sibling).await;

        site.body.send_replace(warning(2, "Storm"));
        advance(10).await;

        let poller = fail_back(&mut site).await;
        assert_eq!(waiting(&poller).await, ["Flood", "Storm"]);
        assert_eq!(waiting(&sibling).await, ["Fire"]);

        let names =
            |text: &str, node: &NodeHandle| text.contains(&format!("node {},", node.config().name));
        assert!(names(&while_down, &poller));
        assert!(names(&notice_text(&poller).await, &sibling));

        // Replacing the source must leave no second notice behind.
        site.configure(None, settings).await;
        advance(20).await;
        assert!(names(&notice_text(&poller).await, &sibling));

        let (inbox, caller) = (sibling.inbox(), admin());
        let id = SubmissionId(inbox.submissions(&caller).await.unwrap().remove(0).id);
        inbox.reject(&caller, &id, "Over").await.unwrap();
        advance(10).await;
        assert!(notices(&poller).await.is_empty());
    });
}
