//! Execution of the core's outputs: control messages, pushes, replies, audit events and log messages.

use std::sync::Arc;
use std::time::{Duration, Instant};

use vatra_api_types::LinkDownCause;
use vatra_core::{CoreInput, Output, Request};
use vatra_projection::incarnations;
use vatra_protocol::charter::AdmitError;
use vatra_protocol::erasure::Statement;
use vatra_protocol::text::truncate;
use vatra_protocol::wire::{Message, REJECT_REASON_BYTES_MAX};
use vatra_protocol::{CheckedEntry, Lane, NodeKey};
use vatra_replica::{Batch, Event, Input, Reject};
use vatra_transport::SendError;

use super::Driver;
use crate::audit::AuditEvent;
use crate::clock::wall;
use crate::threads::egress::frames_of;
use crate::threads::links::{LinkFailure, Sender, encode};
use crate::threads::names::name_of;
use crate::threads::trace;

/// Duration of the ban that forces a peer's link to reconnect.
const RECONNECT_BAN: Duration = Duration::from_millis(500);
/// Duration of the ban for an incompatible peer, such as one from another federation or with an unsupported version.
const INCOMPATIBLE_BAN: Duration = Duration::from_secs(30);
/// Time for which a link stays open so that the peer can receive the rejection reason.
const CLOSE_GRACE: Duration = Duration::from_millis(500);

impl Driver {
    /// Carries out a round's outputs. Replies go first, then pushes in order of urgency, and subscribers are woken
    /// last.
    pub(super) fn handle_outputs(&mut self, mut outputs: Vec<Output>) {
        // The sort is stable and `None` sorts first, so all other outputs keep their order.
        outputs.sort_by_key(|output| match output {
            Output::Push { lane, .. } => Some(*lane),
            _ => None,
        });

        let before = self.published_to;
        for output in outputs {
            self.handle_output(output);
        }

        // Include trailing rows that are not events, such as the parts of a large alert. Subscribers advance over them,
        // and a cursor beyond the announced end would be rejected.
        self.published_to = self.published_to.max(self.core.last_position());
        if self.published_to != before {
            self.shared.durable.send_replace(self.published_to);
        }
    }

    fn handle_output(&mut self, output: Output) {
        match output {
            Output::Stored(batch) => {
                trace::committed(&self.shared.origins, &batch.entries);
                self.audit_statements(&batch);
            }
            Output::Readers(update) => {
                self.published_to = self
                    .shared
                    .publish_update(update, wall())
                    .unwrap_or(self.published_to);

                // A client may open a stream as soon as it has its reply, and must not be told that it has caught up
                // before its own write. Returning `false` leaves the wake-up of subscribers until the end of the round.
                self.shared.durable.send_if_modified(|durable| {
                    *durable = self.published_to;
                    false
                });
            }
            Output::Send { peer, message } => self.send(peer, &message),
            Output::Push {
                peers,
                lane,
                entries,
            } => self.push(&peers, lane, &entries),
            Output::Serve { peer, request } => {
                let number = match &request {
                    Request::Range { want, .. } => want.request,
                    Request::Strays { request, .. } => *request,
                };

                // The peer's request queue is full. `more` tells it to repeat the request later.
                if !self.shared.serve_queue.push(peer, request) {
                    self.shared.metrics.shed.inc();
                    self.send(
                        peer,
                        &Message::Done {
                            request: number,
                            more: true,
                        },
                    );
                }
            }
            Output::Close { peer, reason } => {
                // A revoked node redials until it is told. That is no fault, and is part of retiring a running node.
                if !matches!(reason, Reject::Admit(AdmitError::Revoked(_))) {
                    self.shared.metrics.core.count_rejection(&reason);
                }
                tracing::warn!(peer = %self.display_name(&peer), %reason, "rejected peer; closing link");

                // Otherwise the link would show only the ban below, unless the peer's own rejection arrives.
                if reason.needs_upgrade() {
                    let refusal = LinkFailure {
                        reason: format!("this node rejected it: {reason}"),
                        cause: Some(LinkDownCause::Version),
                    };
                    self.shared.links.record_version_refusal(peer, refusal);
                }

                // A character takes at most four bytes.
                let reason = truncate(&reason.to_string(), REJECT_REASON_BYTES_MAX / 4);
                self.send(peer, &Message::Rejected { reason });

                let close_at = Instant::now() + CLOSE_GRACE;
                self.neighbours
                    .bans
                    .add(peer, close_at, close_at + INCOMPATIBLE_BAN);
            }
            Output::TrustChanged => self.trust_changed(),
            Output::Event(event) => self.report_event(event),
            // The requester may have disconnected. Its operation has taken effect regardless.
            Output::CallCompleted { call, results } => {
                let _ = self.callers.remove(&call).map(|reply| reply.send(results));
            }
            Output::Imported { import, result } => {
                let _ = self
                    .importers
                    .remove(&import)
                    .map(|reply| reply.send(result));
            }
        }
    }

