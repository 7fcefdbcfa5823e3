//! The story of the demo: UA warns of an attack and is cut off, both sides keep working, and their changes merge.
//!
//! The incident, the people and the telephone numbers are fictional, and the domains are reserved (RFC 2606). Every
//! result that the story shows is read from the nodes, and the demo fails if one is not as expected.

use anyhow::{Context, bail, ensure};
use serde_json::{Value, from_value, json};
use vatra_api_types::routes::{
    CreateContact, ReadAlert, ReadContact, ReadDuty, RespondToAlert, UpdateAlert, UpdateContact,
};
use vatra_api_types::{AlertDetail, IfMatch};
use vatra_formats::samples;
use vatra_protocol::{RecordId, WallMs};
use vatra_schema::enums::Severity;

use super::demo::Stage;
use super::directory::{Lab, Node};
use crate::cli::{input, print};

const HOUR_MS: u64 = 60 * 60 * 1000;

const FIRST_TITLE: &str = "Wiper attack on a regional grid operator";
const UA_TITLE: &str = "Wiper attack on three regional grid operators";
const LT_TITLE: &str = "Wiper attack on grid operators in UA and LT";
const FIRST_REPORT: &str =
    "A dispatch centre was wiped through a supplier's remote access account.";
const UA_REPORT: &str = "UA: three operators are affected, and run their grids manually.";
const LT_REPORT: &str = "LT: the same account signed in at one operator. Nothing was wiped.";

const FIRST_DOMAIN: &str = "grid-update.example";
const UA_DOMAIN: &str = "scada-sync.example";
const LT_DOMAIN: &str = "vpn-renewal.example";

/// The duty desk of a member.
struct Desk {
    city: &'static str,
    time_zone: &'static str,
    officer: &'static str,
    phone: &'static str,
}

const UA_DESK: Desk = Desk {
    city: "Kyiv",
    time_zone: "Europe/Kyiv",
    officer: "Olena Koval",
    phone: "+380005550100",
};
const LT_DESK: Desk = Desk {
    city: "Vilnius",
    time_zone: "Europe/Vilnius",
    officer: "Rūta Petrauskaitė",
    phone: "+37005550100",
};
const PL_DESK: Desk = Desk {
    city: "Warsaw",
    time_zone: "Europe/Warsaw",
    officer: "Marek Nowak",
    phone: "+48005550100",
};
const UA_SATELLITE_PHONE: &str = "+870005550199";
const LT_MOBILE_PHONE: &str = "+37005550199";

/// Plays the story in `lab`, which must be running and have one node each of UA, LT and PL, in that order.
pub(super) fn play(lab: &Lab, stage: &mut Stage<'_>) -> anyhow::Result<()> {
    let [ua, lt, pl] = &lab.nodes[..] else {
        bail!("the story needs exactly three nodes");
    };
    let members = Members { ua, lt, pl };

    stage
        .begin_scene("1. UA, LT and PL start a shift (the people and the attack are fictional)")?;
    let contacts = members.publish_rosters(stage)?;
    members.import_feeds(stage)?;
    stage.end_scene()?;

    stage.begin_scene("2. UA warns of an attack")?;
    let incident = members.warn(stage)?;
    stage.end_scene()?;

    stage.begin_scene("3. UA is cut off, and both sides keep working")?;
    stage.show_command("lab partition UA LT,PL")?;
    members.work_in_ua(stage, incident, contacts.ua)?;
    members.work_in_lt(stage, incident, contacts.lt)?;
    members.show_whom_to_phone(stage)?;
    stage.end_scene()?;

    stage.begin_scene("4. The links return")?;
    stage.show_command("lab verify --heal")?;

    stage.begin_scene("5. All three now see the same incident")?;
    members.show_merged(stage, incident, &contacts)?;
    members.show_conflicts(stage, incident)?;
    stage.end_scene()?;

    let pass = print::health(true, "PASS");
    stage.out.line(&format!(
        "\nResult: {pass}. All nodes stayed available, no change was lost, and all three converged."
    ))?;
    Ok(())
}

