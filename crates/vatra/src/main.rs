//! The `vatra` binary: the node daemon and its command-line client.
//!
//! One executable runs a node (`vatra node run`), administers it, and publishes and reads alerts. Commands fall into
//! four groups:
//!
//! - Client commands (`alert`, `contact`, `status`, `tail`, ...) call the HTTP API of a running node.
//! - Maintenance commands (`node`, `peer`, `token`, `fsck`, ...) operate on a node directory.
//! - Founding commands (`member`, `charter`, `join`) create and sign the key files and charters that define a
//!   federation.
//! - Lab commands (`lab`) create, run, partition and verify a whole test federation.
//!
//! The `cli` module defines the command tree, with one submodule per command group. `vatra-founding` implements the
//! file formats and checks behind the founding commands. The `daemon` module runs the node of `vatra-node` and the
//! server of `vatra-api` as one process.
//!
//! `main` installs the panic hook, then calls `cli::main`, which parses the arguments, runs the
//! command and maps the result to an exit code (see `docs/reference/exit-codes.md`).

mod cli;
mod daemon;

use std::panic;
use std::process::ExitCode;

/// Version and build identifier, such as `0.1.0+15f4bbd`.
const VERSION: &str = env!("VATRA_VERSION");

fn main() -> ExitCode {
    #[cfg(debug_assertions)]
    if let Ok(names) = std::env::var("VATRA_TEST_SCHEMA_WITHOUT") {
        vatra_schema::omit_for_test(&names);
    }

    install_panic_hook();
    cli::main()
}

/// Installs a panic hook that suppresses storage engine panics which the store catches.
///
/// The store reports such a panic as an error, so the default panic message would be a misleading duplicate.
fn install_panic_hook() {
    let previous_hook = panic::take_hook();
    panic::set_hook(Box::new(move |info| {
        if vatra_store::panics_are_errors() {
            tracing::debug!(%info, "caught storage engine panic");
        } else {
            previous_hook(info);
        }
    }));
}
