//! `vatra bundle export`: downloads a bundle from the node and verifies it before renaming it into place.

use std::io::{self, BufReader, Read, Write};
use std::path::Path;

use anyhow::Context;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use serde_json::json;
use vatra_api_types::ReceiptFile;
use vatra_api_types::routes::ExportBundle;
use vatra_bundle::{RECEIPT_BYTES_MAX, ReceiptError};
use vatra_client::blocking::{Reader, wait};
use vatra_config::privileges::as_owner;
use vatra_protocol::Sha256;

use super::ExportArgs;
use super::encryption::{encrypt, seal};
use super::files::{AtomicFile, with_suffix};
use super::summary::Summary;
use crate::cli::exit::{Exit, usage};
use crate::cli::input::{open, read_bounded};
use crate::cli::print::{self, Printer};
use crate::cli::target::Target;

/// Size of the copy buffer in bytes.
const COPY_BYTES: usize = 128 * 1024;

/// Exports a bundle to `args.file`, encrypted unless `--unencrypted` is set.
pub(super) fn run(args: &ExportArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let file_name = args.file.display();
    if !args.force && as_owner(&args.file, || anyhow::Ok(args.file.exists()))? {
        return Err(usage(format!(
            "{file_name} already exists; use --force to overwrite it"
        )));
    }

    let since = match &args.since {
        Some(path) => Some(read_receipt(path)?),
        None => None,
    };

    let api = target.connect()?;
    let request = ExportBundle {
        r#for: args.receiver,
        since,
    };
    let bar = progress_spinner();
    let mut download = Download {
        response: bar.wrap_read(Reader::from(wait(api.download(request))?)),
        failure: None,
    };

    let mut file = AtomicFile::create(&args.file)?;
    let verified = match args.to {
        Some(member) => seal(&api, member, &mut download, &mut file).map(Some),
        None if args.unencrypted => io::copy(&mut download, &mut file)
            .map(|_| None)
            .map_err(Into::into),
        None => encrypt(&api, &mut download, &mut file).map(Some),
    };
    bar.finish_and_clear();
    if let Some(failure) = download.failure {
        return Err(failure.into());
    }
    let verified = verified.with_context(|| file_name.to_string())?;

    file.flush()?;
    let part = || open(&with_suffix(&args.file, ".part")).with_context(|| file_name.to_string());
    let sha256 = hash(part()?)?;

    let mut summary = match verified {
        Some(summary) => summary,
        // Read the file back, so that a bad copy is detected here and not at the receiver.
        None => {
            Summary::read(BufReader::new(part()?), None).with_context(|| file_name.to_string())?
        }
    };
    if let Some(problem) = summary.problem {
        return Err(anyhow::Error::new(problem)
            .context(format!("failed to write a complete bundle to {file_name}")));
    }

    // The courier's medium must hold the file, which its encryption makes larger than the bundle.
    summary.bytes = part()?.metadata()?.len();
    file.commit()?;

    print_summary(&args.file, &summary, sha256, out)?;
    Ok(Exit::Success)
}

/// Reads the receipt or frontier file given with `--since`.
fn read_receipt(path: &Path) -> anyhow::Result<ReceiptFile> {
    let bytes = read_bounded(path, RECEIPT_BYTES_MAX as u64)?;

    // The node treats an empty body as "no receipt" and would export everything.
    if bytes.is_empty() {
        anyhow::bail!(
            "--since {}: {} (the file is empty)",
            path.display(),
            ReceiptError::NotAReceipt
        );
    }

    Ok(ReceiptFile(bytes.into()))
}

fn print_summary(
    file: &Path,
    summary: &Summary,
    sha256: [u8; 32],
    out: &mut Printer,
) -> anyhow::Result<()> {
    let json = summary.json();
    if out.is_json() {
        out.json(&json!({
            "file": file, "bundle": json["bundle"], "entries": summary.entries, "bytes": summary.bytes,
            "classes": json["classes"], "sha256": hex::encode(sha256), "charter_epoch": json["charter_epoch"],
        }))?;
        return Ok(());
    }

    out.line(&format!(
        "{}: {} entries ({}), {} bytes",
        file.display(),
        summary.entries,
        summary.by_class(),
        summary.bytes
    ))?;
    out.line(&format!(
        "bundle  {}",
        json["bundle"].as_str().unwrap_or_default()
    ))?;
    out.line(&format!("sha256  {}", hex::encode(sha256)))?;
    Ok(())
}

/// Returns the SHA-256 hash of the data in `file`.
fn hash(mut file: impl Read) -> io::Result<[u8; 32]> {
    let mut sha256 = Sha256::new();
    let mut buffer = vec![0; COPY_BYTES];
    loop {
        match file.read(&mut buffer)? {
            0 => return Ok(sha256.finalize()),
            count => sha256.update(&buffer[..count]),
        }
    }
}

/// A download that keeps the client's error, which determines the exit code.
struct Download<R> {
    response: R,
    failure: Option<vatra_client::Error>,
}

impl<R: Read> Read for Download<R> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        self.response
            .read(bytes)
            .map_err(|error| match error.downcast() {
                Ok(failure) => {
                    self.failure = Some(failure);
                    io::Error::other("the download failed")
                }
                Err(error) => error,
            })
    }
}

fn progress_spinner() -> ProgressBar {
    if !print::stderr_is_terminal() {
        return ProgressBar::with_draw_target(None, ProgressDrawTarget::hidden());
    }

    let bar = ProgressBar::new_spinner();
    if let Ok(style) = ProgressStyle::with_template("{spinner} {bytes} written, {bytes_per_sec}") {
        bar.set_style(style);
    }

    bar
}
