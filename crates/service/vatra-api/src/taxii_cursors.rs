//! Resumption of TAXII clients that come from another node of the site.
//!
//! Each node dates objects by their arrival, so a sibling's date says nothing about what a client has of this node's
//! objects. A date has no room for the name of its node, and clients that share a token cannot be told apart. The node
//! therefore remembers the dates that it has given out. For any other, it continues where it had served the token by then.

use std::num::NonZeroUsize;
use std::path::PathBuf;

use lru::LruCache;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use vatra_config::state_file::StateFile;
use vatra_protocol::WallMs;
use vatra_schema::view::WallUs;

/// Maximum number of dates that are remembered. A client whose date was forgotten receives its collection again.
const DATES_MAX: usize = 50_000;

/// A hash of the store, the token, the collection and the filter of a request.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Poll(pub(crate) u64);

/// The end of a page.
#[derive(Clone, Copy)]
pub(crate) struct PageEnd {
    /// The date of its last object.
    pub(crate) last: WallUs,
    pub(crate) has_more: bool,
}

/// The origin of a client's date.
#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Issuer {
    /// This node, which first sent it at the time `sent_ms`.
    Own { sent_ms: u64 },
    /// A sibling, or the client's clock. All pages of its poll continue after the date `resumed_us`.
    Unknown { resumed_us: u64 },
}

/// The dates that clients have most recently received or presented, in microseconds.
pub(crate) struct Cursors {
    dates: Mutex<LruCache<(Poll, u64), Issuer>>,
    path: PathBuf,
}

/// The content of the file, least recently used first.
#[derive(Serialize, Deserialize)]
struct SavedCursors(Vec<((Poll, u64), Issuer)>);

impl StateFile for SavedCursors {
    const BYTES_MAX: usize = DATES_MAX * 96;
    const IS_CACHE: bool = true;

    fn parse(bytes: &[u8]) -> Option<SavedCursors> {
        serde_json::from_slice(bytes).ok()
    }
}

