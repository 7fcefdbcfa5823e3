//! Sealing: logs and files that only their audience can read.
//!
//! The changes of a sealed log are encrypted under one random [`LogKey`]. Entry 0 wraps that key for the sealing key of each
//! of its [`Readers`], by HPKE (RFC 9180). `docs/protocol.md`, section 13, has every byte; `docs/sealing.md` says who learns
//! what. Nothing here reads a clock, a disk or a source of randomness: keys and random bytes are arguments.

mod cipher;
mod file;
mod keys;
mod log;
pub mod passphrase;
mod readers;

pub use self::cipher::{OpenError, PLAIN_BYTES_MAX};
pub use self::file::{SEALED_MAGIC, SealedReader, SealedWriter};
pub use self::keys::{SEALING_KEYS_MAX, SealingKeys, public_key};
pub use self::log::{LogKey, SealedLog, UnwrapError};
pub use self::readers::Readers;

#[cfg(test)]
mod tests;
