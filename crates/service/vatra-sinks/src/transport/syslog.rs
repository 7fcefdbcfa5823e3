//! Delivery of syslog messages (RFC 5424) over TLS (RFC 5425) or plain TCP (RFC 6587).
//!
//! Syslog has no acknowledgements, and data written to a connection that has just failed is lost silently. Each batch
//! therefore uses its own connection, and counts as delivered once the receiver has read it to the end and closed its
//! side. A receiver that closes first has not read to the end.
//!
//! A late close proves nothing: the server may be slow, or a load balancer may have given up on it. The batch is then sent
//! again on a connection that stays open for longer, where a load balancer closes first.

use std::io::ErrorKind;
use std::ops::Deref;
use std::time::Duration;

use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{Instant, timeout};
use url::Url;
use vatra_protocol::FieldError;

use crate::config::{SinkConfig, is_encrypted};
use crate::foreign_text::syslog_json;
use crate::message::{Envelope, omit_indicators, shrink};
use crate::transport::connect::{Endpoint, Stream};
use crate::transport::{SendError, in_time};

/// Size of a line, in bytes, that stays below the 8,096 at which rsyslog cuts a message and takes the rest for another.
const LINE_BYTES_MAX: usize = 8_000;
/// The query parameter of the URL that raises this limit, for a receiver that accepts longer lines.
const LINE_BYTES_PARAMETER: &str = "line_bytes";
/// Size of a record's JSON that leaves room for the rest of such a line.
pub(crate) const BYTES_MAX: usize = 7_000;
/// The `local0` facility.
const FACILITY: u8 = 16;
/// Time that a receiver has to refuse a batch, in addition to a round trip. It delays the next batch, but not this one.
const REFUSAL_TIMEOUT: Duration = Duration::from_millis(200);
/// Time within which a receiver that has read a batch closes after this side, in addition to a round trip.
const CLOSE_DELAY_MAX: Duration = Duration::from_millis(500);
/// Time by which the second connection of a batch outlasts the first.
const LINGER_MARGIN: Duration = Duration::from_secs(1);

/// When the receiver has closed a connection, after this side.
#[derive(PartialEq)]
enum Close {
    Prompt,
    Late,
}

pub(crate) struct Syslog {
    endpoint: Endpoint,
    host_name: String,
    /// The place in an event of the part that is shortened if its line is too long, as a JSON pointer.
    shrinkable: Option<&'static str>,
    line_bytes_max: usize,
}

impl Syslog {
    pub(crate) fn new(
        config: &SinkConfig,
        endpoint: Endpoint,
        node: &str,
    ) -> Result<Syslog, FieldError> {
        // The text of a page says what has happened, even without its item. A line of the audit log must keep its hash.
        let shrinkable = if config.attention.is_some() {
            Some("/data/item")
        } else {
            (!config.audit).then_some("/data")
        };

        Ok(Syslog {
            line_bytes_max: line_bytes_max(&endpoint.url)?,
            endpoint,
            // A space would end this field of the header.
            host_name: node.replace(char::is_whitespace, "-"),
            shrinkable,
        })
    }

    pub(crate) async fn send(
        &self,
        messages: &[impl Deref<Target = Envelope>],
    ) -> Result<(), SendError> {
        let endpoint = &self.endpoint;
        let frames: String = messages
            .iter()
            .map(|message| frame(&endpoint.url, &self.line(message)))
            .collect();

        // While its server is down, HAProxy reads and discards the data, and closes in order once it has given up. Only a
        // connection that stays open for longer than that reveals the loss.
        let started = Instant::now();
        if transmit(endpoint, &frames, REFUSAL_TIMEOUT).await? == Close::Late {
            transmit(endpoint, &frames, started.elapsed() + LINGER_MARGIN).await?;
        }

        endpoint.confirm();
        Ok(())
    }

    fn line(&self, message: &Envelope) -> String {
        let priority = FACILITY * 8 + severity(message);
        let time = message.attribute("recordedtime");
        let kind = message.kind();
        let header = format!("<{priority}>1 {time} {} vatra - {kind} - ", self.host_name);

        let line_of = |event: &Value| header.clone() + &syslog_json(&label_first(event));
        let line = line_of(&message.event);
        let Some(pointer) = self.shrinkable.filter(|_| line.len() > self.line_bytes_max) else {
            return line;
        };

        let mut event = message.event.clone();
        let Some(part) = event.pointer_mut(pointer) else {
            return line;
        };
        let size_of = |json: &str| syslog_json(json).len();
        let rest_bytes = line.len() - size_of(&part.to_string());
        if let Some(fields) = part.as_object_mut() {
            if let Ok(record) = message.attribute("subject").parse() {
                omit_indicators(fields, record);
            }
            shrink(
                fields,
                self.line_bytes_max.saturating_sub(rest_bytes),
                size_of,
            );
        }
        line_of(&event)
    }
}

