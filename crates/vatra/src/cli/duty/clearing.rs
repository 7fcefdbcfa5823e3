//! `vatra duty clear`, and the list of the items that another command has closed.

use std::collections::BTreeSet;

use clap::Args;
use vatra_api_types::routes::{
    ClearAttention, ClearSiteAttention, ReadAlertAttention, ReadAttention,
};
use vatra_api_types::{Attention, AttentionAction, AttentionItem, ClearBody, SeenItem};
use vatra_protocol::{MemberCode, RecordId, RecordPrefix};
use vatra_schema::fields::ELEMENTS_MAX;

use super::items::{show_item, tag_of, with_calls};
use crate::cli::api::Api;
use crate::cli::print::{self, Printer};

const OVERVIEW: ReadAttention = ReadAttention {
    unacknowledged: false,
};

/// The attention items that the author of a reply or a call has seen.
#[derive(Debug, Args)]
pub(crate) struct SeenArgs {
    /// Close only the attention items with these tags (comma-separated), which `vatra duty` prints in its commands.
    #[arg(long = "seen", value_name = "TAG", value_delimiter = ',')]
    tags: Vec<String>,
}

impl SeenArgs {
    /// Returns those of the open `items` that have the tags, or `None` if there are no tags.
    pub(in crate::cli) fn resolve(&self, items: &[AttentionItem]) -> Option<Vec<SeenItem>> {
        if self.tags.is_empty() {
            return None;
        }

        // The key for the calls that a list has omitted is passed on as it is.
        let (keys, mut unknown): (BTreeSet<_>, _) =
            self.tags.iter().partition(|tag| tag.contains('='));
        let mut seen = Vec::from_iter(keys.iter().map(|key| SeenItem {
            alert: None,
            key: (*key).clone(),
        }));

        for item in items.iter().flat_map(with_calls) {
            let tag = tag_of(item);
            if self.tags.contains(&tag) {
                unknown.remove(&tag);
                seen.push(item.as_seen());
            }
        }

        // Such a key also covers the calls that newer ones have pushed out of the list.
        for tag in unknown.into_iter().filter(|_| keys.is_empty()) {
            print::warning(&format!(
                "no open item has the tag {}; it may have changed, so run `vatra duty` again",
                print::sanitize(tag)
            ));
        }

        Some(seen)
    }
}

/// Clears the items and prints them, because one may have appeared since the operator read the list.
pub(super) fn clear(
    id: Option<RecordPrefix>,
    keys: &[String],
    api: &Api,
    out: &mut Printer,
) -> anyhow::Result<()> {
    let id = id.map(|id| api.alert_id(id)).transpose()?;
    let mut attention = Attention::default();
    let mut cleared = BTreeSet::new();

    // The node lists further items as the first ones are cleared.
    loop {
        let mut items = open_items(id, api)?;
        if id.is_some() {
            items = Vec::from_iter(items.iter().flat_map(AttentionItem::parts).cloned());
        }
        items.retain(|item| {
            item.alert.filter(|_| item.has_content()) == id
                && (keys.is_empty() || keys.contains(&item.key))
                && cleared.insert(item.as_seen())
        });
        if items.is_empty() {
            break;
        }

        for batch in items.chunks(ELEMENTS_MAX) {
            let body = ClearBody {
                keys: batch.iter().map(|item| item.key.clone()).collect(),
                seen: None,
            };
            match id {
                Some(id) => api.call(ClearAttention { id, body })?,
                None => api.call(ClearSiteAttention { body })?,
            };
        }
        attention.items.extend(items);
    }
    anyhow::ensure!(
        !attention.items.is_empty(),
        "there is no such open item; run `vatra duty` to list them"
    );

    if out.is_json() {
        return Ok(out.json(&attention)?);
    }

    out.line(&print::bold("Cleared"))?;
    for item in &attention.items {
        show_item(item, out)?;
    }

    Ok(())
}

/// Returns the open items of `alert`, or else the whole list.
pub(in crate::cli) fn open_items(
    alert: Option<RecordId>,
    api: &Api,
) -> anyhow::Result<Vec<AttentionItem>> {
    let attention = match alert {
        Some(id) => api.call(ReadAlertAttention { id })?,
        None => api.call(OVERVIEW)?,
    };
    Ok(attention.items)
}

/// Prints the items that a call or a reply to `member`, about one `alert` or all, has closed. One may have arrived unseen.
pub(in crate::cli) fn show_closed(
    before: &[AttentionItem],
    member: MemberCode,
    alert: Option<RecordId>,
    api: &Api,
    out: &mut Printer,
) -> anyhow::Result<()> {
    let after = open_items(alert, api)?;
    let parts = after.iter().flat_map(AttentionItem::parts);
    let mut known = BTreeSet::from_iter(parts.map(AttentionItem::as_seen));

    // Other items can leave a full list although they are open.
    let mut closed = Vec::from_iter(before.iter().flat_map(AttentionItem::parts));
    closed.retain(|item| {
        let is_concerned = match alert {
            Some(_) => item.alert == alert,
            None => item.action == AttentionAction::Call,
        };
        is_concerned && item.member == Some(member) && known.insert(item.as_seen())
    });

    let omitted = omitted_calls(before, member).saturating_sub(omitted_calls(&after, member));
    let more = (alert.is_none() && omitted > 0).then(|| format!("and at least {omitted} more"));

    // Standard output must have only the JSON result.
    if out.is_json() {
        for item in closed {
            print::note(&format!("closed {}: {}", item.code, item.headline()));
        }
        more.inspect(|line| print::note(line));
        return Ok(());
    }

    if !closed.is_empty() {
        out.line(&print::bold("Closed"))?;
    }
    for item in closed {
        show_item(item, out)?;
    }
    if let Some(line) = more {
        out.line(&line)?;
    }

    Ok(())
}

/// Returns the number of calls to `member` that the list of `items` omits.
fn omitted_calls(items: &[AttentionItem], member: MemberCode) -> usize {
    let parts = items.iter().flat_map(AttentionItem::parts);
    let calls = parts.filter(|item| item.member == Some(member));
    calls.flat_map(|it| &it.more).map(|it| it.count).sum()
}
