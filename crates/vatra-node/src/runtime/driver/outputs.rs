//! What a round of the core comes to: messages, pushes, answers, log lines.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::oneshot;
use vatra_api::Act;
use vatra_model::draft::ResponseDraft;
use vatra_model::erasure::Statement;
use vatra_model::schema::enums::Tlp;
use vatra_model::wire::{Message, REFUSAL_BYTES_MAX};
use vatra_model::{CheckedEntry, Class, Entry, NodeKey};
use vatra_projection::incarnations;
use vatra_replica::{Batch, Event, Input};
use vatra_stream::{EventType, StoredEvent};
use vatra_transport::{Lane, SendError};

use super::{Driver, Item, ROUND_CHANGES_MAX, Urgency, Weight};
use crate::core::local::{LocalOp, Terms};
use crate::core::{CoreInput, Output, Request};
use crate::runtime::clock::wall;
use crate::runtime::egress::frames_of;
use crate::runtime::links::{Ended, Sender, encode};

/// How long a peer is kept away whose link is renewed.
const RENEW: Duration = Duration::from_millis(500);
/// How long a peer that does not fit (other federation, other version) is kept away.
const BAN: Duration = Duration::from_secs(30);
/// How long its link lasts after it was told why.
const PARTING: Duration = Duration::from_millis(500);

/// Alerts of exercises in one commit whose arrival is confirmed, and how many of these confirmations one round writes.
const RECEIPTS_MAX: usize = 128;
const RECEIPTS_PER_ROUND: usize = 8;

impl Driver {
    /// Does and tells what a round came to. Who waits for an answer comes before those whom a push reaches, urgent pushes come
    /// before others, and subscribers are woken last.
    pub(super) fn carry_out_all(&mut self, mut outputs: Vec<Output>) {
        outputs.sort_by_key(|output| match output {
            Output::Push { class, .. } => Some(*class),
            _ => None,
        });
        let before = self.shown;
        outputs.into_iter().for_each(|output| self.carry_out(output));
        if self.shown != before {
            self.shared.durable.send_replace(self.shown);
        }
    }

    fn carry_out(&mut self, output: Output) {
        match output {
            Output::Stored(batch) => self.audit_statements(&batch),
            Output::Readers(news) => {
                self.confirm_injects(&news.events);
                self.shown = self.shared.show(news, wall()).unwrap_or(self.shown);
            }
            Output::Send { peer, message } => self.send(peer, &message),
            Output::Push { peers, class, entries } => self.push(&peers, class, &entries),
            Output::Serve { peer, request } => {
                let number = match &request {
                    Request::Range(want) => want.request,
                    Request::Strays { request, .. } => *request,
                };
                // One too many is told to come again.
                if !self.shared.serve_queue.push(peer, request) {
                    self.shared.metrics.shed.inc();
                    self.send(peer, &Message::Done { request: number, more: true });
                }
            }
            Output::Close { peer, reason } => {
                self.shared.metrics.rejected(&reason);
                tracing::warn!(peer = %peer.short(), %reason, "the link is closed");
                let told = reason.to_string().chars().take(REFUSAL_BYTES_MAX / 4).collect();
                self.send(peer, &Message::Refused { reason: told });
                let parted = Instant::now() + PARTING;
                self.neighbours.bans.add(peer, parted, parted + BAN);
            }
            Output::TrustChanged => self.trust_changed(),
            Output::Event(event) => self.note(event),
            // Callers and importers that went away need no answer; what they asked for is done all the same.
            Output::Answered { call, results } => {
                let _ = self.callers.remove(&call).map(|reply| reply.send(results));
            }
            Output::Imported { import, result } => {
                let _ = self.importers.remove(&import).map(|reply| reply.send(result));
            }
        }
    }

    fn audit_statements(&self, batch: &Batch) {
        for entry in batch.entries.iter().filter(|_| batch.forgotten.is_some()) {
            let Some(origin) = self.shared.views.origins.get(&entry.header().log) else { continue };
            for statement in entry.entry().changes.iter().filter_map(|slot| Statement::decode(slot.bytes()?)) {
                let (act, subjects) = match statement {
                    Statement::Erase { changes, .. } => (
                        "applyErasure",
                        changes
                            .iter()
                            .take(1)
                            .map(|(change, record)| {
                                self.shared.views.origins.masked_record(change, *record).to_string()
                            })
                            .collect(),
                    ),
                    Statement::Checkpoint(_) => ("applyCheckpoint", Vec::new()),
                };
                self.shared.audit.note(Act::done(format!("member {}", origin.member), act, subjects));
            }
        }
    }

    /// Tells the members of an exercise when its alerts came here, for its report.
    fn confirm_injects(&self, events: &[StoredEvent]) {
        let is_inject = |event: &&StoredEvent| {
            event.event_type == EventType::AlertCreated
                && event.summary.is_some_and(|summary| {
                    summary.is_exercise && !summary.is_expired && summary.owner != self.core.member()
                })
        };
        for event in events.iter().filter(is_inject).take(RECEIPTS_MAX) {
            let draft = Box::new(ResponseDraft { received_at: Some(event.received_at), ..ResponseDraft::default() });
            let call = Item::Call {
                ops: vec![LocalOp::Respond { record: event.record, draft }],
                terms: Terms::cleared_for(Tlp::Red),
                reply: oneshot::channel().0,
            };
            // A node that has too much to do leaves a blank in the report.
            let _ = self.shared.mailbox.try_post(
                Urgency::Bulk,
                Weight { changes: ROUND_CHANGES_MAX / RECEIPTS_PER_ROUND, ..Weight::SMALL },
                call,
            );
        }
    }

