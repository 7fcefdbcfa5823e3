//! Limits on requests and responses. Sizes are in bytes.

/// Maximum size of a buffered request body. Sufficient for an alert with 20,000 indicators.
pub const BODY_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Maximum size of a bulk request body, which is streamed rather than buffered.
pub const BULK_BODY_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// Maximum size of one line of a bulk request.
pub const BULK_LINE_BYTES_MAX: usize = BODY_BYTES_MAX;
/// Maximum number of lines in a bulk request.
pub const BULK_LINES_MAX: u64 = 200_000;
/// Maximum number of bulk lines that are submitted to the node as one group and committed together.
pub const BULK_GROUP_LINES: usize = 256;
/// Size at which a group of bulk lines is full. The group's last line may take it past this size.
pub const BULK_GROUP_BYTES_MAX: usize = 512 * 1024;
/// Maximum number of groups of one bulk request that are parsed or committed concurrently.
pub const BULK_GROUPS_IN_FLIGHT: usize = 4;
/// Maximum number of oversized groups that are parsed or committed concurrently, across all bulk requests.
pub const BULK_LARGE_GROUPS_IN_FLIGHT: usize = 2;
/// Maximum number of bundle chunks buffered between a client and the node, in each direction.
pub const BUNDLE_CHUNKS_BUFFERED: usize = 8;
/// Maximum combined size of the request line and headers.
pub const HEADER_BYTES_MAX: usize = 16 * 1024;
/// Maximum number of request headers.
pub const HEADERS_MAX: usize = 64;
/// Size of a connection's buffer, in each direction.
pub const CONNECTION_BUFFER_BYTES: usize = 64 * 1024;
/// Amount of unsent data at which the kernel accepts no more from a connection. Data in flight does not count.
pub const SOCKET_UNSENT_BYTES: u32 = 32 * 1024;
/// Memory that is charged for a download: two chunks, and the buffers of TLS and of the kernel.
pub const SLOW_READER_BYTES: usize = 256 * 1024;
/// Maximum nesting depth of objects and arrays in a JSON body.
pub const JSON_DEPTH_MAX: usize = 16;
/// Maximum number of elements in one array or object of a JSON body. No list of a record is longer.
pub const JSON_ELEMENTS_MAX: usize = vatra_schema::fields::INDICATORS_TOTAL_MAX;
/// Maximum number of values in a JSON body. Sufficient for 20,000 indicators that have all their fields.
pub const JSON_VALUES_MAX: usize = 300_000;
/// Maximum number of arrays and objects in a JSON body.
pub const JSON_CONTAINERS_MAX: usize = 300_000;
/// Replaces [`JSON_ELEMENTS_MAX`] for a body with many records: an import, a TAXII envelope or a group of alarms.
pub const BATCH_ELEMENTS_MAX: usize = 100_000;
/// Replaces [`JSON_VALUES_MAX`] for such a body.
pub const BATCH_VALUES_MAX: usize = 1_000_000;
/// Replaces [`JSON_DEPTH_MAX`] for a TAXII envelope, whose objects can have any extensions.
pub const ENVELOPE_DEPTH_MAX: usize = 64;
/// Maximum number of query parameters.
pub const PARAMETERS_MAX: usize = 48;
/// Default number of items per page.
pub const PAGE_ITEMS_DEFAULT: usize = 100;
/// Maximum number of items per page.
pub const PAGE_ITEMS_MAX: usize = 1000;
/// Maximum number of one member's alerts in a duty report. Those that have responses are counted separately.
pub const DUTY_ALERTS_MAX: usize = 100;
/// Maximum number of outages in a report, and of late alerts.
pub const OUTAGE_ROWS_MAX: usize = 10_000;
/// Maximum number of attention items of one kind about one member. Urgent and extreme ones are counted separately.
pub const ATTENTION_KIND_ITEMS_MAX: usize = 50;
/// Maximum number of attention items that are listed for one acknowledgement, and that it may name.
pub const ACKNOWLEDGED_ITEMS_MAX: usize = 2_000;
/// Maximum number of attention items that a reply or a call may name.
pub const SEEN_ITEMS_MAX: usize = 10_000;
/// Maximum number of values in one indicator lookup.
pub const LOOKUP_VALUES_MAX: usize = 10_000;
/// Maximum number of alerts that a lookup lists for one value.
pub const LOOKUP_ALERTS_MAX: usize = 10;
/// Maximum number of matching indicators that one lookup examines, for all its values together.
pub const LOOKUP_MATCHES_MAX: usize = 1_000_000;
/// Maximum size of a text from which indicators are extracted.
pub const EXTRACT_BYTES_MAX: usize = 1024 * 1024;
/// Size at which a page ends. The page's last item may take it past this size.
pub const PAGE_BYTES_MAX: usize = 1024 * 1024;
/// Target size of the chunks in which a page is read from the store. A chunk has at least one item.
pub const PAGE_CHUNK_BYTES: usize = 64 * 1024;
/// Responses up to this size are exempt from the memory limit, so that a client always learns the outcome of a write.
pub const SMALL_RESPONSE_BYTES: usize = 16 * 1024;
/// Maximum duration of a link cut in a drill, in seconds.
pub const CUT_SECONDS_MAX: u64 = 24 * 60 * 60;
/// Maximum number of members in one link cut.
pub const CUT_MEMBERS_MAX: usize = vatra_protocol::limits::MEMBERS_MAX;
/// Maximum number of single nodes in a link cut.
pub const CUT_NODES_MAX: usize = 256;
/// Maximum duration of a maintenance window, in seconds. Other nodes honour no longer one.
pub const MAINTENANCE_SECONDS_MAX: u64 = 8 * 60 * 60;
/// Maximum length of an idempotency key, in bytes.
pub const IDEMPOTENCY_KEY_BYTES_MAX: usize = 255;
/// Maximum length of a subscription name, in bytes.
pub const SUBSCRIPTION_NAME_BYTES_MAX: usize = 64;
/// Maximum length of a reason, in characters.
pub const REASON_CHARS_MAX: usize = 256;
/// Target size of the chunks into which a stream coalesces queued events.
pub const STREAM_CHUNK_BYTES: usize = 32 * 1024;
/// Size at which a chunk of a feed file or blocklist ends. Its last record may take it past this size.
pub const DOWNLOAD_CHUNK_BYTES: usize = 64 * 1024;
