//! Scan for entries of revoked keys that lie past the valid end of their logs.
//!
//! Such entries arrived before the revocation. They are kept as evidence (docs/design/trust.md) and must be reported to
//! operators.

use std::collections::BTreeSet;

use vatra_projection::entry_codec::{unpack_entry, unpack_header};
use vatra_protocol::certificate::{NodeCertificate, SignedCertificate};
use vatra_protocol::charter::{Charter, LogEnd, Writer};
use vatra_protocol::fork::stray_log;
use vatra_protocol::limits::STORED_STRAYS_MAX;
use vatra_protocol::pack::Packer;
use vatra_protocol::wire::LogDescriptor;
use vatra_protocol::{LogId, MemberCode, RecordId, Seq};
use vatra_schema::Change;
use vatra_schema::change::record_id;
use vatra_store::{PageLimits, ReadError, Reader};

/// Entries that follow the last valid entry in a log of a revoked key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RevokedEntries {
    /// The log of the revoked key.
    pub log: LogId,
    /// Name of the node that owned the key.
    pub name: String,
    /// Member that owned the key.
    pub member: MemberCode,
    /// Number of entries that were read, including strays.
    pub entries: u64,
    /// Number of additional entries that could not be read, whose records are therefore unknown.
    pub unreadable: u64,
    /// Whether there are more entries or records than are reported here.
    pub is_truncated: bool,
    /// The records that the entries affect.
    pub records: Vec<RecordId>,
}

/// Maximum number of entries scanned per log, excluding strays. A longer result is marked as truncated.
const ENTRIES_MAX: usize = if cfg!(test) { 32 } else { 65_536 };
/// Maximum number of records listed per log. A longer result is marked as truncated.
const RECORDS_MAX: usize = if cfg!(test) { 32 } else { 16_384 };
/// Row and byte limits of each read.
const PAGE: PageLimits = PageLimits {
    rows_max: if cfg!(test) { 8 } else { 512 },
    bytes_max: 16 << 20,
};

/// Returns a summary of the entries past the valid end of each revoked log in `logs`. Logs without such entries are
/// omitted.
///
/// # Errors
///
/// Fails if the store cannot be read.
pub fn scan(
    reader: &Reader,
    charter: &Charter,
    logs: impl IntoIterator<Item = (LogId, LogDescriptor)>,
) -> anyhow::Result<Vec<RevokedEntries>> {
    let mut found = Vec::new();
    for (log, descriptor) in logs {
        let Ok(signed) = SignedCertificate::decode(&descriptor.certificate) else {
            continue;
        };

        let Some(end) = charter.log_end(
            Writer::new(signed.certificate(), descriptor.incarnation),
            &log,
        ) else {
            continue;
        };

        let past = past_end(reader, log, &end, signed.certificate())?;
        if past.entries > 0 || past.unreadable > 0 {
            found.push(past);
        }
    }

    Ok(found)
}

fn past_end(
    reader: &Reader,
    log: LogId,
    end: &LogEnd,
    origin: &NodeCertificate,
) -> anyhow::Result<RevokedEntries> {
    let mut evidence = Evidence::new(origin.member);
    let mut next = end.first_restricted();
    let mut read = 0;
    loop {
        let page = reader.entries(log, next, Seq(u64::MAX), PAGE)?;
        evidence.unreadable += page.corrupt.len() as u64;
        for row in &page.rows {
            evidence.add(&row.bytes, end);
        }

        read += page.rows.len() + page.corrupt.len();

        match page.last.and_then(Seq::next) {
            Some(after) if page.has_more && read < ENTRIES_MAX => next = after,
            more => {
                evidence.is_truncated = page.has_more && more.is_some();
                break;
            }
        }
    }

    // A forked log also has strays, which are stored separately.
    let strays = reader.strays(
        log,
        PageLimits {
            rows_max: STORED_STRAYS_MAX,
            bytes_max: PAGE.bytes_max,
        },
    )?;
    evidence.is_truncated |= strays.has_more;
    evidence.unreadable += strays.corrupt.len() as u64;

    for stray in strays
        .rows
        .iter()
        .filter(|stray| !end.covers(stray.seq, stray.hash))
    {
        match reader.entry(stray_log(log, stray.hash), stray.seq) {
            Ok(Some(bytes)) => evidence.add(&bytes, end),
            Ok(None) | Err(ReadError::Corrupt(_)) => evidence.unreadable += 1,
            Err(error) => return Err(error.into()),
        }
    }

    Ok(RevokedEntries {
        log,
        name: origin.node.clone(),
        member: origin.member,
        entries: evidence.entries,
        unreadable: evidence.unreadable,
        is_truncated: evidence.is_truncated,
        records: evidence.records.into_iter().collect(),
    })
}

