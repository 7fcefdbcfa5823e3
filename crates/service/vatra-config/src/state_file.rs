//! Small files in which a node keeps state. Unless it is a cache, one that cannot be read is never replaced
//! (docs/design/formats.md).

use std::io;
use std::path::Path;

use rustix::io::Errno;
use vatra_store::replace_file;

use crate::read_file;

/// The content of a state file.
pub trait StateFile: Sized {
    /// Maximum size of the file, in bytes.
    const BYTES_MAX: usize;

    /// Whether the node can do without the content, and therefore replaces an unreadable file.
    const IS_CACHE: bool = false;

    /// Parses the content. Returns `None` if it is corrupt or of another version.
    fn parse(bytes: &[u8]) -> Option<Self>;

    /// Reads the file at `path`. Returns `None` if it does not exist.
    ///
    /// # Errors
    /// Fails if the file cannot be read or parsed.
    fn read(path: &Path) -> io::Result<Option<Self>> {
        let bytes = match read_file(path, Self::BYTES_MAX) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            bytes => bytes?,
        };

        let reason = "the file is corrupt, or another version wrote it";
        let content =
            Self::parse(&bytes).ok_or(io::Error::new(io::ErrorKind::InvalidData, reason))?;
        Ok(Some(content))
    }

    /// Reads the file at `path` for a node that must run without it. The health check reports a [`StateFile::problem`].
    #[must_use]
    fn read_or_log(path: &Path) -> Option<Self> {
        Self::read(path).unwrap_or_else(|error| {
            tracing::error!(%error, file = %path.display(), "failed to read a state file; keeping it unchanged");
            None
        })
    }

    /// Returns the reason why the file at `path` cannot be read, if there is one.
    #[must_use]
    fn problem(path: &Path) -> Option<String> {
        let error = Self::read(path).err()?;

        // A lack of file descriptors says nothing about the file.
        let is_exhausted = matches!(
            Errno::from_io_error(&error),
            Some(Errno::MFILE | Errno::NFILE)
        );
        (!is_exhausted).then(|| error.to_string())
    }

    /// Replaces the file at `path` atomically with `bytes`.
    ///
    /// # Errors
    /// Fails if the present file cannot be read and is no cache, or if the new one cannot be written.
    fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
        if !Self::IS_CACHE {
            Self::read(path)?;
        }

        replace_file(path, bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Digit;

    impl StateFile for Digit {
        const BYTES_MAX: usize = 1;

        fn parse(bytes: &[u8]) -> Option<Digit> {
            bytes.first()?.is_ascii_digit().then_some(Digit)
        }
    }

    #[test]
    fn unreadable_file_is_reported_and_never_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("digit");
        assert_eq!(Digit::problem(&path), None);
        Digit::replace(&path, b"1").unwrap();
        Digit::replace(&path, b"2").unwrap();

        for unreadable in ["", "x", "12"] {
            std::fs::write(&path, unreadable).unwrap();
            assert!(Digit::problem(&path).is_some());
            Digit::replace(&path, b"3").unwrap_err();
            assert_eq!(std::fs::read_to_string(&path).unwrap(), unreadable);
        }
    }
}
