//! Integration tests of real links on the loopback interface.

mod admission;
mod fallback;
mod flow;
mod full_mesh;
mod harness;
mod hostile;
mod loss;
mod names;
mod shared_keys;
mod uplink;
