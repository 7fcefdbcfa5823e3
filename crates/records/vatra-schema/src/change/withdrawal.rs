//! Withdrawals: what the consumers of feeds and streams need in order to drop an erased record
//! (docs/design/delivery.md).
//!
//! `docs/reference/protocol.md`, section 3.2, specifies the encoding.

use std::collections::BTreeMap;

use minicbor::Decoder;
use uuid::Uuid;
use vatra_protocol::audience::Audience;
use vatra_protocol::cbor::{self, ChangeError};
use vatra_protocol::class::Class;
use vatra_protocol::control::{self, EncodeResult, KEY_TYPE, Writer};
use vatra_protocol::ids::RecordId;
use vatra_protocol::limits::CHANGE_BYTES_MAX;
use vatra_protocol::time::WallMs;

use super::RecordKind;
use super::decode::read_name;
use super::keys::{KEY_KIND, KEY_RECORD, KEY_RESIDUE, TYPE_WITHDRAWAL};
use crate::enums::{AlertKind, AlertStatus, Sector, Severity, Tlp};
use crate::foreign::inventory::ElementKind;

// The keys of a residue.
const LABEL: u64 = 0;
const CREATED: u64 = 1;
const NEXT_REVISION: u64 = 2;
const ELEMENTS: u64 = 3;
const ALERT_KIND: u64 = 4;
const SEVERITY: u64 = 5;
const CLASS: u64 = 6;
const STATUS: u64 = 7;
const SECTORS: u64 = 8;
const URGENT: u64 = 9;

/// Maximum number of sectors, and of groups of elements.
const LIST_ITEMS_MAX: usize = 256;

/// Accompanies an erasure, so that a node that never stores the record can still withdraw it from its consumers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Withdrawal {
    /// The erased record, which the author claims to own.
    pub record: RecordId,
    /// The least restrictive label that the record has had.
    pub label: Tlp,
    /// The creation time of the exported objects.
    pub created: WallMs,
    /// A revision time that is later than all that consumers have received.
    pub next_revision: WallMs,
    /// The kind and the least restrictive label of some of the exported elements, by their salted UUIDs.
    pub elements: BTreeMap<Uuid, (ElementKind, Tlp)>,
    /// The filterable fields of an alert, or `None` for a contact.
    pub alert: Option<WithdrawnAlert>,
    /// Whether the change has content that this version does not know. Not encoded.
    pub is_newer: bool,
    /// Audience of the record. Not encoded: see [`Change::with_audience`](super::Change::with_audience).
    pub audience: Option<Audience>,
}

/// The fields of an erased alert that decide who is told of its removal, and how urgently.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the fields are those of an alert's view")]
pub struct WithdrawnAlert {
    pub kind: AlertKind,
    pub severity: Severity,
    pub class: Class,
    pub status: AlertStatus,
    pub sectors: Vec<Sector>,
    pub is_urgent: bool,
}

impl Withdrawal {
    /// Returns the kind of the erased record.
    #[must_use]
    pub fn record_kind(&self) -> RecordKind {
        match self.alert {
            Some(_) => RecordKind::Alert,
            None => RecordKind::Contact,
        }
    }

    pub(super) fn encode(&self, e: &mut Writer<'_>) -> EncodeResult {
        e.map(4)?.u64(KEY_TYPE)?.u64(TYPE_WITHDRAWAL)?;
        e.u64(KEY_KIND)?.u8(self.record_kind() as u8)?;
        e.u64(KEY_RECORD)?.bytes(&self.record.0)?;

        let key_count = if self.alert.is_some() { 10 } else { 4 };
        e.u64(KEY_RESIDUE)?.map(key_count)?;
        e.u64(LABEL)?.str(self.label.as_str())?;
        e.u64(CREATED)?.u64(self.created.0)?;
        e.u64(NEXT_REVISION)?.u64(self.next_revision.0)?;

        let mut groups = BTreeMap::<_, Vec<u8>>::new();
        for (uuid, (kind, label)) in &self.elements {
            let group = groups.entry((kind.field(), label.as_str())).or_default();
            group.extend(uuid.as_bytes());
        }
        e.u64(ELEMENTS)?.array(groups.len() as u64)?;
        for ((field, label), uuids) in &groups {
            e.array(3)?.str(field)?.str(label)?.bytes(uuids)?;
        }

        let Some(alert) = &self.alert else {
            return Ok(());
        };
        e.u64(ALERT_KIND)?.str(alert.kind.as_str())?;
        e.u64(SEVERITY)?.str(alert.severity.as_str())?;
        e.u64(CLASS)?.str(alert.class.as_str())?;
        e.u64(STATUS)?.str(alert.status.as_str())?;
        e.u64(SECTORS)?.array(alert.sectors.len() as u64)?;
        for sector in &alert.sectors {
            e.str(sector.as_str())?;
        }
        e.u64(URGENT)?.bool(alert.is_urgent)?;
        Ok(())
    }
}

