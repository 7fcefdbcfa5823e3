//! The route table.
//!
//! Each declaration gives a summary, the method, the path, the required role, the request, the response type and the handler
//! in `vatra-api`. A field of the request is a path parameter if the path names it. Otherwise its type decides whether it is a
//! query parameter, a header or the body; see [`Part`]. Doc comments become descriptions in the OpenAPI document, and
//! `describe` adds what the types do not express.

use serde_json::json;
use vatra_protocol::{EntryHash, LogId, MemberCode, NodeKey, RecordId, RecordPrefix, WallMs};
use vatra_schema::draft::{AlertDraft, AlertPatch, ContactDraft, ContactPatch, ResponseDraft};
use vatra_schema::enums::Tlp;
use vatra_schema::view::ContactView;

use crate::endpoint::{field_name, routes};
use crate::limits::{BULK_BODY_BYTES_MAX, BULK_LINES_MAX};
use crate::*;

const OPEN: Access = Access::Open;
const READ: Access = Access::Role(Role::Subscriber);
const WRITE: Access = Access::Role(Role::Contributor);
const OPERATE: Access = Access::Role(Role::Operator);
const ADMINISTER: Access = Access::Role(Role::Admin);

routes! {
    /// Publish an alert
    POST "/api/v1/alerts" WRITE CreateAlert {
        key: Option<IdempotencyKey>,
        /// Create the alert even if its external id belongs to one that ended and was pruned
        republish: bool,
        body: AlertDraft,
    } -> WriteResult => alerts::create, describe: |spec| {
        spec.describe_ok("The alert already existed");
        spec.write_result("201");
    };

    /// List the members that would be able to read an alert, without publishing it
    POST "/api/v1/alerts/preview" WRITE PreviewAlert { body: AlertDraft } -> Preview => alerts::preview;

    /// Publish alerts in bulk, one JSON object per line
    POST "/api/v1/alerts/bulk" WRITE CreateAlerts {
        key: Option<IdempotencyKey>,
        /// Update existing alerts that have the same external id
        update: bool,
    } -> Lines<BulkLine> => bulk::create, class: Upload, describe: |spec| {
        let description = format!("One alert per line; at most {BULK_LINES_MAX} lines and {BULK_BODY_BYTES_MAX} bytes.");
        let schema = spec.schemas.request::<AlertDraft>();
        spec.body(true, &description, NDJSON, schema);
        spec.describe_ok("One result per request line, in order. A rejected line does not necessarily end the response");
    };

    /// List alerts, most recently received first
    GET "/api/v1/alerts" READ ListAlerts { query: ListParameters } -> PageResponse<AlertListItem> => alerts::list;

    /// Create or update an alert by its external id
    PUT "/api/v1/alerts/by-external-id/{id}" WRITE PutAlert { id: ExternalId, if_match: IfMatch, body: AlertDraft }
        -> WriteResult => alerts::put, describe: OperationSpec::created;

    /// Get an alert
    GET "/api/v1/alerts/{id}" READ ReadAlert { id: RecordId } -> AlertDetail => alerts::read, describe: OperationSpec::etag;

    /// Update fields of an alert
    PATCH "/api/v1/alerts/{id}" WRITE UpdateAlert { id: RecordId, if_match: IfMatch, body: AlertPatch }
        -> WriteResult => alerts::update;

    /// Set this member's response to an alert
    PUT "/api/v1/alerts/{id}/response" WRITE RespondToAlert { id: RecordId, if_match: IfMatch, body: ResponseDraft }
        -> WriteResult => alerts::respond;

    /// Withdraw an alert
    POST "/api/v1/alerts/{id}/cancel" WRITE CancelAlert { id: RecordId, if_match: IfMatch, body: ClosingBody }
        -> WriteResult => alerts::cancel;

    /// Resolve an alert because its threat or incident has ended
    POST "/api/v1/alerts/{id}/resolve" WRITE ResolveAlert { id: RecordId, if_match: IfMatch, body: ClosingBody }
        -> WriteResult => alerts::resolve;

    /// Replace an alert with a copy for a different audience
    POST "/api/v1/alerts/{id}/readdress" WRITE ReaddressAlert { id: RecordId, if_match: IfMatch, body: ReaddressRequest }
        -> ReaddressResult => alerts::readdress, describe: |spec| {
        spec.responses.insert("201".to_owned(), spec.responses["200"].clone());
    };

    /// Show what readdressing an alert would do, without replacing it
    POST "/api/v1/alerts/{id}/readdress/preview" WRITE PreviewReaddress { id: RecordId, if_match: IfMatch, body: ReaddressRequest }
        -> ReaddressPreview => alerts::preview_readdress;

    /// Claim an alert exclusively within this site
    POST "/api/v1/alerts/{id}/claim" WRITE ClaimAlert { id: RecordId, body: ClaimBody } -> Claim => claims::claim;

    /// Release the claim on an alert
    DELETE "/api/v1/alerts/{id}/claim" WRITE ReleaseAlert {
        id: RecordId,
        /// The `token` of the claim to release
        token: u64,
    } -> ClaimReleaseResult => claims::release;

    /// List the indicators of an alert
    GET "/api/v1/alerts/{id}/indicators" READ ReadAlertIndicators {
        id: RecordId,
        limit: Option<PageLimit>,
        cursor: Option<IndicatorCursor>,
    } -> IndicatorPage => alerts::indicators;

    /// List the changes to an alert, in order of arrival
    GET "/api/v1/alerts/{id}/history" READ ReadAlertHistory {
        id: RecordId,
        limit: Option<PageLimit>,
        cursor: Option<CursorText>,
    } -> PageResponse<HistoryItem> => alerts::history;

    /// Get the delivery state of an alert at each member
    GET "/api/v1/alerts/{id}/reach" READ ReadAlertReach { id: RecordId } -> Reach => alerts::reach;

    /// List the comments on an alert
    GET "/api/v1/alerts/{id}/comments" READ ListComments { id: RecordId } -> Comments => incidents::comments;

    /// Add a comment to an alert
    POST "/api/v1/alerts/{id}/comments" WRITE AddComment { id: RecordId, key: Option<IdempotencyKey>, body: CommentBody }
        -> WriteResult => incidents::add_comment;

    /// List the alerts that an alert links to, and those that link to it
    GET "/api/v1/alerts/{id}/related" READ ListRelatedAlerts { id: RecordId } -> RelatedAlerts => incidents::related;

    /// List the attachments of an alert, with the progress of their transfer
    GET "/api/v1/alerts/{id}/attachments" READ ListAttachments { id: RecordId } -> Attachments => incidents::attachments;

    /// Attach a file to an alert
    POST "/api/v1/alerts/{id}/attachments" WRITE UploadAttachment {
        id: RecordId,
        /// File name
        name: String,
        /// SHA-256 hash of the file in hexadecimal. If the body has another hash, nothing is stored
        sha256: Option<String>,
    } -> WriteResult => incidents::upload, class: Upload, describe: |spec| {
        let description = "The file, up to 16 MiB. The `Content-Type` is recorded as its media type.";
        spec.body(true, description, "application/octet-stream", json!({"type": "string", "format": "binary"}));
        let line = spec.schemas.request::<vatra_schema::string_schemas::Line>();
        spec.parameters.iter_mut().filter(|it| it["name"] == "name").for_each(|it| it["schema"] = line.clone());
    };

    /// Download an attachment, after verifying its hash
    GET "/api/v1/alerts/{id}/attachments/{sha256}" READ DownloadAttachment {
        id: RecordId,
        /// SHA-256 hash of the file in hexadecimal
        sha256: String,
    } -> Raw => incidents::download, describe: |spec| spec.ok("The file", "application/octet-stream", json!({}));

    /// Find the alerts that list any of up to 10,000 indicator values, and the members that sighted them
    POST "/api/v1/indicators/lookup" READ LookUpIndicators { filters: Filters, body: LookupBody }
        -> LookupResult => indicators::look_up, describe: |spec| {
        let needs_view = ["text", "external_id", "place", "awaiting", "exercise"];
        spec.parameters.retain(|parameter| needs_view.iter().all(|name| parameter["name"] != *name));
    };

    /// Extract indicators from free text, without storing anything
    POST "/api/v1/indicators/extract" READ ExtractIndicators { body: ExtractBody } -> ExtractionResult => indicators::extract;

    /// List the values that this member has reported as false positives, including those whose alerts are gone
    GET "/api/v1/false-positives" READ ListFalsePositives {} -> FalsePositives => indicators::list_false_positives;

    /// Withdraw this member's reports of a value, and list them
    POST "/api/v1/false-positives/withdraw" WRITE WithdrawFalsePositive { body: FalsePositiveBody }
        -> FalsePositives => indicators::withdraw_false_positive;

    /// List the contacts of all members
    GET "/api/v1/contacts" READ ListContacts { query: ListParameters } -> PageResponse<Stored<ContactView>> => contacts::list;

    /// Add a contact to this member's roster
    POST "/api/v1/contacts" WRITE CreateContact { key: Option<IdempotencyKey>, body: ContactDraft }
        -> WriteResult => contacts::create, describe: OperationSpec::created;

    /// Read contact drafts from a vCard file or a table, without storing anything
    POST "/api/v1/contacts/extract" READ ExtractContacts { body: VcardBody } -> ExtractedContacts => contacts::extract;

    /// List the sheets and columns of a table of contacts or shifts, without storing anything
    POST "/api/v1/contacts/outline" READ OutlineTable { body: OutlineBody } -> TableOutline => contacts::outline;

    /// Get a contact
    GET "/api/v1/contacts/{id}" READ ReadContact { id: RecordId }
        -> Stored<ContactView> => contacts::read, describe: OperationSpec::etag;

    /// Update fields of a contact
    PATCH "/api/v1/contacts/{id}" WRITE UpdateContact { id: RecordId, if_match: IfMatch, body: ContactPatch }
        -> WriteResult => contacts::update;

    /// Import a rota from iCalendar or a table as the shifts of a contact
    POST "/api/v1/contacts/{id}/shifts" WRITE ImportRota { id: RecordId, body: RotaBody } -> Rota => contacts::import_rota;

    /// Remove a contact from the roster
    DELETE "/api/v1/contacts/{id}" WRITE RemoveContact { id: RecordId, if_match: IfMatch } -> WriteResult => contacts::remove;

    /// List the contacts of one member
    GET "/api/v1/roster/{member}" READ ReadRoster { member: MemberCode, query: ListParameters }
        -> RosterPage => contacts::roster;

    /// Get the name, role and clearance of the current token
    GET "/api/v1/me" READ ReadMe {} -> Me => desk::me;

    /// List alerts with their progress at each member, by class, severity and recency. `status` defaults to `active`
    GET "/api/v1/board" READ ReadBoard {
        /// Order by the time of arrival only
        newest_first: bool,
        query: ListParameters,
    } -> PageResponse<BoardAlert> => desk::board;

    /// List this member's open attention items
    GET "/api/v1/attention" READ ReadAttention {
        /// List only the items that an acknowledgement closes, and up to 2,000 of them whatever their kind and member
        unacknowledged: bool,
    } -> Attention => attention::list;

    /// Acknowledge the listed versions of several alerts
    POST "/api/v1/attention/acknowledge" WRITE AcknowledgeAttention { body: AcknowledgeItemsBody }
        -> AcknowledgedAlerts => attention::acknowledge;

    /// List the open attention items of an alert, even if the whole list omits them
    GET "/api/v1/alerts/{id}/attention" READ ReadAlertAttention { id: RecordId } -> Attention => attention::of_alert;

    /// Clear attention items of an alert for the whole member
    POST "/api/v1/alerts/{id}/attention/clear" WRITE ClearAttention { id: RecordId, body: ClearBody }
        -> WriteResult => attention::clear;

    /// Clear attention items about this site or about a removed alert
    POST "/api/v1/attention/clear" WRITE ClearSiteAttention { body: ClearBody } -> WriteResult => attention::clear_site;

    /// List who is on call at each member
    GET "/api/v1/on-call" READ ReadOnCall {} -> OnCallList => desk::on_call;

    /// Store a note or the outcome of a call for this member's own desks
    POST "/api/v1/duty/notes" WRITE AddNote { body: NoteBody } -> WriteResult => desk::add_note, describe: |spec| {
        <Option<IdempotencyKey> as Part>::describe("key", "", spec);
    };

    /// Get the shift report: open incidents, notes and on-call contacts
    GET "/api/v1/duty" READ ReadDuty {
        /// Start of the period in which alerts count as new. Defaults to 12 hours ago
        since: Option<WallMs>,
    } -> DutyReport => desk::duty;

    /// List this site's claims on alerts
    GET "/api/v1/claims" READ ListClaims {} -> Claims => claims::list;

    /// List the audiences that this node can read, with their digests
    GET "/api/v1/audiences" READ ListAudiences {} -> Audiences => desk::audiences;

    /// Get the current charter
    GET "/api/v1/charter" READ ReadCharter {
        /// Also return the whole charter with its signatures. Requires the operator role
        signed: bool,
    } -> CharterStatus => desk::charter;

    /// Apply signed revocations, sealing key rotations and epochs to the charter
    POST "/api/v1/charter" ADMINISTER UpdateCharter {
        /// A charter file, which the node merges with its own charter.
        body: CharterFile,
    } -> CharterUpdate => node::update_charter;

    /// Get the mesh topology
    GET "/api/v1/mesh" READ ReadMesh {} -> MeshStatus => desk::mesh;

    /// Get the site's outages, the availability of each member, and the urgent alerts that were late
    GET "/api/v1/outages" READ ReadOutages {
        /// Start of the period. Defaults to 24 hours before its end
        since: Option<WallMs>,
        /// End of the period. Defaults to the current time, which it never exceeds
        until: Option<WallMs>,
    } -> OutageReport => outages::report;

    /// Create a single-use console login code for the current token, valid for one minute
    POST "/api/v1/login-codes" READ OfferLogin {} -> LoginCode => login::create_code;

    /// Exchange a login code for a session
    POST "/login" OPEN Login { body: LoginBody } -> LoginToken => login::exchange_code;

    /// List the ways to sign in
    GET "/login/options" OPEN ReadLoginOptions {} -> LoginOptions => login::options;

    /// Start a sign-in at the identity provider
    POST "/login/oidc" OPEN BeginSso {} -> SsoRedirect => login::begin_sso;

    /// Complete a sign-in at the identity provider, and set the session cookie
    POST "/login/oidc/callback" OPEN CompleteSso { body: SsoCallback } -> SessionEnd => login::complete_sso;

    /// End the current session
    DELETE "/api/v1/session" READ SignOut {} -> SessionEnd => login::sign_out;

    /// Revoke a token, or the sessions of a person, at every node of this site
    POST "/api/v1/token-revocations" ADMINISTER RevokeToken { body: RevokeTokenBody } -> TokenRevocation => login::revoke;

    /// Stream events as server-sent events
    GET "/api/v1/stream" READ FollowStream { query: StreamParameters }
        -> Raw => streams::server_sent_events, class: Subscription, describe: |spec| {
        let description = "An unbounded event stream. The SSE `id` field is the cursor and `data` is the event";
        let schema = spec.schemas.response::<Event>();
        spec.ok(description, "text/event-stream", schema);
    };

    /// Stream events as NDJSON
    GET "/api/v1/stream.ndjson" READ FollowStreamLines { query: StreamParameters }
        -> Lines<Event> => streams::lines, class: Subscription,
        describe: |spec| spec.describe_ok("An unbounded event stream, with one event per line");

    /// List named subscriptions and sinks with their progress
    GET "/api/v1/subscriptions" READ ListSubscriptions {} -> SubscriptionList => subscriptions::list;

    /// Create or replace a subscription or sink
    PUT "/api/v1/subscriptions/{name}" ADMINISTER PutSubscription { name: SubscriptionName, body: SubscriptionRequest }
        -> NamedSubscription => subscriptions::put;

    /// Remove a subscription
    DELETE "/api/v1/subscriptions/{name}" OPERATE RemoveSubscription { name: SubscriptionName }
        -> NamedSubscription => subscriptions::remove;

    /// Acknowledge events up to a cursor
    POST "/api/v1/subscriptions/{name}/acknowledge" READ AcknowledgeStream { name: SubscriptionName, body: AcknowledgeBody }
        -> NamedSubscription => subscriptions::acknowledge;

    /// Send a test page through a sink to the people on shift
    POST "/api/v1/subscriptions/{name}/test" OPERATE TestSink { name: SubscriptionName } -> TestPages => subscriptions::test;

    /// Pause delivery, keeping the cursor
    POST "/api/v1/subscriptions/{name}/pause" OPERATE PauseSubscription { name: SubscriptionName }
        -> NamedSubscription => subscriptions::pause;

    /// Resume delivery, and retry the dead letters
    POST "/api/v1/subscriptions/{name}/resume" OPERATE ResumeSubscription { name: SubscriptionName }
        -> NamedSubscription => subscriptions::resume;

    /// Redeliver events from a given time
    POST "/api/v1/subscriptions/{name}/replay" OPERATE ReplaySubscription { name: SubscriptionName, body: ReplayBody }
        -> NamedSubscription => subscriptions::replay;

    /// Discard a sink's dead letters
    POST "/api/v1/subscriptions/{name}/discard" OPERATE DiscardDeadLetters { name: SubscriptionName, body: DiscardBody }
        -> NamedSubscription => subscriptions::discard;

    /// List the sources that the site polls, with their state
    GET "/api/v1/sources" OPERATE ListSources {} -> SourceList => sources::list;

    /// Add or replace a source
    PUT "/api/v1/sources/{name}" ADMINISTER PutSource { name: SourceName, body: SourceRequest } -> SourceStatus => sources::put;

    /// Remove a source, keeping its alerts
    DELETE "/api/v1/sources/{name}" OPERATE RemoveSource { name: SourceName } -> SourceStatus => sources::remove;

    /// Start a poll now. The source is `pending` until the poll has ended
    POST "/api/v1/sources/{name}/run" OPERATE RunSource {
        name: SourceName,
        /// Resume the source if it is paused after a restore or revocation. Requires an admin token, which becomes its creator
        approve: bool,
    } -> SourceStatus => sources::run;

    /// Export the site's sinks, sources and subscriptions, without their secrets
    GET "/api/v1/site" ADMINISTER ExportSite {} -> SiteExport => site::export;

    /// Compare the site's sinks, sources and subscriptions with a declaration, without changing them
    POST "/api/v1/site/diff" ADMINISTER DiffSite { body: SiteDeclaration } -> SiteDiff => site::diff, class: Slow;

    /// Import the items of a converted document, under the same rules as those of a source
    POST "/api/v1/imports" WRITE ImportItems { body: ImportRequest } -> ImportReport => sources::import;

    /// Receive a notification from the webhook of Prometheus Alertmanager
    POST "/api/v1/imports/alertmanager" WRITE ImportAlarms {
        /// TLP label of the alerts. Defaults to `amber`, or to the token's clearance if that is lower
        tlp: Option<Tlp>,
        /// Readers, separated by commas: member codes, `@group` or `@all`, or `@federation` to publish unsealed. Defaults to this member
        to: Option<ReaderList>,
        /// Affected sectors, separated by commas. Defaults to `digital-infrastructure`
        sector: Option<SectorList>,
        body: AlertmanagerBody,
    } -> ImportReport => sources::import_alarms;

    /// List the submissions in the inbox
    GET "/api/v1/inbox" WRITE ListSubmissions {} -> Submissions => submissions::list;

    /// Get the drafts of a submission
    GET "/api/v1/inbox/{submission}" WRITE ReadSubmission { submission: SubmissionId } -> Drafts => submissions::read;

    /// Publish the drafts of a submission
    POST "/api/v1/inbox/{submission}/release" WRITE ReleaseSubmission { submission: SubmissionId, body: ReleaseBody }
        -> Submission => submissions::release;

    /// Show the label and the readers that a release would give, without publishing anything
    POST "/api/v1/inbox/{submission}/release/preview" WRITE PreviewRelease { submission: SubmissionId, body: ReleaseBody }
        -> ReleasePreview => submissions::preview_release;

    /// Reject a submission with a reason
    POST "/api/v1/inbox/{submission}/reject" WRITE RejectSubmission { submission: SubmissionId, body: RejectBody }
        -> Submission => submissions::reject;

    /// Erase one of this member's alerts or contacts on every node
    POST "/api/v1/erasures/{id}" OPERATE Erase { id: RecordId, body: EraseBody } -> Erasure => erasures::erase;

    /// Get the members' confirmations of an erasure
    GET "/api/v1/erasures/{id}" OPERATE ReadErasure {
        /// Record id. The first 8 digits or the reference code are sufficient
        id: RecordPrefix,
    } -> Erasure => erasures::read;

    /// Delete an erased record without the grace period
    POST "/api/v1/erasures/{id}/delete" OPERATE DeleteNow { id: RecordId, body: DeleteNowBody }
        -> Erasure => erasures::delete_now;

    /// List suspended deletions and missing entries
    GET "/api/v1/deletions" OPERATE ListDeletions {} -> OpenDeletions => erasures::open_deletions;

    /// Confirm suspended deletions and missing entries
    POST "/api/v1/deletions/confirm" OPERATE ConfirmDeletions {} -> OpenDeletions => erasures::confirm_deletions;

    /// List the exercises in which this member participates
    GET "/api/v1/exercises" READ ListExercises {} -> Exercises => exercises::list;

    /// Start an exercise as its controller
    POST "/api/v1/exercises" OPERATE StartExercise { body: StartBody } -> ExerciseStatus => exercises::start;

    /// Run, pause or stop an exercise, or skip a step
    POST "/api/v1/exercises/{exercise}/control" OPERATE ControlExercise { exercise: ExerciseName, body: ControlCommand }
        -> ExerciseStatus => exercises::control;

    /// Get the node status
    GET "/api/v1/status" READ ReadStatus {} -> StatusResponse => node::status;

    /// Run health checks and get suggested fixes
    GET "/api/v1/doctor" OPERATE Diagnose {} -> Diagnosis => node::diagnose;

    /// Reload the node's configuration without a restart
    POST "/api/v1/reload" ADMINISTER Reload {} -> ReloadResult => node::reload;

    /// Write a store snapshot for `vatra node backup`
    POST "/api/v1/snapshot" ADMINISTER WriteSnapshot {} -> Raw => node::snapshot, class: Slow,
        describe: |spec| spec.ok("Success", "application/json", json!({"type": "object"}));

    /// List the stored logs and their heads
    GET "/api/v1/logs" OPERATE ListLogs {
        /// Return only the logs of this node
        node: Option<NodeKey>,
        /// Return only this log. Requires `seq` or `from`
        log: Option<LogId>,
        /// Return the entry with this sequence number instead of the last one. Requires `log`
        seq: Option<u64>,
        /// Count the changes in the entries of `log` from this sequence number
        from: Option<u64>,
        /// Stop counting before this sequence number
        to: Option<u64>,
        /// Count only the entry with this hash
        hash: Option<EntryHash>,
    } -> Logs => node::logs;

    /// List the changes of a member's contacts, for an erasure by the charter
    GET "/api/v1/logs/contacts/{member}" OPERATE ListContactChanges { member: MemberCode }
        -> ContactChanges => node::contact_changes;

    /// Serve feeds although the node has not caught up since its store was replaced
    POST "/api/v1/recovery/end" OPERATE EndRecovery {} -> RecoveryEnded => node::end_recovery;

    /// Cut links for a partition drill
    POST "/api/v1/links/cut" OPERATE CutLinks { body: CutRequest } -> CutRequest => links::cut;

    /// End all link cuts
    POST "/api/v1/links/heal" OPERATE HealLinks {} -> HealResult => links::heal;

    /// Announce a maintenance window for this node or its site
    POST "/api/v1/maintenance" OPERATE StartMaintenance { body: MaintenanceRequest } -> MaintenanceStarted => maintenance::start;

    /// End the maintenance window that this node has announced
    POST "/api/v1/maintenance/end" OPERATE EndMaintenance {} -> MaintenanceEnded => maintenance::end;

    /// List the members and nodes that are in quarantine at this site
    GET "/api/v1/quarantine" OPERATE ListQuarantine {} -> QuarantinedOrigins => quarantine::list;

    /// Withhold the changes of a member or node at this site
    POST "/api/v1/quarantine/add" OPERATE QuarantineOrigin { body: QuarantineBody } -> QuarantinedOrigins => quarantine::add;

    /// End a quarantine and apply the withheld changes
    POST "/api/v1/quarantine/release" OPERATE ReleaseOrigin { body: QuarantineBody }
        -> QuarantinedOrigins => quarantine::release;

    /// Export entries as a bundle for offline transfer
    POST "/api/v1/bundle/export" OPERATE ExportBundle {
        /// Omit the entries that all nodes of this member are known to have
        r#for: Option<MemberCode>,
        /// A receipt or frontier file from the receiving node. Entries that it covers are omitted.
        since: Option<ReceiptFile>,
    } -> Raw => bundles::export, class: Slow, describe: |spec| {
        spec.ok("The bundle. A truncated bundle is invalid", BUNDLE_TYPE, json!({}));
        spec.responses["200"]["headers"] = json!({ENTRIES_HEADER: {
            "description": "Upper bound on the number of entries in the bundle", "schema": {"type": "integer"},
        }});
    };

    /// Import a bundle, verifying all of it before applying any entry
    POST "/api/v1/bundle/import" OPERATE ImportBundle {}
        -> Lines<BundleLine> => bundles::import, class: Upload, describe: |spec| {
        spec.body(true, "A bundle, up to the size limit in the node's configuration.", BUNDLE_TYPE, json!({}));
        spec.describe_ok("Progress lines, followed by one line with the result or the problem");
    };

    /// Get a signed frontier file for this node
    GET "/api/v1/bundle/frontier" OPERATE ReadFrontier {} -> Raw => bundles::frontier,
        describe: |spec| spec.ok("A signed frontier file", RECEIPT_TYPE, json!({}));

    /// Get this OpenAPI document
    GET "/api/v1/openapi.json" READ ReadOpenapi {} -> Raw => node::openapi,
        describe: |spec| spec.ok("This OpenAPI document", "application/json", json!({"type": "object"}));

    /// Get Prometheus metrics
    GET "/metrics" READ ReadMetrics {} -> Raw => node::metrics,
        describe: |spec| spec.text("Metrics in Prometheus or OpenMetrics text format");

    /// Check that the process is running (liveness probe)
    GET "/livez" OPEN Live {} -> Raw => node::live, class: Probe, describe: |spec| spec.text("The process is running");

    /// Check that the node can store alerts (readiness probe)
    GET "/readyz" OPEN Ready {
        /// Also require that the node has its member's current sealing key, is not recovering, and reaches another member
        connected: bool,
    } -> Raw => node::ready, class: Probe, describe: |spec| spec.text("The node is ready");
}

