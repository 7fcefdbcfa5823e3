//! Mapping of the scope of a CAP message, and of the `info` blocks of one of its warnings, to a draft.

use std::collections::{BTreeMap, BTreeSet};

use roxmltree::Node;
use vatra_protocol::Class;
use vatra_schema::alert_elements::Reference;
use vatra_schema::alert_text::AlertText;
use vatra_schema::enums::{
    Action, AlertKind, AlertStatus, Certainty, Handling, Sector, Severity, Tlp, Urgency,
};

use super::warnings::{Warning, is_all_clear};
use super::xml::{children, text, texts};
use super::{CATEGORY_PREFIX, Message, areas};
use crate::import::builder::DraftBuilder;
use crate::import::headings::IMPORTED_FROM;
use crate::import::label::{self, Decision, Label};
use crate::import::text::push_paragraph;
use crate::import::{ImportDefaults, count, handling, timestamps};
use crate::origin::Origin;

/// Children of `info` that the importer reads.
const KNOWN_ELEMENTS: &str = "language category event responseType urgency severity certainty audience eventCode \
    effective onset expires senderName headline description instruction web contact parameter resource area polygon \
    circle geocode altitude ceiling";

/// Returns the sharing restrictions of a message.
pub(super) fn label(message: Node<'_, '_>) -> Label {
    let mut label = Label::default();
    for scope in texts(message, "scope") {
        let restriction =
            text(message, "restriction").and_then(|text| label::parse_tlp_text(&text));
        label.merge(match scope.as_str() {
            "Public" => Label::from_tlp(Some(Tlp::Clear)),
            "Restricted" if restriction.is_some() => Label::from_tlp(restriction),
            _ => Label {
                is_restricted: true,
                ..Label::default()
            },
        });
    }

    for terms in terms(message) {
        label.merge(Label::from_text(&terms));
    }

    label
}

/// Returns the handling restrictions of a message.
pub(super) fn handling(message: Node<'_, '_>) -> BTreeSet<Handling> {
    let mut rules = BTreeSet::new();
    for terms in terms(message) {
        rules.extend(handling::find_in_text(&terms));
    }

    rules
}

/// Returns the texts in which a message can state restrictions.
fn terms(message: Node<'_, '_>) -> Vec<String> {
    ["restriction", "code", "note"]
        .into_iter()
        .flat_map(|name| texts(message, name))
        .collect()
}

/// Builds the draft for one warning of a message.
pub(super) fn build(
    message: &Message<'_>,
    warning: &Warning<'_>,
    external_id: &str,
    decision: &Decision,
    defaults: &ImportDefaults,
    skipped: &mut BTreeMap<String, usize>,
) -> DraftBuilder {
    let infos = &warning.infos;
    let main = infos[0];
    let categories = BTreeSet::from_iter(infos.iter().flat_map(|info| texts(*info, "category")));
    let is_outage = categories.contains("Infra") || categories.contains("Transport");
    let kind = if is_outage {
        AlertKind::Outage
    } else {
        AlertKind::Incident
    };

    let mut builder = DraftBuilder::new(external_id, kind, severity(main), decision.tlp);
    builder.set_title(&headline(main));
    builder.event = text(main, "event");
    builder.status = is_all_clear(main).then_some(AlertStatus::Resolved);
    if let Some(note) = &decision.note {
        builder.add_note(note);
    }

    // A warning is urgent, but a storm yields hundreds, so none enters the flash lane by default.
    if builder.severity >= Severity::Severe {
        builder.class = Class::Priority;
    }

    add_body(&mut builder, message, infos);
    push_paragraph(&mut builder.instruction, &paragraphs(infos, "instruction"));
    for response in distinct(infos, "responseType") {
        builder
            .actions
            .extend(Action::find(&response.to_ascii_lowercase()));
    }

    builder.lang = Some(warning.lang.clone());

    // The most urgent block decides, because a warning for the future pages nobody.
    let urgencies = infos.iter().filter_map(|info| word(*info, "urgency"));
    builder.urgency = urgencies.filter_map(|word| Urgency::find(&word)).min();

    // CAP 1.0 had the value "Very Likely", which later versions treat as "Likely".
    builder.certainty =
        word(main, "certainty").and_then(|word| Certainty::find(word.trim_start_matches("very ")));
    add_times(&mut builder, message, infos);
    add_codes(&mut builder, message, infos, skipped);
    add_sectors(&mut builder, &categories, defaults);
    areas::read(&mut builder, warning, skipped);
    add_translations(&mut builder, warning);
    let sender = text(main, "senderName").unwrap_or_else(|| message.sender.clone());
    builder.add_note(&format!(
        "{IMPORTED_FROM}CAP message {} of {sender}.",
        message.identifier
    ));
    builder
}

fn add_translations(builder: &mut DraftBuilder, warning: &Warning<'_>) {
    for (lang, infos) in &warning.translations {
        let event = text(infos[0], "event");
        let body = description(infos);
        let instruction = paragraphs(infos, "instruction");

        let translated = AlertText {
            lang: Some(lang),
            title: &headline(infos[0]),
            event: event.as_deref(),
            body: Some(&body),
            instruction: Some(&instruction),
            is_outdated: false,
        };
        builder.add_translation(translated, areas::translated_names(&warning.infos, infos));
    }
}

fn add_body(builder: &mut DraftBuilder, message: &Message<'_>, infos: &[Node<'_, '_>]) {
    push_paragraph(&mut builder.body, &description(infos));
    for (name, heading) in [("audience", "Intended for"), ("contact", "Contact")] {
        if let Some(value) = text(infos[0], name) {
            push_paragraph(&mut builder.body, &format!("{heading}: {value}"));
        }
    }

    let note = text(message.node, "note").unwrap_or_default();
    push_paragraph(&mut builder.body, &note);
}

