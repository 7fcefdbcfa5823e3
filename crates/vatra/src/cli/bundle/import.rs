//! `vatra bundle import`: uploads a bundle to the node and saves the receipt.

use std::fs;
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::Context;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use serde_json::json;
use vatra_api_types::{BundleImportResult, BundleLine, BundleRejection};
use vatra_client::blocking::{body_from, wait};
use vatra_client::{Error, LineStream};
use vatra_config::privileges::as_owner;

use super::ImportArgs;
use super::encryption::{decrypted_length, member_keys, open_with};
use super::files::{AtomicFile, with_suffix};
use crate::cli::api::Api;
use crate::cli::exit::{Exit, usage};
use crate::cli::print::{self, Printer};
use crate::cli::target::Target;

/// Imports the bundle `args.file` and prints the result.
pub(super) fn run(args: &ImportArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let file_name = args.file.display();
    // Check the type before opening the file, because opening a FIFO blocks until it has a writer.
    let metadata =
        as_owner(&args.file, || fs::metadata(&args.file)).with_context(|| file_name.to_string())?;
    anyhow::ensure!(
        !metadata.is_dir(),
        "{file_name} is a directory; specify the bundle file inside it"
    );

    // The length must be known before the upload, so that the node can reject an oversized bundle.
    anyhow::ensure!(
        metadata.is_file(),
        "{file_name} is not a regular file; save the bundle to a file first"
    );

    let keys = args.member.as_deref().map(member_keys).transpose()?;
    let file = open_with(&args.file, keys.as_ref())?;
    let bytes = match &keys {
        Some(keys) => decrypted_length(&args.file, keys)?,
        None => metadata.len(),
    };

    let receipt = args
        .receipt
        .clone()
        .unwrap_or_else(|| with_suffix(&args.file, ".receipt"));
    check_receipt_path(args, &receipt)?;

    let api = target.connect()?;
    let bar = progress_bar(bytes);
    let lines = wait(api.import_bundle(body_from(bar.wrap_read(file)), bytes))?;
    let result = read_result(&api, lines, &bar)?;
    bar.finish_and_clear();

    let saved = save_receipt(&result.receipt, &receipt);
    print_result(&result, saved.is_ok().then_some(receipt.as_path()), out)?;
    if result.creator.revoked {
        print::warning(
            "the charter no longer admits the node that created this bundle; from revoked keys, only entries that \
             chain to their cutoff were accepted",
        );
    }

    if result.ignored_fork_proofs > 0 {
        let proofs = result.ignored_fork_proofs;
        print::warning(&format!("fork proofs of revoked keys ignored: {proofs}"));
    }

    for BundleRejection {
        entries, example, ..
    } in &result.reasons
    {
        match entries {
            0 => print::warning(example),
            _ => print::warning(&format!("{entries} rejected, for example: {example}")),
        }
    }

    if let Err(error) = saved {
        print::error(&format!(
            "imported the entries, but failed to write the receipt: {error:#}"
        ));
        print::hint(
            "choose another path with --receipt, or have the sender export with --for and this member's code",
        );
        return Ok(Exit::Partial);
    }

    match result.rejected {
        0 if result.reasons.is_empty() => Ok(Exit::Success),
        0 => Ok(Exit::Partial),
        rejected if rejected == result.entries => Ok(Exit::Failure),
        _ => Ok(Exit::Partial),
    }
}

/// Checks, before the upload, that the receipt will not overwrite the bundle or (without `--force`) any other file.
fn check_receipt_path(args: &ImportArgs, receipt: &Path) -> anyhow::Result<()> {
    let bundle = &args.file;
    let receipt_name = receipt.display();

    // The receipt is first written to a `.part` file, which must not be the bundle either.
    if is_same_file(bundle, receipt) || is_same_file(bundle, &with_suffix(receipt, ".part")) {
        return Err(usage(format!(
            "--receipt {receipt_name} would overwrite the bundle {}; choose another path",
            bundle.display()
        )));
    }

    if !args.force && as_owner(receipt, || fs::symlink_metadata(receipt)).is_ok() {
        return Err(usage(format!(
            "receipt file {receipt_name} already exists; use --force to overwrite it or --receipt to choose \
                 another path"
        )));
    }
    Ok(())
}

/// Returns whether two paths refer to the same file (same device and inode).
fn is_same_file(one: &Path, other: &Path) -> bool {
    let file_id = |path: &Path| {
        as_owner(path, || fs::metadata(path))
            .map(|file| (file.dev(), file.ino()))
            .ok()
    };
    file_id(one).is_some_and(|one| file_id(other) == Some(one))
}

/// Reads the node's NDJSON progress reports, updating `bar`, and returns the final result.
fn read_result(
    api: &Api,
    mut lines: LineStream<BundleLine>,
    bar: &ProgressBar,
) -> Result<BundleImportResult, Error> {
    while let Some(line) = wait(lines.next())? {
        if let Some(step) = line.progress {
            if step.total > 0 {
                bar.set_length(step.total);
                bar.set_position(step.done);
            }
            bar.set_message(step.stage.as_str());
        } else if let Some(result) = line.result {
            return Ok(result);
        } else if let Some(problem) = line.problem {
            bar.finish_and_clear();
            return Err(Error::Rejected(problem));
        }
    }

    Err(Error::Unexpected {
        url: api.url().to_owned(),
        reason: "import ended without a result".to_owned(),
    })
}

fn save_receipt(receipt: &[u8], path: &Path) -> anyhow::Result<()> {
    let mut file = AtomicFile::create(path)?;
    file.write_all(receipt)?;
    file.commit()
}

fn print_result(
    result: &BundleImportResult,
    receipt: Option<&Path>,
    out: &mut Printer,
) -> anyhow::Result<()> {
    if out.is_json() {
        // Print the path of the receipt instead of its contents.
        let mut output = json!(result);
        output["receipt"] = receipt.map(|path| path.display().to_string()).into();
        return Ok(out.json(&output)?);
    }

    let BundleImportResult {
        new,
        duplicate,
        rejected,
        creator,
        ..
    } = result;
    out.line(&format!(
        "{new} new, {duplicate} already stored, {rejected} rejected; created by {} of {}",
        creator.name, creator.member
    ))?;

    // A member's own revocation or new sealing key updates the charter without a new epoch.
    if result.charter_advanced {
        out.line(&format!(
            "charter updated; the current epoch is {}",
            result.charter_epoch
        ))?;
    }

    if let Some(receipt) = receipt {
        out.line(&format!("receipt for the sender: {}", receipt.display()))?;
    }
    Ok(())
}

pub(crate) fn progress_bar(bytes: u64) -> ProgressBar {
    if !print::stderr_is_terminal() {
        return ProgressBar::with_draw_target(None, ProgressDrawTarget::hidden());
    }

    let bar = ProgressBar::new(bytes).with_message("send");
    if let Ok(style) =
        ProgressStyle::with_template("{msg:8} {bar:40} {bytes}/{total_bytes}, {eta} remaining")
    {
        bar.set_style(style);
    }

    bar
}
