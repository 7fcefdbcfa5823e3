//! Node configuration: loading and validation of `node.toml`, the node key and the charter.
//!
//! [`layout`] lists the files of a node directory. An error about a setting gives the file, line, key, value and the
//! expected values. [`privileges`] switches from root to the user that owns the directory.

pub mod backup_keys;
pub mod bundle_keys;
mod changes;
pub mod charter_update;
mod credentials;
pub mod directory;
mod error;
mod file;
mod file_versions;
pub mod keys;
mod kind;
pub mod layout;
pub mod ledger_file;
mod mesh;
mod oidc;
pub mod privileges;
#[cfg(test)]
mod reference;
pub mod retired_keys;
pub mod retirement;
pub mod revocations;
pub mod root_recipient;
mod schema;
pub mod sealing;
mod secret_file;
pub mod site_file;
pub mod state_file;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
mod text;
mod tls;
mod tokens;
mod values;
pub mod warninglists;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub use vatra_core::NotAdmitted;
use vatra_core::SealingConfig;
use vatra_egress::allowlist::Destination;
use vatra_formats::export::blocklist;
use vatra_protocol::certificate::{NodeCertificate, SignedCertificate};
use vatra_protocol::charter::{CHARTER_BYTES_MAX, Charter};
use vatra_protocol::{MemberCode, NodeKey, WallMs};
use vatra_schema::enums::Tlp;
use vatra_schema::view::AttentionLevel;
use vatra_site::Revocations;
use vatra_stream::HubConfig;
use vatra_transport::DialAddress;

pub use self::backup_keys::BackupRecipients;
pub use self::changes::Change;
pub use self::error::ConfigError;
pub use self::file::{ConfigFile, decode_certificate};
pub use self::file_versions::FileVersions;
pub use self::kind::FileKind;
pub use self::layout::{
    ACCESS_FILE, ADMIN_TOKEN_FILE, CHARTER_FILE, CONFIG_FILE, HELPER_TOKEN_FILE, KEY_FILE,
    TOKENS_FILE,
};
pub use self::mesh::{FallbackSettings, MeshConfig, ProxySetting};
pub use self::oidc::{GroupRule, OidcConfig};
pub use self::tls::{Tls, TlsFiles, certificate_validity};
pub use self::tokens::{
    TokenSource, TokensFile, check_token_name, default_may_address, parse_may_address,
    parse_token_hash,
};
pub use self::values::{EngineKind, LogLevel, PeerDiscovery, TokenRole};
use crate::keys::{Key, KeyKind, Purpose};
use crate::site_file::DeclaredSite;

/// Name under which the token in [`HELPER_TOKEN_FILE`] appears in logs.
pub const HELPER_TOKEN_NAME: &str = "local helper";
/// Prefix of the name of a person who has signed in through the identity provider.
pub const SSO_PREFIX: &str = "sso:";
/// Maximum length of the name of a token or person, in characters.
pub const NAME_CHARS_MAX: usize = 64;

