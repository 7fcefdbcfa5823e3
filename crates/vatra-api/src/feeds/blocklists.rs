//! Blocklists under `/feeds/indicators/`, built from the indicators that are actionable now.

use std::sync::Arc;

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use sha2::{Digest, Sha256};
use vatra_api_types::Problem;
use vatra_formats::export::blocklist::{Allowlist, Builder, Format};
use vatra_model::event::FILTER_KEYS;
use vatra_model::schema::enums::Tlp;
use vatra_model::{RecordKind, WallMs};
use vatra_stream::Filter;

use super::{has_etag, headers};
use crate::context::Call;
use crate::feed_cache::{CachedContent, CachedFile};
use crate::middleware::audit::audit_reads;
use crate::response::filter_problem;
use crate::service::{
    Archive, ArchiveEntry, ArchiveQuery, Dating, Service, blocking, is_restricted,
};

/// Everything apart from the records that determines the content of a blocklist.
#[derive(Debug)]
struct Request {
    format: Format,
    is_exercise: bool,
    clearance: Tlp,
    filter: Filter,
    allowlist: Arc<Allowlist>,
}

pub(super) async fn serve<S: Service>(
    call: Call<S>,
    format: Format,
    is_exercise: bool,
) -> Result<Response, Problem> {
    let mut query = call.query()?;
    let conditions = query.take_all(&FILTER_KEYS);
    query.take::<String>("token")?;
    query.finish()?;
    let mut filter = Filter::parse(conditions.iter().map(|(name, value)| (&**name, &**value)))
        .map_err(filter_problem)?;
    if is_exercise {
        filter.add("realm", "exercise").map_err(filter_problem)?;
    }
    let (archive, clearance) = (call.service().archive(), call.caller.clearance());
    let (allowlist_generation, allowlist) = call.api.shared.allowlist.lock().clone();
    let key = format!("{format:?} {is_exercise} {clearance} {allowlist_generation} {filter:?}");
    let request = Request {
        format,
        is_exercise,
        clearance,
        filter,
        allowlist,
    };

    let api = call.api.clone();
    let request_headers = call.request.headers().clone();
    // Returns the cached file if it has not expired, and suffices to answer the request.
    let cached = Arc::new({
        let (api, key) = (api.clone(), key.clone());
        move |now: WallMs| {
            let file = api
                .shared
                .feeds
                .get(&key)
                .filter(|file| file.valid_until.is_none_or(|until| now < until))?;
            Some(file)
                .filter(|file| file.content.is_some() || has_etag(&request_headers, &file.etag))
        }
    });
    let file = match cached(archive.now()).filter(|file| file.generation == archive.generation()) {
        Some(file) => file,
        None => {
            let slot = api.shared.pools.searches.acquire(&call.caller, 1)?;
            let turn = api.shared.feeds.building.clone().lock_owned().await;
            // If the request times out, the list is still completed and cached for the next one.
            blocking(archive, move |archive| {
                let file = slot.while_held(request.refresh(archive, cached(archive.now())))?;
                api.shared.feeds.insert(key, file.clone());
                drop(turn);
                Ok(file)
            })
            .await?
        }
    };
    let headers = headers(&file.etag, format.media_type(), file.tlp);
    match file
        .content
        .filter(|_| !has_etag(call.request.headers(), &file.etag))
    {
        Some(CachedContent { body, sources }) => {
            audit_reads(
                call.service(),
                &call.caller,
                "readBlocklist",
                sources.iter().copied(),
            );
            Ok((headers, body).into_response())
        }
        None => Ok((StatusCode::NOT_MODIFIED, headers).into_response()),
    }
}

impl Request {
    /// Builds the list, unless none of its alerts has changed since `cached` was built.
    fn refresh(
        &self,
        archive: &dyn Archive,
        cached: Option<CachedFile>,
    ) -> Result<CachedFile, Problem> {
        let (generation, now) = (archive.generation(), archive.now());
        let predicate = |ArchiveEntry { summary, .. }: &ArchiveEntry| {
            summary.contents.has_indicators
                && !(summary.status.is_terminal() || summary.is_expired)
                && summary.tlp <= self.clearance
                && self.filter.matches_summary(summary)
        };
        let entries = archive.select(&ArchiveQuery {
            kind: RecordKind::Alert,
            is_exercise: self.is_exercise,
            clearance: self.clearance,
            filter: None,
            dating: Dating::LastChange,
            predicate: &predicate,
            newest_first: false,
            limit: usize::MAX,
        });
        let mut inputs = Sha256::new_with_prefix(archive.quarantine_rules().to_le_bytes());
        entries
            .iter()
            .for_each(|entry| inputs.update(entry.added.0.to_le_bytes()));
        let inputs = inputs
            .finalize()
            .iter()
            .take(16)
            .fold(0, |bits, byte| bits << 8 | u128::from(*byte));
        if let Some(file) = cached.filter(|file| file.inputs == inputs) {
            return Ok(CachedFile { generation, ..file });
        }

        let (mut builder, mut sources) = (
            Builder::new(self.format, &self.allowlist, now, self.is_exercise),
            Vec::new(),
        );
        for entry in &entries {
            let Some(record) = archive.read(entry, self.clearance)? else {
                continue;
            };
            let is_match = !self.filter.needs_view()
                || self.filter.matches_view(&record.view.canonical_bytes());
            if is_match
                && record
                    .view
                    .as_alert()
                    .is_some_and(|alert| builder.add(alert))
            {
                sources.extend(
                    Some(record.id_and_label(entry)).filter(|(_, label)| is_restricted(*label)),
                );
            }
        }
        let list = builder.finish();
        Ok(CachedFile {
            generation,
            inputs,
            valid_until: list.valid_until,
            // The tag is weak, because the serial number of a zone differs between builds of the same list.
            etag: format!("W/\"{}\"", hex::encode(list.etag_hash)),
            tlp: list.tlp,
            content: Some(CachedContent {
                body: list.body.into(),
                sources: sources.into(),
            }),
        })
    }
}
