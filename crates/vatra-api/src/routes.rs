//! Every route of the API: its method, its path, the role it needs and what it does. The router and the OpenAPI
//! document are both made from this table, so neither knows a route that the other lacks.

use axum::http::Method;

use crate::auth::Role;

/// Who may call a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Anybody: a health probe, which tells nothing but that.
    Open,
    /// Callers of this role and above.
    Role(Role),
}

/// How long a request may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pace {
    /// It is answered at once, however much others ask.
    Probe,
    /// The request timeout counts, and so does the cap on concurrent requests.
    Plain,
    /// It lasts as long as its client wants; other bounds hold.
    Streaming,
    /// The same, of subscribers.
    Following,
}

/// One route.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Route {
    /// The method.
    pub method: Method,
    /// The path; names in braces stand for parameters.
    pub path: &'static str,
    /// Who may call it.
    pub access: Access,
    /// What it does.
    pub operation: Operation,
    /// What it does, in a sentence.
    pub summary: &'static str,
}

const OPEN: Access = Access::Open;
const READ: Access = Access::Role(Role::Subscriber);
const WRITE: Access = Access::Role(Role::Contributor);
const OPERATE: Access = Access::Role(Role::Operator);
const ADMINISTER: Access = Access::Role(Role::Admin);

/// Makes [`ROUTES`] and [`Operation`] of one table.
macro_rules! routes {
    ($($method:ident $path:literal $access:ident $operation:ident $summary:literal)+) => {
        /// All routes.
        pub const ROUTES: &[Route] = &[$(Route {
            method: Method::$method,
            path: $path,
            access: $access,
            operation: Operation::$operation,
            summary: $summary,
        }),+];

        /// What a route does.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub enum Operation {
            $(#[doc = $summary] $operation,)+
            /// Anything of TAXII
            Taxii,
            /// A file of a feed
            Feed,
        }
    };
}

routes! {
    POST "/api/v1/alerts" WRITE CreateAlert "Publish one alert"
    POST "/api/v1/alerts/bulk" WRITE CreateAlerts "Publish many alerts, one JSON object per line"
    GET "/api/v1/alerts" READ ListAlerts "List alerts, the newest arrival first"
    PUT "/api/v1/alerts/by-external-id/{id}" WRITE PutAlert
        "Publish an alert under an id of your own, or bring the one that has it up to date"
    GET "/api/v1/alerts/{id}" READ ReadAlert "Read one alert"
    PATCH "/api/v1/alerts/{id}" WRITE UpdateAlert "Change fields of an alert"
    PUT "/api/v1/alerts/{id}/response" WRITE RespondToAlert "Give this member's answer to an alert"
    POST "/api/v1/alerts/{id}/cancel" WRITE CancelAlert "Withdraw an alert"
    POST "/api/v1/alerts/{id}/resolve" WRITE ResolveAlert "Close an alert: what it warned of is over"
    POST "/api/v1/alerts/{id}/readdress" WRITE ReaddressAlert "Give an alert to other readers: a new one takes its place"
    POST "/api/v1/alerts/{id}/claim" WRITE ClaimAlert "Take an alert: nobody else of this site has it then"
    DELETE "/api/v1/alerts/{id}/claim" WRITE ReleaseAlert "Let go of an alert"
    GET "/api/v1/alerts/{id}/indicators" READ ReadAlertIndicators "Read all indicators of an alert"
    GET "/api/v1/alerts/{id}/history" READ ReadAlertHistory "Read the changes of an alert, the oldest arrival first"
    GET "/api/v1/alerts/{id}/reach" READ ReadAlertReach "See which members hold an alert"
    GET "/api/v1/contacts" READ ListContacts "List contacts of all members"
    POST "/api/v1/contacts" WRITE CreateContact "Add a contact to this member's roster"
    GET "/api/v1/contacts/{id}" READ ReadContact "Read one contact"
    PATCH "/api/v1/contacts/{id}" WRITE UpdateContact "Change fields of a contact"
    DELETE "/api/v1/contacts/{id}" WRITE RemoveContact "Take a contact off the roster"
    GET "/api/v1/roster/{member}" READ ReadRoster "List the contacts of one member"
    GET "/api/v1/me" READ ReadMe "See who calls, as the node knows the token"
    GET "/api/v1/board" READ ReadBoard "List alerts in force, each with how far it has come at every member"
    GET "/api/v1/duty" READ ReadDuty
        "See what a duty desk has to know: what is new, not delivered, not answered, and whom to call"
    GET "/api/v1/claims" READ ListClaims "See who of this site has which alert"
    GET "/api/v1/audiences" READ ListAudiences "See the audiences that this node reads, with their digests"
    GET "/api/v1/charter" READ ReadCharter "Read the charter in force"
    GET "/api/v1/mesh" READ ReadMesh "See how the nodes of the mesh are linked"
    POST "/api/v1/login-codes" READ OfferLogin
        "Get a code with which a browser signs in as this caller, once and within a minute"
    POST "/login" OPEN Login "Change such a code for the token"
    GET "/api/v1/stream" READ FollowStream "Follow the stream as server-sent events"
    GET "/api/v1/stream.ndjson" READ FollowStreamLines "Follow the stream as NDJSON"
    GET "/api/v1/subscriptions" READ ListSubscriptions
        "See the named subscriptions and sinks, and how far they have come"
    PUT "/api/v1/subscriptions/{name}" ADMINISTER PutSubscription "Add a subscription or a sink"
    DELETE "/api/v1/subscriptions/{name}" OPERATE RemoveSubscription "Remove a subscription"
    POST "/api/v1/subscriptions/{name}/acknowledge" READ AcknowledgeStream "Say how far you have come"
    POST "/api/v1/subscriptions/{name}/pause" OPERATE PauseSubscription "Deliver nothing, and keep the place"
    POST "/api/v1/subscriptions/{name}/resume" OPERATE ResumeSubscription "Go on at once, with dead letters first"
    POST "/api/v1/subscriptions/{name}/replay" OPERATE ReplaySubscription "Deliver again from a time on"
    POST "/api/v1/subscriptions/{name}/discard" OPERATE DiscardDeadLetters "Give up a sink's dead letters"
    GET "/api/v1/inbox" WRITE ListSubmissions "See what tools have submitted over TAXII"
    GET "/api/v1/inbox/{submission}" WRITE ReadSubmission "Read the drafts of a submission"
    POST "/api/v1/inbox/{submission}/release" WRITE ReleaseSubmission "Publish them"
    POST "/api/v1/inbox/{submission}/reject" WRITE RejectSubmission "Drop them, and tell the tool why"
    POST "/api/v1/erasures/{id}" OPERATE Erase "Erase an alert or a contact of this member at every node"
    GET "/api/v1/erasures/{id}" OPERATE ReadErasure "See which members have confirmed that"
    GET "/api/v1/exercises" READ ListExercises "See the exercises in which this member takes part"
    POST "/api/v1/exercises" OPERATE StartExercise "Start an exercise, as its controller"
    POST "/api/v1/exercises/{exercise}/control" OPERATE ControlExercise "Run or pause its clock, skip a step, or stop it"
    GET "/api/v1/status" READ ReadStatus "See how the node is"
    GET "/api/v1/doctor" OPERATE Diagnose "See what is wrong with the node and what to do"
    POST "/api/v1/reload" ADMINISTER Reload "Take over what was changed in the node's configuration, without a restart"
    POST "/api/v1/snapshot" ADMINISTER WriteSnapshot "Write one moment of the store beside it, for `vatra node backup`"
    GET "/api/v1/logs" OPERATE ListLogs "See how far this node holds which logs"
    POST "/api/v1/links/cut" OPERATE CutLinks "Cut links for a drill"
    POST "/api/v1/links/heal" OPERATE HealLinks "End every cut at once"
    POST "/api/v1/bundle/export" OPERATE ExportBundle "Write entries as a file, to be carried by hand"
    POST "/api/v1/bundle/import" OPERATE ImportBundle
        "Take in a file of entries; all of it is checked before any of it is applied"
    GET "/api/v1/bundle/frontier" OPERATE ReadFrontier "Get a signed file that says how far this node holds the logs"
    GET "/api/v1/openapi.json" READ ReadOpenapi "Read this description"
    GET "/metrics" READ ReadMetrics "Read the metrics for Prometheus"
    GET "/livez" OPEN Live "See that the process runs"
    GET "/readyz" OPEN Ready "See whether the node serves and how far behind it is"
}

