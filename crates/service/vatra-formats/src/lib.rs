//! Conversion between Vatra records and standard threat intelligence formats.
//!
//! | format | import | export |
//! |---|---|---|
//! | Vatra alert drafts as NDJSON | yes | |
//! | CISA Known Exploited Vulnerabilities (KEV) | yes | |
//! | MISP core format | yes | [`export::misp`] |
//! | STIX 2.1 | yes, also 2.0 | [`export::stix`] |
//! | CSAF 2.0 | yes, also 2.1 | [`export::csaf`] |
//! | Lists of indicators | plain text, CSV and xlsx | [`export::blocklist`] |
//! | Free text | [`indicators::extract`] | |
//! | CAP 1.2 and its Atom feed | [`import::cap`], also 1.1 | [`export::cap`] |
//! | vCard 4.0 | [`import::vcard`], also 2.1 and 3.0 | [`export::vcard`] |
//! | iCalendar | [`import::icalendar`] | [`export::icalendar`] |
//! | Tables of contacts and shifts | [`import::roster`] | |
//!
//! Every conversion is a pure function. This crate does no I/O, uses no clock, threads or randomness, and does not
//! depend on nodes, logs or stores.
//!
//! # Importing
//!
//! 1. Choose a [`Format`], or call [`detect`] on the first bytes of the file.
//! 2. Call [`import()`] with the file and the operator's [`ImportDefaults`].
//! 3. Iterate over the [`Importer`]. Each [`Imported`] contains an alert draft, a withdrawal or an [`ImportProblem`].
//!    An invalid item does not affect the other items.
//! 4. Read [`Importer::skipped`] for the source objects that no alert includes.
//!
//! # Exporting
//!
//! Build an [`export::Publication`] from an alert's view and history, and pass it to the module of the target format.
//!
//! # Example
//!
//! ```
//! use vatra_formats::{Format, ImportDefaults, ImportedItem, detect, import};
//!
//! let file = br#"{"catalogVersion": "2026.12.01", "vulnerabilities": [
//!     {"cveID": "CVE-2026-0001", "vendorProject": "Acme", "product": "Router"},
//!     {"cveID": "invalid"}
//! ]}"#;
//! assert_eq!(detect(file, "kev.json"), Some(Format::Kev));
//!
//! let defaults = ImportDefaults::default();
//! let items: Vec<_> = import(file, Format::Kev, &defaults).collect();
//!
//! let Ok(ImportedItem::Alert(draft)) = &items[0].result else { panic!("expected a draft") };
//! assert_eq!(items[0].external_id, "kev:CVE-2026-0001");
//! assert_eq!(draft.title, "CVE-2026-0001: Acme Router");
//! assert!(items[1].result.is_err());
//! ```

pub mod encoding;
pub mod export;
pub mod identity;
pub mod import;
pub mod indicators;
pub mod origin;
mod rules;
pub mod samples;

pub use import::{
    Catalogue, Format, ImportDefaults, ImportProblem, Imported, ImportedItem, Importer,
    ItemLocation, ProblemCause, detect, import,
};
pub use rules::Formats;
