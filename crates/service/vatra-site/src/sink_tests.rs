//! Routing of a request to test a sink to the task that delivers it, on this node or on a sibling.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

/// Time for which a test is awaited.
pub(crate) const SINK_TEST_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum number of tests that wait for one sink.
const WAITING_MAX: usize = 2;

/// A request to test a sink.
#[derive(Debug)]
pub struct SinkTest {
    /// The requester's proof that it may see the result. The task checks it.
    pub proof: [u8; 32],
    /// The channel for the result, in the task's own format. Dropping it declines the test.
    pub result: oneshot::Sender<String>,
}

/// The reason why a test has no result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SinkTestError {
    /// No task is ready to run the test.
    Declined,
    /// No result arrived in time. The test may have begun.
    NoResponse,
}

/// The queues of the tasks on this node, by the name of their sink.
#[derive(Default)]
pub(crate) struct SinkTests(Mutex<BTreeMap<String, mpsc::Sender<SinkTest>>>);

impl SinkTests {
    pub(crate) fn register(&self, name: &str) -> mpsc::Receiver<SinkTest> {
        let (queue, tests) = mpsc::channel(WAITING_MAX);
        let mut queues = self.0.lock();
        queues.retain(|_, queue| !queue.is_closed());
        queues.insert(name.to_owned(), queue);
        tests
    }

    pub(crate) async fn run(&self, name: &str, proof: [u8; 32]) -> Result<String, SinkTestError> {
        let queue = self.0.lock().get(name).cloned();
        let (result, finished) = oneshot::channel();
        if queue.is_none_or(|queue| queue.try_send(SinkTest { proof, result }).is_err()) {
            return Err(SinkTestError::Declined);
        }

        match timeout(SINK_TEST_TIMEOUT, finished).await {
            Ok(Ok(result)) => Ok(result),
            Ok(Err(_)) => Err(SinkTestError::Declined),
            Err(_) => Err(SinkTestError::NoResponse),
        }
    }
}
