//! The recorder and the merge, on simulated nodes with injected time.

use std::collections::BTreeMap;
use std::fs;

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use vatra_api_types::{AlertDirection, Availability, LinkDownCause, OutageCause, OutageScope};
use vatra_config::layout::OUTAGES_FILE;
use vatra_protocol::{MemberCode, MonoMs, RecordId, WallMs};
use vatra_replica::Now;

use super::files::{Durability, Files, encode};
use super::periods::Absence;
use super::record::{CHANGES_MAX, DELIVERIES_MAX, Delivery, Record};
use super::recorder::{Recorder, SPARE_LINES_MAX, Update};
use super::report::{Query, SiteHistory};
use super::sample::{Plans, Sample, absence};
use super::{OUTAGE_ROWS_MAX, keep_newest};

const START: WallMs = WallMs(1_800_000_000_000);
const YEAR_S: i64 = 365 * 86_400;
const MEMBERS: [&str; 3] = ["EE", "LT", "PL"];

fn code(member: &str) -> MemberCode {
    member.parse().unwrap()
}

fn at(second: u64) -> WallMs {
    START.plus(second * 1_000)
}

fn second_of(time: WallMs) -> i64 {
    (time.0.cast_signed() - START.0.cast_signed()) / 1_000
}

fn no_contact() -> Absence {
    absence(Plans::default(), None, Some("silent"))
}

/// A node with its files.
#[derive(Default)]
struct Node {
    recorder: Option<Recorder>,
    file: Vec<u8>,
    alive: Option<WallMs>,
    clock_error_s: i64,
    is_frozen: bool,
    covered_until: Option<WallMs>,
    covered_by: Option<String>,
    has_site_window: bool,
    failure: Option<Absence>,
    absent: BTreeMap<&'static str, Absence>,
}

impl Node {
    fn now(&self, second: u64) -> Now {
        Now {
            mono: MonoMs(second * 1_000),
            wall: WallMs(
                at(second)
                    .0
                    .saturating_add_signed(self.clock_error_s * 1_000),
            ),
        }
    }

    fn start(&mut self) {
        let (record, _) = Record::parse(&self.file);
        self.recorder = Some(Recorder::resume(record, self.alive));
    }

    fn save(&mut self) {
        let Some(recorder) = &mut self.recorder else {
            return;
        };

        match recorder.take_update() {
            Update::Append(lines) => self.file.extend(encode(&lines).unwrap()),
            Update::Replace(lines) => self.file = encode(&lines).unwrap(),
        }
        self.alive = recorder.alive().or(self.alive);
    }
}

/// A site whose nodes check their health every second, and save every other second.
struct Site {
    nodes: Vec<Node>,
    second: u64,
}

impl Site {
    /// Returns a site that has reached all members for 100 seconds.
    fn of(size: usize) -> Site {
        let mut nodes = Vec::from_iter((0..size).map(|_| Node::default()));
        nodes.iter_mut().for_each(Node::start);

        let mut site = Site { nodes, second: 0 };
        site.run(100);
        site
    }

    fn run(&mut self, seconds: u64) {
        let siblings = self.nodes.len() - 1;
        for second in self.second..self.second + seconds {
            for node in self.nodes.iter_mut().filter(|node| !node.is_frozen) {
                let now = node.now(second);
                let sample = Sample {
                    now,
                    siblings,
                    covered_until: node.covered_until.filter(|end| now.wall < *end),
                    covered_by: node.covered_by.clone(),
                    has_site_window: node.has_site_window,
                    failure: node.failure.clone(),
                    members: MEMBERS
                        .map(|it| (code(it), node.absent.get(it).cloned()))
                        .into(),
                };

                if let Some(recorder) = &mut node.recorder {
                    recorder.observe(&sample);
                }
                if second.is_multiple_of(2) {
                    node.save();
                }
            }
        }
        self.second += seconds;
    }

    /// Sets what every node sees of `member`.
    fn set(&mut self, member: &'static str, absence: Option<Absence>) {
        for node in &mut self.nodes {
            node.absent.remove(member);
            node.absent.extend(absence.clone().map(|it| (member, it)));
        }
    }

    /// Makes `member` absent for `seconds`, and then reachable for ten.
    fn cut(&mut self, member: &'static str, absence: Absence, seconds: u64) {
        self.set(member, Some(absence));
        self.run(seconds);
        self.set(member, None);
        self.run(10);
    }

