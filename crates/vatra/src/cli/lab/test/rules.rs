//! The rules of the manual that a service can break.

use serde::Serialize;

/// A rule, and where the manual states it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Rule {
    pub(super) text: &'static str,
    pub(super) link: &'static str,
}

/// Declares a constant for each rule, with its section in the manual's part on integrations.
macro_rules! rules {
    ($($name:ident = $section:literal, $text:literal;)+) => {
        $(pub(super) const $name: Rule = Rule {
            text: $text,
            link: concat!(env!("CARGO_PKG_REPOSITORY"), "/blob/main/docs/integrations/", $section),
        };)+

        #[cfg(test)]
        const ALL: &[Rule] = &[$($name),+];
    };
}

rules! {
    DUMP = "test-your-service.md#print-your-copy",
        "The dump command prints one JSON object for each alert, with `id` and `title`, and exits with 0.";
    START = "streams.md#keep-a-copy-of-the-matching-records",
        "Start with `from=start`, and keep running. For each event with a `subject`, replace your copy of the record with \
         `data`. Other events have no `subject`.";
    EDITS = "streams.md#flow-control",
        "Replace your copy of the record with the `data` of each event. Acknowledge the events of a named subscription, \
         because the node sends at most 100 unacknowledged ones.";
    LEFT = "streams.md#a-record-leaves-the-filter",
        "If an event's `type` ends in `.left`, drop the record `subject` if you have it. Such an event may have no content.";
    REPEATS = "streams.md#delivery-guarantees",
        "Delivery is at least once. Any event, even `created`, can arrive again, and then replaces your copy of the record.";
    RECONNECT = "streams.md#resume-after-a-disconnection",
        "When the node closes the stream, or refuses an acknowledgement with 409, open the stream again.";
    CRASH = "streams.md#resume-after-a-disconnection",
        "Save the effect of an event before you acknowledge it or save its cursor. The node does not send it again.";
    RETRACTIONS = "streams.md#a-change-is-retracted",
        "If an event's `data.shown` is `false`, drop the record. Any other `retracted` event replaces your copy with its \
         `data`. A retracted record can return.";
    PARTITION = "streams.md#keep-a-copy-of-the-matching-records",
        "Apply every event in the order of arrival, whatever its `time`. Keep following a site whose nodes are all isolated.";
    FAILOVER = "streams.md#resume-after-a-disconnection",
        "Switch to the next node after a connection error, 15 seconds of silence, or a 429 or 5xx response.";
    OLDER_STATES = "streams.md#delivery-guarantees",
        "A node that lags behind can send an older state. The newer one follows, possibly for a change that you have seen. \
         Skip an event only if you have seen its whole `id`.";
    RESET = "streams.md#keep-a-copy-of-the-matching-records",
        "On `vatra.reset`, forget the event IDs that you have seen. At the next `vatra.checkpoint` whose `data.caught_up` is \
         `true`, drop the records that have had no event since the reset.";
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn every_link_leads_to_a_section_of_the_manual() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        for rule in ALL {
            let (_, section) = rule.link.split_once("/blob/main/").unwrap();
            let (page, anchor) = section.split_once('#').unwrap();

            let text = std::fs::read_to_string(root.join(page)).unwrap();
            let mut anchors = text
                .lines()
                .filter_map(|line| line.strip_prefix("##"))
                .map(|heading| heading.trim_start_matches(['#', ' ']).replace(' ', "-"));
            assert!(anchors.any(|it| it.to_lowercase() == anchor), "{section}");
        }
    }
}
