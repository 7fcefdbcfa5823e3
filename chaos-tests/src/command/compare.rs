//! The `diff` and `why` subcommands, which compare runs and trace entries.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::Path;

use anyhow::Context;
use vatra_protocol::{CheckedEntry, EntryHash, LogId};
use vatra_schema::Change;
use vatra_schema::change::record_id;
use vatra_sim::event_log::EventLog;
use vatra_sim::scenario::batch::RunRequest;
use vatra_sim::scenario::simulated::{self, Simulation};

use crate::command::replay::resolve_input;
use crate::command::{Diff, Why, load, out};

/// Number of events shown before the first divergent event.
const CONTEXT_EVENTS: usize = 5;
/// Maximum number of entries that `why` traces.
const ENTRIES_SHOWN_MAX: usize = 20;

/// Prints the first event at which two runs differ. Returns exit code 0 if they are identical and 1 otherwise.
pub(super) fn diff(args: &Diff) -> anyhow::Result<u8> {
    let a = events(&args.a, args.scenario.as_deref())?;
    let b = events(&args.b, args.scenario.as_deref())?;
    let a: Vec<&str> = a.lines().collect();
    let b: Vec<&str> = b.lines().collect();
    let same = a.iter().zip(&b).take_while(|(a, b)| a == b).count();
    if same == a.len() && same == b.len() {
        out::line(format_args!("identical: {same} events"))?;
        return Ok(0);
    }

    out::line(format_args!(
        "the runs diverge after {same} identical events:"
    ))?;
    for line in &a[same.saturating_sub(CONTEXT_EVENTS)..same] {
        out::line(format_args!("    {}", format_event(line)))?;
    }

    let describe =
        |line: Option<&&str>| line.map_or("(end of history)".to_owned(), |line| format_event(line));
    out::line(format_args!("A   {}", describe(a.get(same))))?;
    out::line(format_args!("B   {}", describe(b.get(same))))?;
    Ok(1)
}

/// Formats a history line with its time in seconds.
fn format_event(line: &str) -> String {
    let mut words = line.splitn(3, ' ');
    let at = words
        .next()
        .and_then(|word| word.parse::<u64>().ok())
        .unwrap_or(0);
    let node = words.next().unwrap_or_default();
    let event = words.next().unwrap_or_default();
    format!("{:12.6} s  node {node}  {event}", at as f64 / 1_000_000.0)
}

/// Returns the history of `source`, by reading it if it is a history file and otherwise by running it.
fn events(source: &str, scenario: Option<&str>) -> anyhow::Result<String> {
    let path = Path::new(source);
    if path.is_file()
        && path
            .extension()
            .is_none_or(|extension| extension != "json" && extension != "toml")
    {
        return fs::read_to_string(source).with_context(|| format!("failed to read {source}"));
    }

    let request = match (source.rsplit_once('@'), scenario) {
        (Some((file, seed)), _) => {
            let seed = seed
                .parse()
                .with_context(|| format!("invalid seed \"{seed}\" in \"{source}\""))?;
            resolve_input(file, Some(seed))?.0
        }
        (None, Some(file)) if source.parse::<u64>().is_ok() => {
            let loaded = load(file)?;
            RunRequest {
                scenario: Some(loaded.scenario),
                file: Some(loaded.name),
                seed: source.parse()?,
            }
        }
        _ => resolve_input(source, None)?.0,
    };
    Ok(simulated::run_with_history(&request.scenario(), request.seed)?.1)
}

/// Prints how each entry of a record reached each node.
pub(super) fn why(args: &Why) -> anyhow::Result<u8> {
    let (request, _) = resolve_input(&args.run, args.seed)?;
    let (simulation, _) = simulated::run_recorded(&request.scenario(), request.seed)?;
    let history = simulation
        .world
        .event_log()
        .context("the run did not record its history")?;
    let found = entries(&simulation, &EntrySelector::parse(&args.record));
    anyhow::ensure!(
        !found.is_empty(),
        "no entry in this run has a record ID, hash or log ID that starts with \"{}\"",
        args.record
    );

    for (entry, records) in found.values().take(ENTRIES_SHOWN_MAX) {
        print_trace(&simulation, history, entry, records)?;
    }

    if found.len() > ENTRIES_SHOWN_MAX {
        out::line(format_args!(
            "and {} more entries",
            found.len() - ENTRIES_SHOWN_MAX
        ))?;
    }

    Ok(0)
}

