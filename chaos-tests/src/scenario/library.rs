//! The scenarios that come with the program.

use std::path::Path;

use crate::scenario::format::Scenario;
use crate::scenario::format::error::FileError;

macro_rules! library {
    ($($name:literal),+ $(,)?) => {
        /// Names and texts of the scenarios.
        pub const LIBRARY: &[(&str, &str)] =
            &[$(($name, include_str!(concat!("../../scenarios/", $name, ".toml")))),+];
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
    "stolen-key",
    "hostile-hollow",
    "hostile-claims",
    "hostile-claims-heights",
    "hostile-lies",
    "hostile-equivocates",
    "hostile-flood",
    "sneakernet",
    "slow-disks",
    "bit-rot",
    "index-rot",
    "frozen",
    "swarm",
    "backup-restore",
    "cnw-replay",
    "rolling-upgrade",
    "root-key-lost",
    "bad-readers",
    "limits",
    "power-cuts",
    "big-heal",
);

/// A scenario with where it came from.
#[derive(Clone, Debug)]
pub struct LoadedScenario {
    /// How it was named.
    pub name: String,
    /// Its text.
    pub text: String,
    /// What it says.
    pub scenario: Scenario,
}

/// The scenario of a file, or of the library.
///
/// # Errors
/// The file cannot be read, or is no scenario.
pub fn load(name: &str) -> Result<LoadedScenario, FileError> {
    let plain = name.strip_suffix(".toml").unwrap_or(name);
    let builtin = LIBRARY.iter().find(|(builtin, _)| *builtin == plain);
    let text = match (Path::new(name).is_file(), builtin) {
        (false, Some((_, text))) => (*text).to_owned(),
        _ => std::fs::read_to_string(name).map_err(|error| FileError {
            file: name.to_owned(),
            ..FileError::at("", format!("failed to read the file: {error}"))
        })?,
    };
    let scenario = Scenario::read(name, &text)?;
    Ok(LoadedScenario { name: name.to_owned(), text, scenario })
}
