//! Fixed-size record summaries, which let lists and filters select records without loading their views.

use std::hash::{DefaultHasher, Hash, Hasher};

use vatra_protocol::class::Class;
use vatra_protocol::ids::{MemberCode, RecordId};
use vatra_protocol::limits::SUMMARY_BYTES;
use vatra_protocol::{Audience, Sha256};

use super::AttentionLevel;
use crate::alert_elements::write_element;
use crate::brief::orders_field;
use crate::change::{RecordKind, Withdrawal, WithdrawnAlert};
use crate::enums::{AlertKind, AlertStatus, ContactStatus, Sector, Severity, Tlp};
use crate::view::{AlertView, ContactView, Contents, PartView, Recency, View};

/// The fields of a view that are stored in an index row.
///
/// The encoding is, in order: `attention << 5 | record kind << 3 | tlp`, `alert kind << 4 | has recency << 3 | severity`,
/// `has responses << 7 | status << 4 | flags`, `exercise << 7 | contents << 3 | class + 1` (0 if there is no class), `sectors u32 LE`,
/// `owner [8]`, `item [8]`, `text_hash u24 LE`, `ack_hash u24 LE` and `content_hash u16 LE`. The highest bit of the first byte is zero,
/// because storage uses it to mark a masked summary.
///
/// With a recency, the owner's field is `has undated << 63 | day << 48 | owner` (u64 LE), with 6 bits per character. A summary
/// without one has [`Recency::UNBOUNDED`], so that its alert is never skipped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Summary {
    /// Type of the record.
    pub record_kind: RecordKind,
    /// TLP label of the record.
    pub tlp: Tlp,
    /// Type of alert, or `None` for other records.
    pub alert_kind: Option<AlertKind>,
    /// Severity of an alert, or `Unknown` for other records.
    pub severity: Severity,
    /// Status of an alert. A contact is `Active`, or `Cancelled` once it has left.
    pub status: AlertStatus,
    /// Whether the alert was ended concurrently with another change.
    pub cancel_disputed: bool,
    /// Whether the view lists conflicts.
    pub has_conflicts: bool,
    /// Whether the record has an audience.
    pub is_sealed: bool,
    /// Whether the record belongs to an exercise.
    pub is_exercise: bool,
    /// Class of an alert, or `None` for other records.
    pub class: Option<Class>,
    /// The optional content that an alert has.
    pub contents: Contents,
    /// Bit set of the affected sectors.
    pub sectors: u32,
    /// Member that created the record.
    pub owner: MemberCode,
    /// Tag shared by the alerts of one owner about the same item, or `None` if the record has no such identity.
    /// A part has [`ItemTag::of_parts`] instead.
    pub item: Option<ItemTag>,
    /// Whether the record is active but past its expiry time. The node sets this, because views do not depend on a
    /// clock.
    pub is_expired: bool,
    /// Hash of the searchable text, the places and the owner's status, which only the full view contains. Used to detect changes.
    pub text_hash: u32,
    /// Hash of the set of members whose acknowledgement of the alert is up to date.
    pub ack_hash: u32,
    /// Hash that changes with the material content of an alert, its restrictions and its disputed instructions.
    pub content_hash: u16,
    /// The attention that an alert demands.
    pub attention: AttentionLevel,
}

/// Short hash that groups the alerts of one member about the same item.
///
/// It is derived from the CVE id for a vulnerability alert, and otherwise from the external id. Any member can choose
/// those, so the hash also covers the owner and the writers. Otherwise, one member could hide another's alert behind
/// one that it controls.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ItemTag(pub [u8; 8]);

impl ItemTag {
    /// Returns the tag that the parts of `alert` share.
    #[must_use]
    pub fn of_parts(alert: RecordId) -> ItemTag {
        let mut tag = [0; 8];
        tag.copy_from_slice(&alert.0[..8]);
        ItemTag(tag)
    }

    fn of(alert: &AlertView) -> Option<ItemTag> {
        // Use the CVE id only for vulnerability alerts. Two incidents that exploit the same vulnerability are distinct.
        let cve = match alert.vulnerabilities.as_slice() {
            [only] if alert.kind == AlertKind::Vulnerability => Some(only.to_ascii_uppercase()),
            _ => None,
        };
        let name = cve.as_deref().or(alert.external_id.as_deref())?;
        let members: Vec<u8> = [&alert.owner]
            .into_iter()
            .chain(&alert.writers)
            .flat_map(MemberCode::padded)
            .collect();
        let hash = Sha256::new()
            .chain_update(Sha256::digest(members))
            .chain_update(name)
            .finalize();
        let mut tag = [0; 8];
        tag.copy_from_slice(&hash[..8]);
        Some(ItemTag(tag))
    }
}

