use super::*;

/// Creates a directory with the file layout of a store.
fn store(dir: &Path, data: &str) {
    fs::create_dir_all(dir.join("sled")).unwrap();
    for (name, text) in [("FORMAT", "format"), ("LOCK", "7"), ("ballast", "000"), ("sled/db", data)] {
        fs::write(dir.join(name), text).unwrap();
    }
}

#[test]
fn copy_excludes_runtime_files() {
    let temp = tempfile::tempdir().unwrap();
    let (from, to) = (temp.path().join("store"), temp.path().join("copies/store"));
    store(&from, "data");
    let files = copy_store(Configured(&from), Named(&to)).unwrap();
    let paths: Vec<&Path> = files.iter().map(|file| file.path.as_path()).collect();
    assert_eq!(paths, [Path::new("FORMAT"), Path::new("sled/db")]);
    assert_eq!(fs::read(to.join("sled/db")).unwrap(), b"data");
    assert!(!to.join("LOCK").exists() && !to.join("ballast").exists());
    store(&from, "Data");
    let changed = copy_store(Configured(&from), Named(&temp.path().join("again"))).unwrap();
    assert_eq!((files[0] == changed[0], files[1] == changed[1]), (true, false), "checksums must reflect file contents");
}

#[test]
fn exchange_keeps_replaced_store() {
    let temp = tempfile::tempdir().unwrap();
    let path = |name: &str| temp.path().join(name);
    store(&path("staged"), "new");
    assert_eq!(exchange(&path("store"), &path("staged"), &path("aside")).unwrap(), None);
    store(&path("staged"), "newer");
    assert_eq!(exchange(&path("store"), &path("staged"), &path("aside")).unwrap(), Some(path("aside")));
    let data = |name: &str| fs::read_to_string(path(name).join("sled/db")).unwrap();
    assert_eq!((data("store").as_str(), data("aside").as_str()), ("newer", "new"));
    assert!(!path("staged").exists());
}

#[test]
fn find_store_accepts_parent_or_store_directory() {
    let temp = tempfile::tempdir().unwrap();
    assert!(find_store(temp.path()).unwrap_err().to_string().contains("no store found in"));
    store(&temp.path().join("store"), "data");
    assert_eq!(find_store(temp.path()).unwrap(), temp.path().join("store"));
    assert_eq!(find_store(&temp.path().join("store")).unwrap(), temp.path().join("store"));
}

#[test]
fn unsupported_manifest_version_is_rejected() {
    let temp = tempfile::tempdir().unwrap();
    assert_eq!(read_manifest(temp.path()).unwrap(), None);
    let manifest = |version: u32| {
        let text = format!(
            r#"{{"version":{version},"node":"00","name":"ua-1","member":"UA","federation":"11","made_at_ms":5,"files":[]}}"#
        );
        fs::write(temp.path().join(MANIFEST_FILE), text).unwrap();
        read_manifest(temp.path())
    };
    assert_eq!(manifest(1).unwrap().unwrap().name, "ua-1");
    assert!(manifest(2).unwrap_err().to_string().contains("unsupported backup version 2"));
}
