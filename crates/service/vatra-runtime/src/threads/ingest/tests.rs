use prometheus_client::registry::Registry;
use vatra_protocol::certificate::NodeCertificate;
use vatra_protocol::charter::{
    Charter, CharterEpoch, CharterMember, MemberRole, SealingPublicKey, SignedEpoch,
};
use vatra_protocol::wire::{EntriesFrame, LogDescriptor};
use vatra_protocol::{
    Class, Entry, EntryDraft, EntryHash, Hlc, Incarnation, MemberCode, Secret, Seq, WallMs, codec,
};
use vatra_replica::SentDescriptors;

use super::*;

const NODE: NodeKey = NodeKey([3; 32]);

fn ingest() -> Ingest {
    let root = Secret::from_seed(&[9; 32]);
    let code: MemberCode = "UA".parse().expect("member code is valid");
    let member = CharterMember {
        code,
        name: "Ukraine".into(),
        role: MemberRole::Member,
        root: root.root_key(),
        sealing: SealingPublicKey::new([1; _]),
        addresses: Vec::new(),
    };

    let epoch = CharterEpoch {
        epoch: 1,
        previous: [0; 32],
        federation: "test".into(),
        members: vec![member],
        revocations: Vec::new(),
        cutoffs: Vec::new(),
        groups: Default::default(),
        retention: None,
        grace_seconds: None,
        erasures: Default::default(),
        extensions: Default::default(),
        quota: Default::default(),
    };
    let mut signed = SignedEpoch::draft(epoch).expect("epoch is valid");
    signed.sign(&root);

    let trust = Trust::new(Charter::from_first_epoch(signed).expect("all members have signed"));
    let metrics = Arc::new(Metrics::register(&mut Registry::default()));
    Ingest::new(
        Arc::default(),
        Arc::new(RwLock::new(Arc::new(trust))),
        Arc::default(),
        metrics,
        Arc::new(200.into()),
    )
}

fn frame(plain: &[u8]) -> Vec<u8> {
    Packer::new().pack(plain)
}

fn entries() -> Vec<u8> {
    frame(&codec::encode(&Message::Entries(EntriesFrame {
        request: None,
        logs: Vec::new(),
        runs: Vec::new(),
        newer_runs: Vec::new(),
    })))
}

#[test]
fn entries_on_control_lane_are_rejected() {
    let mut ingest = ingest();
    let opened = ingest.open_guarded(LinkId(1), Lane::Bulk, NODE, &entries());
    assert!(matches!(
        opened.as_deref(),
        Ok([(_, Input::Entries { .. })])
    ));

    let rejected = ingest.open_guarded(LinkId(1), Lane::Control, NODE, &entries());
    assert!(
        matches!(rejected, Err(Reject::Unexpected(_))),
        "entries on the control lane would overtake urgent alerts"
    );
}

#[test]
fn panicking_frame_is_rejected_and_next_frame_is_accepted() {
    let mut ingest = ingest();
    let rejected = ingest.open_guarded(LinkId(1), Lane::Bulk, NODE, &frame(b"panic, please"));
    assert!(matches!(rejected, Err(Reject::Malformed { .. })));
    assert_eq!(ingest.metrics.core.projector.panics.get(), 1);
    assert!(
        ingest
            .open_guarded(LinkId(1), Lane::Bulk, NODE, &entries())
            .is_ok()
    );
}

#[test]
fn malformed_frames_are_rejected_without_panic() {
    let mut ingest = ingest();
    let whole = entries();
    for bytes in [
        &b""[..],
        b"no frame",
        &whole[..whole.len() - 1],
        &frame(&[0xff; 100]),
    ] {
        let rejected = ingest.open_guarded(LinkId(1), Lane::Bulk, NODE, bytes);
        assert!(
            matches!(rejected, Err(Reject::Malformed { .. })),
            "{bytes:?}"
        );
    }

    assert_eq!(ingest.metrics.core.projector.panics.get(), 0);
}

#[test]
fn unknown_message_is_counted_and_charged_but_not_rejected() {
    let mut ingest = ingest();
    let opened = ingest.open_guarded(LinkId(1), Lane::Control, NODE, &frame(&[99, 1, 2]));
    assert!(matches!(
        opened.as_deref(),
        Ok([(_, Input::Message { .. })])
    ));
    assert_eq!(ingest.metrics.unknown_messages.get(), 1);
}

/// Builds a response frame with one entry whose origin is a UA node other than the peer.
fn response_frame(request: u32) -> (NodeKey, Vec<u8>) {
    let origin = Secret::from_seed(&[4; 32]);
    let certificate = NodeCertificate {
        member: "UA".parse().expect("member code is valid"),
        site: "kyiv".into(),
        node: "ua-1".into(),
        key: origin.node_key(),
        not_before: WallMs(0),
        serial: 1,
        is_relay: false,
    };

    let incarnation = Incarnation(1);
    let log = certificate.log(incarnation);
    let signed = certificate
        .sign(&Secret::from_seed(&[9; 32]))
        .expect("certificate names are valid");
    let descriptor = LogDescriptor {
        certificate: signed.encode().into(),
        incarnation,
    };

    let prev = EntryHash::ZERO;
    let class = Class::Routine;
    let draft = EntryDraft {
        realm: vatra_protocol::Realm::OPS,
        log,
        seq: Seq(0),
        prev,
        hlc: Hlc(1),
        class,
        key: None,
    };

    let entry = Entry::sign(&draft, vec![b"a change".to_vec()], &origin).expect("small");
    let entries_frame = SentDescriptors::default()
        .frame(Some(request), [entry.entry()], |_| Some(descriptor.clone()));
    (
        origin.node_key(),
        frame(&codec::encode(&Message::Entries(entries_frame))),
    )
}