const FLAG_DISPUTED: u8 = 1;
const FLAG_CONFLICTS: u8 = 2;
const FLAG_EXPIRED: u8 = 4;
const FLAG_SEALED: u8 = 8;
const FLAG_RESPONSES: u8 = 128;
const FLAG_EXERCISE: u8 = 128;
const FLAG_RECENCY: u8 = 8;
const CLASS_MASK: u8 = 7;
const SEVERITY_MASK: u8 = 7;
/// Bits for the first four fields of [`Contents`], in their order. A bit is set if the alert lacks that content, so that a row without
/// the bits is never skipped.
const CONTENT_FLAGS: [u8; 4] = [8, 16, 32, 64];
/// Alert kind code for records that are not alerts. No `AlertKind` has this number.
const NO_ALERT_KIND: u8 = 15;
/// The character before the lowest one in a member code, which leaves 0 for the end of the code.
const OWNER_BASE: u8 = b'0' - 1;

impl Summary {
    /// Summarises a view.
    #[must_use]
    pub fn of(view: &View) -> Summary {
        match view {
            View::Alert(alert) => Summary::of_alert(alert),
            View::Contact(contact) => Summary::of_contact(contact),
            View::Part(part) => Summary::of_part(part),
        }
    }

    /// Summarises the erased record that `withdrawal` describes. Its author is `owner`.
    #[must_use]
    pub fn of_withdrawal(withdrawal: &Withdrawal, owner: MemberCode) -> Summary {
        let audience = withdrawal.audience.as_ref();
        let record = Summary {
            record_kind: withdrawal.record_kind(),
            tlp: withdrawal.label,
            alert_kind: None,
            severity: Severity::Unknown,
            status: AlertStatus::Active,
            cancel_disputed: false,
            has_conflicts: false,
            class: None,
            contents: Contents::default(),
            sectors: 0,
            owner,
            item: None,
            is_expired: false,
            text_hash: 0,
            ack_hash: 0,
            content_hash: 0,
            attention: AttentionLevel::None,
            is_sealed: audience.is_some(),
            is_exercise: audience.and_then(Audience::exercise).is_some(),
        };
        let Some(alert) = &withdrawal.alert else {
            return record;
        };

        let attention = if alert.is_urgent {
            AttentionLevel::Urgent
        } else if alert.class == Class::Bulk {
            AttentionLevel::None
        } else {
            AttentionLevel::Normal
        };
        Summary {
            alert_kind: Some(alert.kind),
            severity: alert.severity,
            status: alert.status,
            class: Some(alert.class),
            sectors: sector_bits(&alert.sectors),
            attention,
            ..record
        }
    }

    /// Returns the fields that the withdrawal of an alert carries, or `None` for other records.
    #[must_use]
    pub fn withdrawn_alert(&self) -> Option<WithdrawnAlert> {
        let mut sectors = Sector::ALL.to_vec();
        sectors.retain(|sector| self.sectors & sector.bit() != 0);

        Some(WithdrawnAlert {
            kind: self.alert_kind?,
            severity: self.severity,
            class: self.class?,
            status: self.status,
            sectors,
            is_urgent: self.attention == AttentionLevel::Urgent,
        })
    }

    /// Returns whether the record is an item of a feed that needs no acknowledgement.
    #[must_use]
    pub fn is_feed_item(&self) -> bool {
        self.class == Some(Class::Bulk) && self.attention == AttentionLevel::None
    }

    /// Returns whether the record is a note, which lists, streams and feeds omit.
    #[must_use]
    pub fn is_note(&self) -> bool {
        self.alert_kind == Some(AlertKind::Note)
    }

    /// Returns whether the record is a probe of `vatra verify`. No other record of an exercise is a note.
    #[must_use]
    pub fn is_probe(&self) -> bool {
        self.is_exercise && self.is_note()
    }

    /// Returns whether the record is a real alert that the whole federation can read. No edit changes the result.
    #[must_use]
    pub fn is_open_alert(&self) -> bool {
        // Our nodes seal every note and exercise, but a hostile one need not.
        let is_internal = self.is_sealed || self.is_exercise || self.is_note();
        self.record_kind == RecordKind::Alert && !is_internal
    }

