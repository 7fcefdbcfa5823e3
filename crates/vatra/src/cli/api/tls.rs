//! TLS client configuration: trusted CAs and the optional client certificate.

use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use clap::Args;
use rustls::ClientConfig;
use vatra_client::reqwest::Url;
use vatra_config::privileges::as_owner;
use vatra_egress::address::host;
use vatra_egress::tls::{self, ClientCertificateError, Roots};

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

        let host = host(&address);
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

        let roots = match &self.ca {
            Some(file) => Roots::from_pem(&read_pem("--ca", file)?),
            None => Roots::system(),
        };
        let Some(file) = &self.cert else {
            return Ok(Some(tls::client_config(&roots)));
        };

        let pem = read_pem("--cert", file)?;
        let reason = match tls::client_config_with_certificate(&roots, &pem) {
            Ok(config) => return Ok(Some(config)),
            Err(ClientCertificateError::NoKey(error)) => {
                format!("no PEM private key found: {error}")
            }
            Err(ClientCertificateError::Unusable(error)) => error.to_string(),
        };
        Err(usage(format!("--cert {}: {reason}", file.display())))
    }
}

/// Reads the file that `option` names, and checks that it contains a certificate.
fn read_pem(option: &str, file: &Path) -> anyhow::Result<Vec<u8>> {
    let pem = as_owner(file, || fs::read(file))
        .with_context(|| format!("{option} {}", file.display()))?;
    let pem = vatra_formats::encoding::decode_lossy(&pem, None)
        .as_bytes()
        .to_vec();
    if tls::parse_certificates(&pem).is_empty() {
        return Err(usage(format!(
            "{option} {}: no PEM certificate found",
            file.display()
        )));
    }
    Ok(pem)
}
