//! Canned desk, status and diagnosis responses of the fake node.

use std::collections::BTreeMap;

use sha2::{Digest as _, Sha256};
use vatra_api::*;
use vatra_api_types::*;
use vatra_model::schema::enums::Tlp;
use vatra_model::view::{Digest, with_field};
use vatra_model::{Incarnation, NodeKey, WallMs};

use super::{Memory, member, origin};

pub(super) fn charter() -> CharterStatus {
    let ua = MemberInfo {
        code: member("UA"),
        name: "Ukraine, CERT-UA".to_owned(),
        role: "member".into(),
        sealing_key: "ef".repeat(32),
        sealing_public_key: "ef".repeat(1216),
        root_key: "ab".repeat(32),
    };
    CharterStatus {
        federation: "test".to_owned(),
        epoch: 1,
        hash: "ab".repeat(32),
        members: vec![ua],
        groups: BTreeMap::new(),
        founding_hash: "cd".repeat(32),
    }
}

pub(super) fn mesh() -> MeshStatus {
    let node = MeshNode {
        key: origin().node,
        name: "kyiv-1".to_owned(),
        member: member("UA"),
        site: "kyiv".to_owned(),
        own: true,
        heard_at: Some(WallMs(5)),
        lacks: Some(0),
    };
    let link = MeshLink {
        from: origin().node,
        to: NodeKey([2; 32]),
        rtt_ms: 31,
        cost: "wan".into(),
    };
    MeshStatus {
        nodes: vec![node],
        links: vec![link],
    }
}

/// Marks every alert as received by LT.
pub(super) fn with_progress(mut page: Page<ViewJson>) -> Page<ViewJson> {
    let mark = MemberProgress {
        mark: AlertProgress::Received,
        assessment: None,
        at: None,
    };
    for item in &mut page.items {
        item.json = with_field(
            item.json.to_vec(),
            "members",
            &BTreeMap::from([(member("LT"), mark.clone())]),
        )
        .into();
    }
    page
}

pub(super) fn duty(since: Option<WallMs>) -> DutyReport {
    let on_call = OnCall {
        member: member("LT"),
        contact: None,
        tlp: None,
        name: None,
        person: None,
        phones: Vec::new(),
        local_time: None,
        as_of: None,
        unreachable: true,
    };
    DutyReport {
        attention: Default::default(),
        tlp: Tlp::Green,
        at: WallMs(5),
        since: since.unwrap_or(WallMs(1)),
        new: Vec::new(),
        not_reached: Vec::new(),
        unanswered: Vec::new(),
        changed_since_answer: Vec::new(),
        on_call: vec![on_call],
    }
}

const LAG: ReplicationLag = ReplicationLag {
    entries: 4,
    seconds: 2,
    eta_seconds: None,
};

pub(super) fn status(memory: &Memory) -> Status {
    let issues = diagnosis().issues();
    Status {
        node: origin().node,
        name: "kyiv-1".to_owned(),
        member: member("UA"),
        site: "kyiv".to_owned(),
        site_group: SiteGroup::default(),
        incarnation: Incarnation(0xff),
        version: "0.1.0".to_owned(),
        started_at: WallMs(1),
        digest: Digest(Sha256::digest(b"views").into()),
        alerts: memory.alert_count() as u64,
        contacts: 0,
        position: *memory.durable.borrow(),
        links: vec![LinkStatus {
            transport: Some(vatra_api_types::LinkTransport::Quic),
            proxied: false,
            route_failure: None,
            node: NodeKey([2; 32]),
            name: None,
            member: member("LT"),
            state: LinkState::Up,
            since: Some(WallMs(1)),
            rtt_ms: Some(1.5),
            bytes_in: 1,
            bytes_out: 2,
            reason: None,
        }],
        behind: [(member("LT"), LAG)].into(),
        members: vec![MemberStatus {
            member: member("LT"),
            reachability: Reachability::Linked,
            since: Some(WallMs(1)),
            reason: None,
            heard_at: Some(WallMs(1)),
            behind: LAG,
            forks: 0,
            strays: 0,
            quarantined: 0,
            nodes: Vec::new(),
        }],
        incarnations: vec![IncarnationStatus {
            incarnation: Incarnation(0xff),
            opened: WallMs(1),
            reason: None,
        }],
        forks: Vec::new(),
        quarantined: 0,
        quarantine: Vec::new(),
        charter_epoch: 1,
        charter_hash: "ab".repeat(32),
        store: StoreStatus {
            state: StoreState::Ok,
            engine: "memory".to_owned(),
            format: 1,
            reason: None,
            damaged: 0,
        },
        cuts: Vec::new(),
        state: RunState::Running,
        healthy: false,
        issues,
        frontier: FrontierStatus {
            logs: 1,
            entries: 2,
            hash: "00".to_owned(),
        },
    }
}

pub(super) fn diagnosis() -> Diagnosis {
    let finding = |severity, code| Finding {
        severity,
        code,
        subject: None,
        message: "test finding".to_owned(),
        remedy: "test remedy".to_owned(),
        since: None,
        records: Vec::new(),
    };
    let findings = vec![
        finding(IssueSeverity::Note, "small".into()),
        finding(IssueSeverity::Critical, "grave".into()),
    ];
    let node = (origin().node, "kyiv-1".to_owned(), member("UA"));
    Diagnosis::new(
        node.0,
        node.1,
        node.2,
        WallMs(5),
        RunState::Running,
        findings,
    )
}

/// Returns the head of a log with two entries, which reports the entry `seq`.
pub(super) fn log_head(log: vatra_model::LogId, seq: vatra_model::Seq) -> vatra_api_types::LogHead {
    vatra_api_types::LogHead {
        log,
        node: super::origin().node,
        name: "kyiv-1".to_owned(),
        member: super::member("UA"),
        certificate: String::new(),
        incarnation: Incarnation(255),
        entries: 2,
        last: Some(vatra_api_types::LogEntry {
            seq,
            hash: vatra_model::EntryHash([6; 32]),
        }),
        ended: None,
        last_stray: None,
        statements: Vec::new(),
        void_statements: Vec::new(),
        contents: None,
    }
}
