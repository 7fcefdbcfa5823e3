//! Pollable feeds in MISP, CAP, CSAF, vCard and iCalendar formats, and blocklists.

mod blocklists;

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use axum::body::Body;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE, ETAG, HOST, IF_NONE_MATCH};
use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderName, Method, StatusCode};
use axum::response::{IntoResponse, Response};
use futures::{StreamExt, stream};
use sha2::{Digest, Sha256};
use uuid::Uuid;
use vatra_api_types::Problem;
use vatra_formats::export::{Publisher, blocklist, cap, csaf, icalendar, misp, tlp_label, vcard};
use vatra_model::schema::enums::{AlertKind, ContactStatus, Tlp};
use vatra_model::view::ContactView;
use vatra_model::{MemberCode, RecordId, RecordKind, WallMs};

use crate::context::{Api, Call};
use crate::feed_cache::{CachedFile, IndexEntry};
use crate::middleware::audit::audit_reads;
use crate::middleware::connections::Connection;
use crate::selection::{FEED_KEYS, MISP_KEYS, Selection};
use crate::service::{
    Archive, ArchiveEntry, ArchiveQuery, Caller, Dating, EventUuids, ExportedRecord, Service,
    blocking,
};

/// Maximum number of entries per page of the CAP Atom feed.
const ATOM_ENTRIES_MAX: usize = 500;

/// Size in bytes, and number of records, at which a chunk of a streamed file ends.
const CHUNK_BYTES: usize = 256 << 10;
const CHUNK_RECORDS: usize = 2_048;

const DAY_MS: u64 = 86_400_000;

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
    CsafMetadata,
    CsafIndex,
    CsafChanges,
    CsafDocument(RecordId),
    Roster(Option<MemberCode>),
    Shifts(Option<MemberCode>),
}

impl FeedFile {
    fn from_path(path: &str) -> Option<FeedFile> {
        Some(
            match Vec::from_iter(
                Selection::other_segments(path).flat_map(|segment| segment.split('.')),
            )[..]
            {
                ["misp", "manifest", "json"] => FeedFile::MispManifest,
                ["misp", "hashes", "csv"] => FeedFile::MispHashes,
                ["misp", uuid, "json"] => FeedFile::MispEvent(uuid.parse().ok()?),
                ["cap", "atom"] => FeedFile::CapFeed(WallMs(u64::MAX)),
                ["cap", before, "atom"] => FeedFile::CapFeed(WallMs(before.parse().ok()?)),
                ["cap", record, _, "xml"] | ["cap", record, "xml"] => {
                    FeedFile::CapMessage(record.parse().ok()?)
                }
                ["csaf", "provider-metadata", "json"] => FeedFile::CsafMetadata,
                ["csaf", "index", "txt"] => FeedFile::CsafIndex,
                ["csaf", "changes", "csv"] => FeedFile::CsafChanges,
                ["csaf", _, record, "json"] => FeedFile::CsafDocument(record.parse().ok()?),
                ["roster", "vcf"] => FeedFile::Roster(None),
                ["roster", member, "vcf"] => FeedFile::Roster(Some(member.parse().ok()?)),
                ["shifts", "ics"] => FeedFile::Shifts(None),
                ["shifts", member, "ics"] => FeedFile::Shifts(Some(member.parse().ok()?)),
                _ => return None,
            },
        )
    }

