//! `vatra console`: prints and opens the console URL with a single-use login code.

use std::process::{Command, Stdio};

use clap::Args;
use serde::Serialize;
use vatra_api_types::routes::OfferLogin;

use super::api::Api;
use super::exit::Exit;
use super::print::{self, Printer};
use super::target::Target;

#[derive(Debug, Args)]
pub(crate) struct ConsoleArgs {
    /// Print the URL without opening a browser. Use this on shared hosts, where other users could read the URL from the
    /// process list and sign in first.
    #[arg(long)]
    no_open: bool,
}

/// A console URL that signs in one browser.
#[derive(Debug, Serialize)]
pub(super) struct SignInLink {
    pub(super) address: String,
    valid_for_seconds: u64,
}

impl SignInLink {
    /// Requests a link that has the rights of the token of `api`.
    pub(super) fn request(api: &Api) -> Result<SignInLink, vatra_client::Error> {
        let offer = api.call(OfferLogin {})?;
        Ok(SignInLink {
            address: format!("{}/#login={}", api.url(), offer.code),
            valid_for_seconds: offer.valid_for_seconds,
        })
    }
}

pub(crate) fn run(args: &ConsoleArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let link = SignInLink::request(&target.connect()?)?;
    if out.is_json() {
        out.json(&link)?;
        return Ok(Exit::Success);
    }

    out.line(&link.address)?;
    print::hint("this URL signs in one browser and expires in one minute");

    // A browser started as the node's user would give that user access to root's terminal and environment.
    if !args.no_open
        && print::stderr_is_terminal()
        && vatra_config::privileges::node_user().is_none()
    {
        // Ignore failure: on a host without a desktop, the user copies the printed URL.
        let _ = Command::new("xdg-open")
            .arg(&link.address)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn();
    }

    Ok(Exit::Success)
}
