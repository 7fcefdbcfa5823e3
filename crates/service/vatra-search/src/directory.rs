//! Index files on disk, read with `pread`.
//!
//! tantivy's own directory maps its files into memory. A read error in a mapped file raises `SIGBUS`, which would
//! terminate a node whose disk is failing. This directory also omits `fsync` on files, so that indexing never delays the
//! commit of an alert.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::ops::Range;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use tantivy::HasLen;
use tantivy::directory::error::{DeleteError, LockError, OpenReadError, OpenWriteError};
use tantivy::directory::{
    AntiCallToken, Directory, DirectoryLock, FileHandle, Lock, OwnedBytes, RamDirectory,
    TerminatingWrite, WatchCallback, WatchHandle, WritePtr,
};

/// Size in bytes up to which any file is kept in memory, to save a file descriptor.
const SMALL_FILE_BYTES: usize = 16 << 10;

/// A directory that a single process uses.
#[derive(Clone, Debug)]
pub(crate) struct FileDirectory {
    root: PathBuf,
    /// Open files. Sharing them keeps each term dictionary in memory once, however often the index is reloaded.
    open: Arc<Mutex<HashMap<PathBuf, Arc<dyn FileHandle>>>>,
    /// Holds the lock files, so that none is left behind by a crash.
    locks: RamDirectory,
}

impl FileDirectory {
    pub(crate) fn new(root: &Path) -> FileDirectory {
        FileDirectory {
            root: root.to_owned(),
            open: Arc::default(),
            locks: RamDirectory::create(),
        }
    }

    fn load(&self, path: &Path) -> io::Result<Arc<dyn FileHandle>> {
        let file = File::open(self.root.join(path))?;
        let len = usize::try_from(file.metadata()?.len()).map_err(io::Error::other)?;
        let file = OpenFile { file, len };

        // tantivy reads term dictionaries and fast fields as a whole.
        if len <= SMALL_FILE_BYTES
            || path
                .extension()
                .is_some_and(|kind| kind == "term" || kind == "fast")
        {
            return Ok(Arc::new(file.read_bytes(0..len)?));
        }

        Ok(Arc::new(file))
    }

    fn options() -> fs::OpenOptions {
        let mut options = File::options();
        options.write(true).mode(0o600);
        options
    }
}

impl Directory for FileDirectory {
    fn get_file_handle(&self, path: &Path) -> Result<Arc<dyn FileHandle>, OpenReadError> {
        if let Some(file) = self.open.lock().get(path) {
            return Ok(file.clone());
        }

        let file = self.load(path).map_err(|error| read_error(error, path))?;
        Ok(self
            .open
            .lock()
            .entry(path.to_owned())
            .or_insert(file)
            .clone())
    }

    fn delete(&self, path: &Path) -> Result<(), DeleteError> {
        self.open.lock().remove(path);
        fs::remove_file(self.root.join(path)).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => DeleteError::FileDoesNotExist(path.to_owned()),
            _ => DeleteError::IoError {
                io_error: Arc::new(error),
                filepath: path.to_owned(),
            },
        })
    }

    fn exists(&self, path: &Path) -> Result<bool, OpenReadError> {
        self.root
            .join(path)
            .try_exists()
            .map_err(|error| read_error(error, path))
    }

    fn open_write(&self, path: &Path) -> Result<WritePtr, OpenWriteError> {
        match FileDirectory::options()
            .create_new(true)
            .open(self.root.join(path))
        {
            Ok(file) => Ok(BufWriter::new(Box::new(NewFile(file)))),
            Err(error) => Err(OpenWriteError::wrap_io_error(error, path.to_owned())),
        }
    }

    fn atomic_read(&self, path: &Path) -> Result<Vec<u8>, OpenReadError> {
        fs::read(self.root.join(path)).map_err(|error| read_error(error, path))
    }

    fn atomic_write(&self, path: &Path, data: &[u8]) -> io::Result<()> {
        let path = self.root.join(path);
        let new = path.with_extension("new");
        FileDirectory::options()
            .create(true)
            .truncate(true)
            .open(&new)?
            .write_all(data)?;
        fs::rename(new, path)
    }

    fn sync_directory(&self) -> io::Result<()> {
        Ok(())
    }

    fn acquire_lock(&self, lock: &Lock) -> Result<DirectoryLock, LockError> {
        self.locks.acquire_lock(lock)
    }

    fn watch(&self, _: WatchCallback) -> tantivy::Result<WatchHandle> {
        Ok(WatchHandle::empty())
    }
}

fn read_error(error: io::Error, path: &Path) -> OpenReadError {
    match error.kind() {
        io::ErrorKind::NotFound => OpenReadError::FileDoesNotExist(path.to_owned()),
        _ => OpenReadError::wrap_io_error(error, path.to_owned()),
    }
}

#[derive(Debug)]
struct OpenFile {
    file: File,
    len: usize,
}

impl HasLen for OpenFile {
    fn len(&self) -> usize {
        self.len
    }
}

impl FileHandle for OpenFile {
    fn read_bytes(&self, range: Range<usize>) -> io::Result<OwnedBytes> {
        let mut bytes = vec![0; range.len().min(self.len)];
        self.file.read_exact_at(&mut bytes, range.start as u64)?;
        Ok(OwnedBytes::new(bytes))
    }
}

struct NewFile(File);

impl Write for NewFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl TerminatingWrite for NewFile {
    fn terminate_ref(&mut self, _: AntiCallToken) -> io::Result<()> {
        Ok(())
    }
}