    fn of_alert(alert: &AlertView) -> Summary {
        Summary {
            record_kind: RecordKind::Alert,
            tlp: alert.tlp,
            alert_kind: Some(alert.kind),
            severity: alert.severity,
            status: alert.status,
            cancel_disputed: alert.cancel_disputed,
            has_conflicts: !alert.conflicts.is_empty(),
            class: Some(alert.class),
            contents: alert.contents(),
            sectors: sector_bits(&alert.sectors),
            owner: alert.owner,
            item: ItemTag::of(alert).filter(|_| alert.exercise.is_none()),
            is_exercise: alert.exercise.is_some(),
            is_expired: false,
            text_hash: hash_of((
                (&alert.external_id, &alert.title, &alert.body),
                (
                    &alert.countries,
                    Vec::from_iter(alert.areas.iter().map(|area| area.countries())),
                ),
                (
                    &alert.instruction,
                    &alert.vulnerabilities,
                    alert.owner_status,
                ),
            )),
            ack_hash: hash_of(acknowledging_members(alert)),
            content_hash: content_hash(alert),
            attention: alert.attention_level(),
            is_sealed: alert.audience.is_some(),
        }
    }

    fn of_contact(contact: &ContactView) -> Summary {
        Summary {
            record_kind: RecordKind::Contact,
            tlp: contact.tlp,
            alert_kind: None,
            severity: Severity::Unknown,
            status: match contact.status {
                ContactStatus::Active => AlertStatus::Active,
                ContactStatus::Left => AlertStatus::Cancelled,
            },
            cancel_disputed: false,
            has_conflicts: !contact.conflicts.is_empty(),
            class: None,
            contents: Contents::default(),
            sectors: 0,
            owner: contact.owner,
            item: None,
            is_expired: false,
            text_hash: hash_of((
                &contact.external_id,
                &contact.name,
                &contact.agency,
                (&contact.team, contact.role, &contact.note),
                contact.owner_status,
            )),
            ack_hash: 0,
            content_hash: 0,
            attention: AttentionLevel::None,
            is_sealed: contact.audience.is_some(),
            is_exercise: contact
                .audience
                .as_ref()
                .and_then(Audience::exercise)
                .is_some(),
        }
    }

    /// Summarises a part. A part is visible only through its alert, whose label applies, so its own label is TLP:RED.
    fn of_part(part: &PartView) -> Summary {
        Summary {
            record_kind: RecordKind::Part,
            tlp: Tlp::Red,
            alert_kind: None,
            severity: Severity::Unknown,
            status: AlertStatus::Active,
            cancel_disputed: false,
            has_conflicts: !part.conflicts.is_empty(),
            class: None,
            contents: Contents {
                recency: Recency::of_part(part),
                ..Contents::default()
            },
            sectors: 0,
            owner: part.owner,
            item: Some(ItemTag::of_parts(part.alert)),
            is_expired: false,
            text_hash: 0,
            ack_hash: 0,
            content_hash: 0,
            attention: AttentionLevel::None,
            is_sealed: part.audience.is_some(),
            is_exercise: part
                .audience
                .as_ref()
                .and_then(Audience::exercise)
                .is_some(),
        }
    }

    /// Encodes the summary for storage in an index.
    #[must_use]
    pub fn to_bytes(&self) -> [u8; SUMMARY_BYTES] {
        let mut bytes = [0; SUMMARY_BYTES];
        bytes[0] = ((self.attention as u8) << 5) | ((self.record_kind as u8) << 3) | self.tlp as u8;
        bytes[1] =
            (self.alert_kind.map_or(NO_ALERT_KIND, |kind| kind as u8) << 4) | self.severity as u8;

        let disputed = if self.cancel_disputed {
            FLAG_DISPUTED
        } else {
            0
        };

        let conflicts = if self.has_conflicts {
            FLAG_CONFLICTS
        } else {
            0
        };

        let expired = if self.is_expired { FLAG_EXPIRED } else { 0 };
        let sealed = if self.is_sealed { FLAG_SEALED } else { 0 };
        bytes[2] = ((self.status as u8) << 4) | sealed | disputed | conflicts | expired;
        bytes[3] = self.class.map_or(0, |class| class as u8 + 1)
            | if self.is_exercise { FLAG_EXERCISE } else { 0 };

        let Contents {
            has_indicators,
            has_vulnerabilities,
            has_instruction,
            has_annotations,
            has_responses,
            recency,
        } = self.contents;
        bytes[2] |= if has_responses { FLAG_RESPONSES } else { 0 };

        let contents = [
            has_indicators,
            has_vulnerabilities,
            has_instruction,
            has_annotations,
        ]
        .into_iter();
        bytes[3] |= contents
            .zip(CONTENT_FLAGS)
            .map(|(is_set, flag)| u8::from(!is_set) * flag)
            .sum::<u8>();
        bytes[4..8].copy_from_slice(&self.sectors.to_le_bytes());

        if recency == Recency::UNBOUNDED {
            bytes[8..16].copy_from_slice(&self.owner.padded());
        } else {
            bytes[1] |= FLAG_RECENCY;
            bytes[8..16].copy_from_slice(&pack_owner(self.owner, recency));
        }

        bytes[16..24].copy_from_slice(&self.item.map_or([0; 8], |item| item.0));
        bytes[24..27].copy_from_slice(&self.text_hash.to_le_bytes()[..3]);
        bytes[27..30].copy_from_slice(&self.ack_hash.to_le_bytes()[..3]);
        bytes[30..].copy_from_slice(&self.content_hash.to_le_bytes());
        bytes
    }

