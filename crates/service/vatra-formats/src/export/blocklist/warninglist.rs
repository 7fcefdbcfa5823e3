//! MISP warninglists: well-known values that reports often flag by mistake (<https://github.com/MISP/misp-warninglists>).

use std::sync::{Arc, LazyLock};

use regex::{Regex, RegexBuilder};
use serde::Deserialize;
use thiserror::Error;
use vatra_protocol::Sha256;
use vatra_schema::observable::{Observable, ValueType};

use super::ValueSet;
use super::value_set::with_containers;
use crate::import::text::{excerpt, single_line};

/// Maximum number of characters of a list's name that are kept.
const NAME_CHARS_MAX: usize = 120;
/// Name of the only list whose entries protect their subdomains.
const PROVIDER_DOMAINS: &str = "Service domains of large providers";

/// The lists that `data/README.md` describes.
static BUILT_IN: LazyLock<Vec<Arc<Warninglist>>> = LazyLock::new(|| {
    let compressed: &[u8] = include_bytes!("../../../data/misp-warninglists.jsonl.zst");
    let lines = zstd::decode_all(compressed).expect("the built-in lists are valid");
    let essential: &[u8] = include_bytes!("../../../data/essential-services.json");
    let providers: &[u8] = include_bytes!("../../../data/provider-domains.json");

    let from_misp = lines.split(|byte| *byte == b'\n');
    let lists = [essential].into_iter().chain(from_misp).chain([providers]);
    lists
        .map(|json| Arc::new(Warninglist::parse(json).expect("the built-in lists are valid")))
        .collect()
});

/// One warninglist.
///
/// Unlike MISP, it matches names exactly, so that the subdomain of a service's customer can be blocked. The built-in list
/// of providers' own domains is the exception.
#[derive(Debug)]
pub struct Warninglist {
    name: Arc<str>,
    values: ValueSet,
    /// The entries of a list of the type `substring` or `regex`.
    patterns: Vec<Regex>,
    /// The types to which `patterns` apply. They apply to all if this is `None`.
    pattern_types: Option<Vec<ValueType>>,
    hash: [u8; 32],
}

/// Error for an invalid warninglist.
#[derive(Debug, Error)]
pub enum WarninglistError {
    /// The file does not have the structure of a warninglist. The message has the line and column.
    #[error("{0}")]
    Json(#[from] serde_json::Error),
    /// An entry is invalid for the type of the list.
    #[error("list[{index}]: \"{}\" is not {expected}", excerpt(.entry))]
    Entry {
        /// Index of the entry, starting at 0.
        index: usize,
        /// The entry.
        entry: String,
        /// Description of a valid entry.
        expected: &'static str,
    },
    /// The substrings exceed the size limit of a regular expression.
    #[error("list: has too many substrings; split the file")]
    TooLarge,
}

#[derive(Deserialize)]
struct Document {
    name: String,
    #[serde(rename = "type", default)]
    kind: Kind,
    list: Vec<String>,
    matching_attributes: Option<Vec<String>>,
}

#[derive(Clone, Copy, Default, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Kind {
    #[default]
    String,
    Hostname,
    Cidr,
    Substring,
    Regex,
}

impl Warninglist {
    /// Parses a `list.json`. Strings that no blocklist can contain, such as telephone numbers, are ignored.
    ///
    /// # Errors
    /// Fails at the first syntax error, invalid network or unsupported regular expression.
    pub fn parse(json: &[u8]) -> Result<Warninglist, WarninglistError> {
        let document: Document = serde_json::from_slice(json)?;

        let mut values = Vec::new();
        let mut patterns = Vec::new();
        let mut substrings = Vec::new();
        for (index, entry) in document.list.iter().enumerate() {
            let invalid = |expected| WarninglistError::Entry {
                index,
                entry: entry.clone(),
                expected,
            };
            match document.kind {
                Kind::String | Kind::Hostname => {
                    values.extend(Observable::detect(entry.trim_start_matches('.')))
                }
                Kind::Cidr => values.push(
                    ValueType::Ip
                        .parse(entry)
                        .ok_or_else(|| invalid("an address or network"))?,
                ),
                Kind::Substring if entry.is_empty() => return Err(invalid("a substring")),
                Kind::Substring => substrings.push(regex::escape(entry)),
                Kind::Regex => patterns
                    .push(parse_regex(entry).ok_or_else(|| invalid("a supported /expression/"))?),
            }
        }
        if !substrings.is_empty() {
            patterns
                .push(Regex::new(&substrings.join("|")).map_err(|_| WarninglistError::TooLarge)?);
        }

        let pattern_types = document.matching_attributes.map(|names| {
            names
                .iter()
                .flat_map(|name| name.split('|'))
                .filter_map(ValueType::of)
                .collect()
        });
        Ok(Warninglist {
            name: single_line(&document.name, NAME_CHARS_MAX).text.into(),
            values: values.into_iter().collect(),
            patterns,
            pattern_types,
            hash: Sha256::digest(json),
        })
    }

    /// Returns the name of the first list that has `value`. A list in `own` replaces the built-in list of the same name.
    pub(super) fn find(own: &[Arc<Warninglist>], value: &Observable) -> Option<Arc<str>> {
        let built_in = BUILT_IN
            .iter()
            .filter(|list| own.iter().all(|own| own.name != list.name));
        let found = own.iter().chain(built_in).find(|list| list.has(value))?;
        Some(found.name.clone())
    }

    fn has(&self, value: &Observable) -> bool {
        if self.values.is_affected_by(value) {
            return true;
        }
        if &*self.name == PROVIDER_DOMAINS && self.has_parent_of(value) {
            return true;
        }

        let applies = self
            .pattern_types
            .as_ref()
            .is_none_or(|types| types.contains(&value.value_type()));
        applies
            && self
                .patterns
                .iter()
                .any(|pattern| pattern.is_match(&value.to_string()))
    }

    /// Returns whether `value` is a name below an entry, and no public suffix lies between the two.
    fn has_parent_of(&self, value: &Observable) -> bool {
        let Observable::Domain(name) = value else {
            return false;
        };
        let Some(registered) = psl::domain_str(name) else {
            return false;
        };

        with_containers(value)
            .take_while(|parent| parent.to_string().ends_with(registered))
            .any(|parent| self.values.contains(&parent))
    }
}

impl PartialEq for Warninglist {
    fn eq(&self, other: &Warninglist) -> bool {
        self.hash == other.hash
    }
}

impl Eq for Warninglist {}

/// Parses PHP's notation `/expression/flags`.
fn parse_regex(entry: &str) -> Option<Regex> {
    let (expression, flags) = entry.strip_prefix('/')?.rsplit_once('/')?;
    RegexBuilder::new(expression)
        .case_insensitive(flags.contains('i'))
        .build()
        .ok()
}
