//! The route table: method, path, required role, operation and summary of every route.
//!
//! Both the router and the OpenAPI document are generated from this table, so they cannot diverge.

use axum::http::Method;

use crate::auth::Role;

/// Access requirement of a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// No token is required. Used for health probes and for the login code exchange.
    Open,
    /// A token with at least this role is required.
    Role(Role),
}

/// Selects the timeout and concurrency limit that apply to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestClass {
    /// A health probe, exempt from concurrency limits so that it is served even under load.
    Probe,
    /// An ordinary request, subject to the request timeout and the concurrent request limit.
    Standard,
    /// A long-running request with no overall timeout. Its handler applies its own limits.
    Streaming,
    /// An event stream, which has no timeout and counts against the subscriber limit.
    Subscription,
}

/// An entry in the route table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Route {
    /// HTTP method.
    pub method: Method,
    /// Path template, with parameters in braces.
    pub path: &'static str,
    /// Access requirement.
    pub access: Access,
    /// Operation that the route performs.
    pub operation: Operation,
    /// One-line summary for the OpenAPI document.
    pub summary: &'static str,
}

const OPEN: Access = Access::Open;
const READ: Access = Access::Role(Role::Subscriber);
const WRITE: Access = Access::Role(Role::Contributor);
const OPERATE: Access = Access::Role(Role::Operator);
const ADMINISTER: Access = Access::Role(Role::Admin);

/// Generates [`ROUTES`] and [`Operation`] from one table.
macro_rules! routes {
    ($($method:ident $path:literal $access:ident $operation:ident $summary:literal)+) => {
        /// All routes that the OpenAPI document describes.
        pub const ROUTES: &[Route] = &[$(Route {
            method: Method::$method,
            path: $path,
            access: $access,
            operation: Operation::$operation,
            summary: $summary,
        }),+];

        /// The operation that a route performs.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub enum Operation {
            $(#[doc = $summary] $operation,)+
            /// Any TAXII request
            Taxii,
            /// Download a feed file
            Feed,
        }
    };
}