/// Validated configuration, with everything that a node needs to start.
#[derive(Clone, Debug)]
pub struct NodeConfig {
    /// Node directory.
    pub dir: PathBuf,
    /// Node name, such as `kyiv-1`.
    pub name: String,
    /// Member that owns the node.
    pub member: MemberCode,
    /// Site name, such as `kyiv`.
    pub site: String,
    /// Node key. Use [`Key::secret`] for signing and [`Key::seed`] to build the link identity.
    pub key: Key,
    /// Certificate for `key`, signed by the member's root key.
    pub certificate: SignedCertificate,
    /// Charter from the node directory. The store may contain a newer charter.
    pub charter: Charter,
    /// Path of the charter file, which a running node keeps up to date.
    pub charter_file: PathBuf,
    /// The entries that the site file declares, if `node.site_file` is set.
    pub declared: Option<DeclaredSite>,
    /// Sealing keys and the `[sealing]` settings.
    pub sealing: SealingConfig,
    /// Whether the node is meant to run without sealing keys.
    pub is_relay_only: bool,
    /// The keys to which backups are encrypted, in addition to the node's own.
    pub backup_recipients: BackupRecipients,
    /// The readable root key files in and next to the node directory. Empty in a lab.
    pub root_keys: Vec<PathBuf>,
    /// The destinations that sinks may deliver to, or `None` if they are not restricted.
    pub allowed_destinations: Option<Vec<Destination>>,
    /// Settings of the blocklist feeds.
    pub blocklists: Arc<blocklist::Settings>,
    /// Settings for links to other nodes.
    pub mesh: MeshConfig,
    /// API listeners and access control.
    pub api: ApiConfig,
    /// Store location and engine.
    pub store: StoreConfig,
    /// Explicitly configured peers. A peer that the charter does not admit is included, with an entry in `warnings`.
    pub peers: Vec<PeerConfig>,
    /// Resource limits.
    pub limits: LimitsConfig,
    /// Timeouts and buffer sizes of event streams, which `node.toml` does not set. The subscriber limit is taken from
    /// `limits`.
    pub hub: HubConfig,
    /// Acknowledgement deadlines.
    pub attention: AttentionConfig,
    /// Minimum level of logged messages.
    pub log_level: LogLevel,
    /// Problems that do not prevent the node from running.
    pub warnings: Vec<String>,
    /// The versions of the tokens file, the sealing keys and the site file when they were last read.
    pub credential_versions: FileVersions,
    /// The reasons why the node uses earlier tokens or sealing keys than its files have. Set only in a running node.
    pub load_failures: Vec<String>,
}

/// Settings of the `[api]` section.
#[derive(Clone, Debug)]
pub struct ApiConfig {
    /// TCP address of the plaintext listener. Must be a loopback address, except on lab nodes.
    pub listen: SocketAddr,
    /// TLS listener for remote clients, if configured.
    pub tls: Option<TlsConfig>,
    /// API tokens from `node.toml` and `tokens.toml`. A running node moves the revoked ones to `revoked_tokens`.
    pub tokens: Vec<TokenConfig>,
    /// The tokens that the site has revoked, and that the files have defined since the last reload. Set only in a running
    /// node.
    pub revoked_tokens: Vec<TokenConfig>,
    /// The tokens that `node.toml` lists, including revoked ones.
    pub inline_tokens: TokenSource,
    /// The tokens that the tokens file lists, including revoked ones.
    pub file_tokens: TokenSource,
    /// Web origins allowed to make cross-origin (CORS) requests.
    pub origins: Vec<String>,
    /// The identity provider, if single sign-on is enabled.
    pub oidc: Option<Arc<OidcConfig>>,
    /// Lifetime of a console session in hours.
    pub session_hours: u32,
    /// The people whose sessions the site has revoked. Set only in a running node.
    pub revoked_people: BTreeMap<String, WallMs>,
    /// The hashes that the site has revoked, in hexadecimal, whichever nodes define them. Set only in a running node.
    pub revoked_hashes: BTreeSet<String>,
}

impl ApiConfig {
    /// Withdraws the tokens and sessions that the site has revoked.
    pub fn apply_revocations(&mut self, revoked: &Revocations) {
        self.revoked_people = revoked.people.clone();
        self.revoked_hashes = revoked.tokens.keys().cloned().collect();

        let tokens = self
            .tokens
            .extract_if(.., |token| token.is_revoked(revoked));
        self.revoked_tokens.extend(tokens);
    }

    /// Returns the hexadecimal hash of each token by name.
    pub fn token_hashes(&self) -> BTreeMap<String, String> {
        let entry = |token: &TokenConfig| (token.name.clone(), hex::encode(token.sha256));
        self.tokens.iter().map(entry).collect()
    }
}

/// Settings of the `[api.tls]` or `[mesh.tls]` section.
#[derive(Clone, Debug)]
pub struct TlsConfig {
    /// TCP address of the TLS listener.
    pub listen: SocketAddr,
    /// Server certificate and key, and the optional client CA.
    pub certificate: Arc<Tls>,
}

impl PartialEq for TlsConfig {
    fn eq(&self, other: &TlsConfig) -> bool {
        (self.listen, self.certificate.files()) == (other.listen, other.certificate.files())
    }
}

