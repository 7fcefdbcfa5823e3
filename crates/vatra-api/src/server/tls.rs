//! TLS with the site's own certificate. Its files are read again once they have changed, so that a renewal needs neither
//! a restart nor anybody who thinks of it.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use rustls::crypto::ring;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::version::TLS13;
use rustls::{RootCertStore, ServerConfig};
use thiserror::Error;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use vatra_model::WallMs;
use x509_cert::certificate::{CertificateInner, Raw};
use x509_cert::der::Decode as _;
use x509_cert::time::Time;

use crate::problem::Problem;

/// Longest time for which a change of the files goes unnoticed while clients come.
const FILE_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// First byte of a client that speaks TLS (RFC 8446, section 5.1).
const HANDSHAKE: u8 = 22;
/// Largest file that is read.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The PEM files of a site for TLS.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// The certificate, followed by those that lead to its root.
    pub certificate: PathBuf,
    /// Its private key.
    pub key: PathBuf,
    /// Authorities whose clients are served; without it no client needs a certificate.
    pub client_ca: Option<PathBuf>,
}

/// A file of [`TlsFiles`] cannot be used.
#[derive(Debug, Error)]
#[error("{}: {reason}", file.display())]
struct TlsError {
    file: PathBuf,
    reason: String,
}

/// A certificate with its key, as its files have it now. While they are of no use from the start, nobody is served.
#[derive(Debug)]
pub struct Tls {
    files: TlsFiles,
    state: Mutex<TlsState>,
}

#[derive(Debug)]
struct TlsState {
    loaded: Option<LoadedConfig>,
    versions: Vec<Option<FileVersion>>,
    checked_at: Instant,
    /// Why the files cannot be used as they are.
    error: Option<String>,
}

#[derive(Clone, Debug)]
struct LoadedConfig {
    config: Arc<ServerConfig>,
    not_before: WallMs,
    not_after: WallMs,
}

/// When a file or its permissions changed, and which file it is: a renewal may put another in its place.
type FileVersion = (i64, i64, u64);

impl Tls {
    /// Reads the files. If they cannot be used, [`Tls::error`] says why, and they are read again as if they had changed: a
    /// certificate must not keep a node from running.
    #[must_use]
    pub fn open(files: TlsFiles) -> Tls {
        let state = TlsState { loaded: None, versions: Vec::new(), checked_at: Instant::now(), error: None };
        let tls = Tls { files, state: Mutex::new(state) };
        tls.refresh();
        tls
    }

    /// Where the certificate comes from.
    #[must_use]
    pub fn files(&self) -> &TlsFiles {
        &self.files
    }

    /// When the certificate that clients are shown begins and when it expires; `None` if there is none, and nobody is served.
    #[must_use]
    pub fn validity(&self) -> Option<(WallMs, WallMs)> {
        self.current().loaded.as_ref().map(|loaded| (loaded.not_before, loaded.not_after))
    }

    /// Why the files cannot be used as they are. Clients are shown the certificate that was there before, if one was.
    #[must_use]
    pub fn error(&self) -> Option<String> {
        self.current().error.clone()
    }

    /// Reads the files again at once if they have changed.
    pub fn refresh(&self) {
        drop(self.reload_if_stale(Duration::ZERO));
    }

