//! Repeated polls of a CAP feed, which stands for every index that links to its documents.
//!
//! The feed follows RFC 4287, sections 2 (`xml:base`) and 4.1.3.2 (`content src`), and RFC 5005, section 3 (pages).

use super::*;
use crate::poll::rereading::DOCUMENTS_MIN;

/// A feed, its server, and the state of the node that polls it.
struct PolledFeed {
    server: Server,
    poller: Poller,
}

pub(super) fn message(number: usize, title: &str) -> String {
    format!(
        "<alert xmlns='urn:oasis:names:tc:emergency:cap:1.2'><identifier>{number}</identifier><sender>desk</sender>\
         <sent>2027-01-01T00:00:00Z</sent><status>Actual</status><msgType>Alert</msgType><scope>Public</scope>\
         <info><event>Flood</event><headline>{title}</headline><severity>Minor</severity></info></alert>"
    )
}

#[derive(Clone, Copy, Debug)]
enum Entries {
    Linked,
    Embedded,
}

impl PolledFeed {
    async fn start() -> PolledFeed {
        let server = Server::files().await;
        let poller = Poller::new("cap", &format!("{}/page0", server.url));
        PolledFeed { server, poller }
    }

    fn put(&self, path: &str, body: &str) {
        self.server.put(path, body);
    }

    /// Serves `count` messages, newest first, with `page_size` on each page. The last page links to one that is missing.
    fn publish(&self, count: usize, page_size: usize, kind: Entries) {
        let numbers = Vec::from_iter((0..count).rev());
        for (page, numbers) in numbers.chunks(page_size).enumerate() {
            let mut entries = String::new();
            for number in numbers {
                let message = message(*number, &number.to_string());
                self.put(&format!("/{number}.xml"), &message);
                entries += &match kind {
                    Entries::Linked => format!("<entry><link href='{number}.xml'/></entry>"),
                    Entries::Embedded => format!("<entry><content>{message}</content></entry>"),
                };
            }

            let next = page + 1;
            let feed = format!("<feed><link rel='next' href='page{next}'/>{entries}</feed>");
            self.put(&format!("/page{page}"), &feed);
        }
    }

    /// Returns the titles that a poll at `hour` delivers, and whether it succeeds.
    async fn poll(&mut self, hour: u64) -> (BTreeSet<String>, bool) {
        let mut received = Received::default();
        let result = self.poller.poll_at(hour, &mut received).await;
        (received.titles(), result.is_ok())
    }

    fn take_statuses(&self, text: &str) -> Vec<u16> {
        self.server.take_statuses(text)
    }
}

#[tokio::test]
async fn correction_without_a_new_date_is_read_within_a_week() {
    let mut feed = PolledFeed::start().await;
    feed.publish(40, 40, Entries::Linked);
    assert_eq!(feed.poll(0).await, (titles(0..40), true));
    feed.put("/7.xml", &message(7, "Corrected"));
    feed.take_statuses("");

    let mut delivered = Vec::new();
    let mut statuses = Vec::new();
    for hour in 1..=6 * 24 {
        delivered.extend(feed.poll(hour).await.0);

        let share = feed.take_statuses(".xml");
        assert!(share.len() <= 10, "{share:?}");
        statuses.extend(share);
    }

    statuses.sort_unstable();
    assert_eq!(delivered, ["Corrected"]);
    assert_eq!(statuses, [vec![200], vec![304; 39]].concat());
}

#[tokio::test]
async fn documents_that_are_due_after_an_outage_are_spread_over_several_polls() {
    let count = 2 * DOCUMENTS_MIN + 10;
    let mut feed = PolledFeed::start().await;
    feed.publish(count, count, Entries::Linked);
    feed.poll(0).await;
    for number in 0..count {
        feed.put(
            &format!("/{number}.xml"),
            &message(number, &format!("New {number}")),
        );
    }

    let mut counts = Vec::new();
    for hour in 0..3 {
        counts.push(feed.poll(30 * 24 + hour).await.0.len());
    }
    assert_eq!(counts, [DOCUMENTS_MIN, DOCUMENTS_MIN, 10]);
}

