//! Creation and editing of a node directory: key, certificate, `node.toml`, admin token and peers.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::Context;
use base64::Engine as _;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD};
use vatra_protocol::certificate::{
    CERTIFICATE_BYTES_MAX, NodeCertificate, SignedCertificate, check_name,
};
use vatra_protocol::{MemberCode, NodeKey, Sha256, WallMs};
use vatra_store::replace_file;
use vatra_transport::DialAddress;

use crate::keys::{Key, KeyKind, Purpose, write_new};
pub use crate::ledger_file::mark_new_member;
use crate::root_recipient::RootRecipient;
use crate::{
    ADMIN_TOKEN_FILE, CHARTER_FILE, CONFIG_FILE, ConfigFile, EngineKind, FileKind, KEY_FILE,
    PeerDiscovery, decode_certificate, ledger_file, read_charter, read_file,
};

/// Number of random bytes in an API token.
const TOKEN_BYTES: usize = 32;
/// Maximum size of a certificate file in bytes.
const CERTIFICATE_FILE_BYTES_MAX: usize = 16 * 1024;

/// Parameters of a node directory to create.
#[derive(Clone, Debug)]
pub struct NodePlan {
    /// Site name.
    pub site: String,
    /// Node name.
    pub node: String,
    /// UDP and TCP address to listen on for links.
    pub mesh: SocketAddr,
    /// TCP address to serve the API on.
    pub api: SocketAddr,
    /// How the node finds its peers.
    pub peers: PeerDiscovery,
    /// Encoded charter to install, if one is available.
    pub charter: Option<Vec<u8>>,
    /// Whether the node's key is for production or for a lab.
    pub purpose: Purpose,
    /// Storage engine.
    pub engine: EngineKind,
    /// Whether the node is certified as a relay, which has no sealing keys.
    pub relay_only: bool,
}

impl NodePlan {
    /// Creates the node directory and returns the node's certificate, signed by `root`.
    ///
    /// Writes nothing if any of the node's files already exists.
    pub fn create(
        &self,
        dir: &Path,
        member: MemberCode,
        root: &Key,
        now: WallMs,
    ) -> anyhow::Result<SignedCertificate> {
        self.check(dir)?;
        let key = Key::random(KeyKind::Node, self.purpose)?;
        let certificate = NodeCertificate {
            member,
            site: self.site.clone(),
            node: self.node.clone(),
            key: NodeKey(key.public()),
            not_before: now,
            // Use the time as the serial number, so that a renewed certificate supersedes the previous one.
            serial: now.0,
            is_relay: self.relay_only,
        };
        let certificate = certificate.sign(&root.secret())?;

        self.install(dir, &key, &certificate, now)?;
        RootRecipient::of(root).install(dir)?;
        Ok(certificate)
    }

    /// Like [`NodePlan::create`], for a `key` that has been certified already. Installs no backup recipient.
    pub fn install(
        &self,
        dir: &Path,
        key: &Key,
        certificate: &SignedCertificate,
        now: WallMs,
    ) -> anyhow::Result<()> {
        self.check(dir)?;
        let path = |name: &str| dir.join(name);
        create_private_dir(dir)?;
        key.write(&path(KEY_FILE), KeyKind::Node)?;

        let token = random_token()?;
        write_new(
            &path(ADMIN_TOKEN_FILE),
            format!("{token}\n").as_bytes(),
            0o600,
        )?;

        if let Some(charter) = &self.charter {
            write_new(&path(CHARTER_FILE), charter, 0o644)?;
        }

        ledger_file::mark_new_node(dir).with_context(|| dir.display().to_string())?;
        write_new(
            &path(CONFIG_FILE),
            self.config_text(certificate, &token, now).as_bytes(),
            0o600,
        )?;
        Ok(())
    }

    /// Validates the plan and checks that none of the node's files exists, without writing anything.
    pub fn check(&self, dir: &Path) -> anyhow::Result<()> {
        let path = |name: &str| dir.join(name);
        ensure_absent(&[
            path(CONFIG_FILE),
            path(KEY_FILE),
            path(ADMIN_TOKEN_FILE),
            path(CHARTER_FILE),
        ])?;

        check_name("site", &self.site)?;
        check_name("node", &self.node)?;
        for (option, address) in [("--mesh", self.mesh), ("--api", self.api)] {
            anyhow::ensure!(
                address.port() != 0,
                "{option} {address}: the port must not be 0"
            );
        }

        anyhow::ensure!(
            self.api.ip().is_loopback() || self.purpose == Purpose::Lab,
            "--api {}: expected a loopback address, because this port has no TLS; to serve remote clients, \
                 configure [api.tls] in node.toml",
            self.api
        );
        Ok(())
    }

