//! What the next node needs, besides the portable cursor, to continue a consumer's delivery (ADR 0124).
//!
//! It is one member of the JSON report, because the site format is fixed. Version 0.1.0 drops that member whenever it
//! saves progress, but copies it into a new generation, even for a replay. The member therefore names its generation.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use vatra_protocol::WallMs;
use vatra_site::Subscription;
use vatra_stream::{Frontier, ResumePoint, Start};

use crate::sink_trust::decode_progress;

const MEMBER: &str = "handover";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Handover {
    generation: u64,
    /// See [`Frontier::expired_to`]. It belongs to the portable cursor, so it falls after a node with a faster clock.
    pub(super) expired_to: Option<WallMs>,
    /// The same for [`Report::settled`](vatra_sinks::Report::settled).
    pub(super) settled_expired_to: Option<WallMs>,
    /// See [`AcceptedMessages::encode`](vatra_sinks::AcceptedMessages::encode).
    pub(super) accepted: String,
}

impl Handover {
    /// Returns the state of a consumer that has received nothing, and needs no expiry up to `at`.
    pub(super) fn starting_at(at: WallMs) -> Handover {
        Handover {
            expired_to: Some(at),
            settled_expired_to: Some(at),
            ..Handover::default()
        }
    }

    /// Returns the saved state. Without a valid one, a successor only repeats more.
    pub(super) fn of(consumer: &Subscription) -> Handover {
        let report: Value = decode_progress(&consumer.report).unwrap_or_default();
        match Handover::deserialize(&report[MEMBER]) {
            Ok(saved) if saved.generation == consumer.version.generation => saved,
            _ => Handover::default(),
        }
    }

    /// Returns `report` with this state, for a consumer in `generation`.
    pub(super) fn add_to(&self, report: &str, generation: u64) -> String {
        let members = decode_progress::<Map<String, Value>>(report);
        let Some(mut members) = members.filter(|_| *self != Handover::default()) else {
            return report.to_owned();
        };

        let stamped = Handover {
            generation,
            ..self.clone()
        };
        members.insert(MEMBER.to_owned(), json!(stamped));
        Value::Object(members).to_string()
    }

    pub(super) fn save_in(&self, consumer: &mut Subscription) {
        consumer.report = self.add_to(&consumer.report, consumer.version.generation);
    }
}

/// Returns the start of a stream that follows the `portable` cursor, and the expiries up to `expired_to`.
pub(super) fn start_beyond(portable: &str, expired_to: Option<WallMs>) -> Start {
    match portable.parse() {
        Ok(ResumePoint::Portable(parts)) => Start::Beyond(Frontier { parts, expired_to }),
        Ok(cursor) => Start::After(cursor),
        Err(error) => Start::InvalidCursor(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_that_an_older_version_has_copied_into_a_replay_is_ignored() {
        let mut sink = Subscription::default();
        let handover = Handover::starting_at(WallMs(5));
        handover.save_in(&mut sink);
        assert_eq!(Handover::of(&sink), handover);

        sink.version.generation += 1;
        assert_eq!(Handover::of(&sink), Handover::default());
    }
}
