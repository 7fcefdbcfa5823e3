//! `vatra alert import`: converts a file in any supported format to alerts and sends them in batches.
//!
//! Every alert carries an external ID, so importing the file again applies only the source's changes. If some items are
//! invalid, the valid items are imported and the others are reported by position on standard error.

mod batch;
mod reconciliation;
mod tally;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use clap::Args;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use sha2::{Digest as _, Sha256};
use vatra_api_types::routes::ReadCharter;
use vatra_formats::export::blocklist;
use vatra_formats::import::{
    DETECT_HEAD_BYTES, Format, INPUT_BYTES_MAX, ImportDefaults, ImportedItem, Importer,
    ProblemCause, detect, import,
};
use vatra_formats::origin::federation_id;
use vatra_model::MemberCode;

use self::batch::{Batch, ItemRef};
use self::reconciliation::ImportedAlerts;
use self::tally::Tally;
use crate::cli::api::Api;
use crate::cli::audience::To;
use crate::cli::exit::{Exit, usage};
use crate::cli::import_policy::ImportPolicy;
use crate::cli::input;
use crate::cli::print::{self, Printer};
use crate::cli::target::Target;

/// Maximum number of items rejected for their TLP label that are checked for an earlier, still active alert.
const RESTRICTED_MAX: usize = 1000;
/// Interval at which the progress bar is redrawn while idle.
const TICK: Duration = Duration::from_millis(200);

#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    /// File to import, or `-` for standard input.
    file: PathBuf,
    /// Input format (default: detected automatically).
    #[arg(long, value_name = "ndjson|kev|misp|stix|csaf|cap|list|csv")]
    format: Option<Format>,
    #[command(flatten)]
    policy: ImportPolicy,
    /// Members allowed to edit the alerts (comma-separated; default: only the owner).
    #[arg(long = "writer", value_name = "MEMBER", value_delimiter = ',')]
    writers: Vec<MemberCode>,
    #[command(flatten)]
    to: To,
    /// Identify a list or table by its file name instead of its content. It then replaces the indicators of the last
    /// file of that name that was imported with --by-name.
    #[arg(long)]
    by_name: bool,
    /// Validate the file without sending anything.
    #[arg(long)]
    dry_run: bool,
}

/// Imports a file and prints a summary.
pub(crate) fn run(args: &ImportArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    if args.by_name && args.file == Path::new("-") {
        return Err(usage("--by-name requires a file, not standard input"));
    }

    let api = if args.dry_run {
        None
    } else {
        Some(target.connect()?)
    };
    let (tally, sent) = import_file(args, &args.file, api.as_ref())?;
    tally.print(args.dry_run, out)?;
    sent.with_context(|| {
        format!(
            "import interrupted (alerts imported so far: {}); run the command again to resume",
            tally.imported()
        )
    })?;
    Ok(tally.exit())
}

/// Imports one file.
///
/// Returns the tally together with the result of sending, so that the counts are available even if the node fails
/// midway.
fn import_file(
    args: &ImportArgs,
    file: &Path,
    api: Option<&Api>,
) -> anyhow::Result<(Tally, anyhow::Result<()>)> {
    let bytes = input::read_bounded(file, INPUT_BYTES_MAX as u64)?;
    let head = bytes.get(..DETECT_HEAD_BYTES).unwrap_or(&bytes);
    let Some(format) = args
        .format
        .or_else(|| detect(head, &file.to_string_lossy()))
    else {
        let supported = Format::ALL.map(Format::as_str).join(", ");
        anyhow::bail!(
            "cannot detect the format of {}; specify it with --format ({supported})",
            file.display()
        );
    };

    let may_be_export = matches!(
        format,
        Format::Misp | Format::Stix | Format::Csaf | Format::Cap
    );
    let mut federation = None;
    if let Some(api) = api
        && may_be_export
    {
        let charter = api.call(ReadCharter {})?;
        federation = Some(federation_id(&charter.founding_hash));
    }

    let defaults = ImportDefaults {
        federation,
        accepted_markings: args.policy.accepted_markings.clone(),
        unlabelled_tlp: args.policy.unlabelled_tlp,
        relabel_tlp: args.policy.relabel_tlp,
        sectors: args.policy.sectors.clone(),
        class: args.policy.class,
        writers: args.writers.clone(),
        audience: args.to.audience.clone(),
        include_unpublished: args.policy.include_unpublished,
        file_name: file
            .file_name()
            .filter(|name| *name != "-")
            .map(|name| name.to_string_lossy().into_owned()),
    };
    let bar = progress_bar(|| import(&bytes, format, &defaults).count());
    let mut tally = Tally::new(bar.clone());
    let mut importer = import(&bytes, format, &defaults);

    // Unrelated lists often share a name such as `iocs.txt`, and must not replace each other.
    let is_by_content = matches!(format, Format::List | Format::Csv) && !args.by_name;
    let content_id =
        is_by_content.then(|| format!("list:{}", hex::encode(&Sha256::digest(&bytes)[..16])));
    let sent = send_all(&mut importer, content_id.as_deref(), api, &mut tally);
    tally.add_unmapped(importer.skipped().clone());
    bar.finish_and_clear();
    Ok((tally, sent))
}

