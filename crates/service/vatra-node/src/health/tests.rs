use std::path::PathBuf;

use vatra_api_types::{
    CutStatus, CutTarget, ForkStatus, LinkDownCause, MemberStatus, NodeStatus, Reachability,
    ReplicationLag, SuppressionStatus,
};
use vatra_config::{Change, NotAdmitted};
use vatra_protocol::certificate::NodeCertificate;
use vatra_protocol::charter::AdmitError;
use vatra_protocol::{Incarnation, LogId, MemberCode, NodeKey, RecordId, Seq};
use vatra_runtime::maintenance::revoked::RevokedEntries;
use vatra_runtime::threads::links::LinkFailure;
use vatra_store::ReadOnlyReason;

use super::*;

const NOW: WallMs = WallMs(1_800_000_000_000);
const ME: NodeKey = NodeKey([1; 32]);
const PEER: NodeKey = NodeKey([2; 32]);

fn code(text: &str) -> MemberCode {
    text.parse().unwrap()
}

fn ago(ms: u64) -> WallMs {
    WallMs(NOW.0 - ms)
}

fn certificate(member: &str, node: &str, key: NodeKey) -> NodeCertificate {
    NodeCertificate {
        member: code(member),
        site: "site".to_owned(),
        node: node.to_owned(),
        key,
        not_before: WallMs(5),
        serial: 5,
        is_relay: false,
    }
}

fn node(name: &str, key: NodeKey, reachability: Reachability) -> NodeStatus {
    NodeStatus {
        version: None,
        diverged_since: None,
        maintenance_until: None,
        node: key,
        name: name.to_owned(),
        certificate: None,
        reachability,
        since: Some(ago(90_000)),
        reason: None,
        cause: None,
        last_seen_at: Some(ago(100)),
        writable: Some(true),
        clock_ahead_ms: (reachability == Reachability::Linked).then_some(12),
    }
}

fn member(member: &str, node: NodeStatus) -> MemberStatus {
    MemberStatus {
        member: code(member),
        reachability: node.reachability,
        since: node.since,
        unreachable_since: None,
        reason: None,
        cause: None,
        last_seen_at: node.last_seen_at,
        behind: ReplicationLag::default(),
        forks: 0,
        strays: 0,
        suppressed: 0,
        nodes: vec![node],
        excused_until: None,
    }
}

/// Returns the facts of a healthy node that is linked to two other members.
fn healthy() -> Facts {
    let certificates = vec![
        certificate("UA", "ua-1", ME),
        certificate("LT", "lt-1", PEER),
    ];
    Facts {
        at: NOW,
        node: ME,
        name: "ua-1".to_owned(),
        member: code("UA"),
        paths: NodePaths {
            dir: PathBuf::from("DIR"),
            store: PathBuf::from("DIR/store"),
            is_lab: false,
        },
        running_since: Some(ago(3_600_000)),
        incarnations: vec![IncarnationInfo {
            number: Incarnation(7),
            opened: ago(9_000_000),
            reason: None,
        }],
        foreign_incarnations: Vec::new(),
        next_incarnation: None,
        store: StoreFacts {
            exists: true,
            free_bytes: Some(1 << 40),
            ..StoreFacts::default()
        },
        forks: Vec::new(),
        revoked: Vec::new(),
        members: vec![
            member("LT", node("lt-1", PEER, Reachability::Linked)),
            member("PL", node("pl-1", NodeKey([3; 32]), Reachability::Linked)),
            member("UA", node("ua-1", ME, Reachability::Own)),
        ],
        peers: vec![PEER],
        has_no_peers: false,
        network: Default::default(),
        received_certificates: certificates.clone(),
        certificates,
        not_admitted: None,
        charter_epochs: (1, 1),
        other_charters: Vec::new(),
        suppressions: Vec::new(),
        traffic: TrafficCounters::default(),
        quarantined_origins: Vec::new(),
        lacks_site_quorum: false,
        unlinked_siblings: Vec::new(),
        cuts: Vec::new(),
        own_windows: Vec::new(),
        coverage: Default::default(),
        warnings: Vec::new(),
        load_failures: Vec::new(),
        unapplied: Ok(Vec::new()),
        shared_keys: Vec::new(),
        api_certificate: None,
        tls_certificates: Vec::new(),
        suspect_clock: None,
        hlc_time: ago(5),
        contacts: Vec::new(),
        members_without_number: Vec::new(),
        records_near_limit: Vec::new(),
        awaited_labels: Default::default(),
        has_newer_content: false,
        newer_formats: Vec::new(),
        newer_records: Vec::new(),
        newer_statements: Default::default(),
        unread_charter: None,
        overdue_epoch: None,
        search_problem: None,
        site_state_lost_at: None,
        declared_missing: None,
        ledger_lost_at: None,
        unreadable: Default::default(),
        limits: Vec::new(),
        quota: Default::default(),
        sealing: SealingFacts::default(),
        configuration: Vec::new(),
        subscriptions: Vec::new(),
        delays: Vec::new(),
        sources: Vec::new(),
        lists_to_renew: Vec::new(),
        ageing_lists: Vec::new(),
        truncated_imports: Default::default(),
        alarm_senders: Default::default(),
        forked_records: Default::default(),
        tokens: Default::default(),
    }
}

