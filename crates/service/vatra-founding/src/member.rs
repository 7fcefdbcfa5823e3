//! A member's key directory: the secret root and sealing keys, and the public member file.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;
use serde::{Deserialize, Serialize};
use vatra_config::keys::{Key, KeyError, KeyKind, Purpose, ROOT_FILE, write_new};
use vatra_config::privileges::as_owner;
use vatra_config::{CONFIG_FILE, FileKind, read_file, sealing};
use vatra_protocol::charter::{
    CHARTER_BYTES_MAX, CHARTER_NAME_BYTES_MAX, CharterMember, MEMBER_ADDRESSES_MAX, MemberRole,
    SealingPublicKey,
};
use vatra_protocol::{MemberCode, Public, RootKey, Sha256};
use vatra_store::replace_file;
use vatra_transport::DialAddress;

use super::{create_private_dir, ensure_absent, passphrase, read_named};

const SEALING_FILE: &str = "sealing.key";
const PUBLIC_FILE: &str = "member.toml";
/// Maximum size of a public member file in bytes.
const PUBLIC_BYTES_MAX: usize = 64 * 1024;

/// Secret root key and public identity of a member, loaded from its key directory.
#[derive(Debug)]
pub struct MemberKeys {
    /// Root key, which signs node certificates and charters.
    pub root: Key,
    /// Public identity of the member.
    pub public: PublicMember,
    /// Key directory.
    pub dir: PathBuf,
}

/// Public identity of a member: the contents of `member.toml` and of a join request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PublicMember {
    /// Member code.
    pub code: MemberCode,
    /// Member name.
    pub name: String,
    /// Public root key.
    pub root: RootKey,
    /// Public sealing key.
    pub sealing: SealingPublicKey,
    /// Initial addresses of the member's nodes. Nodes announce later address changes themselves.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<String>,
}

impl MemberKeys {
    /// Generates the keys of a new member and writes them, with the public member file, to `dir`. Never overwrites a
    /// file.
    ///
    /// A production root key is encrypted if the operator supplies a passphrase.
    pub fn create(
        dir: &Path,
        code: MemberCode,
        name: &str,
        addresses: &[DialAddress],
        purpose: Purpose,
    ) -> anyhow::Result<MemberKeys> {
        let is_printable = !name.is_empty() && !name.chars().any(char::is_control);
        anyhow::ensure!(
            is_printable && name.len() <= CHARTER_NAME_BYTES_MAX,
            "invalid member name {name:?}: expected 1 to {CHARTER_NAME_BYTES_MAX} bytes of printable text"
        );
        anyhow::ensure!(
            addresses.len() <= MEMBER_ADDRESSES_MAX,
            "too many addresses: got {}, but a member can have at most {MEMBER_ADDRESSES_MAX}",
            addresses.len()
        );

        let passphrase = if purpose == Purpose::Real {
            passphrase::read_optional()?
        } else {
            None
        };
        as_owner(dir, || {
            MemberKeys::generate(dir, code, name, addresses, purpose, passphrase.as_deref())
        })
    }

    fn generate(
        dir: &Path,
        code: MemberCode,
        name: &str,
        addresses: &[DialAddress],
        purpose: Purpose,
        passphrase: Option<&str>,
    ) -> anyhow::Result<MemberKeys> {
        ensure_absent(&[
            dir.join(ROOT_FILE),
            dir.join(SEALING_FILE),
            dir.join(PUBLIC_FILE),
        ])?;

        create_private_dir(dir)?;
        let root = Key::random(KeyKind::Root, purpose)?;
        write_new(
            &dir.join(ROOT_FILE),
            root.to_text(KeyKind::Root, passphrase)?.as_bytes(),
            0o600,
        )?;

        let sealing = Key::create(&dir.join(SEALING_FILE), KeyKind::Sealing, purpose)?;
        let public = PublicMember {
            code,
            name: name.to_owned(),
            root: RootKey(root.public()),
            sealing: vatra_seal::public_key(sealing.seed()),
            addresses: addresses.iter().map(ToString::to_string).collect(),
        };
        write_new(&dir.join(PUBLIC_FILE), public.to_text()?.as_bytes(), 0o644)?;

        Ok(MemberKeys {
            root,
            public,
            dir: dir.to_owned(),
        })
    }

    /// Returns a warning for the operator if the root key has no passphrase.
    pub fn passphrase_warning(&self) -> Option<String> {
        let path = self.dir.join(ROOT_FILE);
        as_owner(&path, || Key::load(&path, KeyKind::Root)).ok()?;
        Some(format!(
            "{} has no passphrase; set one with `vatra member passphrase`",
            path.display()
        ))
    }

    /// Copies the member's sealing keys to a node directory, so that the node can decrypt sealed records.
    pub fn install_sealing_keys(&self, node: &Path) -> anyhow::Result<()> {
        sealing::add(node, &as_owner(&self.dir, || sealing::keys_in(&self.dir))?)
    }

    /// Rewrites the root key file, encrypted with `passphrase`, or unencrypted if it is `None`.
    pub fn set_passphrase(&self, passphrase: Option<&str>) -> anyhow::Result<()> {
        let path = self.dir.join(ROOT_FILE);
        let text = self.root.to_text(KeyKind::Root, passphrase)?;
        as_owner(&path, || {
            replace_file(&path, text.as_bytes()).with_context(|| path.display().to_string())
        })
    }

