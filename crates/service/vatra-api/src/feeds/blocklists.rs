//! Blocklists under `/feeds/indicators/`, streamed from the node's index.

use axum::body::Body;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use futures::{StreamExt, stream};
use vatra_api_types::Problem;
use vatra_formats::export::blocklist::Format;
use vatra_node::read::Realm;
use vatra_schema::event::FILTER_KEYS;
use vatra_stream::Filter;

use super::validators::{has_etag, headers};
use crate::blocking::blocking;
use crate::context::Call;
use crate::feed_cache::CachedFile;
use crate::response::filter_problem;

pub(super) async fn serve(call: Call, realm: Realm, format: Format) -> Result<Response, Problem> {
    let filter = parse_filter(&call, realm)?;
    call.reader().check_filter(&filter)?;

    let cache = &call.api.shared.feeds;
    let cache_key = format!(
        "{format:?} {realm:?} {} {} {filter:?}",
        call.caller.clearance(),
        call.caller.is_constituent()
    );

    // A download lasts as long as its client wants, like an event stream.
    let slot = call.api.shared.pools.subscribers.acquire(&call.caller, 1)?;
    let turn = cache.building.lock().await;
    let snapshot = call.reader().blocklist(realm, format).await?;
    let generation = snapshot.generation;

    if let Some(known) = cache.get(&cache_key)
        && known.generation == generation
        && has_etag(call.request.headers(), &known.etag)
    {
        let headers = headers(&known.etag, format.media_type(), known.tlp);
        return Ok((StatusCode::NOT_MODIFIED, headers).into_response());
    }

    let list = snapshot.file(filter).await?;
    // The tag is weak, because the serial number of a zone differs between downloads of the same list.
    let etag = format!("W/\"{}\"", hex::encode(list.etag_hash()));
    let headers = headers(&etag, format.media_type(), list.tlp());
    let is_unchanged = has_etag(call.request.headers(), &etag);
    cache.insert(
        cache_key,
        CachedFile {
            generation,
            etag,
            tlp: list.tlp(),
        },
    );
    drop(turn);

    if is_unchanged {
        return Ok((StatusCode::NOT_MODIFIED, headers).into_response());
    }

    let chunks = stream::try_unfold(list.read(), |mut chunks| {
        blocking(move || Ok(chunks.next().map(|chunk| (chunk, chunks))))
    });
    let chunks = chunks.map(move |chunk: Result<String, Problem>| {
        slot.while_held(chunk)
            .map_err(|problem| problem.to_string())
    });
    Ok((headers, Body::from_stream(chunks)).into_response())
}

fn parse_filter(call: &Call, realm: Realm) -> Result<Filter, Problem> {
    let mut query = call.query()?;
    let conditions = query.take_all(&FILTER_KEYS);
    query.take::<String>("token")?;
    query.finish()?;

    let conditions = conditions
        .iter()
        .map(|(name, value)| (name.as_str(), value.as_str()));
    let mut filter = Filter::parse(conditions).map_err(filter_problem)?;
    if realm.is_exercise() {
        filter.add("realm", "exercise").map_err(filter_problem)?;
    }
    Ok(filter)
}