/// Returns the size in bytes of the longest line that the receiver at `url` accepts.
fn line_bytes_max(url: &Url) -> Result<usize, FieldError> {
    let mut parameters = url.query_pairs();
    let Some((_, value)) = parameters.find(|(name, _)| name == LINE_BYTES_PARAMETER) else {
        return Ok(LINE_BYTES_MAX);
    };

    match value.parse() {
        Ok(bytes) if bytes >= LINE_BYTES_MAX => Ok(bytes),
        _ => Err(FieldError::new(
            "url",
            format!(
                "has a {LINE_BYTES_PARAMETER} that is not a number of at least {LINE_BYTES_MAX}"
            ),
            "give the size in bytes of the longest message that the receiver accepts, or remove it",
        )),
    }
}

/// Frames one message for the receiver at `url`.
fn frame(url: &Url, line: &str) -> String {
    // TLS requires octet counting. Many receivers understand only line feeds, which JSON escapes.
    if is_encrypted(url) {
        format!("{} {line}\n", line.len() + 1)
    } else {
        format!("{line}\n")
    }
}

/// Sends `frames` on a new connection, which then stays open for the time `linger`.
async fn transmit(endpoint: &Endpoint, frames: &str, linger: Duration) -> Result<Close, SendError> {
    let write = async {
        let winner = endpoint.connect().await?;
        let mut stream = endpoint.secure(winner.stream).await?;
        let round_trip = winner.started.elapsed();
        stream.write_all(frames.as_bytes()).await?;
        stream.flush().await?;
        Ok((stream, round_trip))
    };
    let (mut stream, round_trip) = in_time(write).await?;

    // syslog-ng closes without a reset when it cannot parse a frame, and so does a proxy whose server is down. Once this
    // side has closed, that would look like a success.
    if let Ok(closed) = timeout(linger + round_trip, wait_for_close(&mut stream)).await {
        closed?;
        return Err(SendError::Unavailable(
            "the receiver closed the connection early; check its framing (RFC 6587), or the server behind it".to_owned(),
        ));
    }

    let closed_at = Instant::now();
    let close = async {
        stream.shutdown().await?;
        wait_for_close(&mut stream).await
    };
    in_time(close).await?;

    if closed_at.elapsed() > CLOSE_DELAY_MAX + round_trip {
        return Ok(Close::Late);
    }
    Ok(Close::Prompt)
}

async fn wait_for_close(stream: &mut Box<dyn Stream>) -> Result<(), SendError> {
    match stream.read(&mut [0]).await {
        Ok(0) => Ok(()),
        // Not every receiver sends a TLS close_notify. A receiver that left data unread would reset the connection
        // instead.
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => Ok(()),
        Err(error) => Err(error.into()),
        Ok(_) => Err(SendError::Unavailable(
            "the receiver sent data back, so it is not a syslog server".to_owned(),
        )),
    }
}

/// Returns the syslog severity. It is never 0 (emergency), which syslog daemons broadcast to every terminal.
fn severity(message: &Envelope) -> u8 {
    const INFORMATIONAL: u8 = 6;

    // The pages of an exercise have another type.
    if message.kind().starts_with("attention.") && message.event["data"]["urgent"] == true {
        return 1;
    }

    let is_in_force = message.field("status") == Some("active") && !message.is_expired();
    if !is_in_force || message.is_exercise() {
        return INFORMATIONAL;
    }
    match message.field("severity") {
        Some("extreme") => 1,
        Some("severe") => 2,
        Some("moderate") => 4,
        Some(_) => 5,
        None => INFORMATIONAL,
    }
}

