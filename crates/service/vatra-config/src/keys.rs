//! Secret key files: one small TOML file per key, created readable only by its owner.
//!
//! Creating a key never overwrites a file. Loading fails if other users can access the file, because they could sign
//! with the key.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use thiserror::Error;
use vatra_protocol::Secret;
use vatra_seal::passphrase;

use super::secret_file::{self, Readers};

/// Name of the root key file in a member's key directory.
pub const ROOT_FILE: &str = "root.key";
/// Maximum number of items per directory that [`root_keys_near`] examines.
const SEARCHED_ITEMS_MAX: usize = 256;

/// Role of a key. Loading checks the kind, so that a key cannot be used in the wrong role.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyKind {
    /// Ed25519 root key of a member, which signs node certificates and charters. Kept offline.
    #[serde(rename = "member root")]
    Root,
    /// X-Wing key of a member, which decrypts records sealed to it.
    #[serde(rename = "member sealing")]
    Sealing,
    /// Ed25519 key of a node, which authenticates its links and signs its logs.
    #[serde(rename = "node")]
    Node,
}

impl KeyKind {
    fn as_str(self) -> &'static str {
        match self {
            KeyKind::Root => "member root",
            KeyKind::Sealing => "member sealing",
            KeyKind::Node => "node",
        }
    }

    fn public_of(self, seed: &[u8; 32]) -> [u8; 32] {
        match self {
            KeyKind::Root | KeyKind::Node => Secret::from_seed(seed).node_key().0,
            KeyKind::Sealing => vatra_seal::public_key(seed).id(),
        }
    }
}

/// Whether a key is for production or for a lab.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Production key.
    Real,
    /// Test key, marked by a comment in the first line of its file and by the `lab` field.
    Lab,
}

/// Error from creating or loading a key file. Existing files are never modified.
#[derive(Debug, Error)]
#[expect(missing_docs, reason = "the undocumented fields are self-explanatory")]
pub enum KeyError {
    /// A file system operation failed.
    #[error("failed to read or write key file {path}")]
    Io {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// The file already exists.
    #[error("{path} already exists; nothing was overwritten")]
    Exists { path: PathBuf },
    /// The key is encrypted, and the passphrase is missing or wrong.
    #[error("cannot decrypt key file {path}: passphrase is missing or wrong")]
    Passphrase { path: PathBuf },
    /// The file is not a valid key file of the expected kind, or other users can access it.
    #[error("key file {path}: {problem}")]
    Content {
        path: PathBuf,
        /// Description of the problem. Never includes the secret.
        problem: String,
    },
    /// The operating system's random number generator failed.
    #[error("failed to generate random bytes")]
    Random(#[from] getrandom::Error),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct KeyFile {
    kind: KeyKind,
    public: String,
    secret: String,
    #[serde(default)]
    lab: bool,
    #[serde(default)]
    passphrase: bool,
}

/// Secret key and its public key. `Debug` output omits the secret.
#[derive(Clone)]
pub struct Key {
    seed: [u8; 32],
    public: [u8; 32],
    purpose: Purpose,
}

impl std::fmt::Debug for Key {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Key(of {})", hex::encode(&self.public[..4]))
    }
}

impl Key {
    /// Generates a random key and writes it to a new file.
    pub fn create(path: &Path, kind: KeyKind, purpose: Purpose) -> Result<Key, KeyError> {
        let key = Key::random(kind, purpose)?;
        key.write(path, kind)?;
        Ok(key)
    }

    /// Generates a random key.
    pub fn random(kind: KeyKind, purpose: Purpose) -> Result<Key, KeyError> {
        let mut seed = [0; 32];
        getrandom::fill(&mut seed)?;
        Ok(Key {
            seed,
            public: kind.public_of(&seed),
            purpose,
        })
    }

    /// Writes the key to a new file with mode 0600.
    pub fn write(&self, path: &Path, kind: KeyKind) -> Result<(), KeyError> {
        write_new(path, self.to_text(kind, None)?.as_bytes(), 0o600)
    }

