//! The ledger: the merge of every site state that this node has seen, saved outside the store (docs/design/sites.md).
//!
//! The node reads the site's state from its ledger, so its view never moves backwards, whatever happens to the Raft
//! group or to the store. Where the ledger is ahead of the group, the supervisor proposes the difference.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::{RwLock, RwLockReadGuard};
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};
use vatra_protocol::WallMs;

use crate::format::{self, FormatError};
use crate::shares::{Shares, Unconfirmed};
use crate::site::Host;
use crate::state::{Changes, Command, Outcome, Revocations, SiteState};

/// Interval at which the ledger is saved if only cursors have advanced.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(30);
/// Delay before a failed save is retried.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// Minimum interval at which acknowledgements are saved and proposed to the group.
const ACKNOWLEDGEMENT_INTERVAL: Duration = Duration::from_millis(200);

/// The value of [`Ledger::saved`] while saving fails. It exceeds every change count, so it releases all waiters.
const SAVE_FAILED: u64 = u64::MAX;

/// The ledger that a node finds at startup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SavedLedger {
    /// The node has never run, and belongs to a member that has never published an alert.
    NewMember,
    /// No node of the site has ever run, but its member may have another site.
    NewSite,
    /// The node has never run, but its site may have.
    NewNode,
    /// The bytes that the node last passed to [`Host::save_ledger`].
    Current(Vec<u8>),
    /// Bytes from an earlier call to [`Host::save_ledger`], restored from a backup of unknown age.
    Restored(Vec<u8>),
    /// The disk has no ledger, and the node has not run on it.
    Lost,
    /// The node has run on this disk, but its ledger was deleted or moved away.
    Missing,
    /// The ledger exists, but is corrupt or inaccessible for this reason.
    Unreadable(String),
}

impl SavedLedger {
    /// Returns the content, `None` if the ledger is lost, or the reason why it cannot be read.
    fn into_content(self) -> Result<Option<LedgerContent>, String> {
        let decode = |bytes: &[u8]| LedgerContent::decode(bytes).map_err(|error| error.to_string());

        let mut content = LedgerContent::default();
        match self {
            SavedLedger::NewMember | SavedLedger::NewSite => content.state = SiteState::complete(),
            SavedLedger::NewNode => {}
            SavedLedger::Current(bytes) => content = decode(&bytes)?,
            SavedLedger::Restored(bytes) => {
                content = decode(&bytes)?;
                content.state = content.state.into_unconfirmed();
            }
            SavedLedger::Lost | SavedLedger::Missing => return Ok(None),
            SavedLedger::Unreadable(reason) => return Err(reason),
        }

        Ok(Some(content))
    }
}

/// The content of a saved ledger.
#[derive(Debug, Default)]
pub struct LedgerContent {
    state: SiteState,
    shares: Shares,
    lost_at: Option<WallMs>,
}

impl LedgerContent {
    /// Decodes the bytes that were passed to [`Host::save_ledger`].
    ///
    /// # Errors
    ///
    /// Returns an error if `bytes` is not a ledger of this version.
    pub fn decode(bytes: &[u8]) -> Result<LedgerContent, FormatError> {
        let (state, shares, lost_at) = format::decode(bytes, "the site's state")?;
        Ok(LedgerContent {
            state,
            shares,
            lost_at,
        })
    }

    /// Returns the replacement for a ledger that is found to be [missing](SavedLedger::Missing) at `now`.
    #[must_use]
    pub fn after_loss(now: WallMs) -> LedgerContent {
        LedgerContent {
            lost_at: Some(now),
            ..LedgerContent::default()
        }
    }

    /// Encodes the site's state, the shares of revocations and the time of the last loss.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        format::encode(&(&self.state, &self.shares, self.lost_at))
    }

    /// Returns the time at which this node last found its ledger missing, if it ever has.
    #[must_use]
    pub fn lost_at(&self) -> Option<WallMs> {
        self.lost_at
    }

    /// Returns all revocations.
    #[must_use]
    pub fn revocations(&self) -> Revocations {
        Revocations::union(self.shares.all().chain([&self.state.revoked]))
    }

    /// Returns the siblings that may accept a credential that the node has revoked.
    #[must_use]
    pub fn unconfirmed(&self) -> Vec<Unconfirmed> {
        self.shares.unconfirmed()
    }

    /// Adds the state of a backup. Its subscriptions are unconfirmed unless this ledger has them, and its claims are dropped.
    pub fn add_restored(&mut self, backup: LedgerContent) {
        self.state.merge(&backup.state.into_unconfirmed());
    }

    /// Returns the part that a relay keeps: the revocations and the quarantine rules.
    #[must_use]
    pub fn into_policy(mut self) -> LedgerContent {
        self.state = self.state.policy();
        self.shares.siblings.clear();
        self
    }
}

