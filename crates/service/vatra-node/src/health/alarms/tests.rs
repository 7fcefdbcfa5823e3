use vatra_api_types::IssueSeverity;
use vatra_config::TokenRole;
use vatra_schema::enums::Tlp;

use super::*;

const MINUTE: u64 = 60_000;
const EXPIRY: u64 = 1_000 * MINUTE;
const FIRST: NodeKey = NodeKey([1; 32]);
const SECOND: NodeKey = NodeKey([2; 32]);

fn token(name: &str) -> TokenConfig {
    TokenConfig {
        name: name.to_owned(),
        sha256: [0; 32],
        role: TokenRole::AlarmSender,
        tlp: Tlp::Green,
        may_address: None,
        exercises: false,
        created: None,
        expires: Some(WallMs(EXPIRY)),
    }
}

fn from<'a>(sha256: &'a str, token: &'a TokenConfig, group: u64) -> Notification<'a> {
    Notification {
        sha256,
        token: Some(token),
        group: Some(group),
        node: "kyiv-1",
        node_key: FIRST,
    }
}

/// Returns a notification with the hash `a` at a node that lacks that token.
fn undefined_at(node: &str, node_key: NodeKey) -> Notification<'_> {
    Notification {
        sha256: "a",
        token: None,
        group: Some(1),
        node,
        node_key,
    }
}

/// Returns the senders of a site to which `token` has delivered, with the hash `a`.
fn delivered(token: &TokenConfig) -> AlarmSenders {
    let mut senders = AlarmSenders::default();
    assert!(senders.accept(from("a", token, 0), WallMs(1)));
    senders
}

fn too_large() -> Problem {
    Problem::too_large("request body", 1)
}

fn unauthorized() -> Problem {
    Problem::unauthorized("")
}

/// Returns the severity and the start of each finding.
fn reported(senders: &AlarmSenders, now: u64) -> Vec<(IssueSeverity, u64)> {
    let mut findings = Findings::default();
    check(senders, WallMs(now), &mut findings);

    let findings = findings.0.into_iter();
    findings
        .map(|it| (it.severity, it.since.unwrap().0))
        .collect()
}

#[test]
fn refused_group_stays_reported_until_it_is_accepted() {
    let grid = token("grid");
    let mut senders = delivered(&grid);

    for at in (1..40).map(|retry| retry * 5 * MINUTE) {
        senders.refuse(from("a", &grid, 1), &too_large(), WallMs(at));
        senders.accept(from("a", &grid, 2), WallMs(at + MINUTE));
        assert_eq!(
            reported(&senders, at + 4 * MINUTE),
            [(Critical, 5 * MINUTE)]
        );
    }

    senders.accept(from("a", &grid, 1), WallMs(200 * MINUTE));
    assert_eq!(reported(&senders, 200 * MINUTE), []);
}

#[test]
fn group_that_is_not_retried_ends_only_if_another_is_accepted() {
    let grid = token("grid");
    let mut senders = delivered(&grid);
    senders.refuse(from("a", &grid, 1), &too_large(), WallMs(10));
    assert_eq!(reported(&senders, 9 * GROUP_QUIET_MS), [(Critical, 10)]);

    senders.accept(from("a", &grid, 2), WallMs(20));
    assert_eq!(reported(&senders, 9 + GROUP_QUIET_MS), [(Critical, 10)]);
    assert_eq!(reported(&senders, 10 + GROUP_QUIET_MS), []);
}

#[test]
fn refusal_without_a_group_ends_shortly_after_an_acceptance_without_one() {
    let grid = token("grid");
    let mut senders = delivered(&grid);
    let ungrouped = Notification {
        group: None,
        ..from("a", &grid, 0)
    };

    senders.refuse(ungrouped, &too_large(), WallMs(10));
    senders.accept(from("a", &grid, 2), WallMs(20));
    assert_eq!(reported(&senders, 10 * MINUTE), [(Critical, 10)]);

    senders.accept(ungrouped, WallMs(30));
    assert_eq!(reported(&senders, 30), [(Critical, 10)]);
    assert_eq!(reported(&senders, 10 + UNGROUPED_QUIET_MS), []);
}

