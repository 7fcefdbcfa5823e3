//! `vatra alert import`: a file of alerts, in any format that is known, sent in batches.
//!
//! Every alert carries an external id, so that a later import brings what the source changed and nothing else; a
//! half-broken file gives its good part, and its bad part by number on standard error.

mod batch;
mod source;
mod tally;
mod watch;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use clap::Args;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use vatra_formats::import::{
    DETECT_HEAD_BYTES, Format, INPUT_BYTES_MAX, ImportDefaults, ImportedItem, Importer, ProblemCause, detect, import,
};
use vatra_model::schema::enums::{Sector, Tlp};
use vatra_model::{Class, MemberCode};

use self::batch::{Batch, ItemRef};
use self::source::ImportedAlerts;
use self::tally::Tally;
use crate::cli::api::Api;
use crate::cli::audience::To;
use crate::cli::exit::Exit;
use crate::cli::fields::enum_parser;
use crate::cli::input;
use crate::cli::print::{self, Printer};
use crate::cli::target::Target;

/// Items that were refused for their label of which it is looked up whether an earlier state is in force.
const RESTRICTED_MAX: usize = 1000;
/// How often the progress bar moves when nothing happens.
const TICK: Duration = Duration::from_millis(200);

#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    /// The file, or `-` for standard input; with --watch a file or a directory.
    file: PathBuf,
    /// Format of the file; by default it is detected.
    #[arg(long, value_name = "ndjson|kev|misp|stix|csaf")]
    format: Option<Format>,
    /// Label of what carries none; without it the unlabelled is refused.
    #[arg(long, value_parser = enum_parser(Tlp::ALL, Tlp::as_str))]
    unlabelled_tlp: Option<Tlp>,
    /// Label in place of a stricter one; it discloses more, so the source must have agreed.
    #[arg(long, value_parser = enum_parser(Tlp::ALL, Tlp::as_str))]
    relabel_tlp: Option<Tlp>,
    /// Sectors of what names none.
    #[arg(long = "sector", value_name = "SECTOR", value_delimiter = ',',
          value_parser = enum_parser(Sector::ALL, Sector::as_str))]
    sectors: Vec<Sector>,
    /// Urgency lane of what names none.
    #[arg(long)]
    class: Option<Class>,
    /// Members that may edit the alerts; by default their owner alone.
    #[arg(long = "writer", value_name = "MEMBER", value_delimiter = ',')]
    writers: Vec<MemberCode>,
    #[command(flatten)]
    to: To,
    /// Read and check the file without sending anything.
    #[arg(long)]
    dry_run: bool,
    /// Stay, and import the file, or each file of the directory, again whenever it changes.
    #[arg(long, conflicts_with = "dry_run")]
    watch: bool,
    /// With --watch: how often to look.
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = humantime::parse_duration)]
    every: Duration,
}

/// Imports a file, or files whenever they change.
pub(crate) fn run(args: &ImportArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    if args.watch {
        return watch::run(args, target, out);
    }
    let api = if args.dry_run { None } else { Some(target.connect()?) };
    let (tally, sent) = import_file(args, &args.file, api.as_ref())?;
    tally.print(args.dry_run, out)?;
    sent.with_context(|| {
        format!("import interrupted (alerts imported so far: {}); run the command again to resume", tally.imported())
    })?;
    Ok(tally.exit())
}