    /// Decodes a stored summary. Returns `None` if the bytes are invalid.
    #[must_use]
    pub fn from_bytes(bytes: &[u8; SUMMARY_BYTES]) -> Option<Summary> {
        let at = |index: u8| usize::from(index);
        let (head, rest) = bytes.split_first_chunk::<16>()?;
        let (item, hashes) = rest.split_first_chunk::<8>()?;
        let [t0, t1, t2, a0, a1, a2, c0, c1] = *hashes.first_chunk()?;
        let [
            kind_tlp,
            alert_severity,
            status_flags,
            class,
            s0,
            s1,
            s2,
            s3,
            owner @ ..,
        ] = *head;
        let alert_kind = match alert_severity >> 4 {
            NO_ALERT_KIND => None,
            number => Some(*AlertKind::ALL.get(at(number))?),
        };

        let (owner, recency) = if alert_severity & FLAG_RECENCY == 0 {
            (owner, Recency::UNBOUNDED)
        } else {
            unpack_owner(owner)
        };

        let owner_len = owner.iter().position(|b| *b == 0).unwrap_or(owner.len());
        let [
            has_indicators,
            has_vulnerabilities,
            has_instruction,
            has_annotations,
        ] = CONTENT_FLAGS.map(|flag| class & flag == 0);
        let has_responses = status_flags & FLAG_RESPONSES != 0;
        Some(Summary {
            contents: Contents {
                has_indicators,
                has_vulnerabilities,
                has_instruction,
                has_annotations,
                has_responses,
                recency,
            },
            record_kind: RecordKind::from_u8((kind_tlp >> 3) & 3)?,
            attention: *[
                AttentionLevel::None,
                AttentionLevel::Normal,
                AttentionLevel::Urgent,
            ]
            .get(at(kind_tlp >> 5))?,
            tlp: *Tlp::ALL.get(at(kind_tlp & 7))?,
            alert_kind,
            severity: *Severity::ALL.get(at(alert_severity & SEVERITY_MASK))?,
            status: *AlertStatus::ALL.get(at((status_flags & !FLAG_RESPONSES) >> 4))?,
            cancel_disputed: status_flags & FLAG_DISPUTED != 0,
            has_conflicts: status_flags & FLAG_CONFLICTS != 0,
            is_exercise: class & FLAG_EXERCISE != 0,
            class: (class & CLASS_MASK).checked_sub(1).and_then(Class::from_u8),
            sectors: u32::from_le_bytes([s0, s1, s2, s3]),
            owner: std::str::from_utf8(&owner[..owner_len])
                .ok()?
                .parse()
                .ok()?,
            item: Some(*item).filter(|tag| *tag != [0; 8]).map(ItemTag),
            is_expired: status_flags & FLAG_EXPIRED != 0,
            text_hash: u32::from_le_bytes([t0, t1, t2, 0]),
            ack_hash: u32::from_le_bytes([a0, a1, a2, 0]),
            content_hash: u16::from_le_bytes([c0, c1]),
            is_sealed: status_flags & FLAG_SEALED != 0,
        })
    }
}

fn content_hash(alert: &AlertView) -> u16 {
    let mut hash = hash_of((alert.revision, alert.content_tag()));

    // Stored summaries of version 0.3.0 are compared with new ones, so other alerts keep their hash.
    let orders = alert.conflicts.get(orders_field(alert));
    if orders.is_some() || !alert.handling.is_empty() {
        hash = hash_of((hash, &alert.handling, write_element(&orders)));
    }

    // An earlier onset raises the revision, but a concurrent edit may have raised it to the same number. Imported alerts are
    // left out, because some weather services move the onset with every update.
    if alert.revision > 0
        && alert.external_id.is_none()
        && let Some(onset) = alert.onset
    {
        hash = hash_of((hash, onset.0));
    }

    (hash & 0xffff) as u16
}

fn sector_bits(sectors: &[Sector]) -> u32 {
    sectors.iter().fold(0, |bits, sector| bits | sector.bit())
}

