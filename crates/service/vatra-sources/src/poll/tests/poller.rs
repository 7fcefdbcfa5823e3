//! The state of a node that polls one source, and what the source has delivered to it.

use super::*;

const HOUR_MS: u64 = 3_600_000;
/// Number of polls after which a rate-limited source is assumed to make no progress.
const WINDOWS_MAX: usize = 40;

pub(super) struct Poller {
    source: Source,
    cursor: Cursor,
    inventory: Inventory,
}

/// What one or more polls have delivered.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Received {
    /// The number of indicators of each alert, by its title.
    pub(super) alerts: BTreeMap<String, usize>,
    /// The reasons for which items and documents were rejected.
    pub(super) problems: Vec<String>,
    /// Number of alerts that would be cancelled because the source no longer lists them.
    pub(super) absent: usize,
}

impl Received {
    pub(super) fn titles(&self) -> BTreeSet<String> {
        self.alerts.keys().cloned().collect()
    }
}

impl Consumer for Received {
    async fn apply(&mut self, document: Document) -> Result<(), PollError> {
        for item in document.items {
            match item.result {
                Ok(ImportedItem::Alert(draft)) => {
                    self.alerts.insert(draft.title, draft.indicators.len());
                }
                Ok(_) => {}
                Err(problem) => self.problems.push(problem.with_advice()),
            }
        }
        Ok(())
    }

    async fn reconcile(&mut self, absence: Absence) -> Result<(), PollError> {
        if !absence.is_rolling {
            self.absent += absence.absent.len();
        }
        Ok(())
    }

    fn skip(&mut self, name: &str, reason: &str) {
        self.problems.push(format!("{name}: {reason}"));
    }

    async fn checkpoint(&mut self, _: &Cursor, _: &Inventory) {}
}

impl Poller {
    pub(super) fn new(kind: &str, url: &str) -> Poller {
        let secret = (kind == "misp").then_some("key");
        let config = json!({"kind": kind, "url": url, "tlp": "green", "unlabelled_tlp": "clear", "secret": secret});
        Poller {
            source: Source::new("feed", serde_json::from_value(config).unwrap(), None).unwrap(),
            cursor: Cursor::default(),
            inventory: Inventory::default(),
        }
    }

    pub(super) async fn poll_at(
        &mut self,
        hour: u64,
        received: &mut Received,
    ) -> Result<(), PollError> {
        let now = WallMs(1_800_000_000_000 + hour * HOUR_MS);
        self.source
            .poll(&mut self.cursor, &mut self.inventory, received, now)
            .await
    }

    pub(super) fn is_interrupted(&self) -> bool {
        self.source.is_interrupted()
    }

    /// Returns what a poll that must succeed delivers.
    pub(super) async fn poll(&mut self) -> Received {
        let mut received = Received::default();
        self.poll_at(0, &mut received).await.unwrap();
        received
    }

    /// Returns the error of a poll that must fail.
    pub(super) async fn fail(&mut self) -> PollError {
        self.poll_at(0, &mut Received::default()).await.unwrap_err()
    }

    /// Polls until one poll succeeds, while `server` admits `quota` requests of each.
    pub(super) async fn catch_up(
        &mut self,
        server: &Server,
        quota: usize,
        refusal: &Reply,
    ) -> Received {
        let mut received = Received::default();
        for _ in 0..WINDOWS_MAX {
            server.admit(quota, refusal);
            match self.poll_at(0, &mut received).await {
                Ok(()) => return received,
                Err(error) => assert!(error.is_rate_limit(), "{error}"),
            }
        }
        panic!("the source does not catch up with {quota} requests in each poll: {received:?}");
    }
}

pub(super) fn titles(numbers: Range<usize>) -> BTreeSet<String> {
    numbers.map(|number| number.to_string()).collect()
}

/// Returns the responses of a rate limit that does and does not say when it ends.
pub(super) fn refusals() -> [Reply; 3] {
    let refusal = Reply::new(429, "");
    let forbidden = Reply::new(403, "").with("retry-after", "600");
    [
        refusal.clone().with("retry-after", "600"),
        refusal,
        forbidden,
    ]
}