#[test]
fn only_a_new_cause_renews_the_finding() {
    let grid = token("grid");
    let mut senders = delivered(&grid);
    senders.refuse(from("a", &grid, 1), &too_large(), WallMs(10));
    senders.refuse(from("a", &grid, 2), &too_large(), WallMs(20));
    assert_eq!(reported(&senders, 20), [(Critical, 10)]);

    senders.refuse(from("a", &grid, 2), &unauthorized(), WallMs(EXPIRY));
    assert_eq!(reported(&senders, EXPIRY), [(Critical, EXPIRY)]);
}

#[test]
fn repeated_requests_change_nothing() {
    let grid = token("grid");
    let mut senders = delivered(&grid);
    assert!(!senders.accept(from("a", &grid, 2), WallMs(2)));
    assert!(senders.refuse(from("a", &grid, 1), &too_large(), WallMs(3)));
    assert!(senders.accept(from("a", &grid, 2), WallMs(4)));

    for at in (5..RETRY_STEP_MS).step_by(100) {
        assert!(!senders.refuse(from("a", &grid, 1), &too_large(), WallMs(at)));
        assert!(!senders.accept(from("a", &grid, 2), WallMs(at)));
    }
}

#[test]
fn token_that_has_never_delivered_causes_at_most_a_warning() {
    let grid = token("grid");
    let reader = TokenConfig {
        role: TokenRole::Subscriber,
        ..token("reader")
    };
    let stranger = Notification {
        token: None,
        ..from("c", &grid, 1)
    };

    let mut senders = AlarmSenders::default();
    senders.refuse(stranger, &unauthorized(), WallMs(1));
    senders.refuse(from("b", &reader, 1), &Problem::forbidden(""), WallMs(1));
    senders.refuse(from("a", &grid, 1), &unauthorized(), WallMs(EXPIRY));
    assert!(senders.is_empty());

    senders.refuse(from("a", &grid, 1), &too_large(), WallMs(10));
    assert_eq!(reported(&senders, 10 + GROUP_QUIET_MS), []);
    senders.accept(from("a", &grid, 2), WallMs(20));
    assert_eq!(reported(&senders, 20), [(Warning, 10)]);

    senders.refuse(from("a", &grid, 1), &too_large(), WallMs(30));
    assert_eq!(reported(&senders, 30), [(Critical, 30)]);
}

#[test]
fn replacement_ends_a_refusal_but_a_second_sender_does_not() {
    let grid = token("grid");
    let mut senders = delivered(&grid);
    let now = WallMs(EXPIRY);

    senders.refuse(from("a", &grid, 1), &unauthorized(), now);
    senders.accept(from("b", &token("water"), 1), now);
    assert_eq!(reported(&senders, EXPIRY), [(Critical, EXPIRY)]);

    senders.accept(from("c", &grid, 2), now);
    assert_eq!(reported(&senders, EXPIRY), []);

    senders.refuse(from("a", &grid, 1), &unauthorized(), now);
    senders.accept(from("c", &grid, 1), now);
    assert_eq!(reported(&senders, EXPIRY), [(Critical, EXPIRY)]);
}

#[test]
fn sibling_reports_a_token_that_it_lacks_until_that_is_removed() {
    let grid = token("grid");
    let mut first = delivered(&grid);
    let at_second = undefined_at("kyiv-2", SECOND);
    assert!(!first.refuse(undefined_at("kyiv-1", FIRST), &unauthorized(), WallMs(5)));

    let mut second = AlarmSenders::default();
    assert!(second.merge(first.clone()));
    second.refuse(at_second, &unauthorized(), WallMs(10));
    assert!(first.merge(second.clone()));
    assert_eq!(reported(&first, 10), [(Critical, 10)]);

    assert!(first.remove_tokens(WallMs(20), |_, node| node == Some(FIRST)));
    assert!(!first.remove_tokens(WallMs(21), |_, _| true));
    assert!(!first.merge(second.clone()));
    second.merge(first);
    assert!(!second.refuse(at_second, &unauthorized(), WallMs(30)));
    assert_eq!(reported(&second, 30), []);
}