    fn stop(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        let now = node.now(self.second);
        node.recorder.as_mut().unwrap().stop(now);
        node.save();
        node.recorder = None;
    }

    fn kill(&mut self, index: usize) {
        self.nodes[index].recorder = None;
    }

    fn recorder(&mut self, index: usize) -> &mut Recorder {
        self.nodes[index].recorder.as_mut().unwrap()
    }

    fn history(&self) -> SiteHistory {
        self.history_since(0)
    }

    /// Returns the report of the running nodes.
    fn history_since(&self, since: u64) -> SiteHistory {
        let query = Query {
            since: at(since),
            until: at(self.second),
            now: at(self.second),
            site: "kyiv".to_owned(),
            members: MEMBERS.map(code).into(),
        };

        let mut excerpts = BTreeMap::new();
        for (index, node) in self.nodes.iter().enumerate() {
            if let Some(recorder) = &node.recorder {
                let excerpt = recorder.excerpt(START, query.until, node.now(self.second));
                excerpts.insert(format!("kyiv-{index}"), excerpt);
            }
        }
        SiteHistory::merge(&query, &excerpts)
    }

    /// Describes each outage, with its times in seconds.
    fn outages(&self) -> Vec<String> {
        let outages = self.history().outages.into_iter().map(|it| {
            let plan = if it.planned { " planned" } else { "" };
            let (from, until) = (second_of(it.from), second_of(it.until));
            format!("{} {from}..{until} {:?}{plan}", it.name, it.cause)
        });
        outages.collect()
    }

    fn availability(&self, name: &str) -> Availability {
        let mut rows = self.history().availability.into_iter();
        rows.find(|row| row.name == name).unwrap()
    }
}

#[test]
fn availability_leaves_out_planned_and_unknown_time() {
    let mut site = Site::of(1);
    site.cut("LT", no_contact(), 30);
    site.cut("LT", Absence::planned(OutageCause::Drill), 50);
    site.stop(0);
    site.run(500);
    site.nodes[0].start();
    site.run(150);

    let row = site.availability("LT");
    let seconds = [
        row.available_ms,
        row.unplanned_ms,
        row.planned_ms,
        row.unknown_ms,
    ];
    assert_eq!(seconds.map(|ms| ms / 1_000), [270, 30, 50, 500]);
    assert_eq!(row.ratio, Some(0.9));
    assert_eq!(
        site.outages(),
        [
            "LT 100..130 NoContact",
            "LT 140..190 Drill planned",
            "kyiv 200..700 Stopped"
        ]
    );
}

#[test]
fn member_is_down_only_while_no_node_reaches_it() {
    let mut site = Site::of(2);
    site.nodes[0].absent.insert("LT", no_contact());
    site.run(50);
    assert_eq!(site.outages(), [""; 0]);

    site.cut("LT", no_contact(), 90);
    assert_eq!(site.outages(), ["LT 150..240 NoContact"]);
    assert_eq!(site.history_since(200).outages[0].from, at(200));
}

#[test]
fn site_is_down_only_while_all_its_nodes_are_known_to_be() {
    let mut site = Site::of(2);
    site.stop(0);
    site.run(21);
    site.kill(1);
    site.run(29);
    site.nodes[0].start();
    site.run(50);

    assert_eq!(site.outages(), ["kyiv-0 100..150 Stopped"]);
    assert_eq!(site.availability("kyiv").unknown_ms, 50_000);

    site.nodes[1].start();
    site.run(1);
    assert_eq!(
        site.outages(),
        [
            "kyiv-0 100..150 Stopped",
            "kyiv 120..150 Crashed",
            "kyiv-1 120..200 Crashed"
        ]
    );
    assert_eq!(site.availability("kyiv").unknown_ms, 0);
    assert_eq!(site.availability("LT").unknown_ms, 30_000);
}

#[test]
fn links_get_time_to_return_after_a_start_and_after_a_drill() {
    let mut site = Site::of(1);
    site.stop(0);
    site.nodes[0].start();
    site.cut("LT", no_contact(), 14);
    assert_eq!(site.outages(), [""; 0]);
    assert_eq!(site.availability("LT").unknown_ms, 14_000);

    site.set("LT", Some(Absence::planned(OutageCause::Drill)));
    site.run(60);
    site.cut("LT", no_contact(), 6);
    assert_eq!(site.outages(), ["LT 124..190 Drill planned"]);
}

