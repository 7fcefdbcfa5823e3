//! Passphrases of root keys: typed at the terminal, or read from a file that the environment names. Never an argument,
//! which other users could see.

use std::path::Path;

use anyhow::{Context, ensure};
use console::Term;
use vatra_node::config::read_file;

const CHARS_MIN: usize = 12;

/// The passphrase of a key.
pub(crate) fn read_existing(key: &Path) -> anyhow::Result<String> {
    read("VATRA_PASSPHRASE_FILE", &format!("Passphrase for {}", key.display()))
}

/// A passphrase for a key.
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
        let text = String::from_utf8(read_file(file.as_ref(), 4096).context(variable)?).context(variable)?;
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