fn pack_owner(owner: MemberCode, recency: Recency) -> [u8; 8] {
    let mut characters = 0;
    for character in owner.as_str().bytes().rev() {
        characters = (characters << 6) | u64::from(character - OWNER_BASE);
    }

    let dates = (u64::from(recency.has_undated) << 15) | u64::from(recency.day);
    ((dates << 48) | characters).to_le_bytes()
}

/// Returns the padded code of the owner, and the recency.
fn unpack_owner(packed: [u8; 8]) -> ([u8; 8], Recency) {
    let bits = u64::from_le_bytes(packed);
    let code = std::array::from_fn(|index| match (bits >> (6 * index)) as u8 & 63 {
        0 => 0,
        character => OWNER_BASE + character,
    });

    let recency = Recency {
        day: (bits >> 48) as u16 & Recency::UNBOUNDED.day,
        has_undated: bits >> 63 != 0,
    };
    (code, recency)
}

fn acknowledging_members(alert: &AlertView) -> Vec<MemberCode> {
    let acknowledged = alert
        .responses
        .iter()
        .filter(|(_, response)| response.acknowledged.is_some() && !response.outdated);
    acknowledged.map(|(member, _)| *member).collect()
}

/// Hashes a value to 24 bits with the standard library's default hasher.
///
/// The result may differ between versions. A filter then treats unchanged text as changed, which at worst sends a
/// subscriber a redundant event.
fn hash_of(value: impl Hash) -> u32 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    let [a, b, c, ..] = hasher.finish().to_le_bytes();
    u32::from_le_bytes([a, b, c, 0])
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;
    use crate::brief::tests::alert;

    #[test]
    fn earlier_onset_changes_the_content_after_a_concurrent_revision() {
        let revised = alert(&json!({"revision": 1}));
        let merged = alert(&json!({"revision": 1, "onset": "2027-01-04T14:00:00Z"}));

        assert_ne!(content_hash(&revised), content_hash(&merged));
    }

    #[test]
    fn only_a_real_unsealed_alert_is_open() {
        let open = Summary::of_alert(&alert(&json!({})));
        assert!(open.is_open_alert());

        let changes: [fn(&mut Summary); 4] = [
            |it| it.is_sealed = true,
            |it| it.is_exercise = true,
            |it| it.alert_kind = Some(AlertKind::Note),
            |it| it.record_kind = RecordKind::Contact,
        ];
        for change in changes {
            let mut other = open;
            change(&mut other);
            assert!(!other.is_open_alert(), "{other:?}");
        }
    }

    #[test]
    fn summary_round_trips_through_bytes() {
        let summary = Summary {
            record_kind: RecordKind::Alert,
            tlp: Tlp::Green,
            alert_kind: Some(AlertKind::Request),
            severity: Severity::Extreme,
            status: AlertStatus::Cancelled,
            cancel_disputed: true,
            has_conflicts: true,
            class: Some(Class::Bulk),
            contents: Contents {
                has_indicators: true,
                has_annotations: true,
                has_responses: true,
                recency: Recency {
                    day: 0x5152,
                    has_undated: true,
                },
                ..Contents::default()
            },
            sectors: 0x8000_0001,
            owner: "NATO0A9Z".parse().expect("valid member code"),
            item: Some(ItemTag([9; 8])),
            is_expired: true,
            text_hash: 0x0002_0304,
            ack_hash: 0x0005_0607,
            content_hash: 0x0809,
            attention: AttentionLevel::Urgent,
            is_sealed: false,
            is_exercise: false,
        };
        assert_eq!(Summary::from_bytes(&summary.to_bytes()), Some(summary));
        assert!(summary.to_bytes()[0] < 0x80);

        let mut undated = summary;
        undated.contents.recency = Recency::UNBOUNDED;
        assert_eq!(undated.to_bytes()[1] & FLAG_RECENCY, 0);
        assert_eq!(&undated.to_bytes()[8..16], b"NATO0A9Z");
        assert_eq!(Summary::from_bytes(&undated.to_bytes()), Some(undated));

        let contact = Summary {
            record_kind: RecordKind::Contact,
            alert_kind: None,
            item: None,
            ..summary
        };
        assert_eq!(Summary::from_bytes(&contact.to_bytes()), Some(contact));
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_round_trip_or_are_rejected(bytes in any::<[u8; SUMMARY_BYTES]>()) {
            if let Some(summary) = Summary::from_bytes(&bytes) {
                prop_assert_eq!(Summary::from_bytes(&summary.to_bytes()), Some(summary));
                prop_assert!(summary.to_bytes()[0] < 0x80, "it would be taken for a masked one");
            }
        }
    }
}
