//! Answers that wait for their caller: many, because the caller may read late, but bounded by its share of memory.

use std::convert::Infallible;
use std::sync::Arc;

use axum::http::StatusCode;
use bytes::Bytes;
use futures::Stream;
use futures::stream::unfold;
use tokio::sync::mpsc;

use crate::auth::Caller;
use crate::limits::BULK_LINES_MAX;
use crate::pool::Pool;
use crate::problem::Problem;

/// Pieces that may wait: each has at least one line, and one more tells why the rest was not read.
const PIECES_MAX: usize = BULK_LINES_MAX as usize + 1;

/// The node's end.
#[derive(Debug)]
pub(super) struct AnswerSender {
    pieces: mpsc::Sender<Bytes>,
    memory: Arc<Pool>,
    caller: Caller,
}

/// A queue of answers and the stream that the caller reads.
pub(super) fn answer_queue(
    memory: Arc<Pool>,
    caller: Caller,
) -> (AnswerSender, impl Stream<Item = Result<Bytes, Infallible>>) {
    let (pieces, receiver) = mpsc::channel(PIECES_MAX);
    let stream = unfold(receiver, async |mut receiver| {
        let piece: Bytes = receiver.recv().await?;
        Some((Ok(piece), receiver))
    });
    (AnswerSender { pieces, memory, caller }, stream)
}

impl AnswerSender {
    /// Adds a piece. It is kept in any case; the problem says why no more lines should be taken.
    pub(super) fn push(&self, piece: Bytes) -> Result<(), Problem> {
        let share = self.memory.acquire(&self.caller, piece.len());
        let (piece, outcome) = match share {
            Ok(share) => (share.keep(piece), Ok(())),
            Err(_full) => (piece, Err(self.too_many())),
        };
        if self.pieces.try_send(piece).is_err() {
            let detail = "the caller went away; this line and the rest were not read";
            return Err(Problem::new(StatusCode::BAD_REQUEST, "gone", "The caller is gone", detail));
        }
        outcome
    }

    fn too_many(&self) -> Problem {
        let detail = "too many answers wait for this caller to read them; this line and the rest were not read";
        Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "too-large", "Too many answers wait", detail)
            .with_remedy("read answers while sending, or send fewer lines at once")
    }

    /// Adds the piece after which nothing comes.
    pub(super) fn push_last(&self, piece: Vec<u8>) {
        // Nobody is left to be told.
        let _gone = self.pieces.try_send(piece.into());
    }
}

#[cfg(test)]
mod tests {
    use futures::StreamExt;
    use vatra_model::schema::enums::Tlp;

    use super::*;
    use crate::auth::Role;

    const MIB: usize = 1024 * 1024;

    fn queue(mib: usize) -> (AnswerSender, impl Stream<Item = Result<Bytes, Infallible>>) {
        answer_queue(Pool::new("bytes", mib * MIB), Caller::new("a", Role::Contributor, Tlp::Clear))
    }

    #[tokio::test]
    async fn a_caller_that_does_not_read_is_bounded_and_told() {
        let (sender, queue) = queue(48);
        let piece = Bytes::from(vec![0; MIB]);
        let taken = (0..100).take_while(|_| sender.push(piece.clone()).is_ok()).count();
        assert_eq!(taken, 24, "half of the memory is one caller's share");
        sender.push_last(b"why".to_vec());
        drop(sender);
        let pieces: Vec<_> = queue.collect().await;
        assert_eq!(pieces.len(), taken + 2, "the piece that crossed the bound is kept, too");
        assert_eq!(pieces.last().unwrap().as_ref().unwrap(), &Bytes::from_static(b"why"));
    }

    #[tokio::test]
    async fn a_caller_that_reads_is_never_bounded() {
        let (sender, queue) = queue(4);
        let mut queue = std::pin::pin!(queue);
        for _ in 0..100 {
            sender.push(Bytes::from(vec![0; MIB])).unwrap();
            queue.next().await.unwrap().unwrap();
        }
    }

    #[tokio::test]
    async fn a_caller_that_is_gone_ends_the_reading() {
        let (sender, queue) = queue(1);
        drop(queue);
        assert!(sender.push(Bytes::from_static(b"x")).is_err());
    }
}
