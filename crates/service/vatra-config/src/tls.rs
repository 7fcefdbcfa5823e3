//! The certificate of the API's TLS listener.
//!
//! The PEM files are reloaded automatically when they change, so renewing a certificate needs no restart.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::version::TLS13;
use rustls::{RootCertStore, ServerConfig};
use thiserror::Error;
use vatra_protocol::WallMs;
use x509_cert::certificate::{CertificateInner, Raw};
use x509_cert::der::Decode as _;
use x509_cert::time::Time;

use crate::FileVersions;

/// Minimum interval between checks for changed files. Checks run on demand, for example when a client connects.
const FILE_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// Maximum size of a PEM file, in bytes.
const FILE_BYTES_MAX: u64 = 1 << 20;

const CERTIFICATE_FILE: &str = "certificate_file";
const KEY_FILE: &str = "key_file";
const CLIENT_CA_FILE: &str = "client_ca_file";

/// Paths of the PEM files that configure TLS.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// Server certificate, followed by its intermediate certificates.
    pub certificate: PathBuf,
    /// Private key of the server certificate.
    pub key: PathBuf,
    /// CA certificates for client authentication (mutual TLS). If `None`, clients need no certificate.
    pub client_ca: Option<PathBuf>,
}

/// Error returned when one of the [`TlsFiles`] cannot be loaded.
#[derive(Debug, Error)]
#[error("{setting}: {reason}")]
struct TlsError {
    /// The setting that names the file. Its value is not quoted, because it may be the key instead of its path.
    setting: &'static str,
    reason: String,
}

/// TLS server configuration that reloads itself when its files change.
///
/// Until the files have loaded successfully once, all handshakes fail.
#[derive(Debug)]
pub struct Tls {
    files: TlsFiles,
    state: Mutex<TlsState>,
}

#[derive(Debug)]
struct TlsState {
    loaded: Option<LoadedConfig>,
    versions: FileVersions,
    checked_at: Instant,
    /// Error from the latest attempt to load the files.
    error: Option<String>,
}

#[derive(Clone, Debug)]
struct LoadedConfig {
    config: Arc<ServerConfig>,
    not_before: WallMs,
    not_after: WallMs,
}

impl Tls {
    /// Loads the files.
    ///
    /// This never fails, because a bad certificate must not prevent the node from running. [`Tls::error`] reports any
    /// failure, and loading is retried at every check.
    #[must_use]
    pub fn open(files: TlsFiles) -> Tls {
        let state = TlsState {
            loaded: None,
            versions: FileVersions::default(),
            checked_at: Instant::now(),
            error: None,
        };
        let tls = Tls {
            files,
            state: Mutex::new(state),
        };
        tls.refresh();
        tls
    }

    /// Returns the paths of the PEM files.
    #[must_use]
    pub fn files(&self) -> &TlsFiles {
        &self.files
    }

    /// Returns the start and end of the served certificate's validity period, or `None` if no certificate has loaded.
    #[must_use]
    pub fn validity(&self) -> Option<(WallMs, WallMs)> {
        self.current()
            .loaded
            .as_ref()
            .map(|loaded| (loaded.not_before, loaded.not_after))
    }

    /// Returns the error from the latest attempt to load the files. The previous certificate, if any, remains in use.
    #[must_use]
    pub fn error(&self) -> Option<String> {
        self.current().error.clone()
    }

    /// Returns the configuration for a new connection, or `None` if no certificate has loaded. It may read the files.
    #[must_use]
    pub fn server_config(&self) -> Option<Arc<ServerConfig>> {
        self.current()
            .loaded
            .as_ref()
            .map(|loaded| Arc::clone(&loaded.config))
    }

    /// Checks the files immediately and reloads them if they have changed.
    pub fn refresh(&self) {
        drop(self.reload_if_stale(Duration::ZERO));
    }

    /// Returns the state, checking the files first if `FILE_CHECK_INTERVAL` has elapsed.
    fn current(&self) -> MutexGuard<'_, TlsState> {
        self.reload_if_stale(FILE_CHECK_INTERVAL)
    }

    /// Returns the state, checking the files first unless the last check was less than `max_age` ago.
    fn reload_if_stale(&self, max_age: Duration) -> MutexGuard<'_, TlsState> {
        let mut current = self.state.lock();
        if current.checked_at.elapsed() < max_age {
            return current;
        }

        current.checked_at = Instant::now();

        let versions = self.files.versions();
        if versions == current.versions && current.error.is_none() {
            return current;
        }

        current.versions = versions;
        match self.files.load() {
            Ok(loaded) => {
                current.loaded = Some(loaded);
                current.error = None;
            }
            // A renewal replaces the certificate and key separately, so a mismatch may be temporary.
            Err(error) => {
                let error = Some(error.to_string());
                if error != current.error {
                    tracing::warn!(
                        error,
                        "failed to load TLS certificate, keeping the previous one if any"
                    );
                }
                current.error = error;
            }
        }

        current
    }
}

