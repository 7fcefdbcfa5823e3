//! `vatra member`: a member's own keys.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use serde_json::json;
use vatra_model::MemberCode;
use vatra_node::config::keys::Purpose;
use vatra_transport::DialAddress;

use super::exit::Exit;
use super::print::Printer;
use super::sealing_keys::{self, RekeyArgs};
use super::target::Target;
use crate::founding::{MemberKeys, passphrase};

#[derive(Debug, Subcommand)]
pub(crate) enum MemberCommand {
    /// Make a member's root and sealing keys, and the public file to hand over.
    New(NewArgs),
    /// Replace the member's sealing key at once, by its own root key.
    Rekey(RekeyArgs),
    /// Put the root key under a passphrase, or change it.
    ///
    /// Scripts name files in VATRA_PASSPHRASE_FILE and VATRA_NEW_PASSPHRASE_FILE.
    Passphrase {
        /// Directory of the member's keys.
        #[arg(long, value_name = "DIR")]
        member: PathBuf,
        /// Take the passphrase off.
        #[arg(long)]
        remove: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct NewArgs {
    /// Code of the member: 2 to 8 of A-Z and 0-9, a letter first.
    #[arg(long, value_name = "CODE")]
    code: MemberCode,
    /// Name of the member.
    #[arg(long, value_name = "TEXT")]
    name: String,
    /// Where a node of the member listens, as node.example.org:4100 or 192.0.2.7:4100; repeat it for several. The others
    /// look for it there first; nodes that move later tell so themselves.
    #[arg(long = "address", value_name = "HOST:PORT")]
    addresses: Vec<DialAddress>,
    /// Directory for root.key, sealing.key and member.toml; existing files are never overwritten.
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
}

/// Runs a member command.
pub(crate) fn run(command: &MemberCommand, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    match command {
        MemberCommand::New(args) => new(args, out),
        MemberCommand::Rekey(args) => sealing_keys::rekey(args, target, out),
        MemberCommand::Passphrase { member, remove } => {
            let keys = MemberKeys::load(member)?;
            keys.set_passphrase((!remove).then(passphrase::read_new).transpose()?.as_deref())?;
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

fn new(args: &NewArgs, out: &mut Printer) -> anyhow::Result<Exit> {
    let keys = MemberKeys::create(&args.out, args.code, &args.name, &args.addresses, Purpose::Real)?;
    let public = &keys.public;
    let dir = args.out.display();
    if out.is_json() {
        out.json(&json!({
            "code": public.code, "root": public.root, "sealing": public.sealing, "fingerprint": public.fingerprint(),
        }))?;
        return Ok(Exit::Success);
    }
    out.line(&format!("{dir}/root.key     secret: signs node certificates and charters; keep it offline"))?;
    out.line(&format!("{dir}/sealing.key  secret: decrypts records sealed to the member"))?;
    out.line(&format!("{dir}/member.toml  public: send it to the charter maintainer"))?;
    out.line(&format!("fingerprint    {}", public.fingerprint()))?;
    Ok(Exit::Success)
}