#[test]
fn api_certificate_expiry_is_reported_in_advance() {
    let certificate = |days: u64, lifetime_days: u64| {
        let day = 24 * 3_600_000;
        let expires = NOW.0 + days * day;
        let validity = Some((WallMs(expires - lifetime_days * day), WallMs(expires)));
        Some(ApiCertificate {
            file: PathBuf::from("console.pem"),
            validity,
            error: None,
        })
    };

    check(|facts| facts.api_certificate = certificate(30, 365), &[]);
    check(
        |facts| facts.api_certificate = certificate(9, 365),
        &[(Warning, Code::ApiCertificateExpires)],
    );
    check(|facts| facts.api_certificate = certificate(1, 2), &[]);
    check(
        |facts| facts.api_certificate = certificate(0, 365),
        &[(Critical, Code::ApiCertificateExpires)],
    );

    let lost = ApiCertificate {
        file: PathBuf::from("console.pem"),
        validity: None,
        error: Some("gone".to_owned()),
    };
    check(
        |facts| facts.api_certificate = Some(lost.clone()),
        &[(Critical, Code::ApiCertificate)],
    );
}

#[test]
fn every_other_certificate_is_reported_in_advance() {
    let day = 24 * 3_600_000;
    let users = [
        CertificateUser::Mesh,
        CertificateUser::Sink("pager".to_owned()),
        CertificateUser::Source("feed".to_owned()),
    ];

    for user in users {
        let with_days_left = |days: u64| {
            let validity = (WallMs(NOW.0 - 300 * day), WallMs(NOW.0 + days * day));
            let user = user.clone();
            move |facts: &mut Facts| {
                let user = user.clone();
                facts.tls_certificates = vec![TlsCertificate { user, validity }];
            }
        };

        check(with_days_left(15), &[]);
        check(with_days_left(13), &[(Warning, Code::CertificateExpires)]);
        check(with_days_left(0), &[(Warning, Code::CertificateExpires)]);
    }
}

fn fork(key: NodeKey, settled: bool) -> ForkStatus {
    let name = "lt-1".to_owned();
    let member = code("LT");
    ForkStatus {
        log: LogId([9; 16]),
        node: key,
        name,
        member,
        seq: 4,
        strays: 2,
        settled,
        ended: false,
        unpinned_seq: None,
        refused: None,
    }
}

#[test]
fn entries_of_revoked_key_are_reported() {
    let name = "lt-2".to_owned();
    let member = code("LT");
    let entries = |records: Vec<RecordId>| RevokedEntries {
        log: LogId([9; 16]),
        name: name.clone(),
        member,
        entries: 2,
        unreadable: 0,
        is_truncated: false,
        records,
    };

    check(
        |facts| facts.revoked = vec![entries(Vec::new())],
        &[(Note, Code::RevokedEntries)],
    );
    let mut facts = healthy();
    facts.revoked = vec![entries(vec![RecordId([7; 16])])];

    let first = diagnose(&facts).findings.remove(0);
    assert!(
        first.message.contains(&RecordId([7; 16]).to_string())
            && first.remedy.contains("LT must republish"),
        "{first:?}"
    );
}

#[test]
fn revoked_entries_finding_lists_all_records() {
    let name = "lt-2".to_owned();
    let member = code("LT");
    let records: Vec<RecordId> = (0..40).map(|number| RecordId([number; 16])).collect();
    let revoked = RevokedEntries {
        log: LogId([9; 16]),
        name,
        member,
        entries: 40,
        unreadable: 3,
        is_truncated: false,
        records: records.clone(),
    };

    let mut facts = healthy();
    facts.revoked = vec![
        revoked.clone(),
        RevokedEntries {
            is_truncated: true,
            ..revoked
        },
    ];

    let findings = diagnose(&facts).findings;
    let whole = &findings[0];
    let truncated = &findings[1];
    assert_eq!(whole.records, records);

    for part in [
        "40 entries from lt-2 (LT) (3 more cannot be read)",
        "40 records",
        "24 more",
        "`vatra doctor --json`",
    ] {
        assert!(whole.message.contains(part), "{part} in {}", whole.message);
    }

    assert!(
        !whole.remedy.contains("tail") && truncated.remedy.contains("vatra tail"),
        "{} {}",
        whole.remedy,
        truncated.remedy
    );
    assert!(
        truncated.message.starts_with("at least 40 entries"),
        "{}",
        truncated.message
    );
}

fn incarnation(age: u64, reason: &str) -> IncarnationInfo {
    IncarnationInfo {
        number: Incarnation(age),
        opened: ago(age),
        reason: Some(reason.to_owned()),
    }
}

/// Applies `change` to a healthy node and asserts the severities and codes of the findings.
fn check(change: impl FnOnce(&mut Facts), expected: &[(IssueSeverity, Code)]) {
    let mut facts = healthy();
    change(&mut facts);

    let diagnosis = diagnose(&facts);
    let actual: Vec<(IssueSeverity, Code)> = diagnosis
        .findings
        .iter()
        .map(|actual| (actual.severity, actual.code.clone()))
        .collect();
    assert_eq!(actual, expected, "{:#?}", diagnosis.findings);
    assert_eq!(
        diagnosis.healthy,
        expected
            .iter()
            .all(|(severity, _)| *severity == IssueSeverity::Note)
    );

    for finding in &diagnosis.findings {
        assert!(
            !finding.remedy.is_empty() && !finding.message.contains("  "),
            "{finding:?}"
        );
    }
}

