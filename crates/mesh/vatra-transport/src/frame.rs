//! Length-prefixed framing (`u32 LE length || payload`) and the hello handshake that starts every stream.
//!
//! The codec is generic over the byte stream and treats payloads as opaque.

use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use bytes::Bytes;
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use vatra_protocol::Lane;

use crate::connection::ProcessId;
use crate::takeovers::Holders;

/// Size of the length prefix, in bytes.
pub(crate) const FRAME_HEADER_BYTES: usize = 4;

/// Size of the read buffer, in bytes.
const READ_BYTES: usize = 16 << 10;

/// Small frames are coalesced into writes of about this many bytes. A larger frame is written directly.
const COALESCE_BYTES: usize = 32 << 10;

/// Maximum size of a hello or its response, in bytes. Later versions may append fields up to this size.
pub(crate) const HELLO_BYTES_MAX: usize = 256;

/// The first bytes of a hello or its response, which a receiver ignores. The transport has no version of its own.
const HELLO_PREFIX: [u8; 2] = [1, 0];

/// A fatal stream error. The link is closed and the dialer reconnects.
#[derive(Debug, Error)]
pub(crate) enum FrameError {
    #[error("frame of {length_bytes} bytes exceeds the limit of {bytes_max}")]
    TooLarge {
        length_bytes: usize,
        bytes_max: usize,
    },
    #[error("stream ended in the middle of a frame")]
    Truncated,
    #[error("stream I/O failed: {0}")]
    Io(#[from] io::Error),
}

/// Reads frames from a stream, buffering at most one frame plus one read.
pub(crate) struct FrameReader<S> {
    stream: S,
    bytes_max: usize,
    buffer: Box<[u8]>,
    filled: std::ops::Range<usize>,
}

impl<S: AsyncRead + Unpin> FrameReader<S> {
    pub(crate) fn new(stream: S, bytes_max: usize) -> FrameReader<S> {
        FrameReader {
            stream,
            bytes_max,
            buffer: vec![0; READ_BYTES].into_boxed_slice(),
            filled: 0..0,
        }
    }

    /// Reads the next frame's payload. Returns `None` if the stream ended at a frame boundary.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, FrameError> {
        let Some(length_bytes) = self.length().await? else {
            return Ok(None);
        };

        if length_bytes > self.bytes_max {
            return Err(FrameError::TooLarge {
                length_bytes,
                bytes_max: self.bytes_max,
            });
        }

        // Allocate as data arrives, because the announced length is untrusted.
        let mut payload = Vec::with_capacity(length_bytes.min(READ_BYTES));
        while payload.len() < length_bytes {
            if self.filled.is_empty() && self.fill().await? == 0 {
                return Err(FrameError::Truncated);
            }
            let take = self.filled.len().min(length_bytes - payload.len());
            payload.extend_from_slice(&self.buffer[self.filled.start..self.filled.start + take]);
            self.filled.start += take;
        }

        Ok(Some(Bytes::from(payload)))
    }

    /// Sets the maximum size of the following frames, in bytes.
    pub(crate) fn set_bytes_max(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max;
    }

    pub(crate) fn get_mut(&mut self) -> &mut S {
        &mut self.stream
    }

    async fn length(&mut self) -> Result<Option<usize>, FrameError> {
        let mut header = [0; FRAME_HEADER_BYTES];
        let mut have = 0;
        while have < FRAME_HEADER_BYTES {
            if self.filled.is_empty() && self.fill().await? == 0 {
                return if have == 0 {
                    Ok(None)
                } else {
                    Err(FrameError::Truncated)
                };
            }

            let take = self.filled.len().min(FRAME_HEADER_BYTES - have);
            header[have..have + take]
                .copy_from_slice(&self.buffer[self.filled.start..self.filled.start + take]);
            self.filled.start += take;
            have += take;
        }

        Ok(Some(
            usize::try_from(u32::from_le_bytes(header)).unwrap_or(usize::MAX),
        ))
    }

