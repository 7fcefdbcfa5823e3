//! Pollable feeds in MISP, CAP, CSAF, vCard and iCalendar formats, and blocklists.

mod blocklists;

use std::sync::Arc;

use axum::body::Body;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE, ETAG, IF_NONE_MATCH};
use axum::http::{HeaderMap, HeaderName, Method, StatusCode};
use axum::response::{IntoResponse, Response};
use futures::{StreamExt, stream};
use sha2::{Digest, Sha256};
use uuid::Uuid;
use vatra_api_types::Problem;
use vatra_formats::export::{Publisher, blocklist, cap, csaf, icalendar, misp, record_uuid, tlp_label, vcard};
use vatra_model::schema::enums::{AlertKind, ContactStatus, Tlp};
use vatra_model::view::ContactView;
use vatra_model::{MemberCode, RecordId, RecordKind, WallMs};

use crate::context::Call;
use crate::feed_cache::CachedFile;
use crate::middleware::audit::audit_reads;
use crate::service::{ArchiveEntry, ArchiveQuery, ExportedRecord, Service, blocking};

/// Maximum number of entries per page of the CAP Atom feed.
const ATOM_ENTRIES_MAX: usize = 500;

/// Number of records read per batch when streaming a feed file.
const READ_BATCH_RECORDS: usize = 64;

/// Response header with the strictest TLP label of the records in a file. Index files have no other place for it.
const TLP_HEADER: HeaderName = HeaderName::from_static("vatra-tlp");

/// A file served under `/feeds/`.
#[derive(Clone, Copy, Debug)]
enum FeedFile {
    MispManifest,
    MispHashes,
    MispEvent(Uuid),
    /// A page of the Atom feed, with the alerts that last changed before the given time.
    CapFeed(WallMs),
    CapMessage(RecordId),
    CsafIndex,
    CsafChanges,
    CsafDocument(RecordId),
    Roster(Option<MemberCode>),
    Shifts(Option<MemberCode>),
}

impl FeedFile {
    fn from_path(path: &str) -> Option<FeedFile> {
        Some(match Vec::from_iter(path.split(['/', '.']))[..] {
            ["misp", "manifest", "json"] => FeedFile::MispManifest,
            ["misp", "hashes", "csv"] => FeedFile::MispHashes,
            ["misp", uuid, "json"] => FeedFile::MispEvent(uuid.parse().ok()?),
            ["cap", "atom"] => FeedFile::CapFeed(WallMs(u64::MAX)),
            ["cap", before, "atom"] => FeedFile::CapFeed(WallMs(before.parse().ok()?)),
            ["cap", record, _, "xml"] | ["cap", record, "xml"] => FeedFile::CapMessage(record.parse().ok()?),
            ["csaf", "index", "txt"] => FeedFile::CsafIndex,
            ["csaf", "changes", "csv"] => FeedFile::CsafChanges,
            ["csaf", _, record, "json"] => FeedFile::CsafDocument(record.parse().ok()?),
            ["roster", "vcf"] => FeedFile::Roster(None),
            ["roster", member, "vcf"] => FeedFile::Roster(Some(member.parse().ok()?)),
            ["shifts", "ics"] => FeedFile::Shifts(None),
            ["shifts", member, "ics"] => FeedFile::Shifts(Some(member.parse().ok()?)),
            _ => return None,
        })
    }

