//! `vatra console`: the address of a node's console, with a code that signs the browser in once.

use std::process::{Command, Stdio};

use clap::Args;
use serde_json::json;
use ureq::http::Method;

use super::exit::Exit;
use super::print::{self, Printer};
use super::status::text;
use super::target::Target;

#[derive(Debug, Args)]
pub(crate) struct ConsoleArgs {
    /// Only print the address. For machines with other users: they see the arguments of a browser that is opened, and
    /// could sign in before it.
    #[arg(long)]
    no_open: bool,
}

pub(crate) fn run(args: &ConsoleArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let api = target.connect()?;
    let offer = api.send(Method::POST, "/api/v1/login-codes", None, &[])?.body;
    let address = format!("{}/#login={}", api.base().trim_end_matches('/'), text(&offer, "code"));
    if out.is_json() {
        out.json(&json!({"address": address, "valid_for_seconds": offer["valid_for_seconds"]}))?;
        return Ok(Exit::Success);
    }
    out.line(&address)?;
    print::hint("this URL signs in one browser and expires in one minute");
    if !args.no_open && print::stderr_is_terminal() {
        // Where there is no desktop the address is there to be copied.
        let _ = Command::new("xdg-open")
            .arg(&address)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn();
    }
    Ok(Exit::Success)
}