#[tokio::test]
async fn skipped_document_is_imported_once_it_is_served() {
    let mut feed = PolledFeed::start().await;
    feed.publish(1, 1, Entries::Linked);
    feed.put("/0.xml", "");
    for _ in 0..ATTEMPTS_MAX {
        feed.poll(0).await;
    }
    assert_eq!(feed.poll(7 * 24).await, (titles(0..0), true));

    feed.put("/0.xml", UNAVAILABLE);
    assert_eq!(feed.poll(14 * 24).await, (titles(0..0), false));

    feed.publish(1, 1, Entries::Linked);
    assert_eq!(feed.poll(14 * 24).await, (titles(0..1), true));
}

#[tokio::test]
async fn poll_follows_pages_until_it_reaches_what_it_has_imported() {
    for kind in [Entries::Linked, Entries::Embedded] {
        let mut feed = PolledFeed::start().await;
        feed.publish(6, 2, kind);
        assert_eq!(feed.poll(0).await, (titles(0..6), true), "{kind:?}");
        assert_eq!(feed.take_statuses("page"), [200, 200, 200, 404]);

        feed.publish(7, 2, kind);
        assert_eq!(feed.poll(0).await, (titles(6..7), true), "{kind:?}");
        assert_eq!(feed.take_statuses("page"), [200]);

        // The first page must not count as seen while an older one is missing.
        feed.publish(13, 2, kind);
        feed.put("/page1", UNAVAILABLE);
        assert_eq!(feed.poll(0).await, (titles(11..13), false), "{kind:?}");
        feed.take_statuses("");

        feed.publish(13, 2, kind);
        let (delivered, is_success) = feed.poll(0).await;
        assert!(
            is_success && delivered.is_superset(&titles(7..11)),
            "{delivered:?}"
        );
        assert_eq!(feed.take_statuses("page"), [200; 4]);
    }
}

#[tokio::test]
async fn rate_limit_only_delays_a_paged_feed() {
    for kind in [Entries::Linked, Entries::Embedded] {
        for refusal in refusals() {
            let mut feed = PolledFeed::start().await;
            feed.publish(12, 2, kind);

            // Further warnings are published during the first pause, and move the others to later pages.
            let mut first = Received::default();
            feed.server.admit(3, &refusal);
            feed.poller.poll_at(0, &mut first).await.unwrap_err();
            feed.publish(15, 2, kind);

            let rest = feed.poller.catch_up(&feed.server, 3, &refusal).await;
            assert_eq!(&first.titles() | &rest.titles(), titles(0..15), "{kind:?}");
        }
    }
}

#[tokio::test]
async fn page_that_is_always_refused_does_not_hold_back_new_warnings() {
    let mut feed = PolledFeed::start().await;
    feed.publish(4, 2, Entries::Linked);
    feed.put("/page1", THROTTLED);
    feed.poll(0).await;

    feed.publish(5, 2, Entries::Linked);
    feed.put("/page1", THROTTLED);
    assert_eq!(feed.poll(0).await, (titles(2..5), false));
}

#[tokio::test]
async fn rate_limit_ends_the_downloads_of_a_poll() {
    let mut feed = PolledFeed::start().await;
    feed.publish(20, 20, Entries::Linked);
    feed.server.admit(5, &Reply::new(429, ""));

    assert!(feed.poller.fail().await.has_progressed);
    assert_eq!(feed.take_statuses(".xml"), [200, 200, 200, 429, 429]);
}

/// Returns the message `number`, which updates the message `earlier`.
fn update(number: usize, earlier: usize) -> String {
    let references = format!("<references>desk,{earlier},2026-12-31T00:00:00Z</references><info>");
    message(number, &number.to_string())
        .replace(">Alert<", ">Update<")
        .replace("<info>", &references)
}

