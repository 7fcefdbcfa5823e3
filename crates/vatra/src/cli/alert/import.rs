//! `vatra alert import`: converts a file in any supported format to alerts and sends them in batches.
//!
//! Every alert carries an external ID, so importing the file again applies only the source's changes. If some items are
//! invalid, the valid items are imported and the others are reported by position on standard error.

mod batch;
mod tally;

use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::Duration;

use anyhow::Context;
use clap::Args;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use vatra_api_types::routes::{ImportItems, ReadCharter};
use vatra_api_types::{ImportReport, ImportRequest, ItemContent};
use vatra_client::Error;
use vatra_formats::import::{
    Format, INPUT_BYTES_MAX, ImportDefaults, check_syntax, detect_for_import, import, read_text,
};
use vatra_formats::origin::federation_id;
use vatra_protocol::{MemberCode, Sha256};

use self::batch::Batch;
use self::tally::Tally;
use crate::cli::api::Api;
use crate::cli::audience::To;
use crate::cli::exit::{Exit, usage};
use crate::cli::file_options::FileArgs;
use crate::cli::import_policy::ImportPolicy;
use crate::cli::input;
use crate::cli::print::{self, Printer};
use crate::cli::target::Target;

/// Interval at which the progress bar is redrawn while idle.
const TICK: Duration = Duration::from_millis(200);

#[derive(Debug, Args)]
pub(crate) struct ImportArgs {
    /// File to import, or `-` for standard input.
    file: PathBuf,
    /// Input format (default: detected automatically). `csv` is any table, including an xlsx workbook.
    #[arg(long, value_name = "ndjson|kev|misp|stix|csaf|cap|list|csv")]
    format: Option<Format>,
    #[command(flatten)]
    reading: FileArgs,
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
    let options = args.reading.options();
    let format = match args.format {
        Some(format) => Some(format),
        None => detect_for_import(&bytes, &file.to_string_lossy(), &options)
            .map_err(|problem| input::refusal(file, &problem))?,
    };
    let Some(format) = format else {
        // In the wrong encoding, nothing is recognised.
        let text = read_text(&bytes, options.encoding)
            .map_err(|problem| input::refusal(file, &problem))?;
        anyhow::ensure!(!text.trim().is_empty(), "{} is empty", file.display());

        let supported = Format::ALL.map(Format::as_str).join(", ");
        anyhow::bail!(
            "cannot detect the format of {}; specify it with --format ({supported})",
            file.display()
        );
    };

    if options.is_for_table() && format != Format::Csv {
        return Err(usage(format!(
            "--sheet and --column apply only to tables, not to the format {format}"
        )));
    }

    let may_be_export = matches!(
        format,
        Format::Misp | Format::Stix | Format::Csaf | Format::Cap
    );
    let mut federation = None;
    if let Some(api) = api
        && may_be_export
    {
        let charter = api.call(ReadCharter { signed: false })?;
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
        include_community: args.policy.include_community,
        is_polled: false,
        known_shards: Vec::new(),
        file_name: file_name(file, options.sheet.as_deref()),
        file: options,
    };
    check_syntax(&bytes, format, &defaults).map_err(|problem| {
        anyhow::anyhow!(
            "{} is malformed, so nothing was imported: {}",
            file.display(),
            problem.with_advice()
        )
    })?;

    // A list is one item, so counting would only read it twice.
    let is_list = matches!(format, Format::List | Format::Csv);
    let bar = progress_bar(|| {
        if is_list {
            1
        } else {
            import(&bytes, format, &defaults).count()
        }
    });
    let mut tally = Tally::new(bar.clone());

    // Unrelated lists often share a name such as `iocs.txt`, and must not replace each other.
    let is_by_content = is_list && !args.by_name;
    let content_id = is_by_content.then(|| content_id(&bytes, defaults.file.sheet.as_deref()));

    // The next batch is converted while the node stores the previous one.
    let (sender, batches) = sync_channel(1);
    let sent = std::thread::scope(|scope| {
        scope.spawn(move || {
            batch::convert(
                import(&bytes, format, &defaults),
                content_id.as_deref(),
                &sender,
            )
        });
        send_all(batches, api, args.policy.take_over, &mut tally)
    });

    bar.finish_and_clear();
    Ok((tally, sent))
}

/// Returns the name of `file`, which titles a list. Each `sheet` of a workbook is a list of its own.
fn file_name(file: &Path, sheet: Option<&str>) -> Option<String> {
    let name = file
        .file_name()
        .filter(|name| *name != "-")?
        .to_string_lossy();
    Some(match sheet {
        Some(sheet) => format!("{name} ({sheet})"),
        None => name.into_owned(),
    })
}

/// Returns the external ID of a list that is identified by its content.
fn content_id(bytes: &[u8], sheet: Option<&str>) -> String {
    let mut hash = Sha256::digest(bytes);
    if let Some(sheet) = sheet {
        hash = Sha256::digest([&hash[..], sheet.trim().to_lowercase().as_bytes()].concat());
    }
    format!("list:{}", hex::encode(&hash[..16]))
}

/// Sends the batches in order. `api` is `None` in a dry run, where every valid alert counts as new.
fn send_all(
    batches: Receiver<Box<Batch>>,
    api: Option<&Api>,
    take_over: bool,
    tally: &mut Tally,
) -> anyhow::Result<()> {
    for mut batch in batches {
        if api.is_none() {
            for item in batch.items.drain(..) {
                match item.content {
                    ItemContent::Alert(_) => batch.report.counts.new += 1,
                    ItemContent::Withdrawn(_) => batch.report.counts.withdrawn += 1,
                    _ => {}
                }
            }
        }

        tally.add(batch.report);
        for (reason, count) in batch.not_blocked {
            *tally.not_blocked.entry(reason).or_default() += count;
        }

        if let Some(api) = api
            && !batch.items.is_empty()
        {
            let body = ImportRequest {
                items: batch.items,
                take_over,
            };
            tally.add(send(api, body)?);
        }
        tally.bar.inc(batch.read);
    }

    Ok(())
}

/// Sends one request. Repeats it without the restricted values if they make it too large.
fn send(api: &Api, mut body: ImportRequest) -> Result<ImportReport, Error> {
    if body.items.iter().all(|it| it.restricted_values.is_empty()) {
        return api.call(ImportItems { body });
    }

    match api.call(ImportItems { body: body.clone() }) {
        Err(Error::Rejected(problem)) if problem.status.as_u16() == 413 => {}
        result => return result,
    }

    for item in &mut body.items {
        item.restricted_values.clear();
    }
    let report = api.call(ImportItems { body })?;

    print::note("the node could not check whether the restricted values were published earlier");
    Ok(report)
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
