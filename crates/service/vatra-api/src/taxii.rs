//! TAXII 2.1 server (OASIS Standard): discovery, API roots, read-only collections and a write-only inbox.

mod alerts;
mod objects;
mod page;
mod query;

use axum::http::header::{ACCEPT, CONTENT_TYPE, LOCATION};
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode};
use axum::response::{IntoResponse, Response};
use serde_json::{Value, json};
use vatra_api_types::limits::BODY_BYTES_MAX;
use vatra_api_types::{JsonLimits, Problem};
use vatra_node::read::Realm;
use vatra_runtime::clock::wall;
use vatra_schema::exercise::TITLE_PREFIX;
use vatra_schema::foreign::named_uuid;

use self::objects::CollectionKind;
use self::page::{DATE_ADDED_LAST, Resource};
use self::query::Query;
use crate::context::Call;
use crate::exporter::Exporter;
use crate::origin::known_origin_of;
use crate::response::problem_response;
use crate::selection::{Selection, TAXII_KEYS};
use crate::taxii_cursors::PageEnd;

const TAXII: &str = "application/taxii+json;version=2.1";

const STIX: &str = "application/stix+json;version=2.1";

struct Collection {
    is_exercise: bool,
    alias: String,
    title: String,
    /// Contents of a readable collection. `None` for the inbox.
    contents: Option<CollectionKind>,
}

impl Collection {
    /// Returns the collection's UUID, which is identical on every node.
    fn id(&self) -> String {
        named_uuid(&[
            if self.is_exercise {
                b"exercise"
            } else {
                b"ops"
            },
            self.alias.as_bytes(),
        ])
        .to_string()
    }

    fn resource(&self) -> Value {
        json!({
            "id": self.id(), "alias": self.alias, "title": self.title, "media_types": [STIX],
            "can_read": self.contents.is_some(), "can_write": self.contents.is_none(),
        })
    }
}

fn collections(call: &Call, root: &str) -> Vec<Collection> {
    let node = call.node();
    let is_exercise = root == "exercise";
    let prefix = if is_exercise { TITLE_PREFIX } else { "" };
    let collection = |alias: &str, title: &str, contents| Collection {
        is_exercise,
        alias: alias.to_owned(),
        title: format!("{prefix}{title}"),
        contents,
    };
    let mut all = vec![
        collection("alerts", "Alerts", Some(CollectionKind::Alerts(None))),
        collection(
            "responses",
            "Member responses",
            Some(CollectionKind::Responses),
        ),
        collection("sightings", "Sightings", Some(CollectionKind::Sightings)),
        collection("roster", "Contacts", Some(CollectionKind::Roster)),
        collection("inbox", "Inbox for manual review", None),
    ];

    if call.caller.is_constituent() {
        all.retain(|collection| matches!(collection.contents, Some(CollectionKind::Alerts(None))));
    } else if is_exercise {
        all.retain(|collection| {
            !matches!(collection.contents, Some(CollectionKind::Roster) | None)
        });
    } else {
        for (name, members) in node.desk().charter().groups {
            if members.contains(node.identity().member) {
                let title = format!("Alerts addressed only to {name}");
                all.push(collection(
                    &format!("alerts-{name}"),
                    &title,
                    Some(CollectionKind::Alerts(Some(members))),
                ));
            }
        }
    }

    all.sort_by_cached_key(Collection::id);
    all
}

fn taxii_response(status: StatusCode, json: String) -> Response {
    (
        status,
        [("content-type", TAXII), ("cache-control", "no-store")],
        json,
    )
        .into_response()
}

/// Converts a problem into a TAXII error resource (section 3.6.1).
pub(crate) fn error_response(problem: &Problem) -> Response {
    let description = problem
        .remedy
        .iter()
        .fold(problem.detail.clone(), |detail, remedy| {
            format!("{detail}; {remedy}")
        });
    let resource = json!({"title": problem.title, "description": description, "http_status": problem.status.as_str()});
    let mut response = problem_response(problem).map(|_| resource.to_string().into());
    response
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static(TAXII));
    response
}

/// Returns whether a media range matches one of `types`, with version 2.1 or no version (section 1.6.8).
fn matches_media_type(range: &str, types: &[&str]) -> bool {
    let range = range.to_ascii_lowercase().replace([' ', '\t', '"'], "");
    let mut parts = range.split(';');
    parts.next().is_some_and(|name| types.contains(&name))
        && parts.all(|parameter| match parameter.split_once('=') {
            Some(("version", version)) => version == "2.1",
            Some(("q", weight)) => weight.parse().is_ok_and(|weight: f32| weight > 0.0),
            _ => true,
        })
}

fn check_accept(headers: &HeaderMap) -> Result<(), Problem> {
    let mut ranges = headers
        .get_all(ACCEPT)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','));
    if ranges
        .any(|range| matches_media_type(range, &["application/taxii+json", "application/*", "*/*"]))
    {
        return Ok(());
    }

    Err(Problem::new(
        StatusCode::NOT_ACCEPTABLE,
        "unsupported",
        "Not acceptable",
        format!("Accept must include {TAXII}"),
    ))
}

