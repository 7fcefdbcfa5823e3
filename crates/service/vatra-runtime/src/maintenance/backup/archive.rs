//! The backup format: a tar archive of a node directory, compressed with zstd and encrypted with age
//! (docs/design/storage.md).
//!
//! The archive ends with a manifest that lists the hash of every other file, and the node key's signature of it. age
//! alone would detect damage but not forgery, because anybody who knows a recipient can encrypt a file to it.

use std::fs::{self, File};
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Component, Path, PathBuf};

use anyhow::{Context, anyhow, ensure};
use serde::{Deserialize, Serialize};
use vatra_config::NodeConfig;
use vatra_config::backup_keys::BackupIdentities;
use vatra_config::root_recipient::RootRecipient;
use vatra_protocol::{MemberCode, NodeKey, Public, Sha256, WallMs};
use vatra_store::create_private_dir;

use crate::maintenance::files::{display_path, sync};

const MANIFEST_FILE: &str = "backup.json";
const SIGNATURE_FILE: &str = "backup.sig";
/// Domain-separation label of the signature.
const SIGNATURE_LABEL: &str = "vatra backup v2";
/// Format version of the archive.
const VERSION: u32 = 2;
/// Entries are compressed already. The fastest level suffices for free pages, indexes and the audit log.
const ZSTD_LEVEL: i32 = 1;
/// Maximum size of a manifest in bytes.
const MANIFEST_BYTES_MAX: usize = 64 << 20;
/// Maximum number of files in an archive.
const FILES_MAX: usize = 200_000;

/// Manifest of a backup: the node that it belongs to and the checksums of its files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    version: u32,
    /// Key of the node, which has signed the manifest.
    pub node: NodeKey,
    /// Name of the node.
    pub name: String,
    /// Member that owns the node.
    pub member: MemberCode,
    /// Hash of the federation's founding epoch, in hexadecimal.
    pub federation: String,
    /// Creation time.
    pub made_at: WallMs,
    /// The files in the order of the archive.
    files: Vec<FileChecksum>,
}

/// Path in the archive, size and SHA-256 hash of a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct FileChecksum {
    path: PathBuf,
    bytes: u64,
    sha256: String,
}

/// A reader that hashes and counts its data.
struct Hashing<R> {
    source: R,
    hash: Sha256,
    bytes: u64,
}

impl<R: Read> Hashing<R> {
    fn new(source: R) -> Hashing<R> {
        Hashing {
            source,
            hash: Sha256::new(),
            bytes: 0,
        }
    }

    fn finish(self, path: PathBuf) -> FileChecksum {
        FileChecksum {
            path,
            bytes: self.bytes,
            sha256: hex::encode(self.hash.finalize()),
        }
    }
}

impl<R: Read> Read for Hashing<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.source.read(buffer)?;
        self.hash.update(&buffer[..count]);
        self.bytes += count as u64;
        Ok(count)
    }
}

/// Writes an archive of `files`, each given by its path in the archive and its path on disk.
///
/// A file that has disappeared is skipped, and one that grows is cut at its initial length, because a running node
/// rotates and appends to its audit log.
pub(super) fn write(
    config: &NodeConfig,
    files: Vec<(PathBuf, PathBuf)>,
    now: WallMs,
    sink: impl Write,
) -> anyhow::Result<Manifest> {
    ensure!(
        files.len() <= FILES_MAX,
        "the node has more than {FILES_MAX} files"
    );

    // A backup that only the node's key opens is better than none. The doctor reports the missing recipient.
    let root = RootRecipient::load(&config.dir, &config.charter, config.member).ok();
    let encrypted = config
        .backup_recipients
        .encrypt(&config.key, root, BufWriter::new(sink))?;
    let mut archive = tar::Builder::new(zstd::Encoder::new(encrypted, ZSTD_LEVEL)?);
    let mut append = |path: &Path, bytes: u64, content: &mut dyn Read| {
        let mut header = tar::Header::new_gnu();
        header.set_size(bytes);
        header.set_mode(0o600);
        header.set_mtime(now.0 / 1000);
        archive.append_data(&mut header, path, content)
    };

    let mut checksums = Vec::new();
    for (name, path) in files {
        let file = match File::open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            file => file.with_context(|| display_path(&path))?,
        };
        let bytes = file.metadata()?.len();
        let mut content = Hashing::new(BufReader::with_capacity(1 << 18, file.take(bytes)));
        append(&name, bytes, &mut content)
            .with_context(|| format!("failed to archive {}", path.display()))?;
        ensure!(
            content.bytes == bytes,
            "{} was truncated during the backup; try again",
            path.display()
        );

        checksums.push(content.finish(name));
    }

    let manifest = Manifest {
        version: VERSION,
        node: config.certificate.certificate().key,
        name: config.name.clone(),
        member: config.member,
        federation: hex::encode(config.charter.founding_hash()),
        made_at: now,
        files: checksums,
    };
    let text = serde_json::to_vec_pretty(&manifest)?;
    let signature = config.key.secret().sign(SIGNATURE_LABEL, &text);
    for (name, mut content) in [(MANIFEST_FILE, &text[..]), (SIGNATURE_FILE, &signature[..])] {
        append(name.as_ref(), content.len() as u64, &mut content)?;
    }

    archive.into_inner()?.finish()?.finish()?.flush()?;
    Ok(manifest)
}