use IssueSeverity::{Critical, Note, Warning};

#[test]
fn link_to_the_old_key_of_a_rebuilt_host_asks_for_its_revocation() {
    let mut facts = healthy();
    facts.members[0]
        .nodes
        .push(node("lt-1", NodeKey([8; 32]), Reachability::Linked));
    facts.members[0].nodes[0].reachability = Reachability::Unreachable;

    let link_down = |facts: &Facts| {
        let mut findings = diagnose(facts).findings.into_iter();
        findings.find(|it| it.code == Code::LinkDown).unwrap()
    };
    assert!(!link_down(&facts).remedy.contains("old key"));

    facts.received_certificates.push(NodeCertificate {
        serial: 6,
        ..certificate("LT", "lt-1", NodeKey([8; 32]))
    });
    let finding = link_down(&facts);
    assert_eq!(finding.severity, Warning);
    assert!(finding.remedy.contains("ask LT to revoke"), "{finding:?}");
    assert!(finding.remedy.contains(&format!("node revoke {PEER} ")));
}

#[test]
fn site_without_a_quorum_names_the_sibling_that_it_waits_for() {
    let mut facts = healthy();
    facts.lacks_site_quorum = true;
    facts.unlinked_siblings = vec!["kyiv-2".to_owned()];

    let findings = diagnose(&facts).findings;
    assert_eq!(findings[0].code, Code::SiteQuorum);
    assert!(findings[0].remedy.contains("`vatra node revoke kyiv-2`"));
}

#[test]
fn healthy_node_has_no_findings() {
    check(|_| {}, &[]);
}

#[test]
fn node_not_admitted_by_charter_is_critical() {
    let not_admitted = |reason| {
        Some(NotAdmitted {
            epoch: 3,
            member: code("UA"),
            reason,
        })
    };
    check(
        |facts| facts.not_admitted = not_admitted(AdmitError::Revoked(ME)),
        &[(Critical, Code::KeyRevoked)],
    );
    check(
        |facts| facts.not_admitted = not_admitted(AdmitError::UnknownMember(code("UA"))),
        &[(Critical, Code::NotAdmitted)],
    );

    let mut facts = healthy();
    facts.not_admitted = not_admitted(AdmitError::Revoked(ME));

    let first = diagnose(&facts).findings.remove(0);
    assert!(
        first.message.contains("epoch 3") && first.message.contains("is revoked"),
        "{}",
        first.message
    );
    assert!(
        first.remedy.contains("UA's root key") && first.remedy.contains("vatra node init"),
        "{}",
        first.remedy
    );
}

#[test]
fn store_and_disk_problems_are_reported() {
    check(
        |facts| facts.store.exists = false,
        &[(Note, Code::StoreNew)],
    );
    check(
        |facts| (facts.store.exists, facts.store.is_lost) = (false, true),
        &[(Critical, Code::StoreLost)],
    );
    check(
        |facts| facts.store.read_only_reason = Some(ReadOnlyReason::Full),
        &[(Critical, Code::StoreReadOnly)],
    );
    check(
        |facts| facts.store.corrupt_rows = 1,
        &[(Warning, Code::StoreDamaged)],
    );
    check(
        |facts| facts.store.free_bytes = Some((1 << 30) - 1),
        &[(Warning, Code::DiskLow)],
    );
    check(
        |facts| facts.store.free_bytes = Some(1),
        &[(Critical, Code::DiskLow)],
    );
    check(|facts| facts.store.free_bytes = None, &[]);
    check(
        |facts| facts.store.old_copies = vec![(PathBuf::from("DIR/store.x"), 1)],
        &[(Note, Code::OldCopy)],
    );
}

#[test]
fn incarnations_and_duplicate_writers_are_reported() {
    check(
        |facts| facts.incarnations = vec![incarnation(5, "it was restored")],
        &[(Note, Code::Incarnation)],
    );
    check(
        |facts| facts.next_incarnation = Some("it was restored".into()),
        &[(Note, Code::NextIncarnation)],
    );

    let recent: Vec<IncarnationInfo> = (1..=4)
        .map(|age| incarnation(age * 1000, "peers showed more"))
        .collect();
    check(
        |facts| facts.incarnations = recent,
        &[(Warning, Code::IncarnationsMany), (Note, Code::Incarnation)],
    );

    let old: Vec<IncarnationInfo> = (1..=4)
        .map(|age| incarnation(age * 86_400_000, "peers showed more"))
        .collect();
    check(
        |facts| facts.incarnations = old,
        &[(Note, Code::Incarnation)],
    );

    // The node started an hour ago, and its log is forked.
    let with_fork = |facts: &mut Facts, age: u64| {
        facts.incarnations = vec![incarnation(age, vatra_projection::incarnations::REVEALED)];
        facts.forks = vec![fork(ME, true)];
    };
    check(
        |facts| with_fork(facts, 5_000),
        &[
            (Critical, Code::Twin),
            (Warning, Code::Fork),
            (Note, Code::Incarnation),
        ],
    );
    check(
        |facts| with_fork(facts, 3_590_000),
        &[(Warning, Code::Fork), (Note, Code::Incarnation)],
    );
    check(
        |facts| with_fork(facts, 3_610_000),
        &[(Warning, Code::Fork), (Note, Code::Incarnation)],
    );
    check(
        |facts| {
            facts.incarnations = vec![incarnation(5_000, vatra_projection::incarnations::REVEALED)]
        },
        &[(Note, Code::Incarnation)],
    );

    // A log that is both corrupt and forked does not indicate a second process.
    let corrupt = |facts: &mut Facts| {
        with_fork(facts, 5_000);
        facts.incarnations = vec![incarnation(5_000, "part of this node's log is corrupt")];
    };
    check(corrupt, &[(Warning, Code::Fork), (Note, Code::Incarnation)]);
    check(
        |facts| {
            with_fork(facts, 5_000);
            facts.running_since = None;
        },
        &[(Warning, Code::Fork), (Note, Code::Incarnation)],
    );
}