/// API token, from one `[[api.token]]` table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TokenConfig {
    /// Name of the client, used in logs.
    pub name: String,
    /// SHA-256 hash of the token. The token itself is not stored in the configuration.
    pub sha256: [u8; 32],
    /// Role of the client.
    pub role: TokenRole,
    /// Most restrictive TLP label that the client may read.
    pub tlp: Tlp,
    /// Members that the client may address records to, or `None` for no restriction.
    pub may_address: Option<Vec<MemberCode>>,
    /// Whether TAXII and the feeds serve exercises to the client instead of real data.
    pub exercises: bool,
    /// Time at which the token was created, if it is known.
    pub created: Option<WallMs>,
    /// Time from which the token is rejected, if any.
    pub expires: Option<WallMs>,
}

impl TokenConfig {
    /// Returns whether `revoked` has the hash of this token. Its name, permissions and age do not matter.
    pub fn is_revoked(&self, revoked: &Revocations) -> bool {
        revoked.tokens.contains_key(&hex::encode(self.sha256))
    }
}

/// Returns the key under which the site records a revocation of the person `name` by a caller with `clearance`.
///
/// Names contain no control characters, so the keys of different clearances are distinct.
pub fn revocation_key(name: &str, clearance: Tlp) -> String {
    match clearance {
        Tlp::Red => name.to_owned(),
        lower => format!("{name}\t{lower}"),
    }
}

/// Returns the time up to which the sessions with this name and clearance are revoked, if they are.
///
/// A revocation does not apply above the clearance of its author. Another node may grant the person a higher one.
pub fn revoked_until(
    revoked: &BTreeMap<String, WallMs>,
    name: &str,
    clearance: Tlp,
) -> Option<WallMs> {
    let authors = Tlp::ALL.iter().filter(|author| **author >= clearance);
    authors
        .filter_map(|author| revoked.get(&revocation_key(name, *author)))
        .copied()
        .max()
}

/// Settings of the `[store]` section.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreConfig {
    /// Store directory, which is always `store` in the node directory.
    pub path: PathBuf,
    /// Storage engine.
    pub engine: EngineKind,
    /// Size of the engine's cache in MiB.
    pub cache_mib: usize,
}

impl StoreConfig {
    /// Returns the directory of the search index, which is next to the store.
    pub fn index_path(&self) -> PathBuf {
        self.path.with_file_name(layout::INDEX_DIR)
    }

    /// Returns the directory of the inbox, which is next to the store.
    pub fn inbox_path(&self) -> PathBuf {
        self.path.with_file_name(layout::INBOX_DIR)
    }
}

/// Peer, from one `[[peer]]` table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerConfig {
    /// Node certificate of the peer.
    pub certificate: SignedCertificate,
    /// Address of the peer. Without one, the peer must dial this node or announce its address.
    pub address: Option<DialAddress>,
    /// Whether this node dials the peer, rather than only accepting its connections.
    pub dial: bool,
}

impl PeerConfig {
    /// Returns whether this entry only introduced a node of the same site, whose key has since been rotated or revoked.
    pub fn is_obsolete(
        &self,
        own: &NodeCertificate,
        discovery: PeerDiscovery,
        charter: &Charter,
    ) -> bool {
        let peer = self.certificate.certificate();
        discovery == PeerDiscovery::Charter
            && is_sibling(own, peer)
            && charter.is_revoked(peer.member, &peer.key)
    }
}

/// Returns whether `other` is a different node in the same site.
pub fn is_sibling(me: &NodeCertificate, other: &NodeCertificate) -> bool {
    (other.member, &other.site) == (me.member, &me.site) && other.key != me.key
}

/// Returns whether `name` has 1 to [`NAME_CHARS_MAX`] printable characters.
#[must_use]
pub fn is_valid_name(name: &str) -> bool {
    (1..=NAME_CHARS_MAX).contains(&name.chars().count()) && !name.chars().any(char::is_control)
}

/// Settings of the `[attention]` section.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AttentionConfig {
    /// Time in which other members should acknowledge our urgent alerts, in seconds.
    pub flash_deadline_s: u32,
    /// Time in which other members should acknowledge our other announced alerts, in seconds.
    pub priority_deadline_s: u32,
}

