//! The age keys of backups (<https://age-encryption.org/v1>): those derived from the node's keys and from the
//! member's root key, and the operator's.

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
use super::root_recipient::{RootRecipient, root_secret};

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

    /// Returns whether none is configured.
    pub fn is_empty(&self) -> bool {
        matches!(self, BackupRecipients::PostQuantum(list) if list.is_empty())
    }

    /// Returns a writer that encrypts to these recipients, to the node `key` and to `root`. Call `finish` on it at the end.
    ///
    /// # Errors
    /// Fails if the header cannot be written to `sink`.
    pub fn encrypt<W: Write>(
        &self,
        key: &Key,
        root: Option<RootRecipient>,
        sink: W,
    ) -> anyhow::Result<StreamWriter<W>> {
        let recipients = self.with_own(key, root);
        let encryptor = Encryptor::with_recipients(recipients.iter().map(Box::as_ref))?;
        Ok(encryptor.wrap_output(sink)?)
    }

    /// Returns these recipients, and those of the same kind for the node `key` and for `root`.
    fn with_own(&self, key: &Key, root: Option<RootRecipient>) -> Vec<Box<dyn Recipient>> {
        fn boxed<R: Recipient + Clone + 'static>(
            list: &[R],
            node: R,
            root: Option<R>,
        ) -> Vec<Box<dyn Recipient>> {
            let all = list.iter().cloned().chain([node]).chain(root);
            all.map(|recipient| Box::new(recipient) as _).collect()
        }

        let (post_quantum, classic) = derive(&local_secret(key));
        match self {
            BackupRecipients::PostQuantum(list) => boxed(
                list,
                post_quantum.to_public(),
                root.map(|it| it.post_quantum),
            ),
            BackupRecipients::Classic(list) => {
                boxed(list, classic.to_public(), root.map(|it| it.classic))
            }
        }
    }
}

/// The private keys with which a restore tries to decrypt a backup.
#[derive(Default)]
pub struct BackupIdentities(Vec<Box<dyn Identity>>);

impl BackupIdentities {
    /// Returns the identities of the node in `dir`, including those from before a key rotation.
    pub fn of_node(dir: &Path, key: &Key) -> BackupIdentities {
        let mut identities = BackupIdentities::default();
        for (_, secret) in &local_secrets(dir, key) {
            identities.add_secret(secret);
        }
        identities
    }

    /// Adds the identities of the member's `root` key.
    pub fn add_root(&mut self, root: &Key) {
        self.add_secret(&root_secret(root));
    }

    fn add_secret(&mut self, secret: &[u8; 32]) {
        let (post_quantum, classic) = derive(secret);
        self.0.push(Box::new(post_quantum));
        self.0.push(Box::new(classic));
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

/// Derives one identity of each kind from `secret`.
pub(crate) fn derive(secret: &[u8; 32]) -> (pq::Identity, x25519::Identity) {
    // The age crate constructs identities only from their text form.
    let [post_quantum, classic] = identity_texts(secret);
    (
        post_quantum.parse().expect("any seed is a valid identity"),
        classic.parse().expect("any seed is a valid identity"),
    )
}

/// Derives the post-quantum and the classic identity from `secret`, in their text form.
pub(crate) fn identity_texts(secret: &[u8; 32]) -> [String; 2] {
    ["AGE-SECRET-KEY-PQ-", "AGE-SECRET-KEY-"].map(|prefix| {
        let seed = Sha256::new()
            .chain_update("vatra backup v1 ")
            .chain_update(prefix)
            .chain_update(secret)
            .finalize();
        bech32::encode_upper::<Bech32>(Hrp::parse_unchecked(prefix), &seed)
            .expect("32 bytes fit a Bech32 string")
    })
}
