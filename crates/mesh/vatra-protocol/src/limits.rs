//! Protocol limits on untrusted input (`docs/reference/protocol.md`). Sizes are in bytes.

/// Maximum stored size of one change.
pub const CHANGE_BYTES_MAX: usize = 64 * 1024;
/// Maximum number of changes in one entry.
pub const ENTRY_CHANGES_MAX: usize = 256;
/// Maximum sequence number of an entry. Pruning and restoration address a change as `512 * seq + index` in 64 bits.
pub const SEQ_MAX: u64 = (1 << 54) - 1;
/// Maximum total stored size of the changes in one entry. A key announcement for [`MEMBERS_MAX`] readers takes 152 KiB.
pub const ENTRY_BYTES_MAX: usize = 160 * 1024;
/// Maximum compressed size of a frame on a link.
pub const FRAME_BYTES_MAX: usize = 1024 * 1024;
/// Maximum decompressed size of a frame on a link.
pub const FRAME_INFLATED_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Maximum number of operations in one change.
pub const CHANGE_OPS_MAX: usize = 256;
/// Maximum number of causal dependencies of one edit.
pub const CHANGE_DEPS_MAX: usize = 16;
/// Maximum number of version vector entries in one edit.
pub const CHANGE_SEEN_MAX: usize = 256;
/// Maximum number of writers of one record.
pub const RECORD_WRITERS_MAX: usize = 16;
/// Maximum length of a field or set name.
pub const FIELD_NAME_BYTES_MAX: usize = 64;
/// Maximum length of the key of a set element.
pub const SET_KEY_BYTES_MAX: usize = 2048;
/// Maximum length of a record's external id, such as a STIX id.
pub const EXTERNAL_ID_BYTES_MAX: usize = 512;
/// Maximum length of one member's history in a section. Each change, written key and version vector entry counts once.
pub const SECTION_HISTORY_MAX: usize = 131_072;
/// Maximum size of one member's current content in a section. Values that it has replaced or removed do not count.
pub const SECTION_BYTES_MAX: usize = 2 * 1024 * 1024;
/// Use of a section limit, in percent, from which writers are warned.
pub const SECTION_WARNING_PERCENT: usize = 80;
/// Maximum number of links per node.
pub const LINKS_MAX: usize = 64;
/// Maximum number of members in a federation.
pub const MEMBERS_MAX: usize = 64;
/// Maximum number of logs that a node tracks per peer, in addition to the logs that it knows.
pub const UNKNOWN_LOGS_MAX: usize = 4096;
/// Maximum number of predecessors that entry 0 of a log names.
pub const PREDECESSORS_MAX: usize = 64;
/// Maximum number of strays (entries at or after the fork point) kept per log. The first to arrive are kept.
pub const STRAYS_MAX: usize = 10_000;
/// Maximum number of strays stored per ended log. Void strays, and those that the cutoff's hash chain names, can exceed
/// [`STRAYS_MAX`].
pub const STORED_STRAYS_MAX: usize = 3 * STRAYS_MAX;
/// Maximum number of strays listed in one message.
pub const MESSAGE_STRAYS_MAX: usize = 4096;
/// Maximum number of strays in one request.
pub const WANT_STRAYS_MAX: usize = 256;
/// Maximum number of entries stored beyond a gap, per log.
pub const AHEAD_ENTRIES_MAX: usize = 16_384;
/// Number of further entries beyond a gap, per log and per member, if they are urgent entries, key announcements or
/// statements.
pub const AHEAD_RESERVE: usize = 1024;
/// Maximum number of entries stored beyond gaps per member, not counting the first [`AHEAD_FREE_MAX`] of each log.
pub const MEMBER_AHEAD_MAX: usize = 65_536;
/// Number of entries beyond a gap that each log may store regardless of its member's total.
pub const AHEAD_FREE_MAX: usize = 256;
/// Maximum number of changes per record that wait for their dependencies.
pub const PENDING_CHANGES_MAX: usize = 256;
/// Clock skew in milliseconds above which a warning is raised.
pub const CLOCK_SKEW_FLAG_MS: u64 = 5 * 60 * 1000;
/// Maximum number of entries in one frame, which bounds the signatures that a receiver verifies in one batch.
pub const FRAME_ENTRIES_MAX: usize = 4096;
/// Maximum size of an encoded beacon.
pub const BEACON_BYTES_MAX: usize = 128 * 1024;
/// Maximum duration of a maintenance window, in seconds. A receiver ends a longer one after this time.
pub const WINDOW_SECONDS_MAX: u64 = 8 * 60 * 60;
/// Maximum length of the software version in a hello message.
pub const SOFTWARE_BYTES_MAX: usize = 128;
/// Maximum size of a cursor that the nodes of a site share.
pub const SITE_CURSOR_BYTES_MAX: usize = 4 * 1024;
/// Size of the summary of a record in a stream row. The store treats a summary as opaque bytes.
pub const SUMMARY_BYTES: usize = 32;
