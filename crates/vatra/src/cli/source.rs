//! `vatra source`: manages the servers and feeds that the site polls for alerts.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, Subcommand};
use vatra_api_types::routes::{ListSources, PutSource, RemoveSource, RunSource};
use vatra_api_types::{
    DocumentFormat, SourceConfig, SourceKind, SourceName, SourceRequest, SourceStatus,
};
use vatra_protocol::WallMs;
use vatra_schema::enums::Tlp;

use super::api::Api;
use super::audience::To;
use super::exit::Exit;
use super::fields::enum_parser;
use super::file_options::FileArgs;
use super::import_policy::ImportPolicy;
use super::input;
use super::print::{self, Printer};
use super::status::or_dash;

/// Maximum size in bytes of a secret or certificate file.
const FILE_BYTES_MAX: u64 = 64 * 1024;
/// Interval at which `run` asks for the result of the poll.
const WAIT_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, Subcommand)]
pub(crate) enum SourceCommand {
    /// Add a source. The site stores its settings in encrypted form, and one of the site's nodes polls it.
    Add(Box<AddArgs>),
    /// List sources with their state, errors and rejected items.
    List,
    /// Poll a source now, wait for the poll to end, and show its result.
    Run {
        /// Name of the source.
        name: String,
        /// Resume the source if it is paused after a restore or revocation (requires an admin token).
        #[arg(long)]
        approve: bool,
    },
    /// Remove a source and its cursor. Its alerts are kept.
    Remove {
        /// Name of the source.
        name: String,
    },
}

#[derive(Debug, Args)]
pub(crate) struct AddArgs {
    /// Protocol of the source.
    #[arg(value_parser = kind_parser())]
    kind: SourceKind,
    /// Name, unique among the site's sources.
    name: String,
    /// URL of the MISP server, the feed, the TAXII collection, the CSAF provider or the document.
    #[arg(long)]
    url: String,
    /// Format of a document (default: detected once, when the source is added).
    #[arg(long, value_parser = format_parser())]
    format: Option<DocumentFormat>,
    #[command(flatten)]
    reading: FileArgs,
    /// File with the credentials: a MISP API key, user:password or a bearer token.
    #[arg(long = "secret-file", value_name = "FILE")]
    secret: Option<PathBuf>,
    /// PEM file of the CA to trust for the source, instead of the system trust store.
    #[arg(long, value_name = "FILE")]
    source_ca: Option<PathBuf>,
    /// PEM file with a client certificate and private key to present to the source.
    #[arg(long = "client-cert", value_name = "FILE")]
    certificate: Option<PathBuf>,
    /// HTTP proxy, or `none` (default: the node's HTTPS_PROXY, HTTP_PROXY and NO_PROXY).
    #[arg(long, value_name = "URL")]
    proxy: Option<String>,
    /// Time between polls (default: 1m for cap, 5m for misp and taxii, 1h for the others).
    #[arg(long = "every", value_name = "DURATION", value_parser = humantime::parse_duration)]
    interval_seconds: Option<Duration>,
    /// Ignore items from before a duration ago (30d) or a time (2026-12-17T22:00).
    #[arg(long, value_name = "TIME", value_parser = input::past)]
    since: Option<WallMs>,
    /// Most restrictive TLP label to import (default: green, or amber+strict with --to).
    #[arg(long, value_parser = enum_parser(Tlp::ALL, Tlp::as_str))]
    tlp: Option<Tlp>,
    #[command(flatten)]
    to: To,
    #[command(flatten)]
    policy: ImportPolicy,
    /// Place the items in the inbox for review instead of publishing them.
    #[arg(long)]
    review: bool,
    /// The source drops items that are still valid, so their absence withdraws nothing (implied for cap).
    #[arg(long)]
    rolling: bool,
    /// Replace the source with this name, and read it again from its start.
    #[arg(long)]
    replace: bool,
}

fn kind_parser() -> impl TypedValueParser<Value = SourceKind> {
    let names = SourceKind::ALL.iter().map(|kind| kind.as_str());
    PossibleValuesParser::new(names)
        .try_map(|name| serde_json::from_value::<SourceKind>(name.into()))
}

fn format_parser() -> impl TypedValueParser<Value = DocumentFormat> {
    let names = DocumentFormat::ALL.iter().map(|format| format.as_str());
    PossibleValuesParser::new(names)
        .try_map(|name| serde_json::from_value::<DocumentFormat>(name.into()))
}

pub(crate) fn run(command: SourceCommand, api: &Api, out: &mut Printer) -> anyhow::Result<Exit> {
    match command {
        SourceCommand::Add(args) => add(*args, api, out)?,
        SourceCommand::List => match &api.call(ListSources {})?.items[..] {
            items if out.is_json() => out.json(&items)?,
            [] => out.line("no sources")?,
            items => table(items, out)?,
        },
        SourceCommand::Run { name, approve } => return poll(name, approve, api, out),
        SourceCommand::Remove { name } => {
            let removed = api.call(RemoveSource {
                name: SourceName(name),
            })?;
            out.json_or_line(&removed, &format!("{} is removed", removed.name))?;
        }
    }

    Ok(Exit::Success)
}

