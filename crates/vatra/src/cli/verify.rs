//! `vatra verify`: publishes probes at the nodes of any federation, and judges where they arrive.
//!
//! The command uses only the HTTP API, and injects no faults except with `--drill`. `vatra lab verify` runs the same [`Verifier`] on a lab.

mod digests;
mod drill;
mod junit;
mod measurements;
mod node;
mod report;
mod retry;
mod verdict;
mod verifier;
mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::Context;
use clap::{ArgGroup, Args};
use vatra_protocol::MemberCode;

use self::drill::Drill;
pub(super) use self::node::{Node, concurrently};
use self::report::Report;
pub(super) use self::retry::{REQUEST_TIMEOUT, RetryingApi};
pub(super) use self::verdict::{Partition, Phase, Probe};
pub(super) use self::verifier::{Coverage, PROBES_MAX, Verifier, warn_of_interference};
use super::exit::{Exit, usage};
use super::maintenance::Notice;
use super::print::{self, Printer};
use super::target::Target;

/// The HTML report of `--watch` if `--out` is not given.
const DEFAULT_REPORT: &str = "vatra-verify.html";

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("timed").args(["watch", "drill"])))]
#[command(mut_arg("notice", |arg| arg.requires("drill")))]
pub(crate) struct VerifyArgs {
    /// The API of each node, and a file with its token, which needs the role `verifier`. Without a file, the token is
    /// that of --token or VATRA_TOKEN.
    #[arg(value_name = "URL[=TOKEN_FILE]", required = true, num_args = 2..)]
    nodes: Vec<String>,
    /// Keep publishing probes until Ctrl-C, and then give the verdict.
    #[arg(long)]
    watch: bool,
    /// Announce a window for this member, cut it off from all others, check both sides, heal, and check again. This delays
    /// real alerts. List every node of the member, each with an operator token.
    #[arg(long, value_name = "MEMBER", conflicts_with_all = ["interval", "max_delay", "out"])]
    drill: Option<MemberCode>,
    #[command(flatten)]
    notice: Notice,
    /// Stop watching, or heal the drill's partition, after this time, such as 10m. Default with --drill: 1m.
    #[arg(long = "for", value_name = "DURATION", requires = "timed", value_parser = parse_duration)]
    duration: Option<Duration>,
    /// Time between the probes of one node while watching.
    #[arg(long, value_name = "DURATION", default_value = "2s", requires = "watch", value_parser = parse_duration)]
    interval: Duration,
    /// Maximum time to wait for convergence before the verdict, such as 30s or 5m.
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = parse_duration)]
    timeout: Duration,
    /// Fail if a probe takes longer than this to reach a node, such as 10s. Default: any delay is acceptable.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    max_delay: Option<Duration>,
    /// Write the report with its timeline to this HTML file. Default with --watch: vatra-verify.html.
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// Write the checks to this file as JUnit XML.
    #[arg(long, value_name = "FILE")]
    junit: Option<PathBuf>,
}

/// Runs `vatra verify`.
pub(super) fn run(args: &VerifyArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    if target.api.is_some() || target.dir.is_some() {
        return Err(usage(
            "verify does not accept --api or --dir; give the URL of each node as an argument",
        ));
    }
    if let Some(duration) = args.duration.filter(|_| args.watch) {
        watch::check_budget(duration, args.interval, args.nodes.len())?;
    }

    let (nodes, unusable) = connect(&args.nodes, target)?;

    // An unwritable path must not be discovered only after an hour of measurements.
    let default_path = args.watch.then(|| PathBuf::from(DEFAULT_REPORT));
    let report_path = args.out.clone().or(default_path);
    for path in report_path.iter().chain(&args.junit) {
        report::check_writable(path)
            .with_context(|| format!("failed to write {}", path.display()))?;
    }

    if let Some(member) = args.drill {
        if let Some((url, error)) = unusable.first_key_value() {
            anyhow::bail!("nothing was cut, because {url} cannot be used: {error}");
        }
        return Drill::plan(member, &nodes, args)?.run(out);
    }

    warn_of_interference(&nodes, None);

    let verifier = Verifier::new(&nodes, Coverage::ListedNodes, Vec::new());
    if args.watch {
        watch::run(&verifier, args.interval, args.duration)?;
    }

    // A probe is not lost while its delay is still acceptable.
    let timeout = args.timeout.max(args.max_delay.unwrap_or_default());

    let started = Instant::now();
    let availability = verifier.publish_probes(None);
    let mut phase = verifier.wait_for_convergence(availability, None, started, timeout);
    for (url, error) in unusable {
        phase.add_unusable_node(url, error);
    }

    let report = Report::new(phase, &nodes, &verifier.measurements(), args.max_delay);
    report.print(out)?;
    if let Some(path) = &report_path {
        report
            .save(path)
            .with_context(|| format!("failed to write {}", path.display()))?;
        print::note(&format!("wrote the timeline to {}", path.display()));
    }

    if let Some(path) = &args.junit {
        junit::save(path, &[("vatra verify", report.phase())])?;
    }

    Ok(report.exit())
}

/// Identifies the node behind each argument. Also returns the URLs that cannot be used, each with the reason.
///
/// Fails if no node can be used, or if the nodes cannot be compared with each other.
fn connect(
    arguments: &[String],
    target: &Target,
) -> anyhow::Result<(Vec<Node>, BTreeMap<String, String>)> {
    let mut clients = Vec::new();
    let mut urls = BTreeSet::new();
    for argument in arguments {
        let (url, token_file) = match argument.split_once('=') {
            Some((url, file)) => (url, Some(file.as_ref())),
            None => (argument.as_str(), None),
        };
        if !urls.insert(url.trim_end_matches('/')) {
            return Err(usage(format!("{url} is given twice")));
        }
        clients.push((url, target.connect_to(url, token_file, REQUEST_TIMEOUT)?));
    }

    let mut results = concurrently(&clients, |(url, api)| node::identify(url, api.clone()));
    node::reject_former_members(&mut results);

    let mut identified = Vec::new();
    let mut unusable = BTreeMap::new();
    let mut last_error = None;
    for ((url, _), result) in clients.iter().zip(results) {
        match result {
            Ok(node) => identified.push(node),
            Err(error) => {
                print::warning(&format!("{url} fails the verdict: {error:#}"));
                unusable.insert((*url).to_owned(), format!("{error:#}"));
                last_error = Some(error);
            }
        }
    }

    match last_error {
        Some(error) if identified.is_empty() => return Err(error.context("no node can be used")),
        Some(_) => {}
        None => node::check_replication_is_tested(&identified)?,
    }
    Ok((node::comparable(identified)?, unusable))
}

/// Parses a duration of at least one second.
pub(super) fn parse_duration(text: &str) -> Result<Duration, String> {
    let duration = humantime::parse_duration(text).map_err(|error| error.to_string())?;
    if duration < Duration::from_secs(1) {
        return Err("the probes need time to replicate; allow at least 1s".to_owned());
    }

    Ok(duration)
}
