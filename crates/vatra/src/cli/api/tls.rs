//! TLS client configuration: trusted CAs and the optional client certificate.

use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context as _;
use clap::Args;
use rustls::crypto::ring;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, RootCertStore};
use vatra_client::reqwest::Url;
use vatra_node::privileges::as_owner;

use crate::cli::exit::usage;

/// TLS options for connecting to a node's API.
#[derive(Debug, Default, Args)]
pub(crate) struct TlsArgs {
    /// PEM file of the CA that signed the node's certificate, for https:// (default: the system trust store).
    #[arg(long, global = true, value_name = "FILE", env = "VATRA_CA")]
    ca: Option<PathBuf>,
    /// PEM file with a client certificate and its private key, for nodes that require mutual TLS.
    #[arg(long, global = true, value_name = "FILE", env = "VATRA_CERT")]
    cert: Option<PathBuf>,
    /// Allow sending the token to a remote host without TLS (for test labs).
    #[arg(long, global = true)]
    plain: bool,
}

impl TlsArgs {
    /// Rejects a URL that would send the token unencrypted to a non-loopback host, unless `--plain` is set.
    ///
    /// URLs read from a node directory are exempt, because only lab nodes have such an address there.
    pub(crate) fn check(&self, url: &str, is_from_node_dir: bool) -> anyhow::Result<()> {
        let address = Url::parse(url).ok().filter(|url| url.scheme() == "http");
        let Some(address) = address.filter(|_| !self.plain && !is_from_node_dir) else {
            return Ok(());
        };
        let host = address
            .host_str()
            .unwrap_or_default()
            .trim_matches(['[', ']']);
        if host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback()) {
            return Ok(());
        }
        Err(usage(format!(
            "{url}: the token would be sent unencrypted; use https://, or pass --plain in a test lab"
        )))
    }

    /// Builds the TLS configuration for `url`. Returns `None` if the URL does not use TLS.
    pub(super) fn config(&self, url: &str) -> anyhow::Result<Option<ClientConfig>> {
        if !Url::parse(url).is_ok_and(|url| url.scheme() == "https") {
            return Ok(None);
        }
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(match &self.ca {
            Some(file) => certificates("--ca", file)?,
            // Ignore unreadable system certificates. If the node needs one of them, the handshake reports the failure.
            None => rustls_native_certs::load_native_certs().certs,
        });
        let builder = ClientConfig::builder_with_provider(Arc::new(ring::default_provider()))
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots);
        let Some(file) = &self.cert else {
            return Ok(Some(builder.with_no_client_auth()));
        };
        let chain = certificates("--cert", file)?;
        let invalid = |reason: String| usage(format!("--cert {}: {reason}", file.display()));
        let key = PrivateKeyDer::from_pem_slice(&as_owner(file, || fs::read(file))?)
            .map_err(|error| invalid(format!("no PEM private key found: {error}")))?;
        builder
            .with_client_auth_cert(chain, key)
            .map(Some)
            .map_err(|error| invalid(error.to_string()))
    }
}

fn certificates(option: &str, file: &Path) -> anyhow::Result<Vec<CertificateDer<'static>>> {
    let pem = as_owner(file, || fs::read(file))
        .with_context(|| format!("{option} {}", file.display()))?;
    let found: Vec<_> = CertificateDer::pem_slice_iter(&pem)
        .filter_map(Result::ok)
        .collect();
    if found.is_empty() {
        return Err(usage(format!(
            "{option} {}: no PEM certificate found",
            file.display()
        )));
    }
    Ok(found)
}
