//! Validation of sink configurations.

use url::Url;
use vatra_api_types::SinkPreset;
pub use vatra_api_types::{SinkConfig, SinkKind};
use vatra_egress::address::{has_credentials, is_loopback};
use vatra_model::draft::DraftError;
use vatra_model::schema::enums::Tlp;

/// Parses the URL, and checks that it and the other settings are valid for this kind of sink.
pub(crate) fn checked_url(config: &SinkConfig) -> Result<Url, DraftError> {
    let (schemes, fields): (&[&str], &[&str]) = match config.kind {
        SinkKind::Webhook => (
            &["https", "http"],
            &[
                "secrets",
                "pin",
                "allow_private",
                "binary",
                "headers",
                "proxy",
                "template",
                "preset",
            ],
        ),
        SinkKind::Syslog => (&["tls", "tcp"], &["pin"]),
        SinkKind::Nats => (&["tls", "nats"], &["secrets", "pin", "subject"]),
        SinkKind::Email => (&["smtps", "starttls", "smtp"], &["secrets", "from", "to"]),
    };
    let given = [
        ("secrets", !config.secrets.is_empty()),
        ("allow_private", config.allow_private),
        ("binary", config.binary),
        ("subject", config.subject.is_some()),
        ("from", config.from.is_some()),
        ("to", !config.to.is_empty()),
        ("pin", config.pin.is_some()),
        ("ca", config.ca.is_some()),
        ("headers", !config.headers.is_empty()),
        ("proxy", config.proxy.is_some()),
        ("template", config.template.is_some()),
        ("preset", config.preset.is_some()),
    ];
    let given = Vec::from_iter(
        given
            .into_iter()
            .filter_map(|(field, is_given)| is_given.then_some(field)),
    );
    if let Some(field) = given
        .iter()
        .find(|field| **field != "ca" && !fields.contains(field))
    {
        return Err(DraftError::new(
            *field,
            "is not supported by this kind of sink",
            "remove it",
        ));
    }
    for (field, other) in [
        ("pin", "ca"),
        ("template", "preset"),
        ("template", "binary"),
        ("preset", "binary"),
    ] {
        if given.contains(&field) && given.contains(&other) {
            return Err(DraftError::new(
                field,
                format!("cannot be combined with {other}"),
                "remove one of them",
            ));
        }
    }
    if config.audit && config.preset == Some(SinkPreset::Slack) {
        return Err(DraftError::new(
            "preset",
            "cannot carry the audit log",
            "remove it",
        ));
    }
    if config.audit && config.kind == SinkKind::Email {
        return Err(DraftError::new(
            "audit",
            "is not supported for e-mail",
            "use a webhook, syslog or NATS",
        ));
    }
    if config.audit && config.tlp != Tlp::Red {
        let problem =
            "must be red for an audit sink, because the audit log names records of every label";
        return Err(DraftError::new("tlp", problem, "set it to red"));
    }
    let url = Url::parse(&config.url)
        .ok()
        .filter(|url| url.has_host() && schemes.contains(&url.scheme()));
    let url = url.ok_or_else(|| {
        DraftError::new(
            "url",
            "is not a valid URL for this kind of sink",
            format!("start it with {}://", schemes.join(":// or ")),
        )
    })?;
    if has_credentials(&url) {
        return Err(DraftError::new(
            "url",
            "must not contain credentials",
            "pass them as a secret instead",
        ));
    }
    let is_local = is_loopback(&url) && own_proxy(config).is_none();
    let has_password = !config.headers.is_empty()
        || (config.kind != SinkKind::Webhook && !config.secrets.is_empty());
    let needs_tls = config.tlp > Tlp::Green || config.whole || has_password;
    let has_certificate =
        config.ca.is_some() || config.pin.is_some() || config.certificate.is_some();
    if !is_encrypted(&url) && ((needs_tls && !is_local) || has_certificate) {
        return Err(DraftError::new(
            "url",
            "does not use TLS, which is required for restricted alerts, passwords, headers and certificates",
            format!("start it with {}://", schemes[0]),
        ));
    }
    Ok(url)
}

/// Returns the URL of the proxy that the sink itself names.
pub(crate) fn own_proxy(config: &SinkConfig) -> Option<&str> {
    config.proxy.as_deref().filter(|proxy| *proxy != "none")
}

pub(crate) fn is_encrypted(url: &Url) -> bool {
    !matches!(url.scheme(), "http" | "nats" | "smtp" | "tcp")
}
