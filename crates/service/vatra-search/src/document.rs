//! The schema of the index, and the documents of an alert.

use std::collections::{BTreeMap, BTreeSet};

use tantivy::schema::{
    BytesOptions, Field, IndexRecordOption, NumericOptions, Schema, TextFieldIndexing, TextOptions,
};
use tantivy::{TantivyDocument, Term};
use vatra_formats::indicators::observables;
use vatra_protocol::MemberCode;
use vatra_schema::alert_elements::Indicator;
use vatra_schema::keyword::Keyword;
use vatra_schema::observable::Observable;
use vatra_schema::response_elements::Sighting;
use vatra_schema::view::AlertView;

use crate::terms::{LENGTH_MARKER_BYTES, containers, encode, encode_link, network_of};
use crate::words::normalize;

/// Name of the analyser. It is part of the schema, so raising its number rebuilds existing indexes. Raise it with every
/// change to the terms of a document.
pub(crate) const ANALYZER: &str = "vatra-6";

pub(crate) const KEY_NAME: &str = "key";
pub(crate) const VERSION_NAME: &str = "version";

/// The key of the alert, and the [`Section`] of the document.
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
/// The text form of each [`Keyword`].
pub(crate) const KEYWORDS: Field = Field::from_field_id(7);

/// The term of [`VALUES`] that every document of a [`Section::List`] has.
pub(crate) const LIST_MARKER: &[u8] = &[2];

/// Number of values or texts in one document of a list, which is about the size of a small alert.
///
/// tantivy selects the segments to merge by their numbers of documents. It would take a segment with one huge document for
/// a small one, and rewrite it after every few commits.
const LIST_DOCUMENT_TERMS: usize = 32;

/// The part of an alert that a document holds.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Section {
    /// The one document that every alert has.
    Main = 0,
    /// A share of the terms of a long list of indicators. Each value is in only one of these documents.
    List = 1,
}

impl Section {
    /// Splits a value of [`KEY`] into the key of the alert and the section.
    pub(crate) fn decode(value: u64) -> (u64, Section) {
        let section = if value.is_multiple_of(2) {
            Section::Main
        } else {
            Section::List
        };
        (value / 2, section)
    }

    /// Returns the term that selects this section of the alert `key`.
    pub(crate) fn term(self, key: u64) -> Term {
        Term::from_field_u64(KEY, self.encode(key))
    }

    fn encode(self, key: u64) -> u64 {
        key * 2 + self as u64
    }
}

/// A document that is being built.
pub(crate) struct Document {
    pub(crate) fields: TantivyDocument,
    /// Its approximate size.
    pub(crate) bytes: usize,
}

impl Document {
    fn new(key: u64, section: Section, version: u64) -> Document {
        let mut fields = TantivyDocument::new();
        fields.add_u64(KEY, section.encode(key));
        fields.add_u64(VERSION, version);
        if section == Section::List {
            fields.add_bytes(VALUES, LIST_MARKER);
        }

        Document { fields, bytes: 0 }
    }

    fn add_term(&mut self, field: Field, term: &[u8]) {
        self.bytes += term.len();
        self.fields.add_bytes(field, term);
    }

    fn add_value(&mut self, field: Field, term: &[u8], usage: &TermUsage) {
        self.bytes += 2 * term.len();
        self.fields.add_bytes(field, term);
        if !usage.is_for_detection {
            self.fields.add_bytes(CONTEXT, &qualified(field, term));
        }
        if usage.is_sighted {
            self.fields.add_bytes(SIGHTED, &qualified(field, term));
        }
    }

    fn add_text(&mut self, text: &str) {
        self.bytes += text.len();
        self.fields.add_text(TEXT, normalize(text));
    }
}

