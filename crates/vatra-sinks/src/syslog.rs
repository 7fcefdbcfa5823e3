//! Delivery of syslog messages (RFC 5424) over TLS (RFC 5425).
//!
//! Syslog has no acknowledgements, and data written to a connection that has just failed is lost silently. Each batch
//! therefore uses its own connection, and counts as delivered once the receiver has read it to the end and closed its
//! side.

use std::io::ErrorKind;
use std::ops::Deref;

use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::connect::Endpoint;
use crate::message::{Envelope, SendError};

pub(crate) const PORT: u16 = 6514;
/// The `local0` facility.
const FACILITY: u8 = 16;

pub(crate) async fn send(
    endpoint: &Endpoint,
    node: &str,
    messages: &[impl Deref<Target = Envelope>],
) -> Result<(), SendError> {
    let frames: String = messages.iter().map(|message| frame(node, message)).collect();
    let mut stream = endpoint.connect(PORT, true).await?;
    stream.write_all(frames.as_bytes()).await?;
    stream.shutdown().await?;
    match stream.read(&mut [0]).await {
        Ok(0) => Ok(()),
        // Not every receiver sends a TLS close_notify. A receiver that left data unread would reset the connection
        // instead.
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => Ok(()),
        Err(error) => Err(error.into()),
        Ok(_) => Err(SendError::Unavailable("the receiver sent data back, so it is not a syslog server".to_owned())),
    }
}

fn frame(node: &str, message: &Envelope) -> String {
    // Never use severity 0 (emergency), which syslog daemons broadcast to every terminal.
    let severity =
        match message.field("severity").filter(|_| message.field("status") == Some("active") && !message.is_exercise())
        {
            Some("extreme") => 1,
            Some("severe") => 2,
            Some("moderate") => 4,
            Some(_) => 5,
            None => 6,
        };
    let (priority, time) = (FACILITY * 8 + severity, message.attribute("recordedtime"));
    let line = format!("<{priority}>1 {time} {node} vatra - {} - {}", message.kind(), label_first(&message.event));
    format!("{} {line}", line.len())
}

/// Serialises an event with its TLP label as the first member, because receivers truncate long messages.
fn label_first(event: &Value) -> String {
    let members = event.as_object().into_iter().flatten();
    let (label, rest): (Vec<_>, Vec<_>) = members.partition(|(name, _)| *name == "dataclassification");
    let members = label.into_iter().chain(rest).map(|(name, value)| format!("{}:{value}", Value::from(&**name)));
    format!("{{{}}}", Vec::from_iter(members).join(","))
}
