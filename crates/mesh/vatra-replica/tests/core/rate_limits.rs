//! Rate limiting and fairness: a flooding or slow peer does not delay other peers or logs.

use vatra_protocol::wire::{Message, Want, WantClasses};
use vatra_protocol::{Class, Frontier, LogId};
use vatra_replica::{Effect, Event, Reject};

use crate::support::*;

fn rejections(effects: &[Effect]) -> usize {
    let full = |event: &Event| {
        matches!(
            event,
            Event::Rejected {
                reject: Reject::Full { .. },
                ..
            }
        )
    };
    events(effects).iter().filter(|event| full(event)).count()
}

fn want(request: u32, log: LogId) -> Message {
    Message::Want(Want {
        request,
        log,
        from: 0,
        to: 4_096,
        classes: WantClasses::All,
        budget: 4 << 20,
    })
}

#[test]
fn request_flood_is_limited_and_other_peers_are_served() {
    let mut node = Node::new(0);
    node.publish(Class::Routine, 200);
    let log = node.replica.own_log();
    for peer in [1, 2] {
        node.greet(peer, &Frontier::default());
    }

    let mut served = 0;
    let mut rejected = 0;
    let mut deferred = 0;
    for request in 1..=20_000 {
        let effects = node.act([message(1, want(request, log))]);
        served += effects
            .iter()
            .filter(|effect| matches!(effect, Effect::Serve { .. }))
            .count();
        rejected += rejections(&effects);

        let done = |effect: &&Effect| {
            matches!(
                effect,
                Effect::Send {
                    message: Message::Done { more: true, .. },
                    ..
                }
            )
        };
        deferred += effects.iter().filter(done).count();
    }

    assert!(served < 200, "responses to one peer are bounded: {served}");
    assert_eq!(
        served + rejected,
        20_000,
        "every rejected request gets `Done` with `more`"
    );
    assert_eq!(
        deferred, rejected,
        "every rejected request gets `Done` with `more`"
    );

    let honest = node.act([message(2, want(1, log))]);
    assert!(
        honest
            .iter()
            .any(|effect| matches!(effect, Effect::Serve { .. })),
        "{honest:?}"
    );

    node.run_for(60_000);
    let later = node.act([message(1, want(1, log))]);
    assert!(
        later
            .iter()
            .any(|effect| matches!(effect, Effect::Serve { .. })),
        "the limit recovers over time"
    );
}

#[test]
fn announcement_and_resume_floods_are_limited() {
    let mut node = Node::new(0);
    for peer in [1, 2] {
        node.greet(peer, &Frontier::default());
    }

    let log = LogId([7; 16]);
    let rejected: usize = (0..2_000)
        .map(|height| rejections(&node.act([have(1, log, height)])))
        .sum();
    assert!(rejected > 1_000, "{rejected}");
    assert_eq!(
        rejections(&node.act([have(2, log, 5)])),
        0,
        "other peers are unaffected"
    );

    let resume = || {
        message(
            2,
            Message::Resume {
                last_frontier: [0; 32],
            },
        )
    };

    let frontiers = |effect: &&Effect| {
        matches!(
            effect,
            Effect::Send {
                message: Message::Frontier(_),
                ..
            }
        )
    };

    let responses: usize = (0..100)
        .map(|_| node.act([resume()]).iter().filter(frontiers).count())
        .sum();
    assert!(
        (1..=40).contains(&responses),
        "frontier responses are limited to prevent amplification: {responses}"
    );
}

#[test]
fn long_backlog_does_not_starve_other_logs() {
    let mut node = Node::new(0);
    node.greet(1, &Frontier::default());
    let heights = vec![
        (LogId([1; 16]), 1_000_000),
        (LogId([8; 16]), 3),
        (LogId([9; 16]), 3),
    ];
    let mut effects = node.act([message(1, Message::Have { heights })]);
    effects.extend(node.run_for(1_000));

    let requests = wants(&effects);
    for log in [8, 9] {
        assert!(
            requests
                .iter()
                .any(|(_, want)| want.log == LogId([log; 16])),
            "{requests:?}"
        );
    }
}

#[test]
fn trickling_peer_loses_its_range() {
    let mut writer = Node::new(9);
    let log = writer.replica.own_log();
    writer.publish(Class::Routine, 40);

    let mut node = Node::new(0);
    for peer in [1, 2] {
        node.greet(peer, &Frontier::default());
    }

    let input = writer.sent(&node, 1, None, &[(log, 0)]);
    node.act([input, have(1, log, 31)]);
    let mut effects = node.run_for(1_000);
    let (_, first) = wants(&effects)[0];
    node.act([have(2, log, 31)]);
    effects.clear();

    // One entry every four seconds avoids the stall timeout, but exceeds the maximum request duration.
    for seq in 1..26 {
        let input = writer.sent(&node, 1, Some(first.request), &[(log, 31 - seq)]);
        node.act([input]);
        effects.extend(node.run_for(4_000));
    }

    let requests = wants(&effects);
    assert!(
        requests
            .iter()
            .any(|(peer, want)| *peer == key(2) && want.from <= 1),
        "{requests:?}"
    );
}
