//! `vatra alert attach`, `attachments` and `download`.

use std::io::{Cursor, Write as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use clap::Args;
use indicatif::HumanBytes;
use vatra_api_types::AttachmentStatus;
use vatra_api_types::routes::{DownloadAttachment, ListAttachments, UploadAttachment};
use vatra_client::blocking::{body_from, wait};
use vatra_config::privileges::as_owner;
use vatra_protocol::{RecordPrefix, Sha256};
use vatra_schema::file::FILE_BYTES_MAX;

use super::{IdArgs, print_write_result};
use crate::cli::bundle::{AtomicFile, progress_bar};
use crate::cli::exit::{Exit, usage};
use crate::cli::input;
use crate::cli::print::{self, Printer};
use crate::cli::target::Target;
use crate::cli::tlp;

#[derive(Debug, Args)]
pub(crate) struct AttachArgs {
    /// Alert ID, its first 8 or more digits, or the alert's reference code.
    id: RecordPrefix,
    /// The file, of up to 16 MiB. All readers of the alert can download it.
    file: PathBuf,
    /// Media type that is shown to readers.
    #[arg(long, value_name = "TYPE", default_value = "application/octet-stream")]
    media_type: String,
}

#[derive(Debug, Args)]
pub(crate) struct DownloadArgs {
    /// Alert ID, its first 8 or more digits, or the alert's reference code.
    id: RecordPrefix,
    /// Name of the attachment, or the start of its SHA-256 hash.
    attachment: String,
    /// File to create. The attachment's own name is never used, because another member chose it.
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
}

pub(super) fn attach(
    args: &AttachArgs,
    target: &Target,
    out: &mut Printer,
) -> anyhow::Result<Exit> {
    let name = args
        .file
        .file_name()
        .and_then(|name| name.to_str())
        .context("the file name is not valid UTF-8")?;
    let content = input::read_bounded(&args.file, FILE_BYTES_MAX as u64)?;
    let api = target.connect()?;
    let id = api.alert_id(args.id)?;
    let bytes = content.len() as u64;
    let request = UploadAttachment {
        id,
        name: name.to_owned(),
        sha256: Some(hex::encode(Sha256::digest(&content))),
    };

    let bar = progress_bar(bytes);
    let written = wait(api.attach(
        request,
        &args.media_type,
        body_from(bar.wrap_read(Cursor::new(content))),
        bytes,
    ));
    bar.finish_and_clear();
    print_write_result(&written?, &format!("attached {name} to {id}"), out)
}

pub(super) fn list(args: &IdArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let api = target.connect()?;
    let attachments = api.call(ListAttachments {
        id: api.alert_id(args.id)?,
    })?;
    if out.is_json() {
        out.json(&attachments)?;
        return Ok(Exit::Success);
    }

    let row = |file: &AttachmentStatus| {
        let percent = |bytes: u64| format!("{}%", bytes * 100 / file.size.max(1));
        let incomplete = file
            .delivered
            .iter()
            .filter(|(_, bytes)| **bytes < file.size);
        let progress: Vec<String> = incomplete
            .map(|(member, bytes)| format!("{member} {}", percent(*bytes)))
            .collect();
        let received = match file.uploaded_by {
            Some(_) => percent(file.received),
            None => "not uploaded".to_owned(),
        };

        vec![
            file.sha256.chars().take(12).collect(),
            print::truncate(&file.name, 40),
            HumanBytes(file.size).to_string(),
            received,
            progress.join(", "),
        ]
    };

    out.line(&tlp::heading(attachments.tlp))?;
    out.table(
        &["sha256", "name", "size", "on this node", "incomplete at"],
        attachments.items.iter().map(row).collect(),
    )?;
    Ok(Exit::Success)
}

pub(super) fn download(
    args: &DownloadArgs,
    target: &Target,
    out: &mut Printer,
) -> anyhow::Result<Exit> {
    let path: &Path = &args.out;
    if as_owner(path, || path.symlink_metadata()).is_ok() {
        return Err(usage(format!(
            "--out {} already exists; choose another path",
            path.display()
        )));
    }

    let api = target.connect()?;
    let id = api.alert_id(args.id)?;
    let mut files = api.call(ListAttachments { id })?.items;
    files.retain(|file| file.name == args.attachment || file.sha256.starts_with(&args.attachment));

    let [file] = &files[..] else {
        let count = files.len();
        let name = &args.attachment;
        return Err(usage(format!(
            "{count} attachments match {name:?}; use a hash from `vatra alert attachments {id}`"
        )));
    };

    let mut response = wait(api.download(DownloadAttachment {
        id,
        sha256: file.sha256.clone(),
    }))?;
    let content = wait(response.bytes(FILE_BYTES_MAX))?;
    ensure!(
        hex::encode(Sha256::digest(&content)) == file.sha256,
        "the download does not have the attachment's hash"
    );

    let mut saved = AtomicFile::create(path)?;
    saved
        .write_all(&content)
        .with_context(|| path.display().to_string())?;
    saved.commit()?;
    out.json_or_line(
        file,
        &format!("saved {} ({})", path.display(), HumanBytes(file.size)),
    )?;
    Ok(Exit::Success)
}
