//! Integration tests of the record CRDT through its public API.

mod support;

mod authority;
mod automatic;

mod co_writers;
mod convergence;
mod golden;
mod hostile;
mod labels;
mod long_lived;
mod merge_rules;
mod newer;
mod parts;
mod source;
mod text;
mod unedited;
mod validation;
