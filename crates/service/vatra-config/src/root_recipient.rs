//! The recipient with which the member's root key opens a node's backups.
//!
//! The age identities are derived from the root key, so the member has no further secret to keep. A node has only their
//! public keys, in a file that the root key has signed. The signature lets the file travel on an untrusted medium, and
//! makes a node stop using it when the charter replaces that root key.

#![expect(
    deprecated,
    reason = "the age in Debian 12 and 13 creates only classic keys"
)]

use std::fmt;
use std::path::Path;

use age::{pq, x25519};
use anyhow::{Context, anyhow, bail};
use vatra_protocol::charter::Charter;
use vatra_protocol::{MemberCode, Public, Sha256};
use vatra_store::replace_file;

use crate::backup_keys::{derive, identity_texts};
use crate::keys::Key;
use crate::layout::BACKUP_RECIPIENT_FILE;
use crate::read_text_file;

/// Domain-separation label of the signature.
const SIGNATURE_LABEL: &str = "vatra backup recipient v1";
/// Maximum size of the file, in bytes.
const FILE_BYTES_MAX: usize = 8 * 1024;

/// The public age keys of a root key. It has one of each kind, because age cannot encrypt one file to both.
///
/// Its text is one line: the post-quantum key, the classic key and the signature, separated by spaces.
pub struct RootRecipient {
    pub(crate) post_quantum: pq::Recipient,
    pub(crate) classic: x25519::Recipient,
    signature: [u8; 64],
}

impl RootRecipient {
    /// Derives and signs the recipient of `root`.
    pub fn of(root: &Key) -> RootRecipient {
        let (post_quantum, classic) = derive(&root_secret(root));
        let (post_quantum, classic) = (post_quantum.to_public(), classic.to_public());
        let keys = format!("{post_quantum} {classic}");

        RootRecipient {
            post_quantum,
            classic,
            signature: root.secret().sign(SIGNATURE_LABEL, keys.as_bytes()),
        }
    }

    /// Parses the text of a recipient.
    ///
    /// # Errors
    /// Fails if the text is invalid, or is not signed by the current root key of `member` in `charter`.
    pub fn parse(
        text: &str,
        charter: &Charter,
        member: MemberCode,
    ) -> anyhow::Result<RootRecipient> {
        let [post_quantum, classic, signature] = Vec::from_iter(text.split_whitespace())[..] else {
            bail!("it is not a backup recipient");
        };
        let signature = hex::decode(signature).ok();
        let signature: [u8; 64] = signature
            .and_then(|bytes| bytes.try_into().ok())
            .context("it is not a backup recipient")?;

        let listed = charter.current().member(member);
        let root = listed.and_then(|listed| Public::new(&listed.root.0).ok());
        let keys = format!("{post_quantum} {classic}");
        if root.is_none_or(|root| {
            root.verify(SIGNATURE_LABEL, keys.as_bytes(), &signature)
                .is_err()
        }) {
            bail!("it is not signed by the current root key of {member}");
        }

        Ok(RootRecipient {
            post_quantum: post_quantum.parse().map_err(|error| anyhow!("{error}"))?,
            classic: classic.parse().map_err(|error| anyhow!("{error}"))?,
            signature,
        })
    }

    /// Reads the recipient of the node in `dir`.
    ///
    /// # Errors
    /// Fails if the file cannot be read, and in the same cases as [`RootRecipient::parse`].
    pub fn load(
        dir: &Path,
        charter: &Charter,
        member: MemberCode,
    ) -> anyhow::Result<RootRecipient> {
        let text = read_text_file(&dir.join(BACKUP_RECIPIENT_FILE), FILE_BYTES_MAX);
        let text = text.context(BACKUP_RECIPIENT_FILE)?;
        RootRecipient::parse(&text, charter, member).context(BACKUP_RECIPIENT_FILE)
    }

    /// Writes the recipient to the node directory `dir`, in place of any earlier one.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn install(&self, dir: &Path) -> anyhow::Result<()> {
        let path = dir.join(BACKUP_RECIPIENT_FILE);
        replace_file(&path, format!("{self}\n").as_bytes())
            .with_context(|| path.display().to_string())
    }
}

