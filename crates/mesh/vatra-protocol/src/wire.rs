//! Messages of the replication protocol. Each frame on a link carries one [`Message`].
//!
//! A frame is the bincode encoding of a message, compressed with [`crate::pack`]. Entries are sent in runs that omit
//! every field the receiver can derive (log, sequence number, `prev` within a run, sizes and `changes_root`), so a
//! small alert costs little more than its text and one signature. See `docs/reference/protocol.md`, section 7.

mod beacon;
mod bounds;
mod encoding;
mod pulse;
mod run;

use bincode::{Decode, Encode};

use crate::class::Class;
use crate::fork::{ForkProof, SignedHeader};
use crate::ids::{EntryHash, LogId};
use crate::limits::{ENTRY_BYTES_MAX, FRAME_BYTES_MAX};
use crate::range::SeqRange;
use crate::time::WallMs;

pub use beacon::{
    Appended, BEACON_ADDRESSES_MAX, BEACON_SIBLINGS_MAX, Beacon, Neighbour, SignedBeacon, Window,
};
pub use bounds::MessageTooLarge;
pub use pulse::{Pulse, SignedPulse, StateDigest, StoreReport};
pub use run::{
    EncodedRun, EntriesFrame, LogDescriptor, NewerEntries, NewerFormat, Run, RunEntry, WireSlot,
};

/// Protocol version. This is the only version that the crate supports.
pub const PROTOCOL_VERSION: u16 = 6;

/// The end of every reason for a link that fails over versions. The rejected node recognises such a failure by it.
pub const VERSION_REMEDY: &str = "upgrade the older node";

/// Uncompressed size of the entries that a sender puts in one frame, in bytes.
pub const FRAME_ENTRIES_BYTES: usize = 256 * 1024;
/// Maximum number of logs listed in one message.
pub const MESSAGE_LOGS_MAX: usize = 4096;
/// Number of logs that a sender puts in one [`Message::Frontier`]. After a message with that many, the receiver requests
/// the rest with [`Message::Resume`].
pub const FRONTIER_PAGE_LOGS: usize = 2048;
/// Maximum number of pulses in one message.
pub const PULSES_MAX: usize = 256;
/// Maximum number of log heights in one pulse.
pub const PULSE_HEIGHTS_MAX: usize = 256;
/// Maximum number of ranges beyond gaps that one pulse lists.
pub const PULSE_AHEAD_MAX: usize = 32;
/// Maximum size of a pulse without its signature, in bytes. Fits all lists at their maximum length.
pub const PULSE_BYTES_MAX: usize = 8 * 1024;

/// A message on a link between two nodes. Decode a received one with [`Message::from_bytes`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "undocumented fields are self-explanatory")]
pub enum Message {
    /// The first message on a link, sent by both sides.
    Hello(Hello),
    /// A received hello whose range of versions excludes [`PROTOCOL_VERSION`]. Its other fields were not decoded.
    IncompatibleHello { version: u16, version_min: u16 },
    /// Requests the charter epochs after `after`, the sender's current epoch.
    WantCharter { after: u64 },
    /// A complete charter of at most [`CHARTER_PART_BYTES_MAX`], as encoded by [`crate::charter::Charter::encode`].
    Charter { bytes: Vec<u8> },
    /// The sender's frontier (version vector).
    Frontier(FrontierDigest),
    /// A node's signed state announcement, which is flooded through the mesh.
    Beacon(SignedBeacon),
    /// Announces the sender's new log heights. The receiver pulls any entries that do not arrive by push.
    Have { heights: Vec<(LogId, u64)> },
    /// Requests a range of entries.
    Want(Want),
    /// Entries, either pushed or sent in response to a request.
    Entries(EntriesFrame),
    /// Ends the response to a [`Want`].
    Done {
        request: u32,
        /// Whether the server stopped at the byte budget. If so, the rest must be requested again.
        more: bool,
    },
    /// Proof that a log has forked. Its trunk ends before the conflicting headers.
    Fork(Box<ForkProof>),
    /// Requests the receiver's header at a sequence number, to find the point where two chains diverge.
    Probe { log: LogId, seq: u64 },
    /// Response to a [`Message::Probe`].
    Header {
        log: LogId,
        seq: u64,
        /// The stored header, or `None` if the sender does not have that entry.
        header: Option<SignedHeader>,
    },
    /// Requests the list of the receiver's strays for a forked log.
    WantStrayList { log: LogId },
    /// Lists strays that the sender stores.
    StrayList(StrayList),
    /// Requests specific strays. The response is entries followed by [`Message::Done`].
    WantStrays {
        /// Request id, unique on this link.
        request: u32,
        log: LogId,
        /// Sequence number and hash of each requested stray.
        items: Vec<(u64, EntryHash)>,
    },
    /// Reports the hash of the last frontier received from the peer, so that the peer can send a delta.
    ///
    /// Before the hello, it allows the peer's next frontier to list only the logs that changed. Later, it requests
    /// those changes.
    Resume {
        /// The result of [`crate::Frontier::hash`], or all zeros if no frontier has been received.
        last_frontier: [u8; 32],
    },
    /// Pulses of one or more nodes: the frequently changing state that beacons omit.
    Pulses {
        /// At most [`PULSES_MAX`] pulses from distinct nodes, each of at most [`PULSE_BYTES_MAX`]. Senders keep the
        /// message below [`FRAME_ENTRIES_BYTES`].
        pulses: Vec<SignedPulse>,
    },
    /// Rejects the link. The sender closes it afterwards.
    Rejected {
        /// Reason for the receiver's operator, of at most [`REJECT_REASON_BYTES_MAX`] bytes.
        reason: String,
    },
    /// A message of the agreement protocol between nodes of the same site, opaque to this layer.
    Site {
        /// Encoded message of at most [`SITE_BYTES_MAX`] bytes.
        bytes: Vec<u8>,
    },
    /// A part of a charter that is too large for [`Message::Charter`].
    CharterPart(CharterPart),
    /// Requests the part of the receiver's charter that starts at `offset`, in bytes.
    WantCharterPart { offset: u64 },
    /// Requests what another node of the same site has recorded about outages in a period.
    WantOutages {
        /// Request id, unique among the sender's requests of this kind.
        request: u32,
        since: WallMs,
        until: WallMs,
    },
    /// A part of the response to [`Message::WantOutages`], opaque to this layer.
    Outages {
        request: u32,
        /// Whether this part completes the response.
        is_last: bool,
        /// At most [`OUTAGES_PART_BYTES_MAX`] bytes.
        bytes: Vec<u8>,
    },
    /// A received message of a later version, which is ignored.
    Unknown { number: u32 },
}

