//! The incarnations of a node's store: which there were, when each was opened and why, and an order to open the next.
//!
//! An incarnation is one unbroken life of a store. The notes are for people: no rule of replication reads them. The order
//! is written into a store that is not open in a node, when it is restored, cloned or repaired, and is part of that copy,
//! so that it cannot be left behind.

use vatra_model::{Incarnation, WallMs, codec};
use vatra_replica::IncarnationReason;
use vatra_store::{Commit, MetaKey, Reader};

use crate::error::Context;
use crate::{ProjectionError, Result};

/// Incarnations that are remembered; more say nothing that the latest do not.
pub const INCARNATIONS_MAX: usize = 16;

const INCARNATIONS: MetaKey = MetaKey::new("lives");
const ORDER: MetaKey = MetaKey::new("life order");

/// Why an incarnation is opened while the node runs: another process may write in its name. Notes of older versions go on
/// after this.
pub const REVEALED: &str = "peers showed entries of this node that its store lacked";

/// An incarnation as people read it everywhere: in logs, status and doctor.
pub fn shown(incarnation: Incarnation) -> String {
    format!("{:016x}", incarnation.0)
}

/// Why an incarnation is opened while the node runs.
pub fn reason_of(why: IncarnationReason) -> &'static str {
    match why {
        IncarnationReason::Revealed => REVEALED,
        IncarnationReason::Pruned => "logs of the one before are pruned",
        IncarnationReason::Unconfirmed => {
            "no peer confirmed after the start that the store lacks nothing of this node's log"
        }
        IncarnationReason::Damaged => {
            "a part of this node's log is damaged in its store, and nobody had it to give back"
        }
    }
}

/// One incarnation of the store.
#[derive(Clone, Debug, PartialEq, Eq, bincode::Encode, bincode::Decode)]
pub struct IncarnationNote {
    /// Its number.
    pub number: Incarnation,
    /// When it began.
    pub opened: WallMs,
    /// Why it was opened; `None` for the first, and where it was not noted.
    pub reason: Option<String>,
}

/// What an operator's command asks of the next start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// A backup of this node's store was put in place of it.
    Restored,
    /// The store came from another node.
    Cloned,
    /// The node has got a new key.
    Rekeyed,
    /// The store was made anew from what could be read of its entries.
    Repaired,
}

impl Order {
    /// Why the incarnation is opened.
    pub fn reason(self) -> &'static str {
        match self {
            Order::Restored => "the store was restored from a backup by `vatra node restore`",
            Order::Cloned => "the store was taken from another node by `vatra node clone`",
            Order::Rekeyed => "the node got a new key by `vatra node rotate-key`",
            Order::Repaired => "the store was made anew from its entries, as more than these was damaged",
        }
    }

    fn byte(self) -> u8 {
        match self {
            Order::Restored => 1,
            Order::Cloned => 2,
            Order::Rekeyed => 3,
            Order::Repaired => 4,
        }
    }

    /// The order that a store carries, if any.
    pub fn read(reader: &Reader) -> Result<Option<Order>> {
        match reader.meta(ORDER)?.as_deref() {
            None | Some([]) => Ok(None),
            Some([1]) => Ok(Some(Order::Restored)),
            Some([2]) => Ok(Some(Order::Cloned)),
            Some([3]) => Ok(Some(Order::Rekeyed)),
            Some([4]) => Ok(Some(Order::Repaired)),
            Some(other) => {
                let what = format!("the store holds an order of {} bytes that this version cannot read", other.len());
                Err(ProjectionError::damaged(what))
            }
        }
    }

    /// Puts the order into a store's next commit.
    pub fn give(self, commit: &mut Commit) {
        if self == Order::Cloned {
            // They are the incarnations of the other node, and tell nothing of this one.
            commit.meta.push((INCARNATIONS, codec::encode(&Vec::<IncarnationNote>::new())));
        }
        commit.meta.push((ORDER, vec![self.byte()]));
    }

    /// Marks an order as carried out, in the commit that carries it out.
    pub fn carried_out(commit: &mut Commit) {
        commit.meta.push((ORDER, Vec::new()));
    }
}

/// The incarnations noted in a store, the latest last.
pub fn read(reader: &Reader) -> Result<Vec<IncarnationNote>> {
    match reader.meta(INCARNATIONS)? {
        None => Ok(Vec::new()),
        Some(bytes) => codec::decode(&bytes, "the incarnations of the store").context("run `vatra fsck`"),
    }
}

/// Notes an incarnation in the commit that opens it. One that is noted already keeps its reason.
pub fn note(commit: &mut Commit, mut incarnations: Vec<IncarnationNote>, incarnation: IncarnationNote) {
    if incarnations.last().is_none_or(|last| last.number != incarnation.number) {
        incarnations.push(incarnation);
    }
    let surplus = incarnations.len().saturating_sub(INCARNATIONS_MAX);
    incarnations.drain(..surplus);
    commit.meta.push((INCARNATIONS, codec::encode(&incarnations)));
}

#[cfg(test)]
mod tests {
    use vatra_store::{MemoryDisk, Store};

    use super::*;

    fn incarnation(number: u64, reason: Option<&str>) -> IncarnationNote {
        IncarnationNote { number: Incarnation(number), opened: WallMs(number), reason: reason.map(str::to_owned) }
    }

    #[test]
    fn incarnations_are_noted_once_and_the_oldest_are_forgotten() {
        let disk = MemoryDisk::new();
        let mut store = Store::open_memory(&disk).unwrap();
        for number in 0..=INCARNATIONS_MAX as u64 {
            for reason in [Some("first"), Some("again")] {
                let mut commit = Commit::default();
                note(&mut commit, read(&store.reader()).unwrap(), incarnation(number, reason));
                store.commit(&commit).unwrap();
            }
        }
        let incarnations = read(&store.reader()).unwrap();
        let expected: Vec<IncarnationNote> =
            (1..=INCARNATIONS_MAX as u64).map(|number| incarnation(number, Some("first"))).collect();
        assert_eq!(incarnations, expected);
    }

    #[test]
    fn a_clone_begins_without_the_lives_of_the_other_node() {
        let disk = MemoryDisk::new();
        let mut store = Store::open_memory(&disk).unwrap();
        for (order, left) in [(Order::Restored, 1), (Order::Cloned, 0)] {
            let mut commit = Commit::default();
            note(&mut commit, Vec::new(), incarnation(1, Some("first")));
            store.commit(&commit).unwrap();
            let mut commit = Commit::default();
            order.give(&mut commit);
            store.commit(&commit).unwrap();
            assert_eq!(read(&store.reader()).unwrap().len(), left, "{order:?}");
        }
    }

    #[test]
    fn an_order_stays_until_it_is_carried_out() {
        let disk = MemoryDisk::new();
        let mut store = Store::open_memory(&disk).unwrap();
        assert_eq!(Order::read(&store.reader()).unwrap(), None);
        for order in [Order::Restored, Order::Cloned] {
            let mut commit = Commit::default();
            order.give(&mut commit);
            store.commit(&commit).unwrap();
            assert_eq!(Order::read(&store.reader()).unwrap(), Some(order));
        }
        let mut commit = Commit::default();
        Order::carried_out(&mut commit);
        store.commit(&commit).unwrap();
        assert_eq!(Order::read(&store.reader()).unwrap(), None);
    }
}
