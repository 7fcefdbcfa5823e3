//! Loading of trusted certificate authorities.

use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::{self, PemObject};

use super::parse_certificates;

/// How long one scan of the system's certificates is reused. A newly installed authority is trusted after this time.
const SCAN_LIFETIME: Duration = Duration::from_secs(3);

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

    /// Returns the authorities that the operating system trusts. This blocks on file I/O.
    ///
    /// A scan reads hundreds of files, and a site checks up to a hundred entries in a row, so the result is cached for a
    /// few seconds.
    #[must_use]
    pub fn system() -> Roots {
        static CACHE: Mutex<ScanCache> = Mutex::new(ScanCache(None));

        let mut cache = CACHE.lock().unwrap_or_else(PoisonError::into_inner);
        cache.get(Instant::now(), || {
            let mut roots = Roots::empty();
            roots.add(rustls_native_certs::load_native_certs().certs);
            roots
        })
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
        let system = Roots::system();
        Arc::make_mut(&mut self.0).extend(system.0.roots.iter().cloned());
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

/// The result of the latest scan of the system's certificates, and its time.
struct ScanCache(Option<(Instant, Roots)>);

impl ScanCache {
    /// Returns the cached result, or that of `scan` if there is none or it has expired.
    fn get(&mut self, now: Instant, scan: impl FnOnce() -> Roots) -> Roots {
        if let Some((scanned_at, roots)) = &self.0
            && now.duration_since(*scanned_at) < SCAN_LIFETIME
        {
            return roots.clone();
        }

        let roots = scan();
        self.0 = Some((now, roots.clone()));
        roots
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scan_is_reused_until_it_expires() {
        let mut cache = ScanCache(None);
        let start = Instant::now();
        let first = cache.get(start, Roots::empty);

        let reused = cache.get(start + SCAN_LIFETIME / 2, Roots::empty);
        assert!(Arc::ptr_eq(&first.0, &reused.0));

        let renewed = cache.get(start + SCAN_LIFETIME, Roots::empty);
        assert!(!Arc::ptr_eq(&first.0, &renewed.0));
    }
}