struct Members<'a> {
    ua: &'a Node,
    lt: &'a Node,
    pl: &'a Node,
}

/// The contacts that change during the partition.
struct Contacts {
    ua: RecordId,
    lt: RecordId,
}

impl Members<'_> {
    fn publish_rosters(&self, stage: &mut Stage<'_>) -> anyhow::Result<Contacts> {
        let ua = publish_roster(stage, self.ua, &UA_DESK)?;
        let lt = publish_roster(stage, self.lt, &LT_DESK)?;
        publish_roster(stage, self.pl, &PL_DESK)?;
        Ok(Contacts { ua, lt })
    }

    fn import_feeds(&self, stage: &mut Stage<'_>) -> anyhow::Result<()> {
        stage.import(self.pl.name(), &samples::KEV)?;
        for event in &samples::MISP_EVENTS {
            stage.import(self.lt.name(), event)?;
        }

        let alerts = stage.wait_for(|| {
            let at_ua = self.ua.status()?;
            for node in [self.lt, self.pl] {
                ensure!(
                    node.status()?.digest == at_ua.digest,
                    "the feeds did not replicate"
                );
            }
            Ok(at_ua.alerts)
        })?;

        stage.say(&format!(
            "PL imports a sample KEV catalogue, and LT two MISP events. Every Feeds tab has all {alerts}."
        ))
    }

    fn warn(&self, stage: &mut Stage<'_>) -> anyhow::Result<RecordId> {
        let incident = self.ua.publish(json!({
            "kind": "incident",
            "title": FIRST_TITLE,
            "body": FIRST_REPORT,
            "instruction": "Disable supplier remote access to dispatch networks, and search DNS logs for the indicators.",
            "severity": "severe",
            "urgency": "immediate",
            "sectors": ["energy"],
            "countries": ["UA"],
            "indicators": [domain(FIRST_DOMAIN)],
            "tlp": "amber",
            "audience": ["LT", "PL", "UA"],
            "writers": ["LT", "UA"],
        }))?;
        stage.say(&format!(
            "UA publishes {FIRST_TITLE:?}: severe, TLP:AMBER, and LT may edit it."
        ))?;

        acknowledge(stage, self.lt, &LT_DESK, incident, "investigating")?;
        acknowledge(stage, self.pl, &PL_DESK, incident, "not-affected")?;
        stage.wait_for(|| {
            let responses = read(self.ua, incident)?.alert.view.responses;
            let acknowledged = responses
                .values()
                .filter(|response| response.acknowledged.is_some());
            ensure!(acknowledged.count() == 2, "UA lacks an acknowledgement");
            Ok(())
        })?;
        stage.say("UA sees that LT and PL have acknowledged it.")?;

        Ok(incident)
    }

    fn work_in_ua(
        &self,
        stage: &mut Stage<'_>,
        incident: RecordId,
        contact: RecordId,
    ) -> anyhow::Result<()> {
        let patch = json!({
            "title": UA_TITLE,
            "body": format!("{FIRST_REPORT}\n\n{UA_REPORT}"),
            "severity": "extreme",
            "indicators": {"add": [domain(UA_DOMAIN)]},
        });
        update(self.ua, incident, patch)?;
        stage.say("UA raises the incident to extreme, adds an indicator and a paragraph, and changes the title.")?;

        self.ua.publish(json!({
            "kind": "outage",
            "title": "Cross-border data links are down",
            "body": "Telephone lines still work. The duty desk also has a satellite telephone.",
            "severity": "moderate",
            "sectors": ["communications"],
            "countries": ["UA"],
            "tlp": "green",
        }))?;
        add_phone(self.ua, contact, UA_SATELLITE_PHONE, "satellite")?;
        stage.say("UA reports the outage, and adds a satellite number to its duty desk.")
    }

    fn work_in_lt(
        &self,
        stage: &mut Stage<'_>,
        incident: RecordId,
        contact: RecordId,
    ) -> anyhow::Result<()> {
        let patch = json!({
            "title": LT_TITLE,
            "body": format!("{FIRST_REPORT}\n\n{LT_REPORT}"),
            "countries": {"add": ["LT"]},
            "indicators": {"add": [domain(LT_DOMAIN)]},
        });
        update(self.lt, incident, patch)?;
        acknowledge(stage, self.lt, &LT_DESK, incident, "affected")?;
        stage.say("LT finds the same attacker, adds its country, an indicator and a paragraph, and changes the title.")?;

        add_phone(self.lt, contact, LT_MOBILE_PHONE, "mobile")?;
        stage.say("LT adds a mobile number to its duty desk.")
    }

    fn show_whom_to_phone(&self, stage: &mut Stage<'_>) -> anyhow::Result<()> {
        let title = "Second wiper is timed to run at dawn";
        let warning = self.lt.publish(json!({
            "kind": "threat",
            "title": title,
            "body": "A sample from a dispatch workstation schedules a second wiper on the backup servers.",
            "instruction": "Disconnect the backup servers from the dispatch network now.",
            "severity": "extreme",
            "urgency": "immediate",
            "sectors": ["energy"],
            "countries": ["LT", "UA"],
            "tlp": "green",
        }))?;
        acknowledge(stage, self.pl, &PL_DESK, warning, "investigating")?;
        stage.say(&format!(
            "LT warns: {title:?}. PL acknowledges, and LT's console says:"
        ))?;

        let item = stage.wait_for(|| {
            let mut items = self
                .lt
                .api
                .call(ReadDuty { since: None })?
                .attention
                .items
                .into_iter();
            items
                .find(|item| item.alert == Some(warning) && item.detail().contains(UA_DESK.phone))
                .context("LT is not told to phone UA")
        })?;
        let on_call = self.lt.api.call(ReadDuty { since: None })?.on_call;
        let officer = on_call
            .into_iter()
            .find(|call| call.member == self.ua.location.member)
            .and_then(|call| Some(call.people.into_iter().next()?.name))
            .context("LT does not know who is on call in UA")?;

        stage.say(&format!(
            "   {}. {} ({officer} is on call).",
            item.headline(),
            item.detail()
        ))
    }

    fn show_merged(
        &self,
        stage: &mut Stage<'_>,
        incident: RecordId,
        contacts: &Contacts,
    ) -> anyhow::Result<()> {
        let alert = read(self.pl, incident)?.alert.view;
        ensure!(
            alert.severity == Severity::Extreme,
            "UA's severity was lost"
        );
        ensure!(alert.countries == ["LT", "UA"], "LT's country was lost");

        let mut domains: Vec<&str> = alert
            .indicators
            .iter()
            .filter_map(|indicator| indicator.value.as_deref())
            .collect();
        domains.sort_unstable();
        ensure!(
            domains == [FIRST_DOMAIN, UA_DOMAIN, LT_DOMAIN],
            "an indicator was lost"
        );

        let report = Vec::from_iter(alert.body.iter().flat_map(|body| body.split("\n\n")));
        ensure!(
            report.contains(&UA_REPORT) && report.contains(&LT_REPORT),
            "a paragraph was lost"
        );

        let ua_phones = phones(self.lt, contacts.ua)?;
        let lt_phones = phones(self.ua, contacts.lt)?;
        ensure!(
            ua_phones.contains(UA_SATELLITE_PHONE),
            "LT lacks UA's new number"
        );
        ensure!(
            lt_phones.contains(LT_MOBILE_PHONE),
            "UA lacks LT's new number"
        );

        stage.say("Merged:")?;
        for (index, paragraph) in report.iter().enumerate() {
            let label = if index == 0 { "description" } else { "" };
            stage.say(&format!("   {label:<12}  {paragraph}"))?;
        }
        stage.say(&format!("   severity      {}", alert.severity.as_str()))?;
        stage.say(&format!("   countries     {}", alert.countries.join(", ")))?;
        stage.say(&format!("   indicators    {}", domains.join(", ")))?;
        stage.say(&format!("   UA duty desk  {ua_phones}"))?;
        stage.say(&format!("   LT duty desk  {lt_phones}"))
    }

    fn show_conflicts(&self, stage: &mut Stage<'_>, incident: RecordId) -> anyhow::Result<()> {
        let conflicts = read(self.pl, incident)?.conflict_writers;
        let titles = conflicts.get("title").map_or(0, Vec::len);
        ensure!(titles == 2, "one of the concurrent titles was lost");

        stage.say("In conflict, and kept until UA or LT chooses:")?;
        for (field, values) in &conflicts {
            for conflict in values {
                let member = print::flat(&conflict.member);
                stage.say(&format!("   {field:<12}  {member}: {}", conflict.value))?;
            }
        }

        Ok(())
    }
}

