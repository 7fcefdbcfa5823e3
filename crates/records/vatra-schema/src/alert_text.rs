//! The text of an alert in one language, which is either its original or a translation.

use vatra_protocol::Sha256;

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

impl<'a> AlertText<'a> {
    /// Chooses the text for pages, lists and mail, whose own words are English: a current English translation if there
    /// is one, and otherwise this original. What the translation lacks is taken from the original.
    #[must_use]
    pub fn preferred(self, translations: impl IntoIterator<Item = AlertText<'a>>) -> AlertText<'a> {
        if self.is_english() {
            return self;
        }

        let mut translations = translations.into_iter();
        match translations.find(|text| text.is_english() && !text.is_outdated) {
            Some(english) => AlertText {
                event: english.event.or(self.event),
                body: english.body.or(self.body),
                instruction: english.instruction.or(self.instruction),
                ..english
            },
            None => self,
        }
    }

    fn is_english(&self) -> bool {
        self.lang.is_some_and(is_english)
    }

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

/// Returns whether the language `tag` names a variety of English.
#[must_use]
pub fn is_english(tag: &str) -> bool {
    let language = tag.split('-').next();
    language.is_some_and(|language| language.eq_ignore_ascii_case("en"))
}
