//! What is done to the store of a stopped node: looking into it, checking and repairing it, copying it, a new key.

mod backup;
mod fsck;
mod rekey;
pub mod revoked;
mod stopped;

pub(crate) use self::backup::earlier_repair;
pub use self::backup::{Owner, Repaired, back_up, back_up_snapshot, clone_store, put_back, rebuild, repair};
pub(crate) use self::fsck::is_damaged_beyond_entries;
pub use self::fsck::{Checked, fsck};
pub use self::rekey::leave_key;
pub use self::rekey::note_whole;
pub use self::stopped::{StoppedStore, has_lost_store, look, not_admitted};

pub(crate) use self::backup::{check_space, remove_snapshots, write_snapshot};
pub(crate) use self::rekey::is_whole;
