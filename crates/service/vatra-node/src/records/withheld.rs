//! The notices that ask the desk to update a readdressed copy, because its readers may not have the source's news.
//!
//! The copy does not store what was withheld. Each notice therefore has a hash of the source's content, by which
//! the next version is recognised as a repetition.

use vatra_api_types::{ServiceError, WriteResult};
use vatra_core::WITHHELD;
use vatra_core::local::LocalOp;
use vatra_projection::follow_up::notes_on;
use vatra_protocol::{MemberCode, RecordId, Sha256};
use vatra_runtime::caller::Caller;
use vatra_runtime::clock::wall;
use vatra_schema::alert_elements::{Translation, read_element, write_element};
use vatra_schema::change::{Op, Value};
use vatra_schema::draft::SOURCE_STATES;
use vatra_schema::view::{AttentionLevel, strip_import_notes};

use super::{Notice, Records};

/// Minimum interval between the notices about one alert that is not urgent and lacks a version of its source: one day.
const NOTICE_INTERVAL_MS: u64 = 24 * 3_600_000;
/// The prefix of the classification in which a notice has the hash of the source's content.
const CONTENT_PREFIX: &str = "withheld:";
/// What stands in place of that hash if nothing is withheld any more.
const NOTHING: &str = "nothing";

/// A complete version of an imported item.
pub(super) struct SourceVersion {
    /// The imported alert. A write that reports another ID has reached a copy.
    original: RecordId,
    content: ContentHashes,
}

/// The hashes of a version, without the times and whatever else changes when a source repeats itself.
///
/// The indicators have their own, because their endings reach the copy while other changes stay withheld.
struct ContentHashes {
    indicators: [u8; 32],
    others: [u8; 32],
}

impl SourceVersion {
    /// Returns `None` unless `op` imports a complete version.
    pub(super) fn of(member: MemberCode, op: &LocalOp) -> Option<SourceVersion> {
        let LocalOp::Upsert {
            create,
            parts,
            options,
            ..
        } = op
        else {
            return None;
        };

        let is_complete = options.only.is_none() && !options.is_partial;
        let ops = parts.iter().chain([&**create]).flat_map(|it| &it.ops);
        is_complete.then(|| SourceVersion {
            original: op.record(member),
            content: ContentHashes::of(ops, options.has_message_timeline),
        })
    }
}

impl ContentHashes {
    fn of<'a>(ops: impl Iterator<Item = &'a Op>, is_message: bool) -> ContentHashes {
        let (mut indicators, mut others) = (Sha256::new(), Sha256::new());
        for op in ops {
            let (field, key, value) = match op {
                Op::Set { field, value } => (field.as_str(), "", value),
                Op::Add { set, key, value } => (set.as_str(), key.as_str(), value),
                Op::Remove { .. } | Op::Unknown { .. } => continue,
            };

            let text = match (field, value) {
                ("effective" | "onset" | "expires" | SOURCE_STATES, _) => continue,
                ("timeline", _) if is_message => continue,
                ("body", Value::Text(body)) => strip_import_notes(body),
                ("translations", Value::Text(json)) => unbound(json).unwrap_or_default().into(),
                (_, Value::Text(text)) => text.into(),
                (_, other) => format!("{other:?}").into(),
            };
            let hash = match field {
                "indicators" | "parts" => &mut indicators,
                _ => &mut others,
            };
            for part in [field, key, &text] {
                hash.update(part);
                hash.update([0]);
            }
        }

        ContentHashes {
            indicators: indicators.finalize(),
            others: others.finalize(),
        }
    }

    /// Returns the hash that a notice has if the copy has not taken the fields `kept`.
    fn of_withheld(&self, kept: &[String]) -> String {
        let mut hash = Sha256::new_with_prefix(self.others);
        if kept.iter().any(|field| field == "indicators") {
            hash.update(self.indicators);
        }
        hex::encode(&hash.finalize()[..8])
    }
}

