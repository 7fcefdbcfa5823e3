//! The releases between which a test upgrades.

use std::env;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use chaos_tests::clients::{run, source_path};
use chaos_tests::lab::{Lab, LabConfig};
use chaos_tests::prerequisites::skip;

use crate::site_lab::SiteLab;

/// The variable that names the binary of the previous release.
const PREVIOUS_VARIABLE: &str = "VATRA_PREVIOUS_BIN";

/// Returns the binary of the previous release, or skips the test.
pub(super) fn previous_binary() -> Option<PathBuf> {
    let binary = env::var_os(PREVIOUS_VARIABLE);
    if binary.is_none() {
        skip(format_args!(
            "{PREVIOUS_VARIABLE} is not set; run `make chaos BASE=COMMIT`"
        ));
    }

    binary.map(PathBuf::from)
}

pub(super) struct Release {
    pub(super) binary: PathBuf,
    /// The version and the commit, such as `0.1.0+1acdab79`.
    pub(super) version: String,
    /// The directory that contains its `clients/python`.
    pub(super) tree: PathBuf,
}

impl Release {
    pub(super) fn new(binary: PathBuf) -> Result<Release> {
        let output = run(Command::new(&binary).arg("--version"))?;
        let version = output.trim().trim_start_matches("vatra ").to_owned();
        Ok(Release {
            binary,
            version,
            tree: source_path(".."),
        })
    }

    /// Founds UA, LT and PL with this release, starts `nodes`, and waits until those of UA have formed their site.
    pub(super) fn start_federation(&self, site_size: usize, nodes: &[usize]) -> Result<SiteLab> {
        let mut config = LabConfig::of(&["UA", "LT", "PL"]).with_site_size(site_size);
        config.binary = Some(self.binary.clone());
        let mut lab = Lab::new(&config)?;
        for &node in nodes {
            lab.start(node)?;
        }

        SiteLab::form_group(lab, site_size)
    }

    /// Copies the release's Python client from the Git history into the directory `tree`, and uses it from then on.
    pub(super) fn extract_python_client(&mut self, tree: &Path) -> Result<()> {
        tree.clone_into(&mut self.tree);

        let (_, commit) = self
            .version
            .split_once('+')
            .context("the version names no commit")?;
        let archive = self.tree.join("client.tar");
        run(Command::new("git")
            .args(["archive", commit, "clients/python", "-o"])
            .arg(&archive)
            .current_dir(source_path("..")))?;
        run(Command::new("tar")
            .arg("-xf")
            .arg(archive)
            .current_dir(&self.tree))
        .map(drop)
    }
}
