//! The node whose charter a command reads or changes.
//!
//! A running node receives signed statements through its API, and the command reports the charter with which it responds.
//! Only the charter file of a stopped node is written directly.

use std::path::Path;

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use vatra_api_types::CharterFile;
use vatra_api_types::routes::{ReadCharter, ReadStatus, UpdateCharter};
use vatra_config::{ConfigFile, charter_update};
use vatra_founding::signing_request::EncodedCharter;
use vatra_founding::{current_charter, install_charter};
use vatra_protocol::charter::Charter;
use vatra_protocol::{MemberCode, NodeKey};
use vatra_store::{OpenError, StoreLock};

use crate::cli::exit::Exit;
use crate::cli::print::{self, Printer};
use crate::cli::target::Target;

/// The selected node, running or stopped.
pub(in crate::cli) struct CharterHolder<'a> {
    pub(in crate::cli) key: NodeKey,
    pub(in crate::cli) member: MemberCode,
    state: State<'a>,
}

enum State<'a> {
    Running(&'a Target),
    Stopped {
        dir: &'a Path,
        /// Prevents the node from starting with the earlier charter while the file is replaced.
        _lock: Option<StoreLock>,
    },
}

/// What a node holds after it has been given a charter.
pub(in crate::cli) struct Installed {
    pub(in crate::cli) charter: Charter,
    pub(in crate::cli) is_changed: bool,
    /// The name of a running node, or the directory of a stopped one.
    place: String,
    is_running: bool,
    is_saved: bool,
    siblings_without_key: Vec<String>,
    siblings_unconfirmed: Vec<String>,
}

/// Returns the charter of the node that `--api` or `--dir` selects, for display or as the basis of a draft.
///
/// The file in `--dir` is only the fallback, because a running node may be unable to keep it up to date.
pub(super) fn selected_charter(target: &Target) -> anyhow::Result<Charter> {
    let fetched = fetch_charter(target);
    match (&target.api, &target.dir) {
        (None, Some(dir)) => fetched.or_else(|_| current_charter(dir)),
        _ => fetched,
    }
}

