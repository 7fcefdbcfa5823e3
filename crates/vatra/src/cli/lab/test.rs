//! `vatra lab test`: provokes the cases that break subscribers, and compares a service's copy with the node's list.
//!
//! Any program can be tested, because the command only starts it, carries its connections and runs its dump command. A
//! mirror runs beside it as a control. If the control fails too, the fault is not the service's, and the run is void.

mod control;
mod drafts;
mod federation;
mod judge;
mod patience;
mod process;
mod proxy;
mod replica;
mod report;
mod rules;
mod service;
mod steps;
mod suite;

use std::ffi::OsString;
use std::fs;
use std::net::{Ipv4Addr, TcpListener};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use clap::{Args, ValueEnum};
use vatra_api_types::Filters;
use vatra_founding::{LabPlan, Topology};

use self::drafts::Drafts;
use self::judge::Judge;
use self::report::{Report, Verdict};
use self::steps::Step;
use self::suite::Commands;
use super::directory::{DEFAULT_DIR, Lab};
use super::supervisor::{Interrupted, check_ports};
use crate::cli::exit::{Exit, UsageError, usage};
use crate::cli::input;
use crate::cli::print::{self, Printer};
use crate::cli::target::Target;

/// Ports for the nodes. They are below the ephemeral ports of Linux, so no connection takes one while its node is down.
const PORTS: Range<u16> = 31_900..32_760;
/// Number of ports for one lab. The last one is its lock.
const BLOCK_PORTS: u16 = 10;

#[derive(Debug, Args)]
pub(crate) struct TestArgs {
    /// The service and its arguments, after `--`. It must run until it is killed.
    #[arg(
        last = true,
        value_name = "PROGRAM",
        required_unless_present = "services",
        requires = "dump"
    )]
    program: Vec<OsString>,
    /// Shell command that prints the service's copy: one JSON object per alert, with `id`, `title` and any other fields
    /// to compare.
    #[arg(long, value_name = "COMMAND")]
    dump: Option<String>,
    /// Test several services in one lab. This TOML file has a `[[service]]` table for each, with `name`, `run` and `dump`.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["program", "dump"])]
    services: Option<PathBuf>,
    /// The service's filter, such as min_severity=severe. If repeated, all filters must match.
    #[arg(long = "filter", value_name = "NAME=VALUE", default_value = "status=active", value_parser = input::filter)]
    filters: Vec<(String, String)>,
    /// JSON file with the fields that an alert needs to match the filter. Default: a severe threat to the energy sector.
    #[arg(long, value_name = "FILE")]
    alert: Option<PathBuf>,
    /// Run only these steps. Default: all.
    #[arg(long, value_name = "STEP,..", value_enum, value_delimiter = ',')]
    steps: Vec<Step>,
    /// Fail a service that has been idle for this long with a wrong copy. Time in which it waits for the machine does not
    /// count.
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = crate::cli::verify::parse_duration)]
    timeout: Duration,
    /// Write a JUnit report, with one case for each step, to this file.
    #[arg(long, value_name = "FILE")]
    junit: Option<PathBuf>,
    /// Keep the logs and the services' files even if the test passes.
    #[arg(long)]
    keep: bool,
}

/// What to test, after all arguments have been checked.
struct Plan {
    services: Vec<Commands>,
    filters: Filters,
    drafts: Drafts,
    steps: Vec<Step>,
    timeout: Duration,
}

impl Plan {
    fn new(args: &TestArgs) -> anyhow::Result<Plan> {
        if args.filters.iter().any(|(name, _)| name == "text") {
            bail!(
                "--filter: a list and a stream interpret `text` differently, so they cannot be compared; omit it"
            );
        }

        let services = match (&args.services, &args.dump) {
            (Some(path), _) => suite::read(path)?,
            (None, Some(dump)) => vec![Commands::single(&args.program, dump)],
            (None, None) => bail!("--dump is required"),
        };

        let mut steps = Step::value_variants().to_vec();
        steps.retain(|step| args.steps.is_empty() || args.steps.contains(step));

        Ok(Plan {
            services,
            filters: Filters(args.filters.clone()),
            drafts: Drafts::new(args.alert.as_deref())?,
            steps,
            timeout: args.timeout,
        })
    }
}