#[test]
fn duplicate_writer_in_foreign_incarnation_is_critical() {
    // The node started an hour ago. Entries from before then, allowing for tolerated clock skew, are from its own
    // earlier incarnations.
    let elsewhere = |age: u64| {
        move |facts: &mut Facts| facts.foreign_incarnations = vec![(Incarnation(9), ago(age))]
    };
    check(elsewhere(3_700_000), &[]);
    check(elsewhere(3_590_000), &[]);
    check(elsewhere(1_000), &[(Critical, Code::Twin)]);
    let mut facts = healthy();
    elsewhere(1_000)(&mut facts);

    let first = diagnose(&facts).findings.remove(0);
    assert!(
        first.message.contains("incarnation 0000000000000009"),
        "{}",
        first.message
    );
}

#[test]
fn traffic_counters_produce_findings() {
    check(
        |facts| facts.traffic.panics = 1,
        &[(Critical, Code::Faults)],
    );
    check(
        |facts| facts.traffic.commits_failed = 1,
        &[(Note, Code::CommitsFailed)],
    );
    check(
        |facts| facts.traffic.queued = 10_000,
        &[(Warning, Code::QueueLong)],
    );
    check(|facts| facts.traffic.queued = 9_999, &[]);
    check(
        |facts| {
            facts.traffic.shed = 1;
            facts.traffic.throttled = 1;
            facts.traffic.newer = 1;
        },
        &[
            (Note, Code::PushesShed),
            (Note, Code::PushesThrottled),
            (Note, Code::NewerChanges),
        ],
    );
    check(
        |facts| facts.traffic.rejected = vec![("malformed", 2), ("full", 0)],
        &[(Note, Code::Refusals)],
    );
}

#[test]
fn unreachable_members_are_reported_with_start_time() {
    let gone = |facts: &mut Facts| {
        facts.members[0] = member("LT", node("lt-1", PEER, Reachability::Unreachable))
    };
    check(gone, &[(Warning, Code::MemberUnreachable)]);
    let mut facts = healthy();
    gone(&mut facts);
    facts.members[0].reason = Some("silent for 2.2 s".to_owned());
    let first = diagnose(&facts).findings.remove(0);
    assert_eq!(first.subject.as_deref(), Some("LT"));
    assert_eq!(first.since, Some(ago(90_000)));
    assert!(
        first
            .message
            .starts_with("LT is unreachable (last error: silent for 2.2 s);"),
        "{}",
        first.message
    );

    check(
        |facts| {
            gone(facts);
            facts.running_since = Some(ago(1_000));
            facts.members[0].since = None;
        },
        &[],
    );

    // The startup grace period does not apply to a member that was seen and then lost.
    check(
        |facts| {
            gone(facts);
            facts.running_since = Some(ago(1_000));
        },
        &[(Warning, Code::MemberUnreachable)],
    );

    let cut = CutStatus {
        members: CutTarget::Members(vec![code("LT")]),
        nodes: Vec::new(),
        since: NOW,
        until: NOW,
        reason: "r".into(),
        by: "b".into(),
    };
    check(
        |facts| {
            gone(facts);
            facts.cuts = vec![cut];
        },
        &[(Note, Code::Drill)],
    );

    check(|facts| facts.members[0].nodes.clear(), &[]);
    check(
        |facts| facts.members[0] = member("LT", node("lt-1", PEER, Reachability::Relayed)),
        &[(Note, Code::LinkDown)],
    );
    check(
        |facts| {
            facts.members[2]
                .nodes
                .push(node("ua-2", PEER, Reachability::Relayed));
            facts.received_certificates[1] = certificate("UA", "ua-2", PEER);
            facts.certificates.truncate(1);
        },
        &[(Warning, Code::LinkDown)],
    );
    check(
        |facts| {
            facts.members[1] = member("PL", node("pl-1", NodeKey([3; 32]), Reachability::Relayed))
        },
        &[],
    );
}

#[test]
fn node_that_reaches_no_member_is_critical_unless_drill_or_brief() {
    let is_isolated = |change: &dyn Fn(&mut Facts)| {
        let mut facts = healthy();
        facts.members[0] = member("LT", node("lt-1", PEER, Reachability::Unreachable));
        facts.members[1] = member(
            "PL",
            node("pl-1", NodeKey([3; 32]), Reachability::Unreachable),
        );
        change(&mut facts);
        diagnose(&facts)
            .findings
            .iter()
            .any(|found| found.severity == Critical && found.code == Code::Isolated)
    };

    assert!(is_isolated(&|_| ()));
    assert!(is_isolated(&|facts| facts
        .members
        .iter_mut()
        .for_each(|member| member.since = None)));
    assert!(!is_isolated(
        &|facts| facts.members[0].since = Some(ago(5_000))
    ));
    assert!(
        !is_isolated(&|facts| drop(facts.members.drain(..2))),
        "a federation of one member"
    );

    let drill = CutStatus {
        members: CutTarget::Members(vec![code("LT")]),
        nodes: Vec::new(),
        since: NOW,
        until: NOW,
        reason: "r".into(),
        by: "b".into(),
    };
    assert!(!is_isolated(&|facts| facts.cuts = vec![drill.clone()]));
}

