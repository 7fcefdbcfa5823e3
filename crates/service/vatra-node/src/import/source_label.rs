//! The label that an item has at its source, while that is above TLP:GREEN or below the label of its alert.
//!
//! An import never lowers a label, so an operator releases an alert as a copy. If a later version has the label of the
//! original, only this classification tells whether the source had lowered it in between, and has now restricted the item.

use vatra_core::SOURCE_LABEL_PREFIX;
use vatra_schema::draft::AlertDraft;
use vatra_schema::enums::Tlp;
use vatra_schema::fields::ELEMENTS_MAX;
use vatra_schema::view::AlertView;

/// Records the label of `draft` in it, if that is above TLP:GREEN or lower than the `label` of its alert.
pub(super) fn record_in(draft: &mut AlertDraft, label: Tlp) {
    if draft.tlp <= Tlp::Green && draft.tlp >= label {
        return;
    }

    remove_from(draft);
    if draft.classification.len() < ELEMENTS_MAX {
        draft
            .classification
            .push(format!("{SOURCE_LABEL_PREFIX}{}", draft.tlp));
    }
}

pub(super) fn remove_from(draft: &mut AlertDraft) {
    draft
        .classification
        .retain(|code| !code.starts_with(SOURCE_LABEL_PREFIX));
}

pub(super) fn recorded_in(alert: &AlertView) -> Option<Tlp> {
    let codes = alert.classification.iter();
    let labels = codes.filter_map(|code| Tlp::find(code.strip_prefix(SOURCE_LABEL_PREFIX)?));
    labels.max()
}