    fn media_type(self) -> &'static str {
        match self {
            FeedFile::MispManifest | FeedFile::MispEvent(_) | FeedFile::CsafDocument(_) => "application/json",
            FeedFile::MispHashes | FeedFile::CsafChanges => "text/csv",
            FeedFile::CapFeed(_) => "application/atom+xml",
            FeedFile::CapMessage(_) => "application/cap+xml",
            FeedFile::CsafIndex => "text/plain",
            FeedFile::Roster(_) => "text/vcard; charset=utf-8",
            FeedFile::Shifts(_) => "text/calendar; charset=utf-8",
        }
    }

    /// Returns the action under which reads of this file appear in the audit log.
    fn action(self) -> &'static str {
        match self {
            FeedFile::MispManifest => "readMispManifest",
            FeedFile::MispHashes => "readMispHashes",
            FeedFile::MispEvent(_) => "readMispEvent",
            FeedFile::CapFeed(_) => "readCapFeed",
            FeedFile::CapMessage(_) => "readCapMessage",
            FeedFile::CsafIndex => "readCsafIndex",
            FeedFile::CsafChanges => "readCsafChanges",
            FeedFile::CsafDocument(_) => "readCsafDocument",
            FeedFile::Roster(_) => "readRosterFeed",
            FeedFile::Shifts(_) => "readShiftsFeed",
        }
    }

    fn includes(self, entry: &ArchiveEntry) -> bool {
        let is_vulnerability = entry.summary.alert_kind == Some(AlertKind::Vulnerability);
        match self {
            FeedFile::MispManifest | FeedFile::MispHashes => true,
            FeedFile::MispEvent(uuid) => entry.may_contain(&uuid) && record_uuid(entry.record) == uuid,
            FeedFile::CapFeed(before) => entry.added < before,
            FeedFile::CapMessage(record) => entry.record == record,
            FeedFile::CsafIndex | FeedFile::CsafChanges => is_vulnerability,
            FeedFile::CsafDocument(record) => is_vulnerability && entry.record == record,
            FeedFile::Roster(member) | FeedFile::Shifts(member) => {
                member.is_none_or(|member| member == entry.summary.owner)
            }
        }
    }

    /// Renders one record's contribution to the file, or returns `None` if the record does not belong in it.
    fn chunk(self, exported: &ExportedRecord, publisher: &Publisher, base_path: &str) -> Option<String> {
        let alert = exported.alert(publisher);
        Some(match self {
            FeedFile::MispManifest => {
                format!(",\"{}\":{}", record_uuid(exported.view.id()), misp::manifest_entry(alert?))
            }
            FeedFile::MispHashes => misp::hashes(alert?),
            FeedFile::MispEvent(_) => misp::event(alert?).to_string(),
            FeedFile::CapFeed(_) => cap::entry(alert?, base_path),
            FeedFile::CapMessage(_) => cap::message(alert?),
            FeedFile::CsafIndex => csaf::path(alert?) + "\n",
            FeedFile::CsafChanges => csaf::changes_csv_line(alert?),
            FeedFile::CsafDocument(_) => csaf::document(alert?).to_string(),
            FeedFile::Roster(_) => vcard::card(current_contact(exported)?, &exported.history, publisher),
            // A shift can refer to another contact, so the calendar is rendered from all contacts at once.
            FeedFile::Shifts(_) => return None,
        })
    }
}

fn current_contact(exported: &ExportedRecord) -> Option<&ContactView> {
    exported.view.as_contact().filter(|contact| contact.status == ContactStatus::Active && !exported.history.is_expired)
}

/// Returns whether the request's `If-None-Match` lists `etag`, by weak comparison (RFC 9110, section 13.1.2).
fn has_etag(headers: &HeaderMap, etag: &str) -> bool {
    let mut tags = headers.get_all(IF_NONE_MATCH).iter().filter_map(|tags| tags.to_str().ok());
    tags.any(|tags| tags.contains(etag.trim_start_matches("W/")))
}

fn headers(etag: &str, media_type: &str, tlp: Tlp) -> [(HeaderName, String); 4] {
    [
        (ETAG, etag.to_owned()),
        (CACHE_CONTROL, "private, no-cache".to_owned()),
        (CONTENT_TYPE, media_type.to_owned()),
        (TLP_HEADER, tlp_label(tlp)),
    ]
}

