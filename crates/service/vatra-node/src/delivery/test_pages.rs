//! Test pages. The running pager sends them, so that they share the node, the settings and the connection of real pages.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};
use vatra_api_types::{ServiceError, ServiceErrorKind, TestPage};
use vatra_runtime::caller::Caller;
use vatra_site::{Deliverer, SinkTestError, Site};

use super::Connectors;
use crate::sink_trust::approval;

/// Time for which a test waits for a pager that is starting, or moving to another node.
const START_TIMEOUT: Duration = Duration::from_secs(8);
/// Delay between attempts to reach it.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Time from the start of a failed test until it stops waiting for a sibling's result. The CLI waits for 30 seconds.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(25);

/// A request for a test page through the pager `name`.
pub(super) struct TestRequest<'a> {
    pub(super) site: &'a Site,
    pub(super) connectors: &'a Connectors,
    pub(super) caller: &'a Caller,
    pub(super) name: &'a str,
}

impl TestRequest<'_> {
    /// See [`Subscriptions::test_page`](super::Subscriptions::test_page).
    pub(super) async fn send(&self) -> Result<Vec<TestPage>, ServiceError> {
        let deadline = Instant::now() + FAILOVER_TIMEOUT;
        let mut pages = self.send_at_deliverer().await?;

        let TestRequest { site, name, .. } = *self;
        let has_failed = pages.iter().all(|page| page.error.is_some());
        if !has_failed || !site.has_siblings() {
            return Ok(pages);
        }

        // The failure makes the node hand over, as that of a real page does. The operator must learn both results.
        let failed = site.deliverer(name);
        let after_failover = async {
            while [failed, Deliverer::Undecided].contains(&site.deliverer(name)) {
                sleep(RETRY_DELAY).await;
            }
            self.send_at_deliverer().await
        };

        if let Ok(Ok(repeated)) = timeout_at(deadline, after_failover).await {
            for error in pages.iter_mut().filter_map(|page| page.error.as_mut()) {
                error.push_str("; another node then took over");
            }
            pages.extend(repeated);
        }
        Ok(pages)
    }

    async fn send_at_deliverer(&self) -> Result<Vec<TestPage>, ServiceError> {
        let name = self.name;
        let deadline = Instant::now() + START_TIMEOUT;
        let result = loop {
            let proof = self.proof()?;
            match self.site.test_sink(name, proof).await {
                Err(SinkTestError::Declined) if Instant::now() < deadline => {
                    sleep(RETRY_DELAY).await;
                }
                result => break result,
            }
        };

        match result {
            Ok(pages) => serde_json::from_str(&pages).map_err(|_| {
                let detail = format!("the node that delivers {name} sent an unreadable result");
                ServiceError::new(ServiceErrorKind::Conflict, detail)
                    .with_remedy("run the test on that node, which `vatra sink list` shows")
            }),
            Err(SinkTestError::Declined) => Err(not_paging_error(name)),
            Err(SinkTestError::NoResponse) => {
                let detail = format!("the test pages of {name} were not accepted in time");
                Err(
                    ServiceError::new(ServiceErrorKind::Conflict, detail).with_remedy(
                        "check that the gateway responds to the node that `vatra sink list` shows",
                    ),
                )
            }
        }
    }

    /// Checks that the caller may test the sink, and returns the proof that the delivering node requires.
    fn proof(&self) -> Result<[u8; 32], ServiceError> {
        let TestRequest { caller, name, .. } = *self;
        let known = self.connectors.find(name)?;
        self.connectors.check_may_change(caller, name, &known)?;

        let inspection = self.connectors.inspect(name, &known);
        let Some(opened) = &inspection.opened else {
            return Err(not_paging_error(name));
        };

        let is_pager = opened.config().is_some_and(|it| it.attention.is_some());
        if !is_pager {
            return Err(not_paging_error(name));
        }

        // After a key rotation, a sibling may deliver a newer version of a sink that looks revoked here.
        let deliverer = self.site.deliverer(name);
        let runs_elsewhere = matches!(deliverer, Deliverer::Outdated | Deliverer::Sibling(_));
        if let Some(reason) = &inspection.hold
            && (known.paused.is_some() || !runs_elsewhere)
        {
            let remedy = approval::sink_remedy(name, reason);
            return Err(paused_error(name, reason, remedy));
        }
        if let Some(reason) = &known.paused {
            let remedy = format!("resume it with `vatra sink resume {name}`");
            return Err(paused_error(name, reason, remedy));
        }

        if inspection.rank == 0 && !matches!(deliverer, Deliverer::Sibling(_)) {
            return Err(not_paging_error(name));
        }
        Ok(opened.proof_of_access())
    }
}

fn paused_error(name: &str, reason: &str, remedy: String) -> ServiceError {
    let detail = format!("pager {name} is paused: {reason}");
    ServiceError::new(ServiceErrorKind::Conflict, detail).with_remedy(remedy)
}

fn not_paging_error(name: &str) -> ServiceError {
    let detail = format!("{name} is not a sink through which this site is paging");
    ServiceError::new(ServiceErrorKind::Conflict, detail).with_remedy(
        "check with `vatra sink list` that it is running, and was added with --attention",
    )
}
