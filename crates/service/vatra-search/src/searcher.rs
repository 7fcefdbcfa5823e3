//! Evaluation of queries and indicator lookups on a snapshot of an index.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::ops::Bound;
use std::sync::Arc;

use ipnet::IpNet;
use tantivy::columnar::Column;
use tantivy::postings::{Postings as _, TermInfo};
use tantivy::query::{
    AllQuery, BooleanQuery, EnableScoring, InvertedIndexRangeQuery, Occur, PhraseQuery,
    Query as EngineQuery, TermQuery, TermSetQuery,
};
use tantivy::schema::{Field, IndexRecordOption};
use tantivy::{DocId, DocSet as _, InvertedIndexReader, SegmentReader, TERMINATED, Term};
use vatra_schema::keyword::{Keyword, KeywordCondition};
use vatra_schema::observable::Observable;

use crate::document::{
    CONTAINERS, CONTEXT, KEY_NAME, KEYWORDS, LIST_MARKER, SIGHTED, Section, TEXT, VALUES,
    VERSION_NAME, qualified,
};
use crate::index::guarded;
use crate::query::Clause;
use crate::terms::{
    LENGTH_MARKER_BYTES, containers, encode, encode_address, encode_link, network_of,
};
use crate::{IndexError, Query, Relation, Value};

/// Maximum number of terms that a lookup remembers as absent.
const ABSENT_TERMS_MAX: usize = 16_384;

/// A snapshot of an index. It keeps the snapshot's files open, so it should not be held for long after a commit.
#[derive(Clone)]
pub struct Searcher(pub(crate) tantivy::Searcher);

/// An alert that has an indicator related to a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hit {
    /// The key of the alert's document.
    pub key: u64,
    /// How the indicator relates to the value.
    pub relation: Relation,
    /// The indicator, if the relation is [`Relation::Covers`].
    pub covered_by: Option<Observable>,
    /// Whether the indicator is given only as context, and not for detection.
    pub is_context: bool,
    /// Whether the indicator has a sighting of any kind.
    pub has_sighting: bool,
}

/// A term, or an inclusive range of terms, that a lookup tries.
struct Probe {
    field: Field,
    first: Vec<u8>,
    last: Option<Vec<u8>>,
    relation: Relation,
    covered_by: Option<Observable>,
}

/// State for looking up many values in one snapshot.
pub struct Lookup<'s> {
    segments: Vec<Segment<'s>>,
    /// The prefix lengths that occur in the index, by the maximum length of the address family.
    lengths: HashMap<u8, Vec<u8>>,
    /// Covering terms that match no visible alert. The values of one request share most of their parent domains.
    absent: HashSet<Vec<u8>>,
}

struct Segment<'s> {
    reader: &'s SegmentReader,
    keys: Column<u64>,
    values: Arc<InvertedIndexReader>,
    containers: Arc<InvertedIndexReader>,
    context: Arc<InvertedIndexReader>,
    sighted: Arc<InvertedIndexReader>,
}

impl Searcher {
    /// Returns the keys of the alerts that match `query`, in no particular order.
    ///
    /// # Errors
    /// Fails if the index is unreadable or corrupt.
    pub fn find(&self, query: &Query) -> Result<Vec<u64>, IndexError> {
        let mut lookup = self.lookup()?;
        guarded(|| {
            let mut clauses = Vec::new();
            for clause in &query.0 {
                let clause = self.translate(clause, &mut lookup)?;
                clauses.push(self.including_lists(clause, &lookup)?);
            }
            self.keys_matching(clauses, &lookup)
        })
    }

    /// Returns the keys of the alerts that meet all `conditions`, in no particular order. There must be a condition.
    ///
    /// # Errors
    /// Fails if the index is unreadable or corrupt.
    pub fn find_by_keywords(
        &self,
        conditions: &[KeywordCondition],
    ) -> Result<Vec<u64>, IndexError> {
        let lookup = self.lookup()?;
        let clauses = conditions.iter().map(keyword_query).collect();
        guarded(|| self.keys_matching(clauses, &lookup))
    }

