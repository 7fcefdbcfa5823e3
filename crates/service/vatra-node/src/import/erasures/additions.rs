//! The indicators that people have added to an alert which is erased because its source has restricted it.
//!
//! They are this member's own, so they continue in an alert of their own. A successor could not hold them: an item that
//! is restricted as a whole has none.

use std::collections::BTreeSet;

use vatra_api_types::{IfMatch, ServiceError, ServiceErrorKind};
use vatra_formats::import::RestrictedValues;
use vatra_protocol::{Class, RecordId, Sha256};
use vatra_runtime::caller::Caller;
use vatra_schema::alert_elements::Indicator;
use vatra_schema::draft::AlertDraft;
use vatra_schema::view::AlertView;

use crate::import::Sources;
use crate::import::copies::Chain;
use crate::read::{KeptEdits, Verdict, origins_key};
use crate::records::{NewAlert, OnExisting};

/// The fields from which a person can have copied a value of the source.
const QUOTABLE_FIELDS: [&str; 7] = [
    "title",
    "body",
    "instruction",
    "translations",
    "timeline",
    "references",
    "indicators",
];

impl Chain {
    /// Returns the indicators of the current version that no import has written.
    fn added_indicators(&self) -> Vec<&Indicator> {
        let mut added = self.history.local_elements("indicators");
        for (iid, _) in self.received("indicators") {
            added.remove(iid);
        }

        let indicators = self.current().indicators.iter();
        indicators
            .filter(|it| added.contains(it.iid.as_str()))
            .collect()
    }

    /// Removes from `added` what repeats the source's content, or is on a host or in a domain that the source has listed.
    fn remove_quotations(&self, added: &mut Vec<&Indicator>) {
        let mut unquoted = BTreeSet::from_iter(added.iter().flat_map(|it| words_of(it)));
        for text in QUOTABLE_FIELDS.iter().flat_map(|field| self.texts(field)) {
            for word in words(text) {
                for name in with_parents(&word) {
                    unquoted.remove(name);
                }
            }
        }

        let listed = self.elements::<Indicator>("indicators").into_iter();
        let listed = BTreeSet::from_iter(listed.filter_map(|it| Some(it.value?.to_lowercase())));
        let is_listed = |word: &String| with_parents(word).any(|name| listed.contains(name));

        added.retain(|indicator| {
            let words = words_of(indicator);
            words.iter().any(|word| unquoted.contains(word)) && !words.iter().any(is_listed)
        });
    }
}

impl Sources {
    /// Records which of the indicators that people have added to `chain` are among the source's `restricted` values.
    ///
    /// The desk's erasure has no document in which it could find that out.
    pub(in crate::import) async fn note_restricted_additions(
        &self,
        caller: &Caller,
        chain: &Chain,
        restricted: &RestrictedValues,
    ) -> Result<(), ServiceError> {
        if restricted.fingerprints().next().is_none() {
            return Ok(());
        }

        let mut added = chain.added_indicators();
        if added.is_empty() {
            return Ok(());
        }

        let mut alone = AlertView {
            body: None,
            instruction: None,
            references: Vec::new(),
            vulnerabilities: Vec::new(),
            timeline: Vec::new(),
            ..AlertView::clone(chain.current())
        };
        added.retain(|&indicator| {
            alone.indicators = vec![indicator.clone()];
            restricted.are_disclosed_by(&alone)
        });

        let listed = KeptEdits::about(added.iter().map(|it| it.iid.as_str()), Verdict::Listed);
        let key = origins_key(chain.root);
        self.records.keep_edits(caller, key, listed).await
    }

    /// Publishes the indicators that people have added to `chain` for its current readers. Returns the new alert, if there
    /// are any.
    pub(super) async fn publish_additions(
        &self,
        caller: &Caller,
        chain: &Chain,
    ) -> Result<Option<RecordId>, ServiceError> {
        let mut added = chain.added_indicators();
        if added.is_empty() {
            return Ok(None);
        }

        let current = chain.current();
        let reader = self.catalog.fully_cleared_reader();
        let of_source = reader.noted_origins(current).await?;
        added.retain(|indicator| of_source.verdict(&indicator.iid).is_none());
        chain.remove_quotations(&mut added);
        if added.is_empty() {
            return Ok(None);
        }

        // The reports of false positives are erased with the alert.
        let edits = chain.edits();
        let indicators = added.into_iter().map(|indicator| {
            let is_blocked =
                edits.report.is_none() && edits.verdict(&indicator.iid) == Some(Verdict::Listed);
            Indicator {
                to_ids: if is_blocked {
                    indicator.to_ids
                } else {
                    Some(false)
                },
                comment: None,
                ..indicator.clone()
            }
        });

        let trust = self.context.trust();
        let audience = current.audience.as_ref().map(|audience| {
            let members = audience.members().iter();
            let remaining = members.filter(|it| trust.charter().current().member(**it).is_some());
            remaining.map(ToString::to_string).collect()
        });

        // Filters select it as they did the erased alert, whose withdrawal keeps the same fields.
        let draft = AlertDraft {
            indicators: indicators.collect(),
            audience,
            class: Some(Class::Bulk),
            handling: current.handling.clone(),
            expires: current.expires,
            ..AlertDraft::new(
                current.kind,
                "Indicators that were added to an erased alert".to_owned(),
                current.severity,
                current.sectors.clone(),
                current.tlp,
            )
        };

        // A repeated erasure, or that of a sibling, finds the same alert.
        let content = serde_json::json!(draft);
        let hash = Sha256::digest(format!("vatra additions v1 {} {content}", chain.root));
        let alert = NewAlert {
            draft,
            nonce: Some(std::array::from_fn(|index| hash[index])),
            on_existing: OnExisting::Keep,
        };

        let records = &self.records;
        match records
            .create_alert(caller, alert, IfMatch::default())
            .await
        {
            Err(error) if error.kind == ServiceErrorKind::Gone => Ok(None),
            result => Ok(Some(result?.id)),
        }
    }
}

/// Returns the words of the value of `indicator`, and of the literals in its pattern.
fn words_of(indicator: &Indicator) -> Vec<String> {
    let pattern = indicator.pattern.as_deref().unwrap_or_default();
    let literals = pattern.split('\'').skip(1).step_by(2);
    let texts = indicator.value.as_deref().into_iter().chain(literals);
    texts.flat_map(words).collect()
}

/// Splits `text` into words in lower case. A host name or an IPv4 address is one word, even if it is defanged.
fn words(text: &str) -> Vec<String> {
    let text = text.to_lowercase().replace("[.]", ".").replace("(.)", ".");
    let words = text.split(|it: char| !it.is_alphanumeric() && !".-_".contains(it));
    let words = words.map(|word| word.trim_matches(['.', '-', '_']));
    words
        .filter(|word| !word.is_empty())
        .map(str::to_owned)
        .collect()
}

/// Returns `name`, and each domain that contains it.
fn with_parents(name: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(name), |name| Some(name.split_once('.')?.1))
}