impl Operation {
    /// Returns the OpenAPI `operationId`, which is the variant name in lower camel case.
    #[must_use]
    pub fn id(self) -> String {
        let name = format!("{self:?}");
        let mut chars = name.chars();
        chars.next().map_or_else(String::new, |first| {
            first.to_lowercase().chain(chars).collect()
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn routes_are_unique_and_only_probes_and_login_are_open() {
        let mut seen = BTreeSet::new();
        for Route {
            method,
            path,
            access,
            operation,
            ..
        } in ROUTES
        {
            assert!(
                seen.insert((path, method.as_str())),
                "duplicate route {method} {path}"
            );

            let is_open = matches!(operation, Operation::Live | Operation::Ready)
                || path.starts_with("/login");
            assert_eq!(*access == Access::Open, is_open, "{path}");

            let is_allowed_for_subscribers = matches!(
                operation,
                Operation::OfferLogin
                    | Operation::SignOut
                    | Operation::AcknowledgeStream
                    | Operation::LookUpIndicators
                    | Operation::ExtractIndicators
                    | Operation::ExtractContacts
                    | Operation::OutlineTable
            );
            let writes = !method.is_safe() && !is_allowed_for_subscribers;
            assert!(
                !writes || *access != READ,
                "{method} {path} writes but requires only the subscriber role"
            );
        }
    }

    #[test]
    fn every_placeholder_in_path_has_field() {
        for route in ROUTES {
            let mut schemas = Schemas::new();
            let spec = OperationSpec::of(route, &mut schemas);
            let in_path = spec
                .parameters
                .iter()
                .filter(|parameter| parameter["in"] == "path");
            assert_eq!(
                in_path.count(),
                route.path.matches('{').count(),
                "{}",
                route.path
            );
        }
    }
}
