//! What consumers of CAP and TAXII receive from the nodes of one site, across failovers, erasures and restarts.

use anyhow::Result;
use chaos_tests::lab::client::Client;
use chaos_tests::lab::{elements, text};
use serde_json::{Value, json};
use vatra_client::reqwest::Method;

use crate::site_lab::{SECONDS_MAX, SiteLab, alert};

/// A CAP message, as far as a consumer needs it to follow a warning.
#[derive(Debug, PartialEq)]
struct Message {
    kind: String,
    /// `sender,identifier,sent`.
    identity: String,
    references: Vec<String>,
}

fn message(client: &Client, id: &str) -> Result<Message> {
    let xml = client.get(&format!("/feeds/cap/{id}.xml"))?.text;
    let field = |name: &str| {
        let (_, rest) = xml.split_once(&format!("<{name}>")).unwrap_or_default();
        rest.split('<').next().unwrap_or_default().to_owned()
    };

    Ok(Message {
        kind: field("msgType"),
        identity: ["sender", "identifier", "sent"].map(field).join(","),
        references: field("references")
            .split_whitespace()
            .map(str::to_owned)
            .collect(),
    })
}

fn wait_for_kind(site: &SiteLab, index: usize, id: &str, kind: &str) -> Result<Message> {
    site.wait(kind, || Ok(message(site.client(index), id)?.kind == kind))?;
    message(site.client(index), id)
}

#[test]
fn cap_message_has_one_identity_at_every_node_and_after_an_erasure() -> Result<()> {
    let mut site = SiteLab::start(2)?;
    let author = site.size;

    for tlp in ["clear", "amber"] {
        // The second node receives both changes late, and in one batch.
        site.lab.node_mut(1).stop()?;
        let id = site.client(author).publish(&alert("Dam breach", tlp))?.id;
        let first = wait_for_kind(&site, 0, &id, "Alert")?;
        site.client(author)
            .update(&id, &json!({"title": "Evacuate"}))?;
        let update = wait_for_kind(&site, 0, &id, "Update")?;
        assert_eq!(update.references, std::slice::from_ref(&first.identity));

        site.lab.start(1)?;
        assert_eq!(wait_for_kind(&site, 1, &id, "Update")?, update);

        site.run(author, &format!("erase {id} --reason mistake"))?;
        let cancel = wait_for_kind(&site, 0, &id, "Cancel")?;
        assert_eq!(cancel.references, [update.identity, first.identity]);
        assert!(!cancel.references.contains(&cancel.identity));

        assert_eq!(wait_for_kind(&site, 1, &id, "Cancel")?, cancel);
        site.while_stopped(1, |_| Ok(()))?;
        assert_eq!(message(site.client(1), &id)?, cancel);

        let identifier = cancel.identity.split(',').nth(1).unwrap_or_default();
        let feed = site.client(1).get("/feeds/cap.atom")?.text;
        assert!(feed.contains(&format!("/{identifier}.xml")), "{feed}");
    }
    Ok(())
}

#[test]
fn alert_that_was_served_before_the_upgrade_keeps_its_cap_sender() -> Result<()> {
    let mut site = SiteLab::start(1)?;
    let old = site.client(0).publish(&alert("Old", "amber"))?.id;
    let of_site = message(site.client(0), &old)?;

    // Version 0.4.0 leaves no such file.
    site.while_stopped(0, |site| {
        Ok(std::fs::remove_file(site.path(0, "cap-sender.json"))?)
    })?;
    let held = message(site.client(0), &old)?;
    let node = format!("{}.", site.lab.node(0).name());
    assert!(
        held.identity.starts_with(&node) && held != of_site,
        "{held:?}"
    );

    let new = site.client(0).publish(&alert("New", "amber"))?.id;
    let later = message(site.client(0), &new)?;
    assert_eq!(
        later.identity.split(',').next(),
        of_site.identity.split(',').next()
    );

    site.run(0, &format!("erase {old} --reason mistake"))?;
    site.while_stopped(0, |_| Ok(()))?;
    assert_eq!(message(site.client(0), &new)?, later);

    let cancel = message(site.client(0), &old)?;
    let without_time =
        |identity: &String| identity.rsplit_once(',').unwrap_or_default().0.to_owned();
    assert!(
        cancel.kind == "Cancel" && cancel.identity.starts_with(&node),
        "{cancel:?}"
    );
    assert_eq!(
        Vec::from_iter(cancel.references.iter().map(without_time)),
        [without_time(&held.identity)]
    );
    Ok(())
}

