//! Tests of the commands, and of the laws of the merge.

use proptest::prelude::*;
use vatra_protocol::codec;
use vatra_protocol::limits::FRAME_INFLATED_BYTES_MAX;

use super::*;

const ALERT: RecordId = RecordId([1; 16]);

fn claim_within(by: &str, earliest: u64, latest: u64, takes_over: Option<u64>) -> Command {
    let at = TimeBounds {
        earliest: WallMs(earliest),
        latest: WallMs(latest),
    };
    Command::Claim {
        alert: ALERT,
        by: by.into(),
        credential: None,
        node: "ua-1".into(),
        at,
        takes_over,
    }
}

fn claim(by: &str, at: u64, takes_over: Option<u64>) -> Command {
    claim_within(by, at, at, takes_over)
}

fn granted(outcome: Outcome) -> Claim {
    match outcome {
        Outcome::Claimed(claim) => claim,
        other => panic!("the claim was not granted: {other:?}"),
    }
}

/// Applies a client's change to the subscription `name` at the time `now`.
fn put(state: &mut SiteState, name: &str, now: u64, new: Subscription) -> Outcome {
    let based_on = state.generation(name);
    let new = Box::new(Subscription {
        version: Version::after(based_on, WallMs(now)),
        ..new
    });
    state.apply(Command::Put {
        name: name.into(),
        based_on,
        new,
    })
}

fn remove(state: &mut SiteState, name: &str, now: u64) -> Outcome {
    let based_on = state.generation(name);
    let generation = Version::after(based_on, WallMs(now)).generation;
    state.apply(Command::Remove {
        name: name.into(),
        based_on,
        generation,
    })
}

fn with_settings(settings: &str) -> Subscription {
    Subscription {
        settings: settings.into(),
        ..Subscription::default()
    }
}

fn merged(one: &SiteState, other: &SiteState) -> SiteState {
    let mut merged = one.clone();
    merged.merge(other);
    merged
}

#[test]
fn claim_is_exclusive_until_takeover_release_or_expiry() {
    let mut state = SiteState::default();
    let first = granted(state.apply(claim("olena", 1_000, None)));
    assert_eq!(
        state.apply(claim("taras", 2_000, None)),
        Outcome::Held(first.clone())
    );
    let renewed = granted(state.apply(claim("olena", 3_000, None)));
    assert_eq!(renewed.token, first.token);
    assert_eq!(renewed.since, first.since);
    assert_eq!(renewed.until, WallMs(3_000 + CLAIM_MS));

    let takeover = granted(state.apply(claim("taras", 4_000, Some(first.token))));
    assert!(takeover.token > first.token);
    assert_eq!(
        state.apply(claim("olena", 5_000, Some(first.token))),
        Outcome::Held(takeover.clone()),
        "a stale token does not allow a takeover"
    );
    assert_eq!(
        state.apply(Command::Release {
            alert: ALERT,
            token: first.token
        }),
        Outcome::Stale
    );

    let end = takeover.until.0;
    assert!(
        state.claim(ALERT, WallMs(end - 1)).is_some() && state.claim(ALERT, WallMs(end)).is_none()
    );
    assert_eq!(
        state.apply(claim_within("olena", end - 1, end + CLAIM_MS, None)),
        Outcome::Held(takeover)
    );

    let next = granted(state.apply(claim("olena", end, None)));
    let before_release = state.clone();
    assert_eq!(
        state.apply(Command::Release {
            alert: ALERT,
            token: next.token
        }),
        Outcome::Done
    );
    assert_eq!(
        merged(&state, &before_release).claim(ALERT, WallMs(end)),
        None,
        "an old copy does not revive a claim"
    );
    granted(state.apply(claim("taras", end, None)));
}

#[test]
fn subscription_keeps_position_and_ignores_stale_commands() {
    let mut state = SiteState::default();
    let position = |cursor: &str, portable: Option<&str>| StreamPosition {
        cursor: cursor.into(),
        portable: portable.map(str::to_owned),
        at: WallMs(1),
    };

    let acknowledge = |place| Command::Acknowledge {
        name: "siem".into(),
        generation: 10,
        place,
        report: String::new(),
    };

    put(
        &mut state,
        "siem",
        10,
        Subscription {
            place: position("a.5", Some("p5")),
            ..Subscription::default()
        },
    );
    state.apply(acknowledge(position("a.9", None)));
    assert_eq!(
        state.subscriptions["siem"].place,
        position("a.9", Some("p5"))
    );

    // The clock has gone back, but the generation still increases.
    put(
        &mut state,
        "siem",
        5,
        Subscription {
            place: position("a.0", None),
            ..Subscription::default()
        },
    );

    let rewound = state.clone();
    let late = Box::new(Subscription {
        version: Version::after(10, WallMs(20)),
        ..with_settings("late")
    });

    assert_eq!(
        state.apply(acknowledge(position("a.10", None))),
        Outcome::Stale
    );
    assert_eq!(
        state.apply(Command::Put {
            name: "siem".into(),
            based_on: 10,
            new: late
        }),
        Outcome::Stale
    );
    assert_eq!(
        state.apply(Command::Remove {
            name: "siem".into(),
            based_on: 10,
            generation: 20
        }),
        Outcome::Stale
    );
    assert_eq!(state, rewound);
}

