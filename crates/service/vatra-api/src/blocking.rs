//! Execution of CPU-heavy and disk-bound work outside the async runtime.

use vatra_api_types::Problem;

/// Runs `work` on the blocking thread pool. A panic becomes a 500 problem.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Problem> + Send + 'static,
) -> Result<T, Problem> {
    let result = tokio::task::spawn_blocking(work).await;
    result.map_err(|_| Problem::fault("internal error while handling the request"))?
}
