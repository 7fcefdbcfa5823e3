//! The phrases that structure an imported body. Importers write them, and a partial import splits the body at them.
//!
//! Stored alerts contain these phrases. After a change, a partial import would no longer recognise their sections.

/// Heading of the list of objects that have no field in an alert.
pub(super) const RELATED_OBJECTS: &str = "Related objects:";
/// Heading of the list of descriptions of such objects.
pub(super) const DESCRIPTIONS: &str = "Descriptions from the source:";
/// Heading of the list of remarks on indicators.
pub(super) const REMARKS: &str = "Remarks on indicators:";
/// All headings, in their order in a body.
pub(super) const HEADINGS: [&str; 3] = [RELATED_OBJECTS, DESCRIPTIONS, REMARKS];

/// Start of the closing note that names the source.
pub(super) const IMPORTED_FROM: &str = "Imported from ";
/// Start of the closing note of a MISP search result, whose text is a selection too.
pub(super) const EXCERPT: &str = "Excerpt of MISP event ";
