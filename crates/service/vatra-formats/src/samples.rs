//! Fictional documents in the formats of real feeds, embedded so that the demo and the benchmarks need no source tree.

/// A document that [`import`](crate::import::import) accepts.
#[derive(Debug)]
pub struct Sample {
    /// Name of the file, without a directory.
    pub file_name: &'static str,
    /// The document, as JSON.
    pub content: &'static str,
}

/// Sixty entries in the format of CISA's Known Exploited Vulnerabilities catalogue.
pub static KEV: Sample = Sample {
    file_name: "kev-extract.json",
    content: include_str!("../data/kev/kev-extract.json"),
};

/// Two MISP events.
pub static MISP_EVENTS: [Sample; 2] = [
    Sample {
        file_name: "wiper.json",
        content: include_str!("../data/misp/wiper.json"),
    },
    Sample {
        file_name: "espionage.json",
        content: include_str!("../data/misp/espionage.json"),
    },
];
