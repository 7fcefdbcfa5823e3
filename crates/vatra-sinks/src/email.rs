//! E-mail delivery through an SMTP relay (RFC 5321).

use std::collections::BTreeSet;

use lettre::address::Envelope;
use lettre::message::{Mailbox, SinglePart};
use lettre::transport::smtp::client::{
    Certificate, CertificateStore, Identity, Tls, TlsParameters,
};
use lettre::{AsyncSmtpTransport, AsyncTransport, Tokio1Executor};
use url::Url;
use vatra_api_types::AttentionItem;
use vatra_egress::address::host;
use vatra_model::draft::DraftError;
use vatra_model::schema::enums::Tlp;

use crate::config::SinkConfig;
use crate::defang::defang;
use crate::message::{Message, SendError};

/// Maximum number of attention items that one message describes.
const ATTENTION_ITEMS_MAX: usize = 50;

pub(crate) struct Email {
    relay: AsyncSmtpTransport<Tokio1Executor>,
    from: Mailbox,
    to: Vec<Mailbox>,
    /// ID of the event being sent, and the indices of the recipients that have accepted it. Retries skip those
    /// recipients.
    sent: (String, BTreeSet<usize>),
}

impl Email {
    pub(crate) fn new(config: &SinkConfig, url: &Url) -> Result<Email, DraftError> {
        let invalid = |field| {
            DraftError::new(
                field,
                "requires a valid e-mail address",
                "use an address such as duty@cert.example",
            )
        };
        let from = config
            .from
            .as_ref()
            .and_then(|from| from.parse().ok())
            .ok_or_else(|| invalid("from"))?;
        let to: Option<Vec<Mailbox>> = config.to.iter().map(|to| to.parse().ok()).collect();
        let to = to
            .filter(|to| !to.is_empty())
            .ok_or_else(|| invalid("to"))?;
        let tls = || {
            tls(config, url).map_err(|error| {
                DraftError::new(
                    "ca",
                    format!("is invalid: {error}"),
                    "provide certificates in PEM format",
                )
            })
        };
        let (port, tls) = match url.scheme() {
            "smtps" => (465, Tls::Wrapper(tls()?)),
            "starttls" => (587, Tls::Required(tls()?)),
            _ => (25, Tls::None),
        };
        let mut relay = AsyncSmtpTransport::<Tokio1Executor>::builder_dangerous(host(url))
            .port(url.port().unwrap_or(port))
            .tls(tls);
        if let Some(secret) = config.secrets.first() {
            let pair = secret.split_once(':').ok_or_else(|| {
                DraftError::new(
                    "secrets",
                    "must include a user name",
                    "use the form user:password",
                )
            })?;
            relay = relay.credentials(pair.into());
        }
        Ok(Email {
            relay: relay.build(),
            from,
            to,
            sent: Default::default(),
        })
    }

    /// Sends the message in a separate envelope for each recipient, so that one invalid mailbox does not block the
    /// others.
    pub(crate) async fn send(&mut self, message: &Message) -> Result<(), SendError> {
        self.send_text(
            message.attribute("id"),
            message.attribute("subject"),
            compose(message),
        )
        .await
    }

    /// Sends a subject and body, both defanged, under the id `name`, in the thread of the record `thread`.
    pub(crate) async fn send_text(
        &mut self,
        name: &str,
        thread: &str,
        (subject, text): (String, String),
    ) -> Result<(), SendError> {
        let id = |name: &str| format!("<{name}@{}>", self.from.email.domain());
        let mail = self
            .to
            .iter()
            .fold(lettre::Message::builder(), |mail, to| mail.to(to.clone()));
        let mail = mail
            .from(self.from.clone())
            .message_id(Some(id(name)))
            .references(id(thread));
        let mail = mail
            .subject(defang(&subject))
            .singlepart(SinglePart::plain(defang(&text)))?
            .formatted();
        if self.sent.0 != name {
            self.sent = (name.to_owned(), BTreeSet::new());
        }
        let (mut rejected, mut failed) = (None, None);
        for (index, to) in self.to.iter().enumerate() {
            if self.sent.1.contains(&index) {
                continue;
            }
            match self
                .relay
                .send_raw(
                    &Envelope::new(Some(self.from.email.clone()), vec![to.email.clone()])?,
                    &mail,
                )
                .await
            {
                Ok(_) => drop(self.sent.1.insert(index)),
                Err(error) if error.is_permanent() => {
                    tracing::warn!(%to, %error, "SMTP relay rejected the message");
                    rejected = Some(SendError::Rejected(error.to_string()));
                }
                Err(error) => failed = Some(error.into()),
            }
        }
        // A temporary failure is always retried. A permanent one counts only if no recipient accepted the message.
        failed
            .or(rejected.filter(|_| self.sent.1.is_empty()))
            .map_or(Ok(()), Err)
    }
}

