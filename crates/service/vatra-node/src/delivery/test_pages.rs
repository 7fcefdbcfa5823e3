//! Test pages. The running pager sends them, so that they share the node, the settings and the connection of real pages.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout_at};
use vatra_api_types::{ServiceError, ServiceErrorKind, TestPage};
use vatra_runtime::caller::Caller;
use vatra_sinks::{DeskState, Pager};
use vatra_site::{Deliverer, SinkTest, SinkTestError};

use super::Subscriptions;

/// Time for which a test waits for a pager that is starting, or moving to another node.
const START_TIMEOUT: Duration = Duration::from_secs(8);
/// Delay between attempts to reach it.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Time from the start of a failed test until it stops waiting for a sibling's result. The CLI waits for 30 seconds.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(25);

impl Subscriptions {
    /// Has the node that delivers a sink send a test page to the people on shift, and returns the outcome for each.
    ///
    /// If none is accepted and a sibling takes over the sink, the outcomes of a second test at that sibling follow.
    ///
    /// Fails with `Conflict` if the sink does not page, if no node delivers it, or if the test does not finish.
    pub async fn test_page(
        &self,
        caller: &Caller,
        name: &str,
    ) -> Result<Vec<TestPage>, ServiceError> {
        let deadline = Instant::now() + FAILOVER_TIMEOUT;
        let mut pages = self.test_at_deliverer(caller, name).await?;

        let site = self.context.site();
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
            self.test_at_deliverer(caller, name).await
        };

        if let Ok(Ok(repeated)) = timeout_at(deadline, after_failover).await {
            for error in pages.iter_mut().filter_map(|page| page.error.as_mut()) {
                error.push_str("; another node then took over");
            }
            pages.extend(repeated);
        }
        Ok(pages)
    }

    async fn test_at_deliverer(
        &self,
        caller: &Caller,
        name: &str,
    ) -> Result<Vec<TestPage>, ServiceError> {
        let deadline = Instant::now() + START_TIMEOUT;
        let result = loop {
            let proof = self.proof_for_test(caller, name)?;
            match self.context.site().test_sink(name, proof).await {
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

    /// Sends the pages of `test` through `pager`, or declines it if its requester does not have the same settings.
    pub(super) async fn run_test(
        &self,
        name: &str,
        generation: u64,
        mut test: SinkTest,
        pager: &mut Pager,
        desk: &DeskState,
    ) {
        // The result names people, which a sibling without the sealing key must not learn.
        let Some(sink) = self.connectors.in_generation(name, generation) else {
            return;
        };
        let inspection = self.connectors.inspect(name, &sink);
        if inspection.opened.as_ref().map(|it| it.proof_of_access()) != Some(test.proof) {
            return;
        }

        // Real pages wait meanwhile, so the test ends when nobody waits for its result.
        let pages = tokio::select! {
            biased;
            () = test.result.closed() => return,
            pages = pager.test(desk) => pages,
        };
        let _ = test.result.send(serde_json::json!(pages).to_string());
    }

    /// Checks that `caller` may test the sink `name`, and returns the proof that the delivering node requires.
    fn proof_for_test(&self, caller: &Caller, name: &str) -> Result<[u8; 32], ServiceError> {
        let known = self.connectors.find(name)?;
        self.connectors.check_may_change(caller, name, &known)?;

        let inspection = self.connectors.inspect(name, &known);
        let Some(opened) = &inspection.opened else {
            return Err(not_paging_error(name));
        };

        let is_pager = opened.config().is_some_and(|it| it.attention.is_some());
        let is_deliverable = inspection.rank > 0
            || matches!(self.context.site().deliverer(name), Deliverer::Sibling(_));
        if !is_pager || !is_deliverable {
            return Err(not_paging_error(name));
        }
        Ok(opened.proof_of_access())
    }
}

fn not_paging_error(name: &str) -> ServiceError {
    let detail = format!("{name} is not a sink through which this site is paging");
    ServiceError::new(ServiceErrorKind::Conflict, detail).with_remedy(
        "check with `vatra sink list` that it is running, and was added with --attention",
    )
}
