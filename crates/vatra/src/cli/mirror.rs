//! `vatra mirror`: runs the mirror of the Rust client for a program in any language, which reads its changes as lines.
//!
//! Each start prints the whole copy, so the reader needs no cursor, and loses nothing if either of them crashes.

use std::collections::HashMap;
use std::io;
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use clap::Args;
use serde::Serialize;
use tokio::io::Interest;
use tokio::net::unix::pipe;
use tracing::Level;
use tracing_subscriber::filter::dynamic_filter_fn;
use tracing_subscriber::prelude::*;
use vatra_api_types::Filters;
use vatra_client::blocking::wait;
use vatra_client::{Error, Mirror, MirrorChange, MirrorRecord, OnCallSnapshot};
use vatra_protocol::{RecordId, WallMs};
use vatra_schema::view::{AlertView, ContactView};

use super::exit::Exit;
use super::input;
use super::print::Printer;
use super::target::Target;

/// Minimum interval between repetitions of a warning. The client retries several times a second.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Args)]
pub(crate) struct MirrorArgs {
    /// File in which to keep the copy, in plain text. If it is deleted, the next start reads all records again.
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Follow this named subscription, so that urgent alerts overtake a backlog and the site reports when the mirror is
    /// late. Nothing else may use it.
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Keep only matching records, such as status=active. If repeated, all filters must match. With record=contact, keep
    /// contacts and who is on call instead of alerts.
    #[arg(long = "filter", value_name = "NAME=VALUE", value_parser = input::filter)]
    filters: Vec<(String, String)>,
    /// Exit after the `synced` line.
    #[arg(long)]
    once: bool,
}

#[derive(Serialize)]
#[serde(tag = "op", rename_all = "kebab-case")]
enum Line<'a, R> {
    Put { id: RecordId, data: Data<'a, R> },
    Delete { id: RecordId },
    OnCall(&'a OnCallSnapshot),
    Synced,
}

/// A record as the data of an event has it.
#[derive(Serialize)]
struct Data<'a, R> {
    record: &'static str,
    #[serde(flatten)]
    view: &'a R,
}

/// A record that has a line.
trait Printable: MirrorRecord {
    fn id(&self) -> RecordId;

    fn put_line(&self) -> Line<'_, Self> {
        let data = Data {
            record: Self::KIND,
            view: self,
        };
        Line::Put {
            id: self.id(),
            data,
        }
    }
}

impl Printable for AlertView {
    fn id(&self) -> RecordId {
        self.id
    }
}

impl Printable for ContactView {
    fn id(&self) -> RecordId {
        self.id
    }
}

/// Follows the site until the reader has gone, a permanent error occurs, or the process is terminated.
pub(crate) fn run(args: &MirrorArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let client = target.connect_to_site()?;
    print_client_warnings();

    let filters = Filters(args.filters.clone());
    let is_contact = |(name, value): &(String, String)| name == "record" && value == "contact";
    let result = if args.filters.iter().any(is_contact) {
        serve(client.contact_mirror(&args.file, filters), args, out)
    } else {
        serve(client.mirror(&args.file, filters), args, out)
    };

    // The message of this error includes its cause, which would be printed twice.
    result.map_err(|error| match error.downcast_ref() {
        Some(Error::File { .. }) => anyhow::anyhow!("{error}"),
        _ => error,
    })
}

fn serve<R: Printable>(
    opened: Result<Mirror<R>, Error>,
    args: &MirrorArgs,
    out: &mut Printer,
) -> anyhow::Result<Exit> {
    let mut mirror = opened?;
    if let Some(name) = &args.name {
        mirror = mirror.named(name);
    }

    // An idle mirror would outlive its reader. The site would take it for the service, and it would block a restart.
    wait(async {
        tokio::select! {
            result = print_lines(&mut mirror, args.once, out) => result?,
            () = reader_has_gone() => {}
        }
        Ok(Exit::Success)
    })
}

async fn print_lines<R: Printable>(
    mirror: &mut Mirror<R>,
    ends_when_synced: bool,
    out: &mut Printer,
) -> anyhow::Result<()> {
    // The saved copy comes first, so that the reader has it even if no node can be reached.
    for record in mirror.records().values() {
        out.json_line(&record.put_line())?;
    }
    let mut printed_on_call = None;
    print_on_call(mirror, &mut printed_on_call, out)?;

    let mut is_synced = false;
    while !(is_synced && ends_when_synced) {
        let mut written = Ok(());
        let print = |change: MirrorChange<'_, R>| {
            if written.is_ok() {
                written = out.json_line(&match change {
                    MirrorChange::Updated(record) => record.put_line(),
                    MirrorChange::Removed(id) => Line::Delete { id },
                });
            }
        };
        let has_caught_up = mirror.next_checkpoint(print).await?;
        written?;

        print_on_call(mirror, &mut printed_on_call, out)?;
        if has_caught_up && !is_synced {
            out.json_line(&Line::<R>::Synced)?;
            is_synced = true;
        }
    }
    Ok(())
}

/// Prints who is on call, unless that is the list whose time and length are in `printed`.
fn print_on_call<R: Printable>(
    mirror: &Mirror<R>,
    printed: &mut Option<(WallMs, usize)>,
    out: &mut Printer,
) -> io::Result<()> {
    // Between two requests, the list changes only by losing the entries that name a removed contact.
    let current = mirror.on_call().map(|it| (it.at, it.items.len()));
    let previous = std::mem::replace(printed, current);

    match (mirror.on_call(), previous) {
        _ if current == previous => Ok(()),
        (Some(snapshot), _) => out.json_line(&Line::<R>::OnCall(snapshot)),
        // The token may no longer read the list.
        (None, Some((at, _))) => {
            let items = Vec::new();
            out.json_line(&Line::<R>::OnCall(&OnCallSnapshot { at, items }))
        }
        (None, None) => Ok(()),
    }
}

/// Waits until the other end of standard output is closed. Never completes if that is a file.
async fn reader_has_gone() {
    let watch = async {
        // Unlike the other constructors, this one leaves the descriptor blocking, and accepts a socket.
        let descriptor = io::stdout().as_fd().try_clone_to_owned()?;
        let output = pipe::Sender::from_owned_fd_unchecked(descriptor)?;

        // A sender is never readable, so only a hang-up or an error ends the wait.
        output.ready(Interest::READABLE | Interest::ERROR).await
    };
    if watch.await.is_err() {
        std::future::pending().await
    }
}

/// Prints the warnings of the client, such as those about an unreachable node, to standard error.
fn print_client_warnings() {
    let printed_at = Mutex::new(HashMap::new());
    let filter = dynamic_filter_fn(move |metadata, _| {
        if *metadata.level() > Level::WARN || !metadata.target().starts_with("vatra_client") {
            return false;
        }

        let mut printed_at = printed_at.lock().unwrap_or_else(PoisonError::into_inner);
        let last: Option<&Instant> = printed_at.get(&metadata.callsite());
        let is_due = last.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL);
        if is_due {
            printed_at.insert(metadata.callsite(), Instant::now());
        }
        is_due
    });

    let layer = tracing_subscriber::fmt::layer()
        .with_writer(io::stderr)
        .with_ansi(false)
        .with_target(false);
    tracing_subscriber::registry()
        .with(layer.with_filter(filter))
        .init();
}
