//! Records for the golden-file tests of the exporters.
//!
//! The golden files are in `snapshots/`. After an intended change, run the tests with `INSTA_UPDATE=always` and review
//! the diff.

use serde_json::json;
use vatra_schema::foreign::inventory::Element;
use vatra_schema::view::ContactView;

use super::*;

/// An alert with its history and its publisher.
pub(crate) struct Fixture {
    pub(crate) alert: AlertView,
    pub(crate) history: History,
    pub(crate) publisher: Publisher,
}

impl Fixture {
    /// Returns an alert that uses every exported field, has text that needs escaping, and has lost one indicator in its
    /// second revision.
    pub(crate) fn active() -> Fixture {
        let mut history = History {
            created: time("2026-11-24T02:15:00Z"),
            modified: time("2026-11-24T03:30:00Z"),
            revisions: vec![time("2026-11-24T02:15:01Z"), time("2026-11-24T03:00:00Z")],
            versions: vec![
                time("2026-11-24T02:15:01.250Z"),
                time("2026-11-24T03:00:00.500Z"),
            ],
            ..History::default()
        };
        history
            .inventory
            .elements
            .extend([removed(ElementKind::Indicator)]);
        history.inventory.tags.insert("tlp:green".to_owned());

        let members = [("UA", "CERT-UA"), ("PL", "CERT Polska")];
        let members = members
            .map(|(code, name)| (code.parse().unwrap(), name.to_owned()))
            .into();
        let alert = serde_json::from_str(include_str!("fixtures/alert.json")).unwrap();
        Fixture {
            alert,
            history,
            publisher: Publisher {
                sender: "ua-1.example".to_owned(),
                node_sender: Some(cap::NodeSender {
                    name: "ua-1.example".to_owned(),
                    until: time("2026-11-25T00:00:00Z"),
                }),
                members,
                federation: "0123456789abcdef".to_owned(),
                omits_names: false,
            },
        }
    }

    /// Returns the same alert after a third revision that cancels it.
    pub(crate) fn cancelled() -> Fixture {
        let mut fixture = Fixture::active();
        fixture.alert.status = AlertStatus::Cancelled;
        fixture.history.modified = time("2026-11-24T04:00:00Z");
        fixture.history.revisions.push(fixture.history.modified);
        fixture.history.versions.push(fixture.history.modified);
        fixture.history.inventory.reset = 2;
        fixture
    }

    pub(crate) fn publication(&self) -> Publication<'_> {
        Publication {
            alert: &self.alert,
            history: &self.history,
            publisher: &self.publisher,
        }
    }
}

/// Returns an element that the second revision has removed.
pub(crate) fn removed(kind: ElementKind) -> (Uuid, Element) {
    let uuid = kind.uuid(
        "00b9f2c8be789e8c58668518f530fdac".parse().unwrap(),
        &Salt::default(),
        "removed",
    );
    (
        uuid,
        Element {
            kind,
            label: Tlp::Green,
            revision: 1,
            is_held: false,
        },
    )
}

pub(crate) fn contact() -> ContactView {
    serde_json::from_str(include_str!("fixtures/contact.json")).unwrap()
}

pub(crate) fn pretty(value: impl serde::Serialize) -> String {
    format!("{:#}", json!(value))
}

fn time(text: &str) -> WallMs {
    serde_json::from_value(json!(text)).unwrap()
}
