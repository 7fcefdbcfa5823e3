//! Encryption of a bundle for all members, as an age file (<https://age-encryption.org/v1>).
//!
//! A sealing key is an X-Wing key, and so is a post-quantum age key. The charter therefore has the recipients, and every
//! reading node has an identity. age has its own HPKE label, so a bundle reveals nothing about a content key.

use std::io::{self, BufRead, Cursor, Read, Write};
use std::path::Path;

use age::stream::StreamWriter;
use age::{DecryptError, Decryptor, Encryptor, pq};
use bech32::{Bech32, ByteIterExt as _, Fe32IterExt as _, Hrp};
use vatra_protocol::charter::SealingPublicKey;

use crate::keys::{Key, KeyKind};
use crate::sealing;

/// Start of an encrypted bundle.
pub const ENCRYPTED_MAGIC: [u8; 8] = *b"age-encr";

/// Maximum number of lines of the header, which has two for each of up to 64 members.
const HEADER_LINES_MAX: usize = 160;
/// Maximum size of the header, in bytes.
const HEADER_BYTES_MAX: u64 = 128 * 1024;

/// The members that can decrypt a bundle.
#[derive(Default)]
pub struct BundleRecipients(Vec<pq::Recipient>);

impl BundleRecipients {
    /// Adds the member with this sealing key. Returns `false` if the key is not usable.
    pub fn add(&mut self, key: &SealingPublicKey) -> bool {
        // The age crate constructs keys only from their text form, which exceeds the length that `bech32::encode` allows.
        let prefix = Hrp::parse_unchecked("age1pq");
        let symbols = key.as_bytes().iter().copied().bytes_to_fes();
        let text = String::from_iter(symbols.with_checksum::<Bech32>(&prefix).chars());

        text.parse().map(|recipient| self.0.push(recipient)).is_ok()
    }

    /// Starts a file in `sink`. It is complete only after [`StreamWriter::finish`].
    ///
    /// # Errors
    /// Fails if there is no recipient, or the header cannot be written.
    pub fn encrypt<W: Write>(&self, sink: W) -> anyhow::Result<StreamWriter<W>> {
        let recipients = self.0.iter().map(|it| it as &dyn age::Recipient);
        Ok(Encryptor::with_recipients(recipients)?.wrap_output(sink)?)
    }
}

/// The sealing keys with which a member decrypts bundles.
pub struct BundleKeys(Vec<pq::Identity>);

impl BundleKeys {
    /// Converts sealing keys.
    #[must_use]
    pub fn new(keys: &[Key]) -> BundleKeys {
        let identity = |key: &Key| {
            let prefix = Hrp::parse_unchecked("AGE-SECRET-KEY-PQ-");
            let text = bech32::encode_upper::<Bech32>(prefix, key.seed())
                .expect("32 bytes fit a Bech32 string");
            text.parse().expect("any seed is a valid identity")
        };
        BundleKeys(keys.iter().map(identity).collect())
    }

    /// Loads the keys of the node in `dir`.
    ///
    /// # Errors
    /// Fails if a key file cannot be read.
    pub fn of_node(dir: &Path) -> anyhow::Result<BundleKeys> {
        let mut keys = Vec::new();
        for path in sealing::files(dir)? {
            keys.push(Key::load(&path, KeyKind::Sealing)?);
        }

        Ok(BundleKeys::new(&keys))
    }

    /// Returns a reader of the bundle in the encrypted file `source`.
    ///
    /// # Errors
    /// Fails with [`io::ErrorKind::InvalidData`] if none of the keys fits, and so does the reader if the file is corrupt
    /// or truncated.
    pub fn decrypt<R: BufRead>(&self, mut source: R) -> io::Result<impl Read + use<R>> {
        let header = read_header(&mut source)?;
        let identities = self.0.iter().map(|it| it as &dyn age::Identity);
        let decrypted = Decryptor::new_buffered(Cursor::new(header).chain(source))
            .and_then(|decryptor| decryptor.decrypt(identities));

        match decrypted {
            Ok(reader) => Ok(Plaintext(reader)),
            Err(DecryptError::NoMatchingKeys) if self.0.is_empty() => Err(invalid(
                "the file is encrypted, and there is no sealing key here",
            )),
            Err(DecryptError::NoMatchingKeys) => Err(invalid(
                "the file is encrypted for other sealing keys, or corrupt",
            )),
            Err(DecryptError::Io(error)) => Err(read_error(error)),
            Err(_) => Err(corrupt()),
        }
    }
}