/// Builds the TLS settings for the relay. `lettre` does not accept the `rustls` configuration of `vatra-egress`.
fn tls(config: &SinkConfig, url: &Url) -> Result<TlsParameters, lettre::transport::smtp::Error> {
    let mut tls = TlsParameters::builder(host(url).to_owned());
    if let Some(pem) = &config.ca {
        tls = tls
            .certificate_store(CertificateStore::None)
            .add_root_certificate(Certificate::from_pem(pem.as_bytes())?);
    }
    if let Some(pem) = &config.certificate {
        tls = tls.identify_with(Identity::from_pem(pem.as_bytes(), pem.as_bytes())?);
    }
    tls.build()
}

/// Returns the subject and body for one or more attention items.
///
/// The content of a restricted alert is included only if `whole` is set, and never in the subject.
pub(crate) fn compose_attention(items: &[AttentionItem], whole: bool) -> (String, String) {
    let label = |tlp: Tlp| format!("TLP:{}", tlp.as_str().to_uppercase());
    let is_open = |item: &AttentionItem| !item.sealed && item.tlp <= Tlp::Green;
    let summary = |item: &AttentionItem| {
        format!(
            "{} {}: {} {}",
            label(item.tlp),
            item.headline(),
            item.owner,
            item.code
        )
    };
    let describe = |item: &AttentionItem| {
        let mut lines = vec![summary(item)];
        if is_open(item) || whole {
            lines[0] += &format!(": {}", item.title);
            // Quote the text, so that it cannot imitate another item.
            lines.extend(item.detail().lines().map(|line| format!("> {line}")));
        } else {
            lines.extend(item.phone.is_some().then(|| item.detail()));
        }
        lines.push(format!(
            "For full details, run: vatra alert show {}",
            item.alert
        ));
        lines.join("\n")
    };
    let mut text = Vec::from_iter(items.iter().take(ATTENTION_ITEMS_MAX).map(describe));
    let subject = match items {
        [only] if is_open(only) => format!("{}: {}", summary(only), only.title),
        [only] => summary(only),
        _ => {
            let strictest = items
                .iter()
                .map(|item| item.tlp)
                .max()
                .unwrap_or(Tlp::Clear);
            text.insert(
                0,
                format!("{} {} items need attention", label(strictest), items.len()),
            );
            text.push("To list all open items, run: vatra duty".to_owned());
            text[0].clone()
        }
    };
    (subject, text.join("\n\n") + "\n")
}

/// Returns the subject and body of the e-mail. TLP 2.0 requires the label at the start of both.
///
/// Subjects appear in relay logs and on lock screens, so the title of a sealed record is only in the body.
fn compose(message: &Message) -> (String, String) {
    let (summary, data) = (message.headline(), &message.event["data"]);
    let field = |name| message.field(name).unwrap_or_default();
    let title = message
        .field("title")
        .or(message.field("name"))
        .unwrap_or("see the node for details");
    let mut text = vec![format!("{summary}: {title}")];
    // An outdated translation may contradict the alert.
    let translations = data["translations"].as_object().into_iter().flatten();
    let translations =
        Vec::from_iter(translations.filter(|(_, translation)| translation["outdated"] != true));
    let english = translations
        .iter()
        .find(|(lang, _)| lang.split('-').next() == Some("en"));
    let is_open = matches!(field("tlp"), "clear" | "green") && data.get("audience").is_none();
    let subject = match english.and_then(|(_, translation)| translation["title"].as_str()) {
        _ if !is_open => summary,
        Some(english) => format!("{} / {english}", text[0]),
        None => text[0].clone(),
    };
    if message.field("end_reason") == Some("member_removed") {
        text.push(format!(
            "This record ended because {} was removed from the federation.",
            field("owner")
        ));
    }
    text.extend(message.field("body").map(str::to_owned));
    text.extend(
        message
            .field("instruction")
            .map(|instruction| format!("Recommended action: {instruction}")),
    );
    for (lang, translation) in translations {
        text.push(format!(
            "Translation ({lang}): {}",
            translation["title"].as_str().unwrap_or_default()
        ));
        text.extend(translation["body"].as_str().map(str::to_owned));
    }
    text.push(format!(
        "Updated at {}. For full details, run: vatra alert show {}\n",
        message.attribute("time"),
        message.record
    ));
    (subject, text.join("\n\n"))
}
