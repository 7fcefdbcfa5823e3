//! What is refused before there is a request: a head that cannot be read, is too large or does not come. hyper answers
//! the first two with a bare status; here they get a problem document like every other refusal.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum::http::StatusCode;
use bytes::{Buf, Bytes};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::limits::HEADER_BYTES_MAX;
use crate::problem::Problem;

/// Passes bytes on, but for hyper's own refusals, in whose place it writes better ones.
#[derive(Debug)]
pub(super) struct HeadErrorRewriter<T> {
    io: T,
    /// Whether the next write begins something: between two flushes hyper writes whole heads and whole chunks of bodies,
    /// so that no text of a body can be taken for a refusal.
    is_at_start: bool,
    /// What is left of a refusal that is written in place of hyper's.
    replacement: Bytes,
    /// Whether anything came since the last answer.
    has_partial_request: bool,
}

impl<T> HeadErrorRewriter<T> {
    pub(super) fn new(io: T) -> HeadErrorRewriter<T> {
        HeadErrorRewriter { io, is_at_start: true, replacement: Bytes::new(), has_partial_request: false }
    }

    /// What to tell a client whose request did not come in time; nothing if none was begun.
    pub(super) fn timeout_response(&self) -> Option<Bytes> {
        let detail = "timed out waiting for the request line and headers";
        self.has_partial_request.then(|| {
            Problem::new(StatusCode::REQUEST_TIMEOUT, "timeout", "Request timeout", detail).into_raw_response()
        })
    }
}

/// The answer to write in place of one of hyper's, which have no body.
fn replacement_for(response: &[u8]) -> Option<Bytes> {
    let status = response.strip_prefix(b"HTTP/1.1 ")?.get(..3)?;
    let has_no_body =
        response.windows(21).take(256).any(|part| part.eq_ignore_ascii_case(b"\r\ncontent-length: 0\r\n"));
    let too_large = |status, subject: &str| {
        let detail =
            format!("{subject} is too large: the request line and headers may total at most {HEADER_BYTES_MAX} bytes");
        Problem::new(status, "too-large", "Request too large", detail).with_limit(HEADER_BYTES_MAX as u64)
    };
    let problem = match status {
        _ if !has_no_body => return None,
        b"400" => Problem::bad_request("request line or header is not valid HTTP/1.1"),
        b"414" => too_large(StatusCode::URI_TOO_LONG, "request URI"),
        b"431" => too_large(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, "request header section"),
        _ => return None,
    };
    Some(problem.into_raw_response())
}

impl<T: AsyncWrite + Unpin> HeadErrorRewriter<T> {
    /// Writes parts of which the first is not empty.
    fn write(&mut self, context: &mut Context<'_>, parts: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        if self.is_at_start && self.replacement.is_empty() {
            self.replacement = parts.first().and_then(|part| replacement_for(part)).unwrap_or_default();
        }
        self.has_partial_request = false;
        if self.replacement.is_empty() {
            self.is_at_start = false;
            return Pin::new(&mut self.io).poll_write_vectored(context, parts);
        }
        while !self.replacement.is_empty() {
            let written = ready!(Pin::new(&mut self.io).poll_write(context, &self.replacement))?;
            if written == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.replacement.advance(written);
        }
        self.is_at_start = false;
        Poll::Ready(Ok(parts.iter().map(|part| part.len()).sum()))
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for HeadErrorRewriter<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = Pin::new(&mut self.io).poll_read(context, buffer);
        self.has_partial_request |= buffer.filled().len() > before;
        read
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for HeadErrorRewriter<T> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.write(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.write(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(Pin::new(&mut self.io).poll_flush(context))?;
        self.is_at_start = true;
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(context)
    }
}