routes! {
    POST "/api/v1/alerts" WRITE CreateAlert "Publish an alert"
    POST "/api/v1/alerts/bulk" WRITE CreateAlerts "Publish alerts in bulk, one JSON object per line"
    GET "/api/v1/alerts" READ ListAlerts "List alerts, most recently received first"
    PUT "/api/v1/alerts/by-external-id/{id}" WRITE PutAlert
        "Create or update an alert by its external id"
    GET "/api/v1/alerts/{id}" READ ReadAlert "Get an alert"
    PATCH "/api/v1/alerts/{id}" WRITE UpdateAlert "Update fields of an alert"
    PUT "/api/v1/alerts/{id}/response" WRITE RespondToAlert "Set this member's response to an alert"
    POST "/api/v1/alerts/{id}/cancel" WRITE CancelAlert "Withdraw an alert"
    POST "/api/v1/alerts/{id}/resolve" WRITE ResolveAlert "Resolve an alert because its threat or incident has ended"
    POST "/api/v1/alerts/{id}/readdress" WRITE ReaddressAlert "Replace an alert with a copy for a different audience"
    POST "/api/v1/alerts/{id}/claim" WRITE ClaimAlert "Claim an alert exclusively within this site"
    DELETE "/api/v1/alerts/{id}/claim" WRITE ReleaseAlert "Release the claim on an alert"
    GET "/api/v1/alerts/{id}/indicators" READ ReadAlertIndicators "List the indicators of an alert"
    GET "/api/v1/alerts/{id}/history" READ ReadAlertHistory "List the changes to an alert, in order of arrival"
    GET "/api/v1/alerts/{id}/reach" READ ReadAlertReach "Get the delivery state of an alert at each member"
    GET "/api/v1/contacts" READ ListContacts "List the contacts of all members"
    POST "/api/v1/contacts" WRITE CreateContact "Add a contact to this member's roster"
    GET "/api/v1/contacts/{id}" READ ReadContact "Get a contact"
    PATCH "/api/v1/contacts/{id}" WRITE UpdateContact "Update fields of a contact"
    DELETE "/api/v1/contacts/{id}" WRITE RemoveContact "Remove a contact from the roster"
    GET "/api/v1/roster/{member}" READ ReadRoster "List the contacts of one member"
    GET "/api/v1/me" READ ReadMe "Get the name, role and clearance of the current token"
    GET "/api/v1/board" READ ReadBoard "List active alerts with their progress at each member"
    GET "/api/v1/duty" READ ReadDuty
        "Get the shift report: new, undelivered and unacknowledged alerts, and on-call contacts"
    GET "/api/v1/claims" READ ListClaims "List this site's claims on alerts"
    GET "/api/v1/audiences" READ ListAudiences "List the audiences that this node can read, with their digests"
    GET "/api/v1/charter" READ ReadCharter "Get the current charter"
    GET "/api/v1/mesh" READ ReadMesh "Get the mesh topology"
    POST "/api/v1/login-codes" READ OfferLogin
        "Create a single-use console login code for the current token, valid for one minute"
    POST "/login" OPEN Login "Exchange a login code for a token"
    GET "/api/v1/stream" READ FollowStream "Stream events as server-sent events"
    GET "/api/v1/stream.ndjson" READ FollowStreamLines "Stream events as NDJSON"
    GET "/api/v1/subscriptions" READ ListSubscriptions
        "List named subscriptions and sinks with their progress"
    PUT "/api/v1/subscriptions/{name}" ADMINISTER PutSubscription "Create or replace a subscription or sink"
    DELETE "/api/v1/subscriptions/{name}" OPERATE RemoveSubscription "Remove a subscription"
    POST "/api/v1/subscriptions/{name}/acknowledge" READ AcknowledgeStream "Acknowledge events up to a cursor"
    POST "/api/v1/subscriptions/{name}/pause" OPERATE PauseSubscription "Pause delivery, keeping the cursor"
    POST "/api/v1/subscriptions/{name}/resume" OPERATE ResumeSubscription "Resume delivery, dead letters first"
    POST "/api/v1/subscriptions/{name}/replay" OPERATE ReplaySubscription "Redeliver events from a given time"
    POST "/api/v1/subscriptions/{name}/discard" OPERATE DiscardDeadLetters "Discard a sink's dead letters"
    GET "/api/v1/inbox" WRITE ListSubmissions "List TAXII submissions"
    GET "/api/v1/inbox/{submission}" WRITE ReadSubmission "Get the drafts of a submission"
    POST "/api/v1/inbox/{submission}/release" WRITE ReleaseSubmission "Publish the drafts of a submission"
    POST "/api/v1/inbox/{submission}/reject" WRITE RejectSubmission "Reject a submission with a reason"
    POST "/api/v1/erasures/{id}" OPERATE Erase "Erase one of this member's alerts or contacts on every node"
    GET "/api/v1/erasures/{id}" OPERATE ReadErasure "Get the members' confirmations of an erasure"
    POST "/api/v1/erasures/{id}/delete" OPERATE DeleteNow "Delete an erased record without the grace period"
    GET "/api/v1/deletions" OPERATE ListDeletions "List suspended deletions and missing entries"
    POST "/api/v1/deletions/confirm" OPERATE ConfirmDeletions "Confirm suspended deletions and missing entries"
    GET "/api/v1/exercises" READ ListExercises "List the exercises in which this member participates"
    POST "/api/v1/exercises" OPERATE StartExercise "Start an exercise as its controller"
    POST "/api/v1/exercises/{exercise}/control" OPERATE ControlExercise "Run, pause or stop an exercise, or skip a step"
    GET "/api/v1/status" READ ReadStatus "Get the node status"
    GET "/api/v1/doctor" OPERATE Diagnose "Run health checks and get suggested fixes"
    POST "/api/v1/reload" ADMINISTER Reload "Reload the node's configuration without a restart"
    POST "/api/v1/snapshot" ADMINISTER WriteSnapshot "Write a store snapshot for `vatra node backup`"
    GET "/api/v1/logs" OPERATE ListLogs "List the stored logs and their heads"
    POST "/api/v1/links/cut" OPERATE CutLinks "Cut links for a partition drill"
    POST "/api/v1/links/heal" OPERATE HealLinks "End all link cuts"
    GET "/api/v1/quarantine" OPERATE ListQuarantine "List the members and nodes that are in quarantine at this site"
    POST "/api/v1/quarantine/add" OPERATE QuarantineOrigin "Withhold the new records of a member or node at this site"
    POST "/api/v1/quarantine/release" OPERATE ReleaseOrigin "End a quarantine and deliver the withheld events"
    POST "/api/v1/bundle/export" OPERATE ExportBundle "Export entries as a bundle for offline transfer"
    POST "/api/v1/bundle/import" OPERATE ImportBundle
        "Import a bundle, verifying all of it before applying any entry"
    GET "/api/v1/bundle/frontier" OPERATE ReadFrontier "Get a signed frontier file for this node"
    GET "/api/v1/openapi.json" READ ReadOpenapi "Get this OpenAPI document"
    GET "/metrics" READ ReadMetrics "Get Prometheus metrics"
    GET "/livez" OPEN Live "Check that the process is running (liveness probe)"
    GET "/readyz" OPEN Ready "Check that the node is serving, optionally within a maximum lag (readiness probe)"
}

