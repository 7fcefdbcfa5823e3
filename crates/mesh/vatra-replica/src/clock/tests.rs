use super::ClockDoubt::{Outvoted, Unconfirmed};
use super::*;

const MINUTE_MS: i64 = 60_000;
const EPOCH_MS: u64 = 1_764_000_000_000;

/// Returns the time `seconds` after the start, by a wall clock that is `minutes` ahead.
fn at(seconds: u64, minutes: i64) -> Now {
    let mono = MonoMs(seconds * 1_000);
    let wall = (EPOCH_MS + mono.0).saturating_add_signed(minutes * MINUTE_MS);
    Now {
        mono,
        wall: WallMs(wall),
    }
}

fn ahead(minutes: i64) -> ClockOffset {
    ClockOffset::of(at(0, minutes))
}

/// Returns the verdict on a clock that started `started` minutes ahead and is now `own` minutes ahead.
fn verdict(started: i64, own: i64, votes: &[i64]) -> ClockVerdict {
    let votes = votes.iter().copied().map(ahead).collect();
    let initial = ClockWatch::new(at(0, started)).verdict;
    initial.next(at(1, own), votes)
}

/// The key of a node of the member `member`.
fn node(member: u8, number: u8) -> NodeKey {
    let mut key = [member; 32];
    key[1] = number;
    NodeKey(key)
}

fn hear(watch: &mut ClockWatch, node: NodeKey, sent: Now) {
    watch.record(sent.mono, node, sent.wall, true);
}

fn doubt(watch: &mut ClockWatch, now: Now) -> Option<ClockDoubt> {
    let members = ["UA", "PL", "EE", "LV"];
    watch.update(now, |node| members[usize::from(node.0[0])].parse().ok());
    watch.verdict.doubt
}

#[test]
fn clock_is_suspect_if_outvoted_or_after_an_unconfirmed_jump() {
    // Minutes ahead: at the start, now, at the other members, and of the time by which records expire.
    for (started, own, votes, doubt, expiry) in [
        (0, 0, &[][..], None, 0),
        (0, 5, &[], None, 5),
        (0, 6, &[], Some(Unconfirmed), 0),
        (0, -180, &[], Some(Unconfirmed), -180),
        (0, 180, &[0], Some(Unconfirmed), 0),
        (0, 180, &[179], None, 180),
        (-180, 0, &[0], None, 0),
        (180, 0, &[0, 180], None, 0),
        (0, 0, &[-180], None, 0),
        (0, 0, &[-180, 0], None, 0),
        (0, 0, &[-180, -180, 0, 0], None, 0),
        (180, 180, &[0, 0], Some(Outvoted), 0),
        (-180, -180, &[0, 0], Some(Outvoted), -180),
        (0, 180, &[0, 0, 180], Some(Outvoted), 0),
        (180, 180, &[-9_000, 0, 0], Some(Outvoted), 0),
    ] {
        let case = format!("{started} {own} {votes:?}");
        let verdict = verdict(started, own, votes);
        assert_eq!(verdict.doubt, doubt, "{case}");
        assert_eq!(
            verdict.expiry_time(at(9, own)),
            at(9, expiry).wall,
            "{case}"
        );
    }
}

#[test]
fn one_wrong_member_has_no_effect_on_a_correct_clock() {
    for wrong in [-20_000_000, -180, -6, 6, 180, 20_000_000] {
        for correct in 0..4 {
            let votes = [vec![wrong], vec![0; correct]].concat();
            let verdict = verdict(0, 0, &votes);
            assert_eq!(verdict.doubt, None, "{votes:?}");
            assert_eq!(verdict.expiry_time(at(9, 0)), at(9, 0).wall);
            assert_eq!(verdict.disputed_by.is_some(), correct == 0);
        }
    }
}

#[test]
fn jump_expires_nothing_before_it_has_been_judged() {
    let verdict = verdict(0, 0, &[0, 0]);
    assert_eq!(verdict.expiry_time(at(2, 180)), at(2, 0).wall);
}