    async fn fill(&mut self) -> Result<usize, FrameError> {
        let read = self.stream.read(&mut self.buffer).await?;
        self.filled = 0..read;
        Ok(read)
    }
}

impl<S: AsyncWrite + Unpin> FrameReader<S> {
    /// Writes one frame in the reverse direction of the stream.
    pub(crate) async fn reply(&mut self, payload: &[u8]) -> Result<(), FrameError> {
        let mut scratch = Vec::new();
        write_frames(
            &mut self.stream,
            &mut scratch,
            &[Bytes::copy_from_slice(payload)],
        )
        .await
    }
}

/// Writes `payloads` as frames and flushes. `scratch` is a buffer that the caller reuses between calls.
pub(crate) async fn write_frames<S: AsyncWrite + Unpin>(
    stream: &mut S,
    scratch: &mut Vec<u8>,
    payloads: &[Bytes],
) -> Result<(), FrameError> {
    scratch.clear();
    for payload in payloads {
        let length = u32::try_from(payload.len()).map_err(|_| FrameError::TooLarge {
            length_bytes: payload.len(),
            bytes_max: usize::try_from(u32::MAX).unwrap_or(usize::MAX),
        })?;
        scratch.extend_from_slice(&length.to_le_bytes());

        if payload.len() >= COALESCE_BYTES {
            stream.write_all(scratch).await?;
            scratch.clear();
            stream.write_all(payload).await?;
            continue;
        }

        scratch.extend_from_slice(payload);
        if scratch.len() >= COALESCE_BYTES {
            stream.write_all(scratch).await?;
            scratch.clear();
        }
    }

    stream.write_all(scratch).await?;
    stream.flush().await?;
    Ok(())
}

/// The first frame of a stream: `prefix || lane u8 || lanes u8 || process u64 LE`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StreamHello {
    /// Number of the stream's lane, which this version may not know.
    pub(crate) lane: u8,
    /// Number of lanes that the sender has.
    pub(crate) lanes: u8,
    pub(crate) process: Option<ProcessId>,
}

/// Encodes the hello with which `process` opens the stream of `lane`.
pub(crate) fn encode_hello(process: ProcessId, lane: Lane) -> Vec<u8> {
    let lanes = [lane as u8, Lane::COUNT as u8];
    [&HELLO_PREFIX[..], &lanes, &process.0.to_le_bytes()].concat()
}

/// Error in the hello handshake of a stream.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub(crate) enum HelloError {
    #[error("hello must be at least 4 bytes, got {0}")]
    Length(usize),
    #[error("the peer rejected the {0} stream")]
    Rejected(Lane),
}

/// Parses a hello. Fields that a later version has appended are ignored.
pub(crate) fn decode_hello(bytes: &[u8]) -> Result<StreamHello, HelloError> {
    let [_, _, lane, lanes, rest @ ..] = bytes else {
        return Err(HelloError::Length(bytes.len()));
    };

    let process = rest.first_chunk().copied().map(u64::from_le_bytes);
    Ok(StreamHello {
        lane: *lane,
        lanes: *lanes,
        process: process.map(ProcessId),
    })
}

/// Addresses that the peer reports in its response to the hello of the `control` lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HelloResponse {
    /// The initiating node's address, as observed by the responding node.
    pub(crate) seen_at: SocketAddr,
    /// Addresses of two processes that use the initiating node's key, if detected.
    pub(crate) holders: Option<Holders>,
}

/// Encodes the response that rejects the stream of an unknown lane: `prefix || lane u8 || 0`.
pub(crate) fn encode_reject(lane: u8) -> Vec<u8> {
    [HELLO_PREFIX, [lane, 0]].concat()
}

