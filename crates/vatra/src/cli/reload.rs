//! `vatra node reload`, and the automatic reload after other commands edit a node's files.

use vatra_api_types::ReloadResult;
use vatra_api_types::routes::Reload;
use vatra_client::Error;

use super::exit::Exit;
use super::print::{self, Printer};
use super::target::Target;

/// Asks the node to reload its configuration and prints the result.
pub(super) fn run(target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let response = target.maintain(&target.connect()?, |api| api.call(Reload {}))?;
    let exit = if response.needs_restart.is_empty() {
        Exit::Success
    } else {
        Exit::Partial
    };
    if out.is_json() {
        out.json(&response)?;
        return Ok(exit);
    }

    match &response.changed[..] {
        [] => out.line("no changes to apply")?,
        changed => out.line(&format!(
            "applied: {}",
            print::sanitize(&changed.join(", "))
        ))?,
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
    match target.maintain(&api, |api| api.call(Reload {})) {
        Ok(response) => {
            print_warnings(&response);
            Ok(Exit::Success)
        }
        Err(Error::Unreachable { .. }) => {
            print::note("the node is not reachable; the change takes effect when it next starts");
            Ok(Exit::Success)
        }
        Err(error) => {
            let cause = token_error.unwrap_or_else(|| error.into());
            print::warning(&format!(
                "saved the change, but the running node did not reload it: {cause:#}"
            ));
            print::hint(
                "send SIGHUP to the node (`systemctl reload`), or run `vatra node reload` with an admin token \
                     in VATRA_TOKEN",
            );
            Ok(Exit::Partial)
        }
    }
}

fn print_warnings(response: &ReloadResult) {
    for key in &response.needs_restart {
        print::warning(&format!("{key} requires a restart"));
    }
    for warning in &response.warnings {
        print::warning(warning);
    }
}