    fn audit_statements(&self, batch: &Batch) {
        for entry in batch
            .entries
            .iter()
            .filter(|entry| batch.removals.is_some() && entry.header().key.is_none())
        {
            let Some(origin) = self.shared.origins.get(&entry.header().log) else {
                continue;
            };

            for statement in entry
                .entry()
                .changes
                .iter()
                .filter_map(|slot| Statement::decode(slot.bytes()?))
            {
                let (action, subjects) = match statement {
                    Statement::Erase { changes, .. } => (
                        "applyErasure",
                        changes
                            .iter()
                            .take(1)
                            .map(|(change, record)| {
                                self.shared
                                    .origins
                                    .masked_record(change, *record)
                                    .to_string()
                            })
                            .collect(),
                    ),
                    Statement::Checkpoint { .. } => ("applyCheckpoint", Vec::new()),
                    Statement::DeleteNow { .. } => ("applyImmediateDeletion", Vec::new()),
                    Statement::Expedite { .. }
                    | Statement::Confirm { .. }
                    | Statement::Newer { .. }
                    | Statement::UnknownHint { .. } => continue,
                };
                self.shared.audit.record(AuditEvent::done(
                    format!("member {}", origin.member),
                    action,
                    subjects,
                ));
            }
        }
    }

    fn send(&mut self, peer: NodeKey, message: &Message) {
        // The transport may have a newer link, on which this message would precede our hello.
        let Some(&link) = self.neighbours.links.get(&peer) else {
            return;
        };

        let frame = encode(&mut self.packer, message);
        match self.mesh.send_on(peer, link, Lane::Control, frame) {
            Ok(()) | Err(SendError::NoLink) => {}
            // Reconnecting would only send the same oversized message again.
            Err(error @ SendError::TooLarge { .. }) => {
                self.shared.metrics.unsent.inc();
                tracing::error!(peer = %self.display_name(&peer), %error, "dropped oversized control message");
            }
            Err(error) => {
                // A lost hello or frontier is never retransmitted on the same link, but a new link sends both again.
                tracing::warn!(peer = %self.display_name(&peer), %error, "failed to queue control message; reconnecting link");
                let now = Instant::now();
                self.neighbours.bans.add(peer, now, now + RECONNECT_BAN);
            }
        }
    }

    /// Pushes new entries to peers. Entries that do not fit in a peer's queue are dropped and delivered by catch-up.
    fn push(&mut self, peers: &[NodeKey], lane: Lane, entries: &[Arc<CheckedEntry>]) {
        let shared = self.shared.clone();
        for frame in frames_of(entries) {
            let frame = Vec::from_iter(
                frame
                    .iter()
                    .map(|entry| (entry.entry(), entry.compressed_changes())),
            );

            let mut last = None;
            for peer in peers {
                let _link = trace::link_span(&shared.trust, peer, lane).entered();
                let mesh = &self.mesh;
                let origins = &*shared.origins;
                let sender = &mut Sender {
                    mesh,
                    packer: &mut self.packer,
                    origins,
                    compress_harder: false,
                };

                match shared
                    .links
                    .send_entries(sender, *peer, lane, None, &frame, &mut last)
                {
                    Ok(()) => drop(shared.metrics.pushed.inc_by(frame.len() as u64)),
                    Err(SendError::NoLink) => {}
                    Err(error) => {
                        shared.metrics.shed.inc();
                        tracing::debug!(peer = %self.display_name(peer), %error, "dropped push; catch-up will deliver it");
                        self.late_inputs
                            .push(CoreInput::Replica(Input::Shed { peer: *peer }));
                    }
                }
            }
        }
    }