    /// Returns the contents of the key file, with the secret encrypted if `passphrase` is given.
    pub fn to_text(&self, kind: KeyKind, passphrase: Option<&str>) -> Result<String, KeyError> {
        let (secret, encrypted) = match passphrase {
            None => (self.seed.to_vec(), ""),
            Some(passphrase) => {
                let mut salt = [0; 16];
                getrandom::fill(&mut salt)?;
                (
                    passphrase::encrypt(&self.seed, passphrase, &salt),
                    "passphrase = true\n",
                )
            }
        };

        let (note, lab) = match self.purpose {
            Purpose::Real => ("Keep it secret", ""),
            Purpose::Lab => (
                "LAB KEY: for testing only, never use it in production",
                "lab = true\n",
            ),
        };
        Ok(format!(
            "# Vatra {} key. {note}.\nkind = \"{}\"\npublic = \"{}\"\nsecret = \"{}\"\n{encrypted}{lab}",
            kind.as_str(),
            kind.as_str(),
            hex::encode(self.public),
            hex::encode(secret)
        ))
    }

    /// Loads an unencrypted key file of the given kind.
    pub fn load(path: &Path, kind: KeyKind) -> Result<Key, KeyError> {
        Key::read(path, kind, None)
    }

    /// Loads a key file of the given kind, decrypting it with `passphrase`.
    pub fn unlock(path: &Path, kind: KeyKind, passphrase: &str) -> Result<Key, KeyError> {
        Key::read(path, kind, Some(passphrase))
    }

    fn read(path: &Path, kind: KeyKind, passphrase: Option<&str>) -> Result<Key, KeyError> {
        let content = |problem: &str| KeyError::Content {
            path: path.to_owned(),
            problem: problem.to_owned(),
        };

        // A root key is never supplied to a service, so no group needs to read it.
        let readers = match kind {
            KeyKind::Root => Readers::Owner,
            KeyKind::Sealing | KeyKind::Node => Readers::OwnerAndGroup,
        };
        let text = secret_file::read(path, readers).map_err(|source| match source.kind() {
            io::ErrorKind::InvalidData => content(&source.to_string()),
            _ => KeyError::Io {
                path: path.to_owned(),
                source,
            },
        })?;

        // Discard the parser's error, because it quotes the offending line, which may contain the secret.
        let parsed: KeyFile = toml::from_str(&text)
            .map_err(|_| content("not a key file: expected the fields kind, public and secret"))?;
        if parsed.kind != kind {
            let problem = format!(
                "found a {} key, expected a {} key",
                parsed.kind.as_str(),
                kind.as_str()
            );
            return Err(content(&problem));
        }

        let secret = hex::decode(&parsed.secret).unwrap_or_default();
        let seed = if parsed.passphrase {
            let decrypted =
                passphrase.and_then(|passphrase| passphrase::decrypt(&secret, passphrase));
            decrypted.ok_or_else(|| KeyError::Passphrase {
                path: path.to_owned(),
            })?
        } else {
            secret
                .try_into()
                .map_err(|_| content("secret must be 64 hexadecimal characters"))?
        };

        let public = kind.public_of(&seed);
        if hex::encode(public) != parsed.public {
            return Err(content(
                "public key does not match the secret: the file is corrupt",
            ));
        }

        let purpose = if parsed.lab {
            Purpose::Lab
        } else {
            Purpose::Real
        };
        Ok(Key {
            seed,
            public,
            purpose,
        })
    }

    /// Returns the public key or, for a sealing key, its ID.
    pub fn public(&self) -> [u8; 32] {
        self.public
    }

    /// Returns whether the key is for production or for a lab.
    pub fn purpose(&self) -> Purpose {
        self.purpose
    }

    /// Returns the secret as a signing key.
    pub fn secret(&self) -> Secret {
        Secret::from_seed(&self.seed)
    }

