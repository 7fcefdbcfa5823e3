use super::*;
use crate::fsync::tests::with_failing_fsync;

fn format_of(dir: &Path) -> String {
    fs::read_to_string(dir.join("FORMAT")).unwrap()
}

fn create_store(dir: &Path) {
    let mut directory = StoreDirectory::acquire(dir, EngineKind::Redb).unwrap();
    fs::write(directory.data_path(), b"data").unwrap();
    directory.mark_complete().unwrap();
}

#[test]
fn new_directory_is_initialised_and_reopens() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path().join("a/store");
    let mut directory = StoreDirectory::acquire(&dir, EngineKind::Redb).unwrap();
    assert_eq!(
        format_of(&dir),
        "vatra store format 9\nengine redb\nstate creating\n"
    );

    fs::write(directory.data_path(), b"data").unwrap();
    directory.mark_complete().unwrap();
    drop(directory);
    assert_eq!(
        format_of(&dir),
        "vatra store format 9\nengine redb\nstate complete\n"
    );

    StoreDirectory::acquire(&dir, EngineKind::Redb).unwrap();
    assert_eq!(fs::read(dir.join("store.redb")).unwrap(), b"data");
}

#[test]
fn interrupted_creation_is_restarted() {
    let temp = tempfile::tempdir().unwrap();
    let directory = StoreDirectory::acquire(temp.path(), EngineKind::Redb).unwrap();
    fs::write(directory.data_path(), b"half").unwrap();
    drop(directory);
    let directory = StoreDirectory::acquire(temp.path(), EngineKind::Redb).unwrap();
    assert!(!directory.data_path().exists());
}

#[test]
fn missing_data_is_not_replaced_by_empty_store() {
    let temp = tempfile::tempdir().unwrap();
    create_store(temp.path());
    fs::remove_file(temp.path().join("store.redb")).unwrap();
    let error = StoreDirectory::acquire(temp.path(), EngineKind::Redb).unwrap_err();
    assert!(matches!(error, OpenError::DataMissing { .. }), "{error}");
}

#[test]
fn data_without_format_file_is_left_untouched() {
    let temp = tempfile::tempdir().unwrap();
    create_store(temp.path());
    fs::remove_file(temp.path().join("FORMAT")).unwrap();
    let error = StoreDirectory::acquire(temp.path(), EngineKind::Redb).unwrap_err();
    assert!(matches!(error, OpenError::Format { .. }), "{error}");
    assert!(temp.path().join("store.redb").exists());
}

#[test]
fn unsupported_format_error_names_version_and_remedy() {
    let temp = tempfile::tempdir().unwrap();
    create_store(temp.path());
    for text in [
        "vatra store format 10\nengine glacier\nmood fine\n",
        "vatra store format 8\nengine redb\nstate complete\n",
    ] {
        fs::write(temp.path().join("FORMAT"), text).unwrap();
        let error = StoreDirectory::acquire(temp.path(), EngineKind::Redb)
            .unwrap_err()
            .to_string();
        assert!(
            error.contains("this version reads format 9")
                && error.contains("move the directory away"),
            "{error}"
        );
        assert_eq!(format_of(temp.path()), text, "the file must be unchanged");
    }
}

#[test]
fn engine_mismatch_is_rejected() {
    let temp = tempfile::tempdir().unwrap();
    create_store(temp.path());
    let text = StoreDirectory::acquire(temp.path(), EngineKind::Sled)
        .unwrap_err()
        .to_string();
    assert!(
        text.contains("created with engine \"redb\", not \"sled\""),
        "{text}"
    );
}

#[test]
fn locked_directory_error_names_process() {
    let temp = tempfile::tempdir().unwrap();
    let _held = StoreDirectory::acquire(temp.path(), EngineKind::Redb).unwrap();
    let error = StoreDirectory::acquire(temp.path(), EngineKind::Redb).unwrap_err();
    assert!(
        matches!(error, OpenError::Locked { pid: Some(pid), .. } if pid == std::process::id()),
        "{error}"
    );
}

#[test]
fn malformed_format_files_are_rejected() {
    for (bytes, reason) in [
        (&b"\xff\xfe"[..], "file is not valid UTF-8"),
        (b"hello\n", "invalid header line"),
        (b"vatra store format x\n", "format version is not a number"),
        (b"vatra store format 0\n", "format version 0 is invalid"),
        (b"vatra store format 1\n", "engine line is missing"),
        (b"vatra store format 1\nengine tape\n", "unknown engine"),
        (
            b"vatra store format 1\nengine redb\n",
            "state line is missing or invalid",
        ),
    ] {
        assert_eq!(parse_format(bytes), Err(reason));
    }
}

#[test]
fn ballast_allocates_and_releases_disk_space() {
    use std::os::unix::fs::MetadataExt;
    let temp = tempfile::tempdir().unwrap();
    let directory = StoreDirectory::acquire(temp.path(), EngineKind::Redb).unwrap();
    assert!(directory.ensure_ballast());
    assert!(directory.ballast_path().metadata().unwrap().blocks() * 512 >= BALLAST_BYTES);
    assert!(directory.release_ballast());
    assert!(!directory.release_ballast());
}

#[test]
fn store_lock_and_open_store_exclude_each_other() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path().join("store");
    assert!(StoreLock::acquire(&dir).unwrap().is_none());
    assert!(!dir.exists(), "locking must not create a store");

    create_store(&dir);
    let lock = StoreLock::acquire(&dir)
        .unwrap()
        .expect("store should exist");
    assert!(matches!(
        StoreDirectory::acquire(&dir, EngineKind::Redb),
        Err(OpenError::Locked { .. })
    ));

    drop(lock);
    let open = StoreDirectory::acquire(&dir, EngineKind::Redb).unwrap();
    assert!(matches!(
        StoreLock::acquire(&dir),
        Err(OpenError::Locked { .. })
    ));
    drop(open);
}

#[test]
fn parent_is_synced_and_not_the_working_directory() {
    let sync_parent = |path: &str| crate::durable_file::sync_parent(path.as_ref());

    assert!(sync_parent("missing/file").is_err());
    assert!(sync_parent("file").is_ok());
}

#[test]
fn parent_of_a_new_directory_is_synced() {
    let temp = tempfile::tempdir().unwrap();
    let acquire = || StoreDirectory::acquire(&temp.path().join("store"), EngineKind::Redb);

    assert!(with_failing_fsync(temp.path(), acquire).is_err());
}

#[test]
fn directory_is_synced_before_it_is_marked_complete() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path().join("store");
    let mut directory = StoreDirectory::acquire(&dir, EngineKind::Redb).unwrap();

    assert!(with_failing_fsync(&dir, || directory.mark_complete()).is_err());
    assert!(format_of(&dir).ends_with("state creating\n"));
}