/// Serialises an event with its TLP label as the first member, and its restrictions at the start of `data`, because
/// receivers truncate long messages.
fn label_first(event: &Value) -> String {
    let mut members = Vec::new();
    for (name, value) in event.as_object().into_iter().flatten() {
        let json = if name == "data" && value.is_object() {
            label_first(value)
        } else {
            value.to_string()
        };

        let member = format!("{}:{json}", Value::from(name.as_str()));
        if matches!(name.as_str(), "dataclassification" | "handling") {
            members.insert(0, member);
        } else {
            members.push(member);
        }
    }

    format!("{{{}}}", members.join(","))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns the line for an event with `data`, and the data in it, from a sink with the additional `settings`.
    fn line_with(mut settings: Value, data: Value) -> (String, Value) {
        settings["kind"] = "syslog".into();
        settings["tlp"] = "red".into();
        if settings["url"].is_null() {
            settings["url"] = "tcp://127.0.0.1:514".into();
        }
        let config = serde_json::from_value(settings).unwrap();
        let syslog = Syslog::new(&config, Endpoint::new(&config).unwrap(), "ua 1").unwrap();

        let subject = vatra_protocol::RecordId([1; 16]);
        let line = syslog.line(&Envelope::new(json!({"subject": subject, "data": data})));
        assert!(line.contains(" ua-1 vatra "), "{line}");
        let mut event: Value = line[line.find('{').unwrap()..].parse().unwrap();
        (line, event["data"].take())
    }

    #[test]
    fn restrictions_precede_the_text() {
        let event = json!({"data": {"body": "Text", "handling": ["pap:red"]}, "dataclassification": "TLP:GREEN"});
        let expected =
            r#"{"dataclassification":"TLP:GREEN","data":{"handling":["pap:red"],"body":"Text"}}"#;
        assert_eq!(label_first(&event), expected);
    }

    #[test]
    fn only_what_needs_action_has_an_urgent_severity() {
        for (kind, data, expected) in [
            ("attention.opened", json!({"urgent": true}), 1),
            ("attention.closed", json!({"urgent": false}), 6),
            ("exercise.attention.opened", json!({"urgent": true}), 6),
            (
                "alert.created",
                json!({"status": "active", "severity": "severe"}),
                2,
            ),
            (
                "alert.expired",
                json!({"status": "active", "severity": "severe", "expired": true}),
                6,
            ),
        ] {
            let event = json!({"type": format!("vatra.{kind}"), "data": data});
            assert_eq!(severity(&Envelope::new(event)), expected, "{kind}");
        }
    }

    #[test]
    fn frame_ends_with_a_line_feed_that_its_octet_count_includes() {
        for (url, expected) in [("tls://a.example", "3 ї\n"), ("tcp://a.example", "ї\n")] {
            let url = url.parse().unwrap();
            assert_eq!(frame(&url, "ї"), expected);
        }
    }

    #[test]
    fn largest_page_fits_into_one_message_and_keeps_its_text() {
        for letter in ["ї", "🔥", "\u{2028}", "\""] {
            let text = letter.repeat(2_000);
            let title = letter.repeat(256);
            let message = "🔥".repeat(900);
            let item = json!({
                "kind": "changed", "title": title, "text": text, "brief": {"instruction": text},
                "diff": [{"text": text}], "calls": vec!["call"; 2_000],
            });

            let pager = json!({"attention": {"escalate_seconds": 60}, "whole": true});
            let (line, data) = line_with(pager, json!({"message": message, "item": item}));
            assert!(line.len() <= LINE_BYTES_MAX, "{letter}: {}", line.len());
            assert_eq!(data["message"], message);
            assert_eq!(data["item"]["title"], title);
            assert_eq!(data["item"]["kind"], "changed");
            assert_eq!(data["item"]["thin"], true);
        }
    }

    #[test]
    fn record_is_measured_with_its_escapes_even_if_it_should_be_whole() {
        let record = json!({"body": "\u{202e}".repeat(2_000)});
        for settings in [json!({}), json!({"whole": true})] {
            let (line, data) = line_with(settings, record.clone());
            assert!(line.len() <= LINE_BYTES_MAX);
            assert_eq!(data["omitted"], json!(["body"]));
        }

        let long_lines = json!({"whole": true, "url": "tcp://127.0.0.1:514?line_bytes=64000"});
        for settings in [long_lines, json!({"audit": true})] {
            assert_eq!(line_with(settings, record.clone()).1, record);
        }
    }

    #[test]
    fn whole_record_that_is_too_long_loses_its_indicators_first() {
        let body = "a".repeat(6_000);
        let indicators = vec![json!({"value": "evil.example"}); 100];
        let record = json!({"body": body, "indicators": indicators, "indicators_total": 100});

        let (line, data) = line_with(json!({"whole": true}), record);
        assert!(line.len() <= LINE_BYTES_MAX);
        assert_eq!(data["omitted"], json!(["indicators"]));
        assert_eq!(data["body"], body);
        assert!(data["indicators_url"].is_string());
    }

    #[test]
    fn limit_of_a_line_can_only_be_raised() {
        for (value, expected) in [("8000", Some(8_000)), ("7999", None), ("64k", None)] {
            let url = format!("tcp://a.example?line_bytes={value}");
            assert_eq!(line_bytes_max(&url.parse().unwrap()).ok(), expected);
        }
    }
}
