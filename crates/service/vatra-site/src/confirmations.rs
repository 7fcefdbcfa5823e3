//! Confirmation of this node's revocations by its siblings, and the search for tokens of the same name
//! (docs/design/access.md).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use vatra_protocol::NodeKey;

use crate::messages::{Request, Response};
use crate::site::Shared;
use crate::state::Revocations;

/// Maximum time to wait for a revocation to be saved, on this node or on a sibling.
const REVOCATION_TIMEOUT: Duration = Duration::from_secs(3);
/// Interval at which the siblings are asked for the confirmations that are missing.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// What a sibling has answered about a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Confirmation {
    /// It has saved this node's revocations, and accepts no token of that name.
    Confirmed,
    /// It has saved them, but accepts another token of that name.
    Namesake,
    /// It has not answered in time.
    Missing,
}

/// Adds revocations that this node has made to its ledger. Returns whether they were saved.
pub(crate) async fn revoke(shared: &Shared, revoked: &Revocations, name: Option<&str>) -> bool {
    update_siblings(shared);

    let now = shared.host.now();
    let ledger = &shared.ledger;
    ledger.add_revocations(revoked, |shares| shares.add_own(revoked, name, now));
    is_saved(shared).await
}

/// Adds revocations that the node `from` has made to the ledger.
pub(crate) fn receive(shared: &Shared, from: NodeKey, revoked: &Revocations) {
    let host = &shared.host;
    shared.ledger.add_revocations(revoked, |shares| {
        shares.add_received(from, revoked, host.now(), |key| host.is_revoked(key))
    });
}

/// Handles [`Request::Revoke`].
pub(crate) async fn save(
    shared: &Shared,
    from: NodeKey,
    revoked: &Revocations,
) -> Option<Response> {
    receive(shared, from, revoked);

    // A full share drops its oldest revocation, which may be one of these.
    let is_kept = shared.ledger.shares().has_received(&from, revoked);
    (is_kept && is_saved(shared).await).then_some(Response::Revoked)
}

/// Handles [`Request::HasToken`]. A node that has not loaded its tokens yet does not respond.
pub(crate) fn find_token(shared: &Shared, name: &str) -> Option<Response> {
    let sha256 = shared.tokens.lock().as_ref()?.get(name).cloned();
    let is_accepted = sha256.is_some_and(|sha256| !shared.ledger.is_token_revoked(&sha256));
    Some(Response::HasToken(is_accepted))
}

/// Has every sibling save this node's revocations, and asks it for a token called `name`.
pub(crate) async fn confirm_name(
    shared: &Arc<Shared>,
    name: &str,
) -> BTreeMap<NodeKey, Confirmation> {
    let mut calls = JoinSet::new();
    for node in all_siblings(shared) {
        let shared = shared.clone();
        let name = name.to_owned();
        calls.spawn(async move { (node, confirm_name_at(&shared, node, &name).await) });
    }
    calls.join_all().await.into_iter().collect()
}

async fn confirm_name_at(shared: &Shared, node: NodeKey, name: &str) -> Confirmation {
    if !send_own(shared, node).await {
        return Confirmation::Missing;
    }
    let Some(has_token) = has_token(shared, node, name).await else {
        return Confirmation::Missing;
    };

    // The caller tells the operator, who may want to keep the other token.
    shared
        .ledger
        .update_shares(|shares| shares.forget_name(&node, name));
    if has_token {
        Confirmation::Namesake
    } else {
        Confirmation::Confirmed
    }
}

/// Asks the siblings for the confirmations that are missing. Never returns.
pub(crate) async fn collect(shared: Arc<Shared>) {
    loop {
        sleep(RETRY_INTERVAL).await;
        if shared.ledger.shares().version == 0 {
            continue;
        }

        update_siblings(&shared);
        let mut calls = JoinSet::new();
        for sibling in shared.host.siblings() {
            if sibling.is_linked {
                calls.spawn(collect_from(shared.clone(), sibling.key));
            }
        }
        calls.join_all().await;
    }
}

async fn collect_from(shared: Arc<Shared>, node: NodeKey) {
    let (version, progress) = {
        let shares = shared.ledger.shares();
        (shares.version, shares.siblings.get(&node).cloned())
    };
    let Some(progress) = progress else {
        return;
    };

    if progress.version < version && !send_own(&shared, node).await {
        return;
    }

    for name in &progress.names {
        match has_token(&shared, node, name).await {
            Some(true) => {}
            Some(false) => shared
                .ledger
                .update_shares(|shares| shares.forget_name(&node, name)),
            None => return,
        }
    }
}

/// Sends all revocations that this node has made to `node`. Returns whether it has saved them.
async fn send_own(shared: &Shared, node: NodeKey) -> bool {
    let (version, chunks) = {
        let shares = shared.ledger.shares();
        (shares.version, shares.own.chunks())
    };

    for chunk in chunks {
        let response =
            shared
                .rpc
                .call_with_retries(node, Request::Revoke(chunk), REVOCATION_TIMEOUT);
        if !matches!(response.await, Some(Response::Revoked)) {
            return false;
        }
    }

    shared
        .ledger
        .update_shares(|shares| shares.confirm(&node, version));
    true
}

async fn has_token(shared: &Shared, node: NodeKey, name: &str) -> Option<bool> {
    let request = Request::HasToken(name.to_owned());
    match shared
        .rpc
        .call_with_retries(node, request, REVOCATION_TIMEOUT)
        .await?
    {
        Response::HasToken(has_token) => Some(has_token),
        _ => None,
    }
}

async fn is_saved(shared: &Shared) -> bool {
    timeout(REVOCATION_TIMEOUT, shared.ledger.flushed())
        .await
        .unwrap_or(false)
}

/// Returns the siblings, including those that have not linked since this node started.
pub(crate) fn all_siblings(shared: &Shared) -> Vec<NodeKey> {
    update_siblings(shared);
    Vec::from_iter(shared.ledger.shares().siblings.keys().copied())
}

/// Records in the ledger which nodes must confirm.
fn update_siblings(shared: &Shared) {
    let host = &shared.host;
    let mut known = BTreeMap::new();

    // After a restart, the host may not know a sibling until it links again, but the group remembers it.
    let members = shared.members().into_iter().map(|(key, _)| key);
    for key in host.siblings().iter().map(|it| it.key).chain(members) {
        known.insert(key, host.display_name(&key));
    }

    let is_retired = |key: &NodeKey| *key == shared.me || host.is_revoked(key);
    shared
        .ledger
        .update_shares(|shares| shares.update_siblings(known, is_retired));
}
