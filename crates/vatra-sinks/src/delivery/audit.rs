//! Delivery of audit log lines as CloudEvents, through the same transports as records.

use serde_json::{Value, json};
use tokio::time::timeout;
use vatra_stream::Origin;

use super::{SEND_TIMEOUT, Sink, Transport};
use crate::message::{Envelope, SendError};
use crate::syslog;

impl Sink {
    /// Makes one attempt to send the first of `lines`, or all of them over syslog, and returns how many the receiver
    /// accepted. `origin` is the node that wrote the lines.
    ///
    /// Each line is the `data` of one event of the type `vatra.audit.logged`, whose `id` is the hash of the line.
    ///
    /// # Errors
    /// Returns the reason if the receiver accepted nothing within 20 seconds. The caller must retry: a line is never
    /// skipped, because the receiver could then no longer verify the hash chain.
    pub async fn send_audit_lines(
        &mut self,
        origin: Origin,
        lines: &[Value],
    ) -> Result<usize, String> {
        let count = if matches!(self.transport, Transport::Syslog(_)) {
            lines.len()
        } else {
            1
        };
        let envelopes: Vec<Envelope> = lines
            .iter()
            .take(count)
            .map(|line| envelope(origin, &self.node, line))
            .collect();
        let batch: Vec<&Envelope> = envelopes.iter().collect();
        let Some(first) = envelopes.first() else {
            return Ok(0);
        };

        let sent = async {
            match &mut self.transport {
                Transport::Webhook(webhook) => webhook.send(first).await,
                Transport::Syslog(endpoint) => syslog::send(endpoint, &self.node, &batch).await,
                Transport::Nats(nats) => nats.send(first).await,
                Transport::Email(_) => Err(SendError::Rejected(
                    "e-mail cannot carry the audit log".to_owned(),
                )),
            }
        };

        match timeout(SEND_TIMEOUT, sent).await {
            Ok(Ok(())) => Ok(count),
            Ok(Err(SendError::Unavailable(reason) | SendError::Rejected(reason))) => Err(reason),
            Ok(Err(SendError::Gone)) => Err("HTTP 410 Gone".to_owned()),
            Err(_) => Err(format!("no response within {} s", SEND_TIMEOUT.as_secs())),
        }
    }
}

fn envelope(origin: Origin, node: &str, line: &Value) -> Envelope {
    let event = json!({
        "specversion": "1.0",
        "id": line["hash"],
        "type": "vatra.audit.logged",
        "source": origin.to_string(),
        "subject": node,
        "time": line["at"],
        "recordedtime": line["at"],
        "datacontenttype": "application/json",
        "data": line,
    });
    Envelope { event }
}