#[test]
fn node_without_links_is_starting_during_grace_period() {
    let state = |change: &dyn Fn(&mut Facts)| {
        let mut facts = healthy();
        facts.running_since = Some(ago(1_000));
        for (member, key) in [(0, PEER), (1, NodeKey([3; 32]))] {
            facts.members[member].reachability = Reachability::Unreachable;
            facts.members[member].since = None;
            facts.members[member].nodes = vec![node("x-1", key, Reachability::Unreachable)];
        }

        change(&mut facts);
        let diagnosis = diagnose(&facts);
        let others = diagnosis
            .findings
            .iter()
            .filter(|it| it.code != Code::Isolated);
        (diagnosis.state, diagnosis.healthy, others.count())
    };

    assert_eq!(
        state(&|_| ()),
        (RunState::Starting, false, 0),
        "a starting node is neither healthy nor failing"
    );
    assert_eq!(
        state(&|facts| facts.running_since = Some(ago(15_000))),
        (RunState::Running, false, 2)
    );

    let link = |facts: &mut Facts| {
        facts.members[0] = member("LT", node("lt-1", PEER, Reachability::Linked))
    };
    assert_eq!(state(&link), (RunState::Running, true, 0));
    assert_eq!(
        state(&|facts| drop(facts.members.drain(..2))),
        (RunState::Running, true, 0),
        "there are no other members"
    );

    let drill = CutStatus {
        members: CutTarget::All,
        nodes: Vec::new(),
        since: NOW,
        until: NOW,
        reason: "r".into(),
        by: "b".into(),
    };
    assert_eq!(
        state(&|facts| facts.cuts = vec![drill.clone()]),
        (RunState::Running, true, 1),
        "a drill cuts off all members"
    );
    assert_eq!(
        state(&|facts| facts.running_since = None).0,
        RunState::Stopped
    );
}

#[test]
fn shared_key_finding_names_both_addresses() {
    let addresses = ["10.0.0.3:4100", "10.0.0.7:4100"].map(|text| text.parse().unwrap());
    let shared = |node: Option<&str>| {
        let mut facts = healthy();
        facts.shared_keys = vec![SharedKey {
            node: node.map(str::to_owned),
            addresses,
            since: ago(5),
        }];
        diagnose(&facts).findings.remove(0)
    };

    let theirs = shared(Some("PL/pl-1"));
    let ours = shared(None);
    assert_eq!(theirs.severity, Warning);
    assert_eq!(theirs.code, Code::Twin);
    assert_eq!(theirs.subject.as_deref(), Some("PL/pl-1"));

    let location = "at 10.0.0.3:4100 and 10.0.0.7:4100";
    assert!(
        theirs.message.contains("the key of PL/pl-1") && theirs.message.contains(location),
        "{}",
        theirs.message
    );
    assert!(
        ours.message.contains("the key of this node") && ours.message.contains(location),
        "{}",
        ours.message
    );
}

#[test]
fn expired_and_unverified_roster_contacts_are_notes() {
    let contact = |name: &str| RosterContact {
        has_gap: false,
        record: RecordId([name.len() as u8; 16]),
        name: name.to_owned(),
        valid_until: Some(WallMs(NOW.0 + 1)),
        key_expires: None,
        verified_at: ago(182 * 86_400_000),
    };
    check(|facts| facts.contacts = vec![contact("desk")], &[]);

    let expired = RosterContact {
        valid_until: Some(NOW),
        key_expires: Some(ago(5)),
        verified_at: WallMs(0),
        ..contact("old")
    };

    let expired_key = RosterContact {
        key_expires: Some(ago(5)),
        ..contact("with key")
    };

    let unverified = RosterContact {
        has_gap: true,
        verified_at: ago(183 * 86_400_000),
        ..contact("unchecked")
    };
    check(
        |facts| facts.contacts = vec![expired.clone(), expired_key, unverified],
        &[
            (Note, Code::ContactEnded),
            (Note, Code::ContactKeyEnded),
            (Note, Code::ContactShiftGap),
            (Note, Code::ContactUnchecked),
        ],
    );

    let mut facts = healthy();
    facts.contacts = vec![expired; 9];
    let first = diagnose(&facts).findings.remove(0);
    assert!(
        first.message.ends_with("old, old and 1 more") && first.records.len() == 9,
        "{first:?}"
    );
}

#[test]
fn lag_is_reported_after_one_minute() {
    let behind = |seconds| ReplicationLag {
        entries: 4,
        seconds,
        eta_seconds: Some(3),
    };
    check(|facts| facts.members[0].behind = behind(59), &[]);
    check(
        |facts| facts.members[0].behind = behind(60),
        &[(Warning, Code::Behind)],
    );
}

