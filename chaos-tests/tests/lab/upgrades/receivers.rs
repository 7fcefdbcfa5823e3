//! One TLP:GREEN sink of each kind, whose receivers start and stop together.

use std::fs;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::{Result, ensure};
use chaos_tests::clients::source_path;
use chaos_tests::lab::receiver::Receiver;
use chaos_tests::lab::{Lab, text};
use serde_json::json;

pub(super) const SINKS: [&str; 5] = ["webhook", "chat", "syslog", "email", "nats"];

pub(super) struct Receivers {
    webhook: Receiver,
    chat: Receiver,
    pub(super) audit: Receiver,
    /// The script with the other receivers. It exits when its standard input is dropped.
    script: Command,
    process: Option<Child>,
}

/// Adds a webhook at the first node, and returns its receiver. `arguments` start with its name.
pub(super) fn add_webhook(lab: &Lab, arguments: &str) -> Result<Receiver> {
    let receiver = Receiver::start()?;
    let url = text(&receiver.sink(), "url");
    lab.run(
        0,
        &format!("sink add webhook {arguments} --url {url} --allow-private"),
    )?;
    Ok(receiver)
}

impl Receivers {
    /// Adds the [`SINKS`] and an audit sink at the first node.
    pub(super) fn add(lab: &Lab, python: &Path) -> Result<Receivers> {
        let mut script = Command::new(python);
        script
            .arg(source_path("clients/upgrade/receivers.py"))
            .current_dir(lab.dir())
            .stdin(Stdio::piped());

        for sink in [
            "syslog syslog --url tcp",
            "email email --filter sector=energy --from a@cert.example --to b@cert.example --url smtp",
            "nats nats --subject cert --url nats",
        ] {
            let address = lab.spare_address()?;
            lab.run(0, &format!("sink add {sink}://{address}"))?;
            script.arg(address.port().to_string());
        }

        Ok(Receivers {
            webhook: add_webhook(lab, "webhook")?,
            chat: add_webhook(lab, "chat --preset slack --filter sector=energy")?,
            audit: add_webhook(lab, "audit --audit")?,
            script,
            process: None,
        })
    }

    pub(super) fn start(&mut self) -> Result<()> {
        for receiver in [&self.webhook, &self.chat, &self.audit] {
            receiver.respond_with(|_| 200);
        }
        self.process = Some(self.script.spawn()?);
        Ok(())
    }

    pub(super) fn stop(&mut self) -> Result<()> {
        for receiver in [&self.webhook, &self.chat, &self.audit] {
            receiver.respond_with(|_| 502);
        }
        if let Some(mut process) = self.process.take() {
            ensure!(process.wait()?.success(), "the receivers failed");
        }
        Ok(())
    }

    /// Returns the text of all messages that the receiver of `sink` has accepted.
    pub(super) fn accepted(&self, lab: &Lab, sink: &str) -> Result<String> {
        Ok(match sink {
            "webhook" => json!(self.webhook.events()).to_string(),
            "chat" => json!(self.chat.events()).to_string(),
            _ => fs::read_to_string(lab.dir().join(sink))?,
        })
    }
}
