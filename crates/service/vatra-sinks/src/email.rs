//! E-mail delivery through an SMTP relay (RFC 5321).

mod relay;

use std::collections::BTreeSet;

use lettre::address::Envelope;
use lettre::message::{Mailbox, SinglePart};
use vatra_protocol::FieldError;
use vatra_schema::alert_text::AlertText;

use self::relay::Relay;
use crate::config::SinkConfig;
use crate::connect::Endpoint;
use crate::defang::defang;
use crate::message::{Message, SendError};

pub(crate) struct Email {
    relay: Relay,
    from: Mailbox,
    to: Vec<Mailbox>,
    /// ID of the event being sent.
    sending: String,
    /// Indices of the recipients that have accepted that event. Retries skip them.
    accepted: BTreeSet<usize>,
}

/// The text of an e-mail, before it is defanged.
struct Content {
    subject: String,
    body: String,
    /// The address of the console. It is the administrator's, so it is not defanged.
    link: Option<String>,
}

impl Email {
    pub(crate) fn new(config: &SinkConfig, endpoint: Endpoint) -> Result<Email, FieldError> {
        let from = mailbox("from", config.from.as_deref().unwrap_or_default())?;
        if config.to.is_empty() {
            return Err(invalid_address("to"));
        }
        let to = config
            .to
            .iter()
            .map(|to| mailbox("to", to))
            .collect::<Result<_, _>>()?;

        Ok(Email {
            relay: Relay::new(config, endpoint)?,
            from,
            to,
            sending: String::new(),
            accepted: BTreeSet::new(),
        })
    }

    /// Sends the message in a separate envelope for each recipient, so that one invalid mailbox does not block the
    /// others.
    pub(crate) async fn send(&mut self, message: &Message) -> Result<(), SendError> {
        // Omit the state tag, so that mail programs recognise a message that a sibling repeats.
        let mut parts = Vec::from_iter(message.attribute("id").split('.'));
        if parts.len() > 1 {
            parts.remove(1);
        }

        let name = parts.join(".");
        let thread = message.attribute("subject");
        self.send_text(&name, thread, compose(message), None).await
    }

    /// Sends an attention event to its addressee, or to all recipients if it has none.
    pub(crate) async fn send_page(
        &mut self,
        page: &crate::message::Envelope,
    ) -> Result<(), SendError> {
        let field = |name| page.field(name).unwrap_or_default().to_owned();
        let content = Content {
            subject: field("headline"),
            body: field("message") + "\n",
            link: page.field("link").map(str::to_owned),
        };
        self.send_text(
            page.attribute("id"),
            page.attribute("subject"),
            content,
            page.field("address"),
        )
        .await
    }

    /// Sends a subject and body, both defanged, under the id `name`, in the thread of the record `thread`.
    async fn send_text(
        &mut self,
        name: &str,
        thread: &str,
        content: Content,
        only: Option<&str>,
    ) -> Result<(), SendError> {
        let mail = self.format(name, thread, &content)?;
        if self.sending != name {
            self.sending = name.to_owned();
            self.accepted.clear();
        }

        let mut session = self.relay.session();
        let mut rejected = None;
        let mut failed = None;
        for (index, to) in self.to.iter().enumerate() {
            if self.accepted.contains(&index)
                || only.is_some_and(|address| address != AsRef::<str>::as_ref(&to.email))
            {
                continue;
            }

            let envelope = Envelope::new(Some(self.from.email.clone()), vec![to.email.clone()])?;
            match session.send(&envelope, &mail).await {
                Ok(()) => {
                    self.accepted.insert(index);
                }
                Err(SendError::Rejected(error)) => {
                    tracing::warn!(%to, %error, "SMTP relay rejected the message");
                    rejected = Some(SendError::Rejected(error));
                }
                Err(error) => failed = Some(error),
            }
        }
        session.close().await;

        // A temporary failure is always retried. A permanent one counts only if no recipient accepted the message.
        match (failed, rejected) {
            (Some(error), _) => Err(error),
            (None, Some(error)) if self.accepted.is_empty() => Err(error),
            (None, _) => Ok(()),
        }
    }

    /// Returns the message in the format of RFC 5322.
    fn format(&self, name: &str, thread: &str, content: &Content) -> Result<Vec<u8>, SendError> {
        let mut builder = lettre::Message::builder();
        for to in &self.to {
            builder = builder.to(to.clone());
        }

        let id = |name: &str| format!("<{name}@{}>", self.from.email.domain());
        let mut body = defang(&content.body);
        if let Some(link) = &content.link {
            body += &format!("\n{link}\n");
        }

        let mail = builder
            .from(self.from.clone())
            .message_id(Some(id(name)))
            .references(id(thread))
            .subject(defang(&content.subject))
            .singlepart(SinglePart::plain(body))?;
        Ok(mail.formatted())
    }
}

fn mailbox(field: &str, text: &str) -> Result<Mailbox, FieldError> {
    text.parse().map_err(|_| invalid_address(field))
}

fn invalid_address(field: &str) -> FieldError {
    FieldError::new(
        field,
        "requires a valid e-mail address",
        "use an address such as duty@cert.example",
    )
}

/// Returns the subject and body of the e-mail. TLP 2.0 requires the label at the start of both.
///
/// Subjects appear in relay logs and on lock screens, so the title of a sealed record is only in the body.
fn compose(message: &Message) -> Content {
    let data = &message.event["data"];
    let field = |name| message.field(name).unwrap_or_default();
    let summary = message.headline();
    let title = message
        .field("title")
        .or(message.field("name"))
        .unwrap_or("see the node for details");
    let heading = format!("{summary}: {title}");

    // An outdated translation may contradict the alert.
    let translations: Vec<_> = data["translations"]
        .as_object()
        .into_iter()
        .flatten()
        .filter(|(_, translation)| translation["outdated"] != true)
        .collect();
    let original = AlertText {
        lang: message.field("lang"),
        title,
        ..AlertText::default()
    };
    let preferred = original.preferred(translations.iter().map(|(lang, translation)| AlertText {
        lang: Some(lang),
        title: translation["title"].as_str().unwrap_or_default(),
        ..AlertText::default()
    }));

    let is_open = matches!(field("tlp"), "clear" | "green") && data.get("audience").is_none();
    let subject = if is_open {
        format!("{summary}: {}", preferred.title)
    } else {
        summary
    };

    let mut paragraphs = vec![heading];
    if message.field("end_reason") == Some("member_removed") {
        paragraphs.push(format!(
            "This record ended because {} was removed from the federation.",
            field("owner")
        ));
    }

    if let Some(body) = message.field("body") {
        paragraphs.push(body.to_owned());
    }
    if let Some(instruction) = message.field("instruction") {
        paragraphs.push(format!("Recommended action: {instruction}"));
    }

    let ending = match field("status") {
        _ if data["expired"] == true => "EXPIRED: ".to_owned(),
        "active" | "" => String::new(),
        status => format!("{}: ", status.to_uppercase()),
    };
    for (lang, translation) in translations {
        let title = translation["title"].as_str().unwrap_or_default();
        paragraphs.push(format!("Translation ({lang}): {ending}{title}"));
        for part in ["body", "instruction"] {
            paragraphs.extend(translation[part].as_str().map(str::to_owned));
        }
    }

    paragraphs.push(format!(
        "Updated at {}. For full details, run: vatra alert show {}\n",
        message.attribute("time"),
        message.record
    ));

    Content {
        subject,
        body: paragraphs.join("\n\n"),
        link: None,
    }
}