pub(crate) async fn serve<S: Service>(call: Call<S>) -> Result<Response, Problem> {
    let not_found = || {
        Problem::not_found("feed file not found").with_remedy(
            "start from misp/manifest.json, cap.atom, csaf/changes.csv, indicators/ip.txt, roster.vcf or shifts.ics under /feeds/",
        )
    };
    let path = call.path_parameter("rest");
    let (is_exercise, base_path, path) = match path.strip_prefix("exercise/") {
        Some(path) => (true, "/feeds/exercise/cap", path),
        None => (false, "/feeds/cap", path),
    };
    call.caller.check_realm(is_exercise)?;
    if !matches!(*call.request.method(), Method::GET | Method::HEAD) {
        return Err(Problem::method_not_allowed("GET"));
    }
    if let Some(format) = path.strip_prefix("indicators/").and_then(blocklist::Format::from_file_name) {
        return blocklists::serve(call, format, is_exercise).await;
    }
    let file = FeedFile::from_path(path).ok_or_else(not_found)?;
    call.query()?.finish()?;
    // MISP redistributes fetched events regardless of their markings, so cap the clearance at AMBER. By issuing an
    // AMBER token, the operator asserts that this MISP instance does not redistribute.
    let is_misp = matches!(file, FeedFile::MispManifest | FeedFile::MispHashes | FeedFile::MispEvent(_));
    let clearance = call.caller.clearance().min(if is_misp { Tlp::Amber } else { Tlp::Red });
    let predicate = move |entry: &ArchiveEntry| {
        file.includes(entry) && !(is_misp && entry.summary.is_sealed && clearance < Tlp::Amber)
    };
    let kind =
        if matches!(file, FeedFile::Roster(_) | FeedFile::Shifts(_)) { RecordKind::Contact } else { RecordKind::Alert };
    let limit = if matches!(file, FeedFile::CapFeed(_)) { ATOM_ENTRIES_MAX } else { usize::MAX };
    let archive = call.service().archive();
    let mut publisher = archive.publisher();
    if is_exercise {
        publisher.sender.insert_str(0, "exercise.");
    }
    let (key, generation) = (format!("{file:?} {clearance} {publisher:?}"), archive.generation());
    let is_current =
        |known: &CachedFile| known.generation == generation && has_etag(call.request.headers(), &known.etag);
    if let Some(known) = call.api.shared.feeds.get(&key).filter(is_current) {
        return Ok((StatusCode::NOT_MODIFIED, headers(&known.etag, file.media_type(), known.tlp)).into_response());
    }
    let slot = call.api.shared.pools.searches.acquire(&call.caller, 1)?;
    let records = blocking(archive.clone(), move |archive| {
        Ok(archive.select(&ArchiveQuery {
            kind,
            is_exercise,
            clearance,
            predicate: &predicate,
            newest_first: true,
            limit,
        }))
    })
    .await?;

    let (publisher, newest) = (Arc::new(publisher), records.first().map_or(WallMs(0), |entry| entry.added));
    let version = Sha256::digest(format!("{publisher:?} {clearance} {newest} {}", records.len()));
    let etag = format!("\"{}\"", hex::encode(&version[..8]));
    // A record above the clearance is exported as a placeholder, which is labelled with the clearance.
    let tlp = records.iter().map(|entry| entry.summary.tlp.min(clearance)).max().unwrap_or(Tlp::Clear);
    let (headers, is_cached) = (headers(&etag, file.media_type(), tlp), has_etag(call.request.headers(), &etag));
    // Files of single records would only displace the others.
    if records.len() > 1 {
        call.api
            .shared
            .feeds
            .insert(key, CachedFile { generation, inputs: 0, valid_until: None, etag, tlp, content: None });
    }
    if is_cached {
        return Ok((StatusCode::NOT_MODIFIED, headers).into_response());
    }

    let (shared_publisher, api, caller) = (publisher.clone(), call.api.clone(), call.caller.clone());
    let is_calendar = matches!(file, FeedFile::Shifts(_));
    let read = move |records: Vec<ArchiveEntry>| {
        let (publisher, api, caller) = (shared_publisher.clone(), api.clone(), caller.clone());
        blocking(archive.clone(), move |archive| {
            let (mut text, mut sources, mut contacts) = (String::new(), Vec::new(), Vec::new());
            for entry in &records {
                // A record whose label was raised after the selection appears at the next poll.
                let record = archive.read(entry, clearance)?.filter(|record| record.view.summary().tlp <= tlp);
                let Some(record) = record else { continue };
                let piece = file.chunk(&record, &publisher, base_path).unwrap_or_default();
                let contact = current_contact(&record).filter(|_| is_calendar);
                if !piece.is_empty() || contact.is_some() {
                    text.push_str(&piece);
                    contacts.extend(contact.map(|contact| (contact.clone(), record.history.modified)));
                    sources.extend(Some(record.id_and_label(entry)).filter(|(_, label)| *label <= clearance));
                }
            }
            audit_reads(&api.shared.service, &caller, file.action(), sources);
            Ok(if is_calendar { icalendar::calendar(&contacts) } else { text })
        })
    };
    let body: Body = match file {
        FeedFile::MispEvent(_) | FeedFile::CapMessage(_) | FeedFile::CsafDocument(_) | FeedFile::Shifts(_) => {
            Some(read(records).await?).filter(|text| !text.is_empty()).ok_or_else(not_found)?.into()
        }
        FeedFile::CapFeed(_) => {
            let next = records.get(limit - 1).map(|last| format!("{base_path}.{}.atom", last.added.0));
            cap::feed(&publisher, tlp, newest, next.as_deref(), &read(records).await?).into()
        }
        // These files cover every record, so stream them instead of buffering them.
        _ => {
            let is_object = matches!(file, FeedFile::MispManifest);
            let mut is_first = is_object;
            let chunks = stream::iter(records).chunks(READ_BATCH_RECORDS).then(read).map(move |piece| {
                let mut piece = slot.while_held(piece).map_err(|problem| problem.to_string())?;
                // Remove the comma before the first member of the JSON object.
                if !piece.is_empty() && std::mem::take(&mut is_first) {
                    piece.remove(0);
                }
                Ok::<_, String>(piece)
            });
            let brace = |text: &str| stream::iter(is_object.then(|| Ok(text.to_owned())));
            Body::from_stream(brace("{").chain(chunks).chain(brace("}")))
        }
    };
    Ok((headers, body).into_response())
}