/// Imports one file; what came of it also when the node stopped answering in the middle.
fn import_file(args: &ImportArgs, file: &Path, api: Option<&Api>) -> anyhow::Result<(Tally, anyhow::Result<()>)> {
    let bytes = input::read_bounded(file, INPUT_BYTES_MAX as u64)?;
    let head = bytes.get(..DETECT_HEAD_BYTES).unwrap_or(&bytes);
    let Some(format) = args.format.or_else(|| detect(head, &file.to_string_lossy())) else {
        let supported = Format::ALL.map(Format::as_str).join(", ");
        anyhow::bail!("cannot detect the format of {}; specify it with --format ({supported})", file.display());
    };
    let defaults = ImportDefaults {
        unlabelled_tlp: args.unlabelled_tlp,
        relabel_tlp: args.relabel_tlp,
        sectors: args.sectors.clone(),
        class: args.class,
        writers: args.writers.clone(),
        audience: args.to.audience.clone(),
    };
    let bar = progress_bar(|| import(&bytes, format, &defaults).count());
    let mut tally = Tally::new(bar.clone());
    let mut importer = import(&bytes, format, &defaults);
    let sent = send_all(&mut importer, api, &mut tally);
    tally.unmapped = importer.skipped().clone();
    bar.finish_and_clear();
    Ok((tally, sent))
}

/// Sends the items in batches; `api` is absent in a dry run, where every good item counts as new.
fn send_all(importer: &mut Importer<'_>, api: Option<&Api>, tally: &mut Tally) -> anyhow::Result<()> {
    let mut batch = Batch::default();
    let (mut withdrawn, mut restricted) = (Vec::new(), Vec::new());
    let mut seen_ids = BTreeSet::new();
    for item in importer.by_ref() {
        tally.bar.inc(1);
        let item_ref = ItemRef { location: item.location, external_id: item.external_id };
        match item.result {
            Ok(ImportedItem::Alert(mut draft)) => {
                seen_ids.insert(item_ref.external_id.clone());
                draft.source_modified = item.source_modified.or(draft.source_modified);
                let line = serde_json::to_vec(&draft).context("failed to serialise alert as JSON")?;
                if !batch.has_capacity_for(&line) {
                    flush(&mut batch, api, tally)?;
                }
                batch.push(item_ref, &line);
            }
            Ok(ImportedItem::Withdrawn { reason }) => withdrawn.push((item_ref, item.source_modified, reason)),
            Err(problem) => {
                tally.reject(&item_ref, &problem.to_string(), problem.remedy);
                let is_restricted = matches!(problem.cause, ProblemCause::TooStrict | ProblemCause::UnknownMarking);
                if is_restricted && !item_ref.external_id.is_empty() && restricted.len() < RESTRICTED_MAX {
                    restricted.push(item_ref);
                }
            }
        }
    }
    flush(&mut batch, api, tally)?;
    let Some(api) = api else { return Ok(()) };
    if withdrawn.is_empty() && restricted.is_empty() && importer.catalogue().is_none() {
        return Ok(());
    }
    let source = ImportedAlerts::new(api)?;
    for (item_ref, at, reason) in withdrawn {
        source.withdraw(&item_ref, at, reason.as_deref(), tally)?;
    }
    for item_ref in restricted {
        source.warn_if_still_active(&item_ref, tally)?;
    }
    if let Some(catalogue) = importer.catalogue().filter(|_| !seen_ids.is_empty()) {
        tally.delisted = source.delisted(&catalogue, &seen_ids)?;
    }
    Ok(())
}

fn flush(batch: &mut Batch, api: Option<&Api>, tally: &mut Tally) -> anyhow::Result<()> {
    let batch = std::mem::take(batch);
    let Some(api) = api else {
        tally.new += batch.len();
        return Ok(());
    };
    if batch.len() == 0 { Ok(()) } else { batch.send(api, |item, outcome| tally.record(item, outcome)) }
}

/// A bar on a terminal, hidden elsewhere; only a shown bar needs to know how many items there are.
fn progress_bar(count: impl FnOnce() -> usize) -> ProgressBar {
    if !print::stderr_is_terminal() {
        return ProgressBar::with_draw_target(None, ProgressDrawTarget::hidden());
    }
    let bar = ProgressBar::new(count() as u64);
    let template = "{bar:40} {human_pos}/{human_len} alerts, {per_sec}, {eta} remaining";
    if let Ok(style) = ProgressStyle::with_template(template) {
        bar.set_style(style);
    }
    bar.enable_steady_tick(TICK);
    bar
}
