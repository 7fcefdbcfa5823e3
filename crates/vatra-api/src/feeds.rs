//! Feeds that other programs poll: MISP, CAP, CSAF, vCard.

use std::sync::Arc;

use axum::body::Body;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE, ETAG, IF_NONE_MATCH};
use axum::http::{Method, StatusCode};
use axum::response::{IntoResponse, Response};
use futures::{StreamExt, stream};
use sha2::{Digest, Sha256};
use uuid::Uuid;
use vatra_formats::export::{Publisher, cap, csaf, misp, record_uuid, vcard};
use vatra_model::schema::enums::{AlertKind, ContactStatus, Tlp};
use vatra_model::{MemberCode, RecordId, RecordKind, WallMs};

use crate::api::Call;
use crate::archive::{Listed, Published, Selection, blocking};
use crate::{Problem, Service};

/// Entries of a page of the Atom feed.
const ATOM_ENTRIES_MAX: usize = 500;
/// Records of a list that are read at a time.
const RECORDS_AT_ONCE: usize = 64;

#[derive(Clone, Copy)]
enum File {
    MispManifest,
    MispHashes,
    MispEvent(Uuid),
    /// With what changed before a time.
    CapFeed(WallMs),
    CapMessage(RecordId),
    CsafIndex,
    CsafChanges,
    CsafDocument(RecordId),
    Roster(Option<MemberCode>),
}

impl File {
    fn at(path: &str) -> Option<File> {
        Some(match Vec::from_iter(path.split(['/', '.']))[..] {
            ["misp", "manifest", "json"] => File::MispManifest,
            ["misp", "hashes", "csv"] => File::MispHashes,
            ["misp", uuid, "json"] => File::MispEvent(uuid.parse().ok()?),
            ["cap", "atom"] => File::CapFeed(WallMs(u64::MAX)),
            ["cap", before, "atom"] => File::CapFeed(WallMs(before.parse().ok()?)),
            ["cap", record, _, "xml"] | ["cap", record, "xml"] => File::CapMessage(record.parse().ok()?),
            ["csaf", "index", "txt"] => File::CsafIndex,
            ["csaf", "changes", "csv"] => File::CsafChanges,
            ["csaf", _, record, "json"] => File::CsafDocument(record.parse().ok()?),
            ["roster", "vcf"] => File::Roster(None),
            ["roster", member, "vcf"] => File::Roster(Some(member.parse().ok()?)),
            _ => return None,
        })
    }

    fn media_type(self) -> &'static str {
        match self {
            File::MispManifest | File::MispEvent(_) | File::CsafDocument(_) => "application/json",
            File::MispHashes | File::CsafChanges => "text/csv",
            File::CapFeed(_) => "application/atom+xml",
            File::CapMessage(_) => "application/cap+xml",
            File::CsafIndex => "text/plain",
            File::Roster(_) => "text/vcard; charset=utf-8",
        }
    }

    fn holds(self, listed: &Listed) -> bool {
        let is_vulnerability = listed.summary.alert_kind == Some(AlertKind::Vulnerability);
        match self {
            File::MispManifest | File::MispHashes => true,
            File::MispEvent(uuid) => listed.may_have(&uuid) && record_uuid(listed.record) == uuid,
            File::CapFeed(before) => listed.added < before,
            File::CapMessage(record) => listed.record == record,
            File::CsafIndex | File::CsafChanges => is_vulnerability,
            File::CsafDocument(record) => is_vulnerability && listed.record == record,
            File::Roster(member) => member.is_none_or(|member| member == listed.summary.owner),
        }
    }

    /// What one record adds to the file.
    fn piece(self, published: &Published, publisher: &Publisher, folder: &str) -> Option<String> {
        let alert = published.alert(publisher);
        Some(match self {
            File::MispManifest => format!(",\"{}\":{}", record_uuid(published.view.id()), misp::manifest_entry(alert?)),
            File::MispHashes => misp::hashes(alert?),
            File::MispEvent(_) => misp::event(alert?).to_string(),
            File::CapFeed(_) => cap::entry(alert?, folder),
            File::CapMessage(_) => cap::message(alert?),
            File::CsafIndex => csaf::path(alert?) + "\n",
            File::CsafChanges => csaf::change(alert?),
            File::CsafDocument(_) => csaf::document(alert?).to_string(),
            File::Roster(_) => {
                let contact = published
                    .view
                    .as_contact()
                    .filter(|contact| contact.status == ContactStatus::Active && !published.history.is_expired)?;
                vcard::card(contact, &published.history, publisher)
            }
        })
    }
}

