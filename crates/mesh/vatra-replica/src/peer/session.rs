//! Link lifecycle: the hello handshake, control message dispatch and charter exchange.

use vatra_protocol::certificate::SignedCertificate;
use vatra_protocol::charter::{AdmitError, CHARTER_BYTES_MAX, Charter, CharterError, MergeOutcome};
use vatra_protocol::limits::CLOCK_SKEW_FLAG_MS;
use vatra_protocol::wire::{Beacon, Hello, MESSAGE_LOGS_MAX, Message, Uplink};
use vatra_protocol::{MemberCode, MonoMs, NodeKey, WallMs};

use super::Peer;
use crate::gossip::{Cost, OptionalLink};
use crate::input::{Effect, Event, Now, Reject};
use crate::refusals::UnreadCharter;
use crate::replica::Replica;

/// Number of mismatches after which a charter that was already sent is sent again.
const CHARTER_RESEND_AFTER: u32 = 4;
/// Upper bound applied to measured round-trip times, in milliseconds.
const RTT_MS_MAX: u32 = 1 << 20;

impl Replica {
    pub(crate) fn link_up(
        &mut self,
        now: Now,
        peer: NodeKey,
        cost: Cost,
        effects: &mut Vec<Effect>,
    ) {
        let frontier_hash = self.frontier().hash();
        let mut state = Peer::new(cost, now.mono, frontier_hash);
        if let Some(penalty) = self.peers.cache.get(&peer).and_then(|known| known.penalty) {
            state.requests.resume_penalty(now.mono, penalty);
        }

        self.peers.links.insert(peer, state);
        self.gossip.links_changed();

        // The peer answers our hello with its frontier, so it must already know which one we remember.
        self.peers.send_resume(peer, effects);

        let uplink = if cost == Cost::Metered || self.peers.is_uplink_metered {
            Uplink::Metered
        } else {
            Uplink::Unmetered
        };
        let hello = self
            .identity
            .hello(now, self.trust.charter(), frontier_hash, uplink);
        effects.push(Effect::Send {
            peer,
            message: Message::Hello(hello),
        });

        // The transport has authenticated the key, so a known node need not wait until its hello has arrived.
        if self.trust.node(&peer).is_some() {
            self.send_recent_flash(peer, effects);
        }
    }

    /// Returns what the clock of each linked peer showed at our monotonic time `at`.
    #[must_use]
    pub fn peer_clocks(&self, at: MonoMs) -> Vec<(MemberCode, WallMs)> {
        let mut clocks = Vec::new();
        for (key, _) in self.peers.greeted() {
            if let (Some(member), Some(clock)) = (self.trust.member(key), self.clocks.clock_of(key))
            {
                clocks.push((member, clock.at(at)));
            }
        }

        clocks
    }

    pub(crate) fn link_down(&mut self, now: Now, peer: NodeKey) {
        let Some(closed) = self.peers.links.remove(&peer) else {
            return;
        };

        self.peers
            .unread_charter
            .take_if(|unread| unread.peer == Some(peer));
        if closed.greeted && self.trust.node(&peer).is_some() {
            self.peers.unlinked.insert(peer, now.mono);
        }

        self.fetcher().handle_link_down(&peer, &closed);
        self.forks.end_bisections(&peer);
        self.forks.strays.remove_peer(&peer);
        self.gossip.links_changed();
        self.gossip.schedule.beacon_changed(now.mono);

        if closed.greeted && self.peers.cache.get(&peer).is_some() {
            let known = self.peers.cache.entry(peer, now.mono);
            known.drop_recent_beacons(now.mono);
            known.penalty = closed.requests.penalty(now.mono);
        }
    }

    pub(crate) fn round_trip(&mut self, now: Now, peer: NodeKey, rtt_ms: u32) {
        let Some(state) = self.peers.get_mut(&peer) else {
            return;
        };

        // A link with a longer round-trip time is unusable anyway.
        let rtt_ms = rtt_ms.min(RTT_MS_MAX);

        let is_significant = state.path.record_rtt(rtt_ms);
        if is_significant {
            self.gossip.schedule.round_trip_changed(now.mono);
        }
    }

