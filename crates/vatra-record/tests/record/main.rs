//! Integration tests of the record CRDT through its public API.

mod support;

mod authority;
mod automatic;
mod boundary;
mod convergence;
mod golden;
mod hostile;
mod merge_rules;
mod parts;
mod source;
mod unedited;