/// The in-memory ledger and its change notifications.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    state: RwLock<SiteState>,
    shares: RwLock<Shares>,
    /// A counter that increases whenever the claims have changed.
    pub(crate) claims: watch::Sender<u64>,
    /// A notification that a subscription was added, removed or given a new version.
    pub(crate) subscriptions: watch::Sender<()>,
    /// A notification that an origin was quarantined or released.
    pub(crate) quarantine: watch::Sender<()>,
    /// A notification that a token or a person was revoked.
    pub(crate) revocations: watch::Sender<()>,
    /// Number of changes that must be saved promptly.
    changed: watch::Sender<u64>,
    /// The value of `changed` at the last save, or [`SAVE_FAILED`].
    saved: watch::Sender<u64>,
    /// Whether a cursor has advanced since the last save.
    has_progress: AtomicBool,
    /// A notification that a subscriber has acknowledged events at this node.
    acknowledged: Notify,
    /// The reason why the saved ledger cannot be read. Such a ledger is never replaced.
    pub(crate) unreadable: Option<String>,
    /// The time at which the saved ledger was last found missing. It is not merged, because no sibling knows what was
    /// only in that ledger.
    pub(crate) lost_at: Option<WallMs>,
}

impl Ledger {
    /// Creates the ledger from the saved one and from the state in the store.
    ///
    /// `is_store_current` states whether the store has been in continuous use, rather than restored, cloned or replaced.
    pub(crate) fn open(
        saved: SavedLedger,
        stored: SiteState,
        is_store_current: bool,
        now: WallMs,
    ) -> Ledger {
        let mut ledger = Ledger {
            lost_at: (saved == SavedLedger::Missing).then_some(now),
            ..Ledger::default()
        };
        let mut known = None;
        match saved.into_content() {
            Ok(Some(content)) => {
                ledger.shares = RwLock::new(content.shares);
                ledger.lost_at = content.lost_at;
                known = Some(content.state);
            }
            Ok(None) => {}
            Err(reason) => ledger.unreadable = Some(reason),
        }

        ledger.merge(&initial_state(known, stored, is_store_current, now));
        ledger
    }

