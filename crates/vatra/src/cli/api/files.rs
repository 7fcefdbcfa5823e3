//! File uploads and downloads. Large files are streamed, so neither side buffers them in memory.

use std::io::Read;

use ureq::SendBody;
use ureq::http::{Method, Request};

use super::{Api, ApiError};

impl Api {
    /// Downloads a binary resource of at most `bytes_max` bytes.
    pub(crate) fn get_bytes(&self, path: &str, bytes_max: u64) -> Result<Vec<u8>, ApiError> {
        let response = self.exchange(Method::GET, path, "", None, &[])?;
        let reader = response.into_body().into_with_config().limit(bytes_max);
        reader.read_to_vec().map_err(|error| self.transport_error(error))
    }

    /// Posts an optional small file and returns a reader for the file in the response.
    pub(crate) fn post_file(
        &self,
        path: &str,
        content_type: &str,
        body: Option<Vec<u8>>,
    ) -> Result<impl Read + use<>, ApiError> {
        let response = self.exchange(Method::POST, path, content_type, Some(body.unwrap_or_default()), &[])?;
        Ok(response.into_body().into_with_config().limit(u64::MAX).reader())
    }

    /// Streams `bytes` bytes from `body` to the node and returns a reader for the response.
    ///
    /// Uses `Expect: 100-continue`, because an error response sent during the upload would be lost when the connection
    /// closes.
    pub(crate) fn upload(
        &self,
        path: &str,
        content_type: &str,
        body: impl Read + 'static,
        bytes: u64,
    ) -> Result<Box<dyn Read>, ApiError> {
        let mut request = Request::builder().method(Method::POST).uri(format!("{}{path}", self.base));
        if let Some(authorization) = &self.authorization {
            request = request.header("authorization", authorization);
        }
        let request = request.header("content-type", content_type).header("content-length", bytes);
        let request = request.header("expect", "100-continue").body(SendBody::from_owned_reader(body));
        let response = self.agent.run(request.map_err(|error| self.unexpected(error.to_string()))?);
        let response = response.map_err(|error| self.transport_error(error))?;
        if !response.status().is_success() {
            return Err(self.error_from_response(response));
        }
        Ok(Box::new(response.into_body().into_with_config().limit(super::RESPONSE_BYTES_MAX).reader()))
    }
}
