//! `vatra bundle inspect`: offline inspection of bundles, receipts and frontier files.

use std::io::{BufReader, Read};

use anyhow::Context;
use serde_json::{Value, json};
use vatra_bundle::{RECEIPT_BYTES_MAX, RECEIPT_MAGIC, ReadError, SignedReceipt};
use vatra_config::bundle_keys::{BundleKeys, ENCRYPTED_MAGIC};
use vatra_protocol::charter::Charter;

use super::InspectArgs;
use super::encryption::{member_keys, open_with};
use super::summary::Summary;
use crate::cli::exit::{Exit, usage};
use crate::cli::input::{open, read_bounded, read_charter};
use crate::cli::print::{self, Printer};
use crate::cli::target::Target;

/// Detects the type of the file from its magic bytes, then verifies and prints it.
pub(super) fn run(args: &InspectArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let charter = args.charter.as_deref().map(read_charter).transpose()?;
    let against = match &args.charter {
        Some(path) => path.display().to_string(),
        None => "its own".to_owned(),
    };

    let file_name = args.file.display();
    let mut head = Vec::new();
    let mut file = open(&args.file)?;
    file.by_ref()
        .take(RECEIPT_MAGIC.len() as u64)
        .read_to_end(&mut head)
        .with_context(|| file_name.to_string())?;
    anyhow::ensure!(
        head != vatra_seal::SEALED_MAGIC,
        "{file_name} is a sealed bundle; only the recipient can open it, with `vatra bundle import`"
    );

    if head == RECEIPT_MAGIC {
        let bytes = read_bounded(&args.file, RECEIPT_BYTES_MAX as u64)?;
        return show_receipt(
            &bytes,
            charter.as_ref().map(|charter| (charter, &*against)),
            out,
        );
    }

    let keys = match (&args.member, &target.dir) {
        _ if head != ENCRYPTED_MAGIC => None,
        (Some(dir), _) => Some(member_keys(dir)?),
        (None, Some(dir)) => Some(BundleKeys::of_node(dir)?),
        (None, None) => {
            return Err(usage(format!(
                "{file_name} is encrypted; select a reading node with --dir DIR, or a member's keys with --member DIR"
            )));
        }
    };

    let file = open_with(&args.file, keys.as_ref())?;
    match Summary::read(BufReader::new(file), charter.as_ref()) {
        Ok(summary) => print_bundle(&summary, &against, out),
        Err(error) => {
            if out.is_json() {
                let problem = error.to_string();
                out.json(&json!({"kind": "bundle", "complete": false, "problem": problem, "charter": against}))?;
            }
            print_error(&error);
            Ok(Exit::Failure)
        }
    }
}

fn print_error(error: &ReadError) {
    print::error(&error.to_string());
    print::hint(error.remedy());
}

fn print_bundle(summary: &Summary, against: &str, out: &mut Printer) -> anyhow::Result<Exit> {
    let mut json = summary.json();
    json["charter"] = against.into();
    if out.is_json() {
        out.json(&json)?;
    } else {
        print_bundle_text(summary, &json, against, out)?;
    }

    if let Some((count, format)) = &summary.newer {
        print::warning(&format!("{count} not verified, for example: {format}"));
    }

    match &summary.problem {
        None => Ok(Exit::Success),
        Some(problem) => {
            print_error(problem);
            Ok(Exit::Failure)
        }
    }
}

