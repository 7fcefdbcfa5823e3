//! Compression of responses with gzip.
//!
//! Each chunk of a download is deflated on its own and ends at a byte boundary, so the chunks form one gzip member, as
//! with pigz. A compressor takes more memory than a slow reader is charged for, and this way none outlives its chunk.

use std::io::Write as _;

use axum::body::{Body, HttpBody as _};
use axum::extract::Request;
use axum::http::header::{ACCEPT_ENCODING, CACHE_CONTROL, CONTENT_ENCODING, ETAG, VARY};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode};
use axum::response::Response;
use bytes::Bytes;
use flate2::write::DeflateEncoder;
use flate2::{Compression, Crc};
use futures::{TryStreamExt as _, stream};
use vatra_api_types::Problem;
use vatra_api_types::limits::{CONNECTION_BUFFER_BYTES, DOWNLOAD_CHUNK_BYTES};
use vatra_api_types::routes::Operation;

use crate::blocking::blocking;

/// Size below which a body is not worth compressing, in bytes.
const BODY_BYTES_MIN: u64 = 256;
/// Maximum size of a chunk that is compressed on an async worker thread, in bytes.
const INLINE_BYTES_MAX: usize = 2 * DOWNLOAD_CHUNK_BYTES;
const LEVEL: Compression = Compression::new(4);
/// The header of a gzip member without a name and a time (RFC 1952, section 2.3).
const GZIP_HEADER: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff];

/// The content coding of a response that may be compressed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Coding {
    Identity,
    Gzip,
}

impl Coding {
    /// Returns the coding for a request of `operation`, or `None` if its response is never compressed.
    pub(crate) fn of(operation: Operation, request: &Request) -> Option<Coding> {
        let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
        (is_read && is_compressible(operation)).then(|| Coding::accepted_by(request.headers()))
    }

    /// Returns gzip if the request's `Accept-Encoding` names it with a weight above 0.
    pub(crate) fn accepted_by(headers: &HeaderMap) -> Coding {
        let lists = headers.get_all(ACCEPT_ENCODING).iter();
        let lists = lists.filter_map(|list| list.to_str().ok());

        if lists.flat_map(|list| list.split(',')).any(accepts_gzip) {
            Coding::Gzip
        } else {
            Coding::Identity
        }
    }

    /// Encodes the body of a successful `response`, and adapts its headers.
    pub(crate) async fn encode(self, mut response: Response) -> Result<Response, Problem> {
        let status = response.status();
        if status != StatusCode::OK && status != StatusCode::NOT_MODIFIED {
            return Ok(response);
        }

        let headers = response.headers_mut();
        headers.append(VARY, HeaderValue::from_static("accept-encoding"));
        if self == Coding::Identity {
            return Ok(response);
        }

        // A 304 must have the same tag as a 200, so the tag does not depend on the size of the body.
        weaken_etag(headers);
        let length = response.body().size_hint().exact();
        if length.is_some_and(|length| length < BODY_BYTES_MIN) {
            return Ok(response);
        }

        let (mut head, body) = response.into_parts();
        let gzip = HeaderValue::from_static("gzip");
        head.headers.insert(CONTENT_ENCODING, gzip);

        // A proxy that compresses must not encode the body a second time.
        let no_transform = HeaderValue::from_static("no-transform");
        head.headers.append(CACHE_CONTROL, no_transform);

        let body = match length {
            Some(_) => compress_whole(body).await?,
            None => compress_chunks(body),
        };
        Ok(Response::from_parts(head, body))
    }
}

/// Returns whether `operation` is one of the reads that can be large and contain no credential.
///
/// The compressed size of a response can reveal a secret next to text that an attacker chooses (BREACH), so a new route
/// is not compressed unless it is added here. Also missing are streams, which a proxy could buffer, attachments, and
/// single records, whose entity tags must stay strong for `If-Match`.
fn is_compressible(operation: Operation) -> bool {
    matches!(
        operation,
        Operation::Feed
            | Operation::Taxii
            | Operation::ListAlerts
            | Operation::ListComments
            | Operation::ListContacts
            | Operation::ListFalsePositives
            | Operation::ListLogs
            | Operation::ListRelatedAlerts
            | Operation::ListSubmissions
            | Operation::ReadAlertAttention
            | Operation::ReadAlertHistory
            | Operation::ReadAlertIndicators
            | Operation::ReadAlertReach
            | Operation::ReadAttention
            | Operation::ReadBoard
            | Operation::ReadDuty
            | Operation::ReadMesh
            | Operation::ReadMetrics
            | Operation::ReadOnCall
            | Operation::ReadOpenapi
            | Operation::ReadOutages
            | Operation::ReadRoster
            | Operation::ReadStatus
            | Operation::ReadSubmission
    )
}

/// Returns whether one element of `Accept-Encoding` allows gzip (RFC 9110, section 12.5.3).
fn accepts_gzip(element: &str) -> bool {
    let element = element.to_ascii_lowercase();
    let (name, weight) = element.split_once(';').unwrap_or((&element, "q=1"));
    let weight = weight.trim().strip_prefix("q=");

    name.trim() == "gzip" && weight.is_some_and(|it| it.parse().is_ok_and(|it: f32| it > 0.0))
}