/// Returns the names of the reports after `cursor`, and advances the cursor.
fn poll(client: &Client, cursor: &mut String) -> Result<Vec<String>> {
    let path =
        format!("/api/ops/collections/alerts/objects/?match[type]=report&added_after={cursor}");
    let response = client.send_with(Method::GET, &path, &[], Vec::new())?;
    let page = response.expect_status(200)?;
    if !response.added_last.is_empty() {
        *cursor = response.added_last;
    }

    Ok(elements(&page["objects"])
        .map(|it| text(it, "name"))
        .collect())
}

#[test]
fn taxii_clients_with_one_token_skip_nothing_when_they_change_their_node() -> Result<()> {
    let mut site = SiteLab::start(2)?;
    site.lab.node_mut(site.size).stop()?;
    site.lab.node_mut(0).stop()?;
    site.client(1).publish(&alert("Earlier", "amber"))?;
    site.lab.node_mut(1).stop()?;

    site.lab.start(0)?;
    site.client(0).publish(&alert("Later", "green"))?;
    let mut first = "2020-01-01T00:00:00Z".to_owned();
    assert_eq!(poll(site.client(0), &mut first)?, ["Later"]);
    let mut second = first.clone();

    site.lab.node_mut(0).kill()?;
    site.lab.start(1)?;
    for cursor in [&mut first, &mut second] {
        assert_eq!(poll(site.client(1), cursor)?, ["Earlier"]);
        assert!(poll(site.client(1), cursor)?.is_empty());
    }

    site.while_stopped(1, |_| Ok(()))?;
    assert!(poll(site.client(1), &mut first)?.is_empty());
    Ok(())
}

#[test]
fn erasure_overwrites_the_responses_in_a_taxii_consumer() -> Result<()> {
    let mut site = SiteLab::start(1)?;
    let responses = |site: &SiteLab| -> Result<Vec<Value>> {
        let mut objects = Vec::new();
        for collection in ["responses", "sightings"] {
            let page = site.client(0).read(&format!(
                "/api/ops/collections/{collection}/objects/?match[type]=note,opinion,sighting"
            ))?;
            objects.extend(elements(&page["objects"]).cloned());
        }
        Ok(objects)
    };

    let mut ids = vec![site.client(1).publish(&alert("Unanswered", "green"))?.id];
    for tlp in ["green", "amber"] {
        let id = site.client(1).publish(&alert("Wiper", tlp))?.id;
        site.lab.wait_alert(0, &id, SECONDS_MAX)?;
        let sightings = json!([{"id": "s", "where": "Olena's laptop"}]);
        for member in [0, 1] {
            site.client(member).respond(
                &id,
                &json!({"note": "Seen at Olena's", "agreement": "agree", "sightings": sightings}),
            )?;
        }
        ids.push(id);
    }

    site.lab.wait_replicated(&[0, 1], SECONDS_MAX)?;
    site.wait("the responses", || Ok(responses(&site)?.len() == 12))?;
    let held = responses(&site)?;
    let green = site
        .lab
        .token(0, "--name tool --role subscriber --tlp green")?;

    for id in &ids {
        site.run(1, &format!("erase {id} --reason mistake"))?;
        wait_for_kind(&site, 0, id, "Cancel")?;
    }

    for _ in 0..2 {
        let current = responses(&site)?;
        let all = json!(current).to_string();
        assert!(!all.contains("Olena") && !all.contains(&ids[0]), "{all}");

        for old in &held {
            let is_newer = |new: &Value| {
                new["id"] == old["id"] && text(new, "modified") > text(old, "modified")
            };
            assert!(
                current
                    .iter()
                    .any(|new| is_newer(new) && new["revoked"] == true),
                "{old} in {all}"
            );
        }

        let for_green =
            green.read("/api/ops/collections/sightings/objects/?match[type]=sighting")?;
        assert_eq!(elements(&for_green["objects"]).count(), 2, "{for_green}");
        site.while_stopped(0, |_| Ok(()))?;
    }
    Ok(())
}
