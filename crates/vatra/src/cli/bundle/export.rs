//! `vatra bundle export`: downloads a bundle from the node and verifies it before renaming it into place.

use std::io::{self, BufReader, Read, Write};
use std::path::Path;

use anyhow::Context;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use serde_json::json;
use vatra_api_types::ReceiptFile;
use vatra_api_types::routes::{ExportBundle, ReadCharter};
use vatra_bundle::{RECEIPT_BYTES_MAX, ReceiptError};
use vatra_client::blocking::{Reader, wait};
use vatra_config::privileges::as_owner;
use vatra_protocol::{MemberCode, Sha256};
use vatra_seal::SealedWriter;

use super::ExportArgs;
use super::files::{AtomicFile, with_suffix};
use super::summary::Summary;
use crate::cli::api::Api;
use crate::cli::exit::{Exit, usage};
use crate::cli::input::{open, read_bounded};
use crate::cli::print::{self, Printer};
use crate::cli::target::Target;

/// Size of the copy buffer in bytes.
const COPY_BYTES: usize = 128 * 1024;

/// Exports a bundle to `args.file`, sealed if `--sealed` is set.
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
    let mut response = Reader::from(wait(api.download(request))?);
    let mut file = AtomicFile::create(&args.file)?;
    let sealed = match args.to {
        Some(member) => Some(seal(&api, member, &mut response, &mut file)?),
        None => {
            copy(&mut response, &mut file)?;
            None
        }
    };

    file.flush()?;
    let part = || open(&with_suffix(&args.file, ".part")).with_context(|| file_name.to_string());
    let sha256 = copy(&mut part()?, &mut io::sink())?;

    let summary = match sealed {
        Some(summary) => summary,
        // Read the file back, so that a bad copy is detected here and not at the receiver.
        None => {
            Summary::read(BufReader::new(part()?), None).with_context(|| file_name.to_string())?
        }
    };
    if let Some(problem) = summary.problem {
        return Err(anyhow::Error::new(problem).context(format!(
            "the node sent an incomplete bundle for {file_name}"
        )));
    }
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

/// Verifies the bundle in `response` while encrypting it into `file`, so that no plaintext reaches the storage medium.
fn seal(
    api: &Api,
    member: MemberCode,
    response: impl Read,
    file: impl Write,
) -> anyhow::Result<Summary> {
    let charter = api.call(ReadCharter { signed: false })?;
    let recipient = charter
        .members
        .iter()
        .find(|recipient| recipient.code == member)
        .with_context(|| format!("--to {member}: no such member in the charter"))?;
    let key = recipient.sealing_public_key.parse()?;
    let mut founding = [0; 32];
    hex::decode_to_slice(&charter.founding_hash, &mut founding)?;
    let mut random = [0; 32];
    getrandom::fill(&mut random).context("failed to generate random bytes")?;

    let mut sealed = SealedWriter::new(file, &key, &founding, &random)?;
    let summary = Summary::read(BufReader::new(Tee(response, &mut sealed)), None)?;
    sealed.finish()?;
    Ok(summary)
}

/// Reader that copies every byte it reads to a writer.
struct Tee<R, W>(R, W);

impl<R: Read, W: Write> Read for Tee<R, W> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let count = self.0.read(bytes)?;
        self.1.write_all(&bytes[..count]).map(|()| count)
    }
}

/// Copies `response` to `file` and returns the SHA-256 hash of the data.
fn copy(response: &mut impl Read, file: &mut impl Write) -> anyhow::Result<[u8; 32]> {
    let bar = progress_spinner();
    let mut sha256 = Sha256::new();
    let mut buffer = vec![0; COPY_BYTES];
    loop {
        // Unwrap the client's error, which determines the exit code.
        let count = response.read(&mut buffer).map_err(|error| {
            match error.downcast::<vatra_client::Error>() {
                Ok(client_error) => anyhow::Error::new(client_error),
                Err(io_error) => anyhow::Error::new(io_error),
            }
        })?;
        if count == 0 {
            break;
        }

        let bytes = &buffer[..count];
        file.write_all(bytes)?;
        sha256.update(bytes);
        bar.inc(count as u64);
    }

    bar.finish_and_clear();
    Ok(sha256.finalize())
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