    fn media_type(self) -> &'static str {
        match self {
            FeedFile::MispManifest | FeedFile::MispEvent(_) => "application/json",
            FeedFile::CsafMetadata | FeedFile::CsafDocument(_) => "application/json",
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
            FeedFile::CsafMetadata | FeedFile::CsafIndex => "readCsafIndex",
            FeedFile::CsafChanges => "readCsafChanges",
            FeedFile::CsafDocument(_) => "readCsafDocument",
            FeedFile::Roster(_) => "readRosterFeed",
            FeedFile::Shifts(_) => "readShiftsFeed",
        }
    }

    fn is_misp(self) -> bool {
        matches!(
            self,
            FeedFile::MispManifest | FeedFile::MispHashes | FeedFile::MispEvent(_)
        )
    }

    fn includes(self, entry: &ArchiveEntry, uuids: &EventUuids) -> bool {
        let is_vulnerability = entry.summary.alert_kind == Some(AlertKind::Vulnerability);
        match self {
            FeedFile::MispManifest | FeedFile::MispHashes => true,
            FeedFile::MispEvent(uuid) if entry.may_contain(&uuid) => uuids.of(entry.record) == uuid,
            FeedFile::MispEvent(uuid) => uuids.holder(uuid) == Some(entry.record),
            FeedFile::CsafMetadata => false,
            FeedFile::CapFeed(before) => entry.added < before,
            FeedFile::CapMessage(record) => entry.record == record,
            FeedFile::CsafIndex | FeedFile::CsafChanges => is_vulnerability,
            FeedFile::CsafDocument(record) => is_vulnerability && entry.record == record,
            FeedFile::Roster(member) | FeedFile::Shifts(member) => {
                member.is_none_or(|member| member == entry.summary.owner)
            }
        }
    }
}

/// Renders records as one file for one client.
struct Renderer<S> {
    api: Api<S>,
    caller: Caller,
    file: FeedFile,
    publisher: Publisher,
    /// The path under which CAP messages are linked.
    cap_path: String,
    clearance: Tlp,
    /// The label that the response states.
    tlp: Tlp,
    uuids: Arc<EventUuids>,
    /// A hash of everything apart from a record that determines its entry in the MISP index.
    context: u64,
}

impl<S: Service> Renderer<S> {
    /// Renders and audits `entries`, and stops early once the text has `bytes_max` bytes.
    fn render(
        &self,
        archive: &dyn Archive,
        entries: impl Iterator<Item = ArchiveEntry>,
        bytes_max: usize,
    ) -> Result<String, Problem> {
        let (mut text, mut sources, mut contacts) = (String::new(), Vec::new(), Vec::new());
        let is_calendar = matches!(self.file, FeedFile::Shifts(_));
        for entry in entries {
            let before = (text.len(), contacts.len());
            let label = if matches!(self.file, FeedFile::MispManifest | FeedFile::MispHashes) {
                let Some(indexed) = self.index_entry(archive, &entry)? else {
                    continue;
                };
                match self.file {
                    FeedFile::MispManifest => {
                        indexed.write_manifest(self.uuids.kept(entry.record), &mut text)
                    }
                    _ => indexed.write_hashes(self.uuids.kept(entry.record), &mut text),
                }
                indexed.label
            } else {
                let Some(record) = self.read(archive, &entry)? else {
                    continue;
                };
                text.extend(self.chunk(&record));
                let contact = current_contact(&record).filter(|_| is_calendar);
                contacts.extend(contact.map(|contact| (contact.clone(), record.history.modified)));
                record.id_and_label(&entry).1
            };
            if before != (text.len(), contacts.len()) && label <= self.clearance {
                sources.push((entry.record, label));
            }
            if text.len() >= bytes_max {
                break;
            }
        }
        audit_reads(
            &self.api.shared.service,
            &self.caller,
            self.file.action(),
            sources,
        );
        Ok(if is_calendar {
            icalendar::calendar(&contacts)
        } else {
            text
        })
    }

    fn read(
        &self,
        archive: &dyn Archive,
        entry: &ArchiveEntry,
    ) -> Result<Option<ExportedRecord>, Problem> {
        // A record whose label was raised after the selection appears at the next poll.
        Ok(archive
            .read(entry, self.clearance)?
            .filter(|record| record.view.summary().tlp <= self.tlp))
    }