/// Encodes the response that accepts a stream: `prefix || lane u8 || 1`, followed by the addresses in `response`. Only
/// the `control` lane sends addresses.
pub(crate) fn encode_accept(lane: Lane, response: Option<HelloResponse>) -> Vec<u8> {
    let mut bytes = [HELLO_PREFIX, [lane as u8, 1]].concat();
    if let Some(HelloResponse { seen_at, holders }) = response {
        encode_address(seen_at, &mut bytes);

        // Without this flag, fields that a later version appends would be read as holders.
        bytes.push(u8::from(holders.is_some()));
        for address in holders.into_iter().flatten() {
            encode_address(address, &mut bytes);
        }
    }

    bytes
}

/// Checks that the response accepts the hello for `lane`, and returns the addresses in it, if any.
pub(crate) fn check_accept(bytes: &[u8], lane: Lane) -> Result<Option<HelloResponse>, HelloError> {
    let [_, _, accepted_lane, status, rest @ ..] = bytes else {
        return Err(HelloError::Length(bytes.len()));
    };
    if *accepted_lane != lane as u8 || *status != 1 {
        return Err(HelloError::Rejected(lane));
    }

    // On other lanes, any further bytes are fields of a later version.
    if lane != Lane::Control {
        return Ok(None);
    }

    let Some((seen_at, rest)) = decode_address(rest) else {
        return Ok(None);
    };
    let holders = decode_holders(rest);
    Ok(Some(HelloResponse { seen_at, holders }))
}

fn decode_holders(bytes: &[u8]) -> Option<Holders> {
    let (one, rest) = decode_address(bytes.strip_prefix(&[1])?)?;
    let (other, _) = decode_address(rest)?;
    Some([one, other])
}

/// Appends an address: `ip (16 bytes, IPv4 as IPv4-mapped) || port u16 LE`.
fn encode_address(address: SocketAddr, bytes: &mut Vec<u8>) {
    let ip = match address.ip() {
        IpAddr::V4(ip) => ip.to_ipv6_mapped(),
        IpAddr::V6(ip) => ip,
    };
    bytes.extend_from_slice(&ip.octets());
    bytes.extend_from_slice(&address.port().to_le_bytes());
}

