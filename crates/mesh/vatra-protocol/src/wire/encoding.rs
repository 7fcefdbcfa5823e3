//! The numbers of messages and class filters, and the rules for those of later versions (docs/design/formats.md).
//!
//! A derived encoding would take its numbers from the order of the variants, and fail on an unknown one.

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};

use super::{Hello, Message, PROTOCOL_VERSION, Uplink, WantClasses};
use crate::codec;

const HELLO: u32 = 0;
const WANT_CHARTER: u32 = 1;
const CHARTER: u32 = 2;
const FRONTIER: u32 = 3;
const BEACON: u32 = 4;
const HAVE: u32 = 5;
const WANT: u32 = 6;
const ENTRIES: u32 = 7;
const DONE: u32 = 8;
const FORK: u32 = 9;
const PROBE: u32 = 10;
const HEADER: u32 = 11;
const WANT_STRAY_LIST: u32 = 12;
const STRAY_LIST: u32 = 13;
const WANT_STRAYS: u32 = 14;
const RESUME: u32 = 15;
const PULSES: u32 = 16;
const REJECTED: u32 = 17;
const SITE: u32 = 18;
const CHARTER_PART: u32 = 19;
const WANT_CHARTER_PART: u32 = 20;
// Number 21 is never assigned, because the frozen corpus uses it as an unknown message.
const WANT_OUTAGES: u32 = 22;
const OUTAGES: u32 = 23;

impl Message {
    /// Decodes the unpacked content of a frame. Fields that a later version has appended are ignored.
    ///
    /// # Errors
    /// Returns a [`codec::DecodeError`] if the number is missing, or a field of a known message is malformed.
    pub fn from_bytes(bytes: &[u8]) -> Result<Message, codec::DecodeError> {
        codec::decode_extensible(bytes, "a message")
    }
}

impl Encode for Message {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        match self {
            Message::Hello(hello) => (HELLO, hello).encode(encoder),
            Message::IncompatibleHello {
                version,
                version_min,
            } => (HELLO, version, version_min).encode(encoder),
            Message::WantCharter { after } => (WANT_CHARTER, after).encode(encoder),
            Message::Charter { bytes } => (CHARTER, bytes).encode(encoder),
            Message::Frontier(digest) => (FRONTIER, digest).encode(encoder),
            Message::Beacon(beacon) => (BEACON, beacon).encode(encoder),
            Message::Have { heights } => (HAVE, heights).encode(encoder),
            Message::Want(want) => (WANT, want).encode(encoder),
            Message::Entries(frame) => (ENTRIES, frame).encode(encoder),
            Message::Done { request, more } => (DONE, request, more).encode(encoder),
            Message::Fork(proof) => (FORK, proof).encode(encoder),
            Message::Probe { log, seq } => (PROBE, log, seq).encode(encoder),
            Message::Header { log, seq, header } => (HEADER, log, seq, header).encode(encoder),
            Message::WantStrayList { log } => (WANT_STRAY_LIST, log).encode(encoder),
            Message::StrayList(list) => (STRAY_LIST, list).encode(encoder),
            Message::WantStrays {
                request,
                log,
                items,
            } => (WANT_STRAYS, request, log, items).encode(encoder),
            Message::Resume { last_frontier } => (RESUME, last_frontier).encode(encoder),
            Message::Pulses { pulses } => (PULSES, pulses).encode(encoder),
            Message::Rejected { reason } => (REJECTED, reason).encode(encoder),
            Message::Site { bytes } => (SITE, bytes).encode(encoder),
            Message::CharterPart(part) => (CHARTER_PART, part).encode(encoder),
            Message::WantCharterPart { offset } => (WANT_CHARTER_PART, offset).encode(encoder),
            Message::WantOutages {
                request,
                since,
                until,
            } => (WANT_OUTAGES, request, since, until).encode(encoder),
            Message::Outages {
                request,
                is_last,
                bytes,
            } => (OUTAGES, request, is_last, bytes).encode(encoder),
            Message::Unknown { number } => number.encode(encoder),
        }
    }
}