#[test]
fn old_copy_and_automatic_change_undo_nothing() {
    let mut state = SiteState::default();
    put(&mut state, "removed", 10, with_settings("old"));
    put(&mut state, "changed", 10, with_settings("old"));

    let mut old = state.clone();
    for known in old.subscriptions.values_mut() {
        known.version = known.version.revised();
    }

    remove(&mut state, "removed", 1);
    put(&mut state, "changed", 1, with_settings("new"));
    assert_eq!(merged(&state, &old), state);
    assert_eq!(merged(&old, &state), state);
}

#[test]
fn backup_is_unconfirmed_until_a_current_copy_agrees() {
    let mut state = SiteState::complete();
    put(&mut state, "siem", 10, with_settings("old"));
    let backup = state.clone().into_unconfirmed();
    assert!(merged(&backup, &backup).subscriptions["siem"].is_unconfirmed);
    assert_eq!(merged(&backup, &state), state);
}

#[test]
fn subscription_is_unconfirmed_once_its_tombstone_is_evicted() {
    let mut state = SiteState::default();
    put(&mut state, "siem", 1, with_settings("old"));
    let old = state.clone();
    remove(&mut state, "siem", 2);
    for number in 0..REMOVED_MAX {
        remove(&mut state, &number.to_string(), 10 + number as u64);
    }
    assert_eq!(state.version("siem"), Version::default());

    let state = merged(&merged(&state, &old), &old);
    assert!(state.subscriptions["siem"].is_unconfirmed);
    assert!(merged(&old, &state).subscriptions["siem"].is_unconfirmed);
}

#[test]
fn clients_cannot_use_up_the_subscriptions() {
    let mut state = SiteState::default();
    let mut subscribe = |client: Option<usize>, number: usize| {
        let new = Subscription {
            client: client.map(|client| client.to_string()),
            ..Subscription::default()
        };
        put(&mut state, &format!("{client:?}-{number}"), 1, new)
    };
    let mut last = |client| {
        (0..SUBSCRIPTIONS_MAX)
            .map(|number| subscribe(client, number))
            .last()
    };

    let clients = CLIENT_SUBSCRIPTIONS_MAX / SUBSCRIPTIONS_PER_CLIENT_MAX;
    for client in 0..clients {
        assert_eq!(
            last(Some(client)),
            Some(Outcome::Full {
                limit: SUBSCRIPTIONS_PER_CLIENT_MAX
            })
        );
    }

    assert_eq!(
        last(Some(clients)),
        Some(Outcome::Full {
            limit: CLIENT_SUBSCRIPTIONS_MAX
        })
    );
    assert_eq!(
        last(None),
        Some(Outcome::Full {
            limit: SUBSCRIPTIONS_MAX
        })
    );

    let reserved = state
        .subscriptions
        .values()
        .filter(|known| known.client.is_none())
        .count();
    assert_eq!(reserved, SUBSCRIPTIONS_MAX - CLIENT_SUBSCRIPTIONS_MAX);
}

