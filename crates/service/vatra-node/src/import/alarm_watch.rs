//! The outcomes of notifications from Alertmanager, kept across restarts and shared with the siblings
//! (docs/design/health.md).
//!
//! Any node of a site may refuse a notification, and any other may run the pager. Each node therefore merges the copies
//! of its siblings into its own, which needs neither a quorum nor a working store.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};
use vatra_api_types::Problem;
use vatra_config::layout::ALARM_SENDERS_FILE;
use vatra_config::state_file::StateFile;
use vatra_protocol::pacing::{Rate, TokenBucket};
use vatra_runtime::clock::wall;

use crate::context::Context;
use crate::health::{AlarmSenders, Backoffs, Notification};

/// Interval at which changes are exchanged with the siblings, and saved.
const SYNC_INTERVAL: Duration = Duration::from_millis(500);
/// Interval at which an unchanged copy is sent again, for a sibling that has missed it.
const REPEAT_INTERVAL: Duration = Duration::from_secs(3);
/// Maximum time to wait for a save, so that a hung disk delays neither a response nor the siblings for long.
const SAVE_TIMEOUT: Duration = Duration::from_secs(1);
/// Rate of the changes that are saved before their response is sent. The others wait for the next interval.
const PROMPT_SAVE_RATE: Rate = Rate {
    per_second: 1,
    burst: 10,
};

/// This node's copy of the site's [`AlarmSenders`].
pub(crate) struct AlarmWatch {
    context: Arc<Context>,
    state: Arc<Mutex<State>>,
    /// Held while the file is written.
    saving: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Default)]
struct State {
    senders: AlarmSenders,
    backoffs: Backoffs,
    is_unsaved: bool,
    has_save_failed: bool,
    prompt_saves: TokenBucket,
}

impl AlarmWatch {
    /// Resumes from the file in the node directory.
    pub(super) fn load(context: Arc<Context>) -> AlarmWatch {
        let path = context.config().dir.join(ALARM_SENDERS_FILE);
        let senders = AlarmSenders::read_or_log(&path).unwrap_or_default();

        let state = State {
            senders,
            ..State::default()
        };
        let watch = AlarmWatch {
            context,
            state: Arc::new(Mutex::new(state)),
            saving: Arc::default(),
        };

        // A token can be removed while its node is stopped.
        watch.forget_removed_tokens();
        watch
    }

    pub(crate) fn senders(&self) -> AlarmSenders {
        self.state.lock().senders.clone()
    }

    /// Records that a notification was accepted, or else refused with `problem`.
    pub(super) async fn record(
        &self,
        sha256: [u8; 32],
        group: Option<u64>,
        problem: Option<Problem>,
    ) {
        let config = self.context.config();
        let token = config.api.tokens.iter().find(|it| it.sha256 == sha256);
        let sha256 = hex::encode(sha256);
        if self.is_revoked(&sha256) {
            return;
        }

        let notification = Notification {
            sha256: &sha256,
            token,
            group,
            node: &self.context.name,
            node_key: self.context.key,
        };
        if self.apply(notification, problem.as_ref()) {
            self.save().await;
        }
    }

    /// Exchanges copies with the siblings, follows the removal of tokens, and saves the result. Never returns.
    pub(crate) async fn synchronise(self: Arc<Self>) {
        let site = self.context.site();
        let mut sent = AlarmSenders::default();
        let mut sent_at = Instant::now();

        loop {
            for bytes in site.take_alarm_senders() {
                match serde_json::from_slice(&bytes) {
                    Ok(theirs) => self.change(|senders| senders.merge(theirs)),
                    Err(error) => {
                        tracing::warn!(%error, "a sibling has sent invalid alarm senders")
                    }
                }
            }
            self.forget_removed_tokens();

            let senders = self.senders();
            let is_due = senders != sent || sent_at.elapsed() >= REPEAT_INTERVAL;
            if is_due && !senders.is_empty() {
                site.send_alarm_senders(&encode(&senders));
                sent = senders;
                sent_at = Instant::now();
            }

            self.save().await;
            sleep(SYNC_INTERVAL).await;
        }
    }

    /// Applies the outcome of `notification`. Returns whether it should be saved at once.
    fn apply(&self, notification: Notification<'_>, problem: Option<&Problem>) -> bool {
        let now = wall();
        let mono = self.context.clock.now().mono;
        let mut state = self.state.lock();

        let has_changed = match problem {
            None => {
                state.backoffs.end(notification);
                state.senders.accept(notification, now)
            }
            // The sender is checked first, so that strangers cannot fill the table of backoffs.
            Some(problem) => {
                state.senders.is_sender(notification, now)
                    && state.backoffs.is_refusal(notification, problem, mono)
                    && state.senders.refuse(notification, problem, now)
            }
        };

        state.is_unsaved |= has_changed;
        has_changed && state.prompt_saves.take(mono, PROMPT_SAVE_RATE, 1).is_ok()
    }

    /// Forgets the tokens that are revoked, and those that have been deleted from this node's files.
    fn forget_removed_tokens(&self) {
        if self.state.lock().senders.is_empty() {
            return;
        }

        self.change(|senders| {
            let config = self.context.config();
            let tokens = config.api.tokens.iter();
            let defined = BTreeSet::from_iter(tokens.map(|token| hex::encode(token.sha256)));

            senders.remove_tokens(wall(), |sha256, defined_by| {
                let is_deleted = defined_by == Some(self.context.key) && !defined.contains(sha256);
                is_deleted || self.is_revoked(sha256)
            })
        });
    }

    fn is_revoked(&self, sha256: &str) -> bool {
        let site = self.context.site();
        site.is_token_revoked(sha256)
    }

    /// Applies `change`, which returns whether it has changed anything.
    fn change(&self, change: impl FnOnce(&mut AlarmSenders) -> bool) {
        let mut state = self.state.lock();
        let has_changed = change(&mut state.senders);
        state.is_unsaved |= has_changed;
    }

    /// Writes the file if it is outdated. After a failure, the next call tries again.
    async fn save(&self) {
        let save = async {
            let guard = self.saving.clone().lock_owned().await;
            if !std::mem::take(&mut self.state.lock().is_unsaved) {
                return;
            }

            let path = self.context.config().dir.join(ALARM_SENDERS_FILE);
            let bytes = encode(&self.senders());
            let state = self.state.clone();
            let write = move || {
                let _guard = guard;
                let result = AlarmSenders::replace(&path, &bytes);

                let mut state = state.lock();
                if let Err(error) = &result
                    && !state.has_save_failed
                {
                    tracing::error!(%error, "failed to save which tokens have delivered alarms; retrying");
                }
                state.has_save_failed = result.is_err();
                state.is_unsaved |= result.is_err();
            };
            let _cancelled_at_shutdown = tokio::task::spawn_blocking(write).await;
        };
        let _continues_in_background = timeout(SAVE_TIMEOUT, save).await;
    }
}

fn encode(senders: &AlarmSenders) -> Vec<u8> {
    serde_json::to_vec(senders).expect("the only keys are strings")
}