    pub(crate) fn handle_message(
        &mut self,
        now: Now,
        peer: NodeKey,
        message: Message,
        effects: &mut Vec<Effect>,
    ) {
        if let Err(reject) = self.dispatch(now, peer, message, effects) {
            effects.push(Effect::Event(Event::Rejected {
                peer: Some(peer),
                reject,
            }));
        }
    }

    /// Applies the peer's rate limit to `message` and passes it to its handler.
    fn dispatch(
        &mut self,
        now: Now,
        peer: NodeKey,
        message: Message,
        effects: &mut Vec<Effect>,
    ) -> Result<(), Reject> {
        let Some(state) = self.peers.links.get_mut(&peer) else {
            return Ok(());
        };
        let limiter = self.peers.cache.rate_limiter(peer, now.mono);
        let admitted = limiter.admit(now.mono, &message);

        // An unknown message has no effect either way, so exceeding the limit with it needs no report.
        if !matches!(message, Message::Unknown { .. }) {
            admitted?;
        }

        if let Some(link) = &mut state.optional {
            self.gossip.uplinks.record_message(now.mono, link);
        }

        // A peer that only a newer charter admits must be able to send that charter before it is greeted.
        let is_awaited = matches!(message, Message::Charter { .. } | Message::CharterPart(_))
            && state.pending_hello.is_some();
        match message {
            Message::Unknown { .. } => {}
            Message::Hello(_) | Message::IncompatibleHello { .. } if state.greeted => {
                return Err(Reject::Unexpected("second hello"));
            }
            Message::IncompatibleHello {
                version,
                version_min,
            } => {
                let reason = Reject::Version {
                    min: version_min,
                    max: version,
                };
                effects.push(Effect::Close { peer, reason });
            }
            Message::Hello(hello) => {
                if let Err(reason) = self.handle_hello(now, peer, hello, effects) {
                    effects.push(Effect::Close { peer, reason });
                }
            }
            Message::Resume {
                last_frontier: frontier_hash,
            } => {
                state.resume_from = Some(frontier_hash);
                if state.greeted {
                    self.peers
                        .send_frontier(now, peer, self.logs.frontier(), effects);
                }
            }
            Message::Rejected { reason } => {
                // The peer chose this text, and it ends up in logs.
                let reason = reason.chars().filter(|c| !c.is_control()).collect();
                effects.push(Effect::Event(Event::RejectedByPeer { peer, reason }));
            }
            // The peer is not at fault. Other lanes can overtake its hello, and messages of a link that this one has replaced
            // may still have been queued.
            _ if !state.greeted && !is_awaited => {}
            Message::WantCharter { after } => {
                if self.trust.charter().current().epoch > after {
                    effects.push(Effect::Send {
                        peer,
                        message: self.charter_message(0),
                    });
                }
            }
            Message::WantCharterPart { offset } => {
                effects.push(Effect::Send {
                    peer,
                    message: self.charter_message(offset),
                });
            }
            Message::CharterPart(part) => {
                self.handle_charter_part(now, peer, part, effects)?;
            }
            Message::Charter { bytes } => {
                self.handle_charter(now, Some(peer), &bytes, effects);
                self.retry_pending_hellos(now, Some(peer), effects);
            }
            Message::Frontier(digest) => self.handle_frontier(now, peer, &digest, effects)?,
            Message::Have { heights } if heights.len() > MESSAGE_LOGS_MAX => {
                return Err(Reject::Full {
                    what: "logs in an announcement",
                    limit: MESSAGE_LOGS_MAX,
                });
            }
            Message::Have { heights } => {
                self.learn_peer_heights(now, peer, heights.iter().copied(), effects);
                self.fetcher().record_announcement(peer, &heights);
            }
            Message::Want(want) => self.serve(now, peer, want, effects)?,
            Message::Done { request, more } => {
                // Stray requests and range requests share one sequence of IDs, so at most one of them matches.
                if !self.fork_exchange().finish_request(now, peer, request) {
                    self.fetcher().finish_request(now, peer, request, more);
                }
            }
            Message::Fork(proof) => self.handle_proof(*proof, effects)?,
            Message::Probe { log, seq } => effects.push(Effect::ServeHeader { peer, log, seq }),
            Message::Header { log, seq, header } => {
                self.fork_exchange().handle_header(peer, log, seq, header)?;
            }
            Message::WantStrayList { log } => {
                self.fork_exchange().serve_list(now, peer, log, effects)
            }
            Message::StrayList(list) => {
                self.fork_exchange()
                    .handle_stray_list(now, peer, &list, effects)?;
            }
            Message::WantStrays {
                request,
                log,
                items,
            } => {
                self.fork_exchange()
                    .handle_want_strays(peer, request, log, items, effects)?;
            }
            Message::Pulses { pulses } => self.handle_pulses(now, peer, pulses, effects)?,
            // The driver handles these itself, or passes them in as inputs of their own.
            Message::Beacon(_) => return Err(Reject::Unexpected("unverified beacon")),
            Message::Entries(_) => return Err(Reject::Unexpected("unverified entries")),
            Message::Site { .. } | Message::WantOutages { .. } | Message::Outages { .. } => {
                return Err(Reject::Unexpected("site message"));
            }
        }

        Ok(())
    }

