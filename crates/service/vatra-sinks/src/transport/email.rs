//! E-mail delivery through an SMTP relay (RFC 5321).

mod relay;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use lettre::message::{Mailbox, SinglePart};
use tokio::time::Instant;
use vatra_protocol::{FieldError, WallMs};
use vatra_schema::alert_text::AlertText;
use vatra_schema::brief::Brief;
use vatra_stream::clock::wall;

use self::relay::Relay;
use crate::config::SinkConfig;
use crate::evidence::Reply;
use crate::foreign_text::{mail_subject, plain_text};
use crate::message::{Envelope, Message};
use crate::people;
use crate::report::{Failure, Report, failure_of};
use crate::transport::connect::Endpoint;
use crate::transport::{OnServed, SendError};

/// Time after which a mailbox that the relay keeps deferring counts as rejected, if others get their mail (RFC 5321,
/// section 4.5.4.1).
const DEFERRAL_MAX: Duration = Duration::from_secs(5 * 86_400);
/// The same for a page, and for any mail once [`DEFERRED_MAILS_MAX`] are waiting.
const SHORT_DEFERRAL_MAX: Duration = Duration::from_secs(3_600);
/// Number of mails that may wait for one mailbox beyond that. Each parks its record, and a sink stops at ten times as many.
const DEFERRED_MAILS_MAX: u32 = 1_000;
/// Time from its first failure after which a page that some recipients have counts as delivered. It cannot escalate before that.
const PAGE_DEFERRAL_MAX: Duration = Duration::from_secs(60);
/// Maximum number of [`Email::unfinished_pages`].
const UNFINISHED_PAGES_MAX: usize = 1_024;

pub(crate) struct Email {
    relay: Relay,
    from: Mailbox,
    to: Vec<Mailbox>,
    /// The index of the recipient that is tried first. It follows the last timeout, so that one mailbox cannot use up
    /// every attempt.
    first_recipient: usize,
    pub(crate) reply: Reply,
    deferrals: Deferrals,
    /// The mailboxes for which this run has finished a mail, with the reason if it has given the last one up.
    outcomes: BTreeMap<String, Option<Dropped>>,
    /// Since when each page has reached only some mailboxes, and those mailboxes, by the ID of its event.
    unfinished_pages: BTreeMap<String, (Instant, BTreeSet<String>)>,
}

/// Whom one mail is for.
#[derive(Clone, Copy, Default)]
struct Addressees<'a> {
    /// The only mailbox that gets it, if not all do.
    only: Option<&'a str>,
    /// The mailboxes whose rejection is a failure, even if others accept the mail.
    on_call: &'a [String],
    /// Whether the mail is a page, which must not keep waiting for a mailbox that stays full.
    is_page: bool,
}

/// A mail that was given up for one mailbox.
struct Dropped {
    failure: Failure,
    is_rejected: bool,
}

/// Tells a mailbox that stays full from a relay that defers everybody.
#[derive(Default)]
struct Deferrals(BTreeMap<String, Deferral>);

/// The mails that others have accepted since the last one that a mailbox has.
struct Deferral {
    first_at: Instant,
    last_at: Instant,
    mail_count: u32,
}

impl Deferrals {
    /// Records the mailboxes that have `accepted` and `deferred` one attempt.
    fn record(&mut self, accepted: &[String], deferred: &[String], now: Instant) {
        for mailbox in accepted {
            self.0.remove(mailbox);
        }
        if accepted.is_empty() {
            return;
        }

        for mailbox in deferred {
            let deferral = self.0.entry(mailbox.clone()).or_insert(Deferral {
                first_at: now,
                last_at: now,
                mail_count: 0,
            });
            deferral.last_at = now;
            deferral.mail_count = deferral.mail_count.saturating_add(1);
        }
    }