/// Path prefixes defined by other specifications (TAXII and feeds), routed for any method. Their route indexes continue
/// after [`ROUTES`].
pub(crate) const PREFIX_ROUTES: &[Route] = &[
    prefix_route("/taxii2", Operation::Taxii),
    prefix_route("/api/ops", Operation::Taxii),
    prefix_route("/api/exercise", Operation::Taxii),
    prefix_route("/feeds", Operation::Feed),
];

const fn prefix_route(path: &'static str, operation: Operation) -> Route {
    Route { method: Method::GET, path, access: READ, operation, summary: "" }
}

pub(crate) fn route(index: usize) -> &'static Route {
    ROUTES.get(index).unwrap_or_else(|| &PREFIX_ROUTES[index - ROUTES.len()])
}

impl Operation {
    /// Returns the OpenAPI `operationId`, which is the variant name in lower camel case.
    #[must_use]
    pub fn id(self) -> String {
        let name = format!("{self:?}");
        let mut chars = name.chars();
        chars.next().map_or_else(String::new, |first| first.to_lowercase().chain(chars).collect())
    }

    pub(crate) fn request_class(self) -> RequestClass {
        match self {
            Operation::Live | Operation::Ready => RequestClass::Probe,
            Operation::FollowStream | Operation::FollowStreamLines => RequestClass::Subscription,
            Operation::WriteSnapshot | Operation::CreateAlerts | Operation::ExportBundle | Operation::ImportBundle => {
                RequestClass::Streaming
            }
            _ => RequestClass::Standard,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn routes_are_unique_and_only_probes_and_login_are_open() {
        let mut seen = BTreeSet::new();
        let mut operations = BTreeSet::new();
        for route in ROUTES {
            assert!(
                seen.insert((route.path, route.method.as_str())),
                "duplicate route {} {}",
                route.method,
                route.path
            );
            assert!(operations.insert(route.operation.id()), "duplicate operation {:?}", route.operation);
            let is_open = matches!(route.operation, Operation::Live | Operation::Ready | Operation::Login);
            assert_eq!(route.access == Access::Open, is_open, "{}", route.path);
            // Subscribers may create login codes and acknowledge their streams.
            let is_allowed_for_subscribers =
                matches!(route.operation, Operation::OfferLogin | Operation::AcknowledgeStream);
            let writes = route.method != Method::GET && !is_allowed_for_subscribers;
            assert!(
                !writes || route.access != READ,
                "{} {} writes but requires only the subscriber role",
                route.method,
                route.path
            );
        }
    }
}