pub(crate) fn schema() -> Schema {
    let mut schema = Schema::builder();
    schema.add_u64_field(KEY_NAME, NumericOptions::default().set_indexed().set_fast());
    schema.add_u64_field(VERSION_NAME, NumericOptions::default().set_fast());

    let words = TextFieldIndexing::default()
        .set_tokenizer(ANALYZER)
        .set_fieldnorms(false)
        .set_index_option(IndexRecordOption::WithFreqsAndPositions);
    schema.add_text_field("text", TextOptions::default().set_indexing_options(words));
    for name in ["values", "containers", "context", "sighted", "keywords"] {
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
        for sighting in response.current_sightings() {
            for id in sighting.of.iter() {
                by_id.entry(id).or_default().push((*member, sighting));
            }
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

/// Builds the main document of `alert`.
pub(crate) fn build(key: u64, version: u32, alert: &AlertView) -> Document {
    let mut texts = searchable_texts(alert);
    let mut markers = BTreeSet::new();
    let terms = indicator_terms(alert, &mut texts, &mut markers);
    for id in alert.related.iter().chain(&alert.supersedes) {
        markers.insert(encode_link(*id));
    }

    let mut document = Document::new(key, Section::Main, version.into());
    for marker in &markers {
        document.add_term(VALUES, marker);
    }
    for keyword in Keyword::of_alert(alert) {
        document.add_term(KEYWORDS, keyword.to_string().as_bytes());
    }
    for ((field, term), usage) in &terms {
        document.add_value(*field, term, usage);
    }
    for text in texts {
        document.add_text(text);
    }

    document
}

/// Builds the documents that hold only the indicators of `alert`.
pub(crate) fn build_list(key: u64, version: u64, alert: &AlertView) -> Vec<Document> {
    let mut texts = Vec::new();
    let mut markers = BTreeSet::new();
    let terms = Vec::from_iter(indicator_terms(alert, &mut texts, &mut markers));
    let new_document = || Document::new(key, Section::List, version);

    let mut first = new_document();
    for marker in &markers {
        first.add_term(VALUES, marker);
    }

    let mut documents = vec![first];
    for chunk in terms.chunks(LIST_DOCUMENT_TERMS) {
        let mut document = new_document();
        for ((field, term), usage) in chunk {
            document.add_value(*field, term, usage);
        }
        documents.push(document);
    }
    for chunk in texts.chunks(LIST_DOCUMENT_TERMS) {
        let mut document = new_document();
        for text in chunk {
            document.add_text(text);
        }
        documents.push(document);
    }

    documents
}

/// What the indicators that share a term have in common.
#[derive(Default)]
struct TermUsage {
    /// Whether any of them is for detection.
    is_for_detection: bool,
    /// Whether any of them has a sighting.
    is_sighted: bool,
}

/// Returns the texts of `alert` that are found by their words, except those of its indicators.
fn searchable_texts(alert: &AlertView) -> Vec<&String> {
    let mut texts = vec![&alert.title, &alert.code];
    texts.extend(&alert.event);
    texts.extend(&alert.body);
    texts.extend(&alert.instruction);
    texts.extend(&alert.external_id);
    for translation in alert.translations.values() {
        texts.extend(&translation.event);
        texts.extend(&translation.body);
        texts.extend(&translation.instruction);
        texts.push(&translation.title);
    }

    texts.extend(&alert.vulnerabilities);
    texts.extend(alert.timeline.iter().map(|entry| &entry.text));
    for (_, comment) in alert.comments() {
        texts.push(&comment.text);
    }
    texts.extend(alert.attachments.iter().map(|file| &file.name));
    for area in &alert.areas {
        texts.extend(&area.codes);
        texts.extend(area.geocodes.values().flatten());
        texts.push(&area.description);
    }

    texts
}

/// Returns the terms of the alert's indicators. Adds their words to `texts`, and their prefix lengths to `markers`.
fn indicator_terms<'a>(
    alert: &'a AlertView,
    texts: &mut Vec<&'a String>,
    markers: &mut BTreeSet<Vec<u8>>,
) -> BTreeMap<(Field, Vec<u8>), TermUsage> {
    let sighted = BTreeSet::from_iter(
        sighted_indicators(alert)
            .into_iter()
            .map(|(.., indicator)| &indicator.iid),
    );

    let mut terms = BTreeMap::<_, TermUsage>::new();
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
            if network_of(value).is_some() {
                markers.insert(term[..LENGTH_MARKER_BYTES].to_vec());
            }

            let usage = terms.entry((field, term)).or_default();
            usage.is_for_detection |= !alert.is_context(indicator);
            usage.is_sighted |= sighted.contains(&indicator.iid);
        };
        for value in &values {
            add(VALUES, value);
            for container in &containers(value) {
                add(CONTAINERS, container);
            }
        }
    }

    terms
}
