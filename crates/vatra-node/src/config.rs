//! The configuration of a node: `node.toml`, the key and the charter beside it, parsed into types.
//!
//! A node directory is `node.toml`, `tokens.toml`, `node.key`, `charter.vatra`, `admin.token` and
//! `store/`. Every error names the file, the line, the key, its value and what is allowed.

mod admission;
mod changes;
pub mod directory;
mod error;
mod file;
pub mod keys;
mod kind;
pub mod sealing;
mod source;
mod tokens;
mod values;

use std::fs::File;
use std::io::{self, Read};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use vatra_api::Tls;
use vatra_model::certificate::SignedCertificate;
use vatra_model::charter::{CHARTER_BYTES_MAX, Charter};
use vatra_model::schema::enums::Tlp;
use vatra_model::{MemberCode, NodeKey};
use vatra_transport::DialAddress;

pub use self::admission::NotAdmitted;
pub use self::changes::Change;
pub use self::error::ConfigError;
pub use self::file::{ConfigFile, decode_certificate};
pub use self::kind::FileKind;
pub use self::tokens::{TokensFile, check_token_name};
pub use self::values::{EngineKind, LogLevel, PeerSource, TokenRole};
use crate::config::keys::{Key, KeyKind};
use crate::core::SealingConfig;

/// Name of the configuration file in a node directory.
pub const CONFIG_FILE: &str = "node.toml";
/// Name of the file in which commands keep API tokens.
pub const TOKENS_FILE: &str = "tokens.toml";
/// Name of the file that holds the first token, written once by `vatra node init`.
pub const ADMIN_TOKEN_FILE: &str = "admin.token";
/// Default name of the node's key file.
pub const KEY_FILE: &str = "node.key";
/// Default name of the charter file.
pub const CHARTER_FILE: &str = "charter.vatra";

/// All that a node needs to start, checked.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// The node directory.
    pub dir: PathBuf,
    /// Name of the node, such as `kyiv-1`.
    pub name: String,
    /// The member whose node this is.
    pub member: MemberCode,
    /// The site, such as `kyiv`.
    pub site: String,
    /// The node's key; [`Key::secret`] signs, [`Key::seed`] builds a link identity.
    pub key: Key,
    /// The member root's word that the key is this node's.
    pub certificate: SignedCertificate,
    /// The charter as the file beside the configuration has it; the store may hold a newer one.
    pub charter: Charter,
    /// That file; a running node keeps it up to date.
    pub charter_file: PathBuf,
    /// Its sealing keys, and section `[sealing]`.
    pub sealing: SealingConfig,
    /// Where and how links are made.
    pub mesh: MeshConfig,
    /// Where the API is served and to whom.
    pub api: ApiConfig,
    /// Where and how entries are kept.
    pub store: StoreConfig,
    /// Nodes to link with; all of them admitted by the charter.
    pub peers: Vec<PeerConfig>,
    /// Bounds that differ from the defaults.
    pub limits: LimitsConfig,
    /// From which gravity on lines are logged.
    pub log_level: LogLevel,
    /// What is odd but does not keep the node from running.
    pub warnings: Vec<String>,
}

/// Section `[mesh]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MeshConfig {
    /// UDP address to listen on.
    pub listen: SocketAddr,
    /// With whom this node links.
    pub peers: PeerSource,
}

/// Section `[api]`.
#[derive(Clone, Debug)]
pub struct ApiConfig {
    /// TCP address to serve on without TLS; loopback, but for labs.
    pub listen: SocketAddr,
    /// The address for everybody else.
    pub tls: Option<TlsConfig>,
    /// Who may call.
    pub tokens: Vec<TokenConfig>,
    /// Origins of web pages elsewhere that may call.
    pub origins: Vec<String>,
}

/// Section `[api.tls]`.
#[derive(Clone, Debug)]
pub struct TlsConfig {
    /// TCP address to serve on.
    pub listen: SocketAddr,
    /// The site's certificate.
    pub certificate: Arc<Tls>,
}

impl PartialEq for TlsConfig {
    fn eq(&self, other: &TlsConfig) -> bool {
        (self.listen, self.certificate.files()) == (other.listen, other.certificate.files())
    }
}

/// One `[[api.token]]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenConfig {
    /// Name of the caller, for logs.
    pub name: String,
    /// SHA-256 of the token's text; the token itself is nowhere in the configuration.
    pub sha256: [u8; 32],
    /// What the caller may do.
    pub role: TokenRole,
    /// The most restricted label that the caller may read.
    pub tlp: Tlp,
    /// The only members for which the caller may make records; all when `None`.
    pub may_address: Option<Vec<MemberCode>>,
}

/// Section `[store]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreConfig {
    /// Directory of the store, absolute or below the node directory.
    pub path: PathBuf,
    /// Which engine keeps it.
    pub engine: EngineKind,
    /// Memory for the engine's cache, in MiB.
    pub cache_mib: usize,
}

