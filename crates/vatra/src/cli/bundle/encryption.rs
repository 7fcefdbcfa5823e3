//! The encryption of bundle files, which keeps their TLP:GREEN records from a courier.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::path::Path;

use anyhow::{Context, ensure};
use vatra_api_types::routes::ReadCharter;
use vatra_config::bundle_keys::{BundleKeys, BundleRecipients, ENCRYPTED_MAGIC};
use vatra_config::privileges::as_owner;
use vatra_config::sealing;
use vatra_protocol::MemberCode;
use vatra_seal::SealedWriter;

use super::summary::Summary;
use crate::cli::api::Api;
use crate::cli::input::open;
use crate::cli::print;

/// Verifies `bundle` while encrypting it into `file` for all members.
pub(super) fn encrypt(api: &Api, bundle: impl Read, file: impl Write) -> anyhow::Result<Summary> {
    let mut recipients = BundleRecipients::default();
    for member in api.call(ReadCharter { signed: false })?.members {
        if !recipients.add(&member.sealing_public_key.parse()?) {
            print::warning(&format!(
                "{} has no usable sealing key, and cannot decrypt the bundle",
                member.code
            ));
        }
    }

    let mut encrypted = recipients.encrypt(file)?;
    let summary = verify_into(bundle, &mut encrypted)?;
    encrypted.finish()?;
    Ok(summary)
}

/// Verifies `bundle` while encrypting it into `file` for `member` alone.
pub(super) fn seal(
    api: &Api,
    member: MemberCode,
    bundle: impl Read,
    file: impl Write,
) -> anyhow::Result<Summary> {
    let charter = api.call(ReadCharter { signed: false })?;
    let recipient = charter
        .members
        .iter()
        .find(|recipient| recipient.code == member)
        .with_context(|| format!("--to {member}: no such member in the charter"))?;
    let key = recipient.sealing_public_key.parse()?;
    let mut founding = [0; 32];
    hex::decode_to_slice(&charter.founding_hash, &mut founding)?;
    let mut random = [0; 32];
    getrandom::fill(&mut random).context("failed to generate random bytes")?;

    let mut sealed = SealedWriter::new(file, &key, &founding, &random)?;
    let summary = verify_into(bundle, &mut sealed)?;
    sealed.finish()?;
    Ok(summary)
}

/// Loads the sealing keys in the key directory that `--member` names.
pub(super) fn member_keys(dir: &Path) -> anyhow::Result<BundleKeys> {
    let keys = as_owner(dir, || sealing::keys_in(dir))?;
    ensure!(
        !keys.is_empty(),
        "--member {}: no sealing key is there; specify the member's key directory",
        dir.display()
    );
    Ok(BundleKeys::new(&keys))
}

/// Opens the file at `path`, and decrypts it with `keys` if it is encrypted for all members.
pub(super) fn open_with(
    path: &Path,
    keys: Option<&BundleKeys>,
) -> anyhow::Result<Box<dyn Read + Send>> {
    let mut file = BufReader::new(open(path)?);
    let head = file
        .fill_buf()
        .with_context(|| path.display().to_string())?;

    match keys.filter(|_| head.starts_with(&ENCRYPTED_MAGIC)) {
        Some(keys) => {
            let bundle = keys
                .decrypt(file)
                .with_context(|| decryption_failure(path))?;
            Ok(Box::new(bundle))
        }
        None => Ok(Box::new(file)),
    }
}

/// Returns the length of what [`open_with`] yields. Fails if the file cannot be decrypted to its end.
pub(super) fn decrypted_length(path: &Path, keys: &BundleKeys) -> anyhow::Result<u64> {
    let mut bundle = open_with(path, Some(keys))?;
    io::copy(&mut bundle, &mut io::sink()).with_context(|| decryption_failure(path))
}

fn decryption_failure(path: &Path) -> String {
    format!("failed to decrypt {}", path.display())
}

/// Summarises `bundle` while copying it to `sink`, so that no plaintext has to reach the storage medium.
fn verify_into(bundle: impl Read, sink: impl Write) -> anyhow::Result<Summary> {
    Ok(Summary::read(BufReader::new(Tee(bundle, sink)), None)?)
}

/// Reader that copies every byte it reads to a writer.
struct Tee<R, W>(R, W);

impl<R: Read, W: Write> Read for Tee<R, W> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let count = self.0.read(bytes)?;
        self.1.write_all(&bytes[..count]).map(|()| count)
    }
}
