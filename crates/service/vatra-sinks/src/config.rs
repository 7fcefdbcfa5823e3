//! Validation of sink configurations.

use url::Url;
use vatra_api_types::SinkPreset;
pub use vatra_api_types::{SinkConfig, SinkKind};
use vatra_egress::address::{has_credentials, is_loopback};
use vatra_egress::tls::ServerSettings;
use vatra_protocol::FieldError;
use vatra_schema::enums::Tlp;

/// Parses the URL, and checks that it and the other settings are valid for this kind of sink.
pub(crate) fn checked_url(config: &SinkConfig) -> Result<Url, FieldError> {
    check_fields(config)?;
    if config.audit {
        check_audit_settings(config)?;
    }

    let url = parse_url(config)?;
    crate::paging::check_policy(config)?;
    if needs_tls(config, &url) && !is_encrypted(&url) {
        return Err(FieldError::new(
            "url",
            "does not use TLS, which is required for restricted alerts, passwords, headers and certificates",
            format!("start it with {}://", schemes(config.kind)[0]),
        ));
    }
    Ok(url)
}

/// Returns the URL schemes of a kind of sink, the preferred one first.
fn schemes(kind: SinkKind) -> &'static [&'static str] {
    match kind {
        SinkKind::Webhook => &["https", "http"],
        SinkKind::Syslog => &["tls", "tcp"],
        SinkKind::Nats => &["tls", "nats"],
        SinkKind::Email => &["smtps", "starttls", "smtp"],
    }
}

/// Returns the optional settings that a kind of sink supports.
fn supported_fields(kind: SinkKind) -> &'static [&'static str] {
    match kind {
        SinkKind::Webhook => &[
            "ca",
            "secrets",
            "pin",
            "allow_private",
            "binary",
            "headers",
            "proxy",
            "template",
            "preset",
        ],
        SinkKind::Syslog => &["ca", "pin"],
        SinkKind::Nats => &["ca", "secrets", "pin", "subject"],
        SinkKind::Email => &["ca", "secrets", "from", "to"],
    }
}

/// Checks that the kind of sink supports the given settings, and that they can be combined.
fn check_fields(config: &SinkConfig) -> Result<(), FieldError> {
    let fields = [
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
    for (field, is_given) in fields {
        if is_given && !supported_fields(config.kind).contains(&field) {
            return Err(FieldError::new(
                field,
                "is not supported by this kind of sink",
                "remove it",
            ));
        }
    }

    let is_given = |field| fields.contains(&(field, true));
    let mut conflicts = vec![("pin", "ca"), ("template", "binary"), ("preset", "binary")];

    // This preset also selects the events that people get, which a template cannot do.
    if config.preset != Some(SinkPreset::Slack) {
        conflicts.push(("template", "preset"));
    }

    for (field, other) in conflicts {
        if is_given(field) && is_given(other) {
            return Err(FieldError::new(
                field,
                format!("cannot be combined with {other}"),
                "remove one of them",
            ));
        }
    }
    Ok(())
}

fn check_audit_settings(config: &SinkConfig) -> Result<(), FieldError> {
    if config.preset == Some(SinkPreset::Slack) {
        return Err(FieldError::new(
            "preset",
            "cannot carry the audit log",
            "remove it",
        ));
    }

    if config.kind == SinkKind::Email {
        return Err(FieldError::new(
            "audit",
            "is not supported for e-mail",
            "use a webhook, syslog or NATS",
        ));
    }

    if config.tlp != Tlp::Red {
        return Err(FieldError::new(
            "tlp",
            "must be red for an audit sink, because the audit log names records of every label",
            "set it to red",
        ));
    }
    Ok(())
}

fn parse_url(config: &SinkConfig) -> Result<Url, FieldError> {
    let schemes = schemes(config.kind);
    let url = match Url::parse(&config.url) {
        Ok(url) if url.has_host() && schemes.contains(&url.scheme()) => url,
        _ => {
            return Err(FieldError::new(
                "url",
                "is not a valid URL for this kind of sink",
                format!("start it with {}://", schemes.join(":// or ")),
            ));
        }
    };

    if has_credentials(&url) {
        return Err(FieldError::new(
            "url",
            "must not contain credentials",
            "pass them as a secret instead",
        ));
    }
    Ok(url)
}

/// Returns whether the sink has TLS settings, or would send something confidential to another host.
fn needs_tls(config: &SinkConfig, url: &Url) -> bool {
    let has_certificate =
        config.ca.is_some() || config.pin.is_some() || config.certificate.is_some();
    let has_password = !config.headers.is_empty()
        || (config.kind != SinkKind::Webhook && !config.secrets.is_empty());
    let is_confidential = config.tlp > Tlp::Green || config.whole || has_password;
    let is_local = is_loopback(url) && own_proxy(config).is_none();

    has_certificate || (is_confidential && !is_local)
}

/// Returns the URL of the proxy that the sink itself names.
pub(crate) fn own_proxy(config: &SinkConfig) -> Option<&str> {
    config.proxy.as_deref().filter(|proxy| *proxy != "none")
}

/// Returns the port to which a sink of this kind connects for `url`.
pub(crate) fn port(kind: SinkKind, url: &Url) -> u16 {
    let default = match (kind, url.scheme()) {
        (SinkKind::Webhook, "http") => 80,
        (SinkKind::Webhook, _) => 443,
        (SinkKind::Syslog, "tcp") => 514,
        (SinkKind::Syslog, _) => 6514,
        (SinkKind::Nats, _) => 4222,
        (SinkKind::Email, "smtp") => 25,
        (SinkKind::Email, "starttls") => 587,
        (SinkKind::Email, _) => 465,
    };
    url.port().unwrap_or(default)
}

pub(crate) fn tls_settings(config: &SinkConfig) -> ServerSettings<'_> {
    ServerSettings {
        ca: config.ca.as_deref(),
        pin: config.pin.as_deref(),
        certificate: config.certificate.as_deref(),
    }
}

pub(crate) fn is_encrypted(url: &Url) -> bool {
    !matches!(url.scheme(), "http" | "nats" | "smtp" | "tcp")
}
