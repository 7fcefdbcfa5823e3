//! Local publication: groups local changes into signed entries in this node's log.

use std::sync::Arc;

use vatra_protocol::charter::{MemberRole, charged_bytes};
use vatra_protocol::control::LogOpen;
use vatra_protocol::erasure::Statement;
use vatra_protocol::limits::{CHANGE_BYTES_MAX, ENTRY_CHANGES_MAX};
use vatra_protocol::{Class, EntryHeader, KeyRef, LogId, MonoMs, Seq};
use vatra_seal::{ContentKey, PLAIN_BYTES_MAX, Readers};

use crate::Workers;
use crate::input::{Effect, Event, IncarnationReason, Now};
use crate::log::InsertOutcome;
use crate::replica::Replica;
use crate::writes::{Ingress, Placement};

/// Maximum number of changes in one urgent entry (docs/design/gossip.md).
///
/// The limit is low so that an urgent change does not wait for many others to be signed, verified and transferred. It
/// is above one so that a burst does not need a signature per change.
pub const FLASH_ENTRY_CHANGES_MAX: usize = 8;
/// Maximum total size of the changes in an urgent entry, in bytes. A single change may be larger.
pub const FLASH_ENTRY_BYTES_MAX: usize = 16 * 1024;
/// Maximum total size of the changes that are batched into one entry of another class, in bytes. It bounds the time for
/// which one entry occupies a slow link without the receiver seeing progress. A single change may be larger, and short
/// ones count with their estimated size after compression.
pub const BATCH_ENTRY_BYTES_MAX: usize = 48 * 1024;
/// Maximum size in bytes of a change that is too short to compress well by itself.
const SHORT_CHANGE_BYTES_MAX: usize = 2 * 1024;

/// Returns whether an urgent entry holds about as many changes as it can, as those of an import do.
#[must_use]
pub fn is_full_batch(header: &EntryHeader) -> bool {
    let count = usize::from(header.change_count);
    let is_large = header.changes_len as usize > FLASH_ENTRY_BYTES_MAX / 2;

    // The changes of a key announcement are the parts of one item, which the next sealed entry needs.
    !header.is_announcement() && (count >= FLASH_ENTRY_CHANGES_MAX || (count > 1 && is_large))
}

/// Returns the class to send with. Exercise traffic is always `Bulk`, so that it never delays real traffic.
fn class_for(class: Class, readers: &Readers) -> Class {
    if readers.audience().exercise().is_some() {
        Class::Bulk
    } else {
        class
    }
}

/// Local publications that are waiting to be signed.
#[derive(Clone, Debug, Default)]
pub(crate) struct Outbox {
    waiting: Vec<PendingPublication>,
    /// The quota that `waiting` will use, in bytes. Stale while `waiting` is empty.
    charged_bytes: u64,
    /// The logs that the next entry 0 names.
    predecessors: Vec<(LogId, u64)>,
}

#[derive(Clone, Debug)]
struct PendingPublication {
    token: u64,
    class: Class,
    readers: Option<Arc<Readers>>,
    changes: Vec<Vec<u8>>,
}

/// The locations of the changes of one signed publication.
#[derive(Clone, Debug)]
pub(crate) struct SignedPublication {
    pub(crate) token: u64,
    pub(crate) log: LogId,
    pub(crate) locations: Vec<(Seq, u16)>,
}

impl Outbox {
    /// Returns an upper bound of the bytes that the waiting publications will use of the quota.
    pub(crate) fn charged_bytes(&self) -> u64 {
        if self.waiting.is_empty() {
            0
        } else {
            self.charged_bytes
        }
    }

    pub(crate) fn reject_all(&mut self, effects: &mut Vec<Effect>) {
        effects.extend(
            self.waiting
                .drain(..)
                .map(|waiting| Effect::PublishRejected {
                    token: waiting.token,
                }),
        );
    }
}

/// The changes collected for one entry.
struct Group {
    class: Class,
    key: Option<Arc<ContentKey>>,
    changes: Vec<Vec<u8>>,
    /// The sum of [`Group::counted_bytes`] over the changes.
    bytes: usize,
    /// For each change, the index of its publication and its index within that publication.
    calls: Vec<(usize, usize)>,
}

