//! Bounded parsing of untrusted XML, with errors that give the line and column.
//!
//! A document type declaration is rejected, so no entity is ever defined, expanded or fetched.

use std::borrow::Cow;
use std::collections::BTreeSet;

use roxmltree::{Document, Error, Node, ParsingOptions};

use crate::encoding::{self, Encoding};
use crate::import::text::{excerpt, single_line};
use crate::import::{ImportProblem, ItemLocation};

/// Maximum size of an XML document, in bytes.
pub const XML_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Maximum number of elements, texts and comments in a document.
const NODES_MAX: u32 = 1_000_000;
/// Maximum number of attributes of one element, and of namespace prefixes in a document.
const NAMES_MAX: usize = 64;
/// Number of leading bytes that are searched for the XML declaration.
const DECLARATION_BYTES_MAX: usize = 256;
/// Maximum length of the parser's message in an error, in characters.
const MESSAGE_CHARS_MAX: usize = 200;
/// The HTML elements that separate words.
const HTML_BLOCKS: [&str; 11] = [
    "br", "div", "h1", "h2", "h3", "h4", "li", "p", "td", "th", "tr",
];

/// A place in a document. Lines and columns start at 1, and columns count characters.
#[derive(Clone, Copy, Debug)]
pub(super) struct Position {
    offset: usize,
    line: usize,
    column: usize,
}

impl Position {
    pub(super) const START: Position = Position {
        offset: 0,
        line: 1,
        column: 1,
    };

    /// Moves forward to the byte `offset` of `source`.
    pub(super) fn advance(&mut self, source: &str, offset: usize) {
        for c in source.get(self.offset..offset).unwrap_or_default().chars() {
            (self.line, self.column) = if c == '\n' {
                (self.line + 1, 1)
            } else {
                (self.line, self.column + 1)
            };
        }
        self.offset = offset;
    }

    pub(super) fn location(self) -> ItemLocation {
        ItemLocation::Line(self.line)
    }

    /// Adds the position to the description of a problem.
    pub(super) fn locate(self, problem: ImportProblem) -> ImportProblem {
        ImportProblem {
            detail: format!(
                "{} (line {}, column {})",
                problem.detail, self.line, self.column
            ),
            ..problem
        }
    }
}

/// Returns a problem at the byte `offset` of `source`.
pub(super) fn problem_at(source: &str, offset: usize, detail: impl Into<String>) -> ImportProblem {
    let mut position = Position::START;
    position.advance(source, offset);
    position.locate(ImportProblem::new("", detail))
}

/// Decodes a document in the encoding of its byte order mark, or else in the `chosen` one, that of its XML declaration,
/// or UTF-8.
pub(super) fn decode<'a>(
    bytes: &'a [u8],
    chosen: Option<&'static Encoding>,
) -> Result<Cow<'a, str>, ImportProblem> {
    if bytes.len() > XML_BYTES_MAX {
        return Err(ImportProblem::new(
            "",
            format!(
                "has {} bytes, the limit for XML is {XML_BYTES_MAX}",
                bytes.len()
            ),
        ));
    }

    let head = encoding::decode_lossy(&bytes[..bytes.len().min(DECLARATION_BYTES_MAX)], None);
    let mut named = chosen;
    if let (None, Some(label)) = (chosen, declared_encoding(&head)) {
        let declared = encoding::find(label).map_err(|_| {
            problem_at(&head, 0, format!("unknown encoding \"{}\"", excerpt(label)))
        })?;

        // A declaration that could be read without a byte order mark is not in UTF-16, whatever it says.
        named = Some(declared.output_encoding());
    }

    encoding::decode(bytes, named).map_err(|invalid| {
        let detail = format!(
            "invalid {} (line {}, column {})",
            invalid.encoding, invalid.line, invalid.column
        );
        ImportProblem::new("", detail)
            .with_remedy("name the file's encoding in its XML declaration, or with --encoding")
    })
}

fn declared_encoding(head: &str) -> Option<&str> {
    let (declaration, _) = head.strip_prefix("<?xml ")?.split_once("?>")?;
    declaration
        .split_once("encoding")?
        .1
        .split(['"', '\''])
        .nth(1)
}

