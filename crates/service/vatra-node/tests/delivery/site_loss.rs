//! What a site reports after it has lost every disk, with and without a site file.

use std::fs;
use std::os::unix::fs::symlink;

use serde_json::json;
use vatra_api_types::FindingCode;
use vatra_api_types::IssueSeverity::{self, Critical, Warning};
use vatra_stream::Start;

use crate::federation::{Federation, admin};
use crate::site_file::pager;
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

/// Replaces the site file of the first node, as Kubernetes does: by switching a link to its directory.
fn mount_site_file(federation: &Federation, version: &str, text: &str) {
    let dir = federation.dir(0);
    fs::create_dir(dir.join(version)).unwrap();
    fs::write(dir.join(version).join("site.toml"), text).unwrap();

    symlink(version, dir.join("site.new")).unwrap();
    fs::rename(dir.join("site.new"), dir.join("site")).unwrap();
}

fn name_site_file(federation: &Federation) {
    let path = federation.dir(0).join("node.toml");
    let text = fs::read_to_string(&path).unwrap();
    let setting = "[node]\nsite_file = 'site/site.toml'\n";
    fs::write(path, text.replace("[node]\n", setting)).unwrap();
}

/// Checks the subjects of the first node's findings about its site file, once it has had time to load that.
async fn check_reported(federation: &Federation, expected: &[(IssueSeverity, &str)]) {
    advance(4).await;
    let diagnosis = federation.node(0).admin().diagnose(&admin()).await.unwrap();

    let codes = [FindingCode::DeclaredMissing, FindingCode::Configuration];
    let findings = diagnosis
        .findings
        .iter()
        .filter(|it| codes.contains(&it.code));
    let found = findings.map(|it| (it.severity, it.subject.as_deref().unwrap_or(&it.message)));
    assert_eq!(Vec::from_iter(found), expected);
}

#[test]
fn declared_entries_are_reported_until_they_are_restored() {
    in_paused_time(async {
        let mut federation = Federation::with_site_of(1).await;
        name_site_file(&federation);
        let declared = "[sink.pager]\nattention = {}\n[subscription.siem]\n";
        mount_site_file(&federation, "first", declared);

        lose_every_disk(&mut federation).await;
        reconnect_client(&federation).await;
        let missing = [(Critical, "sink pager"), (Warning, "subscription siem")];
        check_reported(&federation, &missing).await;

        // Another change ends `site-state-lost`, and a sink that does not page is no pager.
        let mut sink = pager();
        sink["sink"]["attention"].take();
        federation.subscribe("pager", sink).await;
        let subscription = json!({"token": "admin", "replace": true});
        federation.subscribe("siem", subscription).await;
        check_reported(&federation, &missing[..1]).await;

        federation.subscribe("pager", pager()).await;
        check_reported(&federation, &[]).await;
    });
}

#[test]
fn node_follows_its_site_file_and_starts_without_it() {
    in_paused_time(async {
        let mut federation = Federation::with_site_of(1).await;
        federation.stop(0).await;
        name_site_file(&federation);
        federation.heal().await;
        let unreadable = (Warning, "node.site_file");
        check_reported(&federation, &[unreadable]).await;

        // Nothing is missing during the startup grace.
        mount_site_file(&federation, "first", "[sink.pager]\nattention = {}\n");
        check_reported(&federation, &[]).await;
        advance(10).await;
        let missing = (Critical, "sink pager");
        check_reported(&federation, &[missing]).await;

        mount_site_file(&federation, "invalid", "[sink.pager\n");
        check_reported(&federation, &[missing, unreadable]).await;
        federation.node(0).admin().reload().await.unwrap();
        check_reported(&federation, &[missing, unreadable]).await;

        mount_site_file(&federation, "last", "[source.kev]\n");
        check_reported(&federation, &[(Warning, "source kev")]).await;
    });
}
