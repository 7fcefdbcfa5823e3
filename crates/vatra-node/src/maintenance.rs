//! Offline maintenance of a node's store: inspection, integrity check, rebuild, backup, restore, cloning and key
//! rotation.

mod backup;
mod fsck;
pub(crate) mod heads;
mod rekey;
pub mod revoked;
mod stopped;

pub use self::backup::earlier_repair;
pub use self::backup::{
    BackupArchive, Manifest, RepairOutcome, Restoration, back_up, back_up_snapshot, clone_store,
    external_files, record_backup, repair, restore_archive, restore_copy, verify_backup,
};
pub use self::fsck::has_non_entry_corruption;
pub use self::fsck::{FsckOutcome, fsck};
pub use self::heads::{StoredHead, stored_heads};

pub use self::rekey::retire_key;
pub use self::stopped::{StoppedStore, has_lost_store, inspect, not_admitted};

pub(crate) use self::backup::{
    BackupCollector, LatestBackup, check_space, remove_snapshots, write_snapshot,
};