#[test]
fn unreachable_since_is_the_last_contact_whatever_happens_to_the_node() {
    let mut site = Site::of(1);
    let since = |site: &mut Site, member| site.recorder(0).record().unreachable_since(code(member));

    site.set("LT", Some(no_contact()));
    site.run(31);
    site.kill(0);
    site.set("PL", Some(no_contact()));
    site.run(29);
    site.nodes[0].start();

    for _ in 0..30 {
        site.run(1);
        assert_eq!(since(&mut site, "LT"), Some(at(100)));
        assert_eq!(since(&mut site, "PL"), Some(at(130)));
        assert_eq!(since(&mut site, "EE"), None);
    }
    assert!(site.outages().contains(&"PL 160..190 NoContact".to_owned()));
}

#[test]
fn outage_of_all_members_is_one_isolation() {
    let mut site = Site::of(1);
    site.set("EE", Some(no_contact()));
    site.run(900);
    site.set("LT", Some(no_contact()));
    site.run(2);
    site.cut("PL", no_contact(), 300);
    site.set("LT", None);
    site.run(10);

    assert_eq!(
        site.outages(),
        [
            "EE 100..1322 NoContact",
            "LT 1000..1312 Isolated",
            "PL 1002..1302 Isolated"
        ]
    );
    let groups = site.history().outages.into_iter().map(|it| it.group);
    assert_eq!(Vec::from_iter(groups), [1, 2, 2]);
}

#[test]
fn outage_whose_cause_becomes_known_remains_one() {
    let mut site = Site::of(1);
    site.set("LT", Some(no_contact()));
    site.run(20);

    let reason = "x".repeat(500);
    let rejected = absence(
        Plans::default(),
        Some(LinkDownCause::Rejected),
        Some(&reason),
    );
    site.cut("LT", rejected, 100);

    assert_eq!(site.outages(), ["LT 100..220 Rejected"]);
    let reason = site.history().outages.remove(0).reason.unwrap();
    assert_eq!(reason.chars().count(), 80);
}

#[test]
fn window_of_a_member_is_planned_and_its_overrun_is_not() {
    let excused = Plans {
        is_excused: true,
        ..Plans::default()
    };

    let mut site = Site::of(2);
    site.set("LT", Some(absence(excused, None, None)));
    site.run(600);
    site.cut("LT", no_contact(), 120);

    assert_eq!(
        site.outages(),
        ["LT 100..700 Maintenance planned", "LT 700..820 NoContact"]
    );
}

#[test]
fn own_window_plans_the_downtime_until_its_end() {
    for (end, cause) in [
        (Site::stop as fn(&mut Site, usize), "Stopped"),
        (Site::kill, "Crashed"),
    ] {
        let mut site = Site::of(1);
        site.nodes[0].covered_until = Some(at(400));
        site.run(21);
        end(&mut site, 0);
        site.run(379);
        site.nodes[0].start();
        site.run(1);

        let outages = site.outages();
        assert!(
            outages[0].ends_with("..400 Maintenance planned"),
            "{outages:?}"
        );
        assert_eq!(outages[1..], [format!("kyiv 400..500 {cause}")]);
    }
}

#[test]
fn own_plans_excuse_neither_an_earlier_outage_nor_one_that_a_sibling_sees() {
    let covered = own_window();
    let mut site = Site::of(2);
    for plan in [covered.clone(), Absence::planned(OutageCause::Drill)] {
        site.set("LT", Some(no_contact()));
        site.run(10);
        site.cut("LT", plan, 80);
    }

    site.nodes[0].absent.insert("PL", covered.clone());
    site.nodes[1].absent.insert("PL", no_contact());
    site.run(50);
    site.set("PL", None);
    site.cut("EE", covered, 50);

    assert_eq!(
        site.outages(),
        [
            "LT 100..190 NoContact",
            "LT 200..290 NoContact",
            "PL 300..350 NoContact",
            "EE 350..400 Maintenance planned"
        ]
    );
}

fn own_window() -> Absence {
    let covered = Plans {
        is_covered: true,
        ..Plans::default()
    };
    absence(covered, None, None)
}

#[test]
fn restart_neither_excuses_an_earlier_outage_nor_makes_it_look_finished() {
    for plan in [own_window(), Absence::planned(OutageCause::Drill)] {
        let mut site = Site::of(1);
        site.set("LT", Some(no_contact()));
        site.run(10);
        site.set("LT", Some(plan));
        site.run(10);
        site.stop(0);
        site.run(10);
        site.nodes[0].start();

        for _ in 0..20 {
            site.run(1);
            let expected = format!("LT 130..{} NoContact", site.second);
            assert_eq!(site.outages().last(), Some(&expected));
        }
    }
}

