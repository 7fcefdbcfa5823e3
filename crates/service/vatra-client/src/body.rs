//! Bounded reading of response bodies.

use std::marker::PhantomData;

use bytes::{Bytes, BytesMut};
use reqwest::StatusCode;
use reqwest::header::HeaderMap;
use serde::de::DeserializeOwned;
use vatra_api_types::Problem;

use crate::Error;

/// Maximum size of a JSON response or of one line, in bytes.
const JSON_BYTES_MAX: usize = 64 << 20;
/// Maximum number of characters kept from an error response that is not a problem document.
const ERROR_CHARS_MAX: usize = 300;

/// A response whose body has not been read yet.
#[derive(Debug)]
pub struct Download {
    url: String,
    response: reqwest::Response,
}

impl Download {
    pub(crate) fn new(url: &str, response: reqwest::Response) -> Download {
        Download {
            url: url.to_owned(),
            response,
        }
    }

    /// Returns the HTTP status.
    #[must_use]
    pub fn status(&self) -> StatusCode {
        self.response.status()
    }

    /// Returns the response headers.
    #[must_use]
    pub fn headers(&self) -> &HeaderMap {
        self.response.headers()
    }

    /// Returns the next part of the body, or `None` at its end. This method is cancel safe.
    ///
    /// # Errors
    /// Returns [`Error::Unreachable`] if the response is interrupted.
    pub async fn chunk(&mut self) -> Result<Option<Bytes>, Error> {
        self.response
            .chunk()
            .await
            .map_err(|error| Error::from_transport(&self.url, &error))
    }

    /// Reads the rest of the body.
    ///
    /// # Errors
    /// Fails if the response is interrupted, or is larger than `bytes_max`.
    pub async fn bytes(&mut self, bytes_max: usize) -> Result<Bytes, Error> {
        let mut bytes = BytesMut::new();
        while let Some(chunk) = self.chunk().await? {
            if bytes.len() + chunk.len() > bytes_max {
                return Err(self.unexpected(format!("it is larger than {bytes_max} bytes")));
            }
            bytes.extend_from_slice(&chunk);
        }
        Ok(bytes.freeze())
    }

    pub(crate) async fn json<T: DeserializeOwned>(mut self) -> Result<T, Error> {
        let bytes = self.bytes(JSON_BYTES_MAX).await?;
        crate::decode::from_slice(&bytes).map_err(|error| self.unexpected(error))
    }

    /// Converts an unsuccessful response into an error. It may come from a proxy, and then has no problem document.
    pub(crate) async fn checked(mut self) -> Result<Download, Error> {
        let status = self.status();
        if status.is_success() {
            return Ok(self);
        }

        let body = self.bytes(JSON_BYTES_MAX).await?;
        if let Ok(problem) = serde_json::from_slice(&body) {
            return Err(Error::Rejected(problem));
        }

        let title = status.canonical_reason().unwrap_or("Request rejected");
        let text: String = String::from_utf8_lossy(&body)
            .trim()
            .chars()
            .take(ERROR_CHARS_MAX)
            .collect();
        let detail = if text.is_empty() { title } else { &text };
        Err(Error::Rejected(Problem::new(
            status, "unknown", title, detail,
        )))
    }

    fn unexpected(&self, reason: impl ToString) -> Error {
        Error::Unexpected {
            url: self.url.clone(),
            reason: reason.to_string(),
        }
    }
}

/// A response with one JSON value of type `T` per line.
#[derive(Debug)]
pub struct LineStream<T> {
    download: Download,
    buffer: BytesMut,
    /// Length of the start of `buffer` that contains no newline.
    searched: usize,
    last: Bytes,
    _item: PhantomData<fn() -> T>,
}

impl<T> LineStream<T> {
    pub(crate) fn new(download: Download) -> LineStream<T> {
        LineStream {
            download,
            buffer: BytesMut::new(),
            searched: 0,
            last: Bytes::new(),
            _item: PhantomData,
        }
    }

    /// Returns the next value, or `None` at the end of the response. This method is cancel safe.
    ///
    /// # Errors
    /// Fails if the response is interrupted, or if a line is too long or is not a `T`.
    pub async fn next(&mut self) -> Result<Option<T>, Error>
    where
        T: DeserializeOwned + 'static,
    {
        loop {
            let unsearched = &self.buffer[self.searched..];
            if let Some(offset) = unsearched.iter().position(|byte| *byte == b'\n') {
                self.last = self.buffer.split_to(self.searched + offset + 1).freeze();
                self.searched = 0;
                return crate::decode::from_line(&self.last)
                    .map(Some)
                    .map_err(|error| self.download.unexpected(error));
            }

            self.searched = self.buffer.len();
            if self.searched > JSON_BYTES_MAX {
                return Err(self
                    .download
                    .unexpected(format!("a line is longer than {JSON_BYTES_MAX} bytes")));
            }

            match self.download.chunk().await? {
                Some(chunk) => self.buffer.extend_from_slice(&chunk),
                None if self.buffer.is_empty() => return Ok(None),
                None => {
                    let reason = "the response ended within a line".to_owned();
                    return Err(Error::Unreachable {
                        url: self.download.url.clone(),
                        reason,
                    });
                }
            }
        }
    }

    pub(crate) fn url(&self) -> &str {
        &self.download.url
    }

    /// Returns the line of the last value as it was received, including its newline.
    #[must_use]
    pub fn last_line(&self) -> &[u8] {
        &self.last
    }
}
