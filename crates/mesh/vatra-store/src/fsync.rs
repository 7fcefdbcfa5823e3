//! Wrappers for fsync, with fault injection for unit tests.
//!
//! A missing fsync has no visible effect until the power fails. A test therefore makes the call fail, and expects the
//! error.

use std::fs::File;
use std::io;

/// Makes the content and the metadata of `file` durable.
pub(crate) fn sync_all(file: &File) -> io::Result<()> {
    #[cfg(test)]
    tests::inject_failure(file)?;

    file.sync_all()
}

/// Makes the content of `file` durable.
pub(crate) fn sync_data(file: &File) -> io::Result<()> {
    #[cfg(test)]
    tests::inject_failure(file)?;

    file.sync_data()
}

#[cfg(test)]
pub(crate) mod tests {
    use std::cell::RefCell;
    use std::os::unix::fs::MetadataExt;
    use std::path::{Path, PathBuf};

    use super::*;

    thread_local! {
        static FAILING_PATH: RefCell<Option<PathBuf>> = const { RefCell::new(None) };
    }

    /// Runs `work`, during which this thread cannot sync the file or directory at `path`.
    pub(crate) fn with_failing_fsync<T>(path: &Path, work: impl FnOnce() -> T) -> T {
        FAILING_PATH.set(Some(path.to_owned()));
        let result = work();
        FAILING_PATH.set(None);
        result
    }

    pub(super) fn inject_failure(file: &File) -> io::Result<()> {
        let Some(failing) = FAILING_PATH.with_borrow(|path| path.as_ref()?.metadata().ok()) else {
            return Ok(());
        };

        // An fsync that precedes the first write must not satisfy a test.
        let has_content = failing.is_dir() || failing.len() > 0;
        if has_content && failing.ino() == file.metadata()?.ino() {
            return Err(io::Error::other("injected fsync failure"));
        }
        Ok(())
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn calls_reach_the_kernel() {
        // Linux refuses to sync this device.
        let device = File::open("/dev/null").unwrap();
        assert!(sync_all(&device).is_err());
        assert!(sync_data(&device).is_err());
    }
}
