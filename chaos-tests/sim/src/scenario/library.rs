//! The built-in scenarios, and loading of scenarios by name or path.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use crate::scenario::format::error::FileError;
use crate::scenario::format::{FILE_BYTES_MAX, Scenario};

macro_rules! library {
    ($($name:literal),+ $(,)?) => {
        /// Names and TOML texts of the built-in scenarios.
        pub const LIBRARY: &[(&str, &str)] =
            &[$(($name, include_str!(concat!("../../../scenarios/", $name, ".toml")))),+];
    };
}

library!(
    "cable-cut",
    "full-partition",
    "ring-never-healed",
    "line",
    "bridge",
    "one-way",
    "flapping",
    "swizzle",
    "satellite",
    "shared-uplink",
    "urgent-first",
    "lossy",
    "kill-storm",
    "power-loss",
    "full-disks",
    "rollback",
    "clone",
    "wiped-disk",
    "clock-chaos",
    "cold-start",
    "newcomer",
    "revoked-key",
    "lost-node",
    "stolen-key",
    "hostile-hollow",
    "hostile-claims",
    "hostile-claims-heights",
    "hostile-lies",
    "hostile-equivocates",
    "hostile-flood",
    "hostile-backdates",
    "sneakernet",
    "slow-disks",
    "bit-rot",
    "index-rot",
    "frozen",
    "swarm",
    "backup-restore",
    "cnw-replay",
    "deletion",
    "key-changes",
    "quarantine",
    "incidents",
    "rolling-upgrade",
    "mixed-federation",
    "mixed-site",
    "root-key-lost",
    "bad-readers",
    "stale-consumers",
    "site-swarm",
    "maintenance",
    "limits",
    "power-cuts",
    "big-heal",
    "udp-blocked",
    "tcp-backlog",
);

/// A parsed scenario together with its source.
#[derive(Clone, Debug)]
pub struct LoadedScenario {
    /// The path or built-in name that it was loaded by.
    pub name: String,
    /// The TOML text.
    pub text: String,
    /// The parsed scenario.
    pub scenario: Scenario,
}

/// Loads the scenario file `name`, or the built-in scenario of that name if no such file exists.
///
/// # Errors
///
/// Fails if the file cannot be read or is not a valid scenario.
pub fn load(name: &str) -> Result<LoadedScenario, FileError> {
    let plain = name.strip_suffix(".toml").unwrap_or(name);
    let builtin = LIBRARY.iter().find(|(builtin, _)| *builtin == plain);
    let text = match (Path::new(name).is_file(), builtin) {
        (false, Some((_, text))) => (*text).to_owned(),
        _ => read_text(name, FILE_BYTES_MAX).map_err(|error| FileError {
            file: name.to_owned(),
            ..FileError::at("", format!("failed to read the file: {error}"))
        })?,
    };
    let scenario = Scenario::read(name, &text)?;
    Ok(LoadedScenario {
        name: name.to_owned(),
        text,
        scenario,
    })
}

/// Reads a text file. Fails as soon as it has more than `bytes_max` bytes.
pub(super) fn read_text(path: &str, bytes_max: usize) -> io::Result<String> {
    let mut bytes = Vec::new();
    File::open(path)?
        .take(bytes_max as u64 + 1)
        .read_to_end(&mut bytes)?;
    if bytes.len() > bytes_max {
        return Err(io::Error::other(format!(
            "it is larger than {bytes_max} bytes"
        )));
    }

    String::from_utf8(bytes).map_err(io::Error::other)
}
