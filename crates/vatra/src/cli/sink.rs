//! `vatra sink`: subscriptions that the site delivers.

use std::path::PathBuf;

use anyhow::Context;
use clap::{Args, Subcommand};
use serde_json::json;
use vatra_model::schema::enums::Tlp;

use super::api::Api;
use super::exit::Exit;
use super::fields::enum_parser;
use super::input::read_bounded;
use super::print::Printer;
use super::subscription::{self, ManageCommand, NewSubscription};

/// Bytes of a file with a secret or certificates.
const FILE_BYTES_MAX: u64 = 64 * 1024;

#[derive(Debug, Subcommand)]
pub(crate) enum SinkCommand {
    /// Add a sink. The site keeps its settings and secrets, and one of its nodes delivers.
    Add(Box<AddArgs>),
    #[command(flatten)]
    Manage(ManageCommand),
}

#[derive(Debug, Args)]
pub(crate) struct AddArgs {
    /// What it speaks.
    #[arg(value_parser = ["webhook", "syslog", "nats", "email"])]
    kind: String,
    #[command(flatten)]
    new: NewSubscription,
    /// The receiver. Scheme https or http for a webhook, tls for syslog, tls or nats for NATS, smtps, starttls or smtp for e-mail.
    #[arg(long)]
    url: String,
    /// The strictest label that it gets.
    #[arg(long, default_value = "green", value_parser = enum_parser(Tlp::ALL, Tlp::as_str))]
    tlp: Tlp,
    /// Send sealed and large records whole, instead of only naming them.
    #[arg(long)]
    whole: bool,
    /// A webhook's whsec_ or whsk_ key, repeated while keys are rotated; user:password for NATS and e-mail.
    #[arg(long, value_name = "FILE")]
    secret_file: Vec<PathBuf>,
    /// Trust this authority for the receiver instead of the system's (PEM).
    #[arg(long, value_name = "FILE")]
    receiver_ca: Option<PathBuf>,
    /// Show this certificate to the receiver (PEM, with its key).
    #[arg(long, value_name = "FILE")]
    client_cert: Option<PathBuf>,
    /// Webhook: allow loopback and private addresses.
    #[arg(long)]
    allow_private: bool,
    /// Webhook: send CloudEvents in binary mode.
    #[arg(long)]
    binary: bool,
    /// NATS: what subjects begin with instead of vatra.
    #[arg(long, value_name = "PREFIX")]
    subject: Option<String>,
    /// E-mail: the sender.
    #[arg(long, value_name = "ADDRESS")]
    from: Option<String>,
    /// E-mail: a recipient; may be repeated.
    #[arg(long, value_name = "ADDRESS")]
    to: Vec<String>,
}

pub(crate) fn run(command: SinkCommand, api: &Api, out: &mut Printer) -> anyhow::Result<Exit> {
    let args = match command {
        SinkCommand::Add(args) => args,
        SinkCommand::Manage(command) => return subscription::manage(command, api, out),
    };
    let read = |path: &PathBuf| -> anyhow::Result<String> {
        let text = String::from_utf8(read_bounded(path, FILE_BYTES_MAX)?)
            .with_context(|| format!("{} is not valid UTF-8", path.display()))?;
        Ok(text.trim().to_owned())
    };
    let secrets = args.secret_file.iter().map(read).collect::<anyhow::Result<Vec<_>>>()?;
    let [ca, certificate] = [&args.receiver_ca, &args.client_cert].map(|path| path.as_ref().map(read).transpose());
    let sink = json!({
        "kind": args.kind, "url": args.url, "tlp": args.tlp, "whole": args.whole, "secrets": secrets, "ca": ca?,
        "certificate": certificate?, "allow_private": args.allow_private, "binary": args.binary,
        "subject": args.subject, "from": args.from, "to": args.to,
    });
    subscription::add(&args.new, "sink", sink, api, out)
}
