//! Opening, updating and purging an index.

use std::fs::{self, DirBuilder, File};
use std::io::{self, BufRead, Read, Write};
use std::os::unix::fs::DirBuilderExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

use tantivy::directory::{Directory, RamDirectory, TerminatingWrite};
use tantivy::index::SegmentMeta;
use tantivy::indexer::{IndexWriterOptions, LogMergePolicy, NoMergePolicy};
use tantivy::{IndexReader, IndexSettings, IndexWriter, ReloadPolicy, TantivyError};
use thiserror::Error;
use vatra_schema::view::AlertView;

use crate::directory::FileDirectory;
use crate::document::{Document, Section};
use crate::{Searcher, document, words};

/// Name of the file in an index directory that the index leaves alone, for the saved index of sealed alerts.
pub const SEALED_FILE: &str = "sealed";

/// The files in which tantivy lists the segments, and the files that it deletes once they are unused.
const LIST_FILES: [&str; 2] = ["meta.json", ".managed.json"];
/// Memory budget of the writer in bytes. It is used only while documents are being added.
const WRITER_BYTES: usize = 24 << 20;
/// Number of documents above which a segment is not merged further. This bounds the duration of a purge.
const SEGMENT_DOCUMENTS_MAX: usize = 50_000;

/// Error returned when an index is unusable and must be rebuilt.
#[derive(Debug, Error)]
pub enum IndexError {
    /// A file could not be read or written.
    #[error("failed to access the index files")]
    Io(#[from] io::Error),
    /// tantivy reported an error.
    #[error(transparent)]
    Engine(#[from] TantivyError),
    /// A checksum does not match, or tantivy panicked.
    #[error("the index is corrupt")]
    Corrupt,
}

/// Runs `work`, converting a panic into [`IndexError::Corrupt`].
pub(crate) fn guarded<T>(work: impl FnOnce() -> Result<T, IndexError>) -> Result<T, IndexError> {
    catch_unwind(AssertUnwindSafe(work)).unwrap_or(Err(IndexError::Corrupt))
}

/// The writing side of an index. Changes become visible to new searchers at [`Index::commit`].
pub struct Index {
    engine: tantivy::Index,
    reader: IndexReader,
    /// Created on first use, because it starts three threads.
    writer: Option<IndexWriter>,
    storage: Storage,
    /// Approximate size in bytes of the uncommitted documents, or `None` if there are no uncommitted changes.
    uncommitted: Option<usize>,
}

enum Storage {
    Disk(PathBuf),
    Memory(RamDirectory),
}

impl Index {
    /// Creates an empty index that never writes to disk.
    ///
    /// # Errors
    /// Fails only if tantivy cannot initialise.
    pub fn in_memory() -> Result<Index, IndexError> {
        let directory = RamDirectory::create();
        Index::open_in(directory.clone(), Storage::Memory(directory))
    }

    /// Opens the index in the directory `path`, or creates an empty one. Files that it does not use are deleted.
    ///
    /// An index with the schema of another release is replaced by an empty one, because that is no fault.
    ///
    /// # Errors
    /// Fails if the files are unreadable or corrupt. Call [`Index::delete`].
    pub fn open(path: &Path) -> Result<Index, IndexError> {
        match Index::open_with_our_schema(path) {
            Err(IndexError::Engine(TantivyError::SchemaError(_))) => {
                Index::delete(path)?;
                Index::open_with_our_schema(path)
            }
            opened => opened,
        }
    }

    fn open_with_our_schema(path: &Path) -> Result<Index, IndexError> {
        DirBuilder::new().recursive(true).mode(0o700).create(path)?;
        guarded(|| {
            verify(path)?;
            let index = Index::open_in(FileDirectory::new(path), Storage::Disk(path.to_owned()))?;
            index.delete_unused_files()?;
            Ok(index)
        })
    }

    /// Reads what [`Index::save`] has written into an index in memory. The caller must authenticate `input`.
    ///
    /// # Errors
    /// Fails if `input` is unreadable or incomplete, or was written with a different schema.
    pub fn load(mut input: impl BufRead) -> Result<Index, IndexError> {
        let directory = RamDirectory::create();
        let mut line = String::new();

        while input.read_line(&mut line)? > 0 {
            let (name, length) = line.trim_end().split_once(' ').ok_or(IndexError::Corrupt)?;
            let length = length.parse().map_err(|_| IndexError::Corrupt)?;

            let mut file = directory
                .open_write(Path::new(name))
                .map_err(TantivyError::from)?;
            if io::copy(&mut input.by_ref().take(length), &mut file)? < length {
                return Err(IndexError::Corrupt);
            }

            file.terminate()?;
            line.clear();
        }

        guarded(|| Index::open_in(directory.clone(), Storage::Memory(directory)))
    }

    /// Commits, and then writes the files of an index in memory to `output`, each after a line with its name and size.
    ///
    /// # Errors
    /// Fails if the index is on disk, or if the commit or `output` fails.
    pub fn save(&mut self, output: &mut impl Write) -> Result<(), IndexError> {
        self.commit()?;
        guarded(|| {
            // A merge in progress would replace segments while they are being written.
            self.close_writer()?;
            self.reader.reload()?;
            let Storage::Memory(directory) = &self.storage else {
                return Err(io::Error::from(io::ErrorKind::Unsupported).into());
            };

            let mut names = segment_files(&self.engine)?;
            names.extend(LIST_FILES.map(PathBuf::from));
            for name in names {
                let file = directory.open_read(&name).map_err(TantivyError::from)?;
                let bytes = file.read_bytes()?;
                writeln!(output, "{} {}", name.display(), bytes.len())?;
                output.write_all(&bytes)?;
            }

            Ok(())
        })
    }

    /// Returns whether the committed files contain the terms of removed documents.
    ///
    /// # Errors
    /// Fails if the list of segments cannot be read.
    pub fn has_removed_terms(&self) -> Result<bool, IndexError> {
        let segments = self.engine.searchable_segment_metas()?;
        Ok(segments.iter().any(SegmentMeta::has_deletes))
    }

    /// Deletes the index in `path`, if there is one.
    ///
    /// # Errors
    /// Fails if the directory cannot be removed.
    pub fn delete(path: &Path) -> io::Result<()> {
        fs::remove_dir_all(path).or_else(|error| {
            if error.kind() == io::ErrorKind::NotFound {
                Ok(())
            } else {
                Err(error)
            }
        })
    }

    fn open_in(directory: impl Directory, storage: Storage) -> Result<Index, IndexError> {
        // Nothing is stored, so a thread that compresses stored fields would be idle.
        let settings = IndexSettings {
            docstore_compress_dedicated_thread: false,
            ..IndexSettings::default()
        };
        let engine = tantivy::Index::builder()
            .schema(document::schema())
            .settings(settings)
            .open_or_create(directory)?;
        engine
            .tokenizers()
            .register(document::ANALYZER, words::analyzer());

        let reader = engine
            .reader_builder()
            .reload_policy(ReloadPolicy::Manual)
            .try_into()?;
        Ok(Index {
            engine,
            reader,
            writer: None,
            storage,
            uncommitted: None,
        })
    }

    /// Returns a searcher for the last commit.
    #[must_use]
    pub fn searcher(&self) -> Searcher {
        Searcher(self.reader.searcher())
    }

    /// Returns the memory that the files of an in-memory index use, in bytes, or 0 for an index on disk.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        match &self.storage {
            Storage::Memory(directory) => directory.total_mem_usage(),
            Storage::Disk(_) => 0,
        }
    }