/// A part of an encoded charter.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct CharterPart {
    /// State hash of the charter, which tells the parts of different charters apart.
    pub state: [u8; 32],
    /// Offset of the part in bytes.
    pub offset: u64,
    /// Whether this part completes the charter.
    pub is_last: bool,
    /// At most [`CHARTER_PART_BYTES_MAX`] bytes.
    pub bytes: Vec<u8>,
}

/// Maximum number of bytes of a charter in one message.
pub const CHARTER_PART_BYTES_MAX: usize = 768 * 1024;
/// Maximum length of the reason in [`Message::Rejected`], in bytes.
pub const REJECT_REASON_BYTES_MAX: usize = 1024;
/// Maximum size of the payload of [`Message::Site`], in bytes.
pub const SITE_BYTES_MAX: usize = 512 * 1024;
/// Maximum size of the payload of [`Message::Outages`], in bytes.
pub const OUTAGES_PART_BYTES_MAX: usize = 64 * 1024;

/// The sender's strays for a forked log: all of them in response to a request, and otherwise only new ones.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct StrayList {
    /// The forked log.
    pub log: LogId,
    /// The fork point known to the sender.
    pub fork_point: u64,
    /// Hash of the last trunk entry, or all zeros if the trunk is empty. `None` while the sender's trunk is incomplete.
    pub trunk: Option<EntryHash>,
    /// The head of the log in the sender's frontier.
    pub head: EntryHash,
    /// Whether this message and the ones immediately before it list all the sender's strays.
    pub complete: bool,
    /// Sequence number and hash of each stray, sorted. At most [`crate::limits::MESSAGE_STRAYS_MAX`].
    pub items: Vec<(u64, EntryHash)>,
}

/// Handshake message that introduces a node on a link.
#[derive(Clone, Debug, PartialEq, Eq, Encode)]
pub struct Hello {
    /// Newest protocol version that the sender supports.
    pub version: u16,
    /// Oldest protocol version that the sender supports.
    pub version_min: u16,
    /// The sender's encoded certificate.
    pub certificate: Vec<u8>,
    /// Hash of the first charter epoch, which identifies the federation.
    pub founding: [u8; 32],
    /// Number of the sender's current charter epoch.
    pub charter_epoch: u64,
    /// State hash of the sender's charter.
    pub charter_hash: [u8; 32],
    /// Hash of the sender's frontier.
    pub frontier_hash: [u8; 32],
    /// The sender's wall-clock time, used to detect clock skew.
    pub clock: WallMs,
    /// Whether the sender's way to other sites is metered.
    pub uplink: Uplink,
}

/// The last field of a [`Hello`]. Either end can make a link metered (docs/design/gossip.md).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Uplink {
    /// The field is absent, or has an unknown value. It counts as unmetered.
    #[default]
    Unstated = 0,
    /// The sender has no reason to save traffic.
    Unmetered = 1,
    /// The sender has measured a long round-trip time, or its operator has declared the uplink metered.
    Metered = 2,
}

