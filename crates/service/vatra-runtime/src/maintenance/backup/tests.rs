use vatra_config::keys::{Key, KeyKind, Purpose};

use super::*;

/// Creates a directory with the file layout of a store.
fn store(dir: &Path, data: &str) {
    fs::create_dir_all(dir.join("sled")).unwrap();
    for (name, text) in [
        ("FORMAT", "format"),
        ("LOCK", "7"),
        ("ballast", "000"),
        ("sled/db", data),
    ] {
        fs::write(dir.join(name), text).unwrap();
    }
}

#[test]
fn copy_excludes_runtime_files() {
    let temp = tempfile::tempdir().unwrap();
    let from = temp.path().join("store");
    let to = temp.path().join("copies/store");
    store(&from, "data");
    copy_store(Configured(&from), Named(&to)).unwrap();
    assert_eq!(fs::read(to.join("sled/db")).unwrap(), b"data");
    assert!(!to.join("LOCK").exists() && !to.join("ballast").exists());

    let mut files = Vec::new();
    list_files(&from, Path::new("store"), &mut files).unwrap();
    files.sort();
    assert_eq!(
        Vec::from_iter(files.iter().map(|(name, _)| name)),
        ["store/FORMAT", "store/sled/db"].map(Path::new)
    );
}

#[test]
fn find_store_accepts_parent_or_store_directory() {
    let temp = tempfile::tempdir().unwrap();
    assert!(
        find_store(temp.path())
            .unwrap_err()
            .to_string()
            .contains("no store found in")
    );

    store(&temp.path().join("store"), "data");
    assert_eq!(find_store(temp.path()).unwrap(), temp.path().join("store"));
    assert_eq!(
        find_store(&temp.path().join("store")).unwrap(),
        temp.path().join("store")
    );
}

#[test]
fn unusable_backup_leaves_no_new_directory_and_removes_no_old_one() {
    let temp = tempfile::tempdir().unwrap();
    let file = temp.path().join("backup.age");
    fs::write(&file, "not a backup").unwrap();
    let root = Key::random(KeyKind::Root, Purpose::Lab).unwrap();
    let backup = BackupArchive {
        file: &file,
        root: Some(&root),
        identity: None,
    };

    let existing = temp.path().join("nodes");
    fs::create_dir(&existing).unwrap();
    for dir in [existing.join("ua/kyiv-1"), existing.clone()] {
        let error = restore_archive(&dir, backup, WallMs(0), &mut |_, _| {})
            .err()
            .unwrap();
        assert!(
            error.to_string().contains("cannot use the backup"),
            "{error:#}"
        );
        assert!(verify_backup(&dir, backup, |_, _| {}).is_err());
        assert_eq!(fs::read_dir(&existing).unwrap().count(), 0);
    }
}

#[test]
fn unsupported_manifest_version_is_rejected() {
    let error = archive::parse_manifest(br#"{"version": 3, "layout": "new"}"#).unwrap_err();
    assert!(
        error.to_string().contains("unsupported backup version 3"),
        "{error}"
    );
}

#[test]
fn only_plain_relative_paths_are_inside() {
    assert!(
        ["node.toml", "store/FORMAT"]
            .map(Path::new)
            .into_iter()
            .all(is_inside)
    );
    assert!(
        !["", "/etc/hosts", "../other", "store/../.."]
            .map(Path::new)
            .into_iter()
            .any(is_inside)
    );
}
