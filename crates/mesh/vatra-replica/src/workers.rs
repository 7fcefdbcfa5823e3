//! Fork-join parallelism for the pure stages of a round (docs/design/storage.md).

use std::sync::Arc;

use rayon::prelude::*;
use rayon::{ThreadPool, ThreadPoolBuildError, ThreadPoolBuilder};

/// Minimum number of changes that is worth waking other threads for.
const PARALLEL_CHANGES_MIN: usize = 48;

/// The threads on which a round may run pure functions. Clones share the threads.
///
/// The default has none and runs everything on the calling thread, as the simulator requires. Results are the same either
/// way, so the core stays deterministic.
#[derive(Clone, Debug, Default)]
pub struct Workers(Option<Arc<ThreadPool>>);

impl Workers {
    /// Starts `count` threads called `name`. With a count below two, starts none.
    ///
    /// # Errors
    /// Fails if the operating system cannot start a thread.
    pub fn start(count: usize, name: &'static str) -> Result<Workers, ThreadPoolBuildError> {
        let build = || {
            ThreadPoolBuilder::new()
                .num_threads(count)
                .thread_name(move |_| name.to_owned())
                .build()
        };
        Ok(Workers((count > 1).then(build).transpose()?.map(Arc::new)))
    }

    /// Returns these workers, or none if `changes` changes are processed faster on the calling thread.
    #[must_use]
    pub fn for_changes(&self, changes: usize) -> Workers {
        Workers(self.0.clone().filter(|_| changes >= PARALLEL_CHANGES_MIN))
    }

    /// Returns the number of threads that work at once, which is at least 1.
    #[must_use]
    pub fn count(&self) -> usize {
        self.0.as_ref().map_or(1, |pool| pool.current_num_threads())
    }

    /// Applies `function` to each item and returns the results in order. Calls may be nested.
    ///
    /// # Panics
    /// Propagates a panic of `function`.
    pub fn map<T: Send, R: Send>(
        &self,
        items: Vec<T>,
        function: impl Fn(T) -> R + Send + Sync,
    ) -> Vec<R> {
        match &self.0 {
            Some(pool) => pool.install(|| items.into_par_iter().map(function).collect()),
            None => items.into_iter().map(function).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_large_batches_leave_calling_thread() {
        let workers = Workers::start(2, "worker").unwrap();
        for (changes, is_parallel) in [
            (PARALLEL_CHANGES_MIN - 1, false),
            (PARALLEL_CHANGES_MIN, true),
        ] {
            let on_worker = |item| (item, std::thread::current().name() == Some("worker"));
            let results = workers
                .for_changes(changes)
                .map(Vec::from_iter(0..100), on_worker);
            assert_eq!(
                results,
                Vec::from_iter((0..100).map(|item| (item, is_parallel)))
            );
        }
    }
}