impl Decode<()> for Message {
    fn decode<D: Decoder<Context = ()>>(decoder: &mut D) -> Result<Message, DecodeError> {
        Ok(match u32::decode(decoder)? {
            HELLO => decode_hello(decoder)?,
            WANT_CHARTER => Message::WantCharter {
                after: Decode::decode(decoder)?,
            },
            CHARTER => Message::Charter {
                bytes: Decode::decode(decoder)?,
            },
            FRONTIER => Message::Frontier(Decode::decode(decoder)?),
            BEACON => Message::Beacon(Decode::decode(decoder)?),
            HAVE => Message::Have {
                heights: Decode::decode(decoder)?,
            },
            WANT => Message::Want(Decode::decode(decoder)?),
            ENTRIES => Message::Entries(Decode::decode(decoder)?),
            DONE => Message::Done {
                request: Decode::decode(decoder)?,
                more: Decode::decode(decoder)?,
            },
            FORK => Message::Fork(Decode::decode(decoder)?),
            PROBE => Message::Probe {
                log: Decode::decode(decoder)?,
                seq: Decode::decode(decoder)?,
            },
            HEADER => Message::Header {
                log: Decode::decode(decoder)?,
                seq: Decode::decode(decoder)?,
                header: Decode::decode(decoder)?,
            },
            WANT_STRAY_LIST => Message::WantStrayList {
                log: Decode::decode(decoder)?,
            },
            STRAY_LIST => Message::StrayList(Decode::decode(decoder)?),
            WANT_STRAYS => Message::WantStrays {
                request: Decode::decode(decoder)?,
                log: Decode::decode(decoder)?,
                items: Decode::decode(decoder)?,
            },
            RESUME => Message::Resume {
                last_frontier: Decode::decode(decoder)?,
            },
            PULSES => Message::Pulses {
                pulses: Decode::decode(decoder)?,
            },
            REJECTED => Message::Rejected {
                reason: Decode::decode(decoder)?,
            },
            SITE => Message::Site {
                bytes: Decode::decode(decoder)?,
            },
            CHARTER_PART => Message::CharterPart(Decode::decode(decoder)?),
            WANT_CHARTER_PART => Message::WantCharterPart {
                offset: Decode::decode(decoder)?,
            },
            WANT_OUTAGES => Message::WantOutages {
                request: Decode::decode(decoder)?,
                since: Decode::decode(decoder)?,
                until: Decode::decode(decoder)?,
            },
            OUTAGES => Message::Outages {
                request: Decode::decode(decoder)?,
                is_last: Decode::decode(decoder)?,
                bytes: Decode::decode(decoder)?,
            },
            number => Message::Unknown { number },
        })
    }
}

/// Decodes a hello. The range of versions is checked first, because it determines the layout of the rest.
fn decode_hello<D: Decoder<Context = ()>>(decoder: &mut D) -> Result<Message, DecodeError> {
    let version = u16::decode(decoder)?;
    let version_min = u16::decode(decoder)?;
    if !(version_min..=version).contains(&PROTOCOL_VERSION) {
        return Ok(Message::IncompatibleHello {
            version,
            version_min,
        });
    }

    Ok(Message::Hello(Hello {
        version,
        version_min,
        certificate: Decode::decode(decoder)?,
        founding: Decode::decode(decoder)?,
        charter_epoch: Decode::decode(decoder)?,
        charter_hash: Decode::decode(decoder)?,
        frontier_hash: Decode::decode(decoder)?,
        clock: Decode::decode(decoder)?,
        uplink: match u8::decode(decoder) {
            Ok(1) => Uplink::Unmetered,
            Ok(2) => Uplink::Metered,
            Ok(_) | Err(_) => Uplink::Unstated,
        },
    }))
}

impl Encode for Uplink {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        match self {
            Uplink::Unstated => Ok(()),
            stated => (*stated as u8).encode(encoder),
        }
    }
}

impl Encode for WantClasses {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        (*self as u8).encode(encoder)
    }
}

impl<Context> Decode<Context> for WantClasses {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<WantClasses, DecodeError> {
        let number = u8::decode(decoder)?;
        let known = [
            WantClasses::Expedited,
            WantClasses::Rest,
            WantClasses::Flash,
            WantClasses::Priority,
            WantClasses::Routine,
            WantClasses::Urgent,
            WantClasses::FollowUp,
            WantClasses::Bulk,
        ];

