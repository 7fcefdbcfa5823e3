//! The [`Replica`] state machine: construction, input dispatch and timers.

use vatra_protocol::certificate::SignedCertificate;
use vatra_protocol::charter::Charter;
use vatra_protocol::wire::LogDescriptor;
use vatra_protocol::{
    EntryHash, Frontier, Head, Hlc, Incarnation, LogId, MonoMs, Secret, Seq, WallMs,
};

use crate::broadcast::{RecentFlash, SecondRouteBudget, StrandedEntries};
use crate::clock::ClockWatch;
use crate::divergence::Divergence;
use crate::fetch::Fetch;
use crate::fork::Forks;
use crate::fork::HeaderQuery;
use crate::gossip::Gossip;
use crate::identity::Identity;
use crate::input::{Effect, Event, IncarnationReason, Input, Now, Reject, RestoredLog};
use crate::log::{Fork, Logs, stored_max};
use crate::peer::Peers;
use crate::refusals::Refusals;
use crate::trust::Trust;
use crate::writes::Writes;

/// Interval between full anti-entropy passes, which recover from any missed trigger, in milliseconds.
const BACKSTOP_MS: u64 = 10_000;

/// The static configuration of a [`Replica`].
pub struct ReplicaConfig {
    /// This node's secret key, which signs entries, beacons and pulses.
    pub secret: Secret,
    /// This node's certificate, which the charter must admit.
    pub certificate: SignedCertificate,
    /// The current charter.
    pub charter: Charter,
    /// Certificates of other nodes, from the configuration or an earlier run.
    pub certificates: Vec<SignedCertificate>,
    /// The software version that is sent to peers in the hello.
    pub software: String,
    /// The seed for all randomness, including content keys. It must be secret and different on every start.
    pub seed: [u8; 32],
}

/// The state read from the store at startup.
#[derive(Debug)]
pub struct Restored {
    /// The current incarnation of the store.
    pub incarnation: Incarnation,
    /// The time at which that incarnation started.
    pub opened: WallMs,
    /// Number of times that the node has started in this incarnation, including this start.
    pub boot: u64,
    /// The highest hybrid logical clock (HLC) timestamp issued or observed.
    pub hlc: Hlc,
    /// The state of every stored log.
    pub logs: Vec<RestoredLog>,
}

/// The replication state machine of one node. See the [crate documentation](crate) for the call sequence.
///
/// Each component owns its state. An operation that spans components borrows only those that it needs, as `Fetcher`
/// does.
pub struct Replica {
    pub(crate) identity: Identity,
    pub(crate) trust: Trust,
    pub(crate) logs: Logs,
    pub(crate) writes: Writes,
    pub(crate) peers: Peers,
    pub(crate) gossip: Gossip,
    pub(crate) fetch: Fetch,
    pub(crate) forks: Forks,
    pub(crate) stranded: StrandedEntries,
    pub(crate) recent_flash: RecentFlash,
    /// Whether this process has compared its own log with the frontier of a peer.
    pub(crate) has_compared_own_log: bool,
    pub(crate) second_route_budget: SecondRouteBudget,
    pub(crate) divergence: Divergence,
    pub(crate) clocks: ClockWatch,
    pub(crate) refusals: Refusals,
    /// The time of the next full anti-entropy pass.
    backstop: MonoMs,
    /// The reasons why stored logs were skipped at startup.
    skipped_logs: Vec<Reject>,
}

