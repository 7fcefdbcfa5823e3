//! Repeated polls of a list, against a server on a local socket.

mod feeds;

use serde_json::json;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;
use tokio::sync::watch;

use super::*;

/// A list, its server, and the state of the node that polls it.
struct PolledList {
    body: watch::Sender<&'static str>,
    source: Source,
    inventory: Inventory,
}

/// A consumer that keeps the document of one poll.
struct Delivered(Option<Document>);

impl Consumer for Delivered {
    async fn apply(&mut self, document: Document) -> Result<(), PollError> {
        self.0 = Some(document);
        Ok(())
    }

    async fn reconcile(&mut self, absence: Absence) -> Result<(), PollError> {
        assert!(absence.absent.is_empty(), "an alert would be cancelled");
        Ok(())
    }

    fn skip(&mut self, name: &str, reason: &str) {
        panic!("{name} was skipped: {reason}");
    }

    async fn checkpoint(&mut self, _: &Cursor, _: &Inventory) {}
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Server {
    /// Responds with 304 if the client has the current version.
    Conditional,
    Unconditional,
}

impl Server {
    async fn serve(self, listener: TcpListener, body: watch::Receiver<&'static str>) {
        while let Ok((stream, _)) = listener.accept().await {
            let mut stream = BufReader::new(stream);
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") {
                assert_ne!(stream.read_line(&mut head).await.unwrap(), 0);
            }

            // Squid 5.7 otherwise answers from its cache for a fifth of the time since the file last changed.
            assert!(head.contains("cache-control: max-age=0\r\n"), "{head}");

            let body = *body.borrow();
            let etag = format!("\"{}\"", fingerprint(body));
            let headers = format!(
                "connection: close\r\netag: {etag}\r\ncontent-length: {}",
                body.len()
            );
            let response = if self == Server::Conditional && head.contains(&etag) {
                format!("HTTP/1.1 304 Not Modified\r\n{headers}\r\n\r\n")
            } else {
                format!("HTTP/1.1 200 OK\r\n{headers}\r\n\r\n{body}")
            };
            stream.write_all(response.as_bytes()).await.unwrap();
        }
    }
}

impl PolledList {
    async fn start(server: Server) -> PolledList {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/list", listener.local_addr().unwrap());
        let body = watch::Sender::new("a.example\n");
        tokio::spawn(server.serve(listener, body.subscribe()));

        let config = json!({"kind": "document", "format": "list", "url": url, "tlp": "green", "unlabelled_tlp": "clear"});
        let config = serde_json::from_value(config).unwrap();
        PolledList {
            body,
            source: Source::new("feed", config, None).unwrap(),
            inventory: Inventory::default(),
        }
    }

    /// Returns the document that a poll on `day` delivers.
    async fn poll(&mut self, day: u64) -> Option<Document> {
        let now = WallMs(1_800_000_000_000 + day * 86_400_000);
        let mut cursor = Cursor::default();
        let mut delivered = Delivered(None);

        self.source
            .poll(&mut cursor, &mut self.inventory, &mut delivered, now)
            .await
            .unwrap();
        delivered.0
    }
}

#[tokio::test]
async fn unchanged_list_is_delivered_once_a_week() {
    for server in [Server::Conditional, Server::Unconditional] {
        let mut list = PolledList::start(server).await;

        let mut days = Vec::new();
        for day in 0..=15 {
            if let Some(document) = list.poll(day).await {
                assert_eq!(document.items.len(), 1);
                assert_eq!(document.is_repeat, day > 0);
                days.push(day);
            }
        }
        assert_eq!(days, [0, 7, 14], "{server:?}");
    }
}

#[tokio::test]
async fn clock_that_was_ahead_does_not_postpone_a_refresh() {
    let mut list = PolledList::start(Server::Conditional).await;
    list.poll(365).await.unwrap();

    assert!(list.poll(7).await.is_some());
}

#[tokio::test]
async fn changed_list_is_delivered_at_once_with_every_shard_that_it_has_had() {
    let mut list = PolledList::start(Server::Conditional).await;
    let first = list.poll(0).await.unwrap().items.remove(0).external_id;
    let second = format!("{first}#2");

    // The list was once divided, when it had another URL.
    let recovered = RecoveredItem {
        item: fingerprint(&second),
        mark: Mark {
            scope: 0,
            link: INLINE,
            version: 0,
        },
        is_list: true,
    };
    list.source.recover(&mut list.inventory, recovered);

    for body in ["b.example\n", "b.example\nc.example\n"] {
        list.body.send_replace(body);
        let document = list.poll(1).await.unwrap();
        assert!(!document.is_repeat);

        // A value that moves must reach its new shard before it leaves the old one.
        let shards = Vec::from_iter(document.items.iter().map(|it| &it.external_id));
        assert_eq!(shards, [&second, &first]);
    }
}

/// The rebuilt inventory makes the next poll repair the indicators that this version has left wrong.
#[test]
fn inventory_of_version_0_1_0_is_not_reused() {
    let mut saved = json!({"validators": {}, "documents": {}, "departed": []});
    assert!(serde_json::from_value::<Inventory>(saved.clone()).is_err());

    saved["refreshed_at"] = json!(WallMs(0));
    assert!(serde_json::from_value::<Inventory>(saved).is_ok());
}
