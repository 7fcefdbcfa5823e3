//! A writer that publishes open and sealed alerts at each node in turn.

use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};
use chaos_tests::lab::Lab;
use serde_json::{Value, json};

use crate::site_lab::{SECONDS_MAX, alert};

/// The title of every sealed alert.
pub(super) const SEALED: &str = "sealedmarker";
const WRITE_INTERVAL: Duration = Duration::from_millis(100);

/// The writer, which runs until it is dropped.
pub(super) struct Load {
    nodes: Vec<usize>,
    attempts: Receiver<Attempt>,
}

struct Attempt {
    node: usize,
    is_sealed: bool,
    id: Result<String>,
}

/// The IDs of the alerts that nodes have acknowledged.
#[derive(Default)]
pub(super) struct Written {
    pub(super) open: Vec<String>,
    pub(super) sealed: Vec<String>,
}

/// Returns an alert that pages nobody. If `tlp` is restricted, it is sealed for UA and LT.
pub(super) fn routine(title: &str, tlp: &str) -> Value {
    let mut routine = alert(title, tlp);
    routine["severity"] = json!("minor");
    routine
}

impl Load {
    pub(super) fn start(lab: &Lab, nodes: &[usize]) -> Load {
        let clients = Vec::from_iter(nodes.iter().map(|&node| (node, lab.client(node).clone())));
        let (sender, attempts) = mpsc::channel();
        thread::spawn(move || {
            for (number, (node, client)) in clients.into_iter().cycle().enumerate() {
                let is_sealed = number % 3 == 0;
                let draft = if is_sealed {
                    routine(SEALED, "amber")
                } else {
                    routine("Load", "green")
                };

                let id = client.publish(&draft).map(|published| published.id);
                if sender
                    .send(Attempt {
                        node,
                        is_sealed,
                        id,
                    })
                    .is_err()
                {
                    return;
                }

                // This only sets the rate of the load. `collect` waits for the writes themselves, with a deadline.
                thread::sleep(WRITE_INTERVAL);
            }
        });

        Load {
            nodes: nodes.to_vec(),
            attempts,
        }
    }

    /// Adds the writes so far and one more at each node to `written`. Fails if a node other than `stopped` has refused one.
    pub(super) fn collect(&self, written: &mut Written, stopped: Option<usize>) -> Result<()> {
        let mut attempts = Vec::from_iter(self.attempts.try_iter());
        for _ in &self.nodes {
            attempts.push(
                self.attempts
                    .recv_timeout(Duration::from_secs(SECONDS_MAX))?,
            );
        }

        for Attempt {
            node,
            is_sealed,
            id,
        } in attempts
        {
            if id.is_err() && stopped == Some(node) {
                continue;
            }

            let id = id.with_context(|| format!("node {node} refused a write"))?;
            if is_sealed {
                written.sealed.push(id);
            } else {
                written.open.push(id);
            }
        }
        Ok(())
    }
}