    fn handle_hello(
        &mut self,
        now: Now,
        peer: NodeKey,
        hello: Hello,
        effects: &mut Vec<Effect>,
    ) -> Result<(), Reject> {
        let certificate = self.check_hello(peer, &hello)?;

        match self.trust.learn_from_node(&certificate) {
            Ok(true) => effects.push(Effect::TrustChanged),
            Ok(false) => {}
            // A newer charter may list the peer's member or its new root key. This peer may be the only source of that
            // charter, so request it before deciding.
            Err(AdmitError::UnknownMember(_) | AdmitError::Certificate(_))
                if hello.charter_epoch > self.trust.charter().current().epoch =>
            {
                let after = self.trust.charter().current().epoch;
                effects.push(Effect::Send {
                    peer,
                    message: Message::WantCharter { after },
                });

                let state = self
                    .peers
                    .get_mut(&peer)
                    .expect("the caller checked that the peer is linked");
                state.pending_hello = Some(Box::new(hello));
                return Ok(());
            }
            Err(error) => return Err(error.into()),
        }

        self.classify_link(now, &certificate, hello.uplink);
        self.greet(now, peer, &hello, effects);
        self.reconcile_charters(now, peer, &hello, effects);

        self.record_clock(now, peer, peer, hello.clock);
        let ahead_ms = self.clocks.ahead_ms(&peer, now);
        if ahead_ms.unsigned_abs() > CLOCK_SKEW_FLAG_MS {
            effects.push(Effect::Event(Event::ClockSkew { peer, ahead_ms }));
        }

        effects.push(Effect::Event(Event::Joined { peer }));
        self.gossip.links_changed();
        self.gossip.schedule.beacon_changed(now.mono);
        self.gossiper().introduce(now, peer);

        let cost = self.peers.get(&peer).map(|it| it.path.cost());
        if cost == Some(Cost::Metered) {
            let member = certificate.certificate().member;
            self.gossip.receipts.repeat_for(now, member);
        }

        Ok(())
    }

    /// Checks that `hello` is from this federation and belongs to `peer`. Returns its unverified certificate.
    fn check_hello(&self, peer: NodeKey, hello: &Hello) -> Result<SignedCertificate, Reject> {
        if hello.founding != self.trust.charter().founding_hash() {
            return Err(Reject::OtherFederation);
        }

        let certificate =
            SignedCertificate::decode(&hello.certificate).map_err(AdmitError::Certificate)?;
        if certificate.certificate().key != peer {
            return Err(Reject::Malformed {
                what: "hello",
                detail: "certificate belongs to a different node".into(),
            });
        }

        Ok(certificate)
    }

