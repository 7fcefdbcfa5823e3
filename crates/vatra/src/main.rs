//! The `vatra` binary: one command line for nodes, their keys and the alerts they hold.

mod cli;
mod founding;

use std::panic;
use std::process::ExitCode;

/// Version and build, as `0.1.0+15f4bbd`.
const VERSION: &str = env!("VATRA_VERSION");

fn main() -> ExitCode {
    // The first provider that is installed stays; nothing ran before this, so it is ours.
    let _ = rustls::crypto::ring::default_provider().install_default();
    install_panic_hook();
    cli::main()
}

/// What the store makes an error of is told as that error, not as a fault of this program as well.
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
