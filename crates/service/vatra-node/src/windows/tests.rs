use vatra_api_types::CutTarget;
use vatra_protocol::MonoMs;

use super::*;

const START: WallMs = WallMs(1_800_000_000_000);
const MINUTE_MS: u64 = 60_000;
const YEAR_MS: u64 = 365 * 24 * 60 * MINUTE_MS;

const UA_1: usize = 0;
const UA_2: usize = 1;
const LT_1: usize = 2;
const LT_2: usize = 3;
const PL_1: usize = 4;

/// The neighbours of a node that has a link with each of the others.
const EVERY_NODE: &[NodeKey] = &[
    NodeKey([0; 32]),
    NodeKey([1; 32]),
    NodeKey([2; 32]),
    NodeKey([3; 32]),
    NodeKey([4; 32]),
];

/// The windows of ua-1, with what it knows about each node.
struct Fixture {
    state: State,
    certificates: Vec<NodeCertificate>,
    lost_at: BTreeMap<usize, WallMs>,
    reports: BTreeMap<usize, WindowReport>,
    drill: Option<CutStatus>,
    neighbours_of_pl: &'static [NodeKey],
}

fn minute(number: u64) -> WallMs {
    START.plus(number * MINUTE_MS)
}

fn code(text: &str) -> MemberCode {
    text.parse().unwrap()
}

fn views<'a>(
    certificates: &'a [NodeCertificate],
    lost_at: &BTreeMap<usize, WallMs>,
    reports: &BTreeMap<usize, WindowReport>,
) -> Vec<NodeView<'a>> {
    let view = |(index, certificate)| NodeView {
        certificate,
        is_reachable: !lost_at.contains_key(&index),
        since: lost_at.get(&index).copied(),
        report: reports.get(&index).copied(),
        neighbours: EVERY_NODE,
    };
    certificates.iter().enumerate().map(view).collect()
}

impl Fixture {
    fn new() -> Fixture {
        let certificate = |(key, member): (u8, &str)| NodeCertificate {
            member: code(member),
            site: "site".to_owned(),
            node: format!("node-{key}"),
            key: NodeKey([key; 32]),
            not_before: WallMs(0),
            serial: 1,
            is_relay: false,
        };
        let certificates =
            Vec::from_iter((0..).zip(["UA", "UA", "LT", "LT", "PL"]).map(certificate));

        let now = Now {
            mono: MonoMs(0),
            wall: START,
        };
        Fixture {
            state: State::new(certificates[UA_1].clone(), now),
            certificates,
            lost_at: BTreeMap::new(),
            reports: BTreeMap::new(),
            drill: None,
            neighbours_of_pl: EVERY_NODE,
        }
    }

    fn follow(&mut self) {
        let mut nodes = views(&self.certificates, &self.lost_at, &self.reports);
        if let Some(pl) = nodes.get_mut(PL_1) {
            pl.neighbours = self.neighbours_of_pl;
        }

        self.state.follow(&nodes);
        self.state
            .exclude_unrelated_absences(&nodes, self.drill.as_ref());
    }

    /// Starts a drill that cuts the links to `member`.
    fn cut(&mut self, member: &str) {
        self.drill = Some(CutStatus {
            members: CutTarget::Members(vec![code(member)]),
            nodes: Vec::new(),
            since: self.state.now.wall,
            until: minute(30),
            reason: "test".to_owned(),
            by: "operator".to_owned(),
        });
    }

    fn pass(&mut self, minutes: u64) {
        self.pass_ms(minutes * MINUTE_MS);
    }

    fn pass_ms(&mut self, ms: u64) {
        let Now { mono, wall } = self.state.now;
        self.state.advance(Now {
            mono: mono.plus(ms),
            wall: wall.plus(ms),
        });
        self.follow();
    }

    /// Makes `node` unreachable, and lets a minute pass.
    fn lose(&mut self, node: usize) {
        self.lost_at.insert(node, self.state.now.wall);
        self.pass(1);
    }

    fn receive(&mut self, node: usize, window: Option<Window>, clock: WallMs) {
        let report = WindowReport {
            window,
            since: self.state.now.mono,
            clock,
        };
        self.reports.insert(node, report);
        self.follow();
    }