impl Group {
    fn new(class: Class, key: Option<Arc<ContentKey>>) -> Group {
        Group {
            class,
            key,
            changes: Vec::new(),
            bytes: 0,
            calls: Vec::new(),
        }
    }

    /// Returns how much a change of `len` bytes counts against the size limit.
    ///
    /// Short changes compress better in a longer batch, typically to less than three fifths even if they are mostly
    /// hashes. Sealed changes do not compress. Urgent ones count in full, because their limit bounds a delay.
    fn counted_bytes(&self, len: usize) -> usize {
        let is_urgent = matches!(self.class, Class::Flash | Class::FollowUp);
        if is_urgent || self.key.is_some() || len > SHORT_CHANGE_BYTES_MAX {
            len
        } else {
            (3 * len).div_ceil(5)
        }
    }

    fn can_add(&self, class: Class, key: Option<KeyRef>, len: usize) -> bool {
        let bytes = self.counted_bytes(len);
        let (changes_max, bytes_max) = match class {
            Class::Flash | Class::FollowUp => (FLASH_ENTRY_CHANGES_MAX, FLASH_ENTRY_BYTES_MAX),
            _ => (ENTRY_CHANGES_MAX, BATCH_ENTRY_BYTES_MAX),
        };
        (self.class, self.key.as_deref().map(ContentKey::reference)) == (class, key)
            && (self.changes.is_empty()
                || (self.changes.len() < changes_max && self.bytes + bytes <= bytes_max))
    }
}

impl Replica {
    /// Queues a publication for signing, or rejects it if any change is too large for an entry.
    pub(crate) fn handle_publication(
        &mut self,
        token: u64,
        class: Class,
        readers: Option<Arc<Readers>>,
        changes: Vec<Vec<u8>>,
        effects: &mut Vec<Effect>,
    ) {
        let bytes_max = if readers.is_some() {
            PLAIN_BYTES_MAX
        } else {
            CHANGE_BYTES_MAX
        };
        if changes.iter().any(|change| change.len() > bytes_max) {
            return effects.push(Effect::PublishRejected { token });
        }

        let lacks_key = readers.as_ref().is_some_and(|it| !self.has_content_key(it));
        if changes.is_empty() && !lacks_key {
            return effects.push(Effect::Published {
                token,
                log: self.own_log(),
                locations: Vec::new(),
            });
        }

        // A log with a gap cannot be continued, and no peer need have the missing entry.
        let own_log = self.own_log();
        if self.logs.get(&own_log).is_some() && !self.logs.can_append(&own_log) {
            self.begin_incarnation(IncarnationReason::Corrupt, effects);
        }

        let class = readers
            .as_ref()
            .map_or(class, |readers| class_for(class, readers));
        let bytes = self.publication_bytes(&changes, readers.as_deref());
        self.writes.outbox.charged_bytes = self.writes.outbox.charged_bytes() + bytes;
        self.writes.outbox.waiting.push(PendingPublication {
            token,
            class,
            readers,
            changes,
        });
    }

    /// Returns an upper bound of the bytes that a publication of `changes` uses of the quota. This includes the key
    /// announcement for `readers`, unless it has been signed or an earlier waiting publication needs it too.
    #[must_use]
    pub fn publication_bytes(&self, changes: &[Vec<u8>], readers: Option<&Readers>) -> u64 {
        let is_new = |readers: &&Readers| {
            !self.has_content_key(readers)
                && !self
                    .writes
                    .outbox
                    .waiting
                    .iter()
                    .rev()
                    .any(|waiting| waiting.readers.as_deref() == Some(readers))
        };
        let announcement = readers
            .filter(is_new)
            .map(|readers| charged_bytes(1, readers.announcement_bytes()));

        // Sealing adds 32 bytes, and pads the result to at most the next power of two.
        let sealed_len = |change: &Vec<u8>| (change.len() + 32).next_power_of_two().max(256);
        let len = |change: &Vec<u8>| {
            if readers.is_some() {
                sealed_len(change)
            } else {
                change.len()
            }
        };

        changes
            .iter()
            .map(|change| charged_bytes(1, 4 + len(change)))
            .chain(announcement)
            .sum()
    }

