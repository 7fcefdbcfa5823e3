//! TLP labels on terminal output and on the files that commands write.
//!
//! A document starts with the strictest label of its content. In a list, each restricted row has its own label.

use vatra_formats::export::tlp_label;
use vatra_protocol::Audience;
use vatra_schema::enums::Tlp;
use vatra_schema::view::{AlertView, ContactView};

use super::print;

/// Formats the line that labels a whole document, such as `TLP:AMBER`.
pub(super) fn heading(tlp: Tlp) -> String {
    print::bold(&tlp_label(tlp))
}

/// Returns `text`, prefixed with `tlp` if that is stricter than TLP:GREEN.
pub(super) fn labelled(tlp: Tlp, text: &str) -> String {
    labelled_record(tlp, None, text)
}

/// Like [`labelled`], but a record that is sealed for an audience shows its label at any level.
pub(super) fn labelled_record(tlp: Tlp, audience: Option<&Audience>, text: &str) -> String {
    if tlp > Tlp::Green || audience.is_some() {
        format!("[{}] {text}", tlp.as_str().to_uppercase())
    } else {
        text.to_owned()
    }
}

/// Returns the title of an alert with its label.
pub(super) fn alert_title(alert: &AlertView) -> String {
    labelled_record(
        alert.tlp,
        alert.audience.as_ref(),
        alert.preferred_text().title,
    )
}

/// Returns the name of a contact with its label.
pub(super) fn contact_name(contact: &ContactView) -> String {
    labelled_record(contact.tlp, contact.audience.as_ref(), &contact.name)
}