pub(crate) async fn serve<S: Service>(call: Call<S>) -> Result<Response, Problem> {
    let missing = || {
        Problem::not_found("no feed has this file")
            .with_remedy("begin at /feeds/ and misp/manifest.json, cap.atom, csaf/changes.csv or roster.vcf")
    };
    let path = call.path_parameter("rest");
    let (of_exercises, folder, path) = match path.strip_prefix("exercise/") {
        Some(path) => (true, "/feeds/exercise/cap", path),
        None => (false, "/feeds/cap", path),
    };
    let file = File::at(path).ok_or_else(missing)?;
    if !matches!(*call.request.method(), Method::GET | Method::HEAD) {
        return Err(Problem::method_not_allowed("GET"));
    }
    call.no_parameters()?;
    // MISP passes on what it fetches, whatever an event says. A token cleared for AMBER is the operator's word that this one does not.
    let is_misp = matches!(file, File::MispManifest | File::MispHashes | File::MispEvent(_));
    let clearance = call.caller.clearance().min(if is_misp { Tlp::Amber } else { Tlp::Red });
    let fits =
        move |listed: &Listed| file.holds(listed) && !(is_misp && listed.summary.is_sealed && clearance < Tlp::Amber);
    let kind = if matches!(file, File::Roster(_)) { RecordKind::Contact } else { RecordKind::Alert };
    let limit = if matches!(file, File::CapFeed(_)) { ATOM_ENTRIES_MAX } else { usize::MAX };
    let turn = call.api.shared.pools.searches.acquire(&call.caller, 1)?;
    let archive = call.service().archive();
    let records = blocking(archive.clone(), move |archive| {
        Ok(archive.select(&Selection { kind, of_exercises, clearance, fits: &fits, newest_first: true, limit }))
    })
    .await?;

    let mut publisher = archive.publisher();
    if of_exercises {
        publisher.sender.insert_str(0, "exercise.");
    }
    let (publisher, newest) = (Arc::new(publisher), records.first().map_or(WallMs(0), |listed| listed.added));
    let version = Sha256::digest(format!("{publisher:?} {clearance} {newest} {}", records.len()));
    let etag = format!("\"{}\"", hex::encode(&version[..8]));
    let is_known = call
        .request
        .headers()
        .get(IF_NONE_MATCH)
        .and_then(|tags| tags.to_str().ok())
        .is_some_and(|tags| tags.contains(&etag));
    let headers = [(ETAG, &*etag), (CACHE_CONTROL, "private, no-cache"), (CONTENT_TYPE, file.media_type())];
    if is_known {
        return Ok((StatusCode::NOT_MODIFIED, headers).into_response());
    }

    let by = publisher.clone();
    let read = move |records: Vec<Listed>| {
        let publisher = by.clone();
        blocking(archive.clone(), move |archive| {
            let piece = |listed| {
                Ok(archive
                    .read(listed, clearance)?
                    .and_then(|published| file.piece(&published, &publisher, folder))
                    .unwrap_or_default())
            };
            records.iter().map(piece).collect::<Result<String, Problem>>()
        })
    };
    let body: Body = match file {
        File::MispEvent(_) | File::CapMessage(_) | File::CsafDocument(_) => {
            Some(read(records).await?).filter(|text| !text.is_empty()).ok_or_else(missing)?.into()
        }
        File::CapFeed(_) => {
            let next = records.get(limit - 1).map(|last| format!("{folder}.{}.atom", last.added.0));
            cap::feed(&publisher, newest, next.as_deref(), &read(records).await?).into()
        }
        // These name every record, so they are never held whole.
        _ => {
            let is_object = matches!(file, File::MispManifest);
            let mut is_first = is_object;
            let pieces = stream::iter(records).chunks(RECORDS_AT_ONCE).then(read).map(move |piece| {
                let mut piece = turn.while_held(piece).map_err(|problem| problem.to_string())?;
                // No comma stands before the first member.
                if !piece.is_empty() && std::mem::take(&mut is_first) {
                    piece.remove(0);
                }
                Ok::<_, String>(piece)
            });
            let brace = |text: &str| stream::iter(is_object.then(|| Ok(text.to_owned())));
            Body::from_stream(brace("{").chain(pieces).chain(brace("}")))
        }
    };
    Ok((headers, body).into_response())
}