pub(crate) async fn serve(call: Call) -> Result<Response, Problem> {
    let uri = call.request.uri().clone();
    let Some(path) = uri.path().strip_suffix('/') else {
        let query = uri
            .query()
            .map(|query| format!("?{query}"))
            .unwrap_or_default();
        let location = format!("{}/{query}", uri.path());
        return Ok((StatusCode::PERMANENT_REDIRECT, [(LOCATION, location)]).into_response());
    };

    if call.request.method() == Method::POST {
        call.caller.check_insider("the inbox")?;
    }

    check_accept(call.request.headers())?;
    let root = |title: &str| json!({"title": title, "versions": [TAXII], "max_content_length": BODY_BYTES_MAX});
    let segments = Vec::from_iter(Selection::other_segments(path).skip(1));
    let conditions = Selection::parse(path, &[], TAXII_KEYS, false)?.path;
    if let ["api", root, ..] = segments[..] {
        call.reader().archive(realm(root == "exercise"))?;
    }

    let resource = match &segments[..] {
        ["taxii2"] => {
            let title = format!("Vatra at {}", call.node().identity().node);
            let name = if call.caller.is_for_exercises() {
                "exercise"
            } else {
                "ops"
            };

            // TAXII allows a relative API root, but some clients do not resolve it.
            let origin = known_origin_of(&call.request).unwrap_or_default();
            let root = format!("{origin}/api/{name}{conditions}/");
            json!({"title": title, "default": root, "api_roots": [root]})
        }
        ["api", "ops"] => root("Operations"),
        ["api", "exercise"] => root("Exercises"),
        ["api", "ops", "status", id] => {
            call.caller.check_insider("the inbox")?;
            call.node().inbox().request_status(&call.caller, id).await?
        }
        ["api", root @ ("ops" | "exercise"), "collections"] => {
            let resources =
                Vec::from_iter(collections(&call, root).iter().map(Collection::resource));
            json!({ "collections": resources })
        }
        [
            "api",
            root @ ("ops" | "exercise"),
            "collections",
            name,
            rest @ ..,
        ] => {
            let found = collections(&call, root)
                .into_iter()
                .find(|candidate| candidate.alias == *name || candidate.id() == *name);
            let collection = found.ok_or_else(|| Problem::not_found("collection not found"))?;
            if !rest.is_empty() {
                return serve_collection(call, collection, rest).await;
            }
            collection.resource()
        }
        _ => {
            return Err(Problem::not_found("TAXII resource not found")
                .with_remedy("start from the discovery endpoint /taxii2/"));
        }
    };

    if call.request.method() != Method::GET {
        return Err(Problem::method_not_allowed("GET"));
    }

    Ok(taxii_response(StatusCode::OK, resource.to_string()))
}

fn realm(is_exercise: bool) -> Realm {
    if is_exercise {
        Realm::Exercises
    } else {
        Realm::Operations
    }
}

async fn serve_collection(
    call: Call,
    collection: Collection,
    path: &[&str],
) -> Result<Response, Problem> {
    let (resource, id, methods) = match *path {
        ["manifest"] => (Resource::Manifest, None, "GET"),
        ["objects"] => (Resource::Envelope, None, "GET, POST"),
        ["objects", id] => (Resource::Envelope, Some(id), "GET, DELETE"),
        ["objects", id, "versions"] => (Resource::Versions, Some(id), "GET"),
        _ => {
            return Err(Problem::not_found(
                "resource not found: a collection has only manifest/ and objects/",
            ));
        }
    };

    let method = call.request.method().clone();
    if !methods.split(", ").any(|allowed| allowed == method) {
        return Err(Problem::method_not_allowed(methods));
    }

    let exporter = Exporter::of(&call);
    match (method, collection.contents) {
        (Method::GET, Some(contents)) => {
            let mut parameters = call.query()?;
            let conditions = parameters.take_all(TAXII_KEYS);
            let selection = Selection::parse(
                call.request.uri().path(),
                &conditions,
                TAXII_KEYS,
                collection.is_exercise,
            )?;

            let mut archive = call.reader().archive(realm(collection.is_exercise))?;
            if !matches!(contents, CollectionKind::Roster) {
                archive = archive.limited_to(selection.strictest_label());
            }

            let mut query = Query::parse(
                parameters,
                id,
                call.node().store_id(),
                &collection.alias,
                selection,
            )?;

            let cursors = &call.api.shared.taxii_cursors;
            let poll = archive
                .has_siblings()
                .then(|| query.poll(call.caller.name()));
            if let Some(poll) = poll {
                query.added_after = cursors.resume(poll, query.added_after);
            }

            let _guard = archive.begin_request();
            let api = call.api.clone();
            let read = move || {
                let cache = &api.shared.taxii_alerts;
                objects::read_page(archive, cache, &contents, query, resource)
            };
            let mut response = exporter.run(read).await?;

            if let Some(poll) = poll
                && let Some(end) = response.extensions_mut().remove::<PageEnd>()
                && let Ok(date) = cursors.issue(poll, end, wall()).to_string().parse()
            {
                response.headers_mut().insert(DATE_ADDED_LAST, date);
            }
            Ok(response)
        }
        (Method::POST, None) => {
            let _slot = exporter.slot().await;
            submit(call).await
        }
        _ => Err(Problem::forbidden(
            "the inbox is write-only, and all other collections are read-only",
        )),
    }
}

async fn submit(mut call: Call) -> Result<Response, Problem> {
    let media_type = call
        .request
        .headers()
        .get(CONTENT_TYPE)
        .and_then(|value| value.to_str().ok());
    let accepted = ["application/taxii+json", "application/stix+json"];
    if !media_type.is_some_and(|given| matches_media_type(given, &accepted)) {
        return Err(Problem::new(
            StatusCode::UNSUPPORTED_MEDIA_TYPE,
            "unsupported",
            "Unsupported media type",
            format!("Content-Type must be {TAXII} or {STIX}"),
        ));
    }

    let envelope = call.raw_body().await?;
    JsonLimits::ENVELOPE.check(&envelope)?;

    let status = call
        .node()
        .inbox()
        .submit_envelope(&call.caller, envelope)
        .await?;
    Ok(taxii_response(StatusCode::ACCEPTED, status.to_string()))
}

#[cfg(test)]
mod tests;