/// The values of a residue. One that this version does not know is `None`, like an absent one.
#[derive(Default)]
pub(super) struct RawResidue {
    label: Option<Tlp>,
    created: Option<WallMs>,
    next_revision: Option<WallMs>,
    elements: BTreeMap<Uuid, (ElementKind, Tlp)>,
    kind: Option<AlertKind>,
    severity: Option<Severity>,
    class: Option<Class>,
    status: Option<AlertStatus>,
    sectors: Vec<Sector>,
    is_urgent: Option<bool>,
    /// Whether a key or a value is unknown.
    pub(super) is_newer: bool,
}

impl RawResidue {
    pub(super) fn read(d: &mut Decoder<'_>) -> Result<RawResidue, ChangeError> {
        let mut residue = RawResidue::default();
        control::read_keys(d, |d, key| residue.read_value(d, key))?;
        Ok(residue)
    }

    /// Returns the withdrawal of `record`, with the cautious value in place of each one that is absent or unknown.
    pub(super) fn into_withdrawal(
        self,
        record: RecordId,
        kind: RecordKind,
    ) -> Result<Withdrawal, ChangeError> {
        let severity = self.severity.unwrap_or(Severity::Extreme);
        let alert = match kind {
            RecordKind::Alert => Some(WithdrawnAlert {
                // This is what the view of the alert has shown, and so what filters have matched.
                kind: self.kind.unwrap_or(AlertKind::Advisory),
                severity,
                class: self.class.unwrap_or(severity.class()),
                status: self.status.unwrap_or(AlertStatus::Active),
                sectors: self.sectors,
                is_urgent: self.is_urgent.unwrap_or(true),
            }),
            RecordKind::Contact => None,
            RecordKind::Part => {
                return Err(ChangeError::Malformed {
                    what: "record kind",
                });
            }
        };

        let missing = |what| ChangeError::Missing { what };
        Ok(Withdrawal {
            record,
            label: self.label.unwrap_or(Tlp::Red),
            created: self.created.ok_or(missing("creation time"))?,
            next_revision: self.next_revision.ok_or(missing("revision time"))?,
            elements: self.elements,
            alert,
            is_newer: self.is_newer,
            audience: None,
        })
    }

    fn read_value(&mut self, d: &mut Decoder<'_>, key: u64) -> Result<(), ChangeError> {
        match key {
            LABEL => self.label = self.read_known(d, Tlp::find)?,
            CREATED => self.created = Some(WallMs(cbor::unsigned(d, "creation time")?)),
            NEXT_REVISION => self.next_revision = Some(WallMs(cbor::unsigned(d, "revision time")?)),
            ELEMENTS => {
                for _ in 0..cbor::array(d, "elements", LIST_ITEMS_MAX)? {
                    self.read_group(d)?;
                }
            }
            ALERT_KIND => self.kind = self.read_known(d, AlertKind::find)?,
            SEVERITY => self.severity = self.read_known(d, Severity::find)?,
            CLASS => {
                let find = |name: &str| Class::ALL.into_iter().find(|it| it.as_str() == name);
                self.class = self.read_known(d, find)?;
            }
            STATUS => self.status = self.read_known(d, AlertStatus::find)?,
            SECTORS => {
                for _ in 0..cbor::array(d, "sectors", LIST_ITEMS_MAX)? {
                    let sector = self.read_known(d, Sector::find)?;
                    self.sectors.extend(sector);
                }
            }
            URGENT => {
                let malformed = ChangeError::Malformed { what: "urgent" };
                self.is_urgent = Some(d.bool().map_err(|_| malformed)?);
            }
            _ => {
                cbor::skip(d, "an unknown value")?;
                self.is_newer = true;
            }
        }

        Ok(())
    }

    /// Reads the UUIDs of the elements that share a kind and a label.
    fn read_group(&mut self, d: &mut Decoder<'_>) -> Result<(), ChangeError> {
        let what = "a group of elements";
        cbor::tuple(d, what, 3)?;
        let kind = self.read_known(d, ElementKind::of)?;
        let label = self.read_known(d, Tlp::find)?.unwrap_or(Tlp::Red);
        let (uuids, []) = cbor::bytes(d, what, CHANGE_BYTES_MAX)?.as_chunks::<16>() else {
            return Err(ChangeError::Malformed { what });
        };

        // This version has never exported an element of an unknown kind.
        if let Some(kind) = kind {
            for uuid in uuids {
                self.elements.insert(Uuid::from_bytes(*uuid), (kind, label));
            }
        }
        Ok(())
    }

