//! The keys by which a receiver tells urgent news from a repetition.
//!
//! A receiver such as PagerDuty keeps one incident for each key, and rings only when it opens one. The first version of an alert
//! has the ID of its page as its key. Other keys derive from the version of its items, so a sibling that sends the
//! same news uses the same key.

use serde::{Deserialize, Serialize};

use super::identity::hash;

/// Maximum number of keys that a page remembers while the receiver does not accept their end.
const KEYS_MAX: usize = 4;
/// The tag of the first key of a page.
const FIRST: u16 = 0;

/// The tags of the keys of one page that may be open at the receiver. The last one is current.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct NotificationKeys(Vec<u16>);

impl Default for NotificationKeys {
    fn default() -> NotificationKeys {
        NotificationKeys(vec![FIRST])
    }
}

impl NotificationKeys {
    /// Returns whether the ID of the page has been its only key.
    pub(super) fn is_first(&self) -> bool {
        self.0 == [FIRST]
    }

    /// Returns the key under which the events of `page` are sent.
    pub(super) fn current(&self, page: &str) -> String {
        key(page, self.0.last().copied().unwrap_or(FIRST))
    }

    /// Returns the keys of `page` that may be open, apart from `kept`.
    pub(super) fn all_except(&self, page: &str, kept: &str) -> Vec<String> {
        let keys = self.0.iter().map(|&tag| key(page, tag));
        keys.filter(|key| key != kept).collect()
    }

    /// Returns the key for an urgent closing of `page`. The incident of an earlier closing may still be open, so the key
    /// depends on the time at which the page was opened.
    pub(super) fn for_closing(&self, page: &str, opened_at_ms: u64) -> String {
        let occurrence = hash(&format!("{} {opened_at_ms}", self.current(page)));
        format!("{page}-{occurrence}")
    }

    /// Makes a new key current, for news with this `version`.
    pub(super) fn renew(&mut self, version: u16) {
        let mut tag = version;
        while tag == FIRST || self.0.contains(&tag) {
            tag = tag.wrapping_add(1);
        }

        // The oldest key was delivered. The later ones have failed, and have probably not arrived.
        if self.0.len() >= KEYS_MAX {
            self.0.remove(1);
        }
        self.0.push(tag);
    }

    /// Forgets all keys but the current one, after the receiver has accepted their end.
    pub(super) fn forget_replaced(&mut self) {
        self.0.drain(..self.0.len().saturating_sub(1));
    }

    /// Adds the keys that another node has used for the same page, as replaced ones.
    pub(super) fn merge(&mut self, other: &NotificationKeys) {
        for &tag in &other.0 {
            if self.0.len() < KEYS_MAX && !self.0.contains(&tag) {
                self.0.insert(self.0.len().saturating_sub(1), tag);
            }
        }
    }
}

fn key(page: &str, tag: u16) -> String {
    match tag {
        FIRST => page.to_owned(),
        _ => format!("{page}-{tag:04x}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn news_never_gets_a_key_that_may_be_open() {
        let mut keys = NotificationKeys::default();
        assert_eq!(keys.current("page"), "page");

        for version in [FIRST, 7, 7, u16::MAX, u16::MAX] {
            let open = keys.all_except("page", "");
            keys.renew(version);
            assert!(!open.contains(&keys.current("page")), "{keys:?}");
            assert!(keys.0.len() <= KEYS_MAX && keys.0[0] == FIRST, "{keys:?}");
        }
    }

    #[test]
    fn keys_of_the_other_part_of_a_split_are_replaced() {
        let [mut own, mut other] = [(); 2].map(|()| NotificationKeys::default());
        own.renew(1);
        own.forget_replaced();
        other.renew(2);

        own.merge(&other);
        assert_eq!(own.current("p"), "p-0001");
        assert_eq!(own.all_except("p", "p-0001"), ["p", "p-0002"]);
    }
}
