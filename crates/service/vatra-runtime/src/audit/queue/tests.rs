use vatra_api_types::Role;
use vatra_schema::enums::Tlp;

use super::*;

struct Fixture {
    queue: Queue,
    now: Now,
}

impl Fixture {
    fn new() -> Fixture {
        let now = Now {
            instant: Instant::now(),
            wall: WallMs(1),
        };
        Fixture {
            queue: Queue::new(now.instant),
            now,
        }
    }

    fn push(
        &mut self,
        actor: &str,
        action: &str,
        outcome: &'static str,
        subjects: &[&str],
        address: Option<IpAddr>,
    ) {
        let subjects = subjects.iter().map(ToString::to_string).collect();
        let event = AuditEvent {
            outcome,
            ..AuditEvent::done(actor.to_owned(), action, subjects)
        };
        let class = event.class();
        self.queue.push(
            Entry {
                at: self.now.wall,
                address,
                event,
            },
            class,
        );
    }

    fn disclose(
        &mut self,
        disclosure: Disclosure,
        token: &str,
        action: &'static str,
        records: &[RecordId],
    ) {
        let caller = &Caller::new(token, Role::Subscriber, Tlp::Red);
        self.queue.push_reads(
            Reads {
                caller,
                disclosure,
                action,
                records,
            },
            self.now,
        );
    }

    fn read(&mut self, token: &str, action: &'static str, records: &[RecordId]) {
        self.disclose(Disclosure::Read, token, action, records);
    }

    /// Advances the clock and returns the queued events, each as one line of text.
    fn take_after(&mut self, elapsed: Duration) -> Vec<String> {
        self.now.instant += elapsed;
        let text = |Entry { event, .. }| {
            format!(
                "{} {} {}",
                event.actor,
                event.action,
                event.subjects.join(" ")
            )
        };
        self.queue
            .take(self.now)
            .entries
            .into_iter()
            .map(text)
            .collect()
    }

    fn take(&mut self) -> Vec<String> {
        self.take_after(Duration::ZERO)
    }
}

fn records(numbers: std::ops::Range<u128>) -> Vec<RecordId> {
    numbers
        .map(|number| RecordId(number.to_be_bytes()))
        .collect()
}

#[test]
fn read_is_logged_once_per_token_action_and_window() {
    let mut fixture = Fixture::new();
    let ids = records(0..1);
    for (token, action) in [("a", "list"), ("a", "list"), ("b", "list"), ("a", "read")] {
        fixture.read(token, action, &ids);
    }
    assert_eq!(
        fixture.take(),
        ["token a list", "token b list", "token a read"].map(|by| format!("{by} {}", ids[0]))
    );

    fixture.read("a", "list", &ids);
    assert!(fixture.take_after(WINDOW).is_empty());

    fixture.read("a", "list", &ids);
    assert_eq!(fixture.take().len(), 1);
}

#[test]
fn exhausted_budget_does_not_hide_first_read() {
    let mut fixture = Fixture::new();
    let decoys = records(1..10_001);
    let target = records(0..1);
    fixture.disclose(Disclosure::Export, "spy", "exportBundle", &target);
    fixture.read("other", "read", &target);
    fixture.read("spy", "list", &decoys);
    assert!(decoys.iter().all(|id| {
        fixture.queue.batch.entries[2]
            .event
            .subjects
            .binary_search(&id.to_string())
            .is_ok()
    }));

    fixture.take();
    fixture.read("spy", "board", &decoys);
    fixture.read("spy", "read", &target);

    let expected = [
        format!("token spy read {}", target[0]),
        "token spy omitEvents 10000 board done (over budget)".into(),
    ];
    assert_eq!(fixture.take(), expected);
    assert_eq!(fixture.queue.limited_actors(), ["token spy"]);

    fixture.take_after(Duration::from_secs(24 * 3_600));
    assert!(fixture.queue.limited_actors().is_empty());
    fixture.read("spy", "list", &decoys);
    fixture.read("spy", "read", &target);
    assert_eq!(fixture.take()[1], expected[0]);
}

#[test]
fn reads_of_more_tokens_than_can_be_tracked_are_logged() {
    let mut fixture = Fixture::new();
    for number in 0..600 {
        fixture.read(&number.to_string(), "read", &records(0..1));
    }
    assert_eq!(fixture.take().len(), 600);
}