impl Replica {
    /// Creates a replica from its configuration and the state read from the store.
    ///
    /// Stored logs that the charter does not admit are skipped and reported by [`Replica::skipped_logs`].
    ///
    /// # Errors
    ///
    /// Returns [`Reject`] if the charter does not admit this node's certificate, or if a log of its current incarnation
    /// cannot be restored.
    pub fn new(mut config: ReplicaConfig, restored: Restored, now: Now) -> Result<Replica, Reject> {
        let mut trust = Trust::new(config.charter.clone()).with_scheme(config.secret.scheme());
        trust.learn_from_node(&config.certificate)?;
        trust.configure(std::mem::take(&mut config.certificates));

        let mut identity = Identity::new(config, &restored, now);
        let first_request = u32::try_from(identity.random_below(u64::from(u32::MAX))).unwrap_or(0);
        let mut replica = Replica {
            identity,
            trust,
            logs: Logs::default(),
            writes: Writes::default(),
            peers: Peers::new(first_request),
            gossip: Gossip::new(now),
            fetch: Fetch::default(),
            forks: Forks::default(),
            stranded: StrandedEntries::default(),
            recent_flash: RecentFlash::default(),
            has_compared_own_log: false,
            second_route_budget: SecondRouteBudget::default(),
            divergence: Divergence::default(),
            clocks: ClockWatch::new(now),
            refusals: Refusals::default(),
            backstop: now.mono,
            skipped_logs: Vec::new(),
        };

        let me = replica.identity.key();
        let incarnation = replica.incarnation();
        for log in restored.logs {
            // Skipping one of our current logs would reuse its sequence numbers, so that failure is fatal.
            let descriptor = &log.row.descriptor;
            let is_mine = |signed: SignedCertificate| signed.certificate().key == me;
            let is_own = descriptor.incarnation == incarnation
                && SignedCertificate::decode(&descriptor.certificate).is_ok_and(is_mine);
            match replica.restore_log(log) {
                Ok(()) => {}
                Err(reject) if is_own => return Err(reject),
                Err(reject) => replica.skipped_logs.push(reject),
            }
        }

        replica.leave_ended_term(&mut Vec::new());
        replica.review_ended_forks(now);
        replica.recount_usage();
        let has_written = replica.next_seq().0 > 0;
        let has_others = replica
            .trust
            .nodes()
            .any(|certificate| certificate.key != me);

        // A backup may also predate our first entry. Only an incarnation that starts with this boot needs no
        // confirmation.
        if has_others && (has_written || replica.identity.boot > 1) {
            replica.identity.await_confirmation(now);
        }

        Ok(replica)
    }

    /// Returns the reasons why stored logs were skipped at startup.
    ///
    /// This happens if the stored charter does not admit a log, for example because a newer one was never written. The
    /// log is fetched from peers again once a charter admits it.
    #[must_use]
    pub fn skipped_logs(&self) -> &[Reject] {
        &self.skipped_logs
    }

    /// Returns what this version has refused because it needs a later one.
    #[must_use]
    pub fn refusals(&self) -> &Refusals {
        &self.refusals
    }

    /// Restores the saved [`Replica::refusals`]. Call it before the first input.
    pub fn restore_refusals(&mut self, refusals: Refusals) {
        self.trust.set_unread_epoch(refusals.epoch());
        self.refusals = refusals;
    }

    /// Verifies a stored log against the charter and loads its state.
    pub(crate) fn restore_log(&mut self, log: RestoredLog) -> Result<(), Reject> {
        let checked = self.trust.check_log(log.row.descriptor)?;
        let id = checked.id;
        let fork = match log.fork {
            Some(proof) => {
                let fork_seq = proof
                    .check(id, &checked.public)
                    .map_err(|source| Reject::Fork { log: id, source })?;

                // Void entries must not take the place of valid ones.
                let cutoff = self.trust.charter().log_end(checked.writer(), &id);
                let mut strays = log.strays;
                if let Some(cutoff) = &cutoff {
                    strays.retain(|row| cutoff.covers(Seq(row.seq), row.hash));
                }
                strays.truncate(stored_max(cutoff.is_some()));

                Some(Fork::restored(fork_seq, proof, &strays).with_saved_pins(log.local_pins))
            }
            None => None,
        };
        self.logs.restore(checked, log.row.head, log.ahead, fork);

        // A revoked or departed origin keeps its log, but is not admitted as a node again.
        self.learn_writer(&id);
        self.end_log(&id);
        self.forks.check_broken_chain(&id, &mut self.logs);
        Ok(())
    }

