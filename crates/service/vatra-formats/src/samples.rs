//! Real public documents, embedded so that the demo and the benchmarks need no source tree.
//!
//! `data/NOTICE.md` gives their sources and licences. Their indicators are years old; do not use them for blocking.

/// A document that [`import`](crate::import::import) accepts.
#[derive(Debug)]
pub struct Sample {
    /// Name of the file, without a directory.
    pub file_name: &'static str,
    /// The document, as JSON.
    pub content: &'static str,
}

/// The first 60 entries of CISA's Known Exploited Vulnerabilities catalogue of 2025-08-25.
pub static KEV: Sample = Sample {
    file_name: "kev-extract.json",
    content: include_str!("../data/kev/kev-extract.json"),
};

/// Two MISP events from ESET's public indicator repository.
pub static MISP_EVENTS: [Sample; 2] = [
    Sample {
        file_name: "misp-telebots.json",
        content: include_str!("../data/misp/misp-telebots.json"),
    },
    Sample {
        file_name: "misp-turla-crutch-event.json",
        content: include_str!("../data/misp/misp-turla-crutch-event.json"),
    },
];
