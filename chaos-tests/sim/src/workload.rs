//! Workload generator: new alerts of all classes, and edits, raised labels and responses for visible ones.

use vatra_core::local::LocalOp;
use vatra_protocol::{Class, MemberCode, RecordId};
use vatra_schema::alert_elements::Indicator;
use vatra_schema::draft::{AlertDraft, AlertPatch, ResponseDraft, SetPatch};
use vatra_schema::enums::{AlertKind, Sector, Severity, Tlp};
use vatra_schema::view::View;

use crate::oracle::ViewOracle;
use crate::rng::SimRng;

/// Returns an operation that creates an alert of `class`, with `number` in its title.
#[must_use]
pub fn alert(rng: &mut SimRng, member: MemberCode, class: Class, number: u64) -> LocalOp {
    let severity = match class {
        Class::Flash => Severity::Extreme,
        Class::FollowUp | Class::Priority => Severity::Moderate,
        Class::Routine | Class::Bulk => Severity::Minor,
    };

    let title = format!("Alert {number} of {member}");
    let mut draft = AlertDraft::new(
        AlertKind::Incident,
        title,
        severity,
        vec![Sector::Energy],
        unsealed_label(number),
    );
    draft.class = Some(class);
    draft.body =
        Some("x".repeat(usize::try_from(rng.below(300)).expect("the length fits in usize")));

    let create = draft
        .into_create(member, rng.nonce())
        .expect("the draft is valid");
    LocalOp::Create {
        create: Box::new(create),
        parts: Vec::new(),
        class,
    }
}

/// Returns the label of the unsealed alert `number`. Some are TLP:CLEAR, because no other label of theirs can rise.
#[must_use]
pub fn unsealed_label(number: u64) -> Tlp {
    if number.is_multiple_of(3) {
        Tlp::Clear
    } else {
        Tlp::Green
    }
}

/// Returns an edit that raises the label of `record` to `label`.
#[must_use]
pub fn raise(record: RecordId, label: Tlp) -> LocalOp {
    let json = format!(r#"{{"tlp":"{label}"}}"#);
    let patch = AlertPatch::from_json(json.as_bytes()).expect("the patch is valid");
    LocalOp::PatchAlert {
        record,
        patch: Box::new(patch),
    }
}

/// Returns a response with a note that contains `number`.
#[must_use]
pub fn respond(record: RecordId, member: MemberCode, number: u64) -> LocalOp {
    let json = format!(r#"{{"note":"Note {number} of {member}"}}"#);
    let draft = ResponseDraft::from_json(json.as_bytes()).expect("the draft is valid");
    LocalOp::Respond {
        record,
        draft: Box::new(draft),
    }
}

/// Returns an operation that creates an alert with the given number of `indicators`, together with its parts.
#[must_use]
pub fn large_alert(rng: &mut SimRng, member: MemberCode, indicators: usize) -> LocalOp {
    let mut draft = AlertDraft::new(
        AlertKind::Threat,
        "Botnet".to_owned(),
        Severity::Severe,
        vec![Sector::Energy],
        Tlp::Green,
    );
    draft.indicators = (0..indicators).map(indicator).collect();

    let creates = draft
        .into_creates(member, rng.nonce())
        .expect("the draft is valid");
    LocalOp::Create {
        create: Box::new(creates.alert),
        parts: creates.parts,
        class: Class::Routine,
    }
}

/// Returns an edit that adds the indicators numbered `added` and removes the indicator numbered `removed`.
#[must_use]
pub fn change_indicators(
    record: RecordId,
    added: std::ops::Range<usize>,
    removed: usize,
) -> LocalOp {
    let indicators = SetPatch::Change {
        add: added.map(indicator).collect(),
        remove: vec![indicator(removed).iid],
    };
    LocalOp::PatchAlert {
        record,
        patch: Box::new(AlertPatch {
            indicators,
            ..AlertPatch::default()
        }),
    }
}

fn indicator(number: usize) -> Indicator {
    let value = Some(format!("h{number}.example"));
    Indicator {
        iid: format!("i{number}"),
        kind: "domain".to_owned(),
        value,
        ..Indicator::default()
    }
}

/// Returns a uniformly random class.
#[must_use]
pub fn class(rng: &mut SimRng) -> Class {
    *rng.pick(&Class::ALL)
        .expect("the list of classes is not empty")
}

/// Returns a random operation: a new alert, or an edit of an alert that is visible in `views`.
#[must_use]
pub fn any(rng: &mut SimRng, member: MemberCode, views: &ViewOracle, number: u64) -> LocalOp {
    let seen = views.ids();
    let edits = rng.permille(400);
    let chosen = rng.pick(&seen).copied().filter(|_| edits);
    let edited = chosen.and_then(|record| edit(rng, member, views, record, number, None));
    edited.unwrap_or_else(|| {
        let class = class(rng);
        alert(rng, member, class, number)
    })
}

/// Returns a random edit of the alert's core section if `member` is one of its writers, and a response otherwise.
///
/// `cancels` forces or rules out a cancellation; `None` leaves the choice to `rng`. Returns `None` if `record` is not a
/// visible alert.
#[must_use]
pub fn edit(
    rng: &mut SimRng,
    member: MemberCode,
    views: &ViewOracle,
    record: RecordId,
    number: u64,
    cancels: Option<bool>,
) -> Option<LocalOp> {
    let view = views.view(&record)?;
    let View::Alert(view) = &*view else {
        return None;
    };

    if !view.writers.contains(&member) {
        return Some(respond(record, member, number));
    }

    let kinds = if cancels == Some(false) { 3 } else { 4 };
    let json = match rng.below(kinds) {
        _ if cancels == Some(true) => r#"{"status":"cancelled"}"#.to_owned(),
        1 | 2 if view.tlp == Tlp::Clear => return Some(raise(record, Tlp::Green)),
        0 => format!(r#"{{"title":"Title {number}"}}"#),
        1 => r#"{"severity":"severe"}"#.to_owned(),
        2 => r#"{"sectors":{"add":["water"],"remove":["energy"]}}"#.to_owned(),
        _ => r#"{"status":"cancelled"}"#.to_owned(),
    };
    let patch = AlertPatch::from_json(json.as_bytes()).ok()?;
    Some(LocalOp::PatchAlert {
        record,
        patch: Box::new(patch),
    })
}
