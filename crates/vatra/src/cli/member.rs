//! `vatra member`: creates, rotates and protects a member's keys.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use serde_json::json;
use vatra_config::keys::{Purpose, write_new};
use vatra_config::privileges::as_owner;
use vatra_config::root_recipient::{RootRecipient, identity_file};
use vatra_founding::{MemberKeys, passphrase};
use vatra_protocol::MemberCode;
use vatra_transport::DialAddress;

use super::exit::Exit;
use super::print::{self, Printer};
use super::sealing_keys::{self, RekeyArgs};
use super::signing::{self, SignArgs};
use super::target::Target;

#[derive(Debug, Subcommand)]
pub(crate) enum MemberCommand {
    /// Generate a member's root and sealing keys and its public member file.
    New(NewArgs),
    /// Rotate the member's sealing key immediately (requires only its root key).
    Rekey(RekeyArgs),
    /// Sign a request that a node has written with --request.
    Sign(SignArgs),
    /// Write the public file with which a node encrypts its backups to the root key.
    ///
    /// A node gets this file when it is created, and when its key is rotated. If it lacks the file, copy it to the node
    /// directory as backup-recipient.
    BackupRecipient(ExportArgs),
    /// Write a secret age identity that decrypts the backups of all of the member's nodes.
    ///
    /// Use it with `vatra node restore --identity` if the root key must stay offline, and delete it afterwards.
    BackupIdentity(ExportArgs),
    /// Set, change or remove the passphrase of the root key.
    ///
    /// In scripts, set VATRA_PASSPHRASE_FILE and VATRA_NEW_PASSPHRASE_FILE to files that contain the current and new
    /// passphrases.
    Passphrase {
        /// Key directory of the member.
        #[arg(long, value_name = "DIR")]
        member: PathBuf,
        /// Remove the passphrase and store the key unencrypted.
        #[arg(long)]
        remove: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct NewArgs {
    /// Member code: 2 to 8 characters from A-Z and 0-9, starting with a letter.
    #[arg(long, value_name = "CODE")]
    code: MemberCode,
    /// Member name.
    #[arg(long, value_name = "TEXT")]
    name: String,
    /// Initial address of one of the member's nodes, such as node.example.org:4100, wss://node.example.org or a multiaddr.
    /// Can be repeated, best first. Nodes announce later address changes automatically.
    #[arg(long = "address", value_name = "ADDR")]
    addresses: Vec<DialAddress>,
    /// Output directory for root.key, sealing.key and member.toml. Existing files are never overwritten.
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
}

#[derive(Debug, Args)]
pub(crate) struct ExportArgs {
    /// Key directory of the member.
    #[arg(long, value_name = "DIR")]
    member: PathBuf,
    /// File to write. An existing file is never overwritten.
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
}

/// Runs a `vatra member` subcommand.
pub(crate) fn run(
    command: &MemberCommand,
    target: &Target,
    out: &mut Printer,
) -> anyhow::Result<Exit> {
    match command {
        MemberCommand::New(args) => new(args, out),
        MemberCommand::Rekey(args) => sealing_keys::rekey(args, target, out),
        MemberCommand::Sign(args) => signing::sign(args, out),
        MemberCommand::BackupRecipient(args) => {
            let recipient = RootRecipient::of(&MemberKeys::load(&args.member)?.root);
            export(&args.out, &format!("{recipient}\n"), 0o644, out)
        }
        MemberCommand::BackupIdentity(args) => {
            let identity = identity_file(&MemberKeys::load(&args.member)?.root);
            export(&args.out, &identity, 0o600, out)
        }
        MemberCommand::Passphrase { member, remove } => {
            let keys = MemberKeys::load(member)?;
            let new_passphrase = if *remove {
                None
            } else {
                Some(passphrase::read_new()?)
            };
            keys.set_passphrase(new_passphrase.as_deref())?;

            match (out.is_json(), remove) {
                (true, _) => out.json(&json!({"passphrase": !remove}))?,
                (false, true) => out.line("removed the passphrase from the root key")?,
                (false, false) => out.line(
                    "encrypted the root key with the new passphrase; existing copies of the key are not affected",
                )?,
            }
            Ok(Exit::Success)
        }
    }
}

/// Writes `text` to the new `file` with the permissions `mode`, and reports that.
fn export(file: &Path, text: &str, mode: u32, out: &mut Printer) -> anyhow::Result<Exit> {
    as_owner(file, || write_new(file, text.as_bytes(), mode))?;
    out.json_or_line(&json!({"file": file}), &format!("wrote {}", file.display()))?;
    Ok(Exit::Success)
}

fn new(args: &NewArgs, out: &mut Printer) -> anyhow::Result<Exit> {
    let keys = MemberKeys::create(
        &args.out,
        args.code,
        &args.name,
        &args.addresses,
        Purpose::Real,
    )?;
    for warning in keys.passphrase_warning().iter() {
        print::warning(warning);
    }

    let public = &keys.public;
    let dir = args.out.display();
    if out.is_json() {
        out.json(&json!({
            "code": public.code, "root": public.root, "sealing": hex::encode(public.sealing.id()), "fingerprint": public.fingerprint(),
        }))?;
        return Ok(Exit::Success);
    }

    out.line(&format!(
        "{dir}/root.key     secret: signs node certificates and charters; keep it offline"
    ))?;
    out.line(&format!(
        "{dir}/sealing.key  secret: decrypts records sealed to the member"
    ))?;
    out.line(&format!(
        "{dir}/member.toml  public: send it to the charter maintainer"
    ))?;
    out.line(&format!("fingerprint    {}", public.fingerprint()))?;
    Ok(Exit::Success)
}
