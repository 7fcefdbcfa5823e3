//! The cryptography of every TLS and QUIC connection, incoming or outgoing (docs/design/transport.md).

use std::env;
use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::crypto::aws_lc_rs::{self, kx_group};
use thiserror::Error;

/// The environment variable whose value `off` keeps the hybrid key exchange out of outgoing connections.
///
/// Unlike a key of `node.toml`, it also applies to the CLI, and can be set before an upgrade.
pub const HYBRID_VARIABLE: &str = "VATRA_TLS_HYBRID";

/// Error returned for an invalid value of [`HYBRID_VARIABLE`].
#[derive(Debug, Error)]
#[error("{HYBRID_VARIABLE}: expected on or off")]
pub struct HybridSettingError;

/// Returns the provider for incoming connections. It accepts the hybrid key exchange and the classical ones.
#[must_use]
pub fn server_provider() -> Arc<CryptoProvider> {
    // The groups are named, so that an update of rustls cannot change them. A client sends a key share for only the first
    // classical one. Among those, a rustls server insists on P-384 if it is listed at all, whatever its own order, so any
    // other would cost every link a round trip.
    let kx_groups = vec![
        kx_group::X25519MLKEM768,
        kx_group::SECP384R1,
        kx_group::X25519,
        kx_group::SECP256R1,
    ];

    Arc::new(CryptoProvider {
        kx_groups,
        ..aws_lc_rs::default_provider()
    })
}

/// Returns the provider for outgoing connections. It offers the hybrid key exchange, unless [`HYBRID_VARIABLE`] is `off`.
#[must_use]
pub fn client_provider() -> Arc<CryptoProvider> {
    match offers_hybrid() {
        Ok(false) => classical_provider(),
        Ok(true) | Err(_) => server_provider(),
    }
}

/// Returns a provider without the hybrid key exchange, whose handshake is 2.5 kB smaller.
#[must_use]
pub fn classical_provider() -> Arc<CryptoProvider> {
    let mut provider = server_provider();

    // Listing the group last would not do: rustls would still send its large key share.
    let groups = &mut Arc::make_mut(&mut provider).kx_groups;
    groups.retain(|group| group.name() != kx_group::X25519MLKEM768.name());
    provider
}

/// Makes [`client_provider`] the default of the process, for the libraries that accept no configuration. Later calls
/// change nothing.
///
/// # Errors
/// Fails if [`HYBRID_VARIABLE`] has an invalid value.
pub fn install_default_provider() -> Result<(), HybridSettingError> {
    offers_hybrid()?;

    let _already_installed = Arc::unwrap_or_clone(client_provider()).install_default();
    Ok(())
}

fn offers_hybrid() -> Result<bool, HybridSettingError> {
    let value = env::var_os(HYBRID_VARIABLE).unwrap_or_default();
    match value.to_str() {
        Some("" | "on") => Ok(true),
        Some("off") => Ok(false),
        _ => Err(HybridSettingError),
    }
}