/// Publishes a member's duty desk, with an officer on call, and its liaison. Returns the ID of the duty desk.
fn publish_roster(stage: &mut Stage<'_>, node: &Node, desk: &Desk) -> anyhow::Result<RecordId> {
    let now = input::now();
    let this_hour = now.0 - now.0 % HOUR_MS;
    let duty_desk = json!({
        "name": format!("{} duty desk", desk.city),
        "party": "team",
        "role": "duty-officer",
        "tlp": "green",
        "tz": desk.time_zone,
        "last_verified": now,
        "phones": [{"number": desk.phone, "usage": "emergency"}],
        "shifts": [{
            "id": "current",
            "person": desk.officer,
            "from": WallMs(this_hour),
            "to": WallMs(this_hour + 7 * 24 * HOUR_MS),
        }],
    });
    let liaison = json!({
        "name": format!("{} energy liaison", desk.city),
        "party": "team",
        "role": "liaison",
        "tlp": "green",
        "tz": desk.time_zone,
        "last_verified": now,
        "emails": [{"address": format!("energy@{}.example", desk.city.to_lowercase())}],
    });

    let officer =
        json!({"name": desk.officer, "party": "person", "tlp": "green", "last_verified": now});
    add_contact(node, officer)?;
    let id = add_contact(node, duty_desk)?;
    add_contact(node, liaison)?;

    let member = node.location.member;
    stage.say(&format!(
        "{member} publishes its roster: {} is on call.",
        desk.officer
    ))?;
    Ok(id)
}

