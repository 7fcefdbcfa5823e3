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

use crate::config::is_encrypted;
use crate::message::Envelope;
use crate::transport::connect::{Endpoint, Stream};
use crate::transport::{SendError, in_time};

/// Size of JSON that leaves room for its envelope within the 8 KiB at which rsyslog splits a message.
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

pub(crate) async fn send(
    endpoint: &Endpoint,
    node: &str,
    messages: &[impl Deref<Target = Envelope>],
) -> Result<(), SendError> {
    let frames: String = messages
        .iter()
        .map(|message| frame(&endpoint.url, &line(node, message)))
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

fn line(node: &str, message: &Envelope) -> String {
    let priority = FACILITY * 8 + severity(message);
    let time = message.attribute("recordedtime");
    let kind = message.kind();

    let mut event = label_first(&message.event);
    if event.len() > BYTES_MAX && message.event["data"]["item"]["calls"].is_array() {
        // Only this list lets a page grow. The page's text still says what has happened.
        let mut shortened = message.event.clone();
        shortened["data"]["item"]["calls"] = Value::Array(Vec::new());
        event = label_first(&shortened);
    }
    format!("<{priority}>1 {time} {node} vatra - {kind} - {event}")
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
    use super::*;

    #[test]
    fn restrictions_precede_the_text() {
        let event = serde_json::json!({"data": {"body": "Text", "handling": ["pap:red"]}, "dataclassification": "TLP:GREEN"});
        let expected =
            r#"{"dataclassification":"TLP:GREEN","data":{"handling":["pap:red"],"body":"Text"}}"#;
        assert_eq!(label_first(&event), expected);
    }

    #[test]
    fn only_what_needs_action_has_an_urgent_severity() {
        use serde_json::json;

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
    fn page_with_many_calls_fits_into_one_message() {
        let event = serde_json::json!({"data": {"item": {"calls": vec!["call"; BYTES_MAX]}}});
        assert!(line("ua-1", &Envelope::new(event)).len() < BYTES_MAX);
    }
}