impl AttentionConfig {
    /// Returns the acknowledgement deadline for alerts of `level` in milliseconds, if they have one.
    pub fn deadline_ms(&self, level: AttentionLevel) -> Option<u64> {
        let seconds = match level {
            AttentionLevel::Urgent => self.flash_deadline_s,
            AttentionLevel::Normal => self.priority_deadline_s,
            AttentionLevel::None => return None,
        };
        Some(u64::from(seconds) * 1000)
    }
}

/// Settings of the `[limits]` section.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LimitsConfig {
    /// Maximum number of concurrent links.
    pub links: usize,
    /// Rate limit per origin in entries per second, which does not apply during catch-up.
    ///
    /// A low limit delays a busy origin. A high limit lets a faulty origin fill the disk.
    pub origin_entries_per_second: u32,
    /// Maximum number of concurrent stream subscribers.
    pub subscribers: usize,
    /// Maximum size of an imported bundle in MiB. The node directory's file system needs this much free space.
    pub bundle_mib: u32,
}

impl LimitsConfig {
    /// Returns the maximum size of an imported bundle in bytes.
    pub fn bundle_bytes(&self) -> u64 {
        u64::from(self.bundle_mib) << 20
    }
}

impl NodeConfig {
    /// Returns whether the node uses only listed peers and has none configured.
    pub fn has_no_peers(&self) -> bool {
        self.mesh.peers == PeerDiscovery::Listed && self.peers.is_empty()
    }

    /// Loads and validates a node directory, without writing files or binding addresses.
    ///
    /// # Errors
    ///
    /// Returns the first problem found, such as an invalid setting, an unreadable key or a charter that does not admit
    /// the node.
    pub fn load(dir: &Path) -> anyhow::Result<NodeConfig> {
        let config = NodeConfig::load_unadmitted(dir)?;
        if let Err(error) = NotAdmitted::check(&config.charter, &config.certificate) {
            let problem = format!("{error}; {}", error.remedy());
            return Err(ConfigFile::read(dir)?.certificate_error(&problem).into());
        }
        Ok(config)
    }

    /// Like [`NodeConfig::load`], but does not require the charter to admit the node.
    ///
    /// # Errors
    ///
    /// Returns the first problem found in the node's files.
    pub fn load_unadmitted(dir: &Path) -> anyhow::Result<NodeConfig> {
        let file = ConfigFile::read(dir)?;
        let mut config = NodeConfig::from_file(dir, &file, file.identity()?)?;
        if config.key.purpose() == Purpose::Real {
            config.root_keys = keys::root_keys_near(dir);
        }
        Ok(config)
    }

    /// Loads an extracted backup, in which the key and the charter have their default names.
    pub fn load_archived(dir: &Path) -> anyhow::Result<NodeConfig> {
        // A backup must also restore on a machine that lacks the supplied files from outside the node directory.
        let file = ConfigFile::read(dir)?.without_supplied_files();
        let identity = file::Identity {
            key_file: KEY_FILE.into(),
            charter_file: CHARTER_FILE.into(),
            ..file.identity()?
        };
        NodeConfig::from_file(dir, &file, identity)
    }