    fn send(&mut self, peer: NodeKey, message: &Message) {
        let frame = encode(&mut self.packer, message);
        match self.mesh.send(peer, Lane::Control, frame) {
            Ok(()) | Err(SendError::NoLink) => {}
            // A new link would only say it again.
            Err(error @ SendError::TooLarge { .. }) => {
                self.shared.metrics.unsent.inc();
                tracing::error!(peer = %peer.short(), %error, "a control message was left out");
            }
            Err(error) => {
                // Nothing repairs a lost hello or frontier on a live link, but a new link says all of it again.
                tracing::warn!(peer = %peer.short(), %error, "a control message found no room, so the link is renewed");
                let now = Instant::now();
                self.neighbours.bans.add(peer, now, now + RENEW);
            }
        }
    }

    /// Sends new entries to peers. What finds no room there is left to catch-up.
    fn push(&mut self, peers: &[NodeKey], class: Class, entries: &[Arc<CheckedEntry>]) {
        let shared = self.shared.clone();
        for frame in frames_of(entries) {
            let frame: Vec<&Entry> = frame.iter().map(|entry| entry.entry()).collect();
            let mut last = None;
            for peer in peers {
                let (mesh, origins) = (&self.mesh, &*shared.views.origins);
                let sender = &mut Sender { mesh, packer: &mut self.packer, origins, is_tight: false };
                match shared.links.send_entries(sender, (*peer, Lane::from(class)), None, &frame, &mut last) {
                    Ok(()) => drop(shared.metrics.pushed.inc_by(frame.len() as u64)),
                    Err(SendError::NoLink) => {}
                    Err(error) => {
                        shared.metrics.shed.inc();
                        tracing::debug!(peer = %peer.short(), %error, "a push was shed; catch-up will repair it");
                        self.late_inputs.push(CoreInput::Replica(Input::Shed { peer: *peer }));
                    }
                }
            }
        }
    }

    fn note(&self, event: Event) {
        match event {
            Event::Joined { peer } => tracing::info!(peer = %self.name(&peer), "a peer is linked"),
            Event::RefusedBy { peer, reason } => {
                let reason = format!("it refuses this node: {reason}");
                tracing::warn!(peer = %self.name(&peer), reason, "a peer ends the link");
                self.shared.links.note_refused_by(peer, Ended { at: wall(), reason });
            }
            Event::Rejected { peer, reject } => {
                self.shared.metrics.rejected(&reject);
                let peer = peer.map(|peer| self.name(&peer));
                tracing::warn!(peer, %reject, "refused");
            }
            Event::Forked { log, seq } => {
                self.shared.metrics.forks.inc();
                let whose = self.shared.views.origins.get(&log).map(|origin| self.name(&origin.node));
                tracing::error!(%log, seq, whose, "a log is forked: its origin, or a copy of it, contradicted itself");
            }
            Event::Damaged { log, seq } => {
                self.shared.metrics.damaged.inc();
                tracing::warn!(%log, seq = seq.0, "an entry is damaged in the store; it is fetched again from peers");
            }
            Event::Mended { log, seq } => {
                self.shared.metrics.mended.inc();
                tracing::info!(%log, seq = seq.0, "a damaged entry was fetched again and put back");
            }
            Event::DoubtDropped { log } => {
                self.shared.metrics.doubts_dropped.inc();
                tracing::debug!(%log, "an entry in doubt was not looked into: enough others wait");
            }
            Event::NewIncarnation { incarnation, why } => tracing::warn!(
                incarnation = incarnations::shown(incarnation),
                why = incarnations::reason_of(why),
                "a new incarnation is opened, and what may be missing of the last is fetched back"
            ),
            Event::CharterInstalled { epoch } => {
                tracing::info!(epoch, "the charter in force says something new");
                self.shared.charter_news.notify_one();
                let charter = self.core.replica().trust().charter();
                let state = format!(
                    "epoch {epoch} with {} revoked keys, state {}",
                    charter.revocations().len(),
                    hex::encode(charter.short_state())
                );
                self.shared.audit.note(Act::done("node".into(), "applyCharter", vec![state]));
            }
            Event::ClockSkew { peer, ahead_ms } => {
                tracing::warn!(peer = %self.name(&peer), ahead_ms, "a peer's clock differs from ours");
            }
            Event::FileTaken { new, held } => tracing::debug!(new, held, "entries of a file were taken in"),
            Event::CaughtUp { log, height } => tracing::debug!(%log, height, "caught up"),
        }
    }

    fn name(&self, node: &NodeKey) -> String {
        match self.core.replica().trust().node(node) {
            Some(certificate) => format!("{}/{}", certificate.member, certificate.node),
            None => node.short(),
        }
    }
}
