//! Loading of trusted certificate authorities.

use std::path::Path;
use std::sync::Arc;

use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::{self, PemObject};

use super::parse_certificates;

/// A set of trusted certificate authorities. Cloning is cheap.
///
/// Unreadable certificates are skipped. If a server needs one of them, the handshake reports the failure.
#[derive(Clone, Debug)]
pub struct Roots(Arc<RootCertStore>);

impl Roots {
    /// Returns the empty set, with which every handshake fails.
    #[must_use]
    pub fn empty() -> Roots {
        Roots(Arc::new(RootCertStore::empty()))
    }

    /// Reads the authorities that the operating system trusts. This blocks on file I/O.
    #[must_use]
    pub fn system() -> Roots {
        let mut roots = Roots::empty();
        roots.add_system();
        roots
    }

    /// Returns only the authorities in `pem`.
    #[must_use]
    pub fn from_pem(pem: &[u8]) -> Roots {
        let mut roots = Roots::empty();
        roots.add(parse_certificates(pem));
        roots
    }

    /// Adds the authorities that the operating system trusts. This blocks on file I/O.
    pub fn add_system(&mut self) {
        self.add(rustls_native_certs::load_native_certs().certs);
    }

    /// Adds the authorities in a PEM file, and returns their number.
    ///
    /// # Errors
    /// Fails if the file cannot be opened.
    pub fn add_file(&mut self, path: &Path) -> Result<usize, pem::Error> {
        let certificates = CertificateDer::pem_file_iter(path)?.flatten();
        Ok(self.add(certificates))
    }

    /// Returns whether no authority is trusted.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn store(&self) -> Arc<RootCertStore> {
        self.0.clone()
    }

    fn add(&mut self, certificates: impl IntoIterator<Item = CertificateDer<'static>>) -> usize {
        let (added, _skipped) = Arc::make_mut(&mut self.0).add_parsable_certificates(certificates);
        added
    }
}