    /// Reads a name, and notes it if `find` does not know it.
    fn read_known<T>(
        &mut self,
        d: &mut Decoder<'_>,
        find: impl Fn(&str) -> Option<T>,
    ) -> Result<Option<T>, ChangeError> {
        let value = read_name(d, "a name")?.and_then(find);
        self.is_newer |= value.is_none();
        Ok(value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::change::Change;

    fn withdrawal() -> Withdrawal {
        Withdrawal {
            record: RecordId([1; 16]),
            label: Tlp::Green,
            created: WallMs(2),
            next_revision: WallMs(3),
            elements: BTreeMap::from([
                (Uuid::from_bytes([4; 16]), (ElementKind::Note, Tlp::Amber)),
                (
                    Uuid::from_bytes([5; 16]),
                    (ElementKind::Indicator, Tlp::Clear),
                ),
            ]),
            alert: Some(WithdrawnAlert {
                kind: AlertKind::Outage,
                severity: Severity::Minor,
                class: Class::Bulk,
                status: AlertStatus::Resolved,
                sectors: vec![Sector::Water],
                is_urgent: false,
            }),
            is_newer: false,
            audience: None,
        }
    }

    /// Returns the encoding of [`withdrawal`] in hexadecimal.
    fn encoded() -> String {
        hex::encode(Change::Withdrawal(withdrawal()).encode())
    }

    fn decode(encoded: &str) -> Result<Change, ChangeError> {
        Change::decode(&hex::decode(encoded).expect("hexadecimal"))
    }

    #[test]
    fn withdrawal_golden() {
        let text = |text: &str| format!("{:02x}{}", 0x60 + text.len(), hex::encode(text));
        let group = |field, label, byte: &str| {
            format!("83{}{}50{}", text(field), text(label), byte.repeat(16))
        };
        let expected = [
            format!("a4000701010650{}181daa", "01".repeat(16)),
            format!("00{}010202030382", text("green")),
            group("indicators", "clear", "05"),
            group("timeline", "amber", "04"),
            format!("04{}05{}06{}", text("outage"), text("minor"), text("bulk")),
            format!("07{}0881{}09f4", text("resolved"), text("water")),
        ];
        assert_eq!(encoded(), expected.concat());
        assert_eq!(decode(&encoded()), Ok(Change::Withdrawal(withdrawal())));

        let contact = Change::Withdrawal(Withdrawal {
            alert: None,
            ..withdrawal()
        });
        assert_eq!(Change::decode(&contact.encode()), Ok(contact));
    }

    #[test]
    fn unknown_names_get_the_cautious_values() {
        let mut later = encoded();
        for name in [
            "green", "clear", "timeline", "outage", "minor", "bulk", "resolved", "water",
        ] {
            later = later.replace(&hex::encode(name), &hex::encode(name.to_uppercase()));
        }

        let indicator = (ElementKind::Indicator, Tlp::Red);
        let expected = Withdrawal {
            label: Tlp::Red,
            elements: BTreeMap::from([(Uuid::from_bytes([5; 16]), indicator)]),
            alert: Some(WithdrawnAlert {
                kind: AlertKind::Advisory,
                severity: Severity::Extreme,
                class: Class::Flash,
                status: AlertStatus::Active,
                sectors: Vec::new(),
                is_urgent: false,
            }),
            is_newer: true,
            ..withdrawal()
        };
        assert_eq!(decode(&later), Ok(Change::Withdrawal(expected)));
    }

    #[test]
    fn unknown_key_is_flagged_and_unknown_record_kind_withdraws_nothing() {
        let expected = Change::Withdrawal(Withdrawal {
            is_newer: true,
            ..withdrawal()
        });
        let in_residue = encoded().replace("181daa", "181dab183c80");
        let in_change = encoded().replacen("a40007", "a5183c800007", 1);
        assert_eq!(decode(&in_residue).as_ref(), Ok(&expected));
        assert_eq!(decode(&in_change), Ok(expected));

        let of_kind = |kind: &str| decode(&encoded().replacen("070101", &format!("0701{kind}"), 1));
        assert_eq!(of_kind("09"), Ok(Change::Unknown { kind: 7 }));
        assert!(of_kind("02").is_err());
    }
}