/// Parses a document. Fails if it is not well-formed, has a DTD or exceeds a limit.
pub(super) fn parse(source: &str) -> Result<Document<'_>, ImportProblem> {
    check_names(source)?;
    let options = ParsingOptions {
        allow_dtd: false,
        nodes_limit: NODES_MAX,
        ..ParsingOptions::default()
    };
    Document::parse_with_options(source, options).map_err(|error| match error {
        Error::DtdDetected => problem_at(
            source,
            source.find("<!DOCTYPE").unwrap_or(0),
            "document type declarations are not allowed",
        )
        .with_remedy("remove the DOCTYPE; CAP does not use one"),
        Error::NodesLimitReached => {
            ImportProblem::new("", format!("has more than {NODES_MAX} XML nodes"))
        }
        Error::NoRootNode | Error::UnclosedRootNode | Error::UnexpectedEndOfStream => problem_at(
            source,
            source.len(),
            "invalid XML: the document ends too early",
        ),
        _ => {
            let at = error.pos();
            let message = single_line(
                &error.to_string().replace(&format!(" at {at}"), ""),
                MESSAGE_CHARS_MAX,
            )
            .text;
            ImportProblem::new(
                "",
                format!(
                    "invalid XML: {message} (line {}, column {})",
                    at.row, at.col
                ),
            )
        }
    })
}

/// Checks the limits on the attributes of each tag and on the namespace prefixes.
fn check_names(source: &str) -> Result<(), ImportProblem> {
    let mut prefixes = BTreeSet::new();
    for (offset, _) in source.match_indices('<') {
        // No tag contains a `<`, not even in the value of an attribute.
        let tag = source[offset + 1..]
            .split('<')
            .next()
            .filter(|tag| !tag.starts_with(['!', '?']))
            .unwrap_or_default();
        let mut quote = None;
        let mut attributes = 0;
        let mut name_start = 0;
        for (at, c) in tag.char_indices() {
            match (quote, c) {
                (Some(open), _) if c == open => {
                    quote = None;
                    name_start = at + 1;
                }
                (None, '"' | '\'') => quote = Some(c),
                (None, '>') => break,
                (None, '=') => {
                    attributes += 1;
                    prefixes.extend(
                        tag[name_start..at]
                            .rsplit_once("xmlns:")
                            .map(|(_, prefix)| prefix.trim_end()),
                    );
                }
                _ => {}
            }

            if attributes.max(prefixes.len()) > NAMES_MAX {
                return Err(problem_at(
                    source,
                    offset,
                    format!("more than {NAMES_MAX} attributes or XML namespaces"),
                ));
            }
        }
    }

    Ok(())
}

/// Returns the child elements with the local name `name`.
pub(super) fn children<'a, 'i>(
    parent: Node<'a, 'i>,
    name: &str,
) -> impl Iterator<Item = Node<'a, 'i>> {
    parent
        .children()
        .filter(move |child| child.is_element() && child.tag_name().name() == name)
}

/// Returns the trimmed text of an element and its descendants, or `None` if it is blank.
///
/// CAP allows no markup in a text, but some senders use HTML. Its blocks become lines.
pub(super) fn content(element: Node<'_, '_>) -> Option<String> {
    let is_block = |node: Node<'_, '_>| {
        let name = node.tag_name().name();
        HTML_BLOCKS.iter().any(|it| it.eq_ignore_ascii_case(name))
    };

    let mut text = String::new();
    for node in element.descendants().skip(1) {
        let starts_line = is_block(node) || node.prev_sibling().is_some_and(is_block);
        if starts_line && !text.ends_with('\n') {
            text.push('\n');
        }
        if node.is_text() {
            text.push_str(node.text().unwrap_or_default());
        }
    }

    match text.trim() {
        "" => None,
        trimmed => Some(trimmed.to_owned()),
    }
}

/// Returns the content of each child element `name` that is not blank.
pub(super) fn texts(parent: Node<'_, '_>, name: &str) -> impl Iterator<Item = String> {
    children(parent, name).filter_map(content)
}

/// Returns the content of the first child element `name` that is not blank.
pub(super) fn text(parent: Node<'_, '_>, name: &str) -> Option<String> {
    texts(parent, name).next()
}
