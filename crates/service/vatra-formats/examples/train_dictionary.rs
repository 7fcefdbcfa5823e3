//! Trains the zstd dictionary for alert changes and measures the resulting compression.
//!
//! ```text
//! cargo run -p vatra-formats --example train_dictionary -- crates/mesh/vatra-protocol/dict/alert-1.zdict \
//!     crates/service/vatra-formats/data known_exploited_vulnerabilities.json malware-ioc/*/misp-*.json ...
//! ```
//!
//! The arguments are the output file, the directory of the extracts, and the input files. The training samples are the
//! `Create` changes imported from the input files. `alert-1` was trained on the complete CISA catalogue and 19 ESET
//! events, as described in `data/NOTICE.md`. The extracts are held out from training and used for measurement,
//! so that neither this tool nor the benchmarks, which are built from the extracts, measure memorised content.
//!
//! The output is reproducible given the same inputs, input order and zstd version. Never modify a published dictionary,
//! because stored entries depend on it; give a new dictionary a new name. If the output is `-`, the tool only measures.
//! Files after `--` are measured but not used for training.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result, bail};
use vatra_formats::{ImportDefaults, ImportedItem, detect, import};
use vatra_protocol::MemberCode;
use vatra_schema::Change;
use vatra_schema::enums::Tlp;

/// Size of the dictionary, in bytes.
const DICTIONARY_BYTES: usize = 16 * 1024;
/// Files used by the benchmarks and tests, which are held out from training.
const EXTRACTS: &[&str] = &[
    "kev/kev-extract.json",
    "misp/backdoor.json",
    "misp/wiper.json",
    "misp/espionage.json",
    "stix/malware.json",
    "stix/report.json",
];
/// Maximum size of a training sample, in bytes. Longer samples would bias the dictionary towards their content instead
/// of the common structure.
const SAMPLE_BYTES_MAX: usize = 8 * 1024;

#[expect(
    clippy::disallowed_methods,
    reason = "developer tool, not part of the library"
)]
fn main() -> Result<()> {
    let mut arguments = std::env::args().skip(1);
    let (Some(output), Some(extracts)) = (arguments.next(), arguments.next()) else {
        bail!("usage: train_dictionary OUTPUT|- EXTRACTS INPUT...");
    };
    let inputs: Vec<_> = arguments.collect();

    let read = |path: &Path| {
        std::fs::read(path).with_context(|| format!("failed to read {}", path.display()))
    };
    let mut held_out = BTreeMap::new();
    for extract in EXTRACTS {
        collect_changes(
            &read(&Path::new(&extracts).join(extract))?,
            extract,
            &mut held_out,
        )?;
    }

    let mut inputs = inputs.split(|input| input == "--");
    let mut alerts = BTreeMap::new();
    for input in inputs.next().unwrap_or_default() {
        collect_changes(&read(Path::new(input))?, input, &mut alerts)?;
    }

    alerts.retain(|external_id, _| !held_out.contains_key(external_id));
    let mut samples = synthetic_changes();
    samples.extend(alerts.into_values());

    let trained_on: Vec<&[u8]> = samples
        .iter()
        .map(|sample| &sample[..sample.len().min(SAMPLE_BYTES_MAX)])
        .collect();
    let dictionary = zstd::dict::from_samples(&trained_on, DICTIONARY_BYTES)?;
    println!(
        "trained a dictionary of {} bytes on {} changes",
        dictionary.len(),
        trained_on.len()
    );

    if output != "-" {
        std::fs::write(Path::new(&output), &dictionary)
            .with_context(|| format!("failed to write {output}"))?;
    }

    let (catalogue, events): (Vec<_>, Vec<_>) =
        held_out.iter().partition(|(id, _)| id.starts_with("kev:"));
    measure("held-out catalogue entries", &catalogue, &dictionary)?;
    measure("held-out events and reports", &events, &dictionary)?;

    for input in inputs.next().unwrap_or_default() {
        let mut changes = BTreeMap::new();
        collect_changes(&read(Path::new(input))?, input, &mut changes)?;
        measure(input, &changes.iter().collect::<Vec<_>>(), &dictionary)?;
    }
    Ok(())
}