    /// Extends `clause` to the main documents of the alerts whose lists match it, where the other clauses may match.
    fn including_lists(
        &self,
        clause: Box<dyn EngineQuery>,
        lookup: &Lookup<'_>,
    ) -> Result<Box<dyn EngineQuery>, IndexError> {
        let marker = phrase(vec![Term::from_field_bytes(VALUES, LIST_MARKER)]);
        let in_lists = BooleanQuery::intersection(vec![marker, clause.as_ref().box_clone()]);
        let weight = in_lists.weight(EnableScoring::disabled_from_searcher(&self.0))?;

        let mut keys = HashSet::new();
        for segment in &lookup.segments {
            if segment.values.terms().get(LIST_MARKER)?.is_some() {
                weight.for_each_no_score(segment.reader, &mut |documents| {
                    keys.extend(documents.iter().filter_map(|it| segment.key_of(*it)));
                })?;
            }
        }

        if keys.is_empty() {
            return Ok(clause);
        }
        Ok(Box::new(BooleanQuery::union(vec![
            clause,
            main_documents(keys),
        ])))
    }

    /// Returns the keys of the main documents that match all `clauses`.
    fn keys_matching(
        &self,
        clauses: Vec<Box<dyn EngineQuery>>,
        lookup: &Lookup<'_>,
    ) -> Result<Vec<u64>, IndexError> {
        let query = BooleanQuery::intersection(clauses);
        let weight = query.weight(EnableScoring::disabled_from_searcher(&self.0))?;

        let mut keys = Vec::new();
        for segment in &lookup.segments {
            weight.for_each_no_score(segment.reader, &mut |documents| {
                for &document in documents {
                    if let Some((key, Section::Main)) = segment.identify(document) {
                        keys.push(key);
                    }
                }
            })?;
        }

        Ok(keys)
    }

    /// Starts a lookup of indicator values.
    ///
    /// # Errors
    /// Fails if the index is unreadable or corrupt.
    pub fn lookup(&self) -> Result<Lookup<'_>, IndexError> {
        guarded(|| {
            let mut segments = Vec::new();
            for reader in self.0.segment_readers() {
                segments.push(Segment {
                    reader,
                    keys: reader.fast_fields().u64(KEY_NAME)?,
                    values: reader.inverted_index(VALUES)?,
                    containers: reader.inverted_index(CONTAINERS)?,
                    context: reader.inverted_index(CONTEXT)?,
                    sighted: reader.inverted_index(SIGHTED)?,
                });
            }

            Ok(Lookup {
                segments,
                lengths: HashMap::new(),
                absent: HashSet::new(),
            })
        })
    }

    /// Calls `visit` with the key and version of every alert.
    ///
    /// # Errors
    /// Fails if the index is unreadable or corrupt.
    pub fn for_each_document(&self, mut visit: impl FnMut(u64, u32)) -> Result<(), IndexError> {
        guarded(|| {
            for reader in self.0.segment_readers() {
                let keys = reader.fast_fields().u64(KEY_NAME)?;
                let versions = reader.fast_fields().u64(VERSION_NAME)?;
                for document in reader.doc_ids_alive() {
                    let key = keys.first(document).ok_or(IndexError::Corrupt)?;
                    let version = versions.first(document).ok_or(IndexError::Corrupt)?;
                    if let (key, Section::Main) = Section::decode(key) {
                        visit(key, version as u32);
                    }
                }
            }
            Ok(())
        })
    }

    /// Returns the version of the [list](crate::Index::add_list) of the alert `key`, or `None` if it has no list.
    ///
    /// # Errors
    /// Fails if the index is unreadable or corrupt.
    pub fn list_version(&self, key: u64) -> Result<Option<u64>, IndexError> {
        let term = Section::List.term(key);
        guarded(|| {
            for reader in self.0.segment_readers() {
                let keys = reader.inverted_index(term.field())?;
                let Some(postings) = keys.get_term_info(&term)? else {
                    continue;
                };

                let mut all = documents(&keys, &postings)?.into_iter();
                if let Some(document) = all.find(|it| !reader.is_deleted(*it)) {
                    return Ok(reader.fast_fields().u64(VERSION_NAME)?.first(document));
                }
            }
            Ok(None)
        })
    }

    /// Returns whether a term dictionary still contains a word or the value of `text`, even for a removed document.
    ///
    /// Term dictionaries are compressed, so searching the bytes of the files does not show this.
    ///
    /// # Errors
    /// Fails if the index is unreadable or corrupt.
    pub fn has_term(&self, text: &str) -> Result<bool, IndexError> {
        let words = crate::words::split(text)
            .into_iter()
            .map(|word| Term::from_field_text(TEXT, &word));
        for term in words.chain([Term::from_field_bytes(
            VALUES,
            &encode(&Value::parse(text).0),
        )]) {
            if self.0.doc_freq(&term)? > 0 {
                return Ok(true);
            }
        }

        Ok(false)
    }

    fn translate(
        &self,
        clause: &Clause,
        lookup: &mut Lookup<'_>,
    ) -> Result<Box<dyn EngineQuery>, IndexError> {
        let mut alternatives = Vec::new();
        if let Some(alert) = clause.link {
            let term = Term::from_field_bytes(VALUES, &encode_link(alert));
            alternatives.push(phrase(vec![term]));
        }

        if let Some(value) = &clause.value {
            for probe in lookup.probes(value)? {
                let term = |bytes: &[u8]| Term::from_field_bytes(probe.field, bytes);
                alternatives.push(match &probe.last {
                    Some(last) => between(term(&probe.first), term(last)),
                    None => phrase(vec![term(&probe.first)]),
                });
            }
        }

        let mut words = Vec::from_iter(
            clause
                .words
                .iter()
                .map(|word| Term::from_field_text(TEXT, word)),
        );
        match clause.words.last() {
            None => {}
            Some(_) if !clause.is_prefix => alternatives.push(phrase(words)),
            Some(prefix) => {
                let first = words.pop().expect("the prefix is a word");
                if words.is_empty() {
                    let last = Term::from_field_text(TEXT, &last_with_prefix(prefix));
                    alternatives.push(between(first, last));
                } else {
                    let mut keys = Vec::new();
                    for segment in &lookup.segments {
                        keys.extend(segment.find_phrase_prefix(&words, prefix)?);
                    }
                    alternatives.push(main_documents(keys));
                }
            }
        }

        Ok(Box::new(BooleanQuery::union(alternatives)))
    }
}

