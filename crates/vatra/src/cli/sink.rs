//! `vatra sink`: manages sinks, which are subscriptions that the site pushes to an external system.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, Subcommand};
use vatra_api_types::routes::TestSink;
use vatra_api_types::{PagingPolicy, SinkConfig, SinkKind, SinkPreset, SubscriptionName, TestPage};
use vatra_schema::enums::Tlp;

use super::api::Api;
use super::exit::Exit;
use super::fields::enum_parser;
use super::input::read_text;
use super::print::Printer;
use super::subscription::{self, ManageCommand, NewSubscription};
use crate::cli::exit::usage;

/// Maximum size in bytes of a secret or certificate file.
const FILE_BYTES_MAX: u64 = 64 * 1024;

#[derive(Debug, Subcommand)]
pub(crate) enum SinkCommand {
    /// Add a sink. The site stores its settings in encrypted form, and one of the site's nodes delivers the events.
    Add(Box<AddArgs>),
    /// Send a test page to the people on shift, from the node that delivers the sink. An incident in PagerDuty is resolved
    /// after a minute.
    Test {
        /// Name of the sink.
        name: String,
    },
    #[command(flatten)]
    Manage(ManageCommand),
}

#[derive(Debug, Args)]
pub(crate) struct AddArgs {
    /// Delivery protocol.
    #[arg(value_parser = kind_parser())]
    kind: SinkKind,
    #[command(flatten)]
    new: NewSubscription,
    /// URL of the receiver. Schemes: https or http (webhook); tls or tcp (syslog); tls or nats (NATS); smtps, starttls or
    /// smtp (email).
    #[arg(long)]
    url: String,
    /// Most restrictive TLP label that the sink receives.
    #[arg(
        long,
        default_value = "green",
        default_value_if("audit", "true", "red")
    )]
    #[arg(value_parser = enum_parser(Tlp::ALL, Tlp::as_str))]
    tlp: Tlp,
    /// Send the full contents of sealed and large records, instead of only a reference.
    #[arg(long)]
    whole: bool,
    /// File with a secret: a whsec_ or whsk_ key that signs a webhook (repeat during key rotation), or user:password
    /// for NATS and email.
    #[arg(long, value_name = "FILE")]
    secret_file: Vec<PathBuf>,
    /// PEM file of the receiver's CA or self-signed certificate, to trust instead of the system trust store.
    #[arg(long, value_name = "FILE")]
    receiver_ca: Option<PathBuf>,
    /// Accept only the certificate with this SHA-256 fingerprint, whatever its issuer, names and dates.
    #[arg(long, value_name = "SHA256")]
    pin: Option<String>,
    /// PEM file with a client certificate and private key to present to the receiver.
    #[arg(long, value_name = "FILE")]
    client_cert: Option<PathBuf>,
    /// Webhook: allow loopback and private network addresses.
    #[arg(long)]
    allow_private: bool,
    /// Webhook: send CloudEvents in binary content mode.
    #[arg(long)]
    binary: bool,
    /// Webhook: file with additional HTTP headers, one `Name: value` per line. They are stored as secrets.
    #[arg(long, value_name = "FILE")]
    header_file: Option<PathBuf>,
    /// Webhook: URL of an HTTP proxy, or `none` (default: HTTPS_PROXY and NO_PROXY of the node).
    #[arg(long, value_name = "URL")]
    proxy: Option<String>,
    /// Webhook: file with a MiniJinja template for the JSON body.
    #[arg(long, value_name = "FILE")]
    template_file: Option<PathBuf>,
    /// Webhook: built-in body template. With --template-file, `slack` only leaves out minor edits and the items of feeds.
    #[arg(long, value_parser = preset_parser())]
    preset: Option<SinkPreset>,
    /// NATS: subject prefix (default: vatra).
    #[arg(long, value_name = "PREFIX")]
    subject: Option<String>,
    /// Email: sender address.
    #[arg(long, value_name = "ADDRESS")]
    from: Option<String>,
    /// Email: recipient address. Can be repeated.
    #[arg(long, value_name = "ADDRESS")]
    to: Vec<String>,
    /// Forward the audit log of every node of the site instead of records. Implies --tlp red.
    #[arg(long)]
    audit: bool,
    /// Send attention items instead of records, and escalate urgent ones (default for ntfy and pagerduty: urgent).
    #[arg(long, value_name = "ITEMS", value_parser = ["urgent", "all"], default_value_ifs([("preset", "ntfy", "urgent"), ("preset", "pagerduty", "urgent")]))]
    attention: Option<String>,
    /// Attention: time after which the backup is paged, and then both people again (default: 5m).
    #[arg(long = "escalate-after", value_name = "DURATION", value_parser = humantime::parse_duration)]
    escalate_seconds: Option<Duration>,
    /// Attention: file with one `NAME = ADDRESS` per line. NAME is a contact's name, e-mail address or ID, `primary` or `backup`.
    #[arg(long = "recipients-file", value_name = "FILE")]
    recipients: Option<PathBuf>,
    /// Attention: address of the console, to which pages link (default: that of single sign-on, or of the node's API).
    #[arg(long, value_name = "URL")]
    console_url: Option<String>,
}

