//! Links to CAP messages in an Atom (RFC 4287) or RSS 2.0 feed.

use roxmltree::{Document, Node};

use super::is_message;
use super::xml::{self, children, text};
use crate::identity::fingerprint;
use crate::import::ImportProblem;

/// An entry of a feed that links to a CAP message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FeedLink {
    /// Address of the message as the feed writes it. It may be relative to the address of the feed.
    pub url: String,
    /// Time of the entry's last change, as the feed writes it: RFC 3339 in Atom, and RFC 822 in RSS.
    pub updated: Option<String>,
}

/// One page of a feed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FeedPage {
    /// The links of its entries, in their order.
    ///
    /// An entry that contains its message has no link here, because [`import`](crate::import()) reads the message from
    /// the feed itself.
    pub links: Vec<FeedLink>,
    /// A fingerprint of each entry, which changes with its version.
    pub entries: Vec<u64>,
    /// Address of the page with the older entries (RFC 5005, section 3). It may be relative.
    pub next: Option<String>,
}

/// Reads a page of a feed. Any other document is an empty page.
///
/// # Errors
/// Fails with the line and column if the document is malformed, has a DTD or exceeds a limit such as
/// [`XML_BYTES_MAX`](super::XML_BYTES_MAX).
pub fn feed_page(bytes: &[u8]) -> Result<FeedPage, ImportProblem> {
    let source = xml::decode(bytes, None)?;
    let document = xml::parse(&source)?;
    let root = document.root_element();
    if !matches!(root.tag_name().name(), "feed" | "rss") {
        return Ok(FeedPage::default());
    }

    // An RSS feed borrows the link of Atom.
    let head = children(root, "channel").next().unwrap_or(root);
    let next = children(head, "link").find(|link| link.attribute("rel") == Some("next"));
    let next = next.and_then(|link| link.attribute("href"));

    Ok(FeedPage {
        links: links(&document)?,
        entries: entries(&document)?.into_iter().map(version).collect(),
        next: next.map(|address| address.trim().to_owned()),
    })
}

pub(super) fn links(document: &Document<'_>) -> Result<Vec<FeedLink>, ImportProblem> {
    let linking = entries(document)?
        .into_iter()
        .filter(|entry| !entry.descendants().any(|node| is_message(&node)));
    Ok(linking.filter_map(link).collect())
}

fn entries<'a, 'i>(document: &'a Document<'i>) -> Result<Vec<Node<'a, 'i>>, ImportProblem> {
    let root = document.root_element();
    match root.tag_name().name() {
        "feed" => Ok(children(root, "entry").collect()),
        "rss" => {
            let channels = children(root, "channel");
            Ok(channels
                .flat_map(|channel| children(channel, "item"))
                .collect())
        }
        _ => {
            let detail = "expected an Atom or RSS feed, or an alert element in the CAP namespace";
            Err(xml::problem_at(
                document.input_text(),
                root.range().start,
                detail,
            ))
        }
    }
}

/// Returns a fingerprint of the message that an entry contains, or else of its link and its time.
fn version(entry: Node<'_, '_>) -> u64 {
    if let Some(message) = entry.descendants().find(is_message) {
        return fingerprint(&entry.document().input_text()[message.range()]);
    }

    match link(entry) {
        Some(FeedLink { url, updated }) => {
            fingerprint(&format!("{url} {}", updated.unwrap_or_default()))
        }
        None => fingerprint(&entry.document().input_text()[entry.range()]),
    }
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
