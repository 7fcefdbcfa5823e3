//! Streaming encryption of a file for one member.
//!
//! The file is split into fixed-size chunks that are sealed in order with one HPKE context. The last chunk is marked in
//! the associated data, so that truncation is detected.

use std::io::{self, Read, Write};

use vatra_protocol::charter::SealingPublicKey;

use crate::keys::{self, ENC_BYTES, Receiver, SealingKeys, Sender};

/// Magic number at the start of a sealed file.
pub const SEALED_MAGIC: [u8; 8] = *b"\x89VTS\r\n\x1a\n";
const VERSION: u8 = 2;
/// Maximum payload of one chunk in bytes. A 4-byte length precedes it.
const DATA_BYTES: usize = 65_536 - 4;
const CHUNK_BYTES: usize = 65_536 + 16;

/// A writer that encrypts its input. The file is complete only after [`SealedWriter::finish`].
pub struct SealedWriter<W> {
    sink: W,
    context: Sender,
    buffer: Vec<u8>,
}

impl<W: Write> SealedWriter<W> {
    /// Starts a file for the sealing key `recipient`, bound to the federation with the founding hash `founding`.
    ///
    /// `random` seeds the encapsulation, and must be secret and freshly generated.
    ///
    /// # Errors
    /// Returns an error if the recipient's key is invalid or writing the header fails.
    pub fn new(
        mut sink: W,
        recipient: &SealingPublicKey,
        founding: &[u8; 32],
        random: &[u8; 32],
    ) -> io::Result<SealedWriter<W>> {
        let sender = keys::sender(recipient, &info(founding), random);
        let (enc, context) =
            sender.ok_or_else(|| invalid("the recipient's sealing key is invalid"))?;
        sink.write_all(&[&SEALED_MAGIC[..], &[VERSION], &enc].concat())?;

        Ok(SealedWriter {
            sink,
            context,
            buffer: Vec::new(),
        })
    }

    /// Writes the last chunk and returns the sink.
    ///
    /// # Errors
    /// Returns an error if writing fails.
    pub fn finish(mut self) -> io::Result<W> {
        self.write_chunk(true)?;
        Ok(self.sink)
    }

    fn write_chunk(&mut self, is_last: bool) -> io::Result<()> {
        let length = u32::try_from(self.buffer.len()).expect("a chunk is smaller than 64 KiB");
        let mut plain = [&length.to_le_bytes()[..], &std::mem::take(&mut self.buffer)].concat();
        plain.resize(4 + DATA_BYTES, 0);

        self.sink.write_all(
            &self
                .context
                .seal(&plain, &[u8::from(is_last)])
                .map_err(|_| invalid("the file is too long"))?,
        )
    }
}

impl<W: Write> Write for SealedWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.buffer.len() == DATA_BYTES {
            self.write_chunk(false)?;
        }
        let taken = bytes.len().min(DATA_BYTES - self.buffer.len());
        self.buffer.extend_from_slice(&bytes[..taken]);
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.sink.flush()
    }
}

/// A reader that decrypts a sealed file.
///
/// Reading a modified, truncated or extended file fails with [`io::ErrorKind::InvalidData`].
pub struct SealedReader<R> {
    source: R,
    /// Candidate HPKE contexts: one per key until the first chunk is decrypted, and then only the matching one.
    contexts: Vec<Receiver>,
    /// The next encrypted chunk, or empty at the end of the file.
    ahead: Vec<u8>,
    opened: io::Cursor<Vec<u8>>,
}

impl<R: Read> SealedReader<R> {
    /// Reads the header and decrypts the first chunk.
    ///
    /// # Errors
    /// Returns an error if the input is not a sealed file, is not sealed for any of `keys`, or is corrupt. Its kind is
    /// [`io::ErrorKind::Unsupported`] if the file has another version.
    pub fn new(
        mut source: R,
        keys: &SealingKeys,
        founding: &[u8; 32],
    ) -> io::Result<SealedReader<R>> {
        let head = read_up_to(&mut source, SEALED_MAGIC.len() + 1 + ENC_BYTES)?;
        let (&version, enc) = head
            .strip_prefix(&SEALED_MAGIC)
            .and_then(<[u8]>::split_first)
            .ok_or_else(|| invalid("the file is not a sealed file"))?;
        if version != VERSION {
            let message = format!(
                "the file is sealed with version {version}, but this release supports version {VERSION}"
            );
            return Err(io::Error::new(io::ErrorKind::Unsupported, message));
        }

        let contexts = keys.receivers(enc, &info(founding)).collect();
        let ahead = read_up_to(&mut source, CHUNK_BYTES)?;
        let mut reader = SealedReader {
            source,
            contexts,
            ahead,
            opened: io::Cursor::default(),
        };
        reader.open_chunk()?;
        Ok(reader)
    }

    fn open_chunk(&mut self) -> io::Result<()> {
        // Read one chunk ahead, because the associated data depends on whether this chunk is the last.
        let next = read_up_to(&mut self.source, CHUNK_BYTES)?;
        let open = |mut context: Receiver| {
            let plain = context
                .open(&self.ahead, &[u8::from(next.is_empty())])
                .ok()?;
            let (length, rest) = plain.split_first_chunk()?;
            let length = usize::try_from(u32::from_le_bytes(*length)).ok()?;
            Some((rest.get(..length)?.to_vec(), context))
        };

        let opened = self.contexts.drain(..).find_map(open);
        let (data, context) = opened
            .ok_or_else(|| invalid("the file is sealed for another key, corrupt or truncated"))?;

        self.contexts = vec![context];
        self.ahead = next;
        self.opened = io::Cursor::new(data);
        Ok(())
    }
}

impl<R: Read> Read for SealedReader<R> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        loop {
            let count = self.opened.read(bytes)?;
            if count > 0 || bytes.is_empty() || self.ahead.is_empty() {
                return Ok(count);
            }
            self.open_chunk()?;
        }
    }
}

fn read_up_to(source: &mut impl Read, count: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(count);
    source.take(count as u64).read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn info(founding: &[u8; 32]) -> Vec<u8> {
    [&b"vatra sealed bundle v1"[..], founding].concat()
}

fn invalid(message: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}