#[test]
fn absence_that_own_window_turns_out_not_to_explain_is_unplanned_from_its_start() {
    let mut site = Site::of(1);
    site.nodes[0].covered_until = Some(at(900));
    site.set("PL", Some(own_window()));
    site.run(11);
    site.cut("PL", no_contact(), 9);
    assert_eq!(site.outages(), ["PL 100..120 NoContact"]);
}

#[test]
fn announced_absences_do_not_make_a_crash_an_isolation() {
    let mut site = Site::of(1);
    for member in ["EE", "LT"] {
        site.set(member, Some(Absence::planned(OutageCause::Maintenance)));
    }
    site.run(10);
    site.cut("PL", no_contact(), 60);
    assert_eq!(site.outages()[2..], ["PL 110..170 NoContact"]);
}

#[test]
fn end_of_a_site_window_ends_the_planned_time_only_of_the_siblings_that_it_covered() {
    let mut site = Site::of(3);
    for node in &mut site.nodes {
        node.covered_until = Some(at(900));
    }
    site.nodes[0].has_site_window = true;
    site.nodes[1].covered_by = Some("kyiv-0".to_owned());
    site.run(10);
    site.stop(1);
    site.stop(2);
    site.run(40);

    site.nodes[0].covered_until = None;
    site.nodes[0].has_site_window = false;
    site.run(50);
    site.stop(0);
    site.nodes.iter_mut().for_each(Node::start);
    site.run(1);

    assert_eq!(
        site.outages(),
        [
            "kyiv-1 110..150 Maintenance planned",
            "kyiv-2 110..200 Maintenance planned",
            "kyiv-1 150..200 Stopped"
        ]
    );
}

#[test]
fn node_that_hangs_or_cannot_store_is_down() {
    let mut site = Site::of(1);
    site.nodes[0].is_frozen = true;
    site.run(14);
    assert_eq!(site.outages(), [""; 0]);
    site.run(46);
    assert_eq!(site.outages(), ["kyiv 99..160 Stalled"]);

    site.nodes[0].is_frozen = false;
    site.run(40);
    site.nodes[0].failure = Some(Absence::unplanned(OutageCause::NotStoring));
    site.run(30);
    site.nodes[0].failure = None;
    site.run(10);

    assert_eq!(
        site.outages(),
        ["kyiv 99..160 Stalled", "kyiv 200..230 NotStoring"]
    );
    assert_eq!(site.availability("LT").unknown_ms, 61_000);
}

