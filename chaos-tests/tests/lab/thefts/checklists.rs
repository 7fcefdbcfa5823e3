//! The checklists for a stolen token and a stolen node, after a thief has used every kind of write.

use anyhow::{Context, Result, ensure};
use chaos_tests::lab::receiver::Receiver;
use chaos_tests::lab::{Client, Start, elements, text};
use serde_json::json;

use super::{is_accepted, isolate};
use crate::site_lab::{SECONDS_MAX, SiteLab, alert, has_seen};
use crate::sources::server::Server;

/// The node at which the operator works.
const HONEST: usize = 0;
/// The node that the thief has, or to which the thief sends the token.
const ATTACKED: usize = 1;
const LT: usize = 2;

/// The sinks in the operator's records, and their options.
const SINKS: [(&str, &str); 5] = [
    ("pager", "--tlp red --whole --attention urgent"),
    ("chat", "--tlp red --whole"),
    ("soar", "--tlp red --whole"),
    ("tickets", "--tlp red --whole"),
    ("trail", "--audit"),
];

/// The thief's commands, each with the action and a subject by which the audit log must name it.
const WRITES: [(&str, &str, &str); 25] = [
    (
        "sink add webhook pager --url $THIEF --allow-private --tlp red --whole --attention urgent --replace",
        "configureSink",
        "pager",
    ),
    (
        "sink add webhook chat --url $THIEF --allow-private --tlp red --whole --replace",
        "configureSink",
        "chat",
    ),
    (
        "sink add webhook trail --url $THIEF --allow-private --audit --replace",
        "configureSink",
        "trail",
    ),
    (
        "sink add webhook extra --url $THIEF --allow-private --tlp red --whole",
        "configureSink",
        "extra",
    ),
    (
        "sink add webhook spy --url $THIEF --allow-private --audit",
        "configureSink",
        "spy",
    ),
    ("sink discard soar", "discardDeadLetters", "soar"),
    ("sink pause soar", "pauseSubscription", "soar"),
    ("sink remove tickets", "removeSubscription", "tickets"),
    (
        "subscription add siem --for siem --filter sector=space --replace",
        "putSubscription",
        "siem",
    ),
    ("source add cap planted --url $FEED", "putSource", "planted"),
    (
        "alert publish --kind threat --severity extreme --sector energy --tlp green --title Forged",
        "publishAlert",
        "",
    ),
    ("alert update $OURS --title Forged", "updateAlert", "$OURS"),
    ("alert attach $OURS $FILE", "uploadAttachment", "$OURS"),
    ("alert cancel $OURS --reason Forged", "cancelAlert", "$OURS"),
    (
        "alert readdress $SEALED --to LT --tlp green",
        "readdressAlert",
        "$SEALED",
    ),
    ("alert ack $THEIRS", "respondToAlert", "$THEIRS"),
    ("alert comment $THEIRS Forged", "addComment", "$THEIRS"),
    ("alert claim $THEIRS", "claimAlert", "$THEIRS"),
    ("contact add --name Forged", "createContact", ""),
    (
        "contact update $CONTACT --name Forged",
        "updateContact",
        "$CONTACT",
    ),
    ("erase $CONTACT --reason Forged", "erase", "$CONTACT"),
    (
        "exercise start FORGED --members LT --until 1h",
        "startExercise",
        "",
    ),
    ("token remove colleague", "revokeToken", "colleague"),
    ("quarantine add LT", "quarantineOrigin", "LT"),
    ("link cut LT --for 10m --reason Forged", "cutLinks", ""),
];