    /// Returns whether `mailbox` counts as rejected for a mail to `addressees`. That lasts until it accepts a mail.
    fn is_abandoned(&self, mailbox: &str, addressees: Addressees<'_>) -> bool {
        let Some(deferral) = self.0.get(mailbox) else {
            return false;
        };

        let time_max = if addressees.is_page || deferral.mail_count > DEFERRED_MAILS_MAX {
            SHORT_DEFERRAL_MAX
        } else {
            DEFERRAL_MAX
        };
        deferral.last_at - deferral.first_at >= time_max
    }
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
            first_recipient: 0,
            reply: Reply::default(),
            deferrals: Deferrals::default(),
            outcomes: BTreeMap::new(),
            unfinished_pages: BTreeMap::new(),
        })
    }

    pub(crate) fn mailboxes(&self) -> Vec<String> {
        self.to.iter().map(|to| to.email.to_string()).collect()
    }

    /// Sends the message to the mailboxes that are not [served](Message::served), and adds those that then are.
    pub(crate) async fn send(
        &mut self,
        message: &mut Message,
        on_served: OnServed<'_>,
    ) -> Result<(), SendError> {
        let thread = message.attribute("subject");
        let mail = self.format(&people::mail_id(message), thread, &compose(message, wall()))?;
        self.send_copies(&mail, Addressees::default(), &mut message.served, on_served)
            .await
    }

    /// Sends an attention event to its addressee, or to all recipients if it has none.
    pub(crate) async fn send_page(&mut self, page: &Envelope) -> Result<(), SendError> {
        let field = |name| page.field(name).unwrap_or_default().to_owned();
        let content = Content {
            subject: field("headline"),
            body: field("message") + "\n",
            link: page.field("link").map(str::to_owned),
        };
        let id = page.attribute("id");
        let mail = self.format(id, page.attribute("subject"), &content)?;

        let (since, served) = self.unfinished_pages.remove(id).unzip();
        let mut served = served.unwrap_or_default();
        let addressees = Addressees {
            only: page.field("address"),
            on_call: &page.mailboxes_on_call,
            is_page: true,
        };
        let result = self
            .send_copies(&mail, addressees, &mut served, &|_| Ok(()))
            .await;
        if let Err(error) = &result
            && !served.is_empty()
        {
            let since = since.unwrap_or_else(Instant::now);
            if since.elapsed() >= PAGE_DEFERRAL_MAX {
                for mailbox in self.mailboxes() {
                    if !served.contains(&mailbox) {
                        self.give_up(&mailbox, error);
                    }
                }
                return Ok(());
            }

            if self.unfinished_pages.len() == UNFINISHED_PAGES_MAX {
                self.unfinished_pages.pop_first();
            }
            self.unfinished_pages.insert(id.to_owned(), (since, served));
        }
        result
    }

    /// Sets [`Report::dropped`]. What an earlier run has reported stays until this one has finished a mail.
    pub(crate) fn report_dropped(&self, report: &mut Report) {
        if self.outcomes.is_empty() {
            return;
        }

        // A mailbox that exists matters more than one that was removed.
        let all = self.outcomes.values().flatten();
        let first = all.min_by_key(|it| (it.is_rejected, it.failure.since));
        report.dropped = first.map(|it| it.failure.clone());
        report.is_dropped_by_rejection = first.is_some_and(|it| it.is_rejected);
    }

    fn give_up(&mut self, to: &str, error: &SendError) {
        tracing::warn!("SMTP relay rejected the message");

        let mut failure = failure_of(&format!("dropped mail for {to}: {}", error.reason()));
        let outcome = self.outcomes.entry(to.to_owned()).or_default();
        if let Some(earlier) = outcome {
            failure.since = earlier.failure.since;
        }

        let is_rejected = matches!(error, SendError::Rejected(_));
        *outcome = Some(Dropped {
            failure,
            is_rejected,
        });
    }

    /// Sends `mail` in a separate envelope for each recipient, so that one invalid mailbox does not block the others.
    async fn send_copies(
        &mut self,
        mail: &[u8],
        addressees: Addressees<'_>,
        served: &mut BTreeSet<String>,
        on_served: OnServed<'_>,
    ) -> Result<(), SendError> {
        self.reply = Reply {
            status: None,
            is_partial: !served.is_empty(),
        };

        let mut session = self.relay.session();
        let mut accepted = Vec::new();
        let mut deferred = Vec::new();
        let mut failures = Vec::new();
        for index in (self.first_recipient..self.to.len()).chain(0..self.first_recipient) {
            let to = &self.to[index];
            let mailbox = to.email.to_string();
            if served.contains(&mailbox)
                || addressees.only.is_some_and(|address| address != mailbox)
            {
                continue;
            }

            let result = session.send(&self.from.email, &to.email, mail).await;
            match result {
                Err(SendError::Failed(_)) => self.first_recipient = (index + 1) % self.to.len(),
                Err(_) => self.reply.status = session.status.filter(|status| *status >= 500),
                Ok(_) => {}
            }

            let Err(error) = result? else {
                served.insert(mailbox.clone());
                self.outcomes.insert(mailbox.clone(), None);
                self.reply.is_partial = true;
                on_served(&mailbox)?;
                accepted.push(mailbox);
                continue;
            };

            deferred.push(mailbox.clone());
            failures.push((mailbox, error));
        }

        self.reply.status = session.status;
        self.reply.is_partial &= !failures.is_empty();
        let has_seen_mail = session.has_seen_mail;
        session.close().await;
        self.deferrals.record(&accepted, &deferred, Instant::now());

        // Only an acceptance shows that a rejection concerns the mailbox. A relay that is over its quota rejects everybody.
        let is_served = !served.is_empty();
        let mut result = Ok(());
        for (to, mut error) in failures {
            // The copies of the others do not make up for that of the person who must react.
            let mut on_call = addressees.on_call.iter();
            if is_served && on_call.any(|it| it.eq_ignore_ascii_case(&to)) {
                error = SendError::Failed(error.reason().to_owned());
            }

            let is_rejected = matches!(error, SendError::Rejected(_));
            if is_served && (is_rejected || self.deferrals.is_abandoned(&to, addressees)) {
                self.give_up(&to, &error);
                served.insert(to);
            } else if !is_rejected || result.is_ok() {
                result = Err(error);
            }
        }

        // Postfix refuses a sender only when it names a recipient. Whatever the cause, no other mail would get through.
        match result {
            Err(SendError::Rejected(reason)) if !has_seen_mail => {
                Err(SendError::Unavailable(reason))
            }
            result => result,
        }
    }

    /// Returns the message in the format of RFC 5322.
    fn format(&self, name: &str, thread: &str, content: &Content) -> Result<Vec<u8>, SendError> {
        let mut builder = lettre::Message::builder();
        for to in &self.to {
            builder = builder.to(to.clone());
        }

        let id = |name: &str| format!("<{name}@{}>", self.from.email.domain());
        let mut body = plain_text(&content.body);
        if let Some(link) = &content.link {
            body += &format!("\n{link}\n");
        }

        let mail = builder
            .from(self.from.clone())
            .message_id(Some(id(name)))
            .references(id(thread))
            .raw_header(mail_subject(&content.subject))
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
fn compose(message: &Message, now: WallMs) -> Content {
    let data = &message.event["data"];
    let field = |name| message.field(name).unwrap_or_default();
    let brief = message.brief();
    let summary = message.headline(brief.as_ref());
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
    } else if data["shown"] == false {
        format!("{summary} {}", field("kind"))
    } else {
        summary
    };

    let mut paragraphs = vec![heading];
    if let Some(brief) = &brief {
        paragraphs.extend(brief.place());
        if message.attribute("type").ends_with(".created") {
            paragraphs.extend(brief.age(now));
        }
        paragraphs.extend(brief.period());
        paragraphs.extend(brief.dispute().map(str::to_owned));
    }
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
        paragraphs.push(format!("{}: {instruction}", message.instruction_label()));
    }
    for instruction in brief.iter().flat_map(Brief::other_instructions) {
        paragraphs.push(format!("Other instruction: {instruction}"));
    }

    let ending = match field("status") {
        _ if message.is_expired() => "EXPIRED: ".to_owned(),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mailbox_is_abandoned_only_while_others_get_their_mail() {
        let start = Instant::now();
        let full = ["full".to_owned()];
        let desk = ["desk".to_owned()];

        let mut deferrals = Deferrals::default();
        deferrals.record(&desk, &full, start);
        deferrals.record(&desk, &full, start + DEFERRAL_MAX / 2);
        deferrals.record(&[], &full, start + DEFERRAL_MAX);
        assert!(!deferrals.is_abandoned("full", Addressees::default()));

        deferrals.record(&desk, &full, start + DEFERRAL_MAX);
        assert!(deferrals.is_abandoned("full", Addressees::default()));

        deferrals.record(&full, &[], start + DEFERRAL_MAX);
        deferrals.record(&desk, &full, start + DEFERRAL_MAX);
        assert!(!deferrals.is_abandoned("full", Addressees::default()));
    }

    #[test]
    fn mail_waits_beyond_an_hour_unless_it_is_a_page_or_too_many_wait() {
        let start = Instant::now();
        let full = ["full".to_owned()];
        let desk = ["desk".to_owned()];
        let page = Addressees {
            is_page: true,
            ..Addressees::default()
        };

        let mut deferrals = Deferrals::default();
        deferrals.record(&desk, &full, start);
        for _ in 1..DEFERRED_MAILS_MAX {
            deferrals.record(&desk, &full, start + SHORT_DEFERRAL_MAX);
        }
        assert!(!deferrals.is_abandoned("full", Addressees::default()));
        assert!(deferrals.is_abandoned("full", page));

        deferrals.record(&desk, &full, start + SHORT_DEFERRAL_MAX);
        assert!(deferrals.is_abandoned("full", Addressees::default()));
    }
}