    fn index_entry(
        &self,
        archive: &dyn Archive,
        entry: &ArchiveEntry,
    ) -> Result<Option<Arc<IndexEntry>>, Problem> {
        let (cache, version) = (&self.api.shared.feeds.misp, (entry.added, self.context));
        // The stub of a record above the clearance differs between clients. A slow client must not receive a record that
        // has been erased since the selection.
        let is_shared = entry.summary.tlp <= self.clearance && archive.is_current(entry);
        if let Some(cached) = cache
            .get(entry.record, version, self.tlp)
            .filter(|_| is_shared)
        {
            return Ok(Some(cached));
        }
        let Some(record) = self.read(archive, entry)? else {
            return Ok(None);
        };
        let Some(alert) = record.alert(&self.publisher) else {
            return Ok(None);
        };
        let built = Arc::new(IndexEntry::new(
            alert,
            version,
            record.id_and_label(entry).1,
        ));
        if is_shared {
            cache.insert(entry.record, built.clone());
        }
        Ok(Some(built))
    }

    /// Renders one record's contribution to the file, or returns `None` if the record does not belong in it.
    fn chunk(&self, exported: &ExportedRecord) -> Option<String> {
        let alert = exported.alert(&self.publisher);
        Some(match self.file {
            FeedFile::MispEvent(_) => {
                misp::event(alert?, |record| self.uuids.of(record)).to_string()
            }
            FeedFile::CapFeed(_) => cap::entry(alert?, &self.cap_path),
            FeedFile::CapMessage(_) => cap::message(alert?),
            FeedFile::CsafIndex => csaf::path(alert?) + "\n",
            FeedFile::CsafChanges => csaf::changes_csv_line(alert?),
            FeedFile::CsafDocument(_) => csaf::document(alert?).to_string(),
            FeedFile::Roster(_) => vcard::card(
                current_contact(exported)?,
                &exported.history,
                &self.publisher,
            ),
            // A shift can refer to another contact, so the calendar is rendered from all contacts at once.
            FeedFile::Shifts(_)
            | FeedFile::MispManifest
            | FeedFile::MispHashes
            | FeedFile::CsafMetadata => {
                return None;
            }
        })
    }
}

fn current_contact(exported: &ExportedRecord) -> Option<&ContactView> {
    exported
        .view
        .as_contact()
        .filter(|contact| contact.status == ContactStatus::Active && !exported.history.is_expired)
}

