//! The schema of the index, and the document of an alert.

use std::collections::{BTreeMap, BTreeSet};

use tantivy::TantivyDocument;
use tantivy::schema::{
    BytesOptions, Field, IndexRecordOption, NumericOptions, Schema, TextFieldIndexing, TextOptions,
};
use vatra_formats::indicators::observables;
use vatra_model::MemberCode;
use vatra_model::observable::Observable;
use vatra_model::schema::alert_elements::Indicator;
use vatra_model::schema::response_elements::Sighting;
use vatra_model::view::AlertView;

use crate::terms::{LENGTH_MARKER_BYTES, containers, encode, encode_link, network_of};
use crate::words::normalize;

/// Name of the analyser. It is part of the schema, so raising its number rebuilds existing indexes. Raise it with every
/// change to the terms of a document.
pub(crate) const ANALYZER: &str = "vatra-2";

pub(crate) const KEY_NAME: &str = "key";
pub(crate) const VERSION_NAME: &str = "version";

pub(crate) const KEY: Field = Field::from_field_id(0);
const VERSION: Field = Field::from_field_id(1);
/// The words of all text.
pub(crate) const TEXT: Field = Field::from_field_id(2);
/// The values of the indicators, the length markers of addresses and networks, and the links to other alerts.
pub(crate) const VALUES: Field = Field::from_field_id(3);
/// The hosts and parent domains of the indicators.
pub(crate) const CONTAINERS: Field = Field::from_field_id(4);
/// The terms of the two fields above that come only from indicators that are not for detection. See [`qualified`].
pub(crate) const CONTEXT: Field = Field::from_field_id(5);
/// The terms of those fields that come from an indicator with a sighting.
pub(crate) const SIGHTED: Field = Field::from_field_id(6);

pub(crate) fn schema() -> Schema {
    let mut schema = Schema::builder();
    schema.add_u64_field(KEY_NAME, NumericOptions::default().set_indexed().set_fast());
    schema.add_u64_field(VERSION_NAME, NumericOptions::default().set_fast());
    let words = TextFieldIndexing::default()
        .set_tokenizer(ANALYZER)
        .set_fieldnorms(false)
        .set_index_option(IndexRecordOption::WithFreqsAndPositions);
    schema.add_text_field("text", TextOptions::default().set_indexing_options(words));
    for name in ["values", "containers", "context", "sighted"] {
        schema.add_bytes_field(name, BytesOptions::default().set_indexed());
    }
    schema.build()
}

/// Returns the form that a term of `field` has in [`CONTEXT`] and [`SIGHTED`].
pub(crate) fn qualified(field: Field, term: &[u8]) -> Vec<u8> {
    [&[u8::from(field == CONTAINERS)], term].concat()
}

/// Returns the sightings of an alert's indicators that no later sighting replaces, each with its member and indicator.
pub fn sighted_indicators(alert: &AlertView) -> Vec<(MemberCode, &Sighting, &Indicator)> {
    let mut by_id = BTreeMap::<&str, Vec<_>>::new();
    for (member, response) in &alert.responses {
        let replaced = BTreeSet::from_iter(
            response
                .sightings
                .iter()
                .filter_map(|later| later.replaces.as_ref()),
        );
        for sighting in response
            .sightings
            .iter()
            .filter(|sighting| !replaced.contains(&sighting.id))
        {
            sighting
                .of
                .iter()
                .for_each(|id| by_id.entry(id).or_default().push((*member, sighting)));
        }
    }
    let mut all = Vec::new();
    for indicator in &alert.indicators {
        let sightings = by_id.remove(indicator.iid.as_str()).unwrap_or_default();
        all.extend(
            sightings
                .into_iter()
                .map(|(member, sighting)| (member, sighting, indicator)),
        );
    }
    all
}

/// Builds the document of `alert`, and returns it with its approximate size in bytes.
pub(crate) fn build(key: u64, version: u32, alert: &AlertView) -> (TantivyDocument, usize) {
    let (mut document, mut bytes) = (TantivyDocument::new(), 0);
    document.add_u64(KEY, key);
    document.add_u64(VERSION, version.into());

    let mut texts = vec![&alert.title, &alert.code];
    texts.extend(
        [
            &alert.body,
            &alert.instruction,
            &alert.serial,
            &alert.external_id,
        ]
        .into_iter()
        .flatten(),
    );
    texts.extend(
        alert
            .translations
            .values()
            .flat_map(|text| text.body.iter().chain([&text.title])),
    );
    texts.extend(
        alert
            .vulnerabilities
            .iter()
            .chain(alert.timeline.iter().map(|entry| &entry.text)),
    );
    texts.extend(
        alert
            .comments()
            .into_iter()
            .map(|(_, comment)| &comment.text),
    );
    texts.extend(alert.attachments.iter().map(|file| &file.name));
    texts.extend(
        alert
            .areas
            .iter()
            .flat_map(|area| area.codes.iter().chain([&area.description])),
    );

    let sighted = BTreeSet::from_iter(
        sighted_indicators(alert)
            .into_iter()
            .map(|(.., indicator)| &indicator.iid),
    );
    // Each term maps to whether any of its indicators is for detection, and whether any has a sighting.
    let mut terms = BTreeMap::<(Field, Vec<u8>), (bool, bool)>::new();
    let mut markers = BTreeSet::new();
    for indicator in &alert.indicators {
        let values = observables(indicator);
        // Values of other types, such as mutexes and registry keys, and file names are found by their words.
        if values
            .iter()
            .all(|value| matches!(value, Observable::FileName(_)))
        {
            texts.extend(&indicator.value);
        }
        texts.extend(&indicator.comment);
        let mut add = |field, value: &Observable| {
            let term = encode(value);
            markers.extend(network_of(value).map(|_| term[..LENGTH_MARKER_BYTES].to_vec()));
            let (is_for_detection, is_sighted) = terms.entry((field, term)).or_default();
            *is_for_detection |= !alert.is_context(indicator);
            *is_sighted |= sighted.contains(&indicator.iid);
        };
        for value in &values {
            add(VALUES, value);
            containers(value)
                .iter()
                .for_each(|container| add(CONTAINERS, container));
        }
    }
    markers.extend(
        alert
            .related
            .iter()
            .chain(&alert.supersedes)
            .copied()
            .map(encode_link),
    );
    markers
        .iter()
        .for_each(|marker| document.add_bytes(VALUES, marker));
    for ((field, term), (is_for_detection, is_sighted)) in terms {
        bytes += 2 * term.len();
        document.add_bytes(field, &term);
        if !is_for_detection {
            document.add_bytes(CONTEXT, &qualified(field, &term));
        }
        if is_sighted {
            document.add_bytes(SIGHTED, &qualified(field, &term));
        }
    }
    for text in texts {
        bytes += text.len();
        document.add_text(TEXT, normalize(text));
    }
    (document, bytes)
}
