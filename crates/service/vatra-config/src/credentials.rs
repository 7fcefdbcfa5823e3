//! Loading of new sealing keys, tokens and the site file while the node runs, without the rest of the configuration.
//!
//! Nobody watches the result of such a load. A file that is unusable, or looks like an accident, therefore leaves the
//! previous state in place, and is reported in [`NodeConfig::load_failures`].

use std::path::Path;

use anyhow::ensure;
use vatra_protocol::charter::Charter;
use vatra_seal::SealingKeys;

use crate::layout::SEALING_DIR;
use crate::site_file::DeclaredSite;
use crate::{ApiConfig, FileVersions, NodeConfig, TokensFile, sealing};

/// Returns the versions of `tokens_file`, of `site_file` and of the sealing keys of the node in `dir`.
pub(crate) fn versions(dir: &Path, tokens_file: &Path, site_file: Option<&Path>) -> FileVersions {
    // If the keys cannot be listed, their versions differ from the earlier ones, and the load reports the error.
    let mut paths = sealing::files(dir).unwrap_or_default();
    paths.sort();
    paths.push(tokens_file.to_owned());
    paths.extend(site_file.map(Path::to_owned));
    FileVersions::of(paths)
}

impl NodeConfig {
    /// Reads the current versions of the files that the node loads by itself, for comparison with `credential_versions`.
    #[must_use]
    pub fn read_credential_versions(&self) -> FileVersions {
        versions(&self.dir, &self.api.file_tokens.path, self.site_file())
    }

    /// Returns this configuration with the sealing keys, tokens and declared entries that the files have at `versions`,
    /// or `None` if the files have changed again. The caller must apply the site's revocations.
    ///
    /// Keys and tokens are loaded independently, so that an invalid tokens file does not hold up a rekey. `charter` is
    /// the one that the node applies, which the charter file may lag behind.
    #[must_use]
    pub fn with_credentials_at(
        &self,
        versions: FileVersions,
        charter: &Charter,
    ) -> Option<NodeConfig> {
        let mut newer = self.clone();
        newer.load_failures.clear();

        match self.read_sealing_keys(charter) {
            Ok(keys) => newer.sealing.keys = keys,
            Err(error) => newer
                .load_failures
                .push(format!("the sealing keys were not loaded: {error:#}")),
        }
        match self.read_tokens() {
            Ok(api) => newer.api = api,
            Err(error) => newer
                .load_failures
                .push(format!("the tokens file was not loaded: {error:#}")),
        }
        if let Some(previous) = &self.declared {
            let current = DeclaredSite::load(previous.path.clone());
            newer.declared = Some(current.or_previous(Some(previous)));
        }

        newer.credential_versions = versions;
        (self.read_credential_versions() == newer.credential_versions).then_some(newer)
    }

    fn read_sealing_keys(&self, charter: &Charter) -> anyhow::Result<SealingKeys> {
        let keys = sealing::load(&self.dir, self.is_relay_only)?;

        if let Some(current) = charter.sealing_key(self.member) {
            ensure!(
                keys.contains(&current) || !self.sealing.keys.contains(&current),
                "the member's current key is missing from {}",
                self.dir.join(SEALING_DIR).display()
            );
        }
        Ok(keys)
    }

    fn read_tokens(&self) -> anyhow::Result<ApiConfig> {
        let previous = &self.api.file_tokens;
        let file = TokensFile::read(&previous.path)?;

        // An empty file is valid TOML, and is also what an interrupted copy leaves.
        let is_blank = file.text().trim().is_empty() || !previous.path.exists();
        let is_in_use = previous
            .tokens
            .iter()
            .any(|it| self.api.tokens.contains(it));
        ensure!(
            !(is_blank && is_in_use),
            "{} is empty or missing",
            previous.path.display()
        );

        let mut api = self.api.clone();
        api.tokens = api.inline_tokens.tokens.clone();
        api.revoked_tokens.clear();
        api.file_tokens = file.load_into(&mut api.tokens)?;
        ensure!(
            !(api.tokens.is_empty() && api.file_tokens.is_supplied && is_in_use),
            "{} lists no token",
            previous.path.display()
        );

        Ok(api)
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::PathBuf;

    use super::*;
    use crate::keys::{Key, KeyKind, Purpose};
    use crate::{CONFIG_FILE, PeerDiscovery, TOKENS_FILE, testing};

    fn node() -> (tempfile::TempDir, PathBuf) {
        let home = tempfile::tempdir().unwrap();
        let mut dirs = testing::lab(home.path(), &["UA"], 4100, PeerDiscovery::Charter);
        (home, dirs.remove(0))
    }

    fn table(name: &str) -> String {
        let sha256 = "07".repeat(32);
        format!("[[api.token]]\nname = '{name}'\nsha256 = '{sha256}'\nrole = 'subscriber'\n")
    }

    fn load_changes(running: &NodeConfig) -> NodeConfig {
        let versions = running.read_credential_versions();
        assert_ne!(versions, running.credential_versions);
        running
            .with_credentials_at(versions, &running.charter)
            .unwrap()
    }

    #[test]
    fn unusable_tokens_file_keeps_tokens_and_does_not_hold_up_keys() {
        let (_home, dir) = node();
        let path = dir.join(TOKENS_FILE);
        fs::write(&path, table("desk")).unwrap();
        let running = NodeConfig::load(&dir).unwrap();

        let key = Key::random(KeyKind::Sealing, Purpose::Lab).unwrap();
        sealing::add(&dir, &[key]).unwrap();
        fs::write(dir.join(CONFIG_FILE), "half an edit").unwrap();

        let whole = table("siem");
        for text in [Some(&whole[..40]), Some(&table("admin")), Some(""), None] {
            match text {
                Some(text) => fs::write(&path, text).unwrap(),
                None => fs::remove_file(&path).unwrap(),
            }

            let newer = load_changes(&running);
            assert_eq!(newer.api.tokens, running.api.tokens);
            assert_eq!(newer.sealing.keys.public().count(), 1);
            assert_eq!(newer.load_failures.len(), 1, "{text:?}");
            assert!(newer.load_failures[0].contains(TOKENS_FILE));
        }
    }

    #[test]
    fn half_written_key_keeps_keys_and_does_not_hold_up_tokens() {
        let (_home, dir) = node();
        let key = Key::random(KeyKind::Sealing, Purpose::Lab).unwrap();
        sealing::add(&dir, &[key]).unwrap();
        let running = NodeConfig::load(&dir).unwrap();

        let broken = dir.join(SEALING_DIR).join("sealing-new.key");
        fs::write(&broken, "kind = ").unwrap();
        fs::write(dir.join(TOKENS_FILE), table("desk")).unwrap();

        let failed = load_changes(&running);
        assert_eq!(failed.sealing, running.sealing);
        assert_eq!(failed.api.tokens.len(), 2);
        assert!(failed.load_failures[0].contains("sealing-new.key"));

        fs::remove_file(broken).unwrap();
        assert!(load_changes(&failed).load_failures.is_empty());
    }

    #[test]
    fn files_that_change_during_a_load_are_not_applied() {
        let (_home, dir) = node();
        let running = NodeConfig::load(&dir).unwrap();
        let versions = running.read_credential_versions();

        fs::write(dir.join(TOKENS_FILE), table("desk")).unwrap();
        assert!(
            running
                .with_credentials_at(versions, &running.charter)
                .is_none()
        );
    }
}
