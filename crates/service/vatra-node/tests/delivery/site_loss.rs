//! What a site reports after it has lost every disk.

use serde_json::json;
use vatra_api_types::FindingCode;
use vatra_stream::Start;

use crate::federation::{Federation, admin};
use crate::{advance, in_paused_time};

/// Restarts every node of the site on an empty disk, and waits for the end of the startup grace.
async fn lose_every_disk(federation: &mut Federation) {
    for index in 0..federation.site_size() {
        federation.lose_disk(index).await;
    }
    federation.heal().await;
    advance(20).await;
}

/// Follows the subscription `siem` as a client, which creates it if it is absent.
async fn reconnect_client(federation: &Federation) {
    let node = federation.node(0);
    let subscriptions = node.subscriptions();
    subscriptions
        .open(&admin(), "siem".to_owned(), Start::Now, &[])
        .await
        .unwrap();
    advance(2).await;
}

#[test]
fn client_that_reconnects_does_not_hide_the_loss() {
    in_paused_time(async {
        let mut federation = Federation::with_site_of(2).await;
        let subscription = json!({"token": "admin", "replace": true});
        federation.subscribe("siem", subscription.clone()).await;
        let code = FindingCode::SiteStateLost;
        assert_eq!(federation.finding(code.clone()).await, None);

        lose_every_disk(&mut federation).await;
        reconnect_client(&federation).await;
        assert!(federation.finding(code.clone()).await.is_some());

        federation.subscribe("siem", subscription).await;
        assert_eq!(federation.finding(code).await, None);
    });
}