/// Returns the query for the main documents of the alerts with these `keys`.
fn main_documents(keys: impl IntoIterator<Item = u64>) -> Box<dyn EngineQuery> {
    let terms = keys.into_iter().map(|key| Section::Main.term(key));
    Box::new(TermSetQuery::new(terms))
}

/// Returns a text that sorts after every word that starts with `prefix`.
fn last_with_prefix(prefix: &str) -> String {
    format!("{prefix}{}", char::MAX)
}

fn between(first: Term, last: Term) -> Box<dyn EngineQuery> {
    Box::new(InvertedIndexRangeQuery::new(
        Bound::Included(first),
        Bound::Included(last),
    ))
}

fn keyword_query(condition: &KeywordCondition) -> Box<dyn EngineQuery> {
    let term = |keyword: &Keyword| Term::from_field_bytes(KEYWORDS, keyword.to_string().as_bytes());
    let any = |keywords: &[Keyword]| Box::new(TermSetQuery::new(keywords.iter().map(term)));

    match condition {
        KeywordCondition::Any(keywords) => any(keywords),
        KeywordCondition::None(keywords) => complement(any(keywords)),
        KeywordCondition::NotAll(keywords) => {
            let each = keywords.iter().map(|keyword| phrase(vec![term(keyword)]));
            complement(Box::new(BooleanQuery::intersection(each.collect())))
        }
        KeywordCondition::Prefix(keyword) => {
            // No byte of UTF-8 is that high, so this bound follows every continuation.
            let mut last = keyword.to_string().into_bytes();
            last.push(u8::MAX);
            between(term(keyword), Term::from_field_bytes(KEYWORDS, &last))
        }
    }
}

fn complement(query: Box<dyn EngineQuery>) -> Box<dyn EngineQuery> {
    Box::new(BooleanQuery::new(vec![
        (Occur::Must, Box::new(AllQuery)),
        (Occur::MustNot, query),
    ]))
}

