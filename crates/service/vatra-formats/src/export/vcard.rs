//! Export of contacts as vCard 4.0 (RFC 6350).

use vatra_schema::alert_elements::Keyed;
use vatra_schema::enums::{ChatService, Party, PhoneUsage};
use vatra_schema::view::ContactView;

use super::{History, Publisher, encode_uri, record_uuid, timestamp_prefix, tlp_label};

/// Maximum length of a line before it is folded, in bytes (section 3.2).
const LINE_BYTES_MAX: usize = 75;

pub(super) fn escape_text(value: &str) -> String {
    value
        .replace('\\', "\\\\")
        .replace(',', "\\,")
        .replace(';', "\\;")
        .replace('\r', "")
        .replace('\n', "\\n")
}

/// Returns the vCard for a contact.
pub fn card(contact: &ContactView, history: &History, publisher: &Publisher) -> String {
    let kind = match contact.party {
        Some(Party::Person) => "individual",
        _ => "org",
    };
    // Some address books show no name without `N`. The roster has one name field, so assume that the family name is last.
    let (given, family) = match contact.name.rsplit_once(' ') {
        Some(parts) if kind == "individual" => parts,
        _ => ("", contact.name.as_str()),
    };

    let mut units = vec![escape_text(&publisher.name_of(contact.owner))];
    units.extend(contact.agency.as_deref().map(escape_text));
    units.extend(contact.team.as_deref().map(escape_text));

    let mut lines = vec![
        "BEGIN:VCARD".to_owned(),
        "VERSION:4.0".to_owned(),
        format!("UID:{}", record_uuid(contact.id).urn()),
        format!("KIND:{kind}"),
        format!("FN:{}", escape_text(&contact.name)),
        format!("N:{};{};;;", escape_text(family), escape_text(given)),
        format!("ORG:{}", units.join(";")),
        format!("CATEGORIES:{},{}", contact.owner, tlp_label(contact.tlp)),
        format!(
            "REV:{}Z",
            timestamp_prefix(19, history.last_revision()).replace(['-', ':'], "")
        ),
    ];
    if let Some(role) = contact.role {
        lines.push(format!("ROLE:{role}"));
    }

    for lang in &contact.languages {
        lines.push(format!("LANG:{lang}"));
    }

    if let Some(zone) = &contact.tz {
        lines.push(format!("TZ:{}", escape_text(zone)));
    }
    add_addresses(contact, &mut lines);
    lines.push(format!("NOTE:{}", escape_text(&note(contact))));
    lines.push("END:VCARD".to_owned());

    lines.iter().map(|line| fold_line(line)).collect()
}

/// Appends the contact's telephone numbers, e-mail and chat addresses, keys and web pages to `lines`.
fn add_addresses(contact: &ContactView, lines: &mut Vec<String>) {
    for phone in &contact.phones {
        let kind = match phone.usage {
            Some(PhoneUsage::Fax) => "fax",
            Some(PhoneUsage::Mobile) => "cell",
            Some(PhoneUsage::Emergency) => "voice,emergency;PREF=1",
            Some(PhoneUsage::Satellite) => "x-satellite",
            Some(PhoneUsage::Voice) | None => "voice",
        };
        lines.push(format!("TEL;TYPE={kind}:{}", escape_text(&phone.number)));
    }

    for email in &contact.emails {
        lines.push(format!("EMAIL:{}", escape_text(&email.address)));
    }
    for chat in &contact.chat {
        if matches!(chat.service, ChatService::Xmpp | ChatService::Sip) {
            lines.push(format!("IMPP:{}", encode_uri(&chat.key())));
        }
    }

    for key in &contact.keys {
        if let Some(url) = &key.url {
            lines.push(format!("KEY:{}", encode_uri(url)));
        }
    }
    for url in contact.rfc2350.iter().chain(&contact.security_txt) {
        lines.push(format!("URL:{}", encode_uri(url)));
    }
}

/// Returns the `NOTE` text: the details that a person needs to make contact and that have no vCard property. Every
/// address book displays this property.
fn note(contact: &ContactView) -> String {
    let until = |end: Option<_>| {
        end.map(|end| format!(", until {}", timestamp_prefix(10, end)))
            .unwrap_or_default()
    };
    let mut lines = vec![tlp_label(contact.tlp) + &until(contact.valid_until)];
    for hours in contact.hours.iter().flat_map(|week| &week.0) {
        lines.push(format!(
            "{} {}-{}",
            Vec::from_iter(hours.days.iter().map(|day| day.as_str())).join(" "),
            hours.from,
            hours.to
        ));
    }

    lines.extend(
        contact
            .phones
            .iter()
            .filter_map(|phone| Some(format!("{}: {}", phone.number, phone.comment.as_ref()?))),
    );
    lines.extend(contact.chat.iter().map(Keyed::key));
    lines.extend(
        contact
            .keys
            .iter()
            .map(|key| key.key() + &until(key.expires)),
    );
    lines.extend(contact.note.clone());
    lines.join("\n")
}

/// Folds `line` at character boundaries and terminates it with CRLF.
pub(super) fn fold_line(line: &str) -> String {
    let mut folded = String::new();
    let mut bytes = 0;
    for character in line.chars() {
        if bytes + character.len_utf8() > LINE_BYTES_MAX {
            folded.push_str("\r\n ");
            bytes = 1;
        }
        folded.push(character);
        bytes += character.len_utf8();
    }

    folded + "\r\n"
}

#[cfg(test)]
mod tests {
    use insta::assert_snapshot;

    use super::*;
    use crate::export::fixtures::{Fixture, contact};

    #[test]
    fn card_matches_golden_file() {
        let Fixture {
            history, publisher, ..
        } = Fixture::active();
        let card = card(&contact(), &history, &publisher);

        // The snapshot comparison ignores the kind of line ending.
        assert!(
            card.split_inclusive('\n')
                .all(|line| line.ends_with("\r\n") && line.len() <= 75 + 2),
            "{card:?}"
        );
        assert_snapshot!("card", card);
    }
}