impl Cursors {
    /// Reads the dates that an earlier run has saved at `path`.
    pub(crate) fn load(path: PathBuf) -> Cursors {
        let saved = SavedCursors::read(&path).unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to read the TAXII cursors; clients receive their collections again");
            None
        });

        let mut dates = LruCache::unbounded();
        dates.resize(NonZeroUsize::new(DATES_MAX).expect("the bound is not zero"));
        for (key, issuer) in saved.into_iter().flat_map(|it| it.0) {
            dates.put(key, issuer);
        }

        Cursors {
            dates: Mutex::new(dates),
            path,
        }
    }

    /// Writes the dates to their file, if there are any. Blocks.
    pub(crate) fn save(&self) {
        // The lock also keeps two listeners from writing at once.
        let dates = self.dates.lock();
        if dates.is_empty() {
            return;
        }

        let saved = SavedCursors(dates.iter().rev().map(|(key, it)| (*key, *it)).collect());
        let bytes = serde_json::to_vec(&saved).map_err(std::io::Error::from);
        if let Err(error) = bytes.and_then(|bytes| SavedCursors::replace(&self.path, &bytes)) {
            tracing::warn!(%error, "failed to save the TAXII cursors; clients may receive their collections again");
        }
    }

    /// Returns the date after which to continue for a client that has `presented` an `added_after`.
    pub(crate) fn resume(&self, poll: Poll, presented: WallUs) -> WallUs {
        // No object has a date in whole milliseconds, so the client has chosen this one.
        if presented == WallUs::new(presented.to_ms(), 0) {
            return presented;
        }

        let mut dates = self.dates.lock();
        match dates.get(&(poll, presented.0)) {
            Some(Issuer::Own { .. }) => return presented,
            Some(Issuer::Unknown { resumed_us }) => return WallUs(*resumed_us),
            None => {}
        }

        // What was sent after that time may have gone to another client of the token, which changed its node first.
        let mut resumed_us = 0;
        for ((other, date), issuer) in dates.iter() {
            if let Issuer::Own { sent_ms } = *issuer
                && *other == poll
                && sent_ms < presented.to_ms().0
            {
                resumed_us = resumed_us.max(*date).min(presented.0);
            }
        }

        dates.put((poll, presented.0), Issuer::Unknown { resumed_us });
        WallUs(resumed_us)
    }

    /// Returns the date that a client receives with a page, and remembers it.
    pub(crate) fn issue(&self, poll: Poll, end: PageEnd, now: WallMs) -> WallUs {
        let mut dates = self.dates.lock();
        let mut date = end.last.0;

        // Siblings often receive an alert in the same millisecond, and further clients may still come with the sibling's
        // date. Nothing follows the last page within its millisecond, so a later microsecond is as good a cursor.
        while !end.has_more
            && WallUs(date + 1).to_ms() == end.last.to_ms()
            && matches!(dates.peek(&(poll, date)), Some(Issuer::Unknown { .. }))
        {
            date += 1;
        }

        if !matches!(dates.get(&(poll, date)), Some(Issuer::Own { .. })) {
            dates.put((poll, date), Issuer::Own { sent_ms: now.0 });
        }
        WallUs(date)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const POLL: Poll = Poll(1);
    const NOW: WallMs = WallMs(1_900_000_000_000);

    fn date(ms: u64) -> WallUs {
        WallUs::new(WallMs(ms), 950)
    }

    fn last_page(ms: u64) -> PageEnd {
        PageEnd {
            last: date(ms),
            has_more: false,
        }
    }

    fn empty() -> Cursors {
        Cursors::load(tempfile::tempdir().unwrap().path().join("cursors"))
    }

    #[test]
    fn only_a_date_from_this_node_or_a_chosen_one_is_trusted() {
        let cursors = empty();
        assert_eq!(cursors.resume(POLL, date(50)), WallUs(0));
        assert_eq!(cursors.issue(POLL, last_page(40), NOW), date(40));
        assert_eq!(cursors.resume(POLL, date(40)), date(40));

        // Further clients of the token come from the sibling.
        for ms in [30, 50, 60] {
            assert_eq!(cursors.resume(POLL, date(ms)), WallUs(0));
        }
        assert_eq!(cursors.resume(Poll(2), date(40)), WallUs(0));

        let chosen = WallUs::new(WallMs(50), 0);
        assert_eq!(cursors.resume(POLL, chosen), chosen);
    }

    #[test]
    fn client_that_reads_its_own_clock_receives_its_collection_only_once() {
        let cursors = empty();
        assert_eq!(cursors.resume(POLL, date(90)), WallUs(0));
        cursors.issue(POLL, last_page(40), WallMs(100));

        assert_eq!(cursors.resume(POLL, date(110)), date(40));
        cursors.issue(POLL, last_page(150), WallMs(200));
        assert_eq!(cursors.resume(POLL, date(190)), date(40));
        assert_eq!(cursors.resume(POLL, date(210)), date(150));
    }

    #[test]
    fn date_of_a_sibling_is_not_given_out_for_the_same_millisecond() {
        let cursors = empty();
        cursors.resume(POLL, date(50));

        let issued = cursors.issue(POLL, last_page(50), NOW);
        assert!(issued > date(50) && issued.to_ms() == WallMs(50));
        assert_eq!(cursors.resume(POLL, issued), issued);
        assert_eq!(cursors.resume(POLL, date(50)), WallUs(0));
    }

    #[test]
    fn dates_in_use_survive_the_bound_and_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("cursors");
        let poll = Poll(u64::MAX);
        let first_ms = 1_800_000_000_000;

        let cursors = Cursors::load(path.clone());
        for ms in first_ms..first_ms + DATES_MAX as u64 {
            cursors.issue(poll, last_page(ms), NOW);
        }
        cursors.resume(poll, date(first_ms));
        cursors.save();

        let cursors = Cursors::load(path);
        cursors.issue(poll, last_page(1), NOW);
        assert_eq!(cursors.resume(poll, date(first_ms)), date(first_ms));
        assert_eq!(cursors.resume(poll, date(first_ms + 1)), WallUs(0));
    }
}