    fn config_text(&self, certificate: &SignedCertificate, token: &str, now: WallMs) -> String {
        let certified = certificate.certificate();
        let lab = match self.purpose {
            Purpose::Lab => {
                "# LAB NODE: its keys were generated for testing. Do not use it in production.\n"
            }
            Purpose::Real => "",
        };
        format!(
            "{lab}# Vatra node configuration. Validate it with `vatra node check --dir DIR`.\n\n\
             [node]\nname = \"{name}\"\nmember = \"{member}\"\nsite = \"{site}\"\n\
             certificate = \"{certificate}\"\nkey_file = \"{KEY_FILE}\"\ncharter_file = \"{CHARTER_FILE}\"\n\n\
             [mesh]\nlisten = \"{mesh}\"\npeers = \"{peers}\"\n\n\
             [api]\nlisten = \"{api}\"\n\n\
             # The token is in {ADMIN_TOKEN_FILE}. Store it securely elsewhere, then delete that file.\n\
             [[api.token]]\nname = \"admin\"\nsha256 = \"{sha256}\"\nrole = \"admin\"\ntlp = \"red\"\ncreated = \"{now}\"\n\n\
             [store]\nengine = \"{engine}\"\ncache_mib = 8\n",
            name = certified.node,
            member = certified.member,
            site = certified.site,
            certificate = BASE64_STANDARD.encode(certificate.encode()),
            mesh = self.mesh,
            peers = self.peers.as_str(),
            api = self.api,
            engine = self.engine.as_str(),
            sha256 = hex::encode(Sha256::digest(token)),
        )
    }
}

/// Generates a random 256-bit API token, encoded as URL-safe base64.
pub fn random_token() -> anyhow::Result<String> {
    let mut bytes = [0; TOKEN_BYTES];
    getrandom::fill(&mut bytes).context("failed to generate random bytes")?;
    Ok(BASE64_URL_SAFE_NO_PAD.encode(bytes))
}

/// Peer to add to a node's configuration.
#[derive(Clone, Debug)]
pub struct PeerAddition {
    /// Node certificate of the peer.
    pub certificate: SignedCertificate,
    /// Address of the peer, if it is known.
    pub address: Option<DialAddress>,
    /// Whether this node dials the peer.
    pub dial: bool,
}

/// Appends peers to `node.toml`, preserving the rest of the file, including comments.
pub fn add_peers(dir: &Path, peers: &[PeerAddition]) -> anyhow::Result<()> {
    let file = ConfigFile::read(dir)?;
    let own = file.identity()?.certificate.certificate().key;
    let mut text = file.text().to_owned();
    if !text.ends_with('\n') {
        text.push('\n');
    }

    for peer in peers {
        let certified = peer.certificate.certificate();
        text.push_str(&format!(
            "\n{}\n[[peer]]\ncertificate = \"{}\"\n{}dial = {}\n",
            peer_comment(certified),
            BASE64_STANDARD.encode(peer.certificate.encode()),
            peer.address
                .iter()
                .map(|address| format!("address = \"{address}\"\n"))
                .collect::<String>(),
            peer.dial,
        ));
    }

    write_peers(dir, text, own)
}

/// Adds a peer, or updates the existing peer with the same key.
///
/// If the node directory has a charter, that charter must admit the peer.
pub fn add_peer(dir: &Path, peer: PeerAddition) -> anyhow::Result<()> {
    let _lock = lock_files(dir)?;
    let file = ConfigFile::read(dir)?;
    let identity = file.identity()?;
    let charter_path: PathBuf = dir.join(identity.charter_file);
    if fs::exists(&charter_path).with_context(|| charter_path.display().to_string())? {
        let charter = read_charter(&charter_path)?;
        charter.admit(&peer.certificate).with_context(|| {
            format!(
                "charter epoch {} does not admit the peer",
                charter.current().epoch
            )
        })?;
    }

    let certificate = BASE64_STANDARD.encode(peer.certificate.encode());
    let key = peer.certificate.certificate().key;
    match file.with_peer_changed(key, &certificate, peer.address.as_ref(), peer.dial) {
        Some(text) => write_peers(dir, text, identity.certificate.certificate().key),
        None => add_peers(dir, &[peer]),
    }
}