#[test]
fn fork_of_an_ended_log_is_critical_until_its_branches_are_pinned() {
    fn ended(unpinned_seq: Option<u64>) -> Vec<ForkStatus> {
        vec![ForkStatus {
            ended: true,
            unpinned_seq,
            ..fork(PEER, false)
        }]
    }

    check(
        |facts| facts.forks = ended(Some(4)),
        &[(Critical, Code::Fork)],
    );
    check(|facts| facts.forks = ended(None), &[]);

    let too_long = |facts: &mut Facts| {
        facts.forks = ended(None);
        facts.forks[0].strays = 10_000;
    };
    check(too_long, &[(Warning, Code::Fork)]);

    for (proven, severity) in [(true, Warning), (false, Critical)] {
        let refused = |facts: &mut Facts| {
            facts.forks = ended(None);
            facts.forks[0].refused = Some(vatra_api_types::RefusedBranch {
                seq: 4,
                last_seq: 9,
                proven,
            });
        };
        check(refused, &[(severity, Code::Fork)]);
    }
}

#[test]
fn fork_severity_depends_on_owner_and_age() {
    check(
        |facts| facts.forks = vec![fork(PEER, false)],
        &[(Warning, Code::Fork)],
    );
    check(
        |facts| facts.forks = vec![fork(PEER, true)],
        &[(Note, Code::Fork)],
    );
    check(
        |facts| facts.forks = vec![fork(ME, false)],
        &[(Warning, Code::Fork)],
    );
    check(
        |facts| {
            facts.forks = vec![fork(ME, true)];
            facts.incarnations = vec![incarnation(1_000, "peers showed more")];
        },
        &[(Warning, Code::Fork), (Note, Code::Incarnation)],
    );

    check(
        |facts| {
            facts.forks = vec![fork(ME, true)];
            facts.incarnations = vec![incarnation(8 * 86_400_000, "peers showed more")];
        },
        &[(Note, Code::Incarnation), (Note, Code::Fork)],
    );
}

#[test]
fn own_fork_is_dated_by_incarnation_that_it_caused() {
    let since = |reason: &str| {
        let mut facts = healthy();
        let log = LogId::derive(code("UA"), &ME, Incarnation(7));
        facts.forks = vec![ForkStatus {
            log,
            member: code("UA"),
            ..fork(ME, true)
        }];
        facts.incarnations.extend([
            incarnation(5_000, reason),
            incarnation(1_000, "the store was restored"),
        ]);

        let findings = diagnose(&facts).findings;
        findings
            .into_iter()
            .find(|finding| finding.code == Code::Fork)
            .map(|fork| (fork.severity, fork.since))
    };

    assert_eq!(
        since(vatra_projection::incarnations::REVEALED),
        Some((Warning, Some(ago(5_000)))),
        "the time must not come from the latest incarnation"
    );
    assert_eq!(
        since("the store was restored"),
        Some((Warning, None)),
        "the detection time is unknown"
    );
}

#[test]
fn newer_statements_and_charters_are_named_and_ask_for_an_upgrade() {
    let addition = "role 3 for LT".to_owned();
    let error = vatra_protocol::charter::CharterError::Newer { addition };
    let mut facts = healthy();
    facts.newer_statements = [(code("LT"), 9), (code("LT"), 11)].into();
    facts.unread_charter = Some(("PL/pl-1".to_owned(), error));

    let mut findings = diagnose(&facts).findings;
    findings.retain(|it| it.code == Code::NodeOutdated && it.severity == Warning);
    assert_eq!(findings.len(), 2, "{findings:?}");
    for names in [["LT has", "type 9, 11"], ["PL/pl-1", "role 3 for LT"]] {
        let is_named = |message: &str| names.iter().all(|name| message.contains(name));
        let found = findings.iter().find(|it| is_named(&it.message));
        assert!(found.unwrap().remedy.starts_with("upgrade"), "{found:?}");
    }
}

#[test]
fn refusal_of_an_unknown_peer_names_both_versions() {
    let reason = vatra_replica::Reject::Version { min: 4, max: 5 }.to_string();
    let mut facts = healthy();
    facts.traffic.rejected = vec![("version", 3)];
    facts.traffic.version_refusal = Some(reason.clone());

    let findings = diagnose(&facts).findings;
    let [found] = &findings[..] else {
        panic!("expected one finding: {findings:?}");
    };
    assert_eq!(found.severity, Note);
    assert!(found.message.ends_with(&reason), "{found:?}");
}

#[test]
fn overdue_charter_epoch_asks_for_an_upgrade() {
    check(
        |facts| facts.overdue_epoch = Some((2, "PL/pl-1".to_owned())),
        &[(Warning, Code::NodeOutdated)],
    );
}

#[test]
fn refused_entries_name_the_version_the_member_and_the_sender() {
    let mut facts = healthy();
    let format = vatra_protocol::wire::NewerFormat {
        member: "LT".parse().unwrap(),
        addition: "header version 4".into(),
    };
    facts.newer_formats = vec![(format, "ee-1".into())];

    let findings = diagnose(&facts).findings;
    let [found] = &findings[..] else {
        panic!("expected one finding: {findings:?}");
    };
    assert_eq!(found.severity, Warning);
    assert_eq!(found.code, Code::NodeOutdated);
    for part in ["entries of LT have header version 4", "ee-1"] {
        assert!(found.message.contains(part), "{found:?}");
    }
}