#[tokio::test]
async fn new_warning_overtakes_a_backlog_unless_it_continues_an_earlier_message() {
    for refusal in refusals() {
        let mut feed = PolledFeed::start().await;
        feed.publish(20, 30, Entries::Linked);
        feed.server.admit(5, &refusal);
        assert_eq!(feed.poll(0).await, (titles(0..3), false));
        assert!(feed.poller.is_interrupted());

        feed.publish(24, 30, Entries::Linked);
        for (number, earlier) in [(21, 20), (22, 19), (23, 22)] {
            feed.put(&format!("/{number}.xml"), &update(number, earlier));
        }
        feed.server.admit(5, &refusal);
        assert_eq!(feed.poll(0).await, (titles(20..22), false));

        // Those that had to wait are not downloaded again.
        feed.put("/22.xml", UNAVAILABLE);
        let rest = feed.poller.catch_up(&feed.server, 100, &refusal).await;
        assert_eq!(rest.titles(), &titles(3..20) | &titles(22..24));
        assert!(!feed.poller.is_interrupted());
    }
}

#[tokio::test]
async fn warning_of_the_last_hour_overtakes_the_backlog_that_it_is_listed_with() {
    let mut feed = PolledFeed::start().await;
    feed.publish(10, 10, Entries::Linked);

    // The polls are made at 08:00.
    let entry = |number: usize| {
        let minute = 52 + number;
        let time = format!("2027-01-15T0{}:{:02}:00Z", 6 + minute / 60, minute % 60);
        format!("<entry><updated>{time}</updated><link href='{number}.xml'/></entry>")
    };
    let entries = String::from_iter((0..10).rev().map(entry));
    feed.put("/page0", &format!("<feed>{entries}</feed>"));

    for expected in [0..2, 8..10] {
        feed.server.admit(3, &refusals()[0]);
        assert_eq!(feed.poll(0).await, (titles(expected), false));
    }
}

#[tokio::test]
async fn new_messages_that_are_always_refused_do_not_hold_back_a_backlog() {
    let refusal = Reply::new(429, "");
    let mut feed = PolledFeed::start().await;
    feed.publish(10, 20, Entries::Linked);
    feed.server.admit(2, &refusal);
    feed.poll(0).await;

    feed.publish(12, 20, Entries::Linked);
    feed.put("/10.xml", THROTTLED);
    feed.put("/11.xml", THROTTLED);
    feed.server.admit(1_000, &refusal);
    for _ in 0..ATTEMPTS_MAX {
        feed.poll(0).await;
    }
    assert_eq!(feed.poll(0).await, (titles(0..10), false));
}

#[tokio::test]
async fn every_entry_yields_its_message_or_a_problem() {
    let mut feed = PolledFeed::start().await;
    let paths = [
        "/a/0.xml",
        "/a/1.xml",
        "/a/b/m.xml",
        "/a/c/d/m.xml",
        "/4.xml",
        "/a/5.xml",
    ];
    for (number, path) in paths.into_iter().enumerate() {
        feed.put(path, &message(number, &number.to_string()));
    }

    feed.put(
        "/page0",
        "<feed xml:base='a/'><link rel='next' href='page1'/>
           <entry><link href='web.html'/><content type='application/cap+xml' src='0.xml'/></entry>
           <entry><content src='1.xml'/></entry>
           <entry xml:base='b/'><link href='m.xml'/></entry>
           <entry xml:base='c/'><link xml:base='d/' href='m.xml'/></entry>
           <entry><link href='/4.xml'/><content type='text/html' src='web.html'/></entry>
           <entry><content type='text'>Flood</content></entry>
         </feed>",
    );
    feed.put(
        "/a/page1",
        "<feed><entry><link href='5.xml'/></entry><entry/></feed>",
    );

    let received = feed.poller.poll().await;
    assert_eq!(received.titles(), titles(0..6));

    let [first, _] = &received.problems[..] else {
        panic!("{received:?}");
    };
    assert!(
        first.contains("neither a CAP message nor a link to one (line 7"),
        "{first}"
    );
}