fn kind_parser() -> impl TypedValueParser<Value = SinkKind> {
    let names = [
        SinkKind::Webhook,
        SinkKind::Syslog,
        SinkKind::Nats,
        SinkKind::Email,
    ]
    .map(SinkKind::as_str);
    PossibleValuesParser::new(names).try_map(|name| serde_json::from_value::<SinkKind>(name.into()))
}

fn preset_parser() -> impl TypedValueParser<Value = SinkPreset> {
    PossibleValuesParser::new(["slack", "splunk-hec", "ntfy", "pagerduty"])
        .try_map(|name| serde_json::from_value::<SinkPreset>(name.into()))
}

pub(crate) fn run(command: SinkCommand, api: &Api, out: &mut Printer) -> anyhow::Result<Exit> {
    let args = match command {
        SinkCommand::Add(args) => *args,
        SinkCommand::Test { name } => return test(name, api, out),
        SinkCommand::Manage(command) => return subscription::manage(command, api, out),
    };

    let read = |path: &PathBuf| -> anyhow::Result<String> {
        Ok(read_text(path, FILE_BYTES_MAX)?.trim().to_owned())
    };
    let headers = args
        .header_file
        .as_ref()
        .map(read)
        .transpose()?
        .unwrap_or_default();
    let recipients = match &args.recipients {
        Some(path) => parse_recipients(&read_text(path, FILE_BYTES_MAX)?)?,
        None => Vec::new(),
    };
    let attention = match args.attention {
        Some(items) => Some(PagingPolicy {
            all: items == "all",
            escalate_seconds: args.escalate_seconds.map_or(300, |time| {
                u32::try_from(time.as_secs()).unwrap_or(u32::MAX)
            }),
            recipients: recipients
                .iter()
                .map(|it| (it.name.clone(), it.address.clone()))
                .collect(),
            contacts: BTreeMap::new(),
            console_url: args.console_url,
        }),
        None if args.recipients.is_some()
            || args.escalate_seconds.is_some()
            || args.console_url.is_some() =>
        {
            return Err(usage(
                "--escalate-after, --recipients-file and --console-url require --attention",
            ));
        }
        None => None,
    };

    let sink = SinkConfig {
        kind: args.kind,
        url: args.url,
        tlp: args.tlp,
        secrets: args
            .secret_file
            .iter()
            .map(read)
            .collect::<anyhow::Result<_>>()?,
        allow_private: args.allow_private,
        whole: args.whole,
        binary: args.binary,
        ca: args.receiver_ca.as_ref().map(read).transpose()?,
        certificate: args.client_cert.as_ref().map(read).transpose()?,
        subject: args.subject,
        from: args.from,
        to: args.to,
        audit: args.audit,
        pin: args.pin,
        headers: headers
            .lines()
            .filter(|line| !line.trim().is_empty())
            .map(str::to_owned)
            .collect(),
        proxy: args.proxy,
        template: args.template_file.as_ref().map(read).transpose()?,
        preset: args.preset,
        attention,
    };
    subscription::add(args.new, None, Some(sink), api, out).map_err(|error| {
        // The node quotes the recipient that it refuses, but does not know the file.
        let message = format!("{error:#}");
        match recipients
            .iter()
            .find(|it| message.contains(&format!("\"{}\"", it.name)))
        {
            Some(refused) => error.context(format!("--recipients-file: line {}", refused.line)),
            None => error,
        }
    })
}

/// One line of a recipients file.
struct Recipient {
    line: usize,
    name: String,
    address: String,
}

fn parse_recipients(text: &str) -> anyhow::Result<Vec<Recipient>> {
    let mut recipients = Vec::<Recipient>::new();
    for (line, text) in (1..).zip(text.lines().map(str::trim)) {
        if text.is_empty() || text.starts_with('#') {
            continue;
        }

        let (name, address) = text.split_once('=').unwrap_or_default();
        let name = name.trim().to_owned();
        let address = address.trim().to_owned();
        if name.is_empty() || address.is_empty() {
            return Err(usage(format!(
                "--recipients-file: line {line} is invalid; write NAME = ADDRESS"
            )));
        }
        if let Some(first) = recipients.iter().find(|it| it.name == name) {
            let first = first.line;
            return Err(usage(format!(
                "--recipients-file: line {line} repeats the name of line {first}; remove one"
            )));
        }

        recipients.push(Recipient {
            line,
            name,
            address,
        });
    }

    Ok(recipients)
}

fn test(name: String, api: &Api, out: &mut Printer) -> anyhow::Result<Exit> {
    let pages = api
        .call(TestSink {
            name: SubscriptionName(name),
        })?
        .items;
    if out.is_json() {
        out.json(&pages)?;
    } else {
        let row = |page: &TestPage| {
            let address = if page.default_address {
                "default"
            } else {
                "own"
            };
            [
                page.duty.as_str(),
                page.person.as_deref().unwrap_or("-"),
                address,
                page.error.as_deref().unwrap_or("accepted"),
            ]
            .map(str::to_owned)
            .to_vec()
        };
        out.table(
            &["duty", "person", "address", "result"],
            pages.iter().map(row).collect(),
        )?;
    }

    let has_failed = pages.iter().any(|page| page.error.is_some());
    Ok(if has_failed {
        Exit::Failure
    } else {
        Exit::Success
    })
}