/// Trees of paths that other specifications describe, with whatever method. They count on from the end of [`ROUTES`].
pub(crate) const TREES: &[Route] = &[
    tree("/taxii2", Operation::Taxii),
    tree("/api/ops", Operation::Taxii),
    tree("/api/exercise", Operation::Taxii),
    tree("/feeds", Operation::Feed),
];

const fn tree(path: &'static str, operation: Operation) -> Route {
    Route { method: Method::GET, path, access: READ, operation, summary: "" }
}

pub(crate) fn route(index: usize) -> &'static Route {
    ROUTES.get(index).unwrap_or_else(|| &TREES[index - ROUTES.len()])
}

impl Operation {
    /// The operation's name in the OpenAPI document.
    #[must_use]
    pub fn id(self) -> String {
        let name = format!("{self:?}");
        let mut chars = name.chars();
        chars.next().map_or_else(String::new, |first| first.to_lowercase().chain(chars).collect())
    }

    pub(crate) fn pace(self) -> Pace {
        match self {
            Operation::Live | Operation::Ready => Pace::Probe,
            Operation::FollowStream | Operation::FollowStreamLines => Pace::Following,
            Operation::WriteSnapshot | Operation::CreateAlerts | Operation::ExportBundle | Operation::ImportBundle => {
                Pace::Streaming
            }
            _ => Pace::Plain,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn routes_are_unique_and_only_probes_and_the_sign_in_are_open() {
        let mut seen = BTreeSet::new();
        let mut operations = BTreeSet::new();
        for route in ROUTES {
            assert!(seen.insert((route.path, route.method.as_str())), "{} {} twice", route.method, route.path);
            assert!(operations.insert(route.operation.id()), "{:?} twice", route.operation);
            let is_open = matches!(route.operation, Operation::Live | Operation::Ready | Operation::Login);
            assert_eq!(route.access == Access::Open, is_open, "{}", route.path);
            // Who may read may say how far it has come.
            let is_of_readers = matches!(route.operation, Operation::OfferLogin | Operation::AcknowledgeStream);
            let writes = route.method != Method::GET && !is_of_readers;
            assert!(!writes || route.access != READ, "{} {} writes", route.method, route.path);
        }
    }
}
