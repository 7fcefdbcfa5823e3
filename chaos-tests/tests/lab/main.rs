//! Real nodes as separate processes: what their users and their faults do to them.

mod bad_input;
mod boundary;
mod clients;
mod clocks;
mod cuts;
mod failing_disk;
mod flood;
mod forks;
mod founding;
mod full_disk;
mod imports;
mod incarnations;
mod joining;
mod large_events;
mod meshes;
mod poison;
mod relays;
mod reload;
mod restarts;
mod revocations;
mod site;
mod sneakernet;
mod stores;
mod streams;
mod trust;
mod writes;
