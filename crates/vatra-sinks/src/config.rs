//! Validation of sink configurations.

use url::Url;
pub use vatra_api_types::{SinkConfig, SinkKind};
use vatra_model::draft::DraftError;
use vatra_model::schema::enums::Tlp;

/// Parses the URL, and checks that it and the other settings are valid for this kind of sink.
pub(crate) fn checked_url(config: &SinkConfig) -> Result<Url, DraftError> {
    let (schemes, fields): (&[&str], &[&str]) = match config.kind {
        SinkKind::Webhook => (&["https", "http"], &["secrets", "allow_private", "binary"]),
        SinkKind::Syslog => (&["tls"], &[]),
        SinkKind::Nats => (&["tls", "nats"], &["secrets", "subject"]),
        SinkKind::Email => (&["smtps", "starttls", "smtp"], &["secrets", "from", "to"]),
    };
    let given = [
        ("secrets", !config.secrets.is_empty()),
        ("allow_private", config.allow_private),
        ("binary", config.binary),
        ("subject", config.subject.is_some()),
        ("from", config.from.is_some()),
        ("to", !config.to.is_empty()),
    ];
    if let Some((field, _)) = given.into_iter().find(|(field, is_given)| *is_given && !fields.contains(field)) {
        return Err(DraftError::new(field, "is not supported by this kind of sink", "remove it"));
    }
    if config.audit && config.kind == SinkKind::Email {
        return Err(DraftError::new("audit", "is not supported for e-mail", "use a webhook, syslog or NATS"));
    }
    if config.audit && config.tlp != Tlp::Red {
        let problem = "must be red for an audit sink, because the audit log names records of every label";
        return Err(DraftError::new("tlp", problem, "set it to red"));
    }
    let url = Url::parse(&config.url).ok().filter(|url| url.has_host() && schemes.contains(&url.scheme()));
    let url = url.ok_or_else(|| {
        DraftError::new(
            "url",
            "is not a valid URL for this kind of sink",
            format!("start it with {}://", schemes.join(":// or ")),
        )
    })?;
    if !url.username().is_empty() || url.password().is_some() {
        return Err(DraftError::new("url", "must not contain credentials", "pass them as a secret instead"));
    }
    let is_local = matches!(url.host_str(), Some("localhost" | "127.0.0.1" | "[::1]"));
    let needs_tls =
        config.tlp > Tlp::Green || config.whole || (config.kind != SinkKind::Webhook && !config.secrets.is_empty());
    if !is_encrypted(&url) && ((needs_tls && !is_local) || config.ca.is_some() || config.certificate.is_some()) {
        return Err(DraftError::new(
            "url",
            "does not use TLS, which is required for restricted alerts, passwords and certificates",
            format!("start it with {}://", schemes[0]),
        ));
    }
    Ok(url)
}

pub(crate) fn is_encrypted(url: &Url) -> bool {
    !matches!(url.scheme(), "http" | "nats" | "smtp")
}

/// Returns the URL's host for name resolution, without the brackets of an IPv6 literal.
pub(crate) fn host(url: &Url) -> &str {
    url.host_str().unwrap_or_default().trim_matches(['[', ']'])
}
