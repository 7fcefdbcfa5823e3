//! Signing requests and their responses: the files with which a node uses a root key on another machine
//! (docs/design/trust.md).
//!
//! Neither file contains a secret. A response consists of a certificate, a backup recipient and a charter, which the
//! node verifies against the root key, so the medium that carries it need not be trusted. The operator authenticates
//! a request by comparing its fingerprint on both machines.

use std::net::SocketAddr;
use std::path::Path;

use anyhow::Context;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use vatra_config::FileKind;
use vatra_protocol::charter::{CHARTER_BYTES_MAX, Charter, Cutoff, LogEnd};
use vatra_protocol::{MemberCode, NodeKey};

pub use super::draft_sections::DraftRevocation;
use super::member::short_hash;
use super::read_named;

/// Maximum size of either file, in bytes.
const BYTES_MAX: usize = 4 * CHARTER_BYTES_MAX;

/// A request for signatures by a member's root key.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SigningRequest {
    /// The member whose root key must sign.
    pub member: MemberCode,
    /// Whether to replace the member's sealing key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub rekey: bool,
    /// Number of entries of the revoked key that the requesting node stores.
    pub stored_entries: Option<u64>,
    /// The requesting node's charter.
    pub charter: EncodedCharter,
    /// A node key to certify.
    pub certify: Option<NodeToCertify>,
    /// A node key to revoke.
    pub revoke: Option<DraftRevocation>,
}

/// The subject of a requested certificate.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeToCertify {
    /// The name of the node.
    pub node: String,
    /// The site, or `None` for that of the member's other nodes.
    pub site: Option<String>,
    /// The public key to certify.
    pub key: NodeKey,
    /// Whether the node only relays sealed records.
    pub relay_only: bool,
    /// The settings of a new node. `None` in a key rotation.
    pub new: Option<NewNode>,
}

/// The settings with which a node is created once it has its certificate.
#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NewNode {
    /// The address on which it accepts links.
    pub mesh: SocketAddr,
    /// The address of its HTTP API.
    pub api: SocketAddr,
}

/// The signatures for a [`SigningRequest`].
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SigningResponse {
    /// The requested certificate, in base64.
    pub certificate: Option<String>,
    /// The recipient of the certified node's backups, signed by the root key.
    pub backup_recipient: Option<String>,
    /// The charter of the request, with the revocation or the new sealing key.
    pub signed_charter: EncodedCharter,
    /// The other nodes of a new node's site.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sibling: Vec<Sibling>,
}

/// A node that a new node of the same site should link with.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Sibling {
    /// The node's certificate, in base64.
    pub certificate: String,
    /// The address at which to dial it, if one is known.
    pub address: Option<String>,
}

/// A verified charter, written in base64.
#[derive(Clone, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct EncodedCharter(pub Charter);

impl TryFrom<String> for EncodedCharter {
    type Error = anyhow::Error;

    fn try_from(text: String) -> anyhow::Result<EncodedCharter> {
        Ok(EncodedCharter(Charter::decode(
            &BASE64_STANDARD.decode(text)?,
        )?))
    }
}

impl From<EncodedCharter> for String {
    fn from(EncodedCharter(charter): EncodedCharter) -> String {
        BASE64_STANDARD.encode(charter.encode())
    }
}

impl SigningRequest {
    /// Creates a request that asks for nothing yet.
    pub fn new(member: MemberCode, charter: Charter) -> SigningRequest {
        SigningRequest {
            member,
            rekey: false,
            stored_entries: None,
            charter: EncodedCharter(charter),
            certify: None,
            revoke: None,
        }
    }

    /// Reads a request from a file. Fails if the file is too large or is not a request.
    pub fn read(path: &Path) -> anyhow::Result<SigningRequest> {
        read(
            path,
            "a signing request (written by a command with --request)",
        )
    }

    /// Returns the content of the request's file.
    pub fn to_text(&self) -> anyhow::Result<String> {
        Ok(format!(
            "# Signing request for `vatra member sign`. Contains no secrets.\n{}",
            toml::to_string(self)?
        ))
    }

    /// Returns the fingerprint that the operator compares on both machines.
    pub fn fingerprint(&self) -> anyhow::Result<String> {
        Ok(short_hash(&self.to_text()?))
    }
}

impl SigningResponse {
    /// Reads a response from a file. Fails if the file is too large or is not a response.
    pub fn read(path: &Path) -> anyhow::Result<SigningResponse> {
        read(path, "a signed request (written by `vatra member sign`)")
    }

    /// Returns the content of the response's file.
    pub fn to_text(&self) -> anyhow::Result<String> {
        Ok(format!(
            "# Signed request for `vatra node accept`. Contains no secrets.\n{}",
            toml::to_string(self)?
        ))
    }
}

/// Returns the number of entries that `cutoff` keeps valid.
pub fn kept_entries(cutoff: &Cutoff) -> u64 {
    let counts = cutoff.logs.values().map(LogEnd::entry_count);
    counts.fold(0, u64::saturating_add)
}

fn read<T: DeserializeOwned>(path: &Path, expected: &str) -> anyhow::Result<T> {
    let bytes = read_named(path, BYTES_MAX).with_context(|| path.display().to_string())?;
    // The parser's full message quotes the file, which may be a key if the operator has confused the files.
    let parsed = vatra_config::decode_text(&bytes)
        .map_err(|error| error.to_string())
        .and_then(|text| toml::from_str(&text).map_err(|error| error.message().to_owned()))
        .map_err(|message| match FileKind::detect(&bytes) {
            Some(_) => anyhow::anyhow!("it is another kind of file"),
            None => anyhow::anyhow!(message),
        });
    parsed.with_context(|| format!("{} is not {expected}", path.display()))
}
