//! Standard formats mapped to and from alerts: KEV, MISP, STIX, CSAF, CAP, vCard, CloudEvents.
//!
//! Pure mapping: bytes in, drafts and envelopes out. No clock, disk, socket, thread or randomness, and no
//! knowledge of nodes, logs or stores.

pub mod export;
pub mod import;

pub mod cloudevents;

pub use import::{
    Catalogue, Format, ImportDefaults, ImportProblem, Imported, ImportedItem, Importer, ItemLocation, ProblemCause,
    detect, import,
};