    fn from_file(
        dir: &Path,
        file: &ConfigFile,
        identity: file::Identity,
    ) -> anyhow::Result<NodeConfig> {
        let key = Key::load(&dir.join(&identity.key_file), KeyKind::Node).map_err(|error| {
            // The value of the setting is known to be a path only if something is there.
            if let keys::KeyError::Io { source, .. } = &error
                && is_absent(source)
                && let Some(error) = file.key_file_error(source)
            {
                return anyhow::Error::from(error);
            }
            error.into()
        })?;
        let certified = identity.certificate.certificate();
        if certified.key.0 != key.public() {
            let problem = "the certificate does not match the key in key_file";
            return Err(file.certificate_error(problem).into());
        }

        let charter_file = dir.join(&identity.charter_file);
        let name = if charter_file == dir.join(CHARTER_FILE) {
            CHARTER_FILE
        } else {
            "node.charter_file"
        };
        let charter = read_charter(&charter_file).map_err(|error| match error {
            ConfigError::Read { source, .. } if is_absent(&source) => ConfigError::NoCharter {
                name,
                dir: dir.to_owned(),
            },
            error => error,
        })?;

        let peers = file.peers(certified.key)?;
        let mesh = file.mesh(dir)?;
        // Only warn about these peers and still try them, because a newer charter may admit them.
        let mut warnings = Vec::new();
        for peer in &peers {
            if !peer.is_obsolete(certified, mesh.peers, &charter)
                && let Err(error) = charter.admit(&peer.certificate)
            {
                let NodeCertificate { node, member, .. } = peer.certificate.certificate();
                let epoch = charter.current().epoch;
                warnings.push(format!(
                    "peer {node} of {member} is not admitted by charter epoch {epoch}: {error}"
                ));
            }
        }

        let blocklists = file.blocklists()?;
        for code in blocklists
            .members
            .iter()
            .flatten()
            .chain(&blocklists.budget_exempt)
        {
            if charter.current().member(*code).is_none() {
                warnings.push(format!(
                    "[blocklists] names {code}, which is not a member of the federation"
                ));
            }
        }

        let site_file = file.site_file(dir)?;
        let credential_versions =
            credentials::versions(dir, &file.tokens_file(dir)?, site_file.as_deref());
        let keys = sealing::load(dir, certified.is_relay)?;
        let api = file.api(dir, key.purpose())?;

        Ok(NodeConfig {
            dir: dir.to_owned(),
            sealing: SealingConfig {
                keys,
                hold: file.hold(identity.member, &charter)?,
            },
            is_relay_only: certified.is_relay,
            backup_recipients: file.backup_recipients()?,
            root_keys: Vec::new(),
            blocklists: Arc::new(blocklists),
            allowed_destinations: file.allowed_destinations()?,
            mesh,
            api,
            store: file.store(dir)?,
            limits: file.limits()?,
            hub: HubConfig::default(),
            attention: file.attention()?,
            log_level: file.log_level()?,
            name: identity.name,
            member: identity.member,
            site: identity.site,
            certificate: identity.certificate,
            key,
            charter,
            charter_file,
            declared: site_file.map(DeclaredSite::load),
            peers,
            warnings,
            credential_versions,
            load_failures: Vec::new(),
        })
    }

    /// Returns the path of the site file, if `node.site_file` is set.
    pub fn site_file(&self) -> Option<&Path> {
        self.declared.as_ref().map(|site| site.path.as_path())
    }

    /// Returns the node keys of the configured peers.
    pub fn peer_keys(&self) -> impl Iterator<Item = NodeKey> {
        self.peers
            .iter()
            .map(|peer| peer.certificate.certificate().key)
    }
}

/// Returns whether `error` shows that there is no file with that path. The setting may then hold something else.
fn is_absent(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::NotFound | io::ErrorKind::InvalidFilename
    )
}

/// Reads and verifies a charter file.
pub fn read_charter(path: &Path) -> Result<Charter, ConfigError> {
    let read = |source| ConfigError::Read {
        file: path.to_owned(),
        source,
    };
    let bytes = read_file(path, CHARTER_BYTES_MAX).map_err(read)?;
    Charter::decode(&bytes).map_err(|source| {
        let invalid = ConfigError::Charter {
            file: path.to_owned(),
            source,
        };
        FileKind::Charter
            .mismatch_error(path, &bytes)
            .unwrap_or(invalid)
    })
}

/// Reads a file. Fails with [`io::ErrorKind::InvalidData`] if it is larger than `bytes_max` bytes.
pub fn read_file(path: &Path, bytes_max: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?
        .take(bytes_max as u64 + 1)
        .read_to_end(&mut bytes)?;

    if bytes.len() > bytes_max {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("file exceeds the limit of {bytes_max} bytes"),
        ));
    }

    Ok(bytes)
}

/// Reads a text file like [`read_file`], and decodes it.
pub fn read_text_file(path: &Path, bytes_max: usize) -> io::Result<String> {
    decode_text(&read_file(path, bytes_max)?)
}

/// Decodes a file in UTF-8, or in the encoding of its byte order mark. Fails with [`io::ErrorKind::InvalidData`].
pub fn decode_text(bytes: &[u8]) -> io::Result<String> {
    match vatra_formats::encoding::decode(bytes, None) {
        Ok(text) => Ok(text.into_owned()),
        Err(error) => Err(io::Error::new(io::ErrorKind::InvalidData, error)),
    }
}

#[cfg(test)]
mod tests;