/// Returns the query for one or more adjacent terms.
fn phrase(terms: Vec<Term>) -> Box<dyn EngineQuery> {
    match <[Term; 1]>::try_from(terms) {
        Ok([term]) => Box::new(TermQuery::new(term, IndexRecordOption::Basic)),
        Err(terms) => Box::new(PhraseQuery::new(terms)),
    }
}

impl Lookup<'_> {
    /// Appends to `hits` the alerts that have an indicator related to `value`, once for each such indicator. Alerts whose
    /// key fails `is_visible` have no influence on the result.
    ///
    /// Returns `false` if it stopped early because `hits` has more than `hits_max` elements.
    ///
    /// # Errors
    /// Fails if the index is unreadable or corrupt.
    pub fn find(
        &mut self,
        value: &Value,
        is_visible: &dyn Fn(u64) -> bool,
        hits: &mut Vec<Hit>,
        hits_max: usize,
    ) -> Result<bool, IndexError> {
        guarded(|| {
            for probe in self.probes(value)? {
                let is_shared = probe.relation == Relation::Covers;
                let before = hits.len();
                if is_shared && self.absent.contains(&probe.first) {
                    continue;
                }

                for segment in &self.segments {
                    let dictionary = segment.field(probe.field).terms();
                    if let Some(last) = &probe.last {
                        let mut terms =
                            dictionary.range().ge(&probe.first).le(last).into_stream()?;
                        while hits.len() <= hits_max && terms.advance() {
                            segment.collect(
                                &probe,
                                terms.key(),
                                terms.value(),
                                is_visible,
                                hits,
                            )?;
                        }
                    } else if let Some(postings) = dictionary.get(&probe.first)? {
                        segment.collect(&probe, &probe.first, &postings, is_visible, hits)?;
                    }

                    if hits.len() > hits_max {
                        return Ok(false);
                    }
                }

                if is_shared && hits.len() == before && self.absent.len() < ABSENT_TERMS_MAX {
                    self.absent.insert(probe.first);
                }
            }

            Ok(true)
        })
    }

    fn probes(&mut self, Value(value): &Value) -> Result<Vec<Probe>, IndexError> {
        let term = |field, value: &Observable, relation| {
            let covered_by = (relation == Relation::Covers).then(|| value.clone());
            Probe {
                field,
                first: encode(value),
                last: None,
                relation,
                covered_by,
            }
        };
        let mut probes = vec![term(VALUES, value, Relation::Exact)];
        if matches!(value, Observable::Domain(_) | Observable::Address(_)) {
            probes.push(term(CONTAINERS, value, Relation::Within));
        }

        let containers = containers(value);
        probes.extend(
            containers
                .iter()
                .map(|container| term(VALUES, container, Relation::Covers)),
        );

        let Some(network) = containers.iter().chain([value]).find_map(network_of) else {
            return Ok(probes);
        };

        for &length in self.lengths_of(network.addr())? {
            if length < network.prefix_len() {
                let covering = IpNet::new_assert(network.addr(), length).trunc();
                probes.push(term(
                    VALUES,
                    &Observable::Network(covering),
                    Relation::Covers,
                ));
            } else if length > network.prefix_len() {
                probes.extend([VALUES, CONTAINERS].map(|field| Probe {
                    field,
                    first: encode_address(network.network(), length),
                    last: Some(encode_address(network.broadcast(), length)),
                    relation: Relation::Within,
                    covered_by: None,
                }));
            }
        }

        Ok(probes)
    }

    /// Returns the prefix lengths that occur in the address family of `address`.
    fn lengths_of(&mut self, address: IpAddr) -> Result<&[u8], IndexError> {
        let length_max = IpNet::from(address).max_prefix_len();
        if !self.lengths.contains_key(&length_max) {
            let mut lengths = Vec::new();
            for length in 0..=length_max {
                let marker = &encode_address(address, length)[..LENGTH_MARKER_BYTES];
                for segment in &self.segments {
                    if segment.values.terms().get(marker)?.is_some() {
                        lengths.push(length);
                        break;
                    }
                }
            }

            self.lengths.insert(length_max, lengths);
        }

        Ok(&self.lengths[&length_max])
    }
}

