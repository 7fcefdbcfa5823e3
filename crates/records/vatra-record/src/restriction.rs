//! Restrictions: the part of a withheld change that still applies (docs/design/trust.md).
//!
//! A site that has quarantined an origin does not merge its changes. It must nevertheless stop showing a record to readers
//! whom a stricter label excludes, and stop acting on a record that its owner has ended. Restrictions are kept outside the
//! causal graph, so they need no dependencies, and local edits do not claim to have seen the withheld change.

use vatra_protocol::ChangeId;
use vatra_schema::change::{Op, TLP, Value};
use vatra_schema::enums::{AlertStatus, ContactStatus, Tlp};
use vatra_schema::fields::SectionSchema;
use vatra_schema::view::View;
use vatra_schema::{Change, SectionId};

use crate::authority::{self, Identity};
use crate::effect::{ChangeKind, assigned_label, assigned_status, ends};
use crate::record::{AuthoredChange, Record};

/// A stricter label or an ending, taken from a change that is not merged.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Restriction {
    pub(crate) change: ChangeId,
    pub(crate) label: Option<Tlp>,
    /// Whether `label` stands for one that this version does not know.
    pub(crate) has_unknown_label: bool,
    /// The terminal status. For a contact, any value means that it has left.
    pub(crate) ending: Option<AlertStatus>,
}

impl Restriction {
    /// Returns what `authored` restricts, or `None` if its author may not write it to the core section.
    fn of(record: &Record, authored: AuthoredChange<'_>) -> Option<Restriction> {
        let identity = record.identity.as_ref()?;
        let (kind, ops) = match authored.change {
            Change::Create(create) => {
                Identity::from_create(record.id, authored.author, create).ok()?;
                (ChangeKind::Create, &create.ops)
            }
            Change::Edit(edit) if edit.section == SectionId::Core => {
                authority::check_edit(record.id, authored.author, edit).ok()?;
                identity.allows_edit(authored.author, edit).ok()?;
                (ChangeKind::Edit, &edit.ops)
            }
            _ => return None,
        };

        let schema = SectionSchema::of(identity.kind, SectionId::Core);
        let ending = match schema {
            _ if authored.author != identity.owner => None,
            Some(SectionSchema::Contact) => ends(ops).then_some(AlertStatus::Cancelled),
            _ => assigned_status(schema, ops).filter(|status| status.is_terminal()),
        };

        let label = assigned_label(schema, kind, ops);
        let assigns_red = ops.contains(&Op::Set {
            field: TLP.to_owned(),
            value: Value::Text(Tlp::Red.to_string()),
        });

        Some(Restriction {
            change: authored.id,
            label,
            has_unknown_label: label == Some(Tlp::Red) && !assigns_red,
            ending,
        })
    }

    pub(crate) fn apply(&self, view: &mut View) {
        let label = self.label.unwrap_or(Tlp::Clear);
        match view {
            View::Alert(alert) => {
                alert.tlp = alert.tlp.max(label);
                if let Some(ending) = self.ending
                    && alert.status == AlertStatus::Active
                {
                    alert.status = ending;
                    alert.cancel_disputed = false;
                }
            }
            View::Contact(contact) => {
                contact.tlp = contact.tlp.max(label);
                if self.ending.is_some() {
                    contact.status = ContactStatus::Left;
                }
            }
            View::Part(_) => {}
        }
    }
}

impl Record {
    /// Applies only the stricter label of a change and, if the owner wrote it, its ending. Returns whether the view has
    /// changed.
    ///
    /// The restriction lasts until [`Record::apply`] merges the change. One that changes nothing is not kept, so a
    /// record has only a few.
    pub fn restrict(&mut self, authored: AuthoredChange<'_>) -> bool {
        let Some(restriction) = Restriction::of(self, authored) else {
            return false;
        };
        let Some(summary) = self.view().map(|view| view.summary()) else {
            return false;
        };

        let is_stricter = restriction.label > Some(summary.tlp);
        let is_ending = restriction.ending.is_some() && !summary.status.is_terminal();
        if !(is_stricter || is_ending) || self.has_change(&authored.id) {
            return false;
        }

        self.restrictions.push(restriction);
        self.apply_waiting();
        true
    }

    /// Returns whether `change` applies only as a restriction.
    #[must_use]
    pub fn is_restricted_by(&self, change: &ChangeId) -> bool {
        self.restrictions
            .iter()
            .any(|restriction| restriction.change == *change)
    }
}

/// Returns whether `change` is an edit that assigns a label or an ending, and so may restrict its record.
#[must_use]
pub fn may_restrict(change: &Change) -> bool {
    let Change::Edit(edit) = change else {
        return false;
    };

    let label = assigned_label(Some(SectionSchema::Alert), ChangeKind::Edit, &edit.ops);
    edit.section == SectionId::Core && (label.is_some() || ends(&edit.ops))
}
