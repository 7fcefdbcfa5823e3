//! End-to-end encryption ("sealing") of logs and files, so that only their audience can read them.
//!
//! The changes of a sealed log are encrypted under one random [`LogKey`]. Entry 0 wraps that key with HPKE (RFC 9180)
//! for the sealing key of each of the log's [`Readers`]. Other nodes verify and relay the entries without being able to
//! read them. Section 13 of `docs/reference/protocol.md` specifies the format, and `docs/concepts/sealing.md` describes
//! what each party can learn.
//!
//! This crate performs no I/O of its own and uses no clock or random number generator. Keys and random bytes are
//! arguments.
//!
//! # Main types
//!
//! - [`SealingKeys`] holds a node's secret keys.
//! - [`Readers`] is an audience with the public key of each member.
//! - [`SealedLog`] encrypts and decrypts the changes of one log.
//! - [`SealedWriter`] and [`SealedReader`] encrypt a whole file, such as a bundle, for one member.
//! - [`SettingsKey`] encrypts and authenticates settings that the nodes of one member share.
//! - [`passphrase`] encrypts a key for storage.
//!
//! # Call sequence
//!
//! The writer creates the log with [`SealedLog::new`], publishes [`SealedLog::sealing`] in entry 0, and passes each
//! change through [`SealedLog::seal`]. A reader recovers the log from entry 0 with [`SealedLog::unwrap`], and then
//! calls [`SealedLog::open`] for each change.
//!
//! # Example
//!
//! ```
//! use vatra_model::pack::Packer;
//! use vatra_model::{Audience, Incarnation, LogId, MemberCode, NodeKey, Realm};
//! use vatra_seal::{LogKey, Readers, SealedLog, SealingKeys, public_key};
//!
//! // Real secrets and seeds must come from a secure random number generator.
//! let ua: MemberCode = "UA".parse()?;
//! let lt: MemberCode = "LT".parse()?;
//! let (ua_secret, lt_secret) = ([1; 32], [2; 32]);
//!
//! // UA opens a log that only UA and LT can read.
//! let audience = Audience::try_from(vec![ua, lt])?;
//! let readers = Readers::with_keys(&audience, |member| {
//!     Some(public_key(if member == ua { &ua_secret } else { &lt_secret }))
//! });
//! let key = LogKey::derive(&[3; 32], 0);
//! let audience_id = key.audience_id(&readers);
//! let id = LogId::derive(ua, &NodeKey([4; 32]), Incarnation(1), &audience_id);
//! let writer = SealedLog::new(key, Realm::OPS, id, readers);
//! let mut packer = Packer::new();
//! let ciphertext = writer.seal(&mut packer, b"an encoded change");
//!
//! // LT recovers the log key from entry 0 and decrypts the change.
//! let keys = SealingKeys::new([&lt_secret]);
//! let reader = SealedLog::unwrap(&keys, (Realm::OPS, id, audience_id), ua, &writer.sealing())?;
//! assert_eq!(reader.open(&mut packer, &ciphertext)?, b"an encoded change");
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod cipher;
mod file;
mod keys;
mod log;
pub mod passphrase;
mod readers;
mod settings;

pub use self::cipher::{OpenError, PLAIN_BYTES_MAX};
pub use self::file::{SEALED_MAGIC, SealedReader, SealedWriter};
pub use self::keys::{SEALING_KEYS_MAX, SealingKeys, public_key};
pub use self::log::{LogKey, SealedLog, UnwrapError};
pub use self::readers::Readers;
pub use self::settings::SettingsKey;

#[cfg(test)]
mod tests;