fn add(args: AddArgs, api: &Api, out: &mut Printer) -> anyhow::Result<()> {
    let added = api.call(request(args)?)?;
    let name = &added.name;
    out.json_or_line(
        &added,
        &format!("{name} is added; `vatra source list` shows its progress"),
    )?;

    Ok(())
}

fn request(args: AddArgs) -> anyhow::Result<PutSource> {
    let read = |path: PathBuf| -> anyhow::Result<String> {
        Ok(input::read_text(&path, FILE_BYTES_MAX)?.trim().to_owned())
    };
    let file = args.reading.options();
    let source = SourceConfig {
        kind: args.kind,
        format: args.format,
        encoding: file.encoding.map(|encoding| encoding.name().to_owned()),
        sheet: file.sheet,
        columns: file.columns.into_iter().collect(),
        url: args.url,
        secret: args.secret.map(read).transpose()?,
        ca: args.source_ca.map(read).transpose()?,
        certificate: args.certificate.map(read).transpose()?,
        proxy: args.proxy,
        interval_seconds: args
            .interval_seconds
            .map(|every| u32::try_from(every.as_secs()).unwrap_or(u32::MAX)),
        since: args.since,
        tlp: args.tlp.unwrap_or(if args.to.audience.is_some() {
            Tlp::AmberStrict
        } else {
            Tlp::Green
        }),
        audience: args.to.audience,
        unlabelled_tlp: args.policy.unlabelled_tlp,
        relabel_tlp: args.policy.relabel_tlp,
        accepted_markings: args.policy.accepted_markings,
        include_unpublished: args.policy.include_unpublished,
        sectors: args.policy.sectors,
        class: args.policy.class,
        review: args.review,
        rolling: args.rolling,
        include_community: args.policy.include_community,
        take_over: args.policy.take_over,
    };

    Ok(PutSource {
        name: SourceName(args.name),
        body: SourceRequest {
            source,
            replace: args.replace,
        },
    })
}

fn poll(name: String, approve: bool, api: &Api, out: &mut Printer) -> anyhow::Result<Exit> {
    let mut source = api.call(RunSource {
        name: SourceName(name.clone()),
        approve,
    })?;
    while source.pending && source.paused.is_none() && !source.stalled {
        std::thread::sleep(WAIT_INTERVAL);
        let current = api
            .call(ListSources {})?
            .items
            .into_iter()
            .find(|item| item.name == name);
        source = current.with_context(|| format!("source {name} was removed during the poll"))?;
    }

    if out.is_json() || !source.pending {
        out.json_or_line(&source, &source.last_poll.to_string())?;
    }

    for text in failure(&source).iter() {
        print::error(text);
    }

    for text in problems(&source) {
        print::warning(&text);
    }
    print::counts("not mapped to any alert", &source.left_out);

    if source.last_poll.submitted > 0
        && let Some(node) = &source.polled_by
    {
        print::hint(&format!("the items for review are in the inbox of {node}"));
    }

    Ok(match failure(&source) {
        Some(_) => Exit::Failure,
        None if source.last_poll.rejected > 0 => Exit::Partial,
        None => Exit::Success,
    })
}

fn failure(source: &SourceStatus) -> Option<String> {
    let SourceStatus {
        name,
        paused,
        failing,
        ..
    } = source;
    let failing = failing
        .as_ref()
        .map(|it| format!("{name}: failing since {}: {}", it.since, it.reason));
    paused
        .as_ref()
        .map(|reason| format!("{name}: paused: {reason}"))
        .or(failing)
}

fn problems(source: &SourceStatus) -> impl Iterator<Item = String> {
    let readable = source
        .problems
        .iter()
        .filter(|problem| !problem.item.is_empty());
    readable.map(|problem| format!("{}: {}: {}", source.name, problem.item, problem.reason))
}

fn table(items: &[SourceStatus], out: &mut Printer) -> anyhow::Result<()> {
    let row = |item: &SourceStatus| {
        let state = if item.paused.is_some() {
            "paused"
        } else if item.failing.is_some() {
            "failing"
        } else if item.pending {
            "polling"
        } else {
            "ok"
        };

        let audience = match &item.audience {
            Some(members) => format!(" to {}", members.join(",")),
            None => String::new(),
        };

        let review = if item.review == Some(true) {
            ", review"
        } else {
            ""
        };
        let kind = match item.format {
            Some(format) => format!("{} ({})", item.kind.as_str(), format.as_str()),
            None => item.kind.as_str().to_owned(),
        };

        vec![
            item.name.clone(),
            format!("{kind} {}", item.origin),
            format!("{}{audience}{review}", item.tlp),
            state.to_owned(),
            or_dash(item.polled_by.as_ref()),
            or_dash(item.last_success),
            item.last_poll.to_string(),
        ]
    };

    out.table(
        &[
            "name",
            "source",
            "policy",
            "state",
            "node",
            "last success",
            "last poll",
        ],
        items.iter().map(row).collect(),
    )?;

    for item in items {
        for issue in failure(item).into_iter().chain(problems(item)) {
            out.line(&print::sanitize(&issue))?;
        }
    }

    Ok(())
}