impl TlsFiles {
    fn versions(&self) -> FileVersions {
        let required = [&self.certificate, &self.key];
        FileVersions::of(required.into_iter().chain(&self.client_ca))
    }

    fn load(&self) -> Result<LoadedConfig, TlsError> {
        let chain = certificates(CERTIFICATE_FILE, &self.certificate)?;
        let (not_before, not_after) =
            validity(&chain[0]).map_err(|reason| file_error(CERTIFICATE_FILE, reason))?;
        let key = PrivateKeyDer::from_pem_slice(&read(KEY_FILE, &self.key)?).map_err(|error| {
            file_error(KEY_FILE, format!("no valid PEM private key found: {error}"))
        })?;

        let provider = vatra_egress::tls::server_provider();
        let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&TLS13])
            .expect("the provider supports TLS 1.3");
        let builder = match &self.client_ca {
            None => builder.with_no_client_auth(),
            Some(file) => {
                let mut roots = RootCertStore::empty();
                for certificate in certificates(CLIENT_CA_FILE, file)? {
                    roots
                        .add(certificate)
                        .map_err(|error| file_error(CLIENT_CA_FILE, error))?;
                }

                let verifier =
                    WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider).build();
                builder.with_client_cert_verifier(
                    verifier.map_err(|error| file_error(CLIENT_CA_FILE, error))?,
                )
            }
        };

        let mut config = builder
            .with_single_cert(chain, key)
            .map_err(|error| match error {
                rustls::Error::InconsistentKeys(_) => {
                    file_error(KEY_FILE, "private key does not match the certificate")
                }
                error => file_error(CERTIFICATE_FILE, error),
            })?;
        config.alpn_protocols = vec![b"http/1.1".to_vec()];

        Ok(LoadedConfig {
            config: Arc::new(config),
            not_before,
            not_after,
        })
    }
}

fn file_error(setting: &'static str, reason: impl ToString) -> TlsError {
    TlsError {
        setting,
        reason: reason.to_string(),
    }
}

fn read(setting: &'static str, file: &Path) -> Result<Vec<u8>, TlsError> {
    let bytes = fs::metadata(file)
        .map_err(|error| file_error(setting, error))?
        .len();
    if bytes > FILE_BYTES_MAX {
        return Err(file_error(
            setting,
            format!("PEM file is too large: {bytes} bytes, maximum {FILE_BYTES_MAX}"),
        ));
    }

    // PEM is ASCII, but the text around it, such as a subject, can be in any code page.
    let bytes = fs::read(file).map_err(|error| file_error(setting, error))?;
    Ok(vatra_formats::encoding::decode_lossy(&bytes, None)
        .as_bytes()
        .to_vec())
}

/// Reads all certificates from a PEM file. Fails if there are none.
fn certificates(
    setting: &'static str,
    file: &Path,
) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let pem = read(setting, file)?;
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&pem).collect();
    match chain {
        Ok(chain) if !chain.is_empty() => Ok(chain),
        Ok(_) => Err(file_error(setting, "no PEM certificate found")),
        Err(error) => Err(file_error(
            setting,
            format!("no valid PEM certificate found: {error}"),
        )),
    }
}

/// Returns the start and the end of the validity of the first certificate in `pem`, or `None` if it has no valid one.
#[must_use]
pub fn certificate_validity(pem: &str) -> Option<(WallMs, WallMs)> {
    let certificate = CertificateDer::from_pem_slice(pem.as_bytes()).ok()?;
    validity(&certificate).ok()
}

fn validity(certificate: &CertificateDer<'_>) -> Result<(WallMs, WallMs), String> {
    let parsed =
        CertificateInner::<Raw>::from_der(certificate).map_err(|error| error.to_string())?;
    let to_wall_ms = |time: Time| WallMs(time.to_unix_duration().as_secs().saturating_mul(1000));
    let validity = parsed.tbs_certificate().validity();
    Ok((
        to_wall_ms(validity.not_before),
        to_wall_ms(validity.not_after),
    ))
}
