#!/bin/sh
# Component:  crate redb 4.5.0.
# Behaviour:  A write to a full disk fails, as it should. The open database then also fails every read that misses its
#             cache, although the disk is readable, and rejects writes even after space has been freed.
# Expected:   SQLite fails only that transaction and continues. A warm cache hides the problem at first: cached reads still
#             succeed, so a health check that always reads the same row passes.
# Workaround: Drop and reopen the database after an I/O error. Opening writes to the file, so it also fails while the disk
#             is full; use a StorageBackend that buffers those writes in memory.
set -eu
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
mkdir "$dir/src"
cat > "$dir/Cargo.toml" <<'TOML'
[package]
name = "redb-full-disk"
version = "0.0.0"
edition = "2024"

[dependencies]
redb = "=4.5.0"

[workspace]
TOML
cat > "$dir/src/main.rs" <<'RUST'
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use redb::backends::InMemoryBackend;
use redb::{Database, Error, ReadableDatabase, StorageBackend, TableDefinition};

const ALERTS: TableDefinition<u64, &str> = TableDefinition::new("alerts");

/// A disk that can simulate being full. Reads always succeed.
#[derive(Debug)]
struct Disk {
    bytes: InMemoryBackend,
    is_full: Arc<AtomicBool>,
}

impl Disk {
    fn check_space(&self) -> io::Result<()> {
        if self.is_full.load(SeqCst) { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }
}

impl StorageBackend for Disk {
    fn len(&self) -> io::Result<u64> {
        self.bytes.len()
    }
    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.bytes.read(offset, out)
    }
    fn set_len(&self, len: u64) -> io::Result<()> {
        self.check_space()?;
        self.bytes.set_len(len)
    }
    fn sync_data(&self) -> io::Result<()> {
        self.check_space()?;
        self.bytes.sync_data()
    }
    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.check_space()?;
        self.bytes.write(offset, data)
    }
}

fn write(database: &Database, id: u64) -> Result<(), Error> {
    let transaction = database.begin_write()?;
    transaction.open_table(ALERTS)?.insert(id, "Substation 4 is down")?;
    Ok(transaction.commit()?)
}

fn read(database: &Database) -> Result<bool, Error> {
    let table = database.begin_read()?.open_table(ALERTS)?;
    Ok(table.get(1)?.is_some())
}

fn main() {
    let is_full = Arc::new(AtomicBool::new(false));
    let disk = Disk { bytes: InMemoryBackend::new(), is_full: Arc::clone(&is_full) };
    // Disable the cache so that the failure appears immediately.
    let database = Database::builder().set_cache_size(0).create_with_backend(disk).unwrap();
    write(&database, 1).unwrap();
    println!("read: {:?}", read(&database));
    is_full.store(true, SeqCst);
    println!("write, disk full: {:?}", write(&database, 2));
    println!("read, disk full: {:?}", read(&database));
    is_full.store(false, SeqCst);
    println!("write, space freed: {:?}", write(&database, 3));
    println!("read, space freed: {:?}", read(&database));
}
RUST
seen=$(cargo run --quiet --manifest-path "$dir/Cargo.toml" --target-dir "$dir/target")
printf '%s\n' "$seen"
# Observed: the first read and the failed write are correct; the next three operations fail with PreviousIo.
[ "$seen" = "read: Ok(true)
write, disk full: Err(Io(Kind(StorageFull)))
read, disk full: Err(PreviousIo)
write, space freed: Err(PreviousIo)
read, space freed: Err(PreviousIo)" ]