/// Extracts an archive and verifies it against its signed manifest. `place` gives the new path of each file.
///
/// Returns `None` if none of `identities` decrypts it. The caller must check whose key has signed the manifest.
pub(super) fn extract(
    source: impl Read,
    identities: &BackupIdentities,
    place: impl Fn(&Path) -> PathBuf,
) -> anyhow::Result<Option<Manifest>> {
    let Some(decrypted) = identities
        .decrypt(BufReader::new(source))
        .map_err(corrupt)?
    else {
        return Ok(None);
    };
    let mut archive = tar::Archive::new(zstd::Decoder::new(decrypted)?);

    let mut files = Vec::new();
    for entry in archive.entries().map_err(corrupt)? {
        let entry = entry.map_err(corrupt)?;
        let name = entry.path().map_err(corrupt)?.into_owned();
        let is_plain = entry.header().entry_type().is_file() && is_inside(&name);
        ensure!(
            is_plain && files.len() < FILES_MAX + 2,
            corrupt("it contains something other than a node's files")
        );

        let path = place(&name);
        files.push(extract_file(entry, name, &path)?);
    }
    // age authenticates the end of the file only when it is read.
    io::copy(&mut archive.into_inner(), &mut io::sink()).map_err(corrupt)?;

    verify_manifest(files, place).map(Some)
}

/// Writes the file `name` of an archive durably to `path`, and returns its checksum.
fn extract_file(
    entry: tar::Entry<'_, impl Read>,
    name: PathBuf,
    path: &Path,
) -> anyhow::Result<FileChecksum> {
    let dir = path.parent().unwrap_or(path);
    create_private_dir(dir).with_context(|| display_path(dir))?;
    // A running node must not lose the space for its own writes.
    crate::disk::check_space(dir, entry.size())?;

    let file = File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)
        .with_context(|| display_path(path))?;
    let mut writer = BufWriter::with_capacity(1 << 18, file);
    let mut content = Hashing::new(entry);
    io::copy(&mut content, &mut writer).map_err(|error| match error.raw_os_error() {
        Some(_) => anyhow!(error).context(format!("failed to extract {}", name.display())),
        None => corrupt(error),
    })?;

    writer.into_inner().map_err(io::Error::from)?.sync_all()?;
    sync(dir)?;
    Ok(content.finish(name))
}

/// Consumes the manifest and its signature, which are the last two of the extracted `files`, and checks the others
/// against it.
fn verify_manifest(
    mut files: Vec<FileChecksum>,
    place: impl Fn(&Path) -> PathBuf,
) -> anyhow::Result<Manifest> {
    let mut take_last = |name: &str| {
        let name = Path::new(name);
        ensure!(
            files.pop().is_some_and(|last| last.path == name),
            corrupt("it has no manifest")
        );
        let bytes = vatra_config::read_file(&place(name), MANIFEST_BYTES_MAX).map_err(corrupt)?;
        fs::remove_file(place(name))?;
        Ok(bytes)
    };
    let signature = take_last(SIGNATURE_FILE)?;
    let text = take_last(MANIFEST_FILE)?;

    let manifest = parse_manifest(&text)?;
    let signature = signature[..].try_into().map_err(corrupt)?;
    let key = Public::new(&manifest.node.0).map_err(corrupt)?;
    key.verify(SIGNATURE_LABEL, &text, &signature)
        .map_err(corrupt)?;

    ensure!(
        manifest.files == files,
        corrupt("its files do not match its manifest")
    );
    Ok(manifest)
}

pub(super) fn parse_manifest(text: &[u8]) -> anyhow::Result<Manifest> {
    let json: serde_json::Value = serde_json::from_slice(text).map_err(corrupt)?;
    let version = &json["version"];
    ensure!(
        *version == VERSION,
        "unsupported backup version {version}; this binary supports version {VERSION}"
    );
    serde_json::from_value(json).map_err(corrupt)
}

/// Returns whether `path` is relative and cannot lead out of a directory.
pub(super) fn is_inside(path: &Path) -> bool {
    path.components()
        .all(|part| matches!(part, Component::Normal(_)))
        && path.file_name().is_some()
}

fn corrupt(cause: impl std::fmt::Display) -> anyhow::Error {
    anyhow!("the file is corrupt, truncated or not a backup ({cause}); use another backup")
}