    /// Returns the 32-byte seed, for libraries that derive their own key type from it.
    pub fn seed(&self) -> &[u8; 32] {
        &self.seed
    }
}

/// Returns whether the key file at `path` has a passphrase, or `None` if it is not a readable key file.
pub fn is_encrypted(path: &Path) -> Option<bool> {
    // Opening a named pipe would block.
    if !path.is_file() {
        return None;
    }

    let text = super::read_text_file(path, secret_file::BYTES_MAX).ok()?;
    let file: KeyFile = toml::from_str(&text).ok()?;
    Some(file.passphrase)
}

/// Returns the readable root key files in `dir`, in its parent, and in the subdirectories of both.
pub(crate) fn root_keys_near(dir: &Path) -> Vec<PathBuf> {
    let dir = dir.canonicalize().unwrap_or_else(|_| dir.to_owned());
    let bases = || dir.ancestors().take(2);
    let items = bases().flat_map(|base| {
        base.read_dir()
            .into_iter()
            .flatten()
            .flatten()
            .take(SEARCHED_ITEMS_MAX)
    });
    let files = items
        .map(|item| item.path())
        .chain(bases().map(Path::to_owned))
        .map(|dir| dir.join(ROOT_FILE));
    std::collections::BTreeSet::from_iter(files.filter(|file| is_encrypted(file).is_some()))
        .into_iter()
        .collect()
}

/// Creates a file with permissions `mode`, writes `bytes` and syncs it. Fails if the file exists.
pub fn write_new(path: &Path, bytes: &[u8], mode: u32) -> Result<(), KeyError> {
    let opened = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(path);
    let written = opened.and_then(|mut file| {
        file.write_all(bytes)?;
        file.sync_all()
    });
    written.map_err(|source| match source.kind() {
        io::ErrorKind::AlreadyExists => KeyError::Exists {
            path: path.to_owned(),
        },
        _ => KeyError::Io {
            path: path.to_owned(),
            source,
        },
    })
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn key_round_trips_through_file() {
        let dir = tempfile::tempdir().unwrap();
        for kind in [KeyKind::Root, KeyKind::Sealing, KeyKind::Node] {
            let path = dir.path().join(kind.as_str());
            let created = Key::create(&path, kind, Purpose::Real).unwrap();
            let read = Key::load(&path, kind).unwrap();
            assert_eq!(
                (created.seed(), created.public()),
                (read.seed(), read.public())
            );
            assert_eq!(
                fs::metadata(&path).unwrap().permissions().mode() & 0o7777,
                0o600
            );
        }
    }

    #[test]
    fn existing_key_is_not_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node.key");
        let created = Key::create(&path, KeyKind::Node, Purpose::Real).unwrap();
        assert!(matches!(
            Key::create(&path, KeyKind::Node, Purpose::Real),
            Err(KeyError::Exists { .. })
        ));
        assert_eq!(
            Key::load(&path, KeyKind::Node).unwrap().public(),
            created.public()
        );
    }

    #[test]
    fn key_accessible_to_others_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node.key");
        Key::create(&path, KeyKind::Node, Purpose::Real).unwrap();

        for mode in [0o640, 0o604, 0o660, 0o644, 0o444, 0o460] {
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
            let error = Key::load(&path, KeyKind::Node).unwrap_err().to_string();
            assert!(
                error.contains(&format!("mode {mode:04o}")) && error.contains("chmod 600"),
                "{error}"
            );
        }
    }

    #[test]
    fn only_root_key_is_rejected_if_read_only_for_group() {
        let dir = tempfile::tempdir().unwrap();
        for kind in [KeyKind::Node, KeyKind::Sealing, KeyKind::Root] {
            let path = dir.path().join(kind.as_str());
            Key::create(&path, kind, Purpose::Real).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(0o440)).unwrap();

            let is_rejected = Key::load(&path, kind).is_err();
            assert_eq!(is_rejected, kind == KeyKind::Root, "{kind:?}");
        }
    }

    #[test]
    fn corrupt_or_wrong_kind_key_is_rejected_without_leaking_secret() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("node.key");
        Key::create(&path, KeyKind::Node, Purpose::Lab).unwrap();
        assert!(
            Key::load(&path, KeyKind::Root)
                .unwrap_err()
                .to_string()
                .contains("found a node key, expected a member root")
        );
        let text = fs::read_to_string(&path).unwrap();
        assert!(text.starts_with("# Vatra node key. LAB KEY"), "{text}");

        let secret = text
            .lines()
            .find(|line| line.starts_with("secret"))
            .unwrap()
            .to_owned();

        let corrupt = [
            text.replace("secret = \"", "secret = \"0"),
            text.replace("secret", "sceret"),
            String::new(),
        ];
        for (index, content) in corrupt.iter().enumerate() {
            let path = dir.path().join(format!("{index}.key"));
            write_new(&path, content.as_bytes(), 0o600).unwrap();
            let error = format!("{:?}", Key::load(&path, KeyKind::Node).unwrap_err());
            assert!(!error.contains(&secret[10..40]), "{error}");
        }
    }
}