    /// Returns the approximate size in bytes of the documents added since the last commit. They may all be in memory.
    #[must_use]
    pub fn uncommitted_bytes(&self) -> usize {
        self.uncommitted.unwrap_or(0)
    }

    /// Adds `alert`, with the indicators that it includes. An earlier version with `key` must be removed first. `version`
    /// is returned by [`Searcher::for_each_document`].
    ///
    /// # Errors
    /// Fails if the writer has failed.
    pub fn add(&mut self, key: u64, version: u32, alert: &AlertView) -> Result<(), IndexError> {
        self.add_document(document::build(key, version, alert))
    }

    /// Adds only the indicators of `alert`, as a list that can stay when the rest is replaced. [Add](Index::add) the rest
    /// without them, in the same commit. `version` is returned by [`Searcher::list_version`].
    ///
    /// # Errors
    /// Fails if the writer has failed.
    pub fn add_list(
        &mut self,
        key: u64,
        version: u64,
        alert: &AlertView,
    ) -> Result<(), IndexError> {
        for document in document::build_list(key, version, alert) {
            self.add_document(document)?;
        }
        Ok(())
    }

    /// Removes the alert with `key`, if there is one. Its terms stay in the files until [`Index::purge`].
    ///
    /// # Errors
    /// Fails if the writer cannot be created.
    pub fn remove(&mut self, key: u64) -> Result<(), IndexError> {
        self.writer()?.delete_term(Section::List.term(key));
        self.remove_except_list(key)
    }

    /// Like [`Index::remove`], but keeps the alert's list for a version that is added in the same commit.
    ///
    /// # Errors
    /// Fails if the writer cannot be created.
    pub fn remove_except_list(&mut self, key: u64) -> Result<(), IndexError> {
        self.writer()?.delete_term(Section::Main.term(key));
        self.uncommitted.get_or_insert(0);
        Ok(())
    }

    /// Writes the pending changes and makes them visible to new searchers.
    ///
    /// # Errors
    /// Fails if the files cannot be written.
    pub fn commit(&mut self) -> Result<(), IndexError> {
        guarded(|| {
            if self.uncommitted.take().is_some() {
                self.writer()?.commit()?;
                self.reader.reload()?;
            }
            Ok(())
        })
    }