    fn announce(&mut self, node: usize, until: WallMs, scope: MaintenanceScope) {
        let is_for_site = scope == MaintenanceScope::Site;
        let window = Window { until, is_for_site };
        self.receive(node, Some(window), self.state.now.wall);
    }

    fn open(&mut self, minutes: u64) {
        let request = MaintenanceRequest {
            scope: MaintenanceScope::Node,
            seconds: minutes * 60,
            reason: "test".to_owned(),
        };
        let nodes = views(&self.certificates, &self.lost_at, &self.reports);
        self.state.open(request, "operator", &nodes);
    }

    fn restart(&mut self, wall: WallMs) {
        let file = serde_json::to_vec(&self.state.windows).unwrap();
        let now = Now {
            mono: MonoMs(0),
            wall,
        };
        self.state = State::new(self.certificates[UA_1].clone(), now);
        self.state.restore(serde_json::from_slice(&file).unwrap());
        self.reports.clear();
    }

    fn coverage(&self) -> Coverage {
        let members = ["LT", "PL", "UA"].map(code);
        let nodes = Vec::from_iter(&self.certificates);
        Coverage::of(&self.state.windows, &self.state.own, &members, &nodes)
    }

    fn covered(&self, node: usize) -> Option<WallMs> {
        let key = self.certificates[node].key;
        self.coverage().covered_nodes.get(&key).copied()
    }

    fn excused(&self, member: &str) -> Option<WallMs> {
        self.coverage().excused_members.get(&code(member)).copied()
    }

    fn planned(&self, member: &str) -> Option<WallMs> {
        self.coverage().planned_members.get(&code(member)).copied()
    }
}

#[test]
fn beacon_that_claims_a_year_excuses_eight_hours() {
    let mut fixture = Fixture::new();
    fixture.announce(PL_1, START.plus(YEAR_MS), MaintenanceScope::Node);
    assert_eq!(fixture.excused("PL"), Some(minute(480)));

    // Neither its repetition nor our restart prolongs it.
    fixture.restart(minute(400));
    fixture.announce(PL_1, START.plus(YEAR_MS), MaintenanceScope::Node);
    fixture.pass(100);
    assert_eq!(fixture.excused("PL"), Some(minute(480)));
    assert_eq!(fixture.state.open_windows().count(), 0);
}

#[test]
fn no_wrong_clock_and_no_late_relay_prolongs_a_window() {
    let window = |until| {
        Some(Window {
            until,
            is_for_site: false,
        })
    };

    let mut fixture = Fixture::new();
    fixture.receive(PL_1, window(minute(130)), minute(100));
    assert_eq!(
        fixture.covered(PL_1),
        Some(minute(30)),
        "its clock is ahead"
    );

    fixture.pass(20);
    fixture.receive(LT_1, window(minute(30)), START);
    assert_eq!(fixture.covered(LT_1), Some(minute(30)), "the beacon is old");

    let wall = WallMs(minute(20).0 - YEAR_MS);
    let mono = fixture.state.now.mono;
    fixture.state.advance(Now { mono, wall });
    assert_eq!(fixture.covered(PL_1), Some(wall.plus(10 * MINUTE_MS)));

    fixture.restart(WallMs(wall.0 - YEAR_MS));
    assert_eq!(fixture.covered(PL_1), None);
}

#[test]
fn window_excuses_only_its_own_node_or_site() {
    let mut fixture = Fixture::new();
    fixture.announce(LT_1, minute(30), MaintenanceScope::Node);
    assert_eq!(fixture.covered(LT_1), Some(minute(30)));
    assert_eq!((fixture.covered(LT_2), fixture.excused("LT")), (None, None));

    fixture.announce(LT_1, minute(30), MaintenanceScope::Site);
    assert_eq!(fixture.excused("LT"), Some(minute(30)));
    assert_eq!((fixture.planned("PL"), fixture.covered(UA_1)), (None, None));
    assert_eq!(fixture.coverage().planned_isolation, None);

    fixture.announce(PL_1, minute(20), MaintenanceScope::Node);
    assert_eq!(fixture.coverage().planned_isolation, Some(minute(20)));

    fixture.certificates[LT_2].site = "another".to_owned();
    assert_eq!((fixture.covered(LT_2), fixture.excused("LT")), (None, None));
}

