//! Sends new attention items through an e-mail sink.
//!
//! Items that appear together share one message. Which items have been sent is not stored, so a sink that starts sends one
//! message with all open items.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use vatra_api_types::{AttentionItem, AttentionKind};
use vatra_model::Class;
use vatra_model::schema::enums::Tlp;
use vatra_sinks::Sink;
use vatra_stream::Filter;

use super::NodeService;

/// Minimum time between two evaluations of the list.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
/// Time after which the list is evaluated although nothing was stored, because deadlines pass and links fail.
const INTERVAL_MAX: Duration = Duration::from_secs(5);

/// Returns whether `item` needs its own message. The sink already sends the events for the other kinds.
fn is_mailed(item: &AttentionItem) -> bool {
    match item.kind {
        AttentionKind::New | AttentionKind::SeverityRaised | AttentionKind::Ended => false,
        AttentionKind::Question | AttentionKind::Assistance => true,
        _ => item.class != Class::Bulk,
    }
}

impl NodeService {
    pub(super) async fn mail_attention(&self, mut sink: Sink, filter: Filter, clearance: Tlp) -> Infallible {
        let (mut stored, mut sent) = (self.inner.shared.durable.subscribe(), BTreeSet::new());
        let id = |item: &AttentionItem| (item.alert, item.key.clone());
        loop {
            sleep(INTERVAL_MIN).await;
            // A failed read is logged where it occurs.
            if let Ok(attention) = self.attention_list(clearance, Some(filter.clone())).await {
                let open = BTreeSet::from_iter(attention.items.iter().map(id));
                let new =
                    Vec::from_iter(attention.items.into_iter().filter(|it| is_mailed(it) && !sent.contains(&id(it))));
                match sink.send_attention(&new).await {
                    Ok(()) => sent = open,
                    Err(error) => {
                        tracing::warn!(error, "failed to mail attention items; retrying");
                        sleep(INTERVAL_MAX * 6).await;
                    }
                }
            }
            let _ = timeout(INTERVAL_MAX, stored.changed()).await;
        }
    }
}
