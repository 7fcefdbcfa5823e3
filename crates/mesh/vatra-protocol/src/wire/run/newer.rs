//! Entries that are refused because their header or their origin's certificate is of a later version.
//!
//! Either may restrict access, so such entries are neither stored nor applied. No signature can be checked, so
//! everything here is only the sender's claim.

use thiserror::Error;

use super::{EncodedRun, LogDescriptor, Run};
use crate::certificate::{CertificateError, SignedCertificate};
use crate::ids::{LogId, MemberCode};
use crate::range::SeqRange;

/// The reason why this version cannot read some entries of a member.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("entries of {member} have {addition}, which needs a later version of Vatra")]
pub struct NewerFormat {
    /// Member that wrote the entries.
    pub member: MemberCode,
    /// What is unknown, such as `header version 4`.
    pub addition: String,
}

impl NewerFormat {
    /// Returns the reason for refusing a log of `member` that only an unreadable part of the charter could admit.
    #[must_use]
    pub fn unread_origin(member: MemberCode) -> NewerFormat {
        let addition = "an origin from the unreadable part of the charter".to_owned();
        NewerFormat { member, addition }
    }
}

/// Consecutive entries of one log that this version cannot read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewerEntries {
    /// Log that the entries belong to.
    pub log: LogId,
    /// Their sequence numbers.
    pub range: SeqRange,
    /// Why they cannot be read.
    pub format: NewerFormat,
}

impl LogDescriptor {
    /// Returns the described log and the reason for refusing its entries, if the certificate is of a later version.
    #[must_use]
    pub fn newer_format(&self) -> Option<(LogId, NewerFormat)> {
        let Err(CertificateError::Newer {
            member,
            key,
            addition,
            ..
        }) = SignedCertificate::decode(&self.certificate)
        else {
            return None;
        };

        let log = LogId::derive(member, &key, self.incarnation);
        let addition = format!("a certificate with {addition}");
        Some((log, NewerFormat { member, addition }))
    }
}

impl Run {
    /// Refuses the entries of the run.
    #[must_use]
    pub fn refuse(&self, format: NewerFormat) -> NewerEntries {
        let to = self.first.saturating_add(self.entries.len() as u64);
        NewerEntries {
            log: self.log,
            range: SeqRange::new(self.first, to),
            format,
        }
    }
}

impl EncodedRun {
    /// Refuses the entries of the run for their header version. `member` is the member of its log.
    #[must_use]
    pub fn refuse(&self, member: MemberCode) -> NewerEntries {
        let addition = format!("header version {}", self.version);
        NewerEntries {
            log: self.log,
            range: SeqRange::new(self.first, self.first.saturating_add(self.count)),
            format: NewerFormat { member, addition },
        }
    }
}
