//! Import tests with the samples in `data`, partly invalid files and hostile input.

mod cap;
mod cases;
mod conventions;
mod csaf;
mod files;
mod handling;
mod hostile;
mod intelmq;
mod kev;
mod lists;
mod misp;
mod misp_sharing;
mod ndjson;
mod opencti;
mod rosters;
mod saved;
mod stix;
mod tables;

use vatra_formats::{Format, ImportDefaults, Imported, ImportedItem, ItemLocation, detect, import};
use vatra_schema::draft::AlertDraft;
use vatra_schema::enums::Tlp;

const KEV: &[u8] = include_bytes!("../../data/kev/kev-extract.json");
const BACKDOOR: &[u8] = include_bytes!("../../data/misp/backdoor.json");
const WIPER: &[u8] = include_bytes!("../../data/misp/wiper.json");
const ESPIONAGE: &[u8] = include_bytes!("../../data/misp/espionage.json");
const STIX_REPORT: &[u8] = include_bytes!("../../data/stix/report.json");
const STIX_MALWARE: &[u8] = include_bytes!("../../data/stix/malware.json");

/// Every extract with its format.
const EXTRACTS: [(&[u8], Format); 6] = [
    (KEV, Format::Kev),
    (BACKDOOR, Format::Misp),
    (WIPER, Format::Misp),
    (ESPIONAGE, Format::Misp),
    (STIX_REPORT, Format::Stix),
    (STIX_MALWARE, Format::Stix),
];

/// Returns the options that the extracts need. Most of the MISP events are unlabelled and unpublished.
fn unlabelled_is_clear() -> ImportDefaults {
    ImportDefaults {
        unlabelled_tlp: Some(Tlp::Clear),
        include_unpublished: true,
        ..ImportDefaults::default()
    }
}

fn all(bytes: &[u8], format: Format, defaults: &ImportDefaults) -> Vec<Imported> {
    import(bytes, format, defaults).collect()
}

/// Imports a file and returns its drafts. Panics on any problem or withdrawal.
fn drafts(bytes: &[u8], format: Format, defaults: &ImportDefaults) -> Vec<AlertDraft> {
    let draft = |imported: Imported| match imported.result {
        Ok(ImportedItem::Alert(draft)) => *draft,
        Ok(ImportedItem::Withdrawn { .. }) => panic!("{}: withdrawn", imported.location),
        Err(problem) => panic!("{}: {problem}", imported.location),
    };
    import(bytes, format, defaults).map(draft).collect()
}

/// Imports a file and returns its drafts, ignoring problems and withdrawals.
fn valid_drafts(bytes: &[u8], format: Format, defaults: &ImportDefaults) -> Vec<AlertDraft> {
    let draft = |imported: Imported| match imported.result {
        Ok(ImportedItem::Alert(draft)) => Some(*draft),
        _ => None,
    };
    import(bytes, format, defaults).filter_map(draft).collect()
}

/// Imports a file and returns the number of skipped objects by type.
fn skipped(bytes: &[u8], format: Format, defaults: &ImportDefaults) -> Vec<(String, usize)> {
    let mut importer = import(bytes, format, defaults);
    importer.by_ref().for_each(drop);
    importer.skipped().clone().into_iter().collect()
}

/// Imports a file and returns the location and message of each problem.
fn problems(
    bytes: &[u8],
    format: Format,
    defaults: &ImportDefaults,
) -> Vec<(ItemLocation, String)> {
    let problem =
        |imported: Imported| Some((imported.location, imported.result.err()?.to_string()));
    import(bytes, format, defaults)
        .filter_map(problem)
        .collect()
}

#[test]
fn extract_formats_are_detected() {
    for (bytes, format) in EXTRACTS {
        assert_eq!(
            detect(&bytes[..bytes.len().min(4096)], "x.json"),
            Some(format)
        );
    }
}

#[test]
fn repeated_import_is_deterministic() {
    for (bytes, format) in EXTRACTS {
        let first = all(bytes, format, &unlabelled_is_clear());
        assert!(
            first
                .iter()
                .all(|imported| imported.result.is_ok() && !imported.external_id.is_empty())
        );
        assert_eq!(first, all(bytes, format, &unlabelled_is_clear()));
    }
}

#[test]
fn drafts_without_indicators_fit_in_one_create() {
    let owner = "UA".parse().expect("a member code");
    for (bytes, format) in EXTRACTS {
        for mut draft in drafts(bytes, format, &unlabelled_is_clear()) {
            assert_eq!(draft.check(), Ok(()));
            draft.indicators.clear();
            draft
                .into_create(owner, [0; 16])
                .expect("an imported draft fits");
        }
    }
}