        // Whatever an unknown filter selects, the whole range contains it. An empty response would tell the requester
        // that there are no such entries.
        let filter = known.into_iter().find(|known| *known as u8 == number);
        Ok(filter.unwrap_or(WantClasses::All))
    }
}

bincode::impl_borrow_decode!(WantClasses);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::LogId;
    use crate::time::WallMs;
    use crate::wire::Want;

    fn hello(version_min: u16, version: u16) -> Message {
        Message::Hello(Hello {
            version,
            version_min,
            certificate: vec![1; 100],
            founding: [2; 32],
            charter_epoch: 3,
            charter_hash: [4; 32],
            frontier_hash: [5; 32],
            clock: WallMs(6),
            uplink: Default::default(),
        })
    }

    #[test]
    fn appended_fields_are_ignored_and_missing_ones_are_not() {
        let reason = "too old".to_owned();
        for message in [
            hello(PROTOCOL_VERSION, PROTOCOL_VERSION),
            hello(PROTOCOL_VERSION - 1, PROTOCOL_VERSION + 3),
            Message::Have { heights: vec![] },
            Message::Rejected { reason },
        ] {
            let bytes = codec::encode(&message);
            assert!(Message::from_bytes(&bytes[..bytes.len() - 1]).is_err());

            let longer = [&bytes[..], b"\xff a later field"].concat();
            assert_eq!(Message::from_bytes(&longer), Ok(message));
        }
    }

    #[test]
    fn uplink_is_one_byte_after_the_hello_of_the_first_release() {
        let first_release = codec::encode(&hello(PROTOCOL_VERSION, PROTOCOL_VERSION));
        for (byte, uplink) in [(1, Uplink::Unmetered), (2, Uplink::Metered)] {
            let bytes = [&first_release[..], &[byte]].concat();
            let message = Message::from_bytes(&bytes).unwrap();
            assert!(matches!(&message, Message::Hello(hello) if hello.uplink == uplink));
            assert_eq!(codec::encode(&message), bytes);
        }
    }

    #[test]
    fn hello_without_a_common_version_is_recognised_in_any_layout() {
        for (version_min, version) in [(5, 5), (7, 9), (7, 5)] {
            let bytes = [0, version, version_min, 0xff, 0xff];
            let expected = Message::IncompatibleHello {
                version: version.into(),
                version_min: version_min.into(),
            };
            assert_eq!(Message::from_bytes(&bytes), Ok(expected));
        }
    }

    #[test]
    fn unknown_message_is_recognised_by_its_number() {
        assert_eq!(
            Message::from_bytes(&[21, 0xff]),
            Ok(Message::Unknown { number: 21 })
        );
        assert_eq!(
            Message::from_bytes(&[0xfb, 0, 1]),
            Ok(Message::Unknown { number: 256 })
        );
    }

    #[test]
    fn messages_about_outages_have_the_encoding_of_the_specification() {
        let request = Message::WantOutages {
            request: 7,
            since: WallMs(1),
            until: WallMs(2),
        };
        let response = Message::Outages {
            request: 7,
            is_last: true,
            bytes: vec![9],
        };

        for (message, bytes) in [(request, &[22, 7, 1, 2][..]), (response, &[23, 7, 1, 1, 9])] {
            assert_eq!(codec::encode(&message), bytes);
            assert_eq!(Message::from_bytes(bytes), Ok(message));
        }
    }

    #[test]
    fn unknown_class_filter_selects_all_classes() {
        for number in 0..=u8::MAX {
            let bytes = [&[6, 1][..], &[7; 16], &[2, 3, number, 4]].concat();
            let Ok(Message::Want(Want {
                log: LogId([7, ..]),
                classes,
                budget: 4,
                ..
            })) = Message::from_bytes(&bytes)
            else {
                panic!("filter {number} should be accepted");
            };

            let expected = if number <= 8 { number } else { 0 };
            assert_eq!(codec::encode(&classes), [expected]);
        }
    }
}