/// Makes the entity tag weak, because a strong one stands for the exact bytes.
fn weaken_etag(headers: &mut HeaderMap) {
    if let Some(tag) = headers.get_mut(ETAG)
        && !tag.as_bytes().starts_with(b"W/")
        && let Ok(weak) = HeaderValue::from_bytes(&[b"W/", tag.as_bytes()].concat())
    {
        *tag = weak;
    }
}

async fn compress_whole(body: Body) -> Result<Body, Problem> {
    let content = axum::body::to_bytes(body, usize::MAX)
        .await
        .map_err(|_| Problem::fault("failed to read the response body"))?;

    let mut member = Member::default();
    let mut compressed = member.add(content).await?;
    compressed.extend(member.finish());
    Ok(compressed.into())
}

/// Returns a body that reads and compresses each chunk when the client is ready for it. After an error, it lacks its end.
fn compress_chunks(body: Body) -> Body {
    let state = Some((body.into_data_stream(), Member::default()));
    Body::from_stream(stream::try_unfold(state, async |state| {
        let Some((mut chunks, mut member)) = state else {
            return Ok::<_, String>(None);
        };
        let Some(source) = chunks.try_next().await.map_err(|it| it.to_string())? else {
            return Ok(Some((Bytes::from(member.finish()), None)));
        };

        let compressed = member.add(source.clone()).await;
        let compressed = compressed.map_err(|it| it.to_string())?;

        // A large source holds the client's reservation of memory, which must last until the result has been sent.
        let is_large = compressed.len() > CONNECTION_BUFFER_BYTES;
        let chunk = Bytes::from_owner(Chunk {
            compressed,
            _source: is_large.then_some(source),
        });
        Ok(Some((chunk, Some((chunks, member)))))
    }))
}

struct Chunk {
    compressed: Vec<u8>,
    _source: Option<Bytes>,
}

impl AsRef<[u8]> for Chunk {
    fn as_ref(&self) -> &[u8] {
        &self.compressed
    }
}

/// A gzip member that is being written.
struct Member {
    /// The header, until it has been returned.
    header: Vec<u8>,
    checksum: Crc,
}

impl Default for Member {
    fn default() -> Member {
        Member {
            header: GZIP_HEADER.to_vec(),
            checksum: Crc::new(),
        }
    }
}

impl Member {
    /// Returns the next bytes of the member, from which a client can decode all of `content`.
    async fn add(&mut self, content: Bytes) -> Result<Vec<u8>, Problem> {
        self.checksum.update(&content);
        let output = std::mem::take(&mut self.header);

        // Small responses, such as the status, must not wait for a thread while the disk is stalled.
        if content.len() <= INLINE_BYTES_MAX {
            return deflate(&content, output);
        }
        blocking(move || deflate(&content, output)).await
    }

    /// Returns the last bytes of the member.
    fn finish(self) -> Vec<u8> {
        // An empty final block (RFC 1951, section 3.2.6).
        let mut output = self.header;
        output.extend([0x03, 0x00]);

        output.extend(self.checksum.sum().to_le_bytes());
        output.extend(self.checksum.amount().to_le_bytes());
        output
    }
}

/// Appends deflate blocks for `content` to `output`. None of them is final, and the last ends at a byte boundary.
fn deflate(content: &[u8], output: Vec<u8>) -> Result<Vec<u8>, Problem> {
    let mut encoder = DeflateEncoder::new(output, LEVEL);
    let written = encoder.write_all(content).and_then(|()| encoder.flush());
    written.map_err(|_| Problem::fault("failed to compress the response"))?;

    let mut output = std::mem::take(encoder.get_mut());
    output.shrink_to_fit();
    Ok(output)
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use flate2::read::GzDecoder;

    use super::*;

    #[test]
    fn gzip_needs_a_positive_weight() {
        for (value, expected) in [
            ("gzip", Coding::Gzip),
            ("br, GZip ; Q=0.5", Coding::Gzip),
            ("gzip;q=0, br", Coding::Identity),
            ("gzip;q=x", Coding::Identity),
            ("identity", Coding::Identity),
        ] {
            let headers = HeaderMap::from_iter([(ACCEPT_ENCODING, value.parse().unwrap())]);
            assert_eq!(Coding::accepted_by(&headers), expected, "{value}");
        }
    }

    #[tokio::test]
    async fn chunks_form_one_member_and_a_large_one_keeps_its_source() {
        let mut noise = vec![0; INLINE_BYTES_MAX + 1];
        getrandom::fill(&mut noise).unwrap();
        let sources = [b"{".to_vec(), Vec::new(), noise, vec![b'a'; 70_000]].map(Bytes::from);

        let body = Body::from_stream(stream::iter(sources.clone().map(Ok::<_, String>)));
        let chunks = compress_chunks(body).into_data_stream();
        let chunks: Vec<Bytes> = chunks.try_collect().await.unwrap();
        assert!(!sources[2].is_unique() && sources[3].is_unique());

        let mut content = Vec::new();
        let compressed = chunks.concat();
        GzDecoder::new(&compressed[..])
            .read_to_end(&mut content)
            .unwrap();
        assert!(content == sources.concat());
    }

    #[tokio::test]
    async fn failed_download_does_not_look_complete() {
        let chunks = [Ok("first"), Err("the disk has failed")];
        let body = compress_chunks(Body::from_stream(stream::iter(chunks)));
        assert!(axum::body::to_bytes(body, usize::MAX).await.is_err());
    }
}