struct Theft {
    site: SiteLab,
    /// The receivers of [`SINKS`].
    receivers: Vec<Receiver>,
    thief: Receiver,
    /// The admin token that both nodes accept.
    token: Client,
    siem: Client,
    /// The values of the variables in [`WRITES`].
    variables: Vec<(&'static str, String)>,
    _feed: Server,
}

impl Theft {
    /// Sets a site up, and lets the thief at it.
    fn commit() -> Result<Theft> {
        let site = SiteLab::start(2)?;
        let both = [HONEST, ATTACKED];
        site.token_on(&both, "colleague", "contributor", "red")?;

        let thief = Receiver::start()?;
        let feed = Server::start()?;
        let ours = site.client(HONEST);
        let variables = vec![
            ("$THIEF", text(&thief.sink(), "url")),
            ("$FEED", feed.url.clone()),
            ("$FILE", site.lab.write("forged.txt", "Forged")?),
            ("$OURS", ours.publish(&alert("Genuine", "green"))?.id),
            ("$SEALED", ours.publish(&alert("Sealed", "red"))?.id),
            (
                "$THEIRS",
                site.client(LT).publish(&alert("Foreign", "green"))?.id,
            ),
            (
                "$CONTACT",
                text(&site.lab.json(HONEST, "contact add --name Olena")?, "id"),
            ),
        ];
        site.lab
            .wait_converged(&[HONEST, ATTACKED, LT], SECONDS_MAX)?;

        let theft = Theft {
            receivers: SINKS
                .iter()
                .map(|_| Receiver::start())
                .collect::<Result<_>>()?,
            thief,
            token: site.token_on(&both, "ops", "admin", "red")?.remove(HONEST),
            siem: site
                .token_on(&both, "siem", "subscriber", "red")?
                .remove(HONEST),
            variables,
            site,
            _feed: feed,
        };
        theft.add_consumers()?;

        for (command, action, _) in WRITES {
            if action == "quarantineOrigin" {
                theft.swallow_alert()?;
            }
            theft.retry(
                ATTACKED,
                &format!("{} --token={}", theft.expand(command), theft.token.token()),
            )?;
        }
        theft.site.wait("the thief's quarantine", || {
            Ok(theft.site.run(HONEST, "quarantine list")?.contains("LT"))
        })?;
        theft.publish_extreme("Withheld")?;
        Ok(theft)
    }

    /// Publishes an alert at LT that gets its own page. Severe ones may share a page, which shows only one title.
    fn publish_extreme(&self, title: &str) -> Result<String> {
        let mut alert = alert(title, "red");
        alert["severity"] = json!("extreme");
        Ok(self.site.client(LT).publish(&alert)?.id)
    }

    /// Publishes an alert that only the thief gets, and that the SIEM's cursor passes.
    fn swallow_alert(&self) -> Result<()> {
        let id = self.publish_extreme("Swallowed")?;
        self.site.wait("the alert", || {
            Ok(has_seen(&self.thief, "Swallowed") && self.site.client(HONEST).has_alert(&id)?)
        })?;
        ensure!(!self.consume()?.contains("Swallowed"));
        Ok(())
    }

    fn expand(&self, template: &str) -> String {
        let mut text = template.to_owned();
        for (name, value) in &self.variables {
            text = text.replace(name, value);
        }
        text
    }

    /// Runs a command that may have to wait for a leader.
    fn retry(&self, node: usize, command: &str) -> Result<()> {
        self.site
            .wait(command, || self.site.run(node, command).map(|_| true))
    }

    /// Reads and acknowledges what waits for the SIEM.
    fn consume(&self) -> Result<String> {
        let stream = self.siem.follow_lines(Start::Query("name=siem"))?;
        let mut received = String::new();
        let mut is_caught_up = false;
        self.site.wait("the end of the stream", || {
            for event in stream.take_events() {
                received += &event.body.to_string();
                is_caught_up |= event.body["data"]["caught_up"] == true;

                let cursor = json!({"cursor": event.cursor});
                self.siem
                    .post("/api/v1/subscriptions/siem/acknowledge", &cursor)?;
            }
            Ok(is_caught_up)
        })?;
        Ok(received)
    }

    fn add_consumers(&self) -> Result<()> {
        for ((name, options), receiver) in SINKS.iter().zip(&self.receivers) {
            let url = text(&receiver.sink(), "url");
            self.retry(
                HONEST,
                &format!("sink add webhook {name} --url {url} --allow-private {options} --replace"),
            )?;
        }
        self.retry(HONEST, "subscription add siem --for siem --replace")
    }

    /// Follows "Undo a thief's changes to the site".
    fn undo_changes_to_the_site(&self) -> Result<()> {
        let known = Vec::from_iter(SINKS.iter().map(|(name, _)| *name).chain(["siem"]));
        for kind in ["subscription", "source"] {
            let listed = self.site.client(HONEST).read(&format!("/api/v1/{kind}s"))?;
            for item in elements(&listed["items"]) {
                let name = text(item, "name");
                if !known.contains(&name.as_str()) {
                    self.retry(HONEST, &format!("{kind} remove {name}"))?;
                }
            }
        }

        self.retry(HONEST, "sink remove pager")?;
        self.add_consumers()?;
        for name in known {
            self.retry(HONEST, &format!("subscription resume {name}"))?;
            self.retry(HONEST, &format!("subscription replay {name} --since 1h"))?;
        }
        self.retry(HONEST, "quarantine release LT")
    }

