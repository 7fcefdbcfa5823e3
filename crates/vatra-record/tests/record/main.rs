//! What records must do, seen from outside the crate.

mod support;

mod authority;
mod boundary;
mod convergence;
mod golden;
mod hostile;
mod merge_rules;
mod parts;
mod source;
mod unedited;