/// Imports a file and adds the encoded `Create` change of each alert to `changes`, keyed by external ID.
fn collect_changes(
    bytes: &[u8],
    name: &str,
    changes: &mut BTreeMap<String, Vec<u8>>,
) -> Result<()> {
    let format =
        detect(bytes, name).with_context(|| format!("failed to detect the format of {name}"))?;
    let defaults = ImportDefaults {
        unlabelled_tlp: Some(Tlp::Green),
        include_unpublished: true,
        ..ImportDefaults::default()
    };
    for imported in import(bytes, format, &defaults) {
        let Ok(ImportedItem::Alert(mut draft)) = imported.result else {
            continue;
        };

        // Make every third sample resemble an alert published directly, which has no external ID or explicit class.
        if changes.len().is_multiple_of(3) {
            draft.external_id = None;
            draft.class = None;
        }

        let nonce = [changes.len() as u8; 16];
        let create = draft
            .into_create(member(changes.len()), nonce)
            .with_context(|| imported.external_id.clone())?;
        changes.insert(imported.external_id, Change::Create(create).encode());
    }

    Ok(())
}

fn member(number: usize) -> MemberCode {
    ["UA", "LT", "PL", "EE", "LV", "MD", "RO", "EU"][number % 8]
        .parse()
        .expect("a member code")
}

/// Returns synthetic alerts that cover the common fields and enum values, so that the dictionary learns the structure
/// as well as the text.
fn synthetic_changes() -> Vec<Vec<u8>> {
    let mut changes = Vec::new();
    let kinds = [
        "incident",
        "outage",
        "threat",
        "vulnerability",
        "campaign",
        "advisory",
        "request",
    ];

    let severities = ["extreme", "severe", "moderate", "minor", "unknown"];
    let sectors = [
        "energy",
        "transport",
        "communications",
        "health",
        "banking",
        "government",
        "elections",
        "water",
    ];
    for number in 0..100_usize {
        let pick = |words: &[&'static str]| words[number % words.len()];
        let line = format!(
            r#"{{"kind":"{}","title":"Form {number}","severity":"{}","sectors":["{}"],"tlp":"{}","lang":"{}",
               "urgency":"{}","certainty":"{}","confidence":{number},"effective":"2026-11-24T02:30:00.000Z",
               "onset":"2026-11-23T22:00:00.000Z","expires":"2026-12-01T00:00:00.000Z","countries":["UA","LT"],
               "classification":["availability:outage"],"handling":["no-public-reference"],
               "references":[{{"source":"CERT-UA","url":"https://cert.example/{number}"}}],
               "indicators":[{{"iid":"{number}","type":"{}","value":"{number}.example","to_ids":true,
                 "pattern":"[domain-name:value = '{number}.example']","valid_from":"2026-11-23T22:00:00.000Z"}}],
               "timeline":[{{"at":"2026-11-24T02:30:00.000Z","author":"duty officer","text":"{number}"}}],
               "actions":["{}"]}}"#,
            pick(&kinds),
            pick(&severities),
            pick(&sectors),
            pick(&["clear", "green"]),
            pick(&["en", "uk", "lt", "pl"]),
            pick(&["immediate", "expected", "future"]),
            pick(&["observed", "likely", "possible"]),
            pick(&["domain", "ip-dst", "sha256", "url", "ipv4-addr"]),
            pick(&["patch", "isolate", "monitor", "report-sightings"]),
        );

        // The values do not match their types, so the draft is not normalised.
        let draft: vatra_schema::draft::AlertDraft =
            serde_json::from_str(&line).expect("the synthetic draft is valid");
        let create = draft
            .into_create(member(number), [number as u8; 16])
            .expect("the synthetic draft fits in one change");
        changes.push(Change::Create(create).encode());
    }

    changes
}

/// Prints the mean size of `changes`: raw, compressed individually and compressed in batches, with and without the
/// dictionary.
fn measure(name: &str, changes: &[(&String, &Vec<u8>)], dictionary: &[u8]) -> Result<()> {
    if changes.is_empty() {
        return Ok(());
    }

    let mut plain = zstd::bulk::Compressor::new(3)?;
    let mut trained = zstd::bulk::Compressor::with_dictionary(3, dictionary)?;
    let mut raw = 0;
    let mut alone = 0;
    let mut with = 0;
    for (_, change) in changes {
        raw += change.len();
        alone += plain.compress(change)?.len();
        with += trained.compress(change)?.len();
    }

    let mut batched = 0;
    let mut batched_with = 0;
    for batch in changes.chunks(100) {
        let batch: Vec<u8> = batch
            .iter()
            .flat_map(|(_, change)| change.iter().copied())
            .collect();
        batched += plain.compress(&batch)?.len();
        batched_with += trained.compress(&batch)?.len();
    }

    let average = |bytes: usize| bytes / changes.len();
    println!(
        "{name}: {} changes, mean size {} bytes; compressed {}, with dictionary {}, in batches of 100 {}, in \
             batches with dictionary {}",
        changes.len(),
        average(raw),
        average(alone),
        average(with),
        average(batched),
        average(batched_with)
    );
    Ok(())
}