#[test]
fn entries_of_a_later_version_are_named_to_the_replica() {
    let plain = Packer::new().unpack(&response_frame(7).1, FRAME_INFLATED_BYTES_MAX);
    let message = Message::from_bytes(&plain.expect("frame is valid"));
    let Ok(Message::Entries(valid)) = message else {
        panic!("expected entries: {message:?}");
    };

    let mut header = valid.clone();
    header.newer_runs.push(valid.runs[0].encode());
    header.newer_runs[0].version += 1;

    // An item after the signature needs a later version.
    let mut bytes = [&valid.logs[0].certificate[..], &[0]].concat();
    bytes[0] += 1;
    let mut certificate = valid;
    certificate.logs[0].certificate = bytes.into();

    for (sent, readable, name) in [
        (header, 1, "header version 4"),
        (certificate, 0, "a certificate with"),
    ] {
        let bytes = frame(&codec::encode(&Message::Entries(sent)));
        let opened = ingest().open_guarded(LinkId(1), Lane::Bulk, NODE, &bytes);
        let Ok(
            [
                (first, Input::Entries { entries, .. }),
                (second, Input::NewerEntries { runs, .. }),
            ],
        ) = opened.as_deref()
        else {
            panic!("the frame must not be rejected: {name}");
        };

        assert_eq!(entries.len(), readable);
        assert!(runs[0].format.addition.contains(name), "{runs:?}");
        assert_eq!(first.producer, second.producer);
    }
}

#[test]
fn done_is_queued_behind_entries_of_its_response() {
    let mut ingest = ingest();
    let done = |request| {
        frame(&codec::encode(&Message::Done {
            request,
            more: false,
        }))
    };

    let producer = |opened: Result<Vec<(Weight, Input)>, Reject>| {
        let opened = opened.expect("frame is valid");
        assert_eq!(opened.len(), 1);
        opened[0].0.producer
    };

    let (origin, entries) = response_frame(7);
    assert_eq!(
        producer(ingest.open_guarded(LinkId(1), Lane::Bulk, NODE, &entries)),
        Producer::of(origin)
    );

    // A response without entries is queued under the peer itself.
    assert_eq!(
        producer(ingest.open_guarded(LinkId(1), Lane::Bulk, NODE, &done(8))),
        Producer::of(NODE)
    );
    assert_eq!(
        producer(ingest.open_guarded(LinkId(1), Lane::Bulk, NODE, &done(7))),
        Producer::of(origin)
    );
    assert!(ingest.response_origins.is_empty());
}

#[test]
fn response_tracking_overflow_clears_only_offending_link() {
    let mut ingest = ingest();
    let (_, entries) = response_frame(7);
    assert!(
        ingest
            .open_guarded(LinkId(2), Lane::Bulk, NODE, &entries)
            .is_ok()
    );

    for request in 0..=RESPONSES_MAX as u32 {
        assert!(
            ingest
                .open_guarded(LinkId(1), Lane::Bulk, NODE, &response_frame(request).1)
                .is_ok()
        );
    }

    let kept: Vec<_> = ingest.response_origins.keys().copied().collect();
    assert_eq!(kept, [(LinkId(1), RESPONSES_MAX as u32), (LinkId(2), 7)]);
}

#[test]
fn only_routine_and_bulk_frames_wait_behind_a_backlog() {
    for lane in [
        Lane::Flash,
        Lane::FollowUp,
        Lane::FlashCatchUp,
        Lane::FlashBacklog,
        Lane::Priority,
    ] {
        assert_eq!(urgency_of(lane), Urgency::Urgent, "{lane:?}");
    }
    for lane in [Lane::Routine, Lane::Bulk] {
        assert_eq!(urgency_of(lane), Urgency::Bulk, "{lane:?}");
    }
}

#[test]
fn unsolicited_entries_are_rate_limited_but_requested_ones_are_not() {
    for (request, throttled) in [(UNSOLICITED, 1), (7, 0)] {
        let mut ingest = ingest();
        ingest.rate_limiter = PushRateLimiter::new(Arc::new(1.into()));
        let (origin, bytes) = response_frame(request);

        // An overdraft keeps the bucket empty however slowly the test runs.
        assert!(
            ingest
                .rate_limiter
                .admits(NODE, origin, 100_000, Instant::now())
        );

        ingest
            .open_guarded(LinkId(1), Lane::Bulk, NODE, &bytes)
            .expect("frame is valid");
        assert_eq!(ingest.metrics.throttled.get(), throttled);
    }
}