/// Sends all items in batches, then applies the source's withdrawals.
///
/// `content_id` replaces the external ID of a file that is one item. `api` is `None` in a dry run, where every valid
/// item counts as new.
fn send_all(
    importer: &mut Importer<'_>,
    content_id: Option<&str>,
    api: Option<&Api>,
    tally: &mut Tally,
) -> anyhow::Result<()> {
    let mut batch = Batch::default();
    let mut withdrawn = Vec::new();
    let mut restricted = Vec::new();
    let mut seen_ids = BTreeSet::new();
    let default_policy = blocklist::Policy::default();

    for item in importer.by_ref() {
        tally.bar.inc(1);
        let item_ref = ItemRef {
            location: item.location,
            external_id: content_id.map_or(item.external_id, str::to_owned),
        };
        for problem in &item.invalid_indicators {
            tally.warn(
                &item_ref,
                problem,
                "correct the invalid indicators at the source, then import the file again",
            );
        }

        match item.result {
            Ok(ImportedItem::Alert(mut draft)) => {
                seen_ids.insert(item_ref.external_id.clone());
                if let Some(content_id) = content_id {
                    draft.external_id = Some(content_id.to_owned());
                }
                draft.source_modified = item.source_modified.or(draft.source_modified);
                for reason in default_policy.preview(&draft, input::now()) {
                    *tally.not_blocked.entry(reason.to_string()).or_default() += 1;
                }

                let line =
                    serde_json::to_vec(&draft).context("failed to serialise alert as JSON")?;
                if !batch.has_capacity_for(&line) {
                    flush(&mut batch, api, tally)?;
                }
                batch.push(item_ref, &line);
            }
            Ok(ImportedItem::Withdrawn { reason }) => {
                withdrawn.push((item_ref, item.source_modified, reason))
            }
            Err(problem) if problem.cause == ProblemCause::Unpublished => {
                tally.skip_unpublished(problem.remedy)
            }
            Err(problem) => {
                let is_restricted = vatra_formats::reconciliation::is_restricted(&problem);
                tally.reject(&item_ref, &problem.to_string(), problem.remedy);
                if is_restricted
                    && !item_ref.external_id.is_empty()
                    && restricted.len() < RESTRICTED_MAX
                {
                    restricted.push(item_ref);
                }
            }
        }
    }

    // Flush before applying withdrawals: a withdrawal may refer to an alert in the last batch.
    flush(&mut batch, api, tally)?;
    let Some(api) = api else { return Ok(()) };
    if withdrawn.is_empty() && restricted.is_empty() && importer.catalogue().is_none() {
        return Ok(());
    }

    let imported = ImportedAlerts::new(api)?;
    for (item_ref, at, reason) in withdrawn {
        imported.withdraw(&item_ref, at, reason.as_deref(), tally)?;
    }

    for item_ref in restricted {
        imported.warn_if_still_active(&item_ref, tally)?;
    }

    if let Some(catalogue) = importer.catalogue()
        && !seen_ids.is_empty()
    {
        tally.delisted = imported.delisted(&catalogue, &seen_ids)?;
    }
    Ok(())
}

fn flush(batch: &mut Batch, api: Option<&Api>, tally: &mut Tally) -> anyhow::Result<()> {
    let batch = std::mem::take(batch);
    let Some(api) = api else {
        tally.new += batch.len();
        return Ok(());
    };

    if batch.len() == 0 {
        Ok(())
    } else {
        batch.send(api, |item, outcome| tally.record(item, outcome))
    }
}

/// Returns a progress bar, which is hidden unless standard error is a terminal.
///
/// `count` requires an extra pass over the input, so it is called only for a visible bar.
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