#[test]
fn content_of_a_later_version_asks_for_an_upgrade() {
    check(
        |facts| facts.has_newer_content = true,
        &[(Warning, Code::NodeOutdated)],
    );
}

#[test]
fn link_that_fails_over_versions_names_both_and_asks_for_an_upgrade() {
    let reject = vatra_replica::Reject::Version { min: 8, max: 10 };
    let mut facts = healthy();
    let mut members = facts.members.iter_mut();
    let other = members
        .find(|it| it.reachability != Reachability::Own)
        .unwrap();
    other.reachability = Reachability::Unreachable;
    let failure = LinkFailure::rejected_by_peer(&reject.to_string());
    other.reason = Some(failure.reason);
    other.cause = failure.cause;

    let findings = diagnose(&facts).findings;
    let found = findings
        .iter()
        .find(|it| it.code == Code::MemberUnreachable);
    let found = found.unwrap();
    let own = format!("version {}", vatra_protocol::wire::PROTOCOL_VERSION);
    assert!(found.message.contains(&own), "{found:?}");
    assert!(found.message.contains("versions 8 to 10"), "{found:?}");
    assert!(found.remedy.starts_with("upgrade"), "{found:?}");
}

#[test]
fn suppressed_changes_are_reported_per_member() {
    let change = |member: &str, is_fault: bool, age: u64| SuppressionStatus {
        log: LogId([9; 16]),
        seq: Seq(4),
        index: Some(0),
        member: code(member),
        node: PEER,
        reason: "not_writer".into(),
        is_fault,
        at: ago(age),
    };

    let day = 86_400_000;
    check(
        |facts| facts.suppressions = vec![change("LT", false, day), change("UA", false, day)],
        &[],
    );

    // Only the node's own member gets a warning, because only the author can fix the cause.
    check(
        |facts| {
            facts.suppressions = vec![
                change("LT", false, 5),
                change("UA", false, 5),
                change("PL", false, day),
            ]
        },
        &[
            (Warning, Code::InvalidChanges),
            (Note, Code::InvalidChanges),
        ],
    );
    check(
        |facts| facts.suppressions = vec![change("LT", true, day)],
        &[(Critical, Code::HeldBack)],
    );
}

#[test]
fn skewed_peer_is_reported_unless_own_clock_is_suspect() {
    let ahead = |facts: &mut Facts, ms: [i64; 2]| {
        for (member, ms) in facts.members.iter_mut().zip(ms) {
            member.nodes[0].clock_ahead_ms = Some(ms);
        }
    };
    check(
        |facts| ahead(facts, [400_000, 5]),
        &[(Warning, Code::PeerClock)],
    );
    check(
        |facts| ahead(facts, [-400_000, 5]),
        &[(Warning, Code::PeerClock)],
    );
    check(|facts| ahead(facts, [300_000, -300_000]), &[]);

    let suspect = |facts: &mut Facts, duration_ms| {
        ahead(facts, [400_000, 400_000]);
        facts.suspect_clock = Some(SuspectClock {
            doubt: vatra_replica::ClockDoubt::Outvoted,
            duration_ms,
            ahead_ms: -400_000,
        });
    };
    check(|facts| suspect(facts, 44_999), &[]);
    check(|facts| suspect(facts, 45_000), &[(Critical, Code::Clock)]);
}

#[test]
fn hlc_far_ahead_of_wall_clock_is_note() {
    check(|facts| facts.hlc_time = WallMs(NOW.0 + 300_000), &[]);
    check(
        |facts| facts.hlc_time = WallMs(NOW.0 + 300_001),
        &[(Note, Code::StampAhead)],
    );
    let mut facts = healthy();
    facts.hlc_time = WallMs(NOW.0 + 400 * 86_400_000);

    let first = diagnose(&facts).findings.remove(0);
    assert!(
        first.message.contains("are 400 days ahead"),
        "{}",
        first.message
    );
}

#[test]
fn superseded_and_not_yet_valid_certificates_are_reported() {
    let newer = |key| NodeCertificate {
        serial: 6,
        ..certificate("LT", "lt-1", key)
    };
    check(
        |facts| facts.received_certificates.push(newer(PEER)),
        &[(Note, Code::CertificateSuperseded)],
    );
    check(
        |facts| facts.received_certificates.push(newer(NodeKey([8; 32]))),
        &[(Warning, Code::CertificateSuperseded)],
    );
    check(
        |facts| facts.certificates[1].not_before = WallMs(NOW.0 + 5_000),
        &[(Warning, Code::CertificateEarly)],
    );

    let late = NodeCertificate {
        not_before: WallMs(0),
        ..certificate("UA", "ua-1", ME)
    };
    check(|facts| facts.certificates[0] = late, &[]);
}

#[test]
fn configuration_and_charter_problems_are_reported() {
    check(
        |facts| facts.warnings = vec!["peer x is not admitted".into()],
        &[(Warning, Code::Configuration)],
    );

    let change = |key, needs_restart| Change { key, needs_restart };
    let changes = vec![
        change("peer", false),
        change("mesh.listen", true),
        change("api.token", false),
    ];
    check(
        |facts| facts.unapplied = Ok(changes),
        &[(Note, Code::Configuration), (Note, Code::Configuration)],
    );
    check(
        |facts| facts.unapplied = Err("node.toml:3: no".into()),
        &[(Note, Code::Configuration)],
    );
    check(|facts| facts.has_no_peers = true, &[(Note, Code::NoPeers)]);
    check(
        |facts| facts.charter_epochs = (3, 2),
        &[(Note, Code::CharterFileOld)],
    );
    check(|facts| facts.charter_epochs = (2, 3), &[]);
    check(
        |facts| facts.other_charters = vec!["PL/pl-1".to_owned()],
        &[(Critical, Code::CharterSplit)],
    );
    check(|facts| facts.paths.is_lab = true, &[(Note, Code::LabKey)]);
}

