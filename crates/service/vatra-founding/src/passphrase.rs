//! Input of root key passphrases, from the terminal or from a file named by an environment variable.
//!
//! A passphrase is never accepted as an argument, because other users can see arguments in the process list.

use std::path::Path;

use anyhow::{Context, ensure};
use console::Term;
use vatra_config::keys::{Key, KeyError, KeyKind};

use super::read_named_text;

const CHARS_MIN: usize = 12;

/// Reads the passphrase of the encrypted root key in `path`, and decrypts the key.
pub(crate) fn unlock(path: &Path) -> anyhow::Result<Key> {
    let passphrase = read(
        "VATRA_PASSPHRASE_FILE",
        &format!("Passphrase for {}", path.display()),
    )?;
    let error = match Key::unlock(path, KeyKind::Root, &passphrase) {
        Err(error @ KeyError::Passphrase { .. }) => error,
        key => return Ok(key?),
    };

    // Stored keys exist whose passphrase starts with the byte order mark of the file that it came from.
    let key =
        Key::unlock(path, KeyKind::Root, &format!("\u{feff}{passphrase}")).map_err(|_| error)?;
    Term::stderr().write_line(&format!(
        "note: the passphrase of {} starts with an invisible byte order mark; set it again with `vatra member passphrase`",
        path.display()
    ))?;
    Ok(key)
}

const NEW_VARIABLE: &str = "VATRA_NEW_PASSPHRASE_FILE";

/// Offers to protect a new root key. Returns `None` if there is neither a terminal nor a passphrase file, or if the
/// operator enters nothing.
pub(crate) fn read_optional() -> anyhow::Result<Option<String>> {
    if std::env::var_os(NEW_VARIABLE).is_some() {
        return read_new().map(Some);
    }
    if !Term::stderr().is_term() || !std::io::IsTerminal::is_terminal(&std::io::stdin()) {
        return Ok(None);
    }
    let passphrase = read(
        NEW_VARIABLE,
        "Passphrase for the new root key (leave empty for none)",
    )?;
    if passphrase.is_empty() {
        return Ok(None);
    }

    check_new(passphrase).map(Some)
}

/// Reads a new passphrase of at least `CHARS_MIN` characters. At a terminal, it must be typed twice.
pub fn read_new() -> anyhow::Result<String> {
    check_new(read(NEW_VARIABLE, "New passphrase")?)
}

fn check_new(passphrase: String) -> anyhow::Result<String> {
    ensure!(
        passphrase.chars().count() >= CHARS_MIN,
        "passphrase must be at least {CHARS_MIN} characters long; nothing was changed"
    );

    let is_typed = std::env::var_os(NEW_VARIABLE).is_none();
    ensure!(
        !is_typed || read(NEW_VARIABLE, "Repeat passphrase")? == passphrase,
        "passphrases do not match; nothing was changed"
    );

    Ok(passphrase)
}

fn read(variable: &'static str, prompt: &str) -> anyhow::Result<String> {
    if let Some(file) = std::env::var_os(variable) {
        let text = read_named_text(file.as_ref(), 4096).context(variable)?;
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