fn word(info: Node<'_, '_>, name: &str) -> Option<String> {
    text(info, name).map(|word| word.to_ascii_lowercase())
}

fn severity(info: Node<'_, '_>) -> Severity {
    word(info, "severity")
        .and_then(|word| Severity::find(&word))
        .unwrap_or(Severity::Unknown)
}

fn headline(info: Node<'_, '_>) -> String {
    text(info, "headline")
        .or_else(|| text(info, "event"))
        .unwrap_or_default()
}

/// Returns the distinct contents of the element `name` in `infos`, in order.
fn distinct(infos: &[Node<'_, '_>], name: &str) -> Vec<String> {
    let mut seen = BTreeSet::new();
    infos
        .iter()
        .flat_map(|info| texts(*info, name))
        .filter(|text| seen.insert(text.clone()))
        .collect()
}

/// Returns the descriptions of the blocks in one language, after the headlines that did not become the title.
fn description(infos: &[Node<'_, '_>]) -> String {
    let mut body = String::new();
    for further in distinct(infos, "headline").iter().skip(1) {
        push_paragraph(&mut body, further);
    }

    push_paragraph(&mut body, &paragraphs(infos, "description"));
    body
}

/// Joins the distinct contents of the element `name`.
fn paragraphs(infos: &[Node<'_, '_>], name: &str) -> String {
    // Senders indent their text along with the XML, which Markdown would show as code.
    let joined = distinct(infos, name).join("\n\n");
    Vec::from_iter(joined.lines().map(str::trim)).join("\n")
}

/// Sets the period that covers all blocks.
fn add_times(builder: &mut DraftBuilder, message: &Message<'_>, infos: &[Node<'_, '_>]) {
    let times = |name: &'static str| {
        infos
            .iter()
            .map(move |info| timestamps::parse(&text(*info, name)?))
    };
    builder.onset = times("onset").flatten().min();
    builder.expires = times("expires")
        .collect::<Option<Vec<_>>>()
        .and_then(|all| all.into_iter().max());

    // A message may be sent after its expiry, to end a warning. The builder would drop an expiry before the start.
    let effective = times("effective")
        .map(|at| at.unwrap_or(message.sent))
        .min();
    builder.effective = match (effective, builder.expires) {
        (Some(at), Some(expires)) => Some(at.min(expires)),
        _ => effective,
    };
}

/// Adds the event codes, the references and, from a message of Vatra, the parameters that its export defines.
fn add_codes(
    builder: &mut DraftBuilder,
    message: &Message<'_>,
    infos: &[Node<'_, '_>],
    skipped: &mut BTreeMap<String, usize>,
) {
    // Other senders use the same names differently: the `vulnerability` of GDACS rates the affected country.
    let mut is_from_vatra = false;
    for code in texts(message.node, "code") {
        if Origin::from_mark(&code).is_some() {
            is_from_vatra = true;
            builder.add_classification(&code);
        }
    }

    for &info in infos {
        let pairs = |name: &'static str| {
            children(info, name).filter_map(|pair| text(pair, "valueName").zip(text(pair, "value")))
        };
        for (name, value) in pairs("eventCode") {
            if is_from_vatra && name == "classification" {
                builder.add_classification(&value);
            } else {
                builder.add_classification(&format!("{CATEGORY_PREFIX}{name}={value}"));
            }
        }
        for (name, value) in pairs("parameter") {
            match (name.as_str(), Sector::find(&value)) {
                ("sector", Some(sector)) if is_from_vatra => {
                    builder.sectors.insert(sector);
                }
                ("vulnerability", _) if is_from_vatra => builder.add_vulnerability(&value),
                _ => count(skipped, "parameter", 1),
            }
        }

        let names = info
            .children()
            .filter(Node::is_element)
            .map(|child| child.tag_name().name());
        let unknown = names.filter(|name| !KNOWN_ELEMENTS.split(' ').any(|known| known == *name));
        count(skipped, "unknown element", unknown.count());

        add_references(builder, info, skipped);
    }
}

/// Adds the web pages and the resources of a block. Embedded resources are only counted in `skipped`.
fn add_references(
    builder: &mut DraftBuilder,
    info: Node<'_, '_>,
    skipped: &mut BTreeMap<String, usize>,
) {
    for url in texts(info, "web") {
        builder.add_reference(Reference {
            url: Some(url),
            ..Reference::default()
        });
    }

    for resource in children(info, "resource") {
        let Some(url) = text(resource, "uri") else {
            count(skipped, "embedded resource", 1);
            continue;
        };
        builder.add_reference(Reference {
            source: text(resource, "resourceDesc"),
            url: Some(url),
            ..Reference::default()
        });
    }
}

/// Records the categories, and derives the sectors from them unless the message or the operator names any.
fn add_sectors(
    builder: &mut DraftBuilder,
    categories: &BTreeSet<String>,
    defaults: &ImportDefaults,
) {
    for category in categories {
        builder.add_classification(&format!("{CATEGORY_PREFIX}{category}"));
    }

    if builder.sectors.is_empty() && defaults.sectors.is_empty() {
        let sector = |category: &String| match category.as_str() {
            "Health" => Sector::Health,
            "Transport" => Sector::Transport,
            _ => Sector::CivilDefence,
        };
        builder.sectors.extend(categories.iter().map(sector));
        if categories.is_empty() {
            builder.sectors.insert(Sector::CivilDefence);
        }
    }
}