#[test]
fn relay_cannot_announce_a_window_for_its_site() {
    let mut fixture = Fixture::new();
    fixture.certificates[UA_2].is_relay = true;
    fixture.announce(UA_2, minute(30), MaintenanceScope::Site);

    assert_eq!(fixture.covered(UA_2), Some(minute(30)));
    assert_eq!(fixture.covered(UA_1), None);
    assert_eq!(fixture.coverage().planned_isolation, None);
}

#[test]
fn revocation_drops_the_window() {
    let mut fixture = Fixture::new();
    fixture.announce(LT_2, minute(30), MaintenanceScope::Site);
    assert_eq!(fixture.covered(LT_1), Some(minute(30)));

    fixture.certificates.truncate(LT_2);
    fixture.follow();
    assert_eq!(fixture.covered(LT_1), None);
}

#[test]
fn last_running_node_excuses_its_member_unless_another_returns() {
    let mut fixture = Fixture::new();
    fixture.lose(LT_2);
    fixture.announce(LT_1, minute(30), MaintenanceScope::Node);
    assert_eq!(fixture.excused("LT"), Some(minute(30)));

    fixture.lost_at.clear();
    fixture.pass(1);
    fixture.lose(LT_2);
    assert_eq!(fixture.excused("LT"), None);
}

#[test]
fn window_never_excuses_an_earlier_absence() {
    let mut fixture = Fixture::new();
    fixture.lose(LT_2);
    fixture.announce(LT_1, minute(30), MaintenanceScope::Site);
    assert_eq!(fixture.covered(LT_2), None);

    fixture.lose(PL_1);
    fixture.open(8);
    assert_eq!(fixture.planned("PL"), None);
    assert_eq!(fixture.coverage().planned_isolation, Some(minute(10)));

    // The node is already isolated.
    let mut fixture = Fixture::new();
    for node in [LT_1, LT_2, PL_1] {
        fixture.lose(node);
    }
    fixture.open(10);
    assert_eq!(fixture.coverage().planned_isolation, None);
}

#[test]
fn extension_keeps_excusing_what_began_in_the_window() {
    let mut fixture = Fixture::new();
    fixture.open(10);
    for node in [LT_1, LT_2, PL_1] {
        fixture.lose(node);
    }

    fixture.open(20);
    assert_eq!(fixture.coverage().planned_isolation, Some(minute(23)));

    // After an overrun, the absence precedes the new window.
    fixture.pass(21);
    fixture.open(20);
    assert_eq!(fixture.coverage().planned_isolation, None);
}

#[test]
fn beacon_without_the_window_ends_it_unless_it_is_older() {
    let mut fixture = Fixture::new();
    fixture.pass(1);
    fixture.announce(PL_1, minute(30), MaintenanceScope::Node);
    fixture.lose(PL_1);

    fixture.restart(minute(5));
    fixture.receive(PL_1, None, START);
    assert_eq!(fixture.excused("PL"), Some(minute(30)));

    fixture.receive(PL_1, None, minute(5));
    fixture.pass(1);
    assert_eq!(fixture.excused("PL"), Some(minute(5)));

    fixture.announce(PL_1, minute(30), MaintenanceScope::Node);
    assert_eq!(fixture.excused("PL"), Some(minute(30)));
}

#[test]
fn withdrawn_window_is_prolonged_neither_by_later_beacons_nor_at_its_end() {
    let mut fixture = Fixture::new();
    fixture.announce(PL_1, minute(30), MaintenanceScope::Node);
    fixture.lose(PL_1);

    // A beacon of the same millisecond is not older.
    fixture.receive(PL_1, None, START);
    assert_eq!(fixture.covered(PL_1), Some(minute(1)));

    fixture.pass(4);
    fixture.receive(PL_1, None, minute(5));
    assert_eq!(fixture.covered(PL_1), Some(minute(1)));

    fixture.pass(25);
    fixture.announce(PL_1, minute(30), MaintenanceScope::Node);
    assert_eq!(fixture.covered(PL_1), Some(minute(1)));
}

#[test]
fn window_covers_an_absence_that_begins_with_it() {
    let mut fixture = Fixture::new();
    fixture.lost_at.insert(LT_2, START);
    fixture.announce(LT_1, minute(30), MaintenanceScope::Site);
    assert_eq!(fixture.covered(LT_2), Some(minute(30)));
}