    /// Processes one input and any expired timers, appending the resulting actions to `effects`.
    ///
    /// Call [`Replica::flush`] after each round of inputs.
    pub fn handle(&mut self, now: Now, input: Input, effects: &mut Vec<Effect>) {
        self.identity.set_wall(now.wall);

        // Timestamps must increase along a log, so only a new log can use a clock that was set back.
        if matches!(input, Input::Publish { .. }) && self.identity.restart_hlc_if_ahead(now) {
            self.begin_incarnation(IncarnationReason::ClockSetBack, effects);
        }

        match input {
            Input::Addresses { observed, lan } => {
                self.gossip.schedule.set_addresses(now.mono, observed, lan)
            }
            Input::Window(window) => self.gossip.schedule.set_window(now.mono, window),
            Input::LinkUp { peer, cost } => self.link_up(now, peer, cost, effects),
            Input::MeteredUplink => self.peers.is_uplink_metered = true,
            Input::LinkDown { peer } => self.link_down(now, peer),
            Input::RoundTrip { peer, rtt_ms } => self.round_trip(now, peer, rtt_ms),
            Input::Message { peer, message } => self.handle_message(now, peer, *message, effects),
            Input::Beacon { peer, beacon } => self.handle_beacon(now, peer, *beacon, effects),
            Input::Entries {
                peer,
                request,
                logs,
                entries,
            } => {
                self.handle_entries(now, peer, request, logs, entries, effects);
            }
            Input::NewerEntries {
                peer,
                request,
                runs,
            } => {
                if let Some(member) = self.trust.member(&peer) {
                    let charter = self.trust.charter();
                    self.refusals
                        .add_entries(now.wall, (member, peer), &runs, &self.logs, charter);
                }
                self.fetcher().record_newer(peer, request, runs);
            }
            Input::NewerInBundle { exporter, runs } => {
                let charter = self.trust.charter();
                self.refusals
                    .add_entries(now.wall, exporter, &runs, &self.logs, charter);
            }
            Input::Publish {
                token,
                readers,
                class,
                changes,
            } => {
                self.handle_publication(token, class, readers, changes, effects);
            }
            Input::Persisted { batch } => self.handle_persisted(now, batch, effects),
            Input::PersistFailed { batch, logs } => {
                self.handle_persist_failed(now, batch, logs, effects)
            }
            Input::Shed { peer } => self.announce_everything(now, peer),
            Input::Charter { bytes } => {
                self.handle_charter(now, None, &bytes, effects);
                self.retry_pending_hellos(now, None, effects);
            }
            Input::Fork { log, fork } => {
                if let Err(reject) = self.handle_fork(*log, *fork, effects) {
                    effects.push(Effect::Event(Event::Rejected { peer: None, reject }));
                }
            }
            Input::HeadersLoaded {
                log,
                from,
                count_max,
                headers,
                stray,
            } => {
                // The result does not say which component asked for it, so each one checks whether it applies.
                self.learn_end(log, from, count_max, &headers);
                self.check_pins(log, &headers);
                self.adopt_stored(log, count_max, &headers);
                self.fetcher()
                    .learn_expected(now, log, from, &headers, effects);

                if count_max > 1 || self.forks.is_bisecting(&log) {
                    self.handle_loaded_headers(
                        now,
                        HeaderQuery {
                            log,
                            from,
                            count_max,
                        },
                        &headers,
                        stray.as_deref(),
                        effects,
                    );
                }
            }
            Input::Corrupt { log, seqs } => {
                self.fetcher().handle_corruption(now, log, &seqs, effects)
            }
            Input::UpdateStatements { due, replaced } => {
                self.update_statements(&due, &replaced, effects)
            }
            Input::Refetch { missing } => self.fetcher().refetch(now, missing, effects),
            Input::Tick => {}
        }

        self.judge_clock(now);
        self.run_timers(now, effects);
        if self.fetch.repair.begin_poll(now.mono) && self.writes.can_write() {
            let lost = self.fetcher().request_repairs(now, effects);
            if lost.iter().any(|log| self.is_own(log)) {
                // Peers may be missing the lost entry too, so new entries must not sit behind a gap that never closes.
                self.begin_incarnation(IncarnationReason::Corrupt, effects);
            }
        }

        self.forks.issue_lookups(&self.writes, &self.logs, effects);
    }

