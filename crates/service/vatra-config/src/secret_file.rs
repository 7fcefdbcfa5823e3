//! Reading of the files that contain a key or a password, with a check of their permissions.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Maximum size of a secret file in bytes.
pub(crate) const BYTES_MAX: usize = 4096;
/// The mode with which Kubernetes and systemd supply a secret. The file belongs to root, and the service has access
/// through the group or through an ACL, which appears in the group bits.
const SUPPLIED_MODE: u32 = 0o440;

/// Who may be able to read a secret file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Readers {
    /// Only the owner.
    Owner,
    /// Also the group, if the file is read-only. A file that is shared by accident is usually writable.
    OwnerAndGroup,
}

/// Reads a secret file, following symbolic links.
///
/// Fails with [`io::ErrorKind::InvalidData`] if the file has more readers than `readers`, is not a regular file or is
/// too large. No error includes the content.
pub(crate) fn read(path: &Path, readers: Readers) -> io::Result<String> {
    let invalid = |problem: String| io::Error::new(io::ErrorKind::InvalidData, problem);

    // Check the open file, because Kubernetes can switch a symbolic link at any time.
    let file = File::open(path)?;
    let metadata = file.metadata()?;
    if !metadata.is_file() {
        return Err(invalid("not a regular file".to_owned()));
    }

    let mode = metadata.mode() & 0o7777;
    let is_private = mode & 0o077 == 0;
    let is_supplied = readers == Readers::OwnerAndGroup && mode == SUPPLIED_MODE;
    if !is_private && !is_supplied {
        let alternative = match readers {
            Readers::Owner => "",
            Readers::OwnerAndGroup => ", or 0440 for a mounted secret",
        };
        return Err(invalid(format!(
            "mode {mode:04o} allows access by other users; expected 0600 (run chmod 600 {}){alternative}",
            path.display()
        )));
    }

    let mut bytes = Vec::new();
    file.take(BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > BYTES_MAX {
        return Err(invalid(format!(
            "file exceeds the limit of {BYTES_MAX} bytes"
        )));
    }

    super::decode_text(&bytes)
}