#[test]
fn maximal_state_fits_in_one_frame() {
    let mut state = SiteState::default();
    let name = |number: usize| format!("{number:0>width$}", width = NAME_BYTES_MAX);
    let now = WallMs(1_800_000_000_000);
    for number in 0..=CLAIMS_MAX {
        let alert = RecordId(u128::try_from(number).unwrap().to_be_bytes());
        let by = name(number);
        let node = name(0);
        let at = TimeBounds {
            earliest: now,
            latest: now,
        };
        let outcome = state.apply(Command::Claim {
            alert,
            by,
            // The name of a token has up to 64 characters of four bytes each.
            credential: Some(name(0).repeat(4)),
            node,
            at,
            takes_over: None,
        });
        assert_eq!(
            matches!(outcome, Outcome::Claimed(_)),
            number < CLAIMS_MAX,
            "{number}: {outcome:?}"
        );
    }

    for number in 0..REMOVED_MAX {
        remove(&mut state, &name(SUBSCRIPTIONS_MAX + number), now.0);
    }

    for number in 0..SUBSCRIPTIONS_MAX {
        let new = Subscription {
            secret: vec![0; SETTINGS_BYTES_MAX],
            tag: vec![0; 32],
            paused: Some(name(0)),
            place: StreamPosition {
                // The two cursors share their limit, apart from the fixed fields of the first.
                cursor: "x".repeat(96),
                portable: Some("x".repeat(CURSOR_BYTES_MAX)),
                at: now,
            },
            report: "x".repeat(REPORT_BYTES_MAX),
            ..Subscription::default()
        };
        assert_eq!(put(&mut state, &name(number), now.0, new), Outcome::Done);
    }

    let kept = (0..vatra_protocol::quarantine::QUARANTINE_RANGES_MAX)
        .map(|log| {
            (
                vatra_protocol::LogId([log as u8; 16]),
                vatra_protocol::SeqRange::new(1 << 29, 1 << 30),
            )
        })
        .collect();
    let active = QuarantineRule {
        generation: now.0,
        is_active: true,
        since: now,
        by: name(0),
        reason: "x".repeat(1_024),
        kept,
    };

    for number in 0..quarantine::RULES_MAX {
        let rule = if number < QUARANTINES_MAX {
            &active
        } else {
            &QuarantineRule::default()
        };
        state.merge_quarantine_rule(
            QuarantinedOrigin::Node(vatra_protocol::NodeKey([number as u8; 32])),
            rule,
        );
    }

    let bytes = codec::encode_serde(&state).len();
    assert!(bytes < FRAME_INFLATED_BYTES_MAX / 8 * 7, "{bytes}");
}

/// Generates the state of a group after a few commands on two names and one alert, with arbitrary clocks.
fn states() -> impl Strategy<Value = SiteState> {
    (
        prop::collection::vec((0..10_u8, 0..2_u8, 1..6_u64), 0..10),
        any::<bool>(),
    )
        .prop_map(|(steps, is_backup)| {
            let mut state = SiteState::default();
            for (kind, name, now) in steps {
                let name = name.to_string();
                let generation = state.generation(&name);
                let token = state.claims.get(&ALERT).map(|claim| claim.token);
                let report = now.to_string();
                match kind {
                    0 => put(&mut state, &name, now, with_settings(&report)),
                    1 => remove(&mut state, &name, now),
                    2 => state.apply(Command::Acknowledge {
                        name,
                        generation,
                        place: StreamPosition::default(),
                        report,
                    }),
                    3 => state.apply(claim(&name, now, token)),
                    4 if token.is_some_and(|token| token % 2 == 0) => {
                        state.apply(Command::EraseClaim { alert: ALERT })
                    }
                    4 => state.apply(Command::Release {
                        alert: ALERT,
                        token: token.unwrap_or(0),
                    }),
                    5 => {
                        state.complete_since = Some(WallMs(now));
                        Outcome::Done
                    }
                    6 | 7 => {
                        let rule = QuarantineRule {
                            generation: now,
                            is_active: kind == 6,
                            ..QuarantineRule::default()
                        };
                        state.merge_quarantine_rule(
                            QuarantinedOrigin::Node(vatra_protocol::NodeKey([1; 32])),
                            &rule,
                        );
                        Outcome::Done
                    }
                    8 => {
                        state
                            .revoked
                            .merge(&Revocations::of_token(name, WallMs(now)));
                        Outcome::Done
                    }
                    _ => {
                        for known in state.subscriptions.values_mut() {
                            known.version = known.version.revised();
                        }
                        Outcome::Done
                    }
                };
            }

            if is_backup {
                state.into_unconfirmed()
            } else {
                state
            }
        })
}

proptest! {
    #[test]
    fn merge_is_commutative_associative_and_idempotent(
        a in states(),
        b in states(),
        c in states(),
    ) {
        prop_assert_eq!(merged(&a, &b), merged(&b, &a));
        prop_assert_eq!(merged(&merged(&a, &b), &c), merged(&a, &merged(&b, &c)));
        prop_assert_eq!(a.clone().merge(&a), Changes::default());
    }

    #[test]
    fn missing_fragments_bring_a_group_up_to_date(ledger in states(), mut group in states()) {
        let wanted = merged(&group, &ledger);
        for fragment in ledger.missing_from(&group, WallMs(0)) {
            group.apply(Command::Merge(Box::new(fragment)));
        }
        prop_assert_eq!(ledger.missing_from(&group, WallMs(0)), []);
        prop_assert_eq!(group, wanted);
    }
}