/// A decrypting reader that reports all damage in one way.
struct Plaintext<R>(R);

impl<R: Read> Read for Plaintext<R> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        self.0.read(bytes).map_err(read_error)
    }
}

/// Reads the header, up to the line with its MAC. The bounds apply before anything in the file is authenticated.
fn read_header(source: impl BufRead) -> io::Result<Vec<u8>> {
    let mut source = source.take(HEADER_BYTES_MAX);
    let mut header = Vec::new();
    for _ in 0..HEADER_LINES_MAX {
        let start = header.len();
        source.read_until(b'\n', &mut header)?;
        if header[start..].starts_with(b"---") && header.ends_with(b"\n") {
            return Ok(header);
        }
    }

    Err(corrupt())
}

fn read_error(error: io::Error) -> io::Error {
    match error.kind() {
        io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof => corrupt(),
        _ => error,
    }
}

fn corrupt() -> io::Error {
    invalid("the file is corrupt or truncated")
}

fn invalid(message: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

#[cfg(test)]
mod tests {
    use vatra_protocol::limits::MEMBERS_MAX;
    use vatra_seal::public_key;

    use super::*;
    use crate::keys::Purpose;

    fn key() -> Key {
        Key::random(KeyKind::Sealing, Purpose::Lab).unwrap()
    }

    fn encrypt(keys: impl IntoIterator<Item = SealingPublicKey>, content: &[u8]) -> Vec<u8> {
        let mut recipients = BundleRecipients::default();
        for key in keys {
            assert!(recipients.add(&key));
        }

        let mut writer = recipients.encrypt(Vec::new()).unwrap();
        writer.write_all(content).unwrap();
        writer.finish().unwrap()
    }

    fn decrypt(keys: &[Key], file: &[u8]) -> io::Result<Vec<u8>> {
        let mut content = Vec::new();
        BundleKeys::new(keys)
            .decrypt(file)?
            .read_to_end(&mut content)?;
        Ok(content)
    }

    #[test]
    fn every_member_and_nobody_else_decrypts() {
        let members = [key(), key()];
        let file = encrypt(members.iter().map(|key| public_key(key.seed())), b"bundle");
        assert!(file.starts_with(&ENCRYPTED_MAGIC));

        for member in members {
            assert_eq!(decrypt(&[key(), member], &file).unwrap(), b"bundle");
        }
        for keys in [&[][..], &[key()]] {
            assert_eq!(
                decrypt(keys, &file).unwrap_err().kind(),
                io::ErrorKind::InvalidData
            );
        }
        assert!(!BundleRecipients::default().add(&SealingPublicKey::new([0; 1216])));
    }

    #[test]
    fn damaged_file_is_invalid_data() {
        let keys = [key()];
        let file = encrypt([public_key(keys[0].seed())], &vec![7; 70_000]);
        let first_chunk_end = file.len() - (70_000 - 65_536) - 16;

        let mut damaged = vec![[&file[..], b"more"].concat()];
        for offset in [10, 900, first_chunk_end, file.len() - 1] {
            damaged.push(file[..offset].to_vec());

            let mut flipped = file.clone();
            flipped[offset] ^= 0x10;
            damaged.push(flipped);
        }

        for file in damaged {
            assert_eq!(
                decrypt(&keys, &file).unwrap_err().kind(),
                io::ErrorKind::InvalidData
            );
        }
    }

    #[test]
    fn header_is_bounded_but_has_room_for_the_largest_federation() {
        let keys = [key()];
        let file = encrypt(vec![public_key(keys[0].seed()); MEMBERS_MAX], b"bundle");
        assert_eq!(decrypt(&keys, &file).unwrap(), b"bundle");

        let fits = |start: String| read_header(format!("{start}\n---\n").as_bytes()).is_ok();
        assert!(fits("\n".repeat(HEADER_LINES_MAX - 2)));
        assert!(!fits("\n".repeat(HEADER_LINES_MAX - 1)));
        assert!(fits("a".repeat(HEADER_BYTES_MAX as usize - 5)));
        assert!(!fits("a".repeat(HEADER_BYTES_MAX as usize - 4)));
    }
}