#[test]
fn extension_excuses_nothing_that_preceded_the_window_or_outlasted_it() {
    let mut fixture = Fixture::new();
    fixture.lose(PL_1);
    fixture.open(10);
    fixture.open(20);
    assert_eq!(fixture.planned("PL"), None);

    fixture.lose(LT_1);
    fixture.lose(LT_2);
    fixture.pass(18);
    fixture.open(20);
    assert_eq!(fixture.coverage().planned_isolation, None);
}

#[test]
fn own_window_does_not_explain_an_absence_while_another_member_is_reachable() {
    let mut fixture = Fixture::new();
    fixture.open(30);
    fixture.lose(PL_1);
    fixture.pass_ms(LINK_SPREAD_MS);
    assert_eq!(fixture.planned("PL"), None);

    // The work begins, and the verdict on PL stands.
    fixture.lose(LT_1);
    fixture.lose(LT_2);
    fixture.restart(minute(5));
    assert_eq!(fixture.planned("PL"), None);
    assert_eq!(fixture.planned("LT"), Some(minute(30)));
    assert_eq!(fixture.coverage().planned_isolation, Some(minute(30)));
}

#[test]
fn own_window_explains_links_that_drop_seconds_apart_and_a_partial_drill() {
    let mut fixture = Fixture::new();
    fixture.open(30);
    fixture.lose(PL_1);
    fixture.pass_ms(LINK_SPREAD_MS - 1);
    fixture.lost_at.insert(LT_1, fixture.state.now.wall);
    fixture.lose(LT_2);
    fixture.pass(1);
    assert_eq!(fixture.planned("PL"), Some(minute(30)));

    fixture.cut("PL");
    fixture.lost_at.remove(&LT_1);
    fixture.pass(1);
    fixture.pass(1);
    assert_eq!(fixture.planned("PL"), Some(minute(30)));
}

#[test]
fn site_window_covers_a_stopped_sibling_while_other_members_are_reachable() {
    let mut fixture = Fixture::new();
    fixture.certificates[LT_2].member = code("UA");
    fixture.announce(UA_2, minute(30), MaintenanceScope::Site);
    fixture.lose(LT_2);
    fixture.pass(1);
    assert_eq!(fixture.covered(LT_2), Some(minute(30)));
}

#[test]
fn own_drill_does_not_excuse_the_crash_of_a_third_member() {
    let mut fixture = Fixture::new();
    fixture.open(30);
    fixture.cut("LT");
    fixture.lose(PL_1);
    fixture.pass_ms(LINK_SPREAD_MS);
    assert_eq!(fixture.planned("PL"), None);
}

#[test]
fn own_drill_excuses_a_member_behind_the_one_that_it_cuts_off() {
    let mut fixture = Fixture::new();
    fixture.neighbours_of_pl = &EVERY_NODE[LT_1..=LT_2];
    fixture.open(30);
    fixture.cut("LT");
    for node in [LT_1, LT_2, PL_1] {
        fixture.lost_at.insert(node, START);
    }

    fixture.pass(1);
    fixture.pass(1);
    assert_eq!(fixture.planned("PL"), Some(minute(30)));
    assert_eq!(fixture.coverage().planned_isolation, Some(minute(30)));
}

#[test]
fn isolation_in_a_partial_drill_is_planned_only_if_the_rest_was_known() {
    type Preparation = fn(&mut Fixture);
    let cases: [(Preparation, _); 3] = [
        (|_| {}, false),
        (|it| it.lose(PL_1), true),
        (
            |it| it.announce(PL_1, minute(60), MaintenanceScope::Node),
            true,
        ),
    ];

    for (index, (prepare, is_planned)) in cases.into_iter().enumerate() {
        let mut fixture = Fixture::new();
        prepare(&mut fixture);
        fixture.open(30);
        fixture.cut("LT");

        // LT was reached through PL.
        for node in [LT_1, LT_2, PL_1] {
            fixture
                .lost_at
                .entry(node)
                .or_insert(fixture.state.now.wall);
        }
        fixture.pass(1);
        fixture.pass(1);

        // An extension changes nothing.
        fixture.open(30);
        let planned = fixture.coverage().planned_isolation;
        assert_eq!(planned.is_some(), is_planned, "case {index}");
        assert!(fixture.planned("LT").is_some(), "case {index}");
    }
}
