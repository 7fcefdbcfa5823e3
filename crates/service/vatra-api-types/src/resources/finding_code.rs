//! The codes of a node's findings.
//!
//! A new code needs a line here and a row in `docs/reference/doctor.md`. A repository test compares this list with that
//! page and with the Prometheus rules.

use std::fmt;

use serde::{Deserialize, Serialize};

macro_rules! finding_codes {
    ($($variant:ident = $text:literal,)+) => {
        /// The kind of a [`Finding`](crate::Finding). It is a string in JSON and in metric labels.
        #[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
        pub enum FindingCode {
            $(#[doc = concat!("`", $text, "`")] #[serde(rename = $text)] $variant,)+
            /// A code that this version does not know, as a client may receive it from a newer node.
            #[serde(untagged)]
            Unknown(String),
        }

        impl FindingCode {
            /// All codes that this version reports.
            pub const ALL: &[FindingCode] = &[$(FindingCode::$variant,)+];
        }

        impl fmt::Display for FindingCode {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(match self {
                    $(FindingCode::$variant => $text,)+
                    FindingCode::Unknown(text) => text.as_str(),
                })
            }
        }
    };
}

// The schema lists no values, because a generated client would reject those of a newer node.
vatra_protocol::inline_schema!(FindingCode, { "type": "string" });

finding_codes! {
    AlarmsRefused = "alarms-refused",
    ApiCapacity = "api-capacity",
    ApiCertificate = "api-certificate",
    ApiCertificateExpires = "api-certificate-expires",
    AuditFailed = "audit-failed",
    AuditLarge = "audit-large",
    AuditLimited = "audit-limited",
    BackupOld = "backup-old",
    BackupRecipient = "backup-recipient",
    Behind = "behind",
    BlocklistBudget = "blocklist-budget",
    CertificateEarly = "certificate-early",
    CertificateExpires = "certificate-expires",
    CertificateSuperseded = "certificate-superseded",
    CharterFileOld = "charter-file-old",
    CharterSplit = "charter-split",
    Clock = "clock",
    CommitsFailed = "commits-failed",
    Configuration = "configuration",
    ContactEnded = "contact-ended",
    ContactKeyEnded = "contact-key-ended",
    ContactMissing = "contact-missing",
    ContactShiftGap = "contact-shift-gap",
    ContactUnchecked = "contact-unchecked",
    DeadLetters = "dead-letters",
    DeclaredMissing = "declared-missing",
    DeletedEntriesMissing = "deleted-entries-missing",
    DeletionSuspended = "deletion-suspended",
    DeliveryLate = "delivery-late",
    DiskLow = "disk-low",
    Diverged = "diverged",
    Drill = "drill",
    EntriesUnrecovered = "entries-unrecovered",
    ErasedBytes = "erased-bytes",
    Faults = "faults",
    FeedStopped = "feed-stopped",
    Fork = "fork",
    HealthUnknown = "health-unknown",
    HeldBack = "held-back",
    Incarnation = "incarnation",
    IncarnationsMany = "incarnations-many",
    InvalidChanges = "invalid-changes",
    Isolated = "isolated",
    KeyRevoked = "key-revoked",
    LabKey = "lab-key",
    LimitNear = "limit-near",
    LinkDown = "link-down",
    LinkFallback = "link-fallback",
    Maintenance = "maintenance",
    MemberUnreachable = "member-unreachable",
    MeshListener = "mesh-listener",
    More = "more",
    NewerChanges = "newer-changes",
    NextIncarnation = "next-incarnation",
    NoPeers = "no-peers",
    NodeOutdated = "node-outdated",
    NodeRunning = "node-running",
    NodeSilent = "node-silent",
    NodeStopped = "node-stopped",
    NotAdmitted = "not-admitted",
    OldCopy = "old-copy",
    OriginQuarantined = "origin-quarantined",
    OutagesUnsaved = "outages-unsaved",
    PagerStopped = "pager-stopped",
    Paused = "paused",
    PeerClock = "peer-clock",
    PeerReadOnly = "peer-read-only",
    PruningWaits = "pruning-waits",
    PushesShed = "pushes-shed",
    PushesThrottled = "pushes-throttled",
    QueueLong = "queue-long",
    QuotaLow = "quota-low",
    QuotaReached = "quota-reached",
    RebuildNeeded = "rebuild-needed",
    RecordNearLimit = "record-near-limit",
    Recovering = "recovering",
    Refusals = "refusals",
    RelayOnly = "relay-only",
    ResponsesHidden = "responses-hidden",
    RevocationUnconfirmed = "revocation-unconfirmed",
    RevokedEntries = "revoked-entries",
    RevokedTokenListed = "revoked-token-listed",
    RootKeyExposed = "root-key-exposed",
    SealingHold = "sealing-hold",
    SealingKey = "sealing-key",
    SearchIndex = "search-index",
    SinkFailing = "sink-failing",
    SinkNeedsApproval = "sink-needs-approval",
    SinkUndeliverable = "sink-undeliverable",
    SiteFormat = "site-format",
    SiteQuorum = "site-quorum",
    SiteStateLost = "site-state-lost",
    SourceFailing = "source-failing",
    SourceItems = "source-items",
    SourceAgeing = "source-ageing",
    SourceRenewalDue = "source-renewal-due",
    SourceTruncated = "source-truncated",
    SourcePaused = "source-paused",
    SourceStalled = "source-stalled",
    StampAhead = "stamp-ahead",
    StateUnreadable = "state-unreadable",
    StatementsRejected = "statements-rejected",
    StoreDamaged = "store-damaged",
    StoreLost = "store-lost",
    StoreNew = "store-new",
    StoreReadOnly = "store-read-only",
    StoreStalled = "store-stalled",
    StoreUnreadable = "store-unreadable",
    SubscriptionIncomplete = "subscription-incomplete",
    TokenExpiry = "token-expiry",
    Twin = "twin",
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn known_and_unknown_codes_round_trip_as_strings() {
        let newer = FindingCode::Unknown("from-a-newer-node".to_owned());
        for code in FindingCode::ALL.iter().chain([&newer]) {
            let json = serde_json::to_string(code).unwrap();
            assert_eq!(json, format!("\"{code}\""));
            assert_eq!(serde_json::from_str::<FindingCode>(&json).unwrap(), *code);
        }
    }
}
