//! A new key for a stopped node: how much it wrote with the present one, and the order to write in a new incarnation.

use anyhow::{Context, ensure};
use vatra_model::certificate::SignedCertificate;
use vatra_model::{EntryHash, Incarnation, LogId, Seq, codec};
use vatra_replica::RestoredLog;
use vatra_store::{Commit, MetaKey, Reader, StoreLock};

use vatra_projection::incarnations::Order;
use vatra_projection::rows;

use crate::config::NodeConfig;
use crate::core::boot::{self, restore_logs};

/// The incarnation in which a peer confirmed that this store has all that the node ever wrote. From then on it has.
const WHOLE: MetaKey = MetaKey::new("own logs whole");

/// Notes that the store has all that its node wrote.
pub fn note_whole(commit: &mut Commit, incarnation: Incarnation) {
    commit.meta.push((WHOLE, codec::encode(&incarnation)));
}

pub(crate) fn is_whole(reader: &Reader) -> anyhow::Result<bool> {
    let noted = reader.meta(WHOLE)?.and_then(|bytes| codec::decode::<Incarnation>(&bytes, "an incarnation").ok());
    Ok(rows::present_incarnation(reader)?.is_some_and(|incarnation| noted == Some(incarnation.number)))
}

/// Has a stopped node's next start write in a new incarnation, and gives the last entry of each log of its present key.
///
/// # Errors
/// The node runs, or, unless that is forced, its store may lack entries that it wrote and others hold: a revocation of the
/// key would end its logs before them.
pub fn leave_key(config: &NodeConfig, is_forced: bool) -> anyhow::Result<Vec<(LogId, Seq, EntryHash)>> {
    let remedy = "others may hold alerts that this node wrote and its store lacks, and these would lose their effect \
                  everywhere. Start it, let it link with others, then stop it and give this command again; or give --force \
                  if it never published anything else";
    // Opening the store takes the lock again.
    if StoreLock::acquire(&config.store.path).context("stop the node first")?.is_none() {
        ensure!(is_forced, "this node has no store: {remedy}");
        return Ok(Vec::new());
    }
    let mut store = boot::open(config)?;
    ensure!(is_forced || is_whole(&store.reader())?, "no other node has confirmed what this one wrote: {remedy}");
    let logs = restore_logs(&store.reader())?.logs;
    let mut commit = Commit::default();
    Order::Rekeyed.give(&mut commit);
    store.commit(&commit)?;
    Ok(logs.iter().filter_map(|log| last_entry(config, log)).collect())
}

/// The last entry of a log of this node's key, beyond gaps and forks too: what lies before it stays valid.
fn last_entry(config: &NodeConfig, log: &RestoredLog) -> Option<(LogId, Seq, EntryHash)> {
    let descriptor = &log.row.descriptor;
    let signed = SignedCertificate::decode(&descriptor.certificate).ok()?;
    let (writer, me) = (signed.certificate(), config.certificate.certificate());
    let is_own = (writer.member, writer.key) == (me.member, me.key);
    let contiguous = log.row.head.height.checked_sub(1).map(|seq| (seq, log.row.head.head));
    let others = log.ahead.iter().chain(&log.strays).map(|row| (row.seq, row.hash));
    let (seq, hash) = contiguous.into_iter().chain(others).max_by_key(|(seq, _)| *seq).filter(|_| is_own)?;
    Some((writer.described_log(descriptor), Seq(seq), hash))
}