/// A selection of entries, by ID prefix or by sequence number in a log.
struct EntrySelector {
    prefix: String,
    seq: Option<u64>,
}

impl EntrySelector {
    /// Parses the forms used in violation evidence: `LOG/NUMBER`, or a prefix of a record ID, entry hash or log ID.
    fn parse(text: &str) -> EntrySelector {
        let text = text.trim().to_lowercase();
        let position = text
            .split_once(['/', ' '])
            .and_then(|(log, seq)| Some((log.to_owned(), seq.trim().parse().ok()?)));
        match position {
            Some((prefix, seq)) => EntrySelector {
                prefix,
                seq: Some(seq),
            },
            None => EntrySelector {
                prefix: text,
                seq: None,
            },
        }
    }

    fn matches(&self, log: LogId, seq: u64, hash: EntryHash, records: &[String]) -> bool {
        let is_of_log = log.to_string().starts_with(&self.prefix);
        match self.seq {
            Some(selected_seq) => is_of_log && seq == selected_seq,
            None => {
                let is_of_record = records
                    .iter()
                    .any(|record| record.to_lowercase().starts_with(&self.prefix));
                is_of_log || is_of_record || hex::encode(hash.0).starts_with(&self.prefix)
            }
        }
    }
}

type TracedEntries = BTreeMap<(u64, EntryHash), (std::sync::Arc<CheckedEntry>, Vec<String>)>;

/// Returns the entries on any node's disk that match `selector`, in HLC order.
fn entries(simulation: &Simulation, selector: &EntrySelector) -> TracedEntries {
    let mut found = TracedEntries::new();
    for node in &simulation.world.nodes {
        let disk = node.disk.durable();
        let strays = disk
            .strays
            .iter()
            .map(|((log, seq, _), entry)| (*log, *seq, entry));
        for (log, seq, entry) in disk
            .entries
            .iter()
            .map(|((log, seq), entry)| (*log, *seq, entry))
            .chain(strays)
        {
            let author = disk.origin(&log).map(|(member, _)| member);
            let records: Vec<String> = entry
                .changes()
                .filter_map(|(_, _, bytes)| bytes.and_then(|bytes| Change::decode(bytes).ok()))
                .filter_map(|change| match &change {
                    Change::Create(create) => {
                        author.map(|author| record_id(author, create).to_string())
                    }
                    Change::Edit(edit) => Some(edit.record.to_string()),
                    Change::Open(_)
                    | Change::Tombstone(_)
                    | Change::Withdrawal(_)
                    | Change::Unknown { .. } => None,
                })
                .collect();
            if selector.matches(log, seq, entry.hash(), &records) {
                found
                    .entry((entry.header().hlc.0, entry.hash()))
                    .or_insert_with(|| (entry.clone(), records));
            }
        }
    }

    found
}

fn print_trace(
    simulation: &Simulation,
    history: &EventLog,
    entry: &CheckedEntry,
    records: &[String],
) -> io::Result<()> {
    let log = entry.header().log;
    let seq = entry.header().seq;
    let hash = hex::encode(&entry.hash().0[..8]);
    out::line(format_args!(
        "entry {hash} at {log}/{seq}, record {}",
        records.join(", ")
    ))?;

    let seconds = |us: u64| us as f64 / 1_000_000.0;
    for (index, name) in simulation.names.iter().enumerate() {
        let state = &simulation.world.nodes[index];
        let is_stored = state
            .disk
            .durable()
            .entry(log, seq.0, entry.hash())
            .is_some();
        let arrival = history.arrivals.get(&(index, entry.hash()));
        let durable = history.durable.get(&(index, entry.hash()));
        let source = match (arrival, durable) {
            (Some(arrival), _) => {
                let from = &simulation.names[arrival.from];
                let how = if arrival.is_response {
                    "served"
                } else {
                    "pushed"
                };
                format!("{how} by {from} at {:.6} s", seconds(arrival.at))
            }
            (None, Some(_)) => "written locally".to_owned(),
            (None, None) => "never received".to_owned(),
        };

        let durability = match durable {
            Some(at) if is_stored => format!(", durable at {:.6} s", seconds(*at)),
            Some(at) => format!(", durable at {:.6} s, no longer on disk", seconds(*at)),
            None if arrival.is_some() => ", never durable".to_owned(),
            None => String::new(),
        };
        out::line(format_args!("  {name:<16} {source}{durability}"))?;
    }

    Ok(())
}