    /// Runs all expired timers.
    fn run_timers(&mut self, now: Now, effects: &mut Vec<Effect>) {
        self.review_uplinks(now, effects);
        self.send_deferred_charters(now, effects);
        self.announce_dropped_logs(now, effects);
        self.gossiper().run_schedule(now, effects);
        if self.peers.deadline().is_some_and(|due| due <= now.mono) {
            let due_peers = self.peers.due_now(now);
            for peer in due_peers.gossip {
                self.gossiper().send_gossip(now, peer, effects);
            }

            for peer in due_peers.announcements {
                self.send_announcements(now, peer, effects);
            }

            // The next plan cancels the stalled requests, and moves their ranges to other peers.
            if self.peers.next_stall().is_some_and(|due| due <= now.mono) {
                self.fetch.invalidate_plan();
            }
        }

        if self.writes.end_retry(now) {
            self.fetch.invalidate_plan();
            self.forks.strays.reset_backoff();
        }

        self.fetcher().end_grace_periods(now);
        if self
            .fetch
            .claims_due
            .take_if(|due| *due <= now.mono)
            .is_some()
        {
            self.fetch.invalidate_plan();
        }
        if self
            .fetch
            .dependencies
            .due()
            .is_some_and(|due| due <= now.mono)
        {
            self.fetcher().request_dependencies(now, effects);
        }
        self.confirm_or_begin_incarnation(now, effects);

        let is_backstop = self.backstop <= now.mono;
        if is_backstop {
            self.backstop = now.mono.plus(BACKSTOP_MS);
            self.fetcher().allow_fetch_of_all(now);
        }
        if is_backstop || self.stranded.due().is_some_and(|due| due <= now.mono) {
            self.stranded
                .send_round(now, &self.logs, &mut self.peers, effects);
        }

        if is_backstop {
            self.forks.end_stale_bisections(now);
            self.forks.queue_unresolved_lookups(&self.logs);
            self.forks.strays.compare(now, &self.logs);
            self.poll_frontiers(now, effects);
        }

        self.fork_exchange().run_timers(now, effects);
    }

    /// Returns the time by which the driver must deliver the next input, which may be [`crate::Input::Tick`].
    #[must_use]
    pub fn deadline(&self) -> MonoMs {
        let fetch = [
            self.fetch.next_grace_end(),
            self.fetch.claims_due,
            self.fetch.repair.due(),
            self.fetch.dependencies.due(),
            self.writes.retry(),
            self.confirm_deadline(),
        ];
        let others = [
            self.peers.deadline(),
            self.peers.deferred_charters.values().min().copied(),
            self.stranded.due(),
            self.forks.strays.deadline(&self.peers),
        ];

        let always = self
            .backstop
            .min(self.gossip.deadline(&self.peers, &self.logs));
        fetch
            .into_iter()
            .chain(others)
            .flatten()
            .fold(always, MonoMs::min)
    }

    /// Returns the frontier (version vector) that this node advertises: the durable contiguous head of each log.
    #[must_use]
    pub fn frontier(&self) -> Frontier {
        self.logs.frontier()
    }

    /// Returns the current charter and the nodes known under it.
    #[must_use]
    pub fn trust(&self) -> &Trust {
        &self.trust
    }

    /// Returns this node's certificate.
    #[must_use]
    pub fn certificate(&self) -> &SignedCertificate {
        &self.identity.certificate
    }

    /// Returns the descriptor needed to verify the entries of `log`, if the log is known.
    #[must_use]
    pub fn descriptor(&self, log: &LogId) -> Option<&LogDescriptor> {
        self.logs.get(log).map(|state| &state.checked.descriptor)
    }

    /// Returns this node's current incarnation.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.identity.incarnation()
    }

    /// Returns the highest hybrid logical clock (HLC) timestamp issued or observed.
    #[must_use]
    pub fn latest_hlc(&self) -> Hlc {
        self.identity.latest_hlc()
    }

    /// Returns a number below `bound` that other nodes cannot predict, or 0 if `bound` is 0.
    pub fn random_below(&mut self, bound: u64) -> u64 {
        self.identity.random_below(bound)
    }

    /// Returns the ID of this node's current log.
    #[must_use]
    pub fn own_log(&self) -> LogId {
        self.identity.own_log()
    }

    /// Returns the next sequence number of this node's current log.
    #[must_use]
    pub fn next_seq(&self) -> Seq {
        self.logs.next(&self.own_log()).0
    }

    /// Returns the durable contiguous height and last hash of `log`. An unknown log has height 0.
    #[must_use]
    pub fn head(&self, log: &LogId) -> Head {
        self.logs.get(log).map_or(
            Head {
                height: 0,
                head: EntryHash::ZERO,
            },
            |state| state.durable(),
        )
    }
}