#[test]
fn flood_is_counted_and_leaves_other_events_intact() {
    let mut fixture = Fixture::new();
    let mut lines = Vec::new();
    for number in 0..50_000 {
        fixture.push(
            "token spam",
            "erase",
            "forbidden",
            &[&number.to_string()],
            None,
        );
        if number % 100 == 0 {
            lines.extend(fixture.take_after(Duration::from_secs(1)));
        }
    }

    fixture.push(
        "token spam",
        "changeLabel",
        "forbidden",
        &["id", "from=red", "to=clear"],
        None,
    );
    fixture.push("token spam", "cancelAlert", "done", &["id"], None);
    fixture.push("token other", "erase", "forbidden", &["id"], None);

    let last = fixture.take_after(WINDOW);
    assert_eq!(
        last[..3],
        [
            "token spam changeLabel id from=red to=clear",
            "token spam cancelAlert id",
            "token other erase id"
        ]
    );

    lines.extend(last);
    let counts = lines.iter().filter_map(|line| {
        line.strip_prefix("token spam omitEvents ")?
            .split(' ')
            .next()
    });
    let counts = Vec::from_iter(counts.map(|count| count.parse::<usize>().unwrap()));
    let logged = lines
        .iter()
        .filter(|line| line.starts_with("token spam erase"))
        .count();
    assert!(
        logged <= BUDGET_BYTES / LINE_BYTES && counts.len() <= 11,
        "{logged} lines, summaries {counts:?}"
    );
    assert_eq!(logged + counts.iter().sum::<usize>(), 50_000);
}

#[test]
fn identical_events_are_counted_but_label_changes_stay_whole() {
    let mut fixture = Fixture::new();
    let id = records(0..1)[0].to_string();
    for _ in 0..100 {
        fixture.push("token a", "healLinks", "done", &[], None);
        fixture.push(
            "token a",
            "changeLabel",
            "done",
            &[&id, "from=green", "to=red"],
            None,
        );
    }

    let lines = fixture.take();
    let count = |text: &str| lines.iter().filter(|line| line.trim_end() == text).count();
    assert_eq!(count("token a healLinks"), REPEATS_MAX as usize);
    assert_eq!(count("token a omitEvents 84 healLinks done (repeated)"), 1);
    assert_eq!(
        count(&format!("token a changeLabel {id} from=green to=red")),
        100
    );
}

#[test]
fn anonymous_clients_are_bounded_per_network_and_in_total() {
    let mut fixture = Fixture::new();
    let fail = |fixture: &mut Fixture, bits: u128, reason| {
        fixture.push(
            ANONYMOUS,
            "authenticate",
            "failed",
            &[reason],
            Some(Ipv6Addr::from_bits(bits).into()),
        );
    };
    for host in 0..10_000 {
        fail(&mut fixture, host, "flood");
    }

    fail(&mut fixture, 1 << 64, "other");
    let lines = fixture.take();
    assert!(
        lines.len() < 64 && lines.contains(&"anonymous authenticate other".to_owned()),
        "{lines:?}"
    );

    for network in 0..10_000 {
        fail(&mut fixture, network << 64, "flood");
    }
    assert!(fixture.take().len() < 100);
    assert_eq!(fixture.queue.accounts.len(), NETWORKS_MAX + 1);
}

#[test]
fn full_queue_affects_only_its_actor() {
    let mut fixture = Fixture::new();
    for number in 0..40_000 {
        fixture.push(
            "token spam",
            "cutLinks",
            "done",
            &[&number.to_string()],
            None,
        );
    }

    fixture.push("token other", "healLinks", "done", &["now"], None);
    let lines = fixture.take();
    assert!(lines.len() <= QUEUED_BYTES_MAX / LINE_BYTES);
    assert_eq!(lines[lines.len() - 2], "token other healLinks now");
    assert!(lines[lines.len() - 1].ends_with("(queue full)"));
}

#[test]
fn repeated_pages_and_deliveries_are_all_logged() {
    for action in ["deliver", "openPage", "escalatePage", "closePage"] {
        let mut fixture = Fixture::new();
        let repeats = 0..=REPEATS_MAX;
        for _ in repeats.clone() {
            fixture.push("sink", action, "done", &["alert"], None);
        }

        let line = format!("sink {action} alert");
        assert_eq!(fixture.take(), vec![line; repeats.count()]);
    }
}