    /// Returns whether this node has announced a key for exactly these `readers` in its current log.
    #[must_use]
    pub fn has_content_key(&self, readers: &Readers) -> bool {
        self.identity.sealer.key_for(readers).is_some()
    }

    /// Resumes the use of a content key after a restart, so that its readers need no new announcement.
    ///
    /// The announcement of `key` must be durable. A key of any log but the current one is ignored.
    pub fn restore_content_key(&mut self, key: ContentKey) {
        if self.is_own(&key.log()) {
            self.identity.sealer.restore_key(key);
        }
    }

    /// Sets the threads that seal large batches of local changes. By default, they are sealed on the calling thread.
    pub fn set_workers(&mut self, workers: Workers) {
        self.identity.sealer.workers = workers;
    }

    /// Returns the number of local changes that are waiting to be signed. A key without changes counts as one.
    #[must_use]
    pub fn unsigned_count(&self) -> usize {
        self.writes
            .outbox
            .waiting
            .iter()
            .map(|waiting| waiting.changes.len().max(1))
            .sum()
    }

    /// Starts a new incarnation if a local write is waiting and no peer has confirmed our log in time.
    ///
    /// The store may be stale without any local sign of it, and a new incarnation guarantees that no sequence number is
    /// reused.
    pub(crate) fn confirm_or_begin_incarnation(&mut self, now: Now, effects: &mut Vec<Effect>) {
        if self.confirm_deadline().is_some_and(|due| due <= now.mono) {
            self.begin_incarnation(IncarnationReason::Unconfirmed, effects);
        }
    }

    /// Returns the confirmation deadline, if a local write is waiting for it.
    pub(crate) fn confirm_deadline(&self) -> Option<MonoMs> {
        self.identity
            .unconfirmed_until()
            .filter(|_| !self.writes.outbox.waiting.is_empty())
    }

    /// Signs and stages the queued publications, most urgent class first, and returns their locations.
    pub(crate) fn sign_outbox(
        &mut self,
        now: Now,
        effects: &mut Vec<Effect>,
    ) -> Vec<SignedPublication> {
        if self.writes.outbox.waiting.is_empty() || self.identity.unconfirmed_until().is_some() {
            return Vec::new();
        }
        if !self.open_own_log(now, effects) {
            self.writes.outbox.reject_all(effects);
            return Vec::new();
        }

        // A new key is announced for the most urgent of the publications that share it.
        let mut calls = std::mem::take(&mut self.writes.outbox.waiting);
        calls.sort_by_key(|call| call.class);

        let mut waiting = Vec::new();
        for call in calls {
            // Seal only now, when the incarnation and therefore the log are final.
            let readers = call.readers.as_ref();
            let key = readers.map(|readers| self.key_for(now, readers, call.class));
            waiting.push((key, call));
        }

        // Seal the changes of all publications in one call, so that the workers can share them.
        let mut to_seal = Vec::new();
        for (key, call) in &mut waiting {
            if let Some(key) = key.as_deref() {
                to_seal.extend(call.changes.iter_mut().map(|change| (key, change)));
            }
        }
        self.identity.sealer.seal(to_seal);

        // An entry has one class and one key, so sorting by both lets more changes share a signature. The sort is
        // stable, which keeps the order of the publications within each group.
        waiting.sort_by_key(|(key, call)| {
            let announced = key.as_ref().map(|key| key.reference().announced);
            (call.class, announced)
        });

        let mut signed: Vec<SignedPublication> = waiting
            .iter()
            .map(|(_, waiting)| SignedPublication {
                token: waiting.token,
                log: self.own_log(),
                locations: vec![(Seq(0), 0); waiting.changes.len()],
            })
            .collect();

        let mut group = Group::new(Class::Flash, None);
        for (call, (key, PendingPublication { class, changes, .. })) in
            waiting.into_iter().enumerate()
        {
            for (index, change) in changes.into_iter().enumerate() {
                let reference = key.as_deref().map(ContentKey::reference);
                // Entries with statements are also kept outside the store, where other changes could not be erased.
                let is_same_type = key.is_some()
                    || group.changes.last().is_none_or(|last| {
                        Statement::is_encoded_in(last) == Statement::is_encoded_in(&change)
                    });
                if !is_same_type || !group.can_add(class, reference, change.len()) {
                    let full = std::mem::replace(&mut group, Group::new(class, key.clone()));
                    self.sign_group(now, full, &mut signed);
                }

                group.bytes += group.counted_bytes(change.len());
                group.changes.push(change);
                group.calls.push((call, index));
            }
        }

        self.sign_group(now, group, &mut signed);
        signed
    }