/// Returns a translation without the fingerprint of its original, which covers the import notes.
fn unbound(json: &str) -> Option<String> {
    let (translation, _) = read_element::<Translation>(json)?;
    Some(write_element(&Translation {
        source: None,
        ..translation
    }))
}

impl Records {
    /// Tells the desk if the write of `version`, which had this `result`, changes what is withheld from a copy.
    pub(super) async fn report_withheld(
        &self,
        caller: &Caller,
        version: Option<SourceVersion>,
        result: &mut Result<WriteResult, ServiceError>,
    ) {
        let Ok(written) = result else {
            return;
        };

        let reported = match self.withheld_notice(version, written).await {
            Ok(Some(notice)) => self.notify_desk(caller, notice).await,
            other => other.map(drop),
        };
        if let Err(error) = reported {
            *result = Err(error);
        }
    }

    async fn withheld_notice(
        &self,
        version: Option<SourceVersion>,
        written: &WriteResult,
    ) -> Result<Option<Notice>, ServiceError> {
        let id = written.id;
        let is_withheld = written.kept.iter().any(|it| it == WITHHELD);
        let version = version.filter(|it| written.changed && it.original != id);
        if !is_withheld && version.is_none() {
            return Ok(None);
        }
        let Some(summary) = self.catalog.unchecked_summary(id) else {
            return Ok(None);
        };

        let is_urgent = summary.attention == AttentionLevel::Urgent;
        let mut tags = Vec::new();
        if let Some(version) =
            version.filter(|_| (is_urgent || is_withheld) && !summary.status.is_terminal())
        {
            let content = if is_withheld {
                version.content.of_withheld(&written.kept)
            } else {
                NOTHING.to_owned()
            };
            if content == self.last_reported_content(id).await? {
                return Ok(None);
            }
            tags.push(format!("{CONTENT_PREFIX}{content}"));
        } else if !is_withheld {
            return Ok(None);
        }

        let text = if is_withheld {
            let fields = written.kept.iter().map(String::as_str);
            let fields = Vec::from_iter(fields.filter(|it| *it != WITHHELD));
            format!(
                "The source of alert {id} has changed its {}. The alert was readdressed, and that version may not be \
                 meant for its readers, so it was not updated. Read the source, and update the alert by hand.",
                fields.join(", ")
            )
        } else {
            format!(
                "The source of alert {id} has changed again, and nothing is withheld from the alert any more. If you \
                 have copied an earlier change by hand, read the source, and correct the alert."
            )
        };

        // A feed can change at every poll, so only an urgent alert gets a notice for each change.
        let occasion = if is_urgent {
            written.position.0
        } else {
            wall().0 / NOTICE_INTERVAL_MS
        };
        Ok(Some(Notice {
            cause: format!("withheld {id} {is_urgent} {occasion}"),
            alert: Some(id),
            tlp: summary.tlp,
            is_urgent,
            text,
            tags,
        }))
    }

    /// Returns the hash in the latest of this member's notices about `copy`, or [`NOTHING`].
    async fn last_reported_content(&self, copy: RecordId) -> Result<String, ServiceError> {
        let member = self.context.member;
        let reader = self.catalog.fully_cleared_reader();
        let latest = reader.read_unaudited(move |records| {
            let (_, snapshot) = records.unchecked_store()?;
            let mut latest = None;
            for note in notes_on(&snapshot, copy)? {
                let Some(note) = records.alert(note)?.filter(|it| it.owner == member) else {
                    continue;
                };

                let mut tags = note.classification.iter();
                let content = tags.find_map(|tag| tag.strip_prefix(CONTENT_PREFIX));
                latest = latest.max(content.map(|it| (note.issued_at, it.to_owned())));
            }
            Ok(latest)
        });

        let content = latest.await?.map(|(_, content)| content);
        Ok(content.unwrap_or_else(|| NOTHING.to_owned()))
    }
}
