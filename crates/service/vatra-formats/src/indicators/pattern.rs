//! Reader for the equality comparisons in a STIX pattern (STIX 2.1 section 9).

use vatra_schema::observable::{Observable, ValueType};

/// The part of a pattern that names concrete values.
#[derive(Debug)]
pub(crate) struct Pattern<'a> {
    /// Comparisons with `=` or `IN` that are not negated.
    pub(crate) equalities: Vec<Equality<'a>>,
    /// Whether one of these values alone does not identify what the pattern describes.
    pub(crate) has_conditions: bool,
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
            ("network-traffic", "src_ref.value" | "dst_ref.value")
            | ("domain-name", "resolves_to_refs[*].value") => {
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

/// Reads a pattern in linear time. Syntax that is invalid or not understood sets `has_conditions`.
pub(crate) fn parse(text: &str) -> Pattern<'_> {
    let tokens =
        Vec::from_iter(tokens(text).filter(|token| !matches!(*token, "[" | "]" | "(" | ")" | ",")));
    let is_flow = [
        "AND",
        "network-traffic:src_ref.value",
        "network-traffic:dst_ref.value",
    ]
    .iter()
    .all(|token| tokens.contains(token));
    let mut pattern = Pattern {
        equalities: Vec::new(),
        has_conditions: is_flow || tokens.contains(&"FOLLOWEDBY"),
    };

    for alternative in tokens.split(|token| *token == "OR") {
        let mut paths = Vec::new();
        for comparison in alternative.split(|token| matches!(*token, "AND" | "FOLLOWEDBY")) {
            let [path, "=" | "IN" | "ISSUBSET", operands @ ..] = comparison else {
                pattern.has_conditions = true;
                continue;
            };

            paths.push(*path);
            for operand in operands {
                if let Some(value) = crate::import::patterns::unquote(operand) {
                    pattern.equalities.push(Equality { path, value });
                } else if operand.parse::<u64>().is_err() {
                    pattern.has_conditions = true;
                    break;
                }
            }
        }
        pattern.has_conditions |= paths.len() > 1 && !describe_one_object(&paths);
    }

    pattern
}

/// Returns the string literals of a pattern, with any operator.
pub(crate) fn literals(text: &str) -> impl Iterator<Item = String> {
    tokens(text).filter_map(crate::import::patterns::unquote)
}

/// Returns whether a conjunction over `paths` only describes one file, endpoint or URL, as MISP writes its attributes.
fn describe_one_object(paths: &[&str]) -> bool {
    if paths.iter().all(|path| path.starts_with("file:")) {
        return true;
    }

    let mut identifiers = 0;
    for path in paths {
        match path.split_once(':').unwrap_or_default() {
            ("domain-name" | "url" | "ipv4-addr" | "ipv6-addr", "value")
            | ("network-traffic", "src_ref.value" | "dst_ref.value") => identifiers += 1,
            (
                "network-traffic",
                "src_ref.type" | "dst_ref.type" | "src_port" | "dst_port" | "protocols[*]"
                | "protocols[0]",
            )
            | ("domain-name", "resolves_to_refs[*].value") => {}
            (_, property) if property.starts_with("x_misp_") => {}
            _ => return false,
        }
    }

    // MISP's `ip-port` object gives both the address and the name of one endpoint.
    identifiers <= 1
        || paths
            .iter()
            .all(|path| path.starts_with("network-traffic:"))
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
