//! Reader for the equality comparisons in a STIX pattern (STIX 2.1 section 9).

use vatra_model::observable::{Observable, ValueType};

/// The part of a pattern that names concrete values.
#[derive(Debug)]
pub(crate) struct Pattern<'a> {
    /// Comparisons with `=` or `IN` that are not negated.
    pub(crate) equalities: Vec<Equality<'a>>,
    /// Whether the pattern consists only of these comparisons joined by `OR`, so that each one alone is a match.
    pub(crate) is_disjunction: bool,
}

/// A comparison of an object path with a string.
#[derive(Debug)]
pub(crate) struct Equality<'a> {
    path: &'a str,
    pub(crate) value: String,
}

impl Equality<'_> {
    /// Returns the type of the value if the path denotes the observed object itself.
    pub(crate) fn value_type(&self) -> Option<ValueType> {
        match self.path.split_once(':')? {
            ("file", "name") => Some(ValueType::FileName),
            ("file", hash) => ValueType::of(hash.strip_prefix("hashes.")?.trim_matches('\'')),
            ("network-traffic", "src_ref.value" | "dst_ref.value") => {
                Observable::detect(&self.value).map(|value| value.value_type())
            }
            (object, "value") => ValueType::of(object),
            _ => None,
        }
    }

    /// Parses the value, also if the path denotes a related object.
    pub(crate) fn observable(&self) -> Option<Observable> {
        match self.value_type() {
            Some(value_type) => value_type.parse(&self.value),
            None if self.path.ends_with(".value") || self.path.contains("hashes.") => {
                Observable::detect(&self.value)
            }
            None => None,
        }
    }
}

/// Reads a pattern in linear time. Syntax that is invalid or not understood clears `is_disjunction`.
pub(crate) fn parse(text: &str) -> Pattern<'_> {
    let tokens =
        Vec::from_iter(tokens(text).filter(|token| !matches!(*token, "[" | "]" | "(" | ")" | ",")));
    let mut pattern = Pattern {
        equalities: Vec::new(),
        is_disjunction: true,
    };
    for alternative in tokens.split(|token| *token == "OR") {
        for comparison in alternative.split(|token| matches!(*token, "AND" | "FOLLOWEDBY")) {
            let [path, "=" | "IN", operands @ ..] = comparison else {
                pattern.is_disjunction = false;
                continue;
            };

            let before = pattern.equalities.len();
            let values = operands
                .iter()
                .map_while(|operand| crate::import::patterns::unquote(operand));
            pattern
                .equalities
                .extend(values.map(|value| Equality { path, value }));

            let is_whole = comparison.len() == alternative.len()
                && pattern.equalities.len() - before == operands.len();
            pattern.is_disjunction &= is_whole;
        }
    }

    pattern
}

/// Returns the indicator type and value for a conjunction that describes one file by its name, size and hashes.
///
/// The result has the strongest hash, and the first name if there is one: `filename|sha256` or `sha256`. Returns `None`
/// for a pattern with any other comparison, or with two different values of that hash.
pub(crate) fn file_hash(text: &str) -> Option<(String, String)> {
    let tokens =
        Vec::from_iter(tokens(text).filter(|token| !matches!(*token, "[" | "]" | "(" | ")")));
    let is_property =
        |path: &str| matches!(path, "file:name" | "file:size") || path.starts_with("file:hashes.");
    let mut comparisons = tokens.split(|token| matches!(*token, "AND" | "OR"));
    if !tokens.contains(&"AND")
        || !comparisons.all(|tokens| matches!(tokens, [path, "=", _] if is_property(path)))
    {
        return None;
    }

    let values = Vec::from_iter(
        parse(text)
            .equalities
            .iter()
            .filter_map(Equality::observable),
    );
    let hashes = || {
        values
            .iter()
            .filter(|value| matches!(value, Observable::Hash(..)))
    };
    let strongest = ["sha256", "sha512", "sha1", "md5"]
        .into_iter()
        .find_map(|algorithm| hashes().find(|hash| hash.type_name() == algorithm))?;
    if hashes().any(|hash| hash.type_name() == strongest.type_name() && hash != strongest) {
        return None;
    }

    Some(
        match values
            .iter()
            .find(|value| matches!(value, Observable::FileName(_)))
        {
            Some(name) => (
                format!("filename|{}", strongest.type_name()),
                format!("{name}|{strongest}"),
            ),
            None => (strongest.type_name().to_owned(), strongest.to_string()),
        },
    )
}

/// Splits a pattern into punctuation, operators and words. A word includes its quoted parts and list indexes.
fn tokens(mut rest: &str) -> impl Iterator<Item = &str> {
    let is_operator = |byte: &u8| b"=!<>".contains(byte);
    std::iter::from_fn(move || {
        rest = rest.trim_ascii_start();
        let length = match rest.as_bytes().first()? {
            b'[' | b']' | b'(' | b')' | b',' => 1,
            byte if is_operator(byte) => rest.bytes().take_while(is_operator).count(),
            _ => word_length(rest.as_bytes()),
        };
        let token;
        (token, rest) = rest.split_at_checked(length)?;
        Some(token)
    })
}

fn word_length(text: &[u8]) -> usize {
    let mut at = 0;
    let mut is_quoted = false;
    let mut is_index = false;
    while let Some(byte) = text.get(at) {
        match byte {
            b'\\' if is_quoted => at += 1,
            b'\'' => is_quoted = !is_quoted,
            _ if is_quoted => {}
            b'[' if matches!(text.get(at + 1), Some(b'*' | b'-' | b'0'..=b'9')) => is_index = true,
            b']' if is_index => is_index = false,
            _ if byte.is_ascii_whitespace() || b"[](),=!<>".contains(byte) => break,
            _ => {}
        }
        at += 1;
    }

    at.min(text.len())
}