fn print_bundle_text(
    summary: &Summary,
    json: &Value,
    against: &str,
    out: &mut Printer,
) -> anyhow::Result<()> {
    let text = |pointer: &str| {
        json.pointer(pointer)
            .and_then(Value::as_str)
            .unwrap_or("-")
            .to_owned()
    };
    let verdict = if !summary.is_complete() {
        "INCOMPLETE OR INVALID"
    } else if summary.excluded.is_some() {
        "complete, but signed by a node that the charter NO LONGER ADMITS"
    } else {
        "complete and signed"
    };

    out.line(&format!("bundle    {}", text("/bundle")))?;
    out.line(&format!(
        "state     {}",
        print::health(summary.is_complete(), verdict)
    ))?;
    out.line(&print::sanitize(&format!(
        "creator   {} of {} at {}, with {}",
        text("/creator/name"),
        text("/creator/member"),
        text("/created"),
        text("/software")
    )))?;

    if json["receiver"].is_string() {
        out.line(&format!("for       {}", text("/receiver")))?;
    }

    out.line(&print::sanitize(&format!(
        "charter   epoch {}, verified against {against}",
        json["charter_epoch"]
    )))?;

    let entries = summary.entries;
    let bytes = summary.bytes;
    let logs = &json["known_logs"];
    out.line(&format!(
        "entries   {entries} ({}), {bytes} bytes; logs known to the creator: {logs}",
        summary.by_class()
    ))?;
    if summary.forks > 0 {
        out.line(&format!("forks     {} proven", summary.forks))?;
    }

    if let Some(excluded) = &summary.excluded {
        out.line(&format!(
            "excluded  of revoked keys: {} entries that this file does not chain to their cutoff, {} fork proofs",
            excluded.entries, excluded.fork_proofs
        ))?;
    }

    let rows = summary.rows();
    if !rows.is_empty() {
        out.table(&["log", "member", "node", "sequence", "entries"], rows)?;
    }

    Ok(())
}

/// Prints a receipt or frontier file.
///
/// If `charter` is given, the signer is verified against it. The accompanying string names the charter's source in the
/// output.
pub(super) fn show_receipt(
    bytes: &[u8],
    charter: Option<(&Charter, &str)>,
    out: &mut Printer,
) -> anyhow::Result<Exit> {
    let signed = SignedReceipt::open(bytes)?;
    let receipt = signed.receipt();
    let certificate = signed.certificate().certificate();
    if let Some((charter, _)) = charter {
        let file = receipt.name();
        anyhow::ensure!(
            receipt.founding == charter.founding_hash(),
            "the {file} belongs to another federation"
        );
        charter.admit(signed.certificate()).with_context(|| {
            format!("the charter does not admit the node that signed the {file}")
        })?;
    }

    let kind = if receipt.import.is_some() {
        "receipt"
    } else {
        "frontier"
    };
    if out.is_json() {
        let intake = receipt.import.map(|intake| {
            json!({
                "bundle": intake.bundle.to_string(), "new": intake.new, "duplicate": intake.duplicate, "rejected": intake.rejected,
            })
        });

        let logs: Vec<Value> = receipt
            .frontier
            .0
            .iter()
            .map(|(log, head)| json!({"log": log, "height": head.height, "head": head.head}))
            .collect();
        out.json(&json!({
            "kind": kind, "issued_at": receipt.issued, "founding": hex::encode(receipt.founding), "import": intake,
            "issuer": {"member": certificate.member, "name": certificate.node, "node": certificate.key},
            "charter": charter.map(|(_, against)| against), "frontier": logs,
        }))?;
        return Ok(Exit::Success);
    }

    out.line(&format!(
        "{kind:<9} signed by {} of {} at {}",
        certificate.node, certificate.member, receipt.issued
    ))?;

    let checked = match charter {
        Some((_, against)) => format!("verified against {against}"),
        None => "not verified".to_owned(),
    };
    out.line(&print::sanitize(&format!("charter   {checked}")))?;

    if let Some(intake) = receipt.import {
        out.line(&format!("bundle    {}", intake.bundle))?;
        out.line(&format!(
            "entries   {} new, {} already stored, {} rejected",
            intake.new, intake.duplicate, intake.rejected
        ))?;
    }

    let rows = receipt
        .frontier
        .0
        .iter()
        .map(|(log, head)| vec![log.to_string(), head.height.to_string()]);
    out.table(&["log", "height"], rows.collect())?;
    Ok(Exit::Success)
}