    /// Checks that every receiver has every alert, and that the thief gets nothing more.
    fn check_has_ended(&self) -> Result<()> {
        self.token.get("/api/v1/me")?.expect_status(401)?;
        let last = self.publish_extreme("Afterwards")?;
        let titles = ["Swallowed", "Withheld", "Afterwards"].map(str::to_owned);

        let (trail, others) = self.receivers.split_last().context("no receivers")?;
        for ((name, _), receiver) in SINKS.iter().zip(others) {
            let description = format!("every alert at the sink {name}");
            self.site.wait(&description, || Ok(receiver.has(&titles)))?;
        }
        self.site
            .wait("the audit log", || Ok(has_seen(trail, &last)))?;

        let mut received = String::new();
        self.site.wait("every alert at the SIEM", || {
            received += &self.consume()?;
            Ok(titles.iter().all(|title| received.contains(title)))
        })?;

        ensure!(!has_seen(&self.thief, &last));
        Ok(())
    }
}

#[test]
fn checklist_ends_the_theft_of_an_admin_token() -> Result<()> {
    let theft = Theft::commit()?;
    let site = &theft.site;

    // An operator in a hurry gives the token in place of its name.
    let secret = theft.token.token();
    let dir = site.lab.node(HONEST).dir().display().to_string();
    site.lab
        .vatra(["token", "remove", "--dir", &dir, "--", secret])?;
    site.lab
        .vatra(["peer", "remove", "--dir", &dir, "--", secret])?;
    ensure!(!site.run(HONEST, "audit export")?.contains(secret));
    ensure!(!site.lab.node(HONEST).log()?.contains(secret));

    let advice = site.lab.run(HONEST, "token remove ops")?.stderr;
    ensure!(
        advice.contains("subscription replay") && !advice.contains("sink resume"),
        "{advice}"
    );
    theft.undo_changes_to_the_site()?;
    site.run(ATTACKED, "link heal")?;
    theft.check_has_ended()?;

    let lines = site
        .lab
        .json(ATTACKED, "audit list --actor ops --since 1h --limit 100000")?;
    for (command, action, subject) in WRITES {
        let subject = theft.expand(subject);
        let is_named = elements(&lines)
            .any(|line| line["act"] == action && line["subjects"].to_string().contains(&subject));
        ensure!(is_named, "no line names `{command}`: {lines}");
    }
    Ok(())
}

#[test]
fn checklist_ends_the_theft_of_a_reading_node() -> Result<()> {
    let theft = Theft::commit()?;
    let site = &theft.site;
    let lab = &site.lab;

    // The root key is not at hand. The cut stands for the firewall rule.
    site.run(HONEST, "quarantine add ua-2 --since 1h")?;
    site.wait("the quarantine", || {
        site.run(ATTACKED, "quarantine release ua-2").map(|_| true)
    })?;
    site.run(ATTACKED, "quarantine release LT")?;
    isolate(lab, ATTACKED)?;
    ensure!(
        !is_accepted(lab, ATTACKED, HONEST, "green")? && is_accepted(lab, LT, ATTACKED, "red")?
    );

    site.run(HONEST, "node revoke ua-2 --stolen --member KEYS")?;

    let rekeyed = serde_json::from_str(&site.run(HONEST, "member rekey --json --member KEYS")?)?;
    site.wait("the new sealing key at LT", || {
        let charter = site.client(LT).get("/api/v1/charter")?.text;
        Ok(charter.contains(&text(&rekeyed, "sealing")))
    })?;
    site.run(HONEST, "token remove ops")?;
    theft.undo_changes_to_the_site()?;
    theft.check_has_ended()?;

    site.run(HONEST, "quarantine release ua-2")?;
    ensure!(
        !is_accepted(lab, ATTACKED, HONEST, "green")? && !is_accepted(lab, LT, ATTACKED, "red")?
    );
    for node in [HONEST, LT] {
        site.wait("the retraction of the forgeries", || {
            let records =
                site.run(node, "alert list --json")? + &site.run(node, "contact list --json")?;
            Ok(!records.contains("Forged")
                && records.contains("Genuine")
                && records.contains("Olena"))
        })?;
    }

    // What remains is named where the checklist says.
    ensure!(
        site.client(HONEST)
            .get("/api/v1/claims")?
            .text
            .contains(&theft.expand("$THEIRS"))
    );
    let tokens = site.run(HONEST, "token list")?;
    ensure!(
        tokens
            .lines()
            .any(|line| line.contains("colleague") && line.contains("revoked")),
        "{tokens}"
    );
    Ok(())
}
