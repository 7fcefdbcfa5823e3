//! The text of an alert in one language, which is either its original or a translation.

use crate::Sha256;
use crate::exercise::TITLE_PREFIX;

/// The fields of an alert that are translated together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AlertText<'a> {
    /// Language tag, if it is known.
    pub lang: Option<&'a str>,
    /// Single-line headline.
    pub title: &'a str,
    /// Name of the hazard.
    pub event: Option<&'a str>,
    /// Description in Markdown.
    pub body: Option<&'a str>,
    /// Recommended actions in Markdown.
    pub instruction: Option<&'a str>,
    /// Whether this is a translation of an earlier text. It may contradict the current one.
    pub is_outdated: bool,
}

impl AlertText<'_> {
    /// Returns the 16 hexadecimal digits by which a translation names the text that it was made from.
    #[must_use]
    pub fn fingerprint(&self) -> String {
        // A view adds the prefix to the title of an exercise.
        let title = self.title.strip_prefix(TITLE_PREFIX).unwrap_or(self.title);

        let mut hash = Sha256::new_with_prefix(title);
        for part in [self.event, self.body, self.instruction] {
            hash.update([0]);
            hash.update(part.unwrap_or_default());
        }
        hex::encode(&hash.finalize()[..8])
    }
}
