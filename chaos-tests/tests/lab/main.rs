//! Process tests: real nodes run as separate processes and are subjected to user actions and faults.

/// Defines one test per storage engine for a function that takes the name of the engine.
macro_rules! test_each_engine {
    ($test:ident) => {
        mod $test {
            #[test]
            fn redb() -> anyhow::Result<()> {
                super::$test("redb")
            }

            #[test]
            fn sled() -> anyhow::Result<()> {
                super::$test("sled")
            }
        }
    };
}

mod access;
mod attachments;
mod attention;
mod audit;
mod automerge_boundary;
mod backups;
mod blocklists;
mod chaos;
mod charter_review;
mod charter_updates;
mod clients;
mod clock_faults;
mod clocks;
mod concurrent_edits;
mod cutoffs;
mod deletion;
mod deployment;
mod erasure;
mod exercises;
mod failing_disk;
mod files;
mod flood;
mod forks;
mod founding;
mod frozen_history;
mod full_disk;
mod health;
mod imports;
mod incarnations;
mod indicators;
mod joining;
mod lab_commands;
mod labels;
mod large_events;
mod leak_sequences;
mod lineage;
mod load_balancer;
mod maintenance;
mod many_audiences;
mod markers;
mod markings;
mod merging_consumers;
mod meshes;
mod mirrors;
mod mounted_files;
mod network;
mod non_interference;
mod outages;
mod outputs;
mod partitions;
mod poison;
mod privileges;
mod quarantine;
mod quota;
mod rebuilds;
mod recovery;
mod relay_only;
mod relays;
mod reload;
mod restarts;
mod revocations;
mod round_trips;
mod routine;
mod sealing;
mod search;
mod secrecy;
mod service_tests;
mod sharing;
mod sink_trust;
mod site;
mod site_file;
mod site_lab;
mod site_state;
mod sneakernet;
mod sources;
mod stored_state;
mod stores;
mod streams;
mod subscriber_state;
mod thefts;
mod tombstones;
mod traces;
mod trust;
mod upgrades;
mod urgent_delivery;
mod verify;
mod writes;