/// Sets the address and dial flag of an existing peer.
pub fn set_peer(
    dir: &Path,
    key: NodeKey,
    address: Option<&DialAddress>,
    dial: bool,
) -> anyhow::Result<()> {
    let _lock = lock_files(dir)?;
    let file = ConfigFile::read(dir)?;
    let own = file.identity()?.certificate.certificate().key;
    let peers = file.peers(own)?;
    let certificate = peers
        .iter()
        .map(|peer| &peer.certificate)
        .find(|signed| signed.certificate().key == key)
        .map(|signed| BASE64_STANDARD.encode(signed.encode()));
    let text = certificate.and_then(|text| file.with_peer_changed(key, &text, address, dial));
    write_peers(
        dir,
        text.context("the peer was removed by another command")?,
        own,
    )
}

/// Removes a peer from `node.toml`, preserving the rest of the file.
pub fn remove_peer(dir: &Path, peer: &NodeCertificate) -> anyhow::Result<()> {
    let _lock = lock_files(dir)?;
    let file = ConfigFile::read(dir)?;
    let own = file.identity()?.certificate.certificate().key;
    let text = file
        .without_peer(peer.key, &peer_comment(peer))
        .with_context(|| {
            let path = dir.join(CONFIG_FILE);
            format!(
                "{} has no separate [[peer]] table for {}; remove the peer manually",
                path.display(),
                peer.node
            )
        })?;
    write_peers(dir, text, own)
}

/// Returns the comment line written above a peer's table.
fn peer_comment(peer: &NodeCertificate) -> String {
    format!("# {} of {}", peer.node, peer.member)
}

/// Validates the peers in `text`, then atomically replaces `node.toml` with it.
fn write_peers(dir: &Path, text: String, own: NodeKey) -> anyhow::Result<()> {
    let path = dir.join(CONFIG_FILE);
    ConfigFile::parse(path.clone(), text.clone())?.peers(own)?;
    replace_file(&path, text.as_bytes()).with_context(|| path.display().to_string())
}

/// Formats a certificate as a text file for the operators of other nodes.
pub fn certificate_text(certificate: &SignedCertificate, mesh: SocketAddr) -> String {
    let certified = certificate.certificate();
    format!(
        "# Vatra node certificate: {} of {}, site {}, listens on {mesh}. Contains no secrets.\n# Node key {}\n{}\n",
        certified.node,
        certified.member,
        certified.site,
        certified.key,
        BASE64_STANDARD.encode(certificate.encode())
    )
}

/// Reads a certificate file in the format of [`certificate_text`].
pub fn read_certificate(path: &Path) -> anyhow::Result<SignedCertificate> {
    let file_name = || path.display().to_string();
    let bytes = read_file(path, CERTIFICATE_FILE_BYTES_MAX).with_context(file_name)?;
    if let Some(error) = FileKind::Certificate.mismatch_error(path, &bytes) {
        return Err(error.into());
    }

    let message = "not a certificate file; use the output of `vatra node show` on the other node";
    let text =
        super::decode_text(&bytes).map_err(|_| anyhow::anyhow!("{}: {message}", file_name()))?;
    let lines: Vec<&str> = text
        .lines()
        .map(str::trim)
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .collect();
    let [line] = lines[..] else {
        anyhow::bail!(
            "{}: {message} (expected one line of base64, encoding at most {CERTIFICATE_BYTES_MAX} bytes)",
            file_name()
        );
    };

    decode_certificate(line)
        .map_err(|problem| anyhow::anyhow!("{}: {message} ({problem})", file_name()))
}

/// Creates a directory and its parents, accessible only to the owner. An existing directory is left unchanged.
pub fn create_private_dir(dir: &Path) -> anyhow::Result<()> {
    vatra_store::create_private_dir(dir).with_context(|| dir.display().to_string())
}

/// Fails if any of `paths` exists. Call this before writing any of them.
pub fn ensure_absent(paths: &[PathBuf]) -> anyhow::Result<()> {
    for path in paths {
        let exists = path
            .try_exists()
            .with_context(|| path.display().to_string())?;
        anyhow::ensure!(
            !exists,
            "{} already exists; nothing was written",
            path.display()
        );
    }
    Ok(())
}

/// Locks a node directory against edits by other commands until the returned file is dropped. Fails if it is already
/// locked.
pub fn lock_files(dir: &Path) -> anyhow::Result<File> {
    let dir_name = || dir.display().to_string();
    let lock = File::open(dir).with_context(dir_name)?;
    match lock.try_lock() {
        Ok(()) => Ok(lock),
        Err(fs::TryLockError::WouldBlock) => {
            anyhow::bail!(
                "another command is modifying {}; retry when it has finished",
                dir_name()
            )
        }
        Err(fs::TryLockError::Error(error)) => Err(error).with_context(dir_name),
    }
}