    /// Loads a key directory, requesting the passphrase if the root key is encrypted.
    ///
    /// Fails if the root key does not match the public member file.
    pub fn load(dir: &Path) -> anyhow::Result<MemberKeys> {
        let public = PublicMember::read(&dir.join(PUBLIC_FILE))?;
        let root = as_owner(dir, || {
            match Key::load(&dir.join(ROOT_FILE), KeyKind::Root) {
                Err(KeyError::Passphrase { path }) => passphrase::unlock(&path),
                root => Ok(root?),
            }
        })?;
        anyhow::ensure!(
            root.public() == public.root.0,
            "{}: `root` does not match the key in {ROOT_FILE}",
            dir.join(PUBLIC_FILE).display()
        );

        Ok(MemberKeys {
            root,
            public,
            dir: dir.to_owned(),
        })
    }
}

/// Returns whether a file is a join request or a public member file, which share one format.
pub fn is_request(path: &Path) -> anyhow::Result<bool> {
    let bytes = read_named(path, PUBLIC_BYTES_MAX.max(CHARTER_BYTES_MAX * 4))
        .with_context(|| path.display().to_string())?;
    Ok(FileKind::detect(&bytes) == Some(FileKind::Request))
}

impl PublicMember {
    /// Reads a public member file, or the `member.toml` inside `path` if it is a directory.
    pub fn read(path: &Path) -> anyhow::Result<PublicMember> {
        as_owner(path, || PublicMember::read_as_current_user(path))
    }

    fn read_as_current_user(path: &Path) -> anyhow::Result<PublicMember> {
        let path: PathBuf = if fs::metadata(path).is_ok_and(|metadata| metadata.is_dir()) {
            anyhow::ensure!(
                !path.join(CONFIG_FILE).exists(),
                "{} is a node directory; specify the member's key directory, such as ua-keys",
                path.display()
            );
            path.join(PUBLIC_FILE)
        } else {
            path.to_owned()
        };
        let bytes =
            read_file(&path, PUBLIC_BYTES_MAX).with_context(|| path.display().to_string())?;
        if let Some(error) = FileKind::Request.mismatch_error(&path, &bytes) {
            return Err(error.into());
        }

        let text = vatra_config::decode_text(&bytes).with_context(|| path.display().to_string())?;
        let member: PublicMember = toml::from_str(&text)
            .with_context(|| format!("{}: not a join request", path.display()))?;
        member.check().with_context(|| path.display().to_string())?;
        let fingerprint = member.fingerprint();

        // An operator may have read the fingerprint from the comment, so it must match the keys.
        let stated = text
            .lines()
            .filter(|line| line.starts_with('#'))
            .find_map(fingerprint_in);
        if let Some(stated) = stated.filter(|stated| *stated != fingerprint) {
            anyhow::bail!(
                "{}: the keys have fingerprint {fingerprint}, but the comment states {stated}; the file has \
                     been modified, so ask {} to send its request again",
                path.display(),
                member.code
            );
        }

        Ok(member)
    }

    /// Converts the member to a charter entry with the given role.
    pub(crate) fn to_charter(&self, role: MemberRole) -> CharterMember {
        let PublicMember {
            code,
            name,
            root,
            sealing,
            addresses,
        } = self.clone();
        CharterMember {
            code,
            name,
            role,
            root,
            sealing,
            addresses,
        }
    }

    /// Returns the fingerprint that operators compare by telephone before trusting the file.
    pub fn fingerprint(&self) -> String {
        fingerprint(self.code, &self.root, &self.sealing)
    }

    /// Serialises the member as a join request: TOML, preceded by a comment with the fingerprint.
    pub fn to_text(&self) -> anyhow::Result<String> {
        let fields = toml::to_string(self).context("failed to serialise member as TOML")?;
        Ok(format!(
            "# Request from {} to join a federation. Contains no secrets. Before admitting the member,\n\
             # confirm this fingerprint by telephone: {}\n{fields}",
            self.code,
            self.fingerprint()
        ))
    }

    fn check(&self) -> anyhow::Result<()> {
        Public::new(&self.root.0).context("root")?;
        for address in &self.addresses {
            address
                .parse::<DialAddress>()
                .with_context(|| format!("addresses: {address:?}"))?;
        }
        Ok(())
    }
}

/// Extracts a fingerprint (five groups of four hexadecimal digits) from the end of a comment line.
fn fingerprint_in(comment: &str) -> Option<String> {
    let (_, text) = comment.rsplit_once(": ")?;
    let is_group =
        |group: &str| group.len() == 4 && group.bytes().all(|byte| byte.is_ascii_hexdigit());
    (text.split(' ').count() == 5 && text.split(' ').all(is_group)).then(|| text.to_owned())
}

/// Returns the fingerprint of a charter member.
pub fn fingerprint_of(member: &CharterMember) -> String {
    fingerprint(member.code, &member.root, &member.sealing)
}

fn fingerprint(code: MemberCode, root: &RootKey, sealing: &SealingPublicKey) -> String {
    short_hash(&format!("vatra member v1 {code} {root} {sealing}"))
}

/// Returns the first 80 bits of the SHA-256 hash of `text`, as groups of four hexadecimal digits.
pub(crate) fn short_hash(text: &str) -> String {
    let digest = Sha256::digest(text);
    let text = hex::encode(&digest[..10]);
    let groups: Vec<&str> = (0..text.len())
        .step_by(4)
        .map(|start| &text[start..start + 4])
        .collect();
    groups.join(" ")
}