fn add_contact(node: &Node, draft: Value) -> anyhow::Result<RecordId> {
    let body = from_value(draft)?;
    Ok(node.api.call(CreateContact { key: None, body })?.id)
}

fn add_phone(node: &Node, id: RecordId, number: &str, usage: &str) -> anyhow::Result<()> {
    let patch = json!({"phones": {"add": [{"number": number, "usage": usage}]}});
    node.api.call(UpdateContact {
        id,
        if_match: IfMatch(None),
        body: from_value(patch)?,
    })?;
    Ok(())
}

/// Returns the telephone numbers that `node` has for a contact, separated by commas.
fn phones(node: &Node, id: RecordId) -> anyhow::Result<String> {
    let contact = node.api.call(ReadContact { id })?.view;
    let numbers: Vec<&str> = contact
        .phones
        .iter()
        .map(|phone| phone.number.as_str())
        .collect();
    Ok(numbers.join(", "))
}

/// Waits until the alert has reached `node`, and acknowledges it there.
fn acknowledge(
    stage: &Stage<'_>,
    node: &Node,
    desk: &Desk,
    id: RecordId,
    assessment: &str,
) -> anyhow::Result<()> {
    stage.wait_for(|| read(node, id))?;

    let response = json!({"acknowledged": {"by": desk.officer}, "assessment": assessment});
    node.api.call(RespondToAlert {
        id,
        if_match: IfMatch(None),
        body: from_value(response)?,
    })?;
    Ok(())
}

fn read(node: &Node, id: RecordId) -> anyhow::Result<AlertDetail> {
    Ok(node.api.call(ReadAlert { id })?)
}

fn update(node: &Node, id: RecordId, patch: Value) -> anyhow::Result<()> {
    node.api.call(UpdateAlert {
        id,
        if_match: IfMatch(None),
        body: from_value(patch)?,
    })?;
    Ok(())
}

fn domain(name: &str) -> Value {
    json!({"type": "domain", "value": name})
}
