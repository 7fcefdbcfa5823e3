//! The site's quarantine: a local and reversible end of an origin's logs (docs/design/trust.md).
//!
//! This module decides which entries are withheld. The projector treats them like entries past a cutoff, so they reach no
//! view, event or export.

mod later_keys;

use std::collections::BTreeMap;

use vatra_protocol::limits::STORED_STRAYS_MAX;
use vatra_protocol::quarantine::{KeptEntries, QuarantineRules, QuarantinedOrigin};
use vatra_protocol::{LogId, MemberCode, Seq, codec};
use vatra_schema::change::ActorId;
use vatra_store::{Commit, MetaKey, PageLimits, Reader};

use crate::Result;
use crate::entry_codec::unpack_header;
use crate::origins::{OriginInfo, Origins};
use crate::views::{DecodedEntry, Views};

/// Meta key of the rules that the store's records reflect, once all scans have finished.
const RULES: MetaKey = MetaKey::new("quarantine");

/// Row and byte limits of each read while withheld changes are counted.
const PAGE: PageLimits = PageLimits {
    rows_max: 1_024,
    bytes_max: 1 << 20,
};

/// The quarantine rules that a store applies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Quarantine(pub QuarantineRules);

impl Quarantine {
    /// Reads the rules of a store, or returns `None` if it has never had any.
    ///
    /// # Errors
    /// Fails if the row cannot be read.
    pub fn read(reader: &Reader) -> Result<Option<Quarantine>> {
        let Some(row) = reader.meta(RULES)? else {
            return Ok(None);
        };
        Ok(Some(Quarantine(codec::decode_serde(
            &row,
            "the quarantine rules",
        )?)))
    }

    /// Adds the row of these rules to `commit`.
    pub fn save(&self, commit: &mut Commit) {
        commit.meta.push((RULES, codec::encode_serde(&self.0)));
    }

    /// Returns what each rule that applies to `writer` keeps.
    pub(crate) fn kept<'a>(
        &'a self,
        writer: &'a OriginInfo,
    ) -> impl Iterator<Item = &'a KeptEntries> {
        self.0
            .iter()
            .filter(|(origin, _)| origin.includes(writer.member, writer.node))
            .map(|(_, rule)| &rule.kept)
    }

    /// Returns whether the entry `seq` that `writer` wrote is withheld. `stored` is its storage ID, so a stray always is:
    /// the origin can fork its log anywhere.
    pub(crate) fn withholds(&self, writer: &OriginInfo, stored: LogId, seq: Seq) -> bool {
        self.kept(writer).any(|kept| !kept.contains(stored, seq))
    }

    /// Returns the lowest withheld sequence number of `log`, if its `writer` is in quarantine.
    pub(crate) fn first_withheld(&self, writer: &OriginInfo, log: LogId) -> Option<u64> {
        self.kept(writer).map(|kept| kept.first_withheld(log)).min()
    }
}

impl Origins {
    /// Returns whether the quarantine withholds `entry`.
    pub fn is_withheld(&self, entry: &DecodedEntry) -> bool {
        self.quarantine().is_some_and(|rules| {
            rules.withholds(&entry.origin, entry.stored, entry.entry.header.seq)
        })
    }

    /// Returns the known logs of `origin`, including those that a node has written with later keys.
    pub fn logs_of(&self, origin: QuarantinedOrigin) -> Vec<LogId> {
        let later_keys = self.later_keys(origin, None);
        self.all()
            .iter()
            .filter(|(_, writer)| {
                origin.includes(writer.member, writer.node) || later_keys.contains(&writer.node)
            })
            .map(|(log, _)| *log)
            .collect()
    }

    /// Returns the actors under which the quarantined nodes of `members` write their edits.
    pub fn quarantined_actors(&self, members: &[MemberCode]) -> Vec<ActorId> {
        let Some(rules) = self.quarantine() else {
            return Vec::new();
        };
        self.all()
            .values()
            .filter(|writer| {
                members.contains(&writer.member) && rules.kept(writer).next().is_some()
            })
            .map(|writer| ActorId::derive(&writer.node, writer.descriptor.incarnation.0))
            .collect()
    }

    /// Returns whether `member`, or one of its nodes that has written a log, is in quarantine.
    pub fn is_quarantined(&self, member: MemberCode) -> bool {
        let Some(rules) = self.quarantine().filter(|rules| !rules.0.is_empty()) else {
            return false;
        };
        self.all()
            .values()
            .any(|writer| writer.member == member && rules.kept(writer).next().is_some())
    }

    /// Returns the lowest withheld sequence number of each log whose writer is in quarantine.
    pub fn withheld_from(&self) -> BTreeMap<LogId, u64> {
        let Some(rules) = self.quarantine() else {
            return BTreeMap::new();
        };
        self.all()
            .iter()
            .filter_map(|(log, writer)| Some((*log, rules.first_withheld(writer, *log)?)))
            .collect()
    }
}

impl Views {
    /// Counts the stored changes of `origin` that are not `kept`, up to `count_max`. A stray counts as one change.
    ///
    /// Only headers are examined, so the result says nothing about sealed records that a relay does not know too.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn count_withheld(
        &self,
        origin: QuarantinedOrigin,
        kept: &KeptEntries,
        count_max: u64,
    ) -> Result<u64> {
        let snapshot = self.reader.snapshot()?;
        let mut count = 0;
        for log in self.origins.logs_of(origin) {
            count += snapshot
                .strays(log, PageLimits::rows(STORED_STRAYS_MAX))?
                .rows
                .len() as u64;

            // Entry 0 only opens the log.
            let mut next = Some(Seq(kept.first_withheld(log).max(1)));
            while let Some(from) = next
                && count < count_max
            {
                let page = snapshot.entries(log, from, Seq(u64::MAX), PAGE)?;
                next = page.last.filter(|_| page.has_more).and_then(Seq::next);

                for row in page.rows.iter().filter(|row| !kept.contains(log, row.seq)) {
                    if let Ok((header, _)) = unpack_header(&row.bytes)
                        && !header.is_announcement()
                    {
                        count += u64::from(header.change_count);
                    }
                }
            }
        }
        Ok(count.min(count_max))
    }
}
