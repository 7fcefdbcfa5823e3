//! Verification of the audit log's hash chain, of its beginning and of a recorded head.

use vatra_protocol::WallMs;

use super::{AuditLine, RETENTION_MS, ROTATE};

/// Maximum number of faults that are reported.
const FAULTS_MAX: usize = 20;

/// Checks the lines of an audit log, in order.
#[derive(Debug, Default)]
pub struct Verifier {
    /// The recorded hash, until a line with it has been found.
    head: Option<String>,
    first: Option<AuditLine>,
    last: Option<AuditLine>,
    /// Whether a `rotateLog` line accounts for the lines before `first`.
    is_rotated: bool,
    faults: Vec<String>,
}

/// The result of verifying an audit log.
#[derive(Debug)]
pub struct Verdict {
    /// The first readable line.
    pub first: Option<AuditLine>,
    /// The last readable line. Its hash is the head to record.
    pub last: Option<AuditLine>,
    /// Descriptions of the faults found. Empty if the log is intact.
    pub faults: Vec<String>,
}

impl Verifier {
    /// Creates a verifier. If `head` is given, a line with that hash must be in the log.
    #[must_use]
    pub fn new(head: Option<String>) -> Verifier {
        Verifier {
            head,
            ..Verifier::default()
        }
    }

    /// Checks the next line.
    pub fn push(&mut self, bytes: &[u8]) {
        match serde_json::from_slice::<AuditLine>(bytes) {
            Ok(line) => {
                if let Some(fault) = line.chain_error(self.last.as_ref()) {
                    self.faults.push(fault);
                }
                if self.head.as_ref() == Some(&line.hash) {
                    self.head = None;
                }

                let first = self.first.get_or_insert_with(|| line.clone());
                self.is_rotated |= line.by == "node"
                    && line.act == ROTATE
                    && line.subjects == first.rotation_subjects();
                self.last = Some(line);
            }
            Err(_) => {
                let previous = self.last.as_ref().map_or(0, |last| last.n);
                self.faults
                    .push(format!("cannot parse the line after line {previous}"));
            }
        }

        self.faults.truncate(FAULTS_MAX);
    }

    /// Returns the verdict at the time `now`.
    #[must_use]
    pub fn finish(self, now: WallMs) -> Verdict {
        let Verifier {
            head,
            first,
            last,
            is_rotated,
            mut faults,
        } = self;
        match &first {
            None => faults.push("the audit log has no readable lines".to_owned()),
            Some(first) if first.n == 1 => {}
            // Write access to the directory also permits appending a `rotateLog` line. The time of the first line cannot be
            // forged, because a recorded head covers it.
            Some(first) if is_rotated && first.at.plus(RETENTION_MS) <= now => {}
            Some(first) => faults.push(format!(
                "the lines before line {} were removed, but not by rotation",
                first.n
            )),
        }

        faults.extend(head.map(|head| {
            format!("no line has the hash {head}: the log was truncated or rewritten")
        }));

        Verdict {
            first,
            last,
            faults,
        }
    }
}