/// Returns the address at the start of `bytes`, and the bytes after it.
fn decode_address(bytes: &[u8]) -> Option<(SocketAddr, &[u8])> {
    let (ip, rest) = bytes.split_first_chunk::<16>()?;
    let (port, rest) = rest.split_first_chunk()?;
    let ip = Ipv6Addr::from(*ip).to_canonical();
    Some((SocketAddr::new(ip, u16::from_le_bytes(*port)), rest))
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use proptest::prelude::*;

    use super::*;

    fn block_on<T>(future: impl Future<Output = T>) -> T {
        tokio::runtime::Builder::new_current_thread()
            .build()
            .expect("runtime should start")
            .block_on(future)
    }

    fn read_all(bytes: &[u8], bytes_max: usize) -> Result<Vec<Bytes>, FrameError> {
        block_on(async {
            let mut reader = FrameReader::new(Cursor::new(bytes), bytes_max);
            let mut frames = Vec::new();
            while let Some(frame) = reader.next().await? {
                frames.push(frame);
            }
            Ok(frames)
        })
    }

    fn written(payloads: &[Bytes]) -> Vec<u8> {
        let mut out = Cursor::new(Vec::new());
        block_on(write_frames(&mut out, &mut Vec::new(), payloads))
            .expect("writing to memory cannot fail");
        out.into_inner()
    }

    proptest! {
        #[test]
        fn frames_round_trip(
            lengths in proptest::collection::vec(prop_oneof![0_usize..50, 0_usize..70_000], 0..12),
        ) {
            let payloads: Vec<Bytes> = lengths
                .iter()
                .enumerate()
                .map(|(i, &n)| Bytes::from(vec![i as u8; n]))
                .collect();
            prop_assert_eq!(
                read_all(&written(&payloads), 1 << 20).expect("frames should be complete"),
                payloads
            );
        }
    }

    /// Returns the frames of a vector in the frozen corpus.
    fn corpus_frames(name: &str) -> Vec<Bytes> {
        let root = concat!(env!("CARGO_MANIFEST_DIR"), "/../../..");
        let path = format!("{root}/chaos-tests/corpus/1/framing/{name}.hex");
        let text = std::fs::read_to_string(path).expect("the vector is readable");
        let digits: String = text.lines().filter(|line| !line.starts_with('#')).collect();
        let stream = hex::decode(digits).expect("the vector is hexadecimal");

        let frames = read_all(&stream, 1 << 20).expect("frames should be complete");
        assert_eq!(written(&frames), stream);
        frames
    }

    #[test]
    fn hello_and_responses_match_the_corpus() {
        let hello = encode_hello(ProcessId(7), Lane::Control);
        assert_eq!(corpus_frames("control-stream")[0], hello);

        let response = HelloResponse {
            seen_at: SocketAddr::from(([192, 0, 2, 7], 4100)),
            holders: None,
        };
        let accept = encode_accept(Lane::Control, Some(response));
        assert_eq!(corpus_frames("control-reply"), [accept]);
        assert_eq!(corpus_frames("unknown-lane-reply"), [encode_reject(8)]);
    }

    #[test]
    fn response_carries_the_holders_of_a_shared_key() {
        let [seen_at, one, other] = ["10.0.0.3:258", "[2001:db8::7]:4100", "10.0.0.4:1"]
            .map(|text| text.parse().expect("valid address"));
        let response = HelloResponse {
            seen_at,
            holders: Some([one, other]),
        };
        let bytes = encode_accept(Lane::Control, Some(response));
        assert_eq!(
            bytes[..22],
            [
                1, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0xff, 0xff, 10, 0, 0, 3, 2, 1
            ]
        );
        assert_eq!(bytes.len(), 59);
        assert_eq!(check_accept(&bytes, Lane::Control), Ok(Some(response)));
    }

    #[test]
    fn oversized_frame_is_rejected_before_payload_is_read() {
        let at_limit = written(&[Bytes::from(vec![0; 100])]);
        assert_eq!(read_all(&at_limit, 100).expect("allowed").len(), 1);
        let error = read_all(&u32::MAX.to_le_bytes(), 100).expect_err("too large");
        assert!(
            matches!(error, FrameError::TooLarge { bytes_max: 100, .. }),
            "{error}"
        );
    }

    #[test]
    fn truncated_frame_is_detected() {
        let whole = written(&[Bytes::from_static(b"abc")]);
        for length in 1..whole.len() {
            let error = read_all(&whole[..length], 100).expect_err("frame is truncated");
            assert!(
                matches!(error, FrameError::Truncated),
                "truncated to {length}: {error}"
            );
        }
    }

    #[test]
    fn response_must_accept_the_lane() {
        for lane in Lane::ALL {
            assert_eq!(check_accept(&encode_accept(lane, None), lane), Ok(None));
            assert_eq!(
                check_accept(&encode_reject(lane as u8), lane),
                Err(HelloError::Rejected(lane))
            );
        }

        assert_eq!(decode_hello(&[1, 0, 0]), Err(HelloError::Length(3)));
    }

    #[test]
    fn fields_appended_to_hello_and_response_are_ignored() {
        let extended = |bytes: Vec<u8>| [bytes, vec![1; 100]].concat();

        let hello = extended(encode_hello(ProcessId(7), Lane::Bulk));
        let expected = StreamHello {
            lane: 7,
            lanes: 8,
            process: Some(ProcessId(7)),
        };
        assert_eq!(decode_hello(&hello), Ok(expected));

        let addresses = HelloResponse {
            seen_at: SocketAddr::from(([10, 0, 0, 3], 258)),
            holders: None,
        };
        for (lane, response) in [(Lane::Control, Some(addresses)), (Lane::Bulk, None)] {
            let bytes = extended(encode_accept(lane, response));
            assert_eq!(check_accept(&bytes, lane), Ok(response));
        }
    }
}
