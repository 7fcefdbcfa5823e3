//! The origin mark, by which a federation recognises its own alerts when another system returns them
//! (docs/design/outputs.md).
//!
//! Every export names the federation and the owner in a form that platforms preserve: a MISP tag, a STIX label, a CSAF
//! alias or a CAP code. Recognition needs no stored record, so it also works for an alert that is erased, pruned or
//! sealed for other members.

use crate::export::Publication;

/// Start of every origin mark. The whole mark is `vatra:origin="<federation>/<member>"`.
pub(crate) const PREFIX: &str = "vatra:origin=\"";
/// Start of the name of the MISP event report that holds an alert's text. `<federation>/<member>` follows.
const REPORT_PREFIX: &str = "Alert from Vatra ";
/// Number of hexadecimal digits in the ID of a federation.
const FEDERATION_DIGITS: usize = 16;

/// Returns the ID of a federation in origin marks, given the hexadecimal hash of its charter's first epoch.
#[must_use]
pub fn federation_id(founding_hash: &str) -> String {
    founding_hash.chars().take(FEDERATION_DIGITS).collect()
}

/// The federation and the member that own an exported alert.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Origin<'a> {
    pub(crate) federation: &'a str,
    pub(crate) member: &'a str,
}

impl<'a> Origin<'a> {
    pub(crate) fn from_mark(text: &'a str) -> Option<Origin<'a>> {
        Origin::from_path(text.strip_prefix(PREFIX)?.strip_suffix('"')?)
    }

    pub(crate) fn from_report_name(name: &'a str) -> Option<Origin<'a>> {
        Origin::from_path(name.strip_prefix(REPORT_PREFIX)?)
    }

    fn from_path(path: &'a str) -> Option<Origin<'a>> {
        path.split_once('/')
            .map(|(federation, member)| Origin { federation, member })
    }

    pub(crate) fn mark(self) -> String {
        format!("{PREFIX}{}/{}\"", self.federation, self.member)
    }

    pub(crate) fn report_name(self) -> String {
        format!("{REPORT_PREFIX}{}/{}", self.federation, self.member)
    }

    /// Returns whether this is the `importing` federation. If that is unknown, any federation may be.
    pub(crate) fn is_in(self, importing: Option<&str>) -> bool {
        importing.is_none_or(|importing| importing == self.federation)
    }
}

impl<'a> Publication<'a> {
    pub(crate) fn origin(&self) -> Origin<'a> {
        Origin {
            federation: &self.publisher.federation,
            member: self.alert.owner.as_str(),
        }
    }
}

/// Returns whether an item with these tags or labels was exported by the `importing` federation.
///
/// An export from Vatra that has lost its origin mark counts as the importer's own, because a duplicate would be
/// exported again, without end.
pub(crate) fn is_own<T: AsRef<str>>(tags: &[T], importing: Option<&str>) -> bool {
    let mut origins = tags
        .iter()
        .filter_map(|tag| Origin::from_mark(tag.as_ref()))
        .peekable();
    if origins.peek().is_none() {
        return tags
            .iter()
            .any(|tag| tag.as_ref().starts_with("vatra:kind="));
    }

    origins.any(|origin| origin.is_in(importing))
}
