//! TLS client configuration: trusted CAs and the optional client certificate.

use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use clap::Args;
use rustls::crypto::ring;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use ureq::http::uri::Authority;
use ureq::tls::{Certificate, ClientCert, PrivateKey, RootCerts, TlsConfig};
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
        let address = url.trim().strip_prefix("http://").and_then(|rest| rest.parse::<Authority>().ok());
        let Some(address) = address.filter(|_| !self.plain && !is_from_node_dir) else { return Ok(()) };
        let host = address.host().trim_matches(['[', ']']);
        if host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback()) {
            return Ok(());
        }
        Err(usage(format!("{url}: the token would be sent unencrypted; use https://, or pass --plain in a test lab")))
    }

    /// Builds the TLS configuration of the HTTP client.
    pub(super) fn config(&self) -> anyhow::Result<TlsConfig> {
        let trusted = match &self.ca {
            Some(file) => certificates("--ca", file)?,
            // Ignore unreadable system certificates. If the node needs one of them, the handshake reports the failure.
            None => rustls_native_certs::load_native_certs().certs,
        };
        let trusted: Vec<_> = trusted.iter().map(|der| Certificate::from_der(der).to_owned()).collect();
        let client_cert = self.cert.as_deref().map(client_certificate).transpose()?;
        Ok(TlsConfig::builder().root_certs(RootCerts::new_with_certs(&trusted)).client_cert(client_cert).build())
    }
}

fn certificates(option: &str, file: &Path) -> anyhow::Result<Vec<CertificateDer<'static>>> {
    let pem = as_owner(file, || fs::read(file)).with_context(|| format!("{option} {}", file.display()))?;
    let found: Vec<_> = CertificateDer::pem_slice_iter(&pem).filter_map(Result::ok).collect();
    if found.is_empty() {
        return Err(usage(format!("{option} {}: no PEM certificate found", file.display())));
    }
    Ok(found)
}

fn client_certificate(file: &Path) -> anyhow::Result<ClientCert> {
    let chain = certificates("--cert", file)?;
    let invalid = |reason: String| usage(format!("--cert {}: {reason}", file.display()));
    let pem = as_owner(file, || fs::read(file))?;
    let key =
        PrivateKeyDer::from_pem_slice(&pem).map_err(|error| invalid(format!("no PEM private key found: {error}")))?;
    // Check that the key matches the certificate, because the HTTP client assumes that it does.
    CertifiedKey::from_der(chain.clone(), key, &ring::default_provider())
        .map_err(|error| invalid(error.to_string()))?;
    let chain: Vec<_> = chain.iter().map(|der| Certificate::from_der(der).to_owned()).collect();
    let key = PrivateKey::from_pem(&pem).map_err(|error| invalid(error.to_string()))?;
    Ok(ClientCert::new_with_certs(&chain, key))
}
