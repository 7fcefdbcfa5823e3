//! Tests of frame delivery: ordering, backpressure, limits and graceful shutdown.

use std::time::{Duration, Instant};

use bytes::Bytes;
use vatra_protocol::Lane;
use vatra_transport::{LinkEvent, MeshEvent, MeshLimits, SendError};

use crate::harness::{Node, config, ephemeral_address, eventually, ordered, pair, text_from};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frames_flow_on_all_lanes_in_both_directions() {
    let (mut a, mut b) = pair(1, 2).await;
    for lane in Lane::ALL {
        for n in 0..3 {
            a.send(b.key(), lane, &format!("{lane} {n} from a"))
                .expect("linked");
            b.send(a.key(), lane, &format!("{lane} {n} from b"))
                .expect("linked");
        }
    }

    for (node, from) in [(&mut a, "b"), (&mut b, "a")] {
        let mut got = Vec::new();
        for _ in 0..3 {
            got.push(text_from(&mut node.events.control).await);
        }

        for _ in 0..15 {
            got.push(text_from(&mut node.events.urgent).await);
        }

        for _ in 0..6 {
            got.push(text_from(&mut node.events.bulk).await);
        }

        got.sort();
        let expected: Vec<(Lane, String)> = Lane::ALL
            .into_iter()
            .flat_map(|lane| (0..3).map(move |n| (lane, format!("{lane} {n} from {from}"))))
            .collect();
        assert_eq!(got, expected);
    }

    let link = &a.mesh.links()[0];
    assert_eq!(link.node, b.key());
    assert_eq!(link.remote, b.mesh.local_address());
    assert!(link.dialed_by_us);

    // Three 16-byte frames and the 12-byte hello, each with a 4-byte header.
    assert_eq!(link.lanes[0].sent_frames, 4);
    assert_eq!(link.lanes[0].sent_bytes, 3 * (4 + 16) + 16);
    assert_eq!(link.lanes[0].received_frames, 3);
    assert!(
        (1..1_000_000).contains(&a.mesh.links()[0].rtt.as_micros()),
        "{:?}",
        a.mesh.links()[0].rtt
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lane_delivers_all_frames_in_order() {
    let (a, mut b) = pair(3, 4).await;
    let b_key = b.key();
    let mesh = a.mesh.clone();
    let sender = tokio::spawn(async move {
        for n in 0_u32..20_000 {
            let frame = Bytes::from([&n.to_le_bytes()[..], &vec![0; (n % 900) as usize]].concat());
            while mesh.send(b_key, Lane::Routine, frame.clone())
                == Err(SendError::QueueFull {
                    lane: Lane::Routine,
                })
            {
                tokio::task::yield_now().await;
            }
        }
    });

    for n in 0_u32..20_000 {
        let frame = b
            .events
            .bulk
            .recv()
            .await
            .expect("transport should be running");
        assert_eq!(frame.bytes[..4], n.to_le_bytes());
        assert_eq!(frame.bytes.len(), 4 + (n % 900) as usize);
    }

    sender.await.expect("sender task should finish");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stalled_bulk_lane_neither_blocks_flash_nor_fails_liveness() {
    let (mut a, mut b) = pair(5, 6).await;
    let full = Err(SendError::QueueFull { lane: Lane::Bulk });
    let frame = Bytes::from(vec![7; 700]);
    // Node b does not read, so its receiver, the stream window and a's queue fill up in turn.
    let mut shed = 0;
    while shed < 200 {
        if a.mesh.send(b.key(), Lane::Bulk, frame.clone()) == full {
            shed += 1;
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
    let info = &a.mesh.links()[0];
    assert_eq!(info.lanes[Lane::Bulk.index()].shed, 200);
    assert_eq!(a.mesh.totals().lanes[Lane::Bulk.index()].shed, 200);

    let sent = Instant::now();
    a.send(b.key(), Lane::Flash, "urgent")
        .expect("the flash lane should be empty");
    assert_eq!(
        text_from(&mut b.events.urgent).await,
        (Lane::Flash, "urgent".to_owned())
    );
    let took = sent.elapsed();
    assert!(
        took < Duration::from_millis(500),
        "a flash frame took {took:?}"
    );

    eventually("the liveness timeout has passed", || {
        sent.elapsed() > Duration::from_secs(4)
    })
    .await;
    assert_eq!(a.events.links.try_recv(), None);

    // The backlog flows again once b reads.
    let mut got = 0;
    while got < 2_000 {
        b.events
            .bulk
            .recv()
            .await
            .expect("transport should be running");
        got += 1;
    }
    eventually("the queue has capacity again", || {
        a.mesh.send(b.key(), Lane::Bulk, frame.clone()).is_ok()
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn oversized_frame_closes_link_with_reason() {
    let mut strict = config(7, ephemeral_address());
    strict.limits = MeshLimits {
        frame_bytes_max: 1_000,
        ..MeshLimits::default()
    };
    let mut strict = Node::with(strict).await;
    let mut loose = Node::new(8).await;
    strict.allow(&[loose.key()]);
    loose.allow(&[strict.key()]);
    loose.dial(strict.key(), strict.mesh.local_address());
    let strict_key = strict.key();
    let loose_key = loose.key();
    tokio::join!(strict.up(loose_key), loose.up(strict_key));

    let too_large = SendError::TooLarge {
        length_bytes: 1_001,
        bytes_max: 1_000,
    };
    assert_eq!(
        strict
            .mesh
            .send(loose_key, Lane::Bulk, Bytes::from(vec![0; 1_001])),
        Err(too_large)
    );
    assert_eq!(
        loose
            .mesh
            .send(strict_key, Lane::Bulk, Bytes::from(vec![0; 1_001])),
        Ok(())
    );

    let reason = strict.down(loose_key).await;
    assert_eq!(
        reason,
        "the peer announced a frame of 1001 bytes on lane bulk, exceeding the limit of 1000"
    );
    loose.down(strict_key).await;
    assert!(strict.events.bulk.try_recv().is_none());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recv_prioritises_urgent_frames_without_starving_bulk() {
    let (a, mut b) = pair(9, 10).await;
    for n in 0..100 {
        a.send(b.key(), Lane::Flash, &format!("{n}"))
            .expect("queue should have capacity");
    }

    a.send(b.key(), Lane::Bulk, "bulk")
        .expect("queue should have capacity");
    eventually("all frames have arrived", || {
        b.mesh.links()[0]
            .lanes
            .iter()
            .map(|lane| lane.received_frames)
            .sum::<u64>()
            == 101
    })
    .await;

    let mut lanes = Vec::new();
    for _ in 0..101 {
        match b.events.recv().await.expect("transport should be running") {
            MeshEvent::Frame(frame) => lanes.push(frame.lane),
            MeshEvent::Link(event) => panic!("{event:?}"),
        }
    }

    assert_eq!(lanes.iter().position(|lane| *lane == Lane::Bulk), Some(64));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shutdown_flushes_queue_and_notifies_peer() {
    for (leaver, stayer) in [ordered(11, 12), {
        let (a, b) = ordered(11, 12);
        (b, a)
    }] {
        let (a, mut b) = pair(leaver, stayer).await;
        for n in 0..100 {
            a.send(b.key(), Lane::Routine, &format!("last words {n}"))
                .expect("queue should have capacity");
        }

        let begun = Instant::now();
        a.mesh.shutdown().await;
        assert!(
            begun.elapsed() < Duration::from_millis(1_100),
            "{:?}",
            begun.elapsed()
        );
        assert_eq!(
            a.send(b.key(), Lane::Routine, "too late"),
            Err(SendError::NoLink)
        );

        let counted = b.mesh.totals().lanes[Lane::Routine.index()].received_frames;
        let a_key = a.key();
        let reason = b.down(a_key).await;
        assert!(
            begun.elapsed() < Duration::from_secs(2),
            "notified after {:?}: {reason}",
            begun.elapsed()
        );
        assert_eq!(
            counted,
            101 - 1,
            "all 100 frames must be read before the link closes"
        );

        let mut a = a;
        let mut last = None;
        while let Some(event) = a.events.links.recv().await {
            last = Some(event);
        }
        assert!(matches!(last, Some(LinkEvent::Down { .. })), "{last:?}");
        assert!(a.events.recv().await.is_none());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn frames_are_delivered_only_between_up_and_down_events() {
    let mut a = Node::new(13).await;
    let mut b = Node::new(14).await;
    let a_key = a.key();
    let b_key = b.key();
    a.allow(&[b_key]);
    b.allow(&[a_key]);
    a.dial(b_key, b.mesh.local_address());
    a.up(b_key).await;

    for n in 0..10 {
        a.send(b_key, Lane::Control, &format!("{n}"))
            .expect("linked");
    }

    let sent = Instant::now();
    // The frames arrive immediately, but are not read until b has received the `Up` event.
    eventually("the frames have had time to arrive", || {
        sent.elapsed() > Duration::from_millis(500)
    })
    .await;
    assert_eq!(
        b.mesh.totals().lanes[Lane::Control.index()].received_frames,
        0
    );
    assert!(b.events.control.try_recv().is_none());
    b.up(a_key).await;
    assert_eq!(text_from(&mut b.events.control).await.1, "0");

    // The remaining frames are queued for the application when the link goes down.
    eventually("all frames have been read", || {
        b.mesh.totals().lanes[Lane::Control.index()].received_frames == 10
    })
    .await;
    b.allow(&[]);
    b.down(a_key).await;
    assert!(b.events.control.try_recv().is_none());
}