#[test]
fn clock_jumps_a_torn_line_and_flaps_of_one_member_lose_no_outage_of_another() {
    let mut site = Site::of(1);
    site.cut("PL", no_contact(), 90);

    // The second jump makes the node observe PL again at the time of its outage.
    for error_s in [YEAR_S, -200, -YEAR_S, 0] {
        site.nodes[0].clock_error_s = error_s;
        site.run(100);
    }
    site.cut("PL", no_contact(), 60);

    site.kill(0);
    site.nodes[0]
        .file
        .extend(br#"{"change":{"at":"2027-01-15T08:"#);
    site.nodes[0].start();

    for _ in 0..10_000 {
        site.set("LT", Some(no_contact()));
        site.run(1);
        site.set("LT", None);
        site.run(1);
    }
    site.stop(0);
    site.nodes[0].start();
    site.run(1);

    let mut outages = site.outages();
    let lt_count = outages.extract_if(.., |it| it.starts_with("LT")).count();
    assert_eq!(
        outages,
        [
            "PL 100..190 NoContact",
            "PL 600..660 NoContact",
            "kyiv 668..670 Crashed"
        ]
    );
    assert_eq!(lt_count, CHANGES_MAX / 2 - 1);
    assert!(site.history().complete_since > at(18_000));

    let line_count = site.nodes[0].file.split(|byte| *byte == b'\n').count();
    assert!(
        line_count < 2 * (CHANGES_MAX + 100) + SPARE_LINES_MAX,
        "{line_count}"
    );
}

#[test]
fn start_with_a_wrong_clock_invents_no_long_outage() {
    for error_s in [YEAR_S, -YEAR_S] {
        let mut site = Site::of(1);
        for error_s in [error_s, 0] {
            site.stop(0);
            site.nodes[0].clock_error_s = error_s;
            site.nodes[0].start();
            site.run(50);
        }

        let row = site.availability("kyiv");
        assert_eq!(row.available_ms, 150_000, "{error_s}");
        assert!(site.history().outages.iter().all(|it| it.from >= at(100)));
    }
}

#[test]
fn time_after_a_backup_or_a_corrupt_line_is_unknown() {
    let mut site = Site::of(1);
    site.run(4_000);
    site.kill(0);
    site.nodes[0].alive = None;
    site.nodes[0].start();
    site.run(100);
    assert_eq!(site.outages(), [""; 0]);
    assert_eq!(site.availability("LT").unknown_ms, 500_000);

    let mut site = Site::of(1);
    site.cut("LT", no_contact(), 90);
    site.stop(0);

    let text = String::from_utf8(site.nodes[0].file.clone()).unwrap();
    let text = text.replace(r#"{"down""#, "\0") + "{\"later_kind\":1}\n";
    assert_eq!(Record::parse(text.as_bytes()).1, 1);

    site.nodes[0].file = text.into_bytes();
    site.nodes[0].start();
    assert_eq!(site.availability("LT").available_ms, 10_000);
}

fn delivery(
    number: u16,
    direction: AlertDirection,
    published: u64,
    delivered: Option<u64>,
) -> Delivery {
    let mut id = [0; 16];
    id[..2].copy_from_slice(&number.to_be_bytes());
    Delivery {
        id: RecordId(id),
        direction,
        member: code("LT"),
        published_at: at(published),
        delivered_at: delivered.map(at),
        is_doubtful: false,
    }
}

#[test]
fn alert_is_late_only_by_the_earliest_time_at_any_node() {
    use AlertDirection::{Incoming, Outgoing};

    let mut site = Site::of(2);
    site.run(900);
    let late = [
        delivery(3, Incoming, 30, Some(91)),
        delivery(5, Outgoing, 50, Some(300)),
        delivery(6, Outgoing, 60, None),
    ];
    for (node, delivery) in [
        (0, delivery(1, Incoming, 10, Some(70))),
        (0, delivery(2, Incoming, 20, Some(500))),
        (1, delivery(2, Incoming, 20, Some(21))),
        (0, late[0]),
        (0, delivery(3, Incoming, 30, Some(900))),
        (0, delivery(4, Outgoing, 40, None)),
        (1, delivery(4, Outgoing, 40, Some(41))),
        (1, delivery(5, Outgoing, 50, None)),
        (1, late[1]),
        (1, late[2]),
        (1, delivery(7, Outgoing, 990, None)),
    ] {
        site.recorder(node).add_delivery(delivery);
    }

    site.recorder(0).add_delivery(Delivery {
        published_at: WallMs(START.0 - 1),
        ..delivery(8, Incoming, 0, Some(500))
    });
    site.recorder(0).add_delivery(Delivery {
        member: code("FI"),
        ..delivery(9, Outgoing, 0, None)
    });

    assert_eq!(site.history().late, late);
    assert_eq!(site.history_since(200).late, late[1..]);
}

#[test]
fn alerts_of_one_member_displace_only_its_own() {
    let mut site = Site::of(1);
    site.run(100);
    let of_pl = Delivery {
        member: code("PL"),
        ..delivery(0, AlertDirection::Incoming, 1, Some(100))
    };
    site.recorder(0).add_delivery(of_pl);

    for number in 0..=DELIVERIES_MAX as u16 {
        let published = if number == 0 { 2 } else { 3 };
        let of_lt = delivery(number, AlertDirection::Incoming, published, Some(100));
        site.recorder(0).add_delivery(of_lt);
    }

    let history = site.history();
    assert_eq!(history.late.len(), DELIVERIES_MAX + 1);
    assert_eq!(history.late[0], of_pl);
    assert_eq!(history.alerts_complete_since, at(3));
}

#[test]
fn report_keeps_its_newest_rows() {
    let mut rows = Vec::from_iter(0..OUTAGE_ROWS_MAX);
    assert!(!keep_newest(&mut rows));

    rows.push(OUTAGE_ROWS_MAX);
    assert!(keep_newest(&mut rows));
    assert_eq!((rows.len(), rows[0]), (OUTAGE_ROWS_MAX, 1));
}

#[test]
fn file_is_complete_again_after_a_failed_write_and_never_replaced_if_unreadable() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join(OUTAGES_FILE);
    let (files, _) = Files::open(dir.path());

    let mut site = Site::of(1);
    let recorder = Mutex::new(site.nodes[0].recorder.take().unwrap());
    files.save(&recorder, Durability::Synced).unwrap_err();
    files.save(&recorder, Durability::Cached).unwrap();

    let alert = delivery(1, AlertDirection::Outgoing, 1, None);
    recorder.lock().add_delivery(alert);
    files.save(&recorder, Durability::Cached).unwrap();
    let (saved, _) = Record::parse(&fs::read(&path).unwrap());
    assert_eq!(saved, *recorder.lock().record());
    assert_eq!(Files::open(dir.path()).1.previous_end(), Some(at(99)));

    // A link to itself cannot be read, but could be replaced.
    fs::remove_file(&path).unwrap();
    std::os::unix::fs::symlink(&path, &path).unwrap();
    let (files, recorder) = Files::open(dir.path());
    files
        .save(&Mutex::new(recorder), Durability::Synced)
        .unwrap_err();
    assert!(path.is_symlink());
}

/// The state of a subject in one second: `None` if nobody observes it, and otherwise whether it is up.
type Truth = Option<bool>;

/// Injects a random fault, or ends one.
fn disturb(site: &mut Site, rng: &mut StdRng) {
    let index = rng.random_range(0..site.nodes.len());
    let member = MEMBERS[rng.random_range(0..MEMBERS.len())];
    let node = &mut site.nodes[index];

    match rng.random_range(0..8) {
        0..=2 if node.recorder.is_none() => node.start(),
        0..=2 if node.is_frozen => node.is_frozen = false,
        0 => site.stop(index),
        1 => site.kill(index),
        2 => node.is_frozen = true,
        3 => drop(node.absent.insert(member, no_contact())),
        4 => drop(node.absent.remove(member)),
        5 => site.set(member, Some(no_contact())),
        _ => site.set(member, None),
    }
}

fn truth_of(site: &Site) -> Vec<(OutageScope, String, Truth)> {
    let is_up = |node: &&Node| node.recorder.is_some() && !node.is_frozen;
    let running = Vec::from_iter(site.nodes.iter().filter(is_up));

    let mut truth = vec![(
        OutageScope::Site,
        "kyiv".to_owned(),
        Some(!running.is_empty()),
    )];
    for (index, node) in site
        .nodes
        .iter()
        .enumerate()
        .filter(|_| site.nodes.len() > 1)
    {
        truth.push((
            OutageScope::Node,
            format!("kyiv-{index}"),
            Some(is_up(&node)),
        ));
    }
    for member in MEMBERS {
        let reached = running.iter().map(|node| !node.absent.contains_key(member));
        truth.push((OutageScope::Member, member.to_owned(), reached.max()));
    }
    truth
}

#[test]
fn reported_outages_equal_the_injected_ones() {
    /// A crash is dated by the last save, which is at most this many seconds earlier.
    const TOLERANCE_S: u64 = 2;

    for seed in 0..24 {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut site = Site::of(1 + seed as usize % 3);
        let mut steps = Vec::new();
        for _ in 0..40 {
            disturb(&mut site, &mut rng);
            let from = site.second;
            site.run(rng.random_range(18..40));
            steps.push((from..site.second - TOLERANCE_S, truth_of(&site)));
        }

        for node in &mut site.nodes {
            node.is_frozen = false;
            if node.recorder.is_none() {
                node.start();
            }
        }
        site.run(1);

        let history = site.history();
        for (seconds, truth) in steps {
            for (scope, name, expected) in truth {
                let mut rows = history.availability.iter();
                let row = rows
                    .find(|it| (it.scope, &it.name) == (scope, &name))
                    .unwrap();
                let outages = Vec::from_iter(history.outages.iter().filter(|it| it.name == name));

                for time in seconds.clone().map(at) {
                    let is_unknown = row
                        .unknown
                        .iter()
                        .any(|it| (it.from..it.until).contains(&time));
                    let is_down = outages.iter().any(|it| (it.from..it.until).contains(&time));
                    let reported = (!is_unknown).then_some(!is_down);
                    assert_eq!(
                        reported,
                        expected,
                        "seed {seed}: {name} at {}",
                        second_of(time)
                    );
                }
            }
        }
    }
}
