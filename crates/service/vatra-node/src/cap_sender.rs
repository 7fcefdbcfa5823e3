//! The file that says which alerts this node has served in CAP under its own name, as versions up to 0.4.0 do.
//!
//! The first start without the file writes it, so everything that was served before that start keeps its sender.

use serde::{Deserialize, Serialize};
use vatra_config::NodeConfig;
use vatra_config::layout::{CAP_SENDER_FILE, SERVED_FILE};
use vatra_config::state_file::StateFile;
use vatra_formats::export::cap::NodeSender;
use vatra_runtime::threads::served::ServedTime;
use vatra_stream::StoreId;

/// The content of the file.
#[derive(Serialize, Deserialize)]
pub(crate) struct SavedSender {
    /// `None` if the node had served nothing.
    node_sender: Option<NodeSender>,
}

impl StateFile for SavedSender {
    const BYTES_MAX: usize = 1_024;

    fn parse(bytes: &[u8]) -> Option<SavedSender> {
        serde_json::from_slice(bytes).ok()
    }
}

/// Reads the file, or creates it. A failure is only logged, because a node with a full disk must keep serving.
pub(crate) fn load(config: &NodeConfig, store: StoreId) -> Option<NodeSender> {
    let path = config.dir.join(CAP_SENDER_FILE);
    if let Some(saved) = SavedSender::read_or_log(&path) {
        return saved.node_sender;
    }

    let served = ServedTime::read_or_log(&config.dir.join(SERVED_FILE));
    let saved = SavedSender {
        node_sender: served.map(|ServedTime(until)| NodeSender {
            name: format!("{}.{store:.8}.vatra", config.name),
            until,
        }),
    };

    let text = format!("{}\n", serde_json::json!(saved));
    if let Err(error) = SavedSender::replace(&path, text.as_bytes()) {
        tracing::warn!(path = %path.display(), %error, "failed to record the sender of earlier CAP messages");
    }
    saved.node_sender
}