    pub(crate) fn shares(&self) -> RwLockReadGuard<'_, Shares> {
        self.shares.read()
    }

    /// Calls `update`, and schedules a save if it returns that the shares have changed.
    pub(crate) fn update_shares(&self, update: impl FnOnce(&mut Shares) -> bool) {
        let mut shares = self.shares.write();
        if update(&mut shares) {
            self.mark_changed();
        }
    }

    /// Adds `revoked` to the site's state, and calls `add_to_share` like [`Ledger::update_shares`].
    pub(crate) fn add_revocations(
        &self,
        revoked: &Revocations,
        add_to_share: impl FnOnce(&mut Shares) -> bool,
    ) {
        self.update_shares(|shares| {
            let has_changed = add_to_share(shares);
            if has_changed {
                self.revocations.send_replace(());
            }
            has_changed
        });

        let mut fragment = SiteState::default();
        fragment.revoked = revoked.clone();
        self.merge(&fragment);
    }

    /// Returns the revocations in the site's state and in every share.
    pub(crate) fn all_revocations(&self) -> Revocations {
        let mut revoked = Revocations::union(self.shares().all());
        self.read(|state| revoked.include(&state.revoked));
        revoked
    }

    pub(crate) fn is_token_revoked(&self, sha256: &str) -> bool {
        let has_token = |revoked: &Revocations| revoked.tokens.contains_key(sha256);
        let is_in_share = self.shares().all().any(has_token);
        is_in_share || self.read(|state| has_token(&state.revoked))
    }

    pub(crate) fn read<T>(&self, read: impl FnOnce(&SiteState) -> T) -> T {
        read(&self.state.read())
    }

    /// Returns a counter that increases with every change except the progress of a subscription.
    pub(crate) fn change_count(&self) -> u64 {
        *self.changed.borrow()
    }

    pub(crate) fn merge(&self, other: &SiteState) -> Changes {
        let changes = self.state.write().merge(other);
        self.has_progress
            .fetch_or(changes.progress, Ordering::Relaxed);

        // Progress alone can wait for the periodic save, because losing it only repeats events.
        if changes.counters
            || changes.claims
            || changes.definitions
            || changes.quarantine
            || changes.revocations
        {
            self.changed.send_modify(|count| *count += 1);
        }

        if changes.definitions {
            self.subscriptions.send_replace(());
        }
        if changes.quarantine {
            self.quarantine.send_replace(());
        }
        if changes.revocations {
            self.revocations.send_replace(());
        }
        if changes.claims {
            self.claims.send_modify(|count| *count += 1);
        }

        changes
    }

    /// Marks every subscription as unconfirmed, until a current copy agrees with it or an administrator approves it.
    pub(crate) fn mark_unconfirmed(&self) {
        for subscription in self.state.write().subscriptions.values_mut() {
            subscription.is_unconfirmed = true;
        }

        self.mark_changed();
        self.subscriptions.send_replace(());
    }

    /// Applies a [`Command::Acknowledge`]. Returns whether its generation is current.
    pub(crate) fn acknowledge(&self, command: Command) -> bool {
        let is_current = self.state.write().apply(command) == Outcome::Done;
        if is_current {
            self.has_progress.store(true, Ordering::Relaxed);
            self.acknowledged.notify_one();
        }
        is_current
    }

    /// Has the acknowledgements saved and proposed to the group, in batches. Never returns.
    pub(crate) async fn publish_acknowledgements(self: Arc<Self>) {
        loop {
            self.acknowledged.notified().await;
            self.mark_changed();
            sleep(ACKNOWLEDGEMENT_INTERVAL).await;
        }
    }

    /// Waits until the changes so far have been saved, or saving them has failed. Returns whether they were saved.
    pub(crate) async fn flushed(&self) -> bool {
        let wanted = self.change_count();
        self.saved
            .subscribe()
            .wait_for(|saved| *saved >= wanted)
            .await
            .is_ok_and(|saved| *saved != SAVE_FAILED)
    }

    /// Saves the ledger whenever it changes. Never returns.
    pub(crate) async fn keep_saved(self: Arc<Self>, host: Arc<dyn Host>) {
        let mut changed = self.changed.subscribe();
        let mut is_failing = false;
        loop {
            // The count is read before the state, so it never covers a change that the save has missed.
            let count = *changed.borrow_and_update();
            let result = self.save(&host).await;

            // After a failure, release all waiters. Committed changes are durable in the Raft log.
            self.saved
                .send_replace(if result.is_ok() { count } else { SAVE_FAILED });
            if let Err(error) = &result
                && !is_failing
            {
                tracing::error!(
                    error,
                    "failed to save the site's state outside the store; retrying"
                );
            }

            is_failing = result.is_err();
            if is_failing {
                sleep(RETRY_DELAY).await;
                continue;
            }

            self.until_save_is_due(&mut changed).await;
        }
    }

    /// Waits for a change, or for the end of a [`PROGRESS_INTERVAL`] in which a cursor has advanced.
    async fn until_save_is_due(&self, changed: &mut watch::Receiver<u64>) {
        loop {
            let has_changed = timeout(PROGRESS_INTERVAL, changed.changed()).await.is_ok();
            if has_changed || self.has_progress.load(Ordering::Relaxed) {
                return;
            }
        }
    }

    async fn save(&self, host: &Arc<dyn Host>) -> Result<(), String> {
        if let Some(reason) = &self.unreadable {
            return Err(format!("the saved state is kept, because {reason}"));
        }

        // The flag is cleared before the state is read, so that progress during the save sets it again.
        self.has_progress.store(false, Ordering::Relaxed);
        let host = host.clone();
        let state = self.read(SiteState::clone);
        let shares = self.shares().clone();
        let content = LedgerContent {
            state,
            shares,
            lost_at: self.lost_at,
        };
        let bytes = content.encode();
        tokio::task::spawn_blocking(move || host.save_ledger(&bytes))
            .await
            .map_err(|error| error.to_string())?
    }

    /// Treats the progress so far like any other change: it is saved promptly and proposed to the group.
    pub(crate) fn mark_changed(&self) {
        self.changed.send_modify(|count| *count += 1);
    }

    /// Schedules a save if a cursor has advanced, so that [`Ledger::flushed`] covers it.
    pub(crate) fn save_progress(&self) {
        if self.has_progress.load(Ordering::Relaxed) {
            self.mark_changed();
        }
    }
}

/// Merges the `known` state of the saved ledger, if there is one, with the state in the store.
fn initial_state(
    known: Option<SiteState>,
    stored: SiteState,
    is_store_current: bool,
    now: WallMs,
) -> SiteState {
    let is_lost = known.is_none() && !is_store_current;

    let mut state = known.unwrap_or_default();
    if is_store_current {
        state.merge(&stored);
    } else {
        let mut stored = stored.into_unconfirmed();

        // An old store cannot vouch for the time since it was copied. Without a ledger either, anything before now may
        // be missing.
        stored.complete_since = is_lost.then_some(now);
        state.merge(&stored);
    }

    state
}