/// Runs the test in a temporary lab. Its directory is kept if it is needed to explain the verdict.
pub(super) fn run(args: &TestArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    if target.dir.is_some() {
        return Err(usage(
            "the test does not accept --dir; set TMPDIR to choose the place of its temporary lab",
        ));
    }
    let plan = Plan::new(args).map_err(|error| usage(format!("{error:#}")))?;

    // An unwritable path must not be discovered only at the end, and an earlier report must not pass for this one.
    if let Some(path) = &args.junit {
        fs::write(path, "")
            .map_err(|error| usage(format!("--junit: cannot write {}: {error}", path.display())))?;
    }

    let mut home = tempfile::Builder::new()
        .prefix("vatra-test-")
        .tempdir()
        .context("failed to create a temporary directory; set TMPDIR to a writable one")?;

    let mut report = Report::new(&plan.services, &plan.steps);
    let mut is_interrupted = false;
    if let Err(error) = play(plan, home.path(), &mut report, out) {
        if error.is::<UsageError>() {
            return Err(error);
        }
        is_interrupted = error.is::<Interrupted>();
        report.make_void(&format!("{error:#}"));
    }

    if args.keep || (report.verdict() != Verdict::Pass && !is_interrupted) {
        home.disable_cleanup(true);
        report.set_directory(home.path());
    }
    if let Some(path) = &args.junit {
        fs::write(path, report.junit()?)
            .with_context(|| format!("failed to write {}", path.display()))?;
    }

    report.print_verdict(out)?;
    Ok(match report.verdict() {
        Verdict::Pass => Exit::Success,
        Verdict::Fail => Exit::Failure,
        Verdict::Void => Exit::Partial,
    })
}

/// Runs the steps and records their results. No process is left when this returns.
///
/// An error means that the lab or the control has failed, and never that a service has.
fn play(plan: Plan, home: &Path, report: &mut Report, out: &mut Printer) -> anyhow::Result<()> {
    let dir = home.join(DEFAULT_DIR);
    let (layout, _lock) = layout_on_free_ports(&dir)?;
    layout.create(&dir, input::now())?;

    let lab = Lab::open(&dir)?;
    let steps = plan.steps.clone();
    let mut judge = Judge::start(&lab, plan, home)?;

    for (index, &step) in steps.iter().enumerate() {
        let number = index + 1;
        let count = steps.len();
        print::note(&format!("[{number}/{count}] {step}: {}", step.summary()));

        let started = Instant::now();
        let result = judge.play(step);

        // A failure before the step became void stands: the control had passed that check.
        let outcomes = judge.take_outcomes(result.is_ok());
        report.record(step, outcomes, started.elapsed());
        report.print_step(step, out)?;

        result?;
        if !judge.has_services() {
            break;
        }
    }

    Ok(())
}

/// Returns the layout of the lab on free ports, and a socket that reserves them against other tests.
fn layout_on_free_ports(dir: &Path) -> anyhow::Result<(LabPlan, TcpListener)> {
    for base_port in PORTS.step_by(BLOCK_PORTS.into()) {
        let Ok(lock) = TcpListener::bind((Ipv4Addr::LOCALHOST, base_port + BLOCK_PORTS - 1)) else {
            continue;
        };

        let layout = LabPlan {
            members: vec!["UA".parse()?, "LT".parse()?],
            nodes_per_site: 2,
            base_port,
            host: Ipv4Addr::LOCALHOST.to_string(),
            topology: Topology::Full,
        };
        if layout.nodes(dir)?.iter().all(|it| check_ports(it).is_ok()) {
            return Ok((layout, lock));
        }
    }

    bail!("the ports from {} to {} are in use", PORTS.start, PORTS.end)
}
