//! File type detection by content.
//!
//! Members exchange several kinds of files that are easy to confuse, so errors state which kind was given and which was
//! expected.

use std::path::Path;

use vatra_bundle::{BUNDLE_MAGIC, RECEIPT_MAGIC};
use vatra_protocol::charter::Charter;

use super::decode_certificate;
use super::error::ConfigError;

/// Kind of file that a command accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileKind {
    /// Signed charter.
    Charter,
    /// Charter draft.
    Draft,
    /// Join request or public member file.
    Request,
    /// Node certificate.
    Certificate,
    /// Recognised file of another kind, such as a bundle, a secret key or a node configuration.
    Other,
}

impl FileKind {
    /// Detects the kind of a file from its contents. Returns `None` if it is not recognised.
    pub fn detect(bytes: &[u8]) -> Option<FileKind> {
        kind_of(bytes).map(|(kind, _)| kind)
    }

    /// Returns an error if `bytes` is recognised as a different kind of file than `self`.
    pub fn mismatch_error(self, path: &Path, bytes: &[u8]) -> Option<ConfigError> {
        let (kind, found) = kind_of(bytes)?;
        (kind != self).then(|| ConfigError::Kind {
            file: path.to_owned(),
            found,
            expected: self.description(),
        })
    }

    /// Describes this kind of file and how to obtain it.
    fn description(self) -> &'static str {
        match self {
            FileKind::Charter => {
                "a charter (sent by the founder or another member, or written by `vatra charter apply DRAFT \
                     --out FILE`)"
            }
            FileKind::Draft => "a charter draft (written by `vatra charter new`)",
            FileKind::Request => "a join request (written by `vatra join request`)",
            FileKind::Certificate => {
                "a node certificate (printed by `vatra node show` on the other node)"
            }
            FileKind::Other => "another kind of file",
        }
    }
}

fn kind_of(bytes: &[u8]) -> Option<(FileKind, String)> {
    if bytes.starts_with(&BUNDLE_MAGIC) {
        return Some((FileKind::Other, "a bundle".to_owned()));
    }
    if bytes.starts_with(&RECEIPT_MAGIC) {
        return Some((FileKind::Other, "a bundle receipt".to_owned()));
    }

    if let Ok((charter, _)) = Charter::decode_readable(bytes) {
        return Some((
            FileKind::Charter,
            format!("a charter (epoch {})", charter.current().epoch),
        ));
    }

    let text = super::decode_text(bytes).ok()?;
    let first = text
        .lines()
        .map(str::trim)
        .find(|line| !line.is_empty() && !line.starts_with('#'))?;
    if let Ok(signed) = decode_certificate(first) {
        let node = signed.certificate();
        return Some((
            FileKind::Certificate,
            format!("the certificate of node {} of {}", node.node, node.member),
        ));
    }

    let table: toml::Table = text.parse().ok()?;
    let has = |keys: [&str; 2]| keys.iter().all(|key| table.contains_key(*key));
    if let (true, Some(epoch)) = (
        has(["federation", "epoch"]),
        table.get("epoch").and_then(toml::Value::as_integer),
    ) {
        return Some((
            FileKind::Draft,
            format!("a draft of epoch {epoch} of a charter"),
        ));
    }

    let other = |found: &str| Some((FileKind::Other, found.to_owned()));
    if has(["kind", "secret"]) {
        return other("a secret key, which must never be shared");
    }
    if has(["code", "root"]) {
        return Some((FileKind::Request, "a join request".to_owned()));
    }

    if has(["node", "mesh"]) {
        other("a node configuration")
    } else {
        None
    }
}
