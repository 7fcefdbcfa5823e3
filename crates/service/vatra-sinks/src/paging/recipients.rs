//! The addresses to which a page goes.
//!
//! The roster says who is on shift, and the sink's settings say where to reach them. Any contributor can edit the roster,
//! and all members read it, so the ID of a contact is all that is taken from it.

use serde::{Deserialize, Serialize};
use url::Url;
use vatra_api_types::SinkPreset;
use vatra_protocol::{FieldError, RecordId};
use vatra_schema::enums::ShiftDuty;

use super::DeskState;
use crate::{SinkConfig, SinkKind};

pub(super) const PRIMARY: &[ShiftDuty] = &[ShiftDuty::Primary];
pub(super) const BACKUP: &[ShiftDuty] = &[ShiftDuty::Backup];
pub(super) const BOTH: &[ShiftDuty] = &[ShiftDuty::Primary, ShiftDuty::Backup];

/// Whom a page is for. It has no name and no address, so it can be stored in the site's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Officer {
    /// The contact of the person on shift, or `None` if the duty is vacant.
    pub(super) contact: Option<RecordId>,
    pub(super) duty: ShiftDuty,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Recipient {
    pub(super) officer: Officer,
    /// The name under which the administrator has listed the person on shift, if the sink may know it.
    pub(super) person: Option<String>,
    pub(super) address: Option<String>,
    /// Whether the sink has no address for the person or the duty.
    pub(super) is_default: bool,
}

impl Recipient {
    /// Looks up the address of `officer` in the sink's settings. The recipient has no name.
    pub(super) fn unnamed(config: &SinkConfig, officer: Officer) -> Recipient {
        let name = listed_name(config, officer);
        let own_address = name.and_then(|name| listed_address(config, name));
        let address = own_address.or(listed_address(config, officer.duty.as_str()));

        Recipient {
            officer,
            person: None,
            address: address.cloned().or_else(|| default_address(config)),
            is_default: address.is_none(),
        }
    }
}

/// Returns the recipients for `duties`. There is at least one: a vacant duty falls to whoever is on shift, and then to
/// the sink's default address.
pub(super) fn recipients(
    config: &SinkConfig,
    desk: &DeskState,
    duties: &[ShiftDuty],
) -> Vec<Recipient> {
    let mut recipients: Vec<Recipient> = Vec::new();
    for &duty in duties {
        let mut people = Vec::from_iter(
            desk.people
                .iter()
                .filter(|person| person.duty == duty)
                .map(Some),
        );
        if people.is_empty() {
            if listed_address(config, duty.as_str()).is_none() {
                people.extend(desk.people.iter().map(Some));
            }
            if people.is_empty() || duty == ShiftDuty::Backup {
                people.push(None);
            }
        }

        for person in people {
            let officer = Officer {
                contact: person.map(|person| person.contact),
                duty: person.map_or(duty, |person| person.duty),
            };
            let mut new = Recipient::unnamed(config, officer);
            if desk.may_name_people {
                new.person = listed_name(config, officer).cloned();
            }

            add_recipients(&mut recipients, [new]);
        }
    }

    recipients
}

/// Adds those of `others` whose address is not among the `recipients`.
pub(super) fn add_recipients(
    recipients: &mut Vec<Recipient>,
    others: impl IntoIterator<Item = Recipient>,
) {
    for other in others {
        if recipients.iter().all(|it| it.address != other.address) {
            recipients.push(other);
        }
    }
}

fn listed_name(config: &SinkConfig, officer: Officer) -> Option<&String> {
    config.attention.as_ref()?.contacts.get(&officer.contact?)
}

/// Returns the address that the administrator has listed for `name`, which is a person or a duty.
fn listed_address<'a>(config: &'a SinkConfig, name: &str) -> Option<&'a String> {
    config.attention.as_ref()?.recipients.get(name)
}

fn default_address(config: &SinkConfig) -> Option<String> {
    match config.preset? {
        SinkPreset::Ntfy => Some(
            Url::parse(&config.url)
                .ok()?
                .path_segments()?
                .next_back()?
                .to_owned(),
        ),
        SinkPreset::Pagerduty => config.secrets.first().cloned(),
        SinkPreset::Slack | SinkPreset::SplunkHec => None,
    }
}

/// Checks the settings that concern paging.
pub(crate) fn check_policy(config: &SinkConfig) -> Result<(), FieldError> {
    let is_ntfy = config.preset == Some(SinkPreset::Ntfy);
    let is_pagerduty = config.preset == Some(SinkPreset::Pagerduty);
    let Some(policy) = &config.attention else {
        if is_ntfy || is_pagerduty {
            return Err(FieldError::new(
                "attention",
                "is required for this preset",
                "add it",
            ));
        }
        return Ok(());
    };

    if config.audit {
        return Err(FieldError::new(
            "attention",
            "cannot be combined with audit",
            "add two sinks",
        ));
    }
    if !(1..=86_400).contains(&policy.escalate_seconds) {
        return Err(FieldError::new(
            "escalate_seconds",
            "must be between 1 second and 1 day",
            "correct it",
        ));
    }
    if let Some(url) = &policy.console_url
        && !Url::parse(url)
            .is_ok_and(|url| matches!(url.scheme(), "http" | "https") && url.fragment().is_none())
    {
        return Err(FieldError::new(
            "console_url",
            "is not the address of a console",
            "use a URL such as https://vatra.cert.example/",
        ));
    }
    if is_pagerduty && config.secrets.len() != 1 {
        return Err(FieldError::new(
            "secrets",
            "must be one routing key",
            "pass the integration key with --secret-file",
        ));
    }

    let is_topic = |text: &str| {
        (1..=64).contains(&text.len())
            && text
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    if is_ntfy && !default_address(config).is_some_and(|topic| is_topic(&topic)) {
        return Err(FieldError::new(
            "url",
            "does not end in a topic",
            "use a URL such as https://ntfy.example/duty",
        ));
    }

    for (name, address) in &policy.recipients {
        let remedy = if is_ntfy && !is_topic(address) {
            "give the name of a topic"
        } else if config.kind == SinkKind::Email
            && (!config.to.contains(address) || address.contains('<'))
        {
            "give a plain address that is also among the sink's recipients (--to)"
        } else {
            continue;
        };
        return Err(FieldError::new(
            "recipients",
            format!("has an invalid address for \"{name:.80}\""),
            remedy,
        ));
    }

    Ok(())
}