#[test]
fn small_steps_add_up_to_a_jump() {
    let mut watch = ClockWatch::new(at(0, 0));
    assert_eq!(doubt(&mut watch, at(10, 4)), None);
    assert_eq!(doubt(&mut watch, at(20, 8)), Some(Unconfirmed));
}

#[test]
fn member_has_one_vote_however_many_nodes_it_has() {
    let mut watch = ClockWatch::new(at(0, 0));
    for number in 0..9 {
        hear(&mut watch, node(0, number), at(1, 180));
    }
    assert_eq!(doubt(&mut watch, at(1, 0)), None);

    hear(&mut watch, node(1, 0), at(2, 0));
    hear(&mut watch, node(1, 1), at(2, 180));
    assert_eq!(doubt(&mut watch, at(2, 0)), None);

    hear(&mut watch, node(1, 2), at(3, 180));
    assert_eq!(doubt(&mut watch, at(3, 0)), Some(Outvoted));
}

#[test]
fn doubt_outlasts_the_links_and_ends_with_the_correction() {
    let mut watch = ClockWatch::new(at(0, 180));
    for member in 0..2 {
        hear(&mut watch, node(member, 0), at(1, 0));
    }
    assert_eq!(doubt(&mut watch, at(1, 180)), Some(Outvoted));

    assert_eq!(doubt(&mut watch, at(9_000, 180)), Some(Unconfirmed));
    assert_eq!(watch.verdict.since, MonoMs(1_000));
    assert_eq!(doubt(&mut watch, at(9_001, 0)), None);
}

#[test]
fn one_member_clears_a_resumed_host_within_the_grace_period() {
    let mut watch = ClockWatch::new(at(0, 0));
    for member in 0..4 {
        hear(&mut watch, node(member, 0), at(1, 0));
    }
    assert_eq!(doubt(&mut watch, at(2, 180)), Some(Outvoted));

    hear(&mut watch, node(0, 0), at(20, 180));
    assert_eq!(doubt(&mut watch, at(CLOCK_GRACE_MS / 1_000, 180)), None);
}

#[test]
fn queueing_delay_is_not_skew() {
    // The link carries one second of messages in every ten, so the delay grows to 27 minutes.
    let mut reading = Reading::new(MonoMs(0), at(0, 0).wall);
    for seconds in (0..1_800).step_by(100) {
        reading.add(at(seconds, 0).mono, at(seconds / 10, 0).wall, true);
        assert!(reading.vote().unwrap().0.agrees_with(ahead(0)));
    }
}

#[test]
fn stored_message_of_a_relay_is_not_skew() {
    let stale = at(0, -20);
    let mut reading = Reading::new(stale.mono, stale.wall);
    reading.add(stale.mono, stale.wall, false);
    reading.add(MonoMs(200), stale.wall.plus(10_000), false);
    assert_eq!(reading.vote(), None);

    for now in [at(10, 0), at(20, 0)] {
        reading.add(now.mono, now.wall, false);
    }
    reading.add(at(21, 0).mono, stale.wall, false);
    assert_eq!(reading.vote().unwrap().0, ahead(0));
}

#[test]
fn reading_follows_a_clock_that_jumps_even_during_a_partition() {
    let mut reading = Reading::new(MonoMs(0), at(0, 0).wall);
    for (seconds, minutes) in [(10, 180), (20, 0), (30, 180), (20_000, 0)] {
        let now = at(seconds, minutes);
        reading.add(now.mono, now.wall, true);
        assert_eq!(reading.vote().unwrap().0, ahead(minutes));
    }
}

#[test]
fn extreme_times_do_not_overflow() {
    let mut watch = ClockWatch::new(at(0, 0));
    for (member, clock) in [(0, 0), (1, u64::MAX)] {
        watch.record(MonoMs(1), node(member, 0), WallMs(clock), true);
        assert_ne!(watch.ahead_ms(&node(member, 0), at(1, 0)), 0);
    }
    assert_eq!(doubt(&mut watch, at(1, 0)), Some(Outvoted));
}
