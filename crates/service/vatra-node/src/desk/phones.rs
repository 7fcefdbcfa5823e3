//! What the writes to a contact say about its telephone numbers.
//!
//! The numbers are a replicated set, which a view sorts by their digits. Their order of entry is derived from the changes.

use std::collections::BTreeSet;

use vatra_protocol::ChangeId;
use vatra_schema::Change;
use vatra_schema::alert_elements::{Keyed, read_element};
use vatra_schema::change::{Op, Value};
use vatra_schema::contact_elements::Phone;
use vatra_schema::view::ContactView;

use crate::read::VisibleRecords;

/// Name of the set that holds the numbers of a contact.
const PHONES: &str = "phones";

/// The changes to the numbers of one contact, oldest first.
pub(super) struct PhoneWrites(Vec<PhoneWrite>);

/// The operations of one change on the numbers.
struct PhoneWrite {
    change: ChangeId,
    ops: Vec<Op>,
}

impl PhoneWrites {
    /// Reads the changes of a contact. Omits those that cannot be read.
    pub(super) fn read(records: &VisibleRecords<'_>, contact: &ContactView) -> PhoneWrites {
        let mut changes = records.changes_of_contact(contact);
        changes.sort_by_key(|(entry, index)| (entry.entry.header.hlc, entry.origin.node, *index));

        let mut writes = Vec::new();
        for (entry, index) in changes {
            let mut ops = match entry.change(index) {
                Ok(Change::Create(create)) => create.ops,
                Ok(Change::Edit(edit)) => edit.ops,
                _ => continue,
            };

            ops.retain(
                |op| matches!(op, Op::Add { set, .. } | Op::Remove { set, .. } if set == PHONES),
            );
            let change = entry.change_id(index);
            writes.push(PhoneWrite { change, ops });
        }

        PhoneWrites(writes)
    }

    /// Sorts `phones` into their order of entry.
    ///
    /// A new number comes last. The numbers that one change writes take its order among themselves, so that an edit of one
    /// number does not move it, and a change that writes them all sets the whole order.
    pub(super) fn sort(&self, phones: &mut [Phone]) {
        let mut order = Vec::<&str>::new();
        for write in &self.0 {
            let mut written = Vec::new();
            for op in &write.ops {
                match op {
                    Op::Add { key, .. } => written.push(key.as_str()),
                    Op::Remove { key, .. } => order.retain(|other| *other != key.as_str()),
                    _ => {}
                }
            }

            let known = BTreeSet::from_iter(order.iter().copied());
            order.extend(written.iter().copied().filter(|key| !known.contains(*key)));

            let is_written = BTreeSet::from_iter(written.iter().copied());
            let places = order.iter_mut().filter(|key| is_written.contains(**key));
            for (place, key) in places.zip(written) {
                *place = key;
            }
        }

        phones.sort_by_cached_key(|phone| {
            let key = phone.key();
            let place = order.iter().position(|other| *other == key);
            place.unwrap_or(usize::MAX)
        });
    }

    /// Names the last operation that wrote `phone`. The name does not reveal the number, and outlasts later edits.
    pub(super) fn name_of(&self, phone: &Phone) -> Option<String> {
        let (name, _) = self.numbers().filter(|(_, it)| it == phone).last()?;
        Some(name)
    }

    /// Returns the number that the operation `name` wrote.
    pub(super) fn number_of(&self, name: &str) -> Option<Phone> {
        let (_, phone) = self.numbers().find(|(other, _)| other == name)?;
        Some(phone)
    }

    /// Returns every number that was written, with the name of its operation.
    fn numbers(&self) -> impl Iterator<Item = (String, Phone)> {
        self.0.iter().flat_map(|write| {
            write.ops.iter().enumerate().filter_map(|(index, op)| {
                let Op::Add {
                    value: Value::Text(json),
                    ..
                } = op
                else {
                    return None;
                };

                let (phone, _) = read_element::<Phone>(json)?;
                let change = hex::encode(&write.change.0[..8]);
                Some((format!("{change}-{index}"), phone))
            })
        })
    }
}

/// Returns the position of `phone` in the view of `contact`, which does not depend on the order of entry.
pub(super) fn position_in_view(contact: &ContactView, phone: &Phone) -> usize {
    let key = phone.key();
    contact.phones.iter().filter(|it| it.key() < key).count()
}