#[test]
fn findings_are_truncated_at_limit() {
    let mut facts = healthy();
    facts.warnings = (0..300).map(|number| format!("warning {number}")).collect();
    let diagnosis = diagnose(&facts);
    assert_eq!(diagnosis.findings.len(), FINDINGS_MAX + 1);
    assert!(
        diagnosis
            .findings
            .last()
            .unwrap()
            .message
            .starts_with("100 more"),
        "{:?}",
        diagnosis.findings.last()
    );
    assert!(!diagnosis.healthy);
}

#[test]
fn drill_of_peers_changes_only_the_remedy_for_isolation() {
    for (cause, remedy) in [
        (None, "check this host's uplink"),
        (Some(LinkDownCause::Drill), "report a link drill"),
    ] {
        let mut facts = healthy();
        for member in &mut facts.members[..2] {
            member.reachability = Reachability::Unreachable;
            member.reason = Some("failed to resolve drill.example".to_owned());
            member.cause = cause;
        }

        let findings = diagnose(&facts).findings;
        let found = findings
            .iter()
            .find(|it| it.code == Code::Isolated)
            .unwrap();
        assert_eq!(found.severity, Critical);
        assert!(found.remedy.contains(remedy), "{found:?}");
    }
}

#[test]
fn late_event_is_reported() {
    let delay = DeliveryDelay {
        name: "siem".to_owned(),
        waited: std::time::Duration::from_secs(45),
        is_sink: true,
        is_created_by_client: false,
        is_busy: false,
    };
    check(
        |facts| facts.delays.push(delay),
        &[(Critical, Code::DeliveryLate)],
    );
}

#[test]
fn sink_that_does_not_deliver_is_reported_and_critical_if_it_pages() {
    let failure = serde_json::json!({"since": ago(1_000), "reason": "HTTP 503"});

    for (is_pager, paused, expected) in [
        (false, None, (Warning, Code::SinkFailing)),
        (false, Some("maintenance"), (Warning, Code::Paused)),
        (true, None, (Critical, Code::PagerStopped)),
        (true, Some("maintenance"), (Critical, Code::PagerStopped)),
    ] {
        let json = serde_json::json!({
            "name": "desk", "filter": [], "cursor": "", "at": ago(0), "paused": paused,
            "sink": {
                "kind": "webhook", "receiver": "a.example", "tlp": "green", "audit": false, "sealed": false,
                "created_by": {"node": "ua-1", "token": "admin"},
                "pager": is_pager, "failing": failure, "dead_letters": {},
            },
        });
        let sink = serde_json::from_value(json).unwrap();
        check(|facts| facts.subscriptions.push(sink), &[expected]);
    }
}

#[test]
fn remedy_of_a_paused_pager_mentions_a_theft_only_after_a_revocation() {
    use crate::sink_trust::{RESTORED, ROLLED_BACK};

    for (reason, needs_approval, start) in [
        ("maintenance", false, "remove it, or resume it"),
        (RESTORED, true, "resume it as an administrator"),
        (ROLLED_BACK, true, "resume it as an administrator"),
        ("its token was revoked", true, "after a theft"),
    ] {
        let json = serde_json::json!({
            "name": "desk", "filter": [], "cursor": "", "at": ago(0), "paused": reason,
            "sink": {
                "kind": "webhook", "receiver": "a.example", "tlp": "green", "audit": false, "sealed": false,
                "created_by": {"node": "ua-1", "token": "admin"},
                "pager": true, "needs_approval": needs_approval, "dead_letters": {},
            },
        });

        let mut findings = Findings::default();
        sinks::check(&[serde_json::from_value(json).unwrap()], &mut findings);
        let text = format!("{findings:?}");
        assert!(text.contains(&format!("\"{start}")), "{text}");
        assert!(text.contains("`vatra sink resume desk`"), "{text}");
    }
}

#[test]
fn findings_name_neither_receiver_nor_reason_of_a_stopped_sink() {
    for (paused, is_undeliverable, is_audit) in [
        (None, false, false),
        (None, true, false),
        (None, true, true),
        (Some("its token was revoked"), false, false),
    ] {
        let json = serde_json::json!({
            "name": "desk", "filter": [], "cursor": "", "at": ago(0), "paused": paused,
            "sink": {
                "kind": "webhook", "receiver": "secret.example", "tlp": "clear", "audit": is_audit, "sealed": false,
                "created_by": {"node": "ua-1", "token": "admin"},
                "needs_approval": paused.is_some(), "undeliverable": is_undeliverable,
                "failing": {"since": ago(0), "reason": "secret"}, "dead_letters": {},
            },
        });
        let sink = serde_json::from_value(json).unwrap();

        let mut findings = Findings::default();
        sinks::check(&[sink], &mut findings);
        assert_eq!(findings.0.len(), 1);
        assert!(!format!("{findings:?}").contains("secret"), "{findings:?}");
    }
}