    /// Settles the cost of the link to the node with `certificate`, and whether it may be spare.
    fn classify_link(&mut self, now: Now, certificate: &SignedCertificate, uplink: Uplink) {
        let own = self.identity.certificate.certificate();
        let other = certificate.certificate();
        let Some(peer) = self.peers.links.get_mut(&other.key) else {
            return;
        };

        if (own.member, &own.site) == (other.member, &other.site) {
            if peer.path.cost() == Cost::Wan {
                peer.path.set_own_cost(Cost::Lan);
            }
            return;
        }

        if self.peers.is_uplink_metered || uplink == Uplink::Metered {
            peer.path.set_own_cost(Cost::Metered);
        }
        if peer.path.cost() == Cost::Metered {
            peer.optional = Some(OptionalLink::new(now.mono, other.member));
        }
    }

    /// Marks an admitted peer as greeted, and exchanges frontiers unless both sides know them to be equal.
    fn greet(&mut self, now: Now, peer: NodeKey, hello: &Hello, effects: &mut Vec<Effect>) {
        let frontier = self.frontier();
        let state = self
            .peers
            .links
            .get_mut(&peer)
            .expect("the caller checked that the peer is linked");
        state.greeted = true;
        self.peers.unlinked.remove(&peer);
        self.fetch.repair.reset_peer(&peer);
        let known = self.peers.cache.entry(peer, now.mono);

        // A peer that cannot name a frontier that we sent has restarted, and has lost its beacons too.
        if state
            .resume_from
            .is_none_or(|latest| known.find_sent(&latest).is_none())
        {
            known.clear_beacons();
        }

        // Our frontier may have changed since our hello, which is all that the peer can compare with its own.
        let is_equal = hello.frontier_hash == frontier.hash();
        let looks_equal_to_peer = hello.frontier_hash == state.announced_frontier;

        if is_equal {
            state.heights.set_known_logs(frontier.0.len());
            for (log, head) in &frontier.0 {
                state.heights.raise(*log, head.height);
            }
            self.peers
                .record_equal_frontier(now, peer, frontier.clone());
            self.fetcher().retry_repairs_with(now, peer);
            self.identity.confirm();
            self.has_compared_own_log = true;
        } else if looks_equal_to_peer {
            // The peer finds the hashes equal, and so has no reason to send its frontier.
            self.peers.request_frontier(peer, effects);
        }

        if !is_equal || !looks_equal_to_peer {
            self.peers.send_frontier(now, peer, frontier, effects);
        }
    }

    /// Requests the peer's charter if its `hello` names a newer epoch, or sends ours if they differ within one epoch.
    fn reconcile_charters(
        &mut self,
        now: Now,
        peer: NodeKey,
        hello: &Hello,
        effects: &mut Vec<Effect>,
    ) {
        let epoch = self.trust.charter().current().epoch;
        let differs = hello.charter_hash != self.trust.charter().state_hash();
        if self
            .peers
            .get(&peer)
            .is_some_and(|it| it.optional.is_some())
        {
            // After an outage, all links of a site start at once, and most of them become spare. The peer does the same.
            if hello.charter_epoch <= epoch && differs {
                self.defer_charter(now, peer);
            }
        } else if hello.charter_epoch > epoch {
            effects.push(Effect::Send {
                peer,
                message: Message::WantCharter { after: epoch },
            });
        } else if hello.charter_epoch == epoch && differs {
            // Either one side is missing a revocation that a member issued on its own, or the charters have diverged.
            self.send_charter(peer, effects);
        }
    }

