//! Sends new attention items through an e-mail sink.
//!
//! Items that appear together share one message. Which items have been sent is not stored, so a sink that starts sends one
//! message with all open items.

use std::convert::Infallible;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use vatra_api_types::{AttentionItem, AttentionKind};
use vatra_model::Class;
use vatra_sinks::Sink;
use vatra_stream::Filter;

use super::Subscriptions;
use crate::read::RecordReader;

/// Minimum time between two evaluations of the list.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
/// Time after which the list is evaluated although nothing was stored, because deadlines pass and links fail.
const INTERVAL_MAX: Duration = Duration::from_secs(5);

/// Returns whether `item` needs its own message, given the items that were open before.
///
/// The sink already sends the events for new alerts, severities and statuses.
fn is_mailed(item: &AttentionItem, earlier: &[AttentionItem]) -> bool {
    let mut of_alert = earlier
        .iter()
        .filter(|it| it.alert == item.alert && it.kind == item.kind);
    match item.kind {
        // The instruction was changed before anyone here acknowledged the alert. Its tag ends the key.
        AttentionKind::New => {
            !item.status.is_terminal()
                && of_alert.any(|it| it.key.rsplit('.').next() != item.key.rsplit('.').next())
        }
        AttentionKind::SeverityRaised | AttentionKind::Ended | AttentionKind::Reopened => false,
        // A feed that stays over its budget moves the item from alert to alert.
        AttentionKind::OverBudget => !earlier
            .iter()
            .any(|it| it.kind == item.kind && it.member == item.member),
        AttentionKind::Question | AttentionKind::Assistance | AttentionKind::FalsePositive => {
            of_alert.all(|it| it.key != item.key)
        }
        _ => item.class != Class::Bulk && of_alert.all(|it| it.key != item.key),
    }
}

impl Subscriptions {
    pub(super) async fn mail_attention(
        &self,
        reader: &RecordReader,
        mut sink: Sink,
        filter: Filter,
    ) -> Infallible {
        let mut stored = self.context.position_changes();
        let mut sent = Vec::new();
        loop {
            sleep(INTERVAL_MIN).await;

            // A failed read is logged where it occurs.
            if let Ok(attention) = self.desk.attention_for_sink(reader, filter.clone()).await {
                let mut new = Vec::from_iter(
                    attention
                        .items
                        .iter()
                        .filter(|item| is_mailed(item, &sent))
                        .cloned(),
                );
                for item in new
                    .iter_mut()
                    .filter(|item| item.kind == AttentionKind::New)
                {
                    item.kind = AttentionKind::InstructionChanged;
                }

                match sink.send_attention(&new).await {
                    Ok(()) => sent = attention.items,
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
