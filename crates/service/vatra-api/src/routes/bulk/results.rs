//! Queue of bulk results that the client has not read yet.
//!
//! A client may read only after it has sent everything, so the queue is long. It is bounded by the client's memory
//! share.

use std::sync::Arc;

use axum::http::StatusCode;
use bytes::Bytes;
use futures::Stream;
use futures::stream::unfold;
use tokio::sync::mpsc;
use vatra_api_types::Problem;
use vatra_api_types::limits::BULK_LINES_MAX;
use vatra_runtime::caller::Caller;

use crate::middleware::pool::Pool;

/// Maximum number of queued chunks: one per line, plus a final chunk that reports why reading stopped.
const CHUNKS_MAX: usize = BULK_LINES_MAX as usize + 1;

/// Sending half of the result queue.
#[derive(Debug)]
pub(super) struct ResultSender {
    chunks: mpsc::Sender<Bytes>,
    memory: Arc<Pool>,
    caller: Caller,
}

/// Creates a result queue and returns its sender and the response body stream.
pub(super) fn result_queue(
    memory: Arc<Pool>,
    caller: Caller,
) -> (ResultSender, impl Stream<Item = Result<Bytes, !>>) {
    let (chunks, receiver) = mpsc::channel(CHUNKS_MAX);
    let stream = unfold(receiver, async |mut receiver| {
        let chunk: Bytes = receiver.recv().await?;
        Some((Ok(chunk), receiver))
    });
    (
        ResultSender {
            chunks,
            memory,
            caller,
        },
        stream,
    )
}

impl ResultSender {
    /// Queues a chunk of results.
    ///
    /// Returns an error if no more lines should be read, because the client disconnected or its memory share is
    /// exhausted. In the second case the chunk is still queued.
    pub(super) fn push(&self, chunk: Bytes) -> Result<(), Problem> {
        let share = self.memory.acquire(&self.caller, chunk.len());
        let (chunk, outcome) = match share {
            Ok(share) => (share.attach(chunk), Ok(())),
            Err(_full) => (chunk, Err(self.backlog_problem())),
        };
        if self.chunks.try_send(chunk).is_err() {
            let detail = "client disconnected; this line and all following lines were ignored";
            return Err(Problem::new(
                StatusCode::BAD_REQUEST,
                "gone",
                "Client disconnected",
                detail,
            ));
        }

        outcome
    }

    fn backlog_problem(&self) -> Problem {
        let detail = "too many unread results are buffered for this client; this line and all following lines were ignored";
        Problem::new(
            StatusCode::PAYLOAD_TOO_LARGE,
            "too-large",
            "Too many unread results",
            detail,
        )
        .with_remedy("read the response while sending, or send fewer lines per request")
    }

    /// Queues the final chunk, without charging it to the memory share.
    pub(super) fn push_last(&self, chunk: Vec<u8>) {
        // If the client has disconnected, there is no way to report the failure.
        let _gone = self.chunks.try_send(chunk.into());
    }
}

#[cfg(test)]
mod tests {
    use futures::StreamExt;
    use vatra_api_types::Role;
    use vatra_schema::enums::Tlp;

    use super::*;

    const MIB: usize = 1024 * 1024;

    fn queue(mib: usize) -> (ResultSender, impl Stream<Item = Result<Bytes, !>>) {
        result_queue(
            Pool::new("bytes", mib * MIB),
            Caller::new("a", Role::Contributor, Tlp::Clear),
        )
    }

    #[tokio::test]
    async fn one_client_buffers_at_most_half_of_result_memory() {
        let (sender, queue) = queue(48);
        let chunk = Bytes::from(vec![0; MIB]);
        let accepted = (0..100)
            .take_while(|_| sender.push(chunk.clone()).is_ok())
            .count();
        assert_eq!(accepted, 24, "one client may use half of the memory");

        sender.push_last(b"why".to_vec());
        drop(sender);

        let chunks: Vec<_> = queue.collect().await;
        assert_eq!(
            chunks.len(),
            accepted + 2,
            "the chunk that exceeded the limit must be queued too"
        );
        assert_eq!(
            chunks.last().unwrap().as_ref().unwrap(),
            &Bytes::from_static(b"why")
        );
    }

    #[tokio::test]
    async fn reading_client_never_reaches_memory_limit() {
        let (sender, queue) = queue(4);
        let mut queue = std::pin::pin!(queue);
        for _ in 0..100 {
            sender.push(Bytes::from(vec![0; MIB])).unwrap();
            queue.next().await.unwrap().unwrap();
        }
    }

    #[tokio::test]
    async fn push_fails_after_client_disconnects() {
        let (sender, queue) = queue(1);
        drop(queue);
        assert!(sender.push(Bytes::from_static(b"x")).is_err());
    }
}
