//! `vatra node reload`, and the automatic reload after other commands edit a node's files.

use serde_json::Value;
use ureq::http::Method;

use super::api::ApiError;
use super::exit::Exit;
use super::print::{self, Printer};
use super::target::Target;

const ROUTE: &str = "/api/v1/reload";

/// Asks the node to reload its configuration and prints the result.
pub(super) fn run(target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let response = target.connect()?.send(Method::POST, ROUTE, None, &[])?.body;
    let exit = if list(&response, "needs_restart").is_empty() { Exit::Success } else { Exit::Partial };
    if out.is_json() {
        out.json(&response)?;
        return Ok(exit);
    }
    match list(&response, "changed") {
        changed if changed.is_empty() => out.line("no changes to apply")?,
        changed => out.line(&format!("applied: {}", print::sanitize(&changed.join(", "))))?,
    }
    print_warnings(&response);
    Ok(exit)
}

/// Asks the node to reload after a command has edited its files.
///
/// An unreachable node is not an error, because it reads the files when it starts. Returns `Exit::Partial` if the node
/// is running but the reload failed.
pub(super) fn apply(target: &Target) -> anyhow::Result<Exit> {
    // Send the request even without a token, to find out whether the node is running.
    let (api, token_error) = match target.connect() {
        Ok(api) => (api, None),
        Err(error) => (target.connect_without_token()?, Some(error)),
    };
    match api.send(Method::POST, ROUTE, None, &[]) {
        Ok(response) => {
            print_warnings(&response.body);
            Ok(Exit::Success)
        }
        Err(ApiError::Unreachable { .. }) => {
            print::note("the node is not reachable; the change takes effect when it next starts");
            Ok(Exit::Success)
        }
        Err(error) => {
            let cause = token_error.unwrap_or_else(|| error.into());
            print::warning(&format!("saved the change, but the running node did not reload it: {cause:#}"));
            print::hint(
                "send SIGHUP to the node (`systemctl reload`), or run `vatra node reload` with an admin token \
                     in VATRA_TOKEN",
            );
            Ok(Exit::Partial)
        }
    }
}

fn print_warnings(response: &Value) {
    for key in list(response, "needs_restart") {
        print::warning(&format!("{key} requires a restart"));
    }
    for warning in list(response, "warnings") {
        print::warning(warning);
    }
}

fn list<'a>(response: &'a Value, field: &str) -> Vec<&'a str> {
    let items = response.get(field).and_then(Value::as_array).map_or(&[][..], Vec::as_slice);
    items.iter().filter_map(Value::as_str).collect()
}