/// One `[[peer]]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerConfig {
    /// Who it is.
    pub certificate: SignedCertificate,
    /// Where it listens (UDP).
    pub address: DialAddress,
    /// Whether this node dials it; otherwise it is waited for.
    pub dial: bool,
}

/// Section `[limits]`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LimitsConfig {
    /// Most links at a time.
    pub links: usize,
    /// Entries per second taken from one origin outside catch-up; too low delays a busy origin, too
    /// high lets a broken one fill the disk.
    pub origin_entries_per_second: u32,
    /// Most stream subscribers at a time.
    pub subscribers: usize,
    /// Largest bundle that is imported, in MiB; the disk of the node's directory must have room for it.
    pub bundle_mib: u32,
}

impl LimitsConfig {
    /// Largest bundle that is imported, in bytes.
    pub fn bundle_bytes(&self) -> u64 {
        u64::from(self.bundle_mib) << 20
    }
}

impl NodeConfig {
    /// Whether the node looks for no peers at all.
    pub fn has_no_peers(&self) -> bool {
        self.mesh.peers == PeerSource::Listed && self.peers.is_empty()
    }

    /// Reads and checks a node directory. Nothing is written and no address is bound.
    ///
    /// # Errors
    /// The first problem found, with file, line, key, value and what is allowed.
    pub fn load(dir: &Path) -> anyhow::Result<NodeConfig> {
        let config = NodeConfig::load_unadmitted(dir)?;
        if let Err(error) = NotAdmitted::check(&config.charter, &config.certificate) {
            return Err(ConfigFile::read(dir)?.certificate_error(&format!("{error}; {}", error.remedy())).into());
        }
        Ok(config)
    }

    /// The same of a node that the charter beside it may not admit any more.
    ///
    /// # Errors
    /// As [`NodeConfig::load`].
    pub fn load_unadmitted(dir: &Path) -> anyhow::Result<NodeConfig> {
        let file = ConfigFile::read(dir)?;
        let identity = file.identity()?;
        let key = Key::load(&dir.join(&identity.key_file), KeyKind::Node)?;
        let certified = identity.certificate.certificate();
        if certified.key.0 != key.public() {
            return Err(file.certificate_error("the certificate does not match the key in key_file").into());
        }
        let charter_file = dir.join(&identity.charter_file);
        let charter = read_charter(&charter_file).map_err(|error| match error {
            ConfigError::Read { file, source } if source.kind() == io::ErrorKind::NotFound => {
                ConfigError::NoCharter { file, dir: dir.to_owned() }
            }
            error => error,
        })?;
        let peers = file.peers(certified.key)?;
        // They are tried all the same: a newer charter may admit them.
        let not_admitted = peers.iter().filter_map(|peer| {
            let (error, peer) = (charter.admit(&peer.certificate).err()?, peer.certificate.certificate());
            Some(format!(
                "peer {} of {} is not admitted by charter epoch {}: {error}",
                peer.node,
                peer.member,
                charter.current().epoch
            ))
        });
        let warnings = not_admitted.collect();
        let mut api = file.api(dir, key.purpose())?;
        TokensFile::read(dir)?.add_to(&mut api.tokens)?;
        Ok(NodeConfig {
            dir: dir.to_owned(),
            sealing: SealingConfig { keys: sealing::load(dir)?, hold: file.hold(identity.member, &charter)? },
            mesh: file.mesh()?,
            api,
            store: file.store(dir)?,
            limits: file.limits()?,
            log_level: file.log_level()?,
            name: identity.name,
            member: identity.member,
            site: identity.site,
            certificate: identity.certificate,
            key,
            charter,
            charter_file,
            peers,
            warnings,
        })
    }

    /// Keys of the nodes to link with.
    pub fn peer_keys(&self) -> impl Iterator<Item = NodeKey> {
        self.peers.iter().map(|peer| peer.certificate.certificate().key)
    }
}

/// Reads and verifies a charter file.
pub fn read_charter(path: &Path) -> Result<Charter, ConfigError> {
    let read = |source| ConfigError::Read { file: path.to_owned(), source };
    let bytes = read_file(path, CHARTER_BYTES_MAX).map_err(read)?;
    Charter::decode(&bytes).map_err(|source| {
        let invalid = ConfigError::Charter { file: path.to_owned(), source };
        FileKind::Charter.mismatch_error(path, &bytes).unwrap_or(invalid)
    })
}

/// Reads a file of at most `bytes_max` bytes.
pub fn read_file(path: &Path, bytes_max: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(bytes_max as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > bytes_max {
        return Err(io::Error::new(io::ErrorKind::InvalidData, format!("file exceeds the limit of {bytes_max} bytes")));
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests;
