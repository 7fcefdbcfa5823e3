//! Problem documents for request heads that are malformed, too large or too slow.
//!
//! These errors occur before routing. hyper responds to the first two with an empty body, so this module intercepts
//! those responses and writes a problem document instead.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use axum::http::StatusCode;
use bytes::{Buf, Bytes};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use vatra_api_types::Problem;
use vatra_api_types::limits::HEADER_BYTES_MAX;

use crate::response::raw_problem_response;

/// I/O wrapper that replaces hyper's empty error responses with problem documents.
#[derive(Debug)]
pub(super) struct HeadErrorRewriter<T> {
    io: T,
    /// Whether the next write is the first since a flush. Between flushes hyper writes complete heads and complete body
    /// chunks, so inspecting only this write prevents body content from being mistaken for an error response.
    is_at_start: bool,
    /// Unwritten remainder of the replacement response.
    replacement: Bytes,
    /// Whether any bytes have been received since the last response.
    has_partial_request: bool,
}

impl<T> HeadErrorRewriter<T> {
    pub(super) fn new(io: T) -> HeadErrorRewriter<T> {
        HeadErrorRewriter {
            io,
            is_at_start: true,
            replacement: Bytes::new(),
            has_partial_request: false,
        }
    }

    /// Returns a 408 response if the client has started a request, or `None` if the connection was idle.
    pub(super) fn timeout_response(&self) -> Option<Bytes> {
        let detail = "timed out waiting for the request line and headers";
        self.has_partial_request.then(|| {
            raw_problem_response(&Problem::new(
                StatusCode::REQUEST_TIMEOUT,
                "timeout",
                "Request timeout",
                detail,
            ))
        })
    }
}

/// Returns the replacement for an empty 400, 414 or 431 response from hyper, or `None` for any other bytes.
fn replacement_for(response: &[u8]) -> Option<Bytes> {
    let status = response.strip_prefix(b"HTTP/1.1 ")?.get(..3)?;
    let has_no_body = response
        .windows(21)
        .take(256)
        .any(|part| part.eq_ignore_ascii_case(b"\r\ncontent-length: 0\r\n"));
    if !has_no_body {
        return None;
    }

    let too_large = |status, subject: &str| {
        let detail = format!(
            "{subject} is too large: the request line and headers may total at most {HEADER_BYTES_MAX} bytes"
        );
        Problem::new(status, "too-large", "Request too large", detail)
            .with_limit(HEADER_BYTES_MAX as u64)
    };
    let problem = match status {
        b"400" => Problem::bad_request("request line or header is not valid HTTP/1.1"),
        b"414" => too_large(StatusCode::URI_TOO_LONG, "request URI"),
        b"431" => too_large(
            StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE,
            "request header section",
        ),
        _ => return None,
    };
    Some(raw_problem_response(&problem))
}

impl<T: AsyncWrite + Unpin> HeadErrorRewriter<T> {
    /// Writes `parts`, or their replacement. The first part must not be empty.
    fn write(
        &mut self,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.is_at_start && self.replacement.is_empty() {
            self.replacement = parts
                .first()
                .and_then(|part| replacement_for(part))
                .unwrap_or_default();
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

        // Report hyper's original bytes as written, so that it does not send them again.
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
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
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
