//! End-to-end encryption ("sealing") of entries and files, so that only their audience can read them.
//!
//! The changes of a sealed entry are encrypted under a random [`ContentKey`]. An earlier entry of the same log, the key
//! announcement, wraps that key with HPKE (RFC 9180) and the hybrid post-quantum KEM X-Wing for the sealing key of each of its [`Readers`]. Other nodes verify
//! and relay the entries without being able to read them. Section 13 of `docs/reference/protocol.md` specifies the
//! format, and `docs/concepts/sealing.md` describes what each party can learn.
//!
//! This crate performs no I/O of its own and uses no clock or random number generator. Keys and random bytes are
//! arguments.
//!
//! # Main types
//!
//! - [`SealingKeys`] holds a node's secret keys.
//! - [`Readers`] is an audience with the public key of each member.
//! - [`ContentKey`] encrypts and decrypts the changes for one audience in one log.
//! - [`SealedWriter`] and [`SealedReader`] encrypt a whole file, such as a bundle, for one member.
//! - [`SettingsKey`] encrypts and authenticates settings that the nodes of one member share.
//! - [`passphrase`] encrypts a key for storage.
//! - [`addresses`] encrypts the internal addresses of a node for a sibling.
//!
//! # Call sequence
//!
//! The writer creates a key with [`ContentKey::derive`], signs an entry with its [`ContentKey::announcement`], and
//! passes each change through [`ContentKey::seal`]. A reader recovers the key from that entry with
//! [`ContentKey::unwrap`], and then calls [`ContentKey::open`] for each change.
//!
//! # Example
//!
//! ```
//! use vatra_protocol::pack::Packer;
//! use vatra_protocol::{Audience, Class, Entry, EntryDraft, EntryHash, Hlc, LogId, MemberCode, Secret, Seq};
//! use vatra_seal::{ContentKey, Readers, SealingKeys, public_key};
//!
//! // Real secrets and seeds must come from a secure random number generator.
//! let ua: MemberCode = "UA".parse()?;
//! let lt: MemberCode = "LT".parse()?;
//! let ua_secret = [1; 32];
//! let lt_secret = [2; 32];
//!
//! // In entry 1 of its log, UA announces a key that only UA and LT can unwrap.
//! let audience = Audience::try_from(vec![ua, lt])?;
//! let readers = Readers::with_keys(&audience, |member| {
//!     Some(public_key(if member == ua { &ua_secret } else { &lt_secret }))
//! });
//! let log = LogId([4; 16]);
//! let seq = Seq(1);
//! let writer = ContentKey::derive(&[3; 32], log, seq, readers);
//! let realm = writer.realm();
//! let key = Some(writer.reference());
//! let prev = EntryHash([5; 32]);
//! let draft = EntryDraft { realm, log, seq, prev, hlc: Hlc(1), class: Class::Flash, key };
//! let entry = Entry::sign(&draft, writer.announcement().to_changes(), &Secret::from_seed(&[6; 32]))?;
//! let mut packer = Packer::new();
//! let ciphertext = writer.seal(&mut packer, b"an encoded change");
//!
//! // LT recovers the key from the announcement and decrypts the change.
//! let keys = SealingKeys::new([&lt_secret]);
//! let reader = ContentKey::unwrap(&keys, entry.entry(), ua)?;
//! assert_eq!(reader.open(&mut packer, &ciphertext)?, b"an encoded change");
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

pub mod addresses;
mod cipher;
mod content;
mod file;
mod keys;
pub mod passphrase;
mod readers;
mod settings;

pub use self::cipher::{OpenError, PLAIN_BYTES_MAX};
pub use self::content::{ContentKey, UnwrapError};
pub use self::file::{SEALED_MAGIC, SealedReader, SealedWriter};
pub use self::keys::{SEALING_KEYS_MAX, SealingKeys, public_key};
pub use self::readers::Readers;
pub use self::settings::SettingsKey;

#[cfg(test)]
mod tests;
