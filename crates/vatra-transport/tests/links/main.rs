//! Integration tests of real QUIC links on the loopback interface.

mod admission;
mod flow;
mod full_mesh;
mod harness;
mod hostile;
mod loss;
mod names;
mod shared_keys;