impl<'a> CharterHolder<'a> {
    /// Selects the node of `target`. It counts as stopped only if `--dir` alone selects it, and it shows no sign of life.
    pub(in crate::cli) fn select(target: &'a Target) -> anyhow::Result<CharterHolder<'a>> {
        let (None, Some(dir)) = (&target.api, &target.dir) else {
            return CharterHolder::running(target);
        };

        let file = ConfigFile::read(dir)?;
        let identity = file.identity()?;
        let certificate = identity.certificate.certificate();
        let lock = match StoreLock::acquire(&file.store(dir)?.path) {
            Err(OpenError::Locked { .. }) => return CharterHolder::running(target),
            lock => lock.ok().flatten(),
        };

        // The node may be running from a copy of this directory, or on a store that has been deleted.
        if dir.join(&identity.charter_file).exists()
            && let Ok(running) = CharterHolder::running(target)
            && running.key == certificate.key
        {
            return Ok(running);
        }

        Ok(CharterHolder {
            key: certificate.key,
            member: certificate.member,
            state: State::Stopped { dir, _lock: lock },
        })
    }

    /// Selects the node that responds at the API of `target`.
    pub(in crate::cli) fn running(target: &'a Target) -> anyhow::Result<CharterHolder<'a>> {
        let response = target.maintain(&target.connect()?, |api| api.call(ReadStatus {}))?;
        Ok(CharterHolder {
            key: response.status.node,
            member: response.status.member,
            state: State::Running(target),
        })
    }

    pub(in crate::cli) fn is_running(&self) -> bool {
        matches!(self.state, State::Running(_))
    }

    /// Returns the node's current charter.
    pub(in crate::cli) fn charter(&self) -> anyhow::Result<Charter> {
        match self.state {
            State::Running(target) => fetch_charter(target),
            State::Stopped { dir, .. } => current_charter(dir),
        }
    }

    /// Gives `charter` to the node. Fails unless the node then holds everything in it.
    pub(in crate::cli) fn install(&self, charter: &Charter) -> anyhow::Result<Installed> {
        let installed = match self.state {
            State::Running(target) => self.send(target, charter)?,
            State::Stopped { dir, .. } => Installed {
                is_changed: install_charter(dir, charter)?,
                charter: current_charter(dir)?,
                place: dir.display().to_string(),
                is_running: false,
                is_saved: true,
                siblings_without_key: Vec::new(),
                siblings_unconfirmed: Vec::new(),
            },
        };

        ensure!(
            charter_update::contains(&installed.charter, charter),
            "{} does not hold all the signed statements; see what it holds with `vatra charter show`",
            installed.place
        );
        Ok(installed)
    }

    fn send(&self, target: &Target, charter: &Charter) -> anyhow::Result<Installed> {
        let body = CharterFile(charter.encode().into());
        let update = target.maintain(&target.connect()?, |api| {
            api.call(UpdateCharter { body: body.clone() })
        })?;
        let held = decode_charter(update.signed)?;
        let name = print::sanitize(&update.name);

        // An honest node refuses its own revocation, but one that is being revoked may be in the hands of a thief.
        ensure!(
            !held.is_revoked(self.member, &update.node),
            "the response came from {name}, whose key is revoked; repeat the command on another node"
        );

        Ok(Installed {
            charter: held,
            is_changed: update.changed,
            place: name,
            is_running: true,
            is_saved: update.saved,
            siblings_without_key: update.siblings_without_key,
            siblings_unconfirmed: update.siblings_unconfirmed,
        })
    }
}

impl Installed {
    /// Returns the fields that a command adds to its JSON output.
    pub(in crate::cli) fn to_json(&self) -> Value {
        json!({
            "by": self.place, "running": self.is_running, "saved": self.is_saved,
            "epoch": self.charter.current().epoch, "revoked_keys": self.charter.revocations().len(),
            "siblings_without_key": self.siblings_without_key, "siblings_unconfirmed": self.siblings_unconfirmed,
        })
    }

    /// Prints what the node holds, and what remains to be done. Returns `Exit::Partial` if the charter is not durable.
    pub(in crate::cli) fn report(&self, out: &mut Printer) -> anyhow::Result<Exit> {
        let place = &self.place;
        let epoch = self.charter.current().epoch;
        let revoked = self.charter.revocations().len();
        let holds = if self.is_changed { "now" } else { "already" };
        let state = format!("{place} {holds} holds epoch {epoch} with {revoked} revoked keys");
        let line = if self.is_running {
            format!("{state}, and passes it to each other node when that is reachable")
        } else {
            format!("{state}; this takes effect only when a node starts from that directory")
        };

        if out.is_json() {
            print::note(&line);
        } else {
            out.line(&print::sanitize(&line))?;
        }

        for sibling in &self.siblings_without_key {
            print::warning(&format!(
                "{} lacks the new sealing key, and cannot show new sealed alerts until you run `vatra node key add` there",
                print::sanitize(sibling)
            ));
        }
        for sibling in &self.siblings_unconfirmed {
            print::warning(&format!(
                "{} did not respond and may lack the new sealing key; check it with `vatra node key list`",
                print::sanitize(sibling)
            ));
        }

        if !self.is_saved {
            print::warning(&format!(
                "{place} could not store the charter and may lose it in a restart; run `vatra doctor`, and check \
                 another node with `vatra charter show`"
            ));
            return Ok(Exit::Partial);
        }

        Ok(Exit::Success)
    }
}

fn fetch_charter(target: &Target) -> anyhow::Result<Charter> {
    let api = target.connect()?;
    let status = target.maintain(&api, |api| api.call(ReadCharter { signed: true }))?;
    decode_charter(status.signed.unwrap_or_default())
}

/// Decodes a charter from a response, and verifies its signatures.
fn decode_charter(base64: String) -> anyhow::Result<Charter> {
    let decoded = EncodedCharter::try_from(base64);
    Ok(decoded.context("response contains an invalid charter")?.0)
}
