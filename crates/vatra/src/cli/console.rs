//! `vatra console`: prints and opens the console URL with a single-use login code.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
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
    /// Print the URL without opening a browser.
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

    /// Writes a page that redirects to the link, to a new file in `dir` that only this user can read.
    ///
    /// The file stays, because the browser reads it after this process has exited. Its code expires within a minute.
    fn write_redirect(&self, dir: &Path) -> io::Result<PathBuf> {
        let address = self.address.replace('&', "&amp;").replace('"', "&quot;");
        let mut file = tempfile::Builder::new()
            .prefix("vatra-console-")
            .suffix(".html")
            .tempfile_in(dir)?;
        write!(
            file,
            "<!doctype html>\n<meta charset=\"utf-8\">\n<title>Vatra</title>\n\
             <meta http-equiv=\"refresh\" content=\"0; url={address}\">\n<a href=\"{address}\">Vatra</a>\n"
        )?;

        Ok(file.into_temp_path().keep()?)
    }

    /// Returns a command that opens the link in a browser.
    ///
    /// Every user of the host can read the arguments of a process, so the command gets only the path of a private file.
    fn browser_command(&self, dir: &Path) -> io::Result<Command> {
        let mut command = Command::new("xdg-open");
        command
            .arg(self.write_redirect(dir)?)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        Ok(command)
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
        // The runtime directory is emptied when the user logs out.
        let dir =
            std::env::var_os("XDG_RUNTIME_DIR").map_or_else(std::env::temp_dir, PathBuf::from);

        // Ignore failure: on a host without a desktop, the user copies the printed URL.
        let _ = link
            .browser_command(&dir)
            .and_then(|mut command| command.spawn());
    }

    Ok(Exit::Success)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn browser_gets_the_code_only_through_a_private_file() {
        let dir = tempfile::tempdir().unwrap();
        let link = SignInLink {
            address: "http://127.0.0.1:4101/#login=single-use".to_owned(),
            valid_for_seconds: 60,
        };

        let command = link.browser_command(dir.path()).unwrap();
        assert!(!format!("{command:?}").contains("single-use"));

        let page = command.get_args().next().unwrap();
        assert_eq!(fs::metadata(page).unwrap().mode() & 0o777, 0o600);
        let redirect = format!("content=\"0; url={}\"", link.address);
        assert!(fs::read_to_string(page).unwrap().contains(&redirect));
    }
}