/// Accumulated scan results for one log.
struct Evidence {
    owner: MemberCode,
    packer: Packer,
    entries: u64,
    unreadable: u64,
    is_truncated: bool,
    records: BTreeSet<RecordId>,
}

impl Evidence {
    fn new(owner: MemberCode) -> Evidence {
        Evidence {
            owner,
            packer: Packer::new(),
            entries: 0,
            unreadable: 0,
            is_truncated: false,
            records: BTreeSet::new(),
        }
    }

    fn add(&mut self, bytes: &[u8], end: &LogEnd) {
        if unpack_header(bytes).is_ok_and(|(header, hash)| end.covers(header.seq, hash)) {
            return;
        }
        let Ok(entry) = unpack_entry(&mut self.packer, bytes) else {
            self.unreadable += 1;
            return;
        };

        self.entries += 1;
        for change in entry
            .changes
            .iter()
            .filter_map(|slot| Change::decode(slot.bytes()?).ok())
        {
            let record = match change {
                Change::Create(create) => record_id(self.owner, &create),
                Change::Edit(edit) => edit.record,
                Change::Open(_)
                | Change::Tombstone(_)
                | Change::Withdrawal(_)
                | Change::Unknown { .. } => continue,
            };
            if self.records.len() < RECORDS_MAX {
                self.records.insert(record);
            } else {
                self.is_truncated |= !self.records.contains(&record);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use vatra_projection::testing::*;
    use vatra_protocol::fork::stray_log;
    use vatra_protocol::{Head, RecordId};
    use vatra_replica::Batch;
    use vatra_schema::Change;
    use vatra_schema::change::{Create, record_id};

    use super::*;

    #[test]
    fn strays_past_revoked_log_end_are_reported() {
        let mut fixture = ProjectorFixture::new();
        let creation = |number| Create {
            writers: vec![member(LT)],
            ..create(number)
        };
        let record = |number| record_id(member(LT), &creation(number));
        let first = fixture.entry(LT, &[Change::Create(creation(1))]);
        fixture.ingest(vec![first.clone()]);

        let second = fixture.entry(LT, &[Change::Create(creation(2))]);
        fixture.ingest(vec![second]);
        let mut twin = ProjectorFixture::new();
        twin.heads.insert(LT, (1, first.hash()));

        let strays = [3, 4].map(|number| twin.entry(LT, &[Change::Create(creation(number))]));
        let hashes = strays.iter().map(|stray| stray.hash()).collect();
        fixture.commit_chunk(&Batch {
            entries: strays.to_vec(),
            strays: hashes,
            ..Batch::default()
        });

        let scan_log = |fixture: &ProjectorFixture| {
            let logs = [(log_of(LT), log_row(LT, Head::EMPTY).descriptor)];
            let revoked = scan(
                &fixture.store.reader(),
                &revoking_charter(LT, Some(&first)),
                logs,
            );
            revoked.expect("in-memory store is readable").remove(0)
        };

        let all = scan_log(&fixture);
        let touched: BTreeSet<RecordId> = [2, 3, 4].map(record).into();
        assert_eq!(all.entries, 3);
        assert_eq!(all.unreadable, 0);
        assert!(!all.is_truncated);
        assert_eq!(all.records.into_iter().collect::<BTreeSet<_>>(), touched);

        fixture.corrupt_entry(stray_log(log_of(LT), strays[0].hash()), &strays[0]);
        let rest = scan_log(&fixture);
        assert_eq!(rest.entries, 2);
        assert_eq!(rest.unreadable, 1);
        assert!(rest.records.contains(&record(4)));

        let many: Vec<_> = (5..45)
            .map(|number| fixture.entry(LT, &[Change::Create(creation(number))]))
            .collect();
        fixture.ingest(many);
        assert!(
            scan_log(&fixture).is_truncated,
            "a truncated result must be marked"
        );
    }
}
