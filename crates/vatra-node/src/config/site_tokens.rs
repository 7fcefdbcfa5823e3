//! API tokens that every reading node of a site accepts.
//!
//! `vatra token add --site` marks a token in one node's `tokens.toml`. That node copies the token's table into the site's
//! state, from which all nodes take it. No API route creates a token, so a stolen one cannot be used to make another.

use std::collections::BTreeMap;
use std::path::Path;

use vatra_model::codec;
use vatra_site::{SavedLedger, SharedToken, Site, SiteState};

use super::{ApiConfig, TokenConfig};
use crate::site::ledger_file;

/// Returns the site's tokens as the node in `dir` has last saved them.
#[must_use]
pub fn saved(dir: &Path) -> Vec<TokenConfig> {
    let SavedLedger::Current(bytes) = ledger_file::load(dir, true) else {
        return Vec::new();
    };
    valid(&codec::decode_serde(&bytes, "the site's state").unwrap_or_default())
}

/// Shares the site tokens of `config` with `site`, and then updates `config` from the site's state.
pub(crate) fn synchronise(config: &mut ApiConfig, site: &Site) {
    let revoked = site.read(|state| state.revoked_tokens.clone());
    let mut shared = BTreeMap::new();
    for token in config.tokens.iter().filter(|token| token.site) {
        let entry = SharedToken {
            created: token.created.unwrap_or_default(),
            is_revoked: token.is_revoked(&revoked),
            definition: token.to_table(),
        };
        shared.insert(token.name.clone(), entry);
    }

    site.share_tokens(shared);
    site.read(|state| config.apply_site_state(state));
}

/// Returns the tokens in `state` that are not revoked.
pub(super) fn valid(state: &SiteState) -> Vec<TokenConfig> {
    state
        .tokens
        .values()
        .filter(|shared| !shared.is_revoked)
        .filter_map(|shared| TokenConfig::from_table(&shared.definition))
        .filter(|token| token.site && !token.is_revoked(&state.revoked_tokens))
        .collect()
}