    /// Retries pending hellos once the charter epoch that they name is installed.
    ///
    /// `from` is the peer that has just sent a charter. If its hello is still ahead of our epoch, its link is closed.
    pub(crate) fn retry_pending_hellos(
        &mut self,
        now: Now,
        from: Option<NodeKey>,
        effects: &mut Vec<Effect>,
    ) {
        let epoch = self.trust.charter().current().epoch;
        let mut waiting = Vec::new();
        for (key, peer) in &mut self.peers.links {
            let is_due = |hello: &Hello| hello.charter_epoch <= epoch || Some(*key) == from;
            if let Some(hello) = peer.pending_hello.take_if(|hello| is_due(hello)) {
                waiting.push((*key, hello));
            }
        }

        for (peer, hello) in waiting {
            let greeted = if hello.charter_epoch <= epoch {
                self.handle_hello(now, peer, *hello, effects)
            } else {
                Err(Reject::Charter(
                    "peer did not provide the charter epoch named in its hello".into(),
                ))
            };
            if let Err(reason) = greeted {
                effects.push(Effect::Close { peer, reason });
            }
        }
    }

    /// Sends our charter to a greeted peer whose charter differs.
    ///
    /// The mismatch may be permanent, but a message may also have been lost, so the same charter is resent with
    /// exponential backoff.
    pub(crate) fn send_charter(&mut self, peer: NodeKey, effects: &mut Vec<Effect>) {
        let hash = self.trust.charter().state_hash();
        let Some(state) = self.peers.get_mut(&peer).filter(|state| state.greeted) else {
            return;
        };

        let times = state
            .charter_sent
            .filter(|(sent, _)| *sent == hash)
            .map_or(0, |(_, times)| times.saturating_add(1));
        state.charter_sent = Some((hash, times));

        if times == 0 || (times >= CHARTER_RESEND_AFTER && times.is_power_of_two()) {
            effects.push(Effect::Send {
                peer,
                message: self.charter_message(0),
            });
        }
    }

    /// Compares the charter state in a peer's beacon with ours, and sends our charter unless the peer's epoch is newer.
    pub(crate) fn compare_charter(
        &mut self,
        now: Now,
        peer: NodeKey,
        beacon: &Beacon,
        effects: &mut Vec<Effect>,
    ) {
        let charter = self.trust.charter();
        let epoch = charter.current().epoch;
        if beacon.charter_epoch == epoch && charter.short_hash(epoch) == Some(beacon.charter_hash) {
            self.peers.with_other_charter.remove(&peer);
        }

        // If the peer has the newer epoch, it sends its charter to us instead.
        if beacon.charter_epoch <= epoch
            && beacon.charter_state != self.trust.charter().short_state_hash()
        {
            self.offer_charter(now, peer, effects);
        }
    }

    pub(crate) fn handle_charter(
        &mut self,
        now: Now,
        peer: Option<NodeKey>,
        bytes: &[u8],
        effects: &mut Vec<Effect>,
    ) {
        let mut merged = match self.trust.charter().merged(bytes) {
            Ok(merged) => merged,
            Err(error) => {
                let reject = Reject::Charter(error.to_string());
                return effects.push(Effect::Event(Event::Rejected { peer, reject }));
            }
        };

        let unread = merged.unread.take();
        let unread_epoch = merged.unread_epoch;
        self.adopt_charter(now, peer, merged, effects);

        let Some(error) = unread else {
            return;
        };
        let unread = UnreadCharter { peer, error };
        self.report_unread_charter(now, &unread, effects);

        if let Some(epoch) = unread_epoch {
            if self.refusals.add_epoch(epoch, unread) {
                self.trust.set_unread_epoch(epoch);
                effects.push(Effect::TrustChanged);
            }
        } else if peer.is_some_and(|peer| self.peers.is_greeted(&peer)) {
            self.peers.unread_charter = Some(unread);
        }
    }