/// Returns whether the request's `If-None-Match` lists `etag`, by weak comparison (RFC 9110, section 13.1.2).
fn has_etag(headers: &HeaderMap, etag: &str) -> bool {
    let mut tags = headers
        .get_all(IF_NONE_MATCH)
        .iter()
        .filter_map(|tags| tags.to_str().ok());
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

/// Serves the CSAF provider metadata for the feed at `directory`. Its URLs must be absolute, so they use the request's host.
fn csaf_metadata<S: Service>(call: &Call<S>, directory: &str) -> Result<Response, Problem> {
    let (request, archive) = (&call.request, call.service().archive());
    let header = |name: &str| {
        request
            .headers()
            .get(name)
            .and_then(|value| value.to_str().ok())
    };
    let host = header(HOST.as_str()).and_then(|host| host.parse::<Authority>().ok());
    let host = host.or(request.uri().authority().cloned());
    let host = host.ok_or_else(|| Problem::bad_request("the Host header is missing or invalid"))?;
    let is_encrypted = request
        .extensions()
        .get::<Connection>()
        .is_some_and(Connection::is_encrypted);
    let scheme = if is_encrypted || header("x-forwarded-proto") == Some("https") {
        "https"
    } else {
        "http"
    };
    let (url, today) = (
        format!("{scheme}://{host}{directory}"),
        WallMs(archive.now().0 / DAY_MS * DAY_MS),
    );
    let body = csaf::provider_metadata(
        &archive.publisher(),
        call.service().identity().member,
        &url,
        today,
    )
    .to_string();
    let etag = format!("\"{}\"", hex::encode(&Sha256::digest(&body)[..8]));
    let headers = headers(&etag, FeedFile::CsafMetadata.media_type(), Tlp::Clear);
    if has_etag(request.headers(), &etag) {
        return Ok((StatusCode::NOT_MODIFIED, headers).into_response());
    }
    Ok((headers, body).into_response())
}

pub(crate) async fn serve<S: Service>(call: Call<S>) -> Result<Response, Problem> {
    let not_found = || {
        Problem::not_found("feed file not found").with_remedy(
            "start from misp/manifest.json, cap.atom, csaf/changes.csv, indicators/ip.txt, roster.vcf or shifts.ics under /feeds/",
        )
    };
    let path = call.path_parameter("rest");
    let (is_exercise, root, path) = match path.strip_prefix("exercise/") {
        Some(path) => (true, "/feeds/exercise", path),
        None => (false, "/feeds", path),
    };
    call.caller.check_realm(is_exercise)?;
    if !matches!(*call.request.method(), Method::GET | Method::HEAD) {
        return Err(Problem::method_not_allowed("GET"));
    }
    if let Some(format) = path
        .strip_prefix("indicators/")
        .and_then(blocklist::Format::from_file_name)
    {
        return blocklists::serve(call, format, is_exercise).await;
    }
    let file = FeedFile::from_path(path).ok_or_else(not_found)?;
    let (kind, keys) = match file {
        FeedFile::Roster(_) | FeedFile::Shifts(_) => (RecordKind::Contact, &[][..]),
        _ => (
            RecordKind::Alert,
            if file.is_misp() { MISP_KEYS } else { FEED_KEYS },
        ),
    };
    let mut query = call.query()?;
    let mut selection = Selection::parse(path, &query.take_all(keys), keys, is_exercise)?;
    query.finish()?;
    let clearance = selection.limit(call.caller.clearance());
    match file {
        FeedFile::CsafMetadata => {
            return csaf_metadata(&call, &format!("{root}/csaf{}/", selection.path));
        }
        // Clients fetch documents from the directory of the index, whose conditions have already selected them.
        FeedFile::MispEvent(_) | FeedFile::CapMessage(_) | FeedFile::CsafDocument(_) => {
            selection = Selection::default()
        }
        _ => {}
    }
    // MISP redistributes fetched events regardless of their markings, so cap the clearance at AMBER. By issuing an
    // AMBER token, the operator asserts that this MISP instance does not redistribute.
    let clearance = clearance.min(if file.is_misp() { Tlp::Amber } else { Tlp::Red });
    let limit = if matches!(file, FeedFile::CapFeed(_)) {
        ATOM_ENTRIES_MAX
    } else {
        usize::MAX
    };
    let archive = call.service().archive();
    let mut publisher = archive.publisher();
    if is_exercise {
        publisher.sender.insert_str(0, "exercise.");
    }
    let (start, conditions) = (
        selection.window_start(archive.now()),
        selection.path.clone(),
    );
    let (key, generation) = (
        format!("{file:?} {clearance} {publisher:?} {conditions} {start}"),
        archive.generation(),
    );
    let context = BuildHasherDefault::<DefaultHasher>::default()
        .hash_one((&publisher.members, archive.quarantine_rules()));
    let is_current = |known: &CachedFile| {
        known.generation == generation && has_etag(call.request.headers(), &known.etag)
    };
    if let Some(known) = call.api.shared.feeds.get(&key).filter(is_current) {
        return Ok((
            StatusCode::NOT_MODIFIED,
            headers(&known.etag, file.media_type(), known.tlp),
        )
            .into_response());
    }
    let slot = call.api.shared.pools.searches.acquire(&call.caller, 1)?;
    let api = call.api.clone();
    let (records, uuids) = blocking(archive.clone(), move |archive| {
        api.shared.feeds.misp.expire(archive.now());
        let event_uuids = || {
            if file.is_misp() {
                archive.event_uuids(clearance)
            } else {
                Ok(Arc::default())
            }
        };
        let uuids = event_uuids()?;
        let predicate = &|entry: &ArchiveEntry| {
            entry.added >= start
                && file.includes(entry, &uuids)
                && !(file.is_misp() && entry.summary.is_sealed && clearance < Tlp::Amber)
        };
        let (filter, dating) = (selection.filter.as_ref(), Dating::LastRevision);
        let query = ArchiveQuery {
            kind,
            is_exercise,
            clearance,
            filter,
            dating,
            predicate,
            newest_first: true,
            limit,
        };
        let mut records = archive.select(&query);
        // The selection may include an import that has arrived in the meantime.
        let uuids = event_uuids()?;
        if let Some(member) = selection.skip_imports_of {
            records.retain(|entry| !uuids.is_imported_by(entry.record, member));
        }
        Ok((records, uuids))
    })
    .await?;

    let newest = records.first().map_or(WallMs(0), |entry| entry.added);
    let version = Sha256::digest(format!(
        "{publisher:?} {clearance} {conditions} {newest} {}",
        records.len()
    ));
    let etag = format!("\"{}\"", hex::encode(&version[..8]));
    // A record above the clearance is exported as a placeholder, which is labelled with the clearance.
    let tlp = records
        .iter()
        .map(|entry| entry.summary.tlp.min(clearance))
        .max()
        .unwrap_or(Tlp::Clear);
    let (headers, is_cached) = (
        headers(&etag, file.media_type(), tlp),
        has_etag(call.request.headers(), &etag),
    );
    // Files of single records would only displace the others.
    if records.len() > 1 {
        call.api.shared.feeds.insert(
            key,
            CachedFile {
                generation,
                inputs: 0,
                valid_until: None,
                etag,
                tlp,
                content: None,
            },
        );
    }
    if is_cached {
        return Ok((StatusCode::NOT_MODIFIED, headers).into_response());
    }

    let (api, caller, cap_path) = (
        call.api.clone(),
        call.caller.clone(),
        format!("{root}{conditions}/cap"),
    );
    let renderer = Arc::new(Renderer {
        api,
        caller,
        file,
        publisher,
        cap_path,
        clearance,
        tlp,
        uuids,
        context,
    });
    let render_all = |records: Vec<ArchiveEntry>| {
        let renderer = renderer.clone();
        blocking(archive.clone(), move |archive| {
            renderer.render(archive, records.into_iter(), usize::MAX)
        })
    };
    let body: Body = match file {
        FeedFile::MispEvent(_)
        | FeedFile::CapMessage(_)
        | FeedFile::CsafDocument(_)
        | FeedFile::Shifts(_) => Some(render_all(records).await?)
            .filter(|text| !text.is_empty())
            .ok_or_else(not_found)?
            .into(),
        FeedFile::CapFeed(_) => {
            let next = records
                .get(limit - 1)
                .map(|last| format!("{root}{conditions}/cap.{}.atom", last.added.0));
            cap::feed(
                &renderer.publisher,
                tlp,
                newest,
                next.as_deref(),
                &render_all(records).await?,
            )
            .into()
        }
        // These files cover every record, so stream them instead of buffering them.
        _ => {
            let is_object = matches!(file, FeedFile::MispManifest);
            let mut is_first = is_object;
            let chunks = stream::try_unfold(records.into_iter(), move |mut rest| {
                let renderer = renderer.clone();
                blocking(archive.clone(), move |archive| {
                    if rest.as_slice().is_empty() {
                        return Ok(None);
                    }
                    Ok(Some((
                        renderer.render(archive, rest.by_ref().take(CHUNK_RECORDS), CHUNK_BYTES)?,
                        rest,
                    )))
                })
            });
            let chunks = chunks.map(move |piece: Result<String, Problem>| {
                let mut piece = slot
                    .while_held(piece)
                    .map_err(|problem| problem.to_string())?;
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