#[test]
fn host_that_was_rebuilt_under_its_name_reports_the_token_that_it_lacks() {
    let mut senders = delivered(&token("grid"));
    assert!(!senders.remove_tokens(WallMs(5), |_, node| node == Some(SECOND)));

    senders.refuse(undefined_at("kyiv-1", SECOND), &unauthorized(), WallMs(10));
    assert_eq!(reported(&senders, 10), [(Critical, 10)]);
}

#[test]
fn sender_that_alternates_between_nodes_reopens_the_finding_only_once() {
    let grid = token("grid");
    let mut senders = delivered(&grid);
    let at_second = undefined_at("kyiv-2", SECOND);

    senders.refuse(at_second, &unauthorized(), WallMs(10));
    senders.accept(from("a", &grid, 1), WallMs(20));
    assert_eq!(reported(&senders, 20), []);

    for at in (1..30).map(|retry| retry * 5 * MINUTE) {
        senders.refuse(at_second, &unauthorized(), WallMs(at));
        senders.accept(from("a", &grid, 1), WallMs(at + 1));
        assert_eq!(reported(&senders, at + 1), [(Critical, 5 * MINUTE)]);
    }

    let installed = Notification {
        token: Some(&grid),
        ..at_second
    };
    senders.accept(installed, WallMs(150 * MINUTE));
    assert_eq!(reported(&senders, 150 * MINUTE), []);
}

#[test]
fn concurrent_change_does_not_undo_a_delivery() {
    let grid = token("grid");
    let mut first = delivered(&grid);
    let mut second = AlarmSenders::default();
    second.refuse(from("a", &grid, 1), &too_large(), WallMs(10));

    let copy = first.clone();
    first.merge(second.clone());
    second.merge(copy);
    assert_eq!(first, second);
    assert!(first.has_delivered("a"));
}

#[test]
fn temporary_error_counts_once_it_has_lasted() {
    let grid = token("grid");
    let notification = from("a", &grid, 1);
    let mut backoffs = Backoffs::default();
    assert!(backoffs.is_refusal(notification, &too_large(), MonoMs(0)));

    let busy = Problem::busy("");
    let mut fail_at = |seconds: &[u64]| {
        let mut is_refusal = false;
        for second in seconds {
            is_refusal = backoffs.is_refusal(notification, &busy, MonoMs(second * 1_000));
        }
        is_refusal
    };
    assert!(!fail_at(&[0, 1, 2, 4, 44]));
    assert!(fail_at(&[45]));
    assert!(!fail_at(&[300, 400, 500]));

    backoffs.end(notification);
    assert!(!backoffs.is_refusal(notification, &busy, MonoMs(501_000)));
}

#[test]
fn state_is_bounded_and_keeps_the_tokens_that_deliver() {
    let grid = token("grid");
    let mut senders = delivered(&grid);
    let mut backoffs = Backoffs::default();

    for number in 0..100 {
        let sha256 = number.to_string();
        senders.refuse(from(&sha256, &grid, 1), &too_large(), WallMs(10));
        senders.refuse(from("a", &grid, number), &too_large(), WallMs(5));
        backoffs.is_refusal(from("a", &grid, number), &Problem::busy(""), MonoMs(0));
    }

    assert_eq!(senders.0.len(), SENDERS_MAX);
    assert_eq!(senders.0["a"].refusals.len(), GROUPS_MAX + 1);
    assert_eq!(backoffs.0.len(), BACKOFFS_MAX);
    assert_eq!(reported(&senders, 10), [(Critical, 5)]);
}
