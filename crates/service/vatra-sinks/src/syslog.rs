//! Delivery of syslog messages (RFC 5424) over TLS (RFC 5425) or plain TCP (RFC 6587).
//!
//! Syslog has no acknowledgements, and data written to a connection that has just failed is lost silently. Each batch
//! therefore uses its own connection, and counts as delivered once the receiver has read it to the end and closed its
//! side. A receiver that closes first has not read to the end.

use std::io::ErrorKind;
use std::ops::Deref;
use std::time::Duration;

use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use crate::config::is_encrypted;
use crate::connect::{Endpoint, Stream};
use crate::message::{Envelope, SendError};

/// The `local0` facility.
const FACILITY: u8 = 16;
/// Time that a receiver has to refuse a batch, in addition to a round trip. It delays the next batch, but not this one.
const REFUSAL_TIMEOUT: Duration = Duration::from_millis(200);

pub(crate) async fn send(
    endpoint: &Endpoint,
    node: &str,
    messages: &[impl Deref<Target = Envelope>],
) -> Result<(), SendError> {
    // TLS requires octet counting. Many plain TCP receivers understand only line feeds, which JSON escapes.
    let frame = |line: String| {
        if is_encrypted(&endpoint.url) {
            format!("{} {line}", line.len())
        } else {
            line + "\n"
        }
    };
    let frames: String = messages
        .iter()
        .map(|message| frame(line(node, message)))
        .collect();

    let winner = endpoint.connect().await?;
    let mut stream = endpoint.secure(winner.stream).await?;
    let round_trip = winner.started.elapsed();
    stream.write_all(frames.as_bytes()).await?;
    stream.flush().await?;

    // syslog-ng closes without a reset when it cannot parse a frame, and so does a proxy whose server is down. Once this
    // side has closed, that would look like a success.
    if let Ok(closed) = timeout(REFUSAL_TIMEOUT + round_trip, wait_for_close(&mut stream)).await {
        closed?;
        return Err(SendError::Unavailable(
            "the receiver closed the connection early; check that it expects this framing (RFC 6587)".to_owned(),
        ));
    }

    stream.shutdown().await?;
    wait_for_close(&mut stream).await?;
    endpoint.confirm();
    Ok(())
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
    let event = label_first(&message.event);
    format!("<{priority}>1 {time} {node} vatra - {kind} - {event}")
}

/// Returns the syslog severity. It is never 0 (emergency), which syslog daemons broadcast to every terminal.
fn severity(message: &Envelope) -> u8 {
    const INFORMATIONAL: u8 = 6;

    if message.field("status") != Some("active") || message.is_exercise() {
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
}
