//! Blocklists under `/feeds/indicators/`, built from the indicators that are actionable now.

use std::sync::Arc;

use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use sha2::{Digest, Sha256};
use vatra_api_types::Problem;
use vatra_formats::export::blocklist::{Allowlist, Builder, Format};
use vatra_model::RecordKind;
use vatra_model::event::FILTER_KEYS;
use vatra_node::read::{Archive, ArchiveEntry, ArchiveQuery, Dating, filter_problem};
use vatra_node::wall;
use vatra_stream::Filter;

use super::validators::{has_etag, headers};
use crate::blocking::blocking;
use crate::context::{Api, Call};
use crate::feed_cache::CachedFile;

/// One client's request for a blocklist.
struct Request {
    api: Api,
    archive: Archive,
    format: Format,
    filter: Filter,
    allowlist: Arc<Allowlist>,
    /// Identifies everything apart from the records that determines the content of the list.
    cache_key: String,
    headers: HeaderMap,
}

pub(super) async fn serve(
    call: Call,
    archive: Archive,
    format: Format,
) -> Result<Response, Problem> {
    let request = Request::parse(&call, archive.clone(), format)?;

    let file = match request
        .cached()
        .filter(|file| file.generation == archive.generation())
    {
        Some(file) => file,
        None => {
            let slot = call.api.shared.pools.searches.acquire(&call.caller, 1)?;
            let turn = call.api.shared.feeds.building.clone().lock_owned().await;

            // If the request times out, the list is still completed and cached for the next one.
            blocking(move || {
                let file = slot.while_held(request.refresh())?;
                request
                    .api
                    .shared
                    .feeds
                    .insert(request.cache_key, file.clone());
                drop(turn);
                Ok(file)
            })
            .await?
        }
    };

    let headers = headers(&file.etag, format.media_type(), file.tlp);
    match file.content {
        Some(content) if !has_etag(call.request.headers(), &file.etag) => {
            Ok((headers, archive.release("readBlocklist", content)).into_response())
        }
        _ => Ok((StatusCode::NOT_MODIFIED, headers).into_response()),
    }
}

impl Request {
    fn parse(call: &Call, archive: Archive, format: Format) -> Result<Request, Problem> {
        let mut query = call.query()?;
        let conditions = query.take_all(&FILTER_KEYS);
        query.take::<String>("token")?;
        query.finish()?;

        let conditions = conditions
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_str()));
        let mut filter = Filter::parse(conditions).map_err(filter_problem)?;
        if archive.realm().is_exercise() {
            filter.add("realm", "exercise").map_err(filter_problem)?;
        }

        let (allowlist_generation, allowlist) = call.api.shared.allowlist.lock().clone();
        let cache_key = format!(
            "{format:?} {:?} {} {allowlist_generation} {filter:?}",
            archive.realm(),
            archive.clearance()
        );

        Ok(Request {
            api: call.api.clone(),
            archive,
            format,
            filter,
            allowlist,
            cache_key,
            headers: call.request.headers().clone(),
        })
    }

    /// Returns the cached file if it has not expired, and suffices to answer the request.
    fn cached(&self) -> Option<CachedFile> {
        let file = self.api.shared.feeds.get(&self.cache_key)?;

        let is_valid = file.valid_until.is_none_or(|until| wall() < until);
        let is_sufficient = file.content.is_some() || has_etag(&self.headers, &file.etag);
        (is_valid && is_sufficient).then_some(file)
    }

    /// Builds the list, unless none of its alerts has changed since the cached one was built.
    fn refresh(&self) -> Result<CachedFile, Problem> {
        let cached = self.cached();
        let generation = self.archive.generation();
        let now = wall();

        let entries = self.select();
        let inputs = self.hash_inputs(&entries);
        if let Some(file) = cached
            && file.inputs == inputs
        {
            return Ok(CachedFile { generation, ..file });
        }

        let mut builder = Builder::new(
            self.format,
            &self.allowlist,
            now,
            self.archive.realm().is_exercise(),
        );
        let mut export = self.archive.begin_export();
        for entry in &entries {
            export.include(entry, |record| {
                let is_match = !self.filter.needs_view()
                    || self.filter.matches_view(&record.view.canonical_bytes());
                is_match
                    && record
                        .view
                        .as_alert()
                        .is_some_and(|alert| builder.add(alert))
            })?;
        }

        let list = builder.finish();
        Ok(CachedFile {
            generation,
            inputs,
            valid_until: list.valid_until,
            // The tag is weak, because the serial number of a zone differs between builds of the same list.
            etag: format!("W/\"{}\"", hex::encode(list.etag_hash)),
            tlp: list.tlp,
            content: Some(export.finish(list.body.into())),
        })
    }

    /// Selects the active alerts that have indicators.
    fn select(&self) -> Vec<ArchiveEntry> {
        let predicate = |entry: &ArchiveEntry| {
            let summary = &entry.summary;
            let has_ended = summary.status.is_terminal() || summary.is_expired;
            summary.contents.has_indicators
                && !has_ended
                && !self.archive.is_redacted(entry)
                && self.filter.matches_summary(summary)
        };

        self.archive.select(&ArchiveQuery {
            kind: RecordKind::Alert,
            filter: None,
            dating: Dating::LastChange,
            predicate: &predicate,
            newest_first: false,
            limit: usize::MAX,
        })
    }

    fn hash_inputs(&self, entries: &[ArchiveEntry]) -> u128 {
        let mut hash = Sha256::new();
        for entry in entries {
            hash.update(entry.added.0.to_le_bytes());
        }

        let hash = hash.finalize();
        u128::from_be_bytes(std::array::from_fn(|index| hash[index]))
    }
}
