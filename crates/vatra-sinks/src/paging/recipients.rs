//! The addresses to which a page goes.
//!
//! The roster says who is on shift, and the sink's settings say where to reach them. Any contributor can edit the roster,
//! and all members read it, so it never supplies an address itself.

use url::Url;
use vatra_api_types::{OnShift, SinkPreset};
use vatra_model::draft::DraftError;
use vatra_model::schema::enums::ShiftDuty;

use super::DeskState;
use crate::{SinkConfig, SinkKind};

pub(super) const PRIMARY: &[ShiftDuty] = &[ShiftDuty::Primary];
pub(super) const BACKUP: &[ShiftDuty] = &[ShiftDuty::Backup];
pub(super) const BOTH: &[ShiftDuty] = &[ShiftDuty::Primary, ShiftDuty::Backup];

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Recipient {
    pub(super) duty: ShiftDuty,
    /// The person on shift, if the sink may name them.
    pub(super) person: Option<OnShift>,
    pub(super) address: Option<String>,
    /// Whether the sink has no address for the person or the duty.
    pub(super) is_default: bool,
}

/// Returns the recipients for `duties`. There is at least one: a vacant duty falls to whoever is on shift, and then to
/// the sink's default address.
pub(super) fn recipients(
    config: &SinkConfig,
    desk: &DeskState,
    duties: &[ShiftDuty],
) -> Vec<Recipient> {
    let configured = |name: &str| config.attention.as_ref()?.recipients.get(name);
    let address_of = |person: &OnShift| {
        configured(&person.name).or_else(|| config.to.iter().find(|to| person.emails.contains(to)))
    };

    let mut recipients: Vec<Recipient> = Vec::new();
    for &duty in duties {
        let mut people = Vec::from_iter(
            desk.people
                .iter()
                .filter(|person| person.duty == duty)
                .map(Some),
        );
        if people.is_empty() {
            if configured(duty.as_str()).is_none() {
                people.extend(desk.people.iter().map(Some));
            }
            if people.is_empty() || duty == ShiftDuty::Backup {
                people.push(None);
            }
        }

        for person in people {
            let duty = person.map_or(duty, |person| person.duty);
            let address = person.and_then(address_of).or(configured(duty.as_str()));
            let new = Recipient {
                duty,
                person: person.filter(|_| desk.may_name_people).cloned(),
                address: address.cloned().or_else(|| default_address(config)),
                is_default: address.is_none(),
            };

            // A template can address a person by their number, without an address.
            let is_personal =
                new.address.is_none() && new.person.is_some() && config.kind != SinkKind::Email;
            if !recipients
                .iter()
                .any(|it| it.address == new.address && (!is_personal || it.person == new.person))
            {
                recipients.push(new);
            }
        }
    }

    recipients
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
pub(crate) fn check_policy(config: &SinkConfig) -> Result<(), DraftError> {
    let is_ntfy = config.preset == Some(SinkPreset::Ntfy);
    let is_pagerduty = config.preset == Some(SinkPreset::Pagerduty);
    let Some(policy) = &config.attention else {
        if is_ntfy || is_pagerduty {
            return Err(DraftError::new(
                "attention",
                "is required for this preset",
                "add it",
            ));
        }
        return Ok(());
    };

    if config.audit {
        return Err(DraftError::new(
            "attention",
            "cannot be combined with audit",
            "add two sinks",
        ));
    }
    if !(1..=86_400).contains(&policy.escalate_seconds) {
        return Err(DraftError::new(
            "escalate_seconds",
            "must be between 1 second and 1 day",
            "correct it",
        ));
    }
    if is_pagerduty && config.secrets.len() != 1 {
        return Err(DraftError::new(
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
        return Err(DraftError::new(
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
        return Err(DraftError::new(
            "recipients",
            format!("has an invalid address for {name:.80}"),
            remedy,
        ));
    }

    Ok(())
}
