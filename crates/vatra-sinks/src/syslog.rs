//! Syslog messages (RFC 5424) over TLS (RFC 5425).
//!
//! Syslog acknowledges nothing, and what is written to a connection that has just died is lost. So each batch has a connection
//! of its own, and counts as delivered when the receiver has read it to the end and closed its side.

use std::io::ErrorKind;

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::connect::Endpoint;
use crate::message::{Message, SendError};

const PORT: u16 = 6514;
/// `local0`.
const FACILITY: u8 = 16;

pub(crate) async fn send(endpoint: &Endpoint, node: &str, messages: &[Message]) -> Result<(), SendError> {
    let frames: String = messages.iter().map(|message| frame(node, message)).collect();
    let mut stream = endpoint.connect(PORT, true).await?;
    stream.write_all(frames.as_bytes()).await?;
    stream.shutdown().await?;
    match stream.read(&mut [0]).await {
        Ok(0) => Ok(()),
        // Not every receiver sends close_notify. One that left bytes unread resets the connection instead.
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => Ok(()),
        Err(error) => Err(error.into()),
        Ok(_) => Err(SendError::Unavailable("the receiver sent data back, so it is not a syslog server".to_owned())),
    }
}

fn frame(node: &str, message: &Message) -> String {
    // Never 0: that is written to every terminal.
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
    let line = format!("<{priority}>1 {time} {node} vatra - {} - {}", message.kind(), message.event);
    format!("{} {line}", line.len())
}
