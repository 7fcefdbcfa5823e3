//! Offline maintenance of a node's store: inspection, integrity check, rebuild, backup, restore and key rotation.

mod backup;
pub mod damaged;
mod files;
mod fsck;
pub mod heads;
mod rebuild;
mod rekey;
mod relay;
pub mod revoked;
mod stopped;

pub use self::backup::{
    BackupArchive, Manifest, Restoration, back_up, back_up_snapshot, external_files, record_backup,
    restore_archive, restore_copy, verify_backup,
};
pub use self::files::check_store_location;
pub use self::fsck::is_damaged;
pub use self::fsck::{FsckOutcome, fsck};
pub use self::heads::stored_heads;
pub use self::rebuild::{
    Reading, RebuildOutcome, can_rebuild, clean_up_rebuild, is_other_schema, rebuild,
};

pub use self::rekey::{install_key, replace_key, retire_key};
pub use self::stopped::{StoppedStore, has_lost_store, inspect, not_admitted};

pub use self::backup::{BackupCollector, LatestBackup, remove_snapshots, write_snapshot};
