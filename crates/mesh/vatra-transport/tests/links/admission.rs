//! Tests of admission: allowed keys, revocation, drills, simultaneous dials and bind errors.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use vatra_protocol::Lane;
use vatra_transport::{
    Admission, LinkEvent, PeerAddress, PeerSet, RejectReason, SendError, StartError, start,
};

use crate::harness::{Node, config, eventually, ordered, pair, text_from};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn simultaneous_dials_result_in_one_link() {
    for round in 0..10 {
        let mut a = Node::new(20 + round).await;
        let mut b = Node::new(120 + round).await;
        let a_key = a.key();
        let b_key = b.key();
        a.allow(&[b_key]);
        b.allow(&[a_key]);
        a.dial(b_key, b.mesh.local_address());
        b.dial(a_key, a.mesh.local_address());
        tokio::join!(a.up(b_key), b.up(a_key));

        // Run long enough for every overlapping attempt to arrive and be closed.
        let begun = Instant::now();
        while begun.elapsed() < Duration::from_millis(900) {
            a.send(b_key, Lane::Priority, "there").expect("linked");
            assert_eq!(text_from(&mut b.events.urgent).await.1, "there");
            b.send(a_key, Lane::Priority, "and back").expect("linked");
            assert_eq!(text_from(&mut a.events.urgent).await.1, "and back");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }

        for node in [&mut a, &mut b] {
            assert_eq!(node.events.links.try_recv(), None, "round {round}");
            let totals = node.mesh.totals();
            assert_eq!(totals.links_up, 1, "round {round}");
            assert_eq!(totals.links_down, 0, "round {round}");
            assert_eq!(node.mesh.links().len(), 1, "round {round}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peer_that_dials_before_the_first_policy_is_not_rejected() {
    let mut server = Node::new(38).await;
    let peer = Node::new(39).await;
    peer.allow(&[server.key()]);
    peer.dial(server.key(), server.mesh.local_address());

    eventually("the attempt ends", || {
        peer.mesh.failed_dial(server.key()).is_some()
    })
    .await;

    server.allow(&[peer.key()]);
    server.up(peer.key()).await;
    assert_eq!(server.mesh.totals().rejected, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unknown_key_is_rejected_reported_and_delivers_no_frames() {
    let mut server = Node::new(40).await;
    let mut unknown = Node::new(41).await;
    let server_key = server.key();
    let unknown_key = unknown.key();
    server.allow(&[]);
    unknown.allow(&[server_key]);
    unknown.dial(server_key, server.mesh.local_address());

    match server.link_event().await {
        LinkEvent::Rejected {
            node,
            reason: RejectReason::NotAllowed,
            count: 1,
            remote,
        } => {
            assert_eq!(node, unknown_key);
            assert_eq!(remote, unknown.mesh.local_address());
        }
        other => panic!("{other:?}"),
    }

    eventually("the peer retries repeatedly", || {
        server.mesh.totals().rejected >= 3
    })
    .await;
    assert_eq!(
        server.events.links.try_recv(),
        None,
        "repeated rejections must produce one event"
    );

    for node in [&server, &unknown] {
        assert_eq!(node.mesh.totals().links_up, 0);
        assert!(node.mesh.links().is_empty());
    }

    let received: u64 = server
        .mesh
        .totals()
        .lanes
        .iter()
        .map(|lane| lane.received_frames)
        .sum();
    assert_eq!(received, 0);
    assert_eq!(
        unknown.send(server_key, Lane::Flash, "let me in"),
        Err(SendError::NoLink)
    );

    // Once allowed, the peer links without a restart of either node.
    server.allow(&[unknown_key]);
    tokio::join!(server.up(unknown_key), unknown.up(server_key));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrong_key_at_dialled_address_is_reported() {
    let mut a = Node::new(42).await;
    let b = Node::new(43).await;
    let expected = crate::harness::identity(44).node();
    a.allow(&[expected, b.key()]);
    b.allow(&[a.key()]);
    a.dial(expected, b.mesh.local_address());

    match a.link_event().await {
        LinkEvent::Rejected { node, reason, .. } => {
            assert_eq!(node, b.key());
            assert_eq!(reason, RejectReason::WrongKey { expected });
        }
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dial_failure_is_reported_until_peer_connects() {
    let mut a = Node::new(45).await;
    let mut b = Node::new(46).await;
    let a_key = a.key();
    let b_key = b.key();
    a.allow(&[b_key]);

    // A socket that is never read drops packets like a partitioned network.
    let black_hole = std::net::UdpSocket::bind("127.0.0.1:0").expect("a free port");
    let address = black_hole.local_addr().expect("bound");
    a.dial(b_key, address);

    let expected = format!(
        "{address} over quic: no response (timeout); {address} over tcp: connection refused"
    );
    eventually("the dial times out", || {
        a.mesh
            .failed_dial(b_key)
            .is_some_and(|dial| dial.reason == expected && !dial.is_drill)
    })
    .await;

    let other = Node::new(47).await;
    other.allow(&[a_key]);
    a.dial(b_key, other.mesh.local_address());

    let expected = format!(
        "{} over quic: the node there has a different key",
        other.mesh.local_address()
    );
    eventually("a different node responds", || {
        a.mesh
            .failed_dial(b_key)
            .is_some_and(|dial| dial.reason == expected && !dial.is_drill)
    })
    .await;
    b.allow(&[a_key]);
    a.dial(b_key, b.mesh.local_address());
    b.up(a_key).await;
    while !matches!(a.link_event().await, LinkEvent::Up { .. }) {}
    assert_eq!(a.mesh.failed_dial(b_key), None);

    a.mesh.set_peers(Vec::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revoked_key_loses_link_immediately() {
    let (mut a, mut b) = pair(45, 46).await;
    let a_key = a.key();
    let b_key = b.key();
    let revoked = Instant::now();
    a.allow(&[]);

    let (ours, theirs) = tokio::join!(a.down(b_key), b.down(a_key));
    assert_eq!(
        ours,
        "the peer's key is no longer allowed, or its hello was rejected"
    );
    assert!(
        revoked.elapsed() < Duration::from_secs(1),
        "{:?}: {theirs}",
        revoked.elapsed()
    );
    assert_eq!(a.send(b_key, Lane::Flash, "x"), Err(SendError::NoLink));

    b.dial(a_key, a.mesh.local_address());
    eventually("reconnects are rejected", || a.mesh.totals().rejected >= 2).await;
    assert!(a.mesh.links().is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn drill_cuts_both_directions_until_healed() {
    let (smaller, larger) = ordered(47, 48);
    for (cutter, other, affected) in [
        (smaller, larger, None),
        (larger, smaller, None),
        (smaller, larger, Some(PeerSet::All)),
    ] {
        let (mut a, mut b) = pair(cutter, other).await;
        let a_key = a.key();
        let b_key = b.key();
        b.dial(a_key, a.mesh.local_address());
        let affected = affected.unwrap_or_else(|| PeerSet::Nodes(BTreeSet::from([b_key])));

        let begun = Instant::now();
        a.mesh.cut(affected.clone());
        assert!(a.mesh.is_cut(b_key));
        let (ours, theirs) = tokio::join!(a.down(b_key), b.down(a_key));
        let noticed = begun.elapsed();
        assert_eq!(ours, "the link was cut by a drill");
        assert!(noticed < Duration::from_secs(1), "{noticed:?}: {theirs}");

        // Node b keeps dialling and is rejected. Node a does not dial.
        match a.link_event().await {
            LinkEvent::Rejected {
                node,
                reason: RejectReason::Cut,
                ..
            } => assert_eq!(node, b_key),
            other => panic!("{other:?}"),
        }
        let dials = a.mesh.totals().dials;
        eventually("reconnects are rejected", || a.mesh.totals().rejected >= 3).await;
        let knows_of_drill = || b.mesh.failed_dial(a_key).is_some_and(|dial| dial.is_drill);
        eventually("the dialler learns of the drill", knows_of_drill).await;
        assert_eq!(a.mesh.totals().dials, dials);
        assert_eq!(a.mesh.links().len(), 0);
        assert_eq!(b.mesh.links().len(), 0);

        let begun = Instant::now();
        a.mesh.heal(affected);
        tokio::join!(a.up(b_key), b.up(a_key));
        let healed = begun.elapsed();
        println!(
            "cut detected by both nodes after {noticed:?}, link restored {healed:?} after healing"
        );
        assert!(healed < Duration::from_secs(2), "{healed:?}");
        assert!(!a.mesh.is_cut(b_key));
    }
}

#[tokio::test]
async fn bind_error_reports_address() {
    let a = Node::new(49).await;
    let address = a.mesh.local_address();
    match start(config(50, address)).await {
        Err(StartError::Bind {
            address: reported,
            source,
        }) => {
            assert_eq!(reported, address);
            assert!(source.to_string().contains("in use"), "{source}");
            let cause = source.get_ref().and_then(std::error::Error::source);
            assert!(
                cause.is_none(),
                "the cause must appear only once: {cause:?}"
            );
        }
        Ok(_) => panic!("binding the same address twice succeeded"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unknown_key_links_provisionally_until_allowed_or_denied() {
    let mut a = Node::new(51).await;
    let mut b = Node::new(52).await;
    let a_key = a.key();
    let b_key = b.key();
    let open = Admission {
        admits_others: true,
        ..Admission::default()
    };
    a.mesh.set_admission(open.clone());
    b.mesh.set_admission(open.clone());

    let peer = |node: &Node| PeerAddress {
        node: None,
        address: node.mesh.local_address().into(),
        dial: true,
    };

    // A federation's address list includes the node's own address.
    a.mesh.set_peers(vec![peer(&a), peer(&b)]);
    tokio::join!(a.up(b_key), b.up(a_key));
    eventually("each node learns its observed address", || {
        let seen_at = |node: &Node| node.mesh.links().first().and_then(|link| link.seen_at);
        seen_at(&a) == Some(a.mesh.local_address()) && seen_at(&b) == Some(b.mesh.local_address())
    })
    .await;

    b.mesh.set_admission(Admission {
        denied: BTreeSet::from([a_key]),
        ..open.clone()
    });
    assert_eq!(
        b.down(a_key).await,
        "the peer's key is no longer allowed, or its hello was rejected"
    );

    a.down(b_key).await;
    eventually("reconnects are rejected", || b.mesh.totals().rejected >= 2).await;
    b.mesh.set_admission(Admission {
        allowed: BTreeSet::from([a_key]),
        ..Admission::default()
    });
    for node in [&mut a, &mut b] {
        // Skip the events about earlier rejections.
        while !matches!(node.link_event().await, LinkEvent::Up { .. }) {}
    }
}