    /// What the files say, or said a moment ago.
    fn current(&self) -> MutexGuard<'_, TlsState> {
        self.reload_if_stale(FILE_CHECK_INTERVAL)
    }

    /// What the files say, or said at most `age` ago.
    fn reload_if_stale(&self, max_age: Duration) -> MutexGuard<'_, TlsState> {
        let mut current = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        if current.checked_at.elapsed() < max_age {
            return current;
        }
        current.checked_at = Instant::now();
        // First, so that a change while they are read is noticed.
        let versions = self.files.versions();
        if versions == current.versions && current.error.is_none() {
            return current;
        }
        current.versions = versions;
        match self.files.load() {
            Ok(loaded) => (current.loaded, current.error) = (Some(loaded), None),
            // Certificate and key change one after the other: the second change mends it.
            Err(error) => {
                let error = Some(error.to_string());
                if error != current.error {
                    tracing::warn!(error, "failed to load API certificate, keeping the previous one if any");
                }
                current.error = error;
            }
        }
        current
    }

    /// Shakes hands with a client; `None` if that fails, which is the client's affair.
    pub(super) async fn accept(self: Arc<Tls>, mut stream: TcpStream) -> Option<TlsStream<TcpStream>> {
        let mut first = [0];
        stream.peek(&mut first).await.ok().filter(|bytes| *bytes == 1)?;
        if first != [HANDSHAKE] {
            let problem = Problem::bad_request("this port requires TLS: use https://");
            let _best_effort = stream.write_all(&problem.into_raw_response()).await;
            return None;
        }
        let config = move || self.current().loaded.as_ref().map(|loaded| Arc::clone(&loaded.config));
        let config = tokio::task::spawn_blocking(config).await.ok()??;
        let handshake = TlsAcceptor::from(config).accept(stream).await;
        handshake.inspect_err(|error| tracing::debug!(%error, "TLS handshake with API client failed")).ok()
    }
}

impl TlsFiles {
    fn versions(&self) -> Vec<Option<FileVersion>> {
        let version = |path: &PathBuf| {
            let file = fs::metadata(path).ok()?;
            Some((file.ctime(), file.ctime_nsec(), file.ino()))
        };
        [&self.certificate, &self.key].into_iter().chain(&self.client_ca).map(version).collect()
    }

    fn load(&self) -> Result<LoadedConfig, TlsError> {
        let chain = certificates(&self.certificate)?;
        let (not_before, not_after) = validity(&chain[0]).map_err(|reason| file_error(&self.certificate, reason))?;
        let key = PrivateKeyDer::from_pem_slice(&read(&self.key)?)
            .map_err(|error| file_error(&self.key, format!("no valid PEM private key found: {error}")))?;
        let provider = Arc::new(ring::default_provider());
        let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[&TLS13])
            .expect("the ring provider supports TLS 1.3");
        let builder = match &self.client_ca {
            None => builder.with_no_client_auth(),
            Some(file) => {
                let mut roots = RootCertStore::empty();
                for certificate in certificates(file)? {
                    roots.add(certificate).map_err(|error| file_error(file, error))?;
                }
                let verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider).build();
                builder.with_client_cert_verifier(verifier.map_err(|error| file_error(file, error))?)
            }
        };
        let mut config = builder.with_single_cert(chain, key).map_err(|error| match error {
            rustls::Error::InconsistentKeys(_) => file_error(
                &self.key,
                format!("private key does not match the certificate in {}", self.certificate.display()),
            ),
            error => file_error(&self.certificate, error),
        })?;
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(LoadedConfig { config: Arc::new(config), not_before, not_after })
    }
}

fn file_error(file: &Path, reason: impl ToString) -> TlsError {
    TlsError { file: file.to_owned(), reason: reason.to_string() }
}

fn read(file: &Path) -> Result<Vec<u8>, TlsError> {
    let bytes = fs::metadata(file).map_err(|error| file_error(file, error))?.len();
    if bytes > FILE_BYTES_MAX {
        return Err(file_error(file, format!("PEM file is too large: {bytes} bytes, maximum {FILE_BYTES_MAX}")));
    }
    fs::read(file).map_err(|error| file_error(file, error))
}

/// The certificates of a file, at least one.
fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let pem = read(file)?;
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&pem).collect();
    match chain {
        Ok(chain) if !chain.is_empty() => Ok(chain),
        Ok(_) => Err(file_error(file, "no PEM certificate found")),
        Err(error) => Err(file_error(file, format!("no valid PEM certificate found: {error}"))),
    }
}

fn validity(certificate: &CertificateDer<'_>) -> Result<(WallMs, WallMs), String> {
    let parsed = CertificateInner::<Raw>::from_der(certificate).map_err(|error| error.to_string())?;
    let to_wall_ms = |time: Time| WallMs(time.to_unix_duration().as_secs().saturating_mul(1000));
    let validity = parsed.tbs_certificate().validity();
    Ok((to_wall_ms(validity.not_before), to_wall_ms(validity.not_after)))
}