/// A frontier, or a delta of one, in wire format.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
pub struct FrontierDigest {
    /// Whether `heads` lists all the sender's logs, instead of only those that changed since the last frontier sent to
    /// this peer.
    pub complete: bool,
    /// Id, height and head hash of each log.
    pub heads: Vec<(LogId, u64, EntryHash)>,
}

/// Anti-entropy request for a range of one log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub struct Want {
    /// Request id, unique on this link.
    pub request: u32,
    /// Log to read from.
    pub log: LogId,
    /// First requested sequence number.
    pub from: u64,
    /// End of the range, exclusive.
    pub to: u64,
    /// Classes of the entries to return.
    pub classes: WantClasses,
    /// Uncompressed bytes after which the server stops and sets `more` in [`Message::Done`].
    pub budget: u32,
}

impl Want {
    /// Returns the requested sequence numbers.
    #[must_use]
    pub fn range(&self) -> SeqRange {
        SeqRange::new(self.from, self.to)
    }
}

/// Class filter of a [`Want`].
///
/// A node requests urgent entries first and then the remaining classes, so that no entry is transferred twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum WantClasses {
    /// All classes.
    All = 0,
    /// All classes, ahead of any backlog. This is for the few entries that urgent ones depend on.
    Expedited = 1,
    /// Routine and bulk entries.
    Rest = 2,
    /// Flash entries only.
    Flash = 3,
    /// Priority entries only.
    Priority = 4,
    /// Routine entries only.
    Routine = 5,
    /// Flash and follow-up entries.
    Urgent = 6,
    /// Follow-up entries only.
    FollowUp = 7,
    /// Bulk entries only.
    Bulk = 8,
}

impl WantClasses {
    /// Returns whether the filter matches `class`.
    #[must_use]
    pub fn include(self, class: Class) -> bool {
        match self {
            WantClasses::All | WantClasses::Expedited => true,
            WantClasses::Urgent => class.is_urgent(),
            WantClasses::Rest => !class.is_prioritised(),
            single => single == WantClasses::from(class),
        }
    }

    /// Returns whether the response is sent ahead of the bulk lane.
    #[must_use]
    pub fn is_prioritised(self) -> bool {
        self.response_class() != Class::Bulk
    }

    /// Returns whether the response starts at the end of the range, so that its budget is spent on the newest entries.
    #[must_use]
    pub fn is_newest_first(self) -> bool {
        self.is_prioritised() && self != WantClasses::Expedited
    }

    /// Returns the class that determines the urgency of the response.
    #[must_use]
    pub fn response_class(self) -> Class {
        match self {
            WantClasses::Expedited
            | WantClasses::Urgent
            | WantClasses::Flash
            | WantClasses::FollowUp => Class::Flash,
            WantClasses::Priority => Class::Priority,
            WantClasses::Routine => Class::Routine,
            WantClasses::All | WantClasses::Rest | WantClasses::Bulk => Class::Bulk,
        }
    }
}

impl From<Class> for WantClasses {
    fn from(class: Class) -> WantClasses {
        match class {
            Class::Flash => WantClasses::Flash,
            Class::FollowUp => WantClasses::FollowUp,
            Class::Priority => WantClasses::Priority,
            Class::Routine => WantClasses::Routine,
            Class::Bulk => WantClasses::Bulk,
        }
    }
}

// A full frame plus the largest entry must fit the frame limit, even if it is incompressible.
const _: () = assert!(FRAME_ENTRIES_BYTES + ENTRY_BYTES_MAX + 64 * 1024 <= FRAME_BYTES_MAX);

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::codec;

    #[test]
    fn maximum_log_count_fits_in_one_message() {
        // Real ids and hashes are incompressible, so the uncompressed size is the size on the wire.
        let log = |number: usize| LogId([u8::try_from(number % 251).expect("small"); 16]);
        let heads = (0..MESSAGE_LOGS_MAX)
            .map(|n| (log(n), u64::MAX, EntryHash([7; 32])))
            .collect();
        let frontier = Message::Frontier(FrontierDigest {
            complete: true,
            heads,
        });

        let heights: Vec<_> = (0..MESSAGE_LOGS_MAX).map(|n| (log(n), u64::MAX)).collect();
        assert!(codec::encode(&frontier).len() < FRAME_BYTES_MAX / 2);
        assert!(codec::encode(&Message::Have { heights }).len() < FRAME_BYTES_MAX / 2);
    }

    #[test]
    fn oversized_length_is_rejected() {
        let bytes = vec![0; crate::limits::FRAME_INFLATED_BYTES_MAX + 1];
        let unlimited = bincode::config::standard();
        let encoded = bincode::encode_to_vec(Message::Charter { bytes }, unlimited).unwrap();

        let error = Message::from_bytes(&encoded).err().unwrap();
        assert_eq!(error.reason, "LimitExceeded");
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
            let _ = Message::from_bytes(&bytes);
        }
    }
}
