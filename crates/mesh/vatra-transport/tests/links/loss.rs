//! Tests of failure detection and recovery times for failed peers and paths.

use std::time::{Duration, Instant};

use vatra_protocol::Lane;

use crate::harness::{Node, Relay, eventually, ordered, pair, text_from};

/// Links two nodes through a relay. Only the first node dials.
async fn pair_over_relay(dialer: u8, other: u8) -> (Node, Node, Relay) {
    let mut a = Node::new(dialer).await;
    let mut b = Node::new(other).await;
    let relay = Relay::to(b.mesh.local_address()).await;
    a.allow(&[b.key()]);
    b.allow(&[a.key()]);
    a.dial(b.key(), relay.address);

    let a_key = a.key();
    let b_key = b.key();
    tokio::join!(a.up(b_key), b.up(a_key));
    (a, b, relay)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dead_path_is_detected_and_link_recovers() {
    let (smaller, larger) = ordered(60, 61);
    for (dialer, other) in [(smaller, larger), (larger, smaller)] {
        let (mut a, mut b, relay) = pair_over_relay(dialer, other).await;
        let a_key = a.key();
        let b_key = b.key();
        for (to_b, from_b) in [(true, true), (true, false), (false, true)] {
            let begun = Instant::now();
            relay.lose(to_b, from_b);

            let timed = async |node: &mut Node, peer| {
                let reason = node.down(peer).await;
                (begun.elapsed(), reason)
            };
            let (ours, theirs) = tokio::join!(timed(&mut a, b_key), timed(&mut b, a_key));
            let healed_at = Instant::now();
            relay.lose(false, false);
            tokio::join!(a.up(b_key), b.up(a_key));

            let back = healed_at.elapsed();
            println!(
                "dropping outbound {to_b}, inbound {from_b}: detected {ours:?} / {theirs:?}, recovered after {back:?}"
            );
            assert!(ours.0 < Duration::from_secs(3), "{ours:?}");
            assert!(theirs.0 < Duration::from_secs(3), "{theirs:?}");
            assert!(back < Duration::from_secs(3), "{back:?}");

            a.send(b_key, Lane::Flash, "again").expect("linked");
            assert_eq!(text_from(&mut b.events.urgent).await.1, "again");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn killed_peer_is_detected_and_relinks_after_restart() {
    let (smaller, larger) = ordered(62, 63);
    for (stayer, victim) in [(smaller, larger), (larger, smaller)] {
        let (mut a, b) = pair(stayer, victim).await;
        let b_key = b.key();
        let b_address = b.mesh.local_address();
        let begun = Instant::now();
        drop(b);
        let reason = a.down(b_key).await;
        println!("detected after {:?}: {reason}", begun.elapsed());
        assert!(
            begun.elapsed() < Duration::from_secs(3),
            "{:?}",
            begun.elapsed()
        );

        let mut b = Node::restart(victim, b_address).await;
        let begun = Instant::now();
        b.allow(&[a.key()]);
        let a_key = a.key();
        tokio::join!(a.up(b_key), b.up(a_key));
        println!("linked again {:?} after the restart", begun.elapsed());
        assert!(
            begun.elapsed() < Duration::from_secs(3),
            "{:?}",
            begun.elapsed()
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarted_peer_replaces_its_stale_link() {
    let (smaller, larger) = ordered(64, 65);
    for (stayer, victim) in [(smaller, larger), (larger, smaller)] {
        // The victim dials through a relay that will drop its close frame.
        let (mut b, mut a, relay) = pair_over_relay(victim, stayer).await;
        let a_key = a.key();
        let b_key = b.key();
        eventually("the dial race is over", || {
            a.mesh.links()[0]
                .since
                .elapsed()
                .is_ok_and(|up| up > Duration::from_millis(4_200))
        })
        .await;
        relay.lose(true, true);
        drop(b);

        let fresh_relay = Relay::to(a.mesh.local_address()).await;
        b = Node::new(victim).await;
        b.allow(&[a_key]);

        let begun = Instant::now();
        b.dial(a_key, fresh_relay.address);
        b.up(a_key).await;

        let reason = a.down(b_key).await;
        a.up(b_key).await;
        println!("replaced after {:?}: {reason}", begun.elapsed());
        assert_eq!(reason, "the peer reconnected on a new connection");
        assert!(
            begun.elapsed() < Duration::from_secs(2),
            "{:?}",
            begun.elapsed()
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn link_survives_ten_percent_packet_loss() {
    let (mut a, mut b, relay) = pair_over_relay(66, 67).await;
    relay.lose_one_in(10, 11);
    let begun = Instant::now();
    let mut sent = 0;
    while begun.elapsed() < Duration::from_secs(5) {
        a.send(b.key(), Lane::Flash, &sent.to_string())
            .expect("linked");
        assert_eq!(text_from(&mut b.events.urgent).await.1, sent.to_string());
        sent += 1;
    }

    assert!(sent > 20, "{sent} frames in five seconds");
    for node in [&mut a, &mut b] {
        assert_eq!(node.events.links.try_recv(), None);
    }
}

/// Queued data must not delay the close frame.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cut_is_signalled_immediately_on_congested_link() {
    let (mut a, mut b, relay) = pair_over_relay(68, 69).await;
    let a_key = a.key();
    let b_key = b.key();
    let frame = bytes::Bytes::from(vec![7; 60_000]);
    let begun = Instant::now();
    while begun.elapsed() < Duration::from_millis(800) {
        // Drop the acknowledgements towards the end, so that the congestion window fills.
        relay.lose(false, begun.elapsed() > Duration::from_millis(500));
        let _ = a.mesh.send(b_key, Lane::Bulk, frame.clone());
        while b.events.bulk.try_recv().is_some() {}
        tokio::task::yield_now().await;
    }

    let cut = Instant::now();
    a.mesh.cut(vatra_transport::PeerSet::All);

    let (_, reason) = tokio::join!(a.down(b_key), b.down(a_key));
    assert_eq!(
        reason,
        "connection closed: the link was cut by a drill on the peer",
        "{:?}",
        cut.elapsed()
    );
    assert!(
        cut.elapsed() < Duration::from_secs(1),
        "{:?}",
        cut.elapsed()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn flash_frames_are_copied_only_after_a_loss_and_arrive_once() {
    let (a, mut b, relay) = pair_over_relay(70, 71).await;
    let b_key = b.key();
    let b_mesh = b.mesh.clone();

    // Frames of several packets, whose copies must be put together.
    let mut exchange = async |numbers: std::ops::Range<usize>| {
        for number in numbers {
            let text = format!("{number:03}").repeat(10 * number);
            a.send(b_key, Lane::Flash, &text).expect("linked");
            assert_eq!(text_from(&mut b.events.urgent).await.1, text);
        }
    };

    exchange(1..20).await;
    assert_eq!(b_mesh.totals().copies_dropped, 0);

    relay.lose_one_in(5, 0);
    exchange(20..120).await;
    eventually("a redundant copy arrives", || {
        b_mesh.totals().copies_dropped > 0
    })
    .await;
    assert!(b.events.urgent.try_recv().is_none());
}