    /// Reports the part of a charter that needs a later version. Its sender stays linked if the rest admits it.
    fn report_unread_charter(
        &mut self,
        now: Now,
        unread: &UnreadCharter,
        effects: &mut Vec<Effect>,
    ) {
        let peer = unread.peer;
        let reject = Reject::Outdated(unread.error.to_string());

        let link = peer.and_then(|peer| self.peers.get_mut(&peer));
        let pending = link.and_then(|link| link.pending_hello.take());
        if let (Some(peer), Some(mut hello)) = (peer, pending) {
            // The epoch that the hello names will not be installed, so it must not be requested again.
            let epoch = self.trust.charter().current().epoch;
            hello.charter_epoch = hello.charter_epoch.min(epoch);
            if self.handle_hello(now, peer, *hello, effects).is_err() {
                let reason = reject;
                return effects.push(Effect::Close { peer, reason });
            }
        }

        effects.push(Effect::Event(Event::Rejected { peer, reject }));
    }

    /// Installs and forwards the result of a merge with the charter that `peer` has sent.
    fn adopt_charter(
        &mut self,
        now: Now,
        peer: Option<NodeKey>,
        merged: MergeOutcome,
        effects: &mut Vec<Effect>,
    ) {
        let rejected = |detail: String| {
            Effect::Event(Event::Rejected {
                peer,
                reject: Reject::Charter(detail),
            })
        };
        if let Some(epoch) = merged.diverged {
            self.peers.with_other_charter.extend(peer);
            effects.push(rejected(CharterError::Diverged { epoch }.to_string()));
        }

        let Some(newer) = merged.charter else {
            if let Some(peer) = peer.filter(|_| merged.peer_is_behind) {
                self.send_charter(peer, effects);
            }
            return;
        };

        let epoch = newer.current().epoch;

        // Store the merged charter rather than the received bytes, whose already known epochs were not verified.
        let bytes = newer.encode();
        if bytes.len() > CHARTER_BYTES_MAX {
            // The signatures that only we have can push the merged charter over the limit. It could then be written but
            // not read back.
            return effects.push(rejected(format!(
                "the merged charter with all known signatures is too large ({} bytes)",
                bytes.len()
            )));
        }

        self.install_charter(now, newer, bytes, effects);

        // Send the charter before `TrustChanged` closes the links to nodes that it no longer admits, which may not have
        // it yet.
        let needs_charter = |key: &NodeKey| Some(*key) != peer || merged.peer_is_behind;
        let linked = self.peers.links.keys().copied();
        let others: Vec<NodeKey> = linked.filter(needs_charter).collect();
        for other in others {
            self.offer_charter(now, other, effects);
        }

        effects.push(Effect::TrustChanged);
        effects.push(Effect::Event(Event::CharterInstalled { epoch }));
    }

    /// Makes `charter`, whose encoding is `bytes`, the current charter, and drops the state that it no longer admits.
    fn install_charter(
        &mut self,
        now: Now,
        charter: Charter,
        bytes: Vec<u8>,
        effects: &mut Vec<Effect>,
    ) {
        let is_new_epoch = charter.current().epoch > self.trust.charter().current().epoch;
        self.trust.install(charter, &self.identity.certificate);
        if is_new_epoch {
            self.peers.with_other_charter.clear();
        }

        self.peers
            .unlinked
            .retain(|node, _| self.trust.node(node).is_some());
        self.gossip.retain_admitted(&self.trust);

        let named = &self.trust.charter().current().members;
        self.fetch
            .rates
            .retain(|member| named.iter().any(|named| named.code == *member));

        self.apply_charter_to_statements(effects);
        self.apply_charter_to_logs(now, effects);
        self.writes.stage_charter(bytes);
        self.gossip.schedule.charter_changed();
        self.gossip.links_changed();

        // Only the beacon keeps the peers on spare links from sending their copies.
        if self.link_roles().any(|(_, role)| role.is_spare) {
            self.gossip.schedule.beacon_changed(now.mono);
        }
    }
}
