//! The stopped node, the backup and the bundle that each release has written. `fixtures/check.py` has the checks.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use chaos_tests::clients::{run, source_path};
use chaos_tests::lab::Lab;
use chaos_tests::prerequisites::{has_programs, libfaketime};

#[test]
fn node_directory_of_every_release_opens_in_place() -> Result<()> {
    check_every_fixture("open")
}

#[test]
fn backup_of_every_release_is_restored() -> Result<()> {
    check_every_fixture("restore")
}

#[test]
fn bundle_of_every_release_is_imported() -> Result<()> {
    check_every_fixture("import")
}

fn check_every_fixture(procedure: &str) -> Result<()> {
    let Some(faketime) = libfaketime() else {
        return Ok(());
    };
    if !has_programs(&["python3", "zstd"]) {
        return Ok(());
    }

    for archive in archives()? {
        let lab = Lab::empty(1, None)?;
        let (mesh, api) = lab.addresses(0);

        run(Command::new("python3")
            .arg("-B")
            .arg(source_path("fixtures/check.py"))
            .arg(procedure)
            .args([lab.binary(), &archive, &faketime])
            .args([mesh, api].map(|address| address.port().to_string())))
        .with_context(|| archive.display().to_string())?;
    }

    Ok(())
}

/// Returns the archives of all releases. Each release has a directory.
fn archives() -> Result<Vec<PathBuf>> {
    let mut archives = Vec::new();
    for entry in fs::read_dir(source_path("fixtures"))? {
        let release = entry?.path();
        for engine in ["redb", "sled"] {
            let archive = release.join(format!("{engine}.tar.zst"));
            if archive.is_file() {
                archives.push(archive);
            }
        }
    }

    archives.sort();
    let has_first = archives.iter().any(|it| it.ends_with("0.1.0/redb.tar.zst"));
    ensure!(has_first, "the first release is missing in {archives:?}");
    Ok(archives)
}