    /// Commits, and then rewrites every segment that has removed documents, so that no file contains their terms.
    ///
    /// # Errors
    /// Fails if a file cannot be written or deleted.
    pub fn purge(&mut self) -> Result<(), IndexError> {
        self.commit()?;
        guarded(|| {
            // A merge in progress may be copying removed documents into a new segment.
            self.close_writer()?;
            let segments = self.engine.searchable_segment_metas()?;
            let affected = Vec::from_iter(
                segments
                    .into_iter()
                    .filter(|it| it.has_deletes())
                    .map(|it| it.id()),
            );
            for segment in affected {
                let writer = self.writer()?;
                writer.set_merge_policy(Box::new(NoMergePolicy));
                writer.merge(&[segment]).wait()?;
            }

            if let Some(writer) = &self.writer {
                writer.garbage_collect_files().wait()?;
            }

            self.close_writer()?;
            self.reader.reload()?;
            self.delete_unused_files()?;

            match &self.storage {
                Storage::Disk(path) => Ok(File::open(path)?.sync_all()?),
                Storage::Memory(_) => Ok(()),
            }
        })
    }

    /// Reads all files again and compares their checksums.
    ///
    /// # Errors
    /// Fails if a file is missing, unreadable or corrupt.
    pub fn verify(&mut self) -> Result<(), IndexError> {
        self.commit()?;
        guarded(|| {
            self.close_writer()?;
            if let Storage::Disk(path) = &self.storage {
                verify(path)
            } else {
                Ok(())
            }
        })
    }

    fn add_document(&mut self, document: Document) -> Result<(), IndexError> {
        self.writer()?.add_document(document.fields)?;
        *self.uncommitted.get_or_insert(0) += document.bytes;
        Ok(())
    }

    fn writer(&mut self) -> Result<&mut IndexWriter, IndexError> {
        let writer = match self.writer.take() {
            Some(writer) => writer,
            None => {
                let options = IndexWriterOptions::builder()
                    .memory_budget_per_thread(WRITER_BYTES)
                    .num_merge_threads(1);
                let writer = self.engine.writer_with_options(options.build())?;
                let mut policy = LogMergePolicy::default();
                policy.set_max_docs_before_merge(SEGMENT_DOCUMENTS_MAX);

                // By default, every few single alerts would be merged with a segment of up to 10,000.
                policy.set_min_layer_size(100);

                // A lookup tries every value in every segment, so merge earlier than by default.
                policy.set_min_num_segments(3);
                policy.set_del_docs_ratio_before_merge(0.3);
                writer.set_merge_policy(Box::new(policy));
                writer
            }
        };
        Ok(self.writer.insert(writer))
    }

    fn close_writer(&mut self) -> Result<(), IndexError> {
        Ok(self
            .writer
            .take()
            .map_or(Ok(()), IndexWriter::wait_merging_threads)?)
    }

    /// Deletes the files that belong to no current segment. tantivy overlooks those that a crash has left unlisted.
    fn delete_unused_files(&self) -> Result<(), IndexError> {
        let Storage::Disk(path) = &self.storage else {
            return Ok(());
        };

        let mut used = segment_files(&self.engine)?;
        used.push(SEALED_FILE.into());

        for file in fs::read_dir(path)? {
            let name = PathBuf::from(file?.file_name());
            if name.extension().is_none_or(|kind| kind != "json") && !used.contains(&name) {
                self.engine
                    .directory()
                    .delete(&name)
                    .map_err(io::Error::other)?;
            }
        }

        Ok(())
    }
}

/// Returns the names of the files of the current segments.
fn segment_files(engine: &tantivy::Index) -> Result<Vec<PathBuf>, IndexError> {
    use tantivy::index::SegmentComponent::{
        Delete, FastFields, FieldNorms, Positions, Postings, Store, Terms,
    };

    let mut files = Vec::new();
    for segment in engine.searchable_segment_metas()? {
        for component in [Postings, Positions, Terms, Store, FastFields, FieldNorms] {
            files.push(segment.relative_path(component));
        }
        if segment.has_deletes() {
            files.push(segment.relative_path(Delete));
        }
    }

    Ok(files)
}

/// Compares the checksums of the index in `path`, if there is one.
fn verify(path: &Path) -> Result<(), IndexError> {
    let open = || tantivy::Index::open(FileDirectory::new(path));
    if !path.join("meta.json").try_exists()? {
        return Ok(());
    }

    for file in segment_files(&open()?)? {
        // A new directory for each file reads it from disk, and releases it afterwards.
        if !open()?
            .directory()
            .validate_checksum(&file)
            .map_err(TantivyError::from)?
        {
            return Err(IndexError::Corrupt);
        }
    }

    Ok(())
}