    fn report_event(&self, event: Event) {
        match event {
            Event::Joined { peer } => {
                tracing::info!(peer = %self.display_name(&peer), "peer connected")
            }
            Event::RejectedByPeer { peer, reason } => {
                let refusal = LinkFailure::rejected_by_peer(&reason);
                tracing::warn!(peer = %self.display_name(&peer), reason = refusal.reason, "peer rejected this node and is closing the link");
                self.shared.links.record_refusal(peer, refusal);
            }
            // A rejected peer keeps sending until its link closes, and the reason has been reported.
            Event::Rejected {
                peer: Some(peer), ..
            } if self.neighbours.bans.contains(&peer) => {}
            Event::Rejected { peer, reject } => {
                self.shared.metrics.core.count_rejection(&reject);
                let peer = peer.map(|peer| self.display_name(&peer));
                tracing::warn!(peer, %reject, "rejected data from peer");
            }
            Event::InvalidStatement { log, seq, reason } => {
                self.shared.metrics.count_invalid_statement(reason);
                let signer = self
                    .shared
                    .origins
                    .get(&log)
                    .map(|origin| self.display_name(&origin.node));
                tracing::warn!(%log, seq = seq.0, signer, %reason, "rejected statement");
            }
            Event::Forked { log, seq } => {
                self.shared.metrics.forks.inc();
                let origin_name = self
                    .shared
                    .origins
                    .get(&log)
                    .map(|origin| self.display_name(&origin.node));
                tracing::error!(%log, seq, origin_name, "log is forked: its origin or a copy of it signed conflicting entries");
            }
            Event::Corrupt { log, seq } => {
                self.shared.metrics.corrupt.inc();
                tracing::warn!(%log, seq = seq.0, "stored entry is corrupt; fetching it from peers");
            }
            Event::Repaired { log, seq } => {
                self.shared.metrics.repaired.inc();
                tracing::info!(%log, seq = seq.0, "repaired corrupt entry");
            }
            Event::ForkCheckDropped { log } => {
                self.shared.metrics.fork_checks_dropped.inc();
                tracing::debug!(%log, "skipped fork check; too many are pending");
            }
            Event::NewIncarnation {
                incarnation,
                reason,
            } => {
                tracing::warn!(
                    incarnation = incarnations::format_incarnation(incarnation),
                    reason = incarnations::describe_reason(reason),
                    "opened new incarnation; missing entries of the previous one will be fetched from peers"
                );
                if reason == vatra_replica::IncarnationReason::StaleStore {
                    crate::threads::site::on_rollback(&self.shared);
                }
            }
            Event::CharterInstalled { epoch } => {
                tracing::info!(epoch, "applied charter update");
                self.shared.charter_changed.notify_one();

                let charter = self.core.replica().trust().charter();
                let state = format!(
                    "epoch {epoch} with {} revoked keys, state {}",
                    charter.revocations().len(),
                    hex::encode(charter.short_state_hash())
                );
                self.shared.audit.record(AuditEvent::done(
                    "node".into(),
                    "applyCharter",
                    vec![state],
                ));
            }
            Event::ClockSkew { peer, ahead_ms } => {
                tracing::warn!(peer = %self.display_name(&peer), ahead_ms, "peer clock is skewed");
            }
            Event::FileImported { new, duplicates } => {
                tracing::debug!(new, duplicates, "imported bundle entries")
            }
            Event::CaughtUp { log, height } => tracing::debug!(%log, height, "caught up"),
        }
    }

    fn display_name(&self, node: &NodeKey) -> String {
        name_of(self.core.replica().trust(), node)
    }
}
