//! Tests of the command line, using the real binary.

mod client;
mod federation;
mod node;
mod program;
mod usage;
