//! Input of root key passphrases, from the terminal or from a file named by an environment variable.
//!
//! A passphrase is never accepted as an argument, because other users can see arguments in the process list.

use std::path::Path;

use anyhow::{Context, ensure};
use console::Term;

use super::read_named;

const CHARS_MIN: usize = 12;

/// Reads the passphrase of the encrypted key file `key`.
pub(crate) fn read_existing(key: &Path) -> anyhow::Result<String> {
    read("VATRA_PASSPHRASE_FILE", &format!("Passphrase for {}", key.display()))
}

/// Reads a new passphrase of at least `CHARS_MIN` characters. At a terminal, it must be typed twice.
pub(crate) fn read_new() -> anyhow::Result<String> {
    const VARIABLE: &str = "VATRA_NEW_PASSPHRASE_FILE";
    let passphrase = read(VARIABLE, "New passphrase")?;
    ensure!(
        passphrase.chars().count() >= CHARS_MIN,
        "passphrase must be at least {CHARS_MIN} characters long; nothing was changed"
    );
    let is_typed = std::env::var_os(VARIABLE).is_none();
    ensure!(
        !is_typed || read(VARIABLE, "Repeat passphrase")? == passphrase,
        "passphrases do not match; nothing was changed"
    );
    Ok(passphrase)
}

fn read(variable: &'static str, prompt: &str) -> anyhow::Result<String> {
    if let Some(file) = std::env::var_os(variable) {
        let text = String::from_utf8(read_named(file.as_ref(), 4096).context(variable)?).context(variable)?;
        return Ok(text.lines().next().unwrap_or_default().to_owned());
    }
    let terminal = Term::stderr();
    ensure!(
        terminal.is_term(),
        "a passphrase is required; run this command in a terminal, or set {variable} to a file that contains it"
    );
    terminal.write_str(&format!("{prompt}: "))?;
    Ok(terminal.read_secure_line()?)
}