impl Segment<'_> {
    fn field(&self, field: Field) -> &InvertedIndexReader {
        if field == VALUES {
            &self.values
        } else {
            &self.containers
        }
    }

    /// Returns the key of the alert of `document`, unless that has been removed.
    fn key_of(&self, document: DocId) -> Option<u64> {
        self.identify(document).map(|(key, _)| key)
    }

    /// Like [`Segment::key_of`], and also returns the section of `document`.
    fn identify(&self, document: DocId) -> Option<(u64, Section)> {
        if self.reader.is_deleted(document) {
            return None;
        }

        self.keys.first(document).map(Section::decode)
    }

    /// Returns the keys of the documents in which `words` are directly followed by a word that starts with `prefix`.
    ///
    /// tantivy's own query limits the number of such words. Its result for one alert would then depend on the words of
    /// other alerts, which the caller may not be cleared for. This reads one posting list at a time, and needs no limit.
    fn find_phrase_prefix(&self, words: &[Term], prefix: &str) -> Result<Vec<u64>, IndexError> {
        let text = self.reader.inverted_index(TEXT)?;
        let with_positions = IndexRecordOption::WithFreqsAndPositions;
        let mut positions = Vec::new();

        let mut candidates = Vec::new();
        let mut endings = text
            .terms()
            .range()
            .ge(prefix)
            .le(last_with_prefix(prefix))
            .into_stream()?;
        while endings.advance() {
            let mut postings = text.read_postings_from_terminfo(endings.value(), with_positions)?;
            while postings.doc() != TERMINATED {
                postings.positions(&mut positions);
                candidates.extend(positions.iter().map(|position| (postings.doc(), *position)));
                postings.advance();
            }
        }
        candidates.sort_unstable();

        for (distance, word) in (1..).zip(words.iter().rev()) {
            let Some(mut postings) = text.read_postings(word, with_positions)? else {
                return Ok(Vec::new());
            };

            let mut remaining = Vec::new();
            for group in candidates.chunk_by(|a, b| a.0 == b.0) {
                let (document, _) = group[0];
                if postings.doc() <= document && postings.seek(document) == document {
                    postings.positions_with_offset(distance, &mut positions);
                    remaining.extend(
                        group
                            .iter()
                            .filter(|(_, end)| positions.binary_search(end).is_ok()),
                    );
                }
            }
            candidates = remaining;
        }

        candidates.dedup_by_key(|(document, _)| *document);
        Ok(candidates
            .into_iter()
            .filter_map(|(document, _)| self.key_of(document))
            .collect())
    }

    fn collect(
        &self,
        probe: &Probe,
        term: &[u8],
        postings: &TermInfo,
        is_visible: &dyn Fn(u64) -> bool,
        hits: &mut Vec<Hit>,
    ) -> Result<(), IndexError> {
        let marked =
            |field: &InvertedIndexReader| match field.terms().get(qualified(probe.field, term))? {
                Some(postings) => documents(field, &postings),
                None => Ok(Vec::new()),
            };
        let context = marked(&self.context)?;
        let sighted = marked(&self.sighted)?;
        for document in documents(self.field(probe.field), postings)? {
            hits.extend(
                self.key_of(document)
                    .filter(|key| is_visible(*key))
                    .map(|key| Hit {
                        key,
                        relation: probe.relation,
                        covered_by: probe.covered_by.clone(),
                        is_context: context.binary_search(&document).is_ok(),
                        has_sighting: sighted.binary_search(&document).is_ok(),
                    }),
            );
        }

        Ok(())
    }
}

/// Reads a posting list, in ascending order.
fn documents(field: &InvertedIndexReader, postings: &TermInfo) -> Result<Vec<DocId>, IndexError> {
    let mut blocks = field.read_block_postings_from_terminfo(postings, IndexRecordOption::Basic)?;
    let mut all = Vec::new();
    while !blocks.docs().is_empty() {
        all.extend_from_slice(blocks.docs());
        blocks.advance();
    }
    Ok(all)
}
