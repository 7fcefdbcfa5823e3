//! R2: no origin exceeds its storage quota on an honest node's disk, and the node's accounting matches its disk.

use std::collections::BTreeMap;

use vatra_core::NodeCore;
use vatra_projection::entry_codec::unpack_entry;
use vatra_protocol::charter::Quota;
use vatra_protocol::pack::Packer;
use vatra_protocol::{MemberCode, NodeKey, Seq};
use vatra_store::{PAGE_ROWS_MAX, PageLimits};

use crate::checks::stored::running;
use crate::world::World;

/// Returns the bytes of the valid logs and entries in the store of `core`, by origin. Reads and decodes every entry.
///
/// # Panics
///
/// Panics if the store is closed, because a test replaced the disk of the running node.
#[must_use]
pub fn by_origin(core: &NodeCore) -> BTreeMap<(MemberCode, NodeKey), u64> {
    let views = core.views();
    let mut packer = Packer::new();
    let mut origins = BTreeMap::new();
    let snapshot = views.reader.snapshot().expect("readable");
    let limits = PageLimits::rows(PAGE_ROWS_MAX);
    for (log, _) in snapshot.log_rows().expect("readable").rows {
        let end = views
            .origins
            .end_of(&log)
            .map_or(u64::MAX, |end| end.height());
        let Some(origin) = views.origins.get(&log).filter(|_| end > 0) else {
            continue;
        };

        let mut bytes = 0;
        let strays = snapshot.strays(log, limits).expect("readable").rows;
        for stored in strays
            .iter()
            .map(|stray| vatra_protocol::fork::stray_log(log, stray.hash))
            .chain([log])
        {
            let mut from = Some(Seq(0));
            while let Some(first) = from.filter(|first| first.0 < end) {
                let page = snapshot
                    .entries(stored, first, Seq(end - 1), limits)
                    .expect("readable");
                let entries = page
                    .rows
                    .iter()
                    .filter_map(|row| unpack_entry(&mut packer, &row.bytes).ok());
                bytes += entries.map(|entry| entry.charged_bytes()).sum::<u64>();
                from = page.last.filter(|_| page.has_more).and_then(Seq::next);
            }
        }

        // Once pruning has deleted all that a cutoff keeps, the log's row stays only for the void entries. Like them, it
        // is not charged, unless the replica still tracks the log. A row without any entries is a leak, so it counts.
        let ledger = views.origins.erasure_ledger();
        let is_deleted = ledger.deleted(origin.member).pruned.next_kept(log, 0) >= end;
        if is_deleted && bytes == 0 && core.replica().descriptor(&log).is_none() {
            let void = snapshot.entries(log, Seq(end), Seq(u64::MAX), limits);
            if !void.expect("readable").rows.is_empty() {
                continue;
            }
        }

        bytes += core.replica().trust().charter().current().quota.log_bytes();
        *origins.entry((origin.member, origin.node)).or_default() += bytes;
    }

    origins
}

/// Returns the honest nodes whose charter sets a quota. No simulation is large enough to reach the default.
fn with_quota(world: &World) -> impl Iterator<Item = (usize, &NodeCore, Quota)> {
    running(world).filter_map(|(index, node)| {
        let core = node.core.as_ref()?;
        let quota = core.replica().trust().charter().current().quota;
        (quota != Quota::DEFAULT).then_some((index, core, quota))
    })
}

/// Returns whether an origin uses its whole share on some node, so that [`check`] tests the limit.
#[must_use]
pub fn is_reached(world: &World) -> bool {
    with_quota(world).any(|(_, core, quota)| {
        by_origin(core)
            .values()
            .any(|bytes| *bytes >= quota.node_bytes)
    })
}

/// Reports members and node keys whose entries exceed the quota and its reserve on the disk of another node.
///
/// A simulation must not lower the quota below the current usage.
#[must_use]
pub fn check(world: &World) -> Vec<String> {
    let mut violations = Vec::new();
    for (index, core, quota) in with_quota(world) {
        let mut used = BTreeMap::new();
        for ((member, key), bytes) in by_origin(core)
            .into_iter()
            .filter(|((_, key), _)| *key != world.nodes[index].key())
        {
            *used.entry((key.to_string(), quota.node_bytes)).or_insert(0) += bytes;
            *used
                .entry((member.to_string(), quota.member_bytes))
                .or_insert(0) += bytes;
        }

        for ((origin, _), bytes) in used
            .into_iter()
            .filter(|((_, limit), bytes)| *bytes > limit + limit / 4)
        {
            violations.push(format!(
                "{origin} uses {bytes} bytes on the disk of node {index} (R2)"
            ));
        }
    }

    violations
}

/// Reports idle nodes with an intact store whose accounting differs from their stored entries.
#[must_use]
pub fn check_accounting(world: &World) -> Vec<String> {
    let intact = running(world)
        .filter(|(_, node)| !node.disk.had_unreadable && !node.disk.has_corrupt_index);
    let cores = intact.filter_map(|(index, node)| Some((index, node.core.as_ref()?)));
    let differs = |(index, core): (usize, &NodeCore)| {
        let counted = BTreeMap::from_iter(
            core.replica()
                .quota_usage()
                .map(|of| ((of.member, of.node), of.bytes)),
        );
        let mut stored = by_origin(core);

        // A log is charged from when its first entry arrives, but has no row if that entry was rejected or not written.
        let replica = core.replica();
        let views = core.views();
        let charter = replica.trust().charter();
        for log in replica.status(world.nodes[index].now(world.now_us())).logs {
            let checked = replica
                .descriptor(&log.log)
                .and_then(|known| replica.trust().check_log(known.clone()).ok());
            let end = checked.and_then(|checked| charter.log_end(checked.writer(), &log.log));
            if matches!(views.reader.log_row(log.log), Ok(None))
                && end.is_none_or(|end| end.height() > 0)
            {
                *stored.entry((log.member, log.origin)).or_default() +=
                    charter.current().quota.log_bytes();
            }
        }

        (counted != stored)
            .then(|| format!("node {index} counts {counted:?}, but stores {stored:?} (R2)"))
    };

    let is_idle = |core: &NodeCore| {
        core.is_caught_up() && core.is_writable() && core.views().reader.snapshot().is_ok()
    };
    cores
        .filter(|(_, core)| is_idle(core))
        .filter_map(differs)
        .collect()
}
