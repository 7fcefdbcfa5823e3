//! The query language.
//!
//! tantivy's parser rejects apostrophes, URLs and IPv6 addresses, so queries are built directly.

use vatra_protocol::RecordId;

use crate::{Value, words};

/// A conjunction of words, phrases, prefixes and indicator values. An empty query matches nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Query(pub(crate) Vec<Clause>);

/// A condition that is met if the words, the value or the link are found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Clause {
    /// Words that must be adjacent and in this order.
    pub(crate) words: Vec<String>,
    /// Whether the last word is a prefix.
    pub(crate) is_prefix: bool,
    pub(crate) value: Option<Value>,
    pub(crate) link: Option<RecordId>,
}

impl Query {
    /// Requires all the terms in `text`, which are separated by white space. Any text is valid.
    ///
    /// - `"power grid"` is a phrase. So is a term with punctuation, such as `CVE-2024-21762`.
    /// - `ransom*` is a prefix. A phrase may also end with one.
    /// - An address, network, domain, URL, mailbox or hash also matches indicators, as in [`Query::and_indicator`].
    pub fn and_text(&mut self, text: &str) {
        let pieces = Vec::from_iter(text.split(['"', '«', '»', '“', '”', '„']));
        for (index, piece) in pieces.iter().enumerate() {
            if index % 2 == 0 {
                for term in piece.split_whitespace() {
                    self.and_term(term, false);
                }
            } else {
                self.and_term(
                    piece.trim(),
                    pieces
                        .get(index + 1)
                        .is_some_and(|next| next.starts_with('*')),
                );
            }
        }
    }

    /// Requires an indicator that is `value`, covers it or is within it.
    pub fn and_indicator(&mut self, value: Value) {
        self.0.push(Clause {
            words: Vec::new(),
            is_prefix: false,
            value: Some(value),
            link: None,
        });
    }

    /// Requires that the alert lists `alert` as related or as superseded.
    pub fn and_link_to(&mut self, alert: RecordId) {
        self.0.push(Clause {
            words: Vec::new(),
            is_prefix: false,
            value: None,
            link: Some(alert),
        });
    }

    fn and_term(&mut self, term: &str, is_prefix: bool) {
        let (term, is_prefix) = term
            .strip_suffix('*')
            .map_or((term, is_prefix), |term| (term, true));
        let words = words::split(term);
        let value = Value::detect(term);
        if !words.is_empty() || value.is_some() {
            self.0.push(Clause {
                words,
                is_prefix,
                value,
                link: None,
            });
        }
    }
}