    fn sign_group(&mut self, now: Now, group: Group, signed: &mut [SignedPublication]) {
        if group.changes.is_empty() {
            return;
        }
        let seq = self.sign_entry(now, group.class, group.key.as_deref(), group.changes);
        for (index, (call, change_index)) in (0_u16..).zip(group.calls) {
            signed[call].locations[change_index] = (seq, index);
        }
    }

    /// Returns the content key for `readers`. If there is none, creates one and announces it for a write of `class`.
    fn key_for(&mut self, now: Now, readers: &Readers, class: Class) -> Arc<ContentKey> {
        self.identity.sealer.key_for(readers).unwrap_or_else(|| {
            let log = self.own_log();
            let seq = self.next_seq();
            let key = self.identity.sealer.create_key(log, seq, readers);

            // Any later urgent entry may need the announcement, so it must overtake every backlog
            // (docs/design/gossip.md).
            self.sign_entry(
                now,
                class_for(class.min(Class::FollowUp), readers),
                Some(&key),
                key.announcement().to_changes(),
            );
            key
        })
    }

    fn sign_entry(
        &mut self,
        now: Now,
        class: Class,
        key: Option<&ContentKey>,
        changes: Vec<Vec<u8>>,
    ) -> Seq {
        // The next sequence number of an unconfirmed, forked or incomplete log may already have been used.
        debug_assert!(self.identity.unconfirmed_until().is_none());
        debug_assert!(self.logs.can_append(&self.own_log()));

        let (seq, prev) = self.logs.next(&self.own_log());
        let entry = self.identity.sign(now, seq, prev, class, key, changes);
        let offered = self.logs.insert(&entry);
        assert_eq!(
            offered,
            Ok(InsertOutcome::New),
            "a newly signed entry must extend our own log"
        );

        self.writes
            .stage(Arc::new(entry), Ingress::Local, Placement::InPlace);
        seq
    }

    /// Writes entry 0 of this incarnation's log, unless it exists.
    ///
    /// Returns `false` if this node cannot write, because it is an observer or revoked, or the log cannot be opened or
    /// appended to.
    fn open_own_log(&mut self, now: Now, effects: &mut Vec<Effect>) -> bool {
        if self.trust.role(&self.identity.key()) != Some(MemberRole::Member) {
            return false;
        }

        let own_log = self.own_log();
        if self.next_seq().0 > 0 {
            return self.logs.can_append(&own_log);
        }

        let checked = self.trust.check_log(self.identity.descriptor());
        if let Err(reject) = checked.and_then(|checked| self.register_log(checked)) {
            effects.push(Effect::Event(Event::Rejected { peer: None, reject }));
            return false;
        }
        if !self.logs.can_append(&own_log) {
            return false;
        }

        let open = LogOpen {
            certificate: self.identity.certificate.encode(),
            incarnation: self.identity.incarnation(),
            predecessors: std::mem::take(&mut self.writes.outbox.predecessors),
        };
        self.sign_entry(now, Class::Priority, None, vec![open.encode()]);
        true
    }

    /// Sets the logs that entry 0 names if the next flush opens this node's log. They must be sorted, and at most
    /// [`vatra_protocol::limits::PREDECESSORS_MAX`].
    pub fn set_predecessors(&mut self, predecessors: Vec<(LogId, u64)>) {
        self.writes.outbox.predecessors = predecessors;
    }

    /// Returns whether this node writes `log` in its current incarnation.
    pub fn is_own(&self, log: &LogId) -> bool {
        *log == self.own_log()
    }

    /// Stops writing to this node's current log and starts a new incarnation.
    pub fn abandon_own_logs(&mut self, reason: IncarnationReason, effects: &mut Vec<Effect>) {
        self.begin_incarnation(reason, effects);
    }
}
