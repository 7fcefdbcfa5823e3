//! The age keys of backups (<https://age-encryption.org/v1>): those derived from the node's keys, and the operator's.

#![expect(
    deprecated,
    reason = "the age in Debian 12 and 13 creates only classic keys"
)]

use std::io::{BufRead, Read, Write};
use std::path::Path;

use age::stream::StreamWriter;
use age::{DecryptError, Decryptor, Encryptor, Identity, IdentityFile, Recipient, pq, x25519};
use bech32::{Bech32, Hrp};
use vatra_protocol::Sha256;

use super::keys::Key;
use super::retired_keys::{local_secret, local_secrets};

/// The recipients in `backup.recipients`. age cannot encrypt one file to both kinds.
#[derive(Clone, Debug)]
pub enum BackupRecipients {
    /// Hybrid ML-KEM-768 and X25519 recipients. Empty if none is configured.
    PostQuantum(Vec<pq::Recipient>),
    /// X25519 recipients, which every version of age supports.
    Classic(Vec<x25519::Recipient>),
}

impl Default for BackupRecipients {
    fn default() -> BackupRecipients {
        BackupRecipients::PostQuantum(Vec::new())
    }
}

impl BackupRecipients {
    /// Adds a recipient. The error describes the valid values.
    pub(crate) fn add(&mut self, text: &str) -> Result<(), &'static str> {
        match (&mut *self, text.parse(), text.parse()) {
            (BackupRecipients::PostQuantum(list), Ok(recipient), _) => list.push(recipient),
            (BackupRecipients::Classic(list), _, Ok(recipient)) => list.push(recipient),
            (BackupRecipients::PostQuantum(list), _, Ok(first)) if list.is_empty() => {
                *self = BackupRecipients::Classic(vec![first]);
            }
            (_, Err(_), Err(_)) => {
                return Err(
                    "expected a public key that starts with age1, as `age-keygen` prints it",
                );
            }
            _ => {
                return Err(
                    "post-quantum recipients (age1pq1) cannot be combined with other recipients",
                );
            }
        }

        Ok(())
    }

    /// Returns whether only the node's own key can decrypt its backups.
    pub fn is_empty(&self) -> bool {
        matches!(self, BackupRecipients::PostQuantum(list) if list.is_empty())
    }

    /// Returns a writer that encrypts to these recipients and to the node `key`. Call `finish` on it at the end.
    ///
    /// # Errors
    /// Fails if the header cannot be written to `sink`.
    pub fn encrypt<W: Write>(&self, key: &Key, sink: W) -> anyhow::Result<StreamWriter<W>> {
        let recipients = self.with_node(key);
        let encryptor = Encryptor::with_recipients(recipients.iter().map(Box::as_ref))?;
        Ok(encryptor.wrap_output(sink)?)
    }

    /// Returns these recipients, and one of the same kind for the node `key`.
    fn with_node(&self, key: &Key) -> Vec<Box<dyn Recipient>> {
        fn boxed<R: Recipient + Clone + 'static>(list: &[R], own: R) -> Vec<Box<dyn Recipient>> {
            list.iter()
                .cloned()
                .chain([own])
                .map(|recipient| Box::new(recipient) as _)
                .collect()
        }

        let (post_quantum, classic) = derive(&local_secret(key));
        match self {
            BackupRecipients::PostQuantum(list) => boxed(list, post_quantum.to_public()),
            BackupRecipients::Classic(list) => boxed(list, classic.to_public()),
        }
    }
}

/// The private keys with which a restore tries to decrypt a backup.
#[derive(Default)]
pub struct BackupIdentities(Vec<Box<dyn Identity>>);

impl BackupIdentities {
    /// Returns the identities of the node in `dir`, including those from before a key rotation.
    pub fn of_node(dir: &Path, key: &Key) -> BackupIdentities {
        let mut identities: Vec<Box<dyn Identity>> = Vec::new();
        for (_, secret) in &local_secrets(dir, key) {
            let (post_quantum, classic) = derive(secret);
            identities.push(Box::new(post_quantum));
            identities.push(Box::new(classic));
        }
        BackupIdentities(identities)
    }

    /// Adds the identities in the `content` of a file that `age-keygen` has written.
    ///
    /// # Errors
    /// Fails if the content is not an identity file.
    pub fn add_file(&mut self, content: &[u8]) -> anyhow::Result<()> {
        for identity in
            IdentityFile::from_buffer(super::decode_text(content)?.as_bytes())?.into_identities()?
        {
            self.0.push(identity);
        }
        Ok(())
    }

    /// Returns whether there is no identity.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns a reader for the plaintext of `source`, or `None` if it is not encrypted to any of the identities.
    ///
    /// # Errors
    /// Fails if the header cannot be read or is corrupt.
    pub fn decrypt<R: BufRead>(
        &self,
        source: R,
    ) -> Result<Option<impl Read + use<R>>, DecryptError> {
        let decryptor = Decryptor::new_buffered(source)?;
        match decryptor.decrypt(self.0.iter().map(Box::as_ref)) {
            Err(DecryptError::NoMatchingKeys) => Ok(None),
            decrypted => decrypted.map(Some),
        }
    }
}

fn derive(secret: &[u8; 32]) -> (pq::Identity, x25519::Identity) {
    // The age crate constructs identities only from their text form.
    let text = |prefix: &str| {
        let seed = Sha256::new()
            .chain_update("vatra backup v1 ")
            .chain_update(prefix)
            .chain_update(secret)
            .finalize();
        bech32::encode_upper::<Bech32>(Hrp::parse_unchecked(prefix), &seed)
            .expect("32 bytes fit a Bech32 string")
    };

    let post_quantum = text("AGE-SECRET-KEY-PQ-").parse();
    let classic = text("AGE-SECRET-KEY-").parse();
    (
        post_quantum.expect("any seed is a valid identity"),
        classic.expect("any seed is a valid identity"),
    )
}
