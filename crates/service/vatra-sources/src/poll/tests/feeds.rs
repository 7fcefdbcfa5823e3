//! Repeated polls of a CAP feed, which stands for every index that links to its documents.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Mutex;

use super::*;
use crate::poll::rereading::DOCUMENTS_MIN;

const HOUR_MS: u64 = 3_600_000;
/// A body for which the server responds with 503.
const UNAVAILABLE: &str = "unavailable";

#[derive(Default)]
struct Files {
    by_path: BTreeMap<String, String>,
    /// The status and the path of each request.
    log: Vec<(u16, String)>,
}

/// A feed, its server, and the state of the node that polls it.
struct PolledFeed {
    files: Arc<Mutex<Files>>,
    source: Source,
    cursor: Cursor,
    inventory: Inventory,
}

/// A consumer that keeps the titles of the warnings in one poll.
#[derive(Default)]
struct Titles(BTreeSet<String>);

impl Consumer for Titles {
    async fn apply(&mut self, document: Document) -> Result<(), PollError> {
        for item in document.items {
            if let Ok(ImportedItem::Alert(draft)) = item.result {
                self.0.insert(draft.title);
            }
        }
        Ok(())
    }

    async fn reconcile(&mut self, _: Absence) -> Result<(), PollError> {
        Ok(())
    }

    fn skip(&mut self, _: &str, _: &str) {}

    async fn checkpoint(&mut self, _: &Cursor, _: &Inventory) {}
}

async fn serve(listener: TcpListener, files: Arc<Mutex<Files>>) {
    while let Ok((stream, _)) = listener.accept().await {
        let mut stream = BufReader::new(stream);
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            assert_ne!(stream.read_line(&mut head).await.unwrap(), 0);
        }

        let path = head.split(' ').nth(1).unwrap().to_owned();
        let body = files
            .lock()
            .unwrap()
            .by_path
            .get(&path)
            .cloned()
            .unwrap_or_default();
        let etag = format!("\"{}\"", fingerprint(&body));
        let (status, body) = match body.as_str() {
            "" => (404, ""),
            UNAVAILABLE => (503, ""),
            _ if head.contains(&etag) => (304, ""),
            body => (200, body),
        };
        files.lock().unwrap().log.push((status, path));

        let length = body.len();
        let response = format!(
            "HTTP/1.1 {status} -\r\nconnection: close\r\netag: {etag}\r\ncontent-length: {length}\r\n\r\n{body}"
        );
        stream.write_all(response.as_bytes()).await.unwrap();
    }
}

fn message(number: usize, title: &str) -> String {
    format!(
        "<alert xmlns='urn:oasis:names:tc:emergency:cap:1.2'><identifier>{number}</identifier><sender>desk</sender>\
         <sent>2027-01-01T00:00:00Z</sent><status>Actual</status><msgType>Alert</msgType><scope>Public</scope>\
         <info><event>Flood</event><headline>{title}</headline><severity>Minor</severity></info></alert>"
    )
}

fn titles(numbers: Range<usize>) -> BTreeSet<String> {
    numbers.map(|number| number.to_string()).collect()
}

#[derive(Clone, Copy, Debug)]
enum Entries {
    Linked,
    Embedded,
}

impl PolledFeed {
    async fn start() -> PolledFeed {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/page0", listener.local_addr().unwrap());
        let files = Arc::<Mutex<Files>>::default();
        tokio::spawn(serve(listener, files.clone()));

        let config = serde_json::from_value(json!({"kind": "cap", "url": url, "tlp": "green"}));
        PolledFeed {
            files,
            source: Source::new("feed", config.unwrap(), None).unwrap(),
            cursor: Cursor::default(),
            inventory: Inventory::default(),
        }
    }

    fn put(&self, path: &str, body: &str) {
        let mut files = self.files.lock().unwrap();
        files.by_path.insert(path.to_owned(), body.to_owned());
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
        let now = WallMs(1_800_000_000_000 + hour * HOUR_MS);
        let mut titles = Titles::default();
        let poll = self
            .source
            .poll(&mut self.cursor, &mut self.inventory, &mut titles, now);
        let is_success = poll.await.is_ok();
        (titles.0, is_success)
    }

    /// Removes the requests so far, and returns the status of those whose path contains `text`.
    fn take_statuses(&self, text: &str) -> Vec<u16> {
        let log = std::mem::take(&mut self.files.lock().unwrap().log);
        let selected = log.into_iter().filter(|(_, path)| path.contains(text));
        selected.map(|(status, _)| status).collect()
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
