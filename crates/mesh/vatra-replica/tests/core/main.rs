//! Black-box tests that drive the replica through its inputs and effects, without a network or a disk.

mod equivocator;
mod support;

mod announcements;
mod broadcast;
mod catch_up;
mod confirmation;
mod durability;
mod exhaustion;
mod fork_sync;
mod forking;
mod frontiers;
mod later_links;
mod many_logs;
mod member_cutoffs;
mod mesh;
mod newer_entries;
mod pair;
mod publication;
mod quotas;
mod rate_limits;
mod repair;
mod retired_keys;
mod revocation;
mod signed_additions;
mod status;
mod trust;
mod uplinks;
mod urgency;
