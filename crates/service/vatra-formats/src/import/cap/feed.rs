//! Links to CAP messages in an Atom (RFC 4287) or RSS 2.0 feed.

use roxmltree::{Document, Node};

use super::is_message;
use super::xml::{self, children, text};
use crate::import::ImportProblem;

/// An entry of a feed that links to a CAP message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FeedLink {
    /// Address of the message as the feed writes it. It may be relative to the address of the feed.
    pub url: String,
    /// Time of the entry's last change, as the feed writes it: RFC 3339 in Atom, and RFC 822 in RSS.
    pub updated: Option<String>,
}

/// Returns the links of a feed, in its order. Any other document has none.
///
/// An entry that contains its message has no link here, because [`import`](crate::import()) reads the message from the
/// feed itself.
///
/// # Errors
/// Fails with the line and column if the document is malformed, has a DTD or exceeds a limit such as
/// [`XML_BYTES_MAX`](super::XML_BYTES_MAX).
pub fn feed_links(bytes: &[u8]) -> Result<Vec<FeedLink>, ImportProblem> {
    let source = xml::decode(bytes, None)?;
    let document = xml::parse(&source)?;
    if matches!(document.root_element().tag_name().name(), "feed" | "rss") {
        links(&document)
    } else {
        Ok(Vec::new())
    }
}

pub(super) fn links(document: &Document<'_>) -> Result<Vec<FeedLink>, ImportProblem> {
    let root = document.root_element();
    let entries = match root.tag_name().name() {
        "feed" => Vec::from_iter(children(root, "entry")),
        "rss" => {
            Vec::from_iter(children(root, "channel").flat_map(|channel| children(channel, "item")))
        }
        _ => {
            let detail = "expected an Atom or RSS feed, or an alert element in the CAP namespace";
            return Err(xml::problem_at(
                document.input_text(),
                root.range().start,
                detail,
            ));
        }
    };
    let linking = entries
        .into_iter()
        .filter(|entry| !entry.descendants().any(|node| is_message(&node)));
    Ok(linking.filter_map(link).collect())
}

/// Returns the entry's link that has the media type of CAP, or else its main link.
fn link(entry: Node<'_, '_>) -> Option<FeedLink> {
    let links = || children(entry, "link").chain(children(entry, "enclosure"));
    let address = |link: Node<'_, '_>| match link.attribute("href").or(link.attribute("url")) {
        Some(address) => Some(address.trim().to_owned()),
        None => xml::content(link),
    };

    let is_cap = |link: &Node<'_, '_>| {
        link.attribute("type").is_some_and(|media| {
            media.contains("cap+xml") || media.contains("common-alerting-protocol")
        })
    };

    let is_main = |link: &Node<'_, '_>| {
        link.attribute("rel")
            .is_none_or(|relation| relation == "alternate")
    };
    let url = links()
        .filter(is_cap)
        .chain(links().filter(is_main))
        .find_map(address)?;
    let updated = ["updated", "published", "pubDate"]
        .into_iter()
        .find_map(|name| text(entry, name));
    Some(FeedLink { url, updated })
}