impl fmt::Display for RootRecipient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let signature = hex::encode(self.signature);
        write!(f, "{} {} {signature}", self.post_quantum, self.classic)
    }
}

/// Returns an age identity file that decrypts what is encrypted to the recipient of `root`. It does not reveal `root`.
pub fn identity_file(root: &Key) -> String {
    let [post_quantum, classic] = identity_texts(&root_secret(root));
    format!(
        "# Secret: decrypts the backups of all nodes of one Vatra member.\n{post_quantum}\n{classic}\n"
    )
}

/// Derives the secret of the identities. A change would make existing backups unreadable.
pub(crate) fn root_secret(root: &Key) -> [u8; 32] {
    Sha256::new()
        .chain_update("vatra root backup secret v1")
        .chain_update(root.seed())
        .finalize()
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};

    use super::*;
    use crate::backup_keys::{BackupIdentities, BackupRecipients};
    use crate::keys::{KeyKind, Purpose, write_new};
    use crate::{NodeConfig, PeerDiscovery, testing};

    #[test]
    fn recipient_needs_the_signature_of_the_members_root_key() {
        let home = tempfile::tempdir().unwrap();
        let lab = home.path().join("lab");
        let dirs = testing::lab(&lab, &["UA", "LT"], 4100, PeerDiscovery::Charter);
        let config = NodeConfig::load(&dirs[0]).unwrap();
        let is_accepted =
            |text: &str| RootRecipient::parse(text, &config.charter, config.member).is_ok();

        let [own, foreign] = ["ua", "lt"].map(|member| {
            let root = Key::load(&testing::root_key(&lab, member), KeyKind::Root).unwrap();
            RootRecipient::of(&root).to_string()
        });
        assert!(is_accepted(&own));
        assert!(!is_accepted(&foreign));

        for (part, replacement) in own.split(' ').zip(foreign.split(' ')) {
            assert!(!is_accepted(&own.replace(part, replacement)));
        }
    }

    #[test]
    fn only_the_members_root_key_opens_a_backup_of_either_kind() {
        let [root, stranger] = [(); 2].map(|()| Key::random(KeyKind::Root, Purpose::Lab).unwrap());
        let node = Key::random(KeyKind::Node, Purpose::Lab).unwrap();

        for recipients in [
            BackupRecipients::PostQuantum(Vec::new()),
            BackupRecipients::Classic(Vec::new()),
        ] {
            let recipient = Some(RootRecipient::of(&root));
            let mut writer = recipients.encrypt(&node, recipient, Vec::new()).unwrap();
            writer.write_all(b"backup").unwrap();
            let file = writer.finish().unwrap();

            let open = |key: &Key| {
                let mut identities = BackupIdentities::default();
                identities.add_root(key);

                let mut reader = identities.decrypt(file.as_slice()).unwrap()?;
                let mut content = String::new();
                reader.read_to_string(&mut content).unwrap();
                Some(content)
            };
            assert_eq!(open(&root).as_deref(), Some("backup"));
            assert_eq!(open(&stranger), None);
        }
    }

    #[test]
    fn identities_of_a_root_key_never_change() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("root.key");
        let public = "3b6a27bcceb6a42d62a3a8d02a6f0d73653215771de243a63ac048a18b59da29";
        let secret = "00".repeat(32);
        let text =
            format!("kind = \"member root\"\npublic = \"{public}\"\nsecret = \"{secret}\"\n");
        write_new(&path, text.as_bytes(), 0o600).unwrap();

        let file = identity_file(&Key::load(&path, KeyKind::Root).unwrap());
        assert_eq!(
            Vec::from_iter(file.lines().skip(1)),
            [
                "AGE-SECRET-KEY-PQ-1PF9FHTWN7YAU2P6P08RD95PRG2UAJJJC5SRJULNNM34TA84JK3QQUJH05J",
                "AGE-SECRET-KEY-1V3X5XMWFU2SYJCQY3RPM33K8M8R977AU9UYRYYHDW8GKHL0WF5DS9PFKMP",
            ]
        );
    }
}
