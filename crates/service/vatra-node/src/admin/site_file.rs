//! The node's part of `vatra site`: the export of the site's entries, and their comparison with a declaration.
//!
//! Only a node can decrypt the stored settings, so it compares them, and no secret leaves it. Nothing here changes an
//! entry, or contacts a receiver or a source.

mod roster;

use std::collections::{BTreeMap, BTreeSet};

use vatra_api_types::{
    EntryDiff, EntryState, ExportedEntry, FieldDiff, Problem, ServiceError, ServiceErrorKind,
    SiteDeclaration, SiteDiff, SiteEntryKind, SiteExport, SourceConfig, SourceName,
    SubscriptionName, SubscriptionRequest,
};
use vatra_config::site_file::{DeclaredEntry, DeclaredSite};
use vatra_runtime::caller::Caller;
use vatra_runtime::errors::shutdown_error;
use vatra_site::{Command, SUBSCRIPTIONS_MAX, Subscription};

use self::roster::Roster;
use super::Admin;
use crate::delivery::{Fields, check_request};
use crate::sink_trust::{Connector, Kind, Settings, UNREADABLE, source_key, source_name};

/// The entries of the site as one caller may know them.
struct StoredSite {
    has_quorum: bool,
    roster: Roster,
    /// The entries by their key in the site's state.
    entries: BTreeMap<String, StoredEntry>,
}

struct StoredEntry {
    kind: SiteEntryKind,
    name: String,
    known: Subscription,
    is_pager: bool,
    is_created_by_client: bool,
    paused: Option<String>,
    needs_approval: bool,
    /// The settings, or the reason why the caller can neither compare nor change them at this node.
    fields: Result<Fields, ServiceError>,
}

/// The declared settings of one entry.
enum Request {
    Subscription(Box<SubscriptionRequest>),
    Source(Box<SourceConfig>),
}

impl Admin {
    /// Returns the entries that administrators have added to the site, without their secrets.
    pub async fn export_site(&self, caller: &Caller) -> Result<SiteExport, ServiceError> {
        let site = self.stored_site(caller, BTreeSet::new()).await?;

        let mut items = Vec::new();
        for entry in site.entries.into_values() {
            if entry.is_created_by_client {
                continue;
            }

            items.push(ExportedEntry {
                kind: entry.kind,
                name: entry.name,
                settings: entry
                    .fields
                    .as_ref()
                    .map(|fields| site.roster.export(fields))
                    .unwrap_or_default(),
                paused: entry.paused,
                needs_approval: entry.needs_approval,
                problem: entry.fields.err().map(Problem::from),
            });
        }

        items.sort_by_key(|it| it.kind);
        Ok(SiteExport {
            has_quorum: site.has_quorum,
            items,
        })
    }

    /// Compares the site with `declaration`, each of whose entries is validated and normalised as for its own request.
    ///
    /// An invalid entry is a part of the result. This fails if there are too many, or if the node cannot check them.
    pub async fn diff_site(
        &self,
        caller: &Caller,
        declaration: SiteDeclaration,
    ) -> Result<SiteDiff, ServiceError> {
        if declaration.subscriptions.len() + declaration.sources.len() > SUBSCRIPTIONS_MAX {
            return Err(too_many_error());
        }

        let mut requests = Vec::new();
        for (name, request) in declaration.subscriptions {
            let name = SubscriptionName(name).checked().map_err(name_error)?;
            requests.push((name, Request::Subscription(Box::new(request))));
        }
        for (name, config) in declaration.sources {
            let name = SourceName(name).checked().map_err(name_error)?;
            requests.push((source_key(&name), Request::Source(Box::new(config))));
        }

        let keys = BTreeSet::from_iter(requests.iter().map(|(key, _)| key.clone()));
        let mut site = self.stored_site(caller, keys.clone()).await?;
        let mut free_places = SUBSCRIPTIONS_MAX.saturating_sub(site.entries.len());

        let mut items = Vec::new();
        for (key, request) in requests {
            let stored = site.entries.remove(&key);
            let renaming = site.renaming_error(&request, &keys);
            let mut item = self.diff_entry(caller, &key, request, stored).await?;

            if item.state == EntryState::Absent
                && let Some(error) = renaming
            {
                item.state = EntryState::Invalid;
                item.problem = Some(error.into());
            }

            // Entries are removed last, so those that a prune would remove still take their places.
            if item.state == EntryState::Absent {
                if free_places == 0 {
                    item.state = EntryState::Invalid;
                    item.problem = Some(too_many_error().into());
                }
                free_places = free_places.saturating_sub(1);
            }
            items.push(item);
        }

        let keeps_pager = items.iter().any(will_page);
        for (key, entry) in site.entries {
            if !entry.is_created_by_client {
                let backlog = self
                    .delivery
                    .describe_backlog(&self.context, &self.catalog, &key, &entry.known)
                    .await?;
                items.push(undeclared(entry, keeps_pager, backlog));
            }
        }

        items.sort_by(|one, other| (one.kind, &one.name).cmp(&(other.kind, &other.name)));
        Ok(SiteDiff {
            has_quorum: site.has_quorum,
            items,
        })
    }

    /// Returns `declared` with only the entries that the site lacks. Does not block.
    pub(super) fn missing_entries(&self, declared: &DeclaredSite) -> DeclaredSite {
        let mut missing = declared.clone();
        self.context.site().read(|state| {
            let is_present = |entry: &DeclaredEntry| {
                let key = match entry.kind {
                    SiteEntryKind::Source => source_key(&entry.name),
                    _ => entry.name.clone(),
                };
                let known = state.subscriptions.get(&key);
                known.is_some_and(|known| fulfils(&key, known, entry))
            };
            missing.entries.retain(|entry| !is_present(entry));
        });
        missing
    }

    async fn diff_entry(
        &self,
        caller: &Caller,
        key: &str,
        request: Request,
        stored: Option<StoredEntry>,
    ) -> Result<EntryDiff, ServiceError> {
        let (kind, pager, unchecked) = match &request {
            Request::Source(config) => (SiteEntryKind::Source, false, Fields::from(&**config)),
            Request::Subscription(request) => {
                let fields = Fields::from(&**request);
                match &request.sink {
                    Some(sink) => (SiteEntryKind::Sink, sink.attention.is_some(), fields),
                    None => (SiteEntryKind::Subscription, false, fields),
                }
            }
        };
        let mut item = EntryDiff {
            kind,
            name: source_name(key).unwrap_or(key).to_owned(),
            pager,
            state: EntryState::Absent,
            fields: Vec::new(),
            created_by_client: stored.as_ref().is_some_and(|it| it.is_created_by_client),
            paused: stored.as_ref().and_then(|it| it.paused.clone()),
            needs_approval: stored.as_ref().is_some_and(|it| it.needs_approval),
            problem: None,
        };

        let stored = match stored.map(|it| it.fields).transpose() {
            Ok(fields) => fields,
            Err(error) => {
                item.state = EntryState::NotComparable;
                item.problem = Some(error.into());
                return Ok(item);
            }
        };

        match (self.normalise(caller, key, request).await, stored) {
            (Ok(declared), Some(stored)) => {
                item.fields = stored.differences(&declared);

                // An omitted format is no reason to replace a source. If there is one, the write detects the format again.
                if item.fields.iter().all(is_omitted_format) {
                    item.fields.clear();
                }

                let is_same = item.fields.is_empty() && !item.created_by_client;
                item.state = if is_same {
                    EntryState::Same
                } else {
                    EntryState::Differs
                };
            }
            (Ok(_), None) => {}
            (Err(error), _) if is_failure_of_node(&error) => return Err(error),
            (Err(mut error), _) => {
                let field = error.field.as_deref().unwrap_or_default();
                error.detail = unchecked.without_secrets(field, &error.detail);
                item.state = EntryState::Invalid;
                item.problem = Some(error.into());
            }
        }

        Ok(item)
    }

    /// Runs all checks that precede the write of `request`, and returns the settings that would be stored.
    async fn normalise(
        &self,
        caller: &Caller,
        key: &str,
        request: Request,
    ) -> Result<Fields, ServiceError> {
        let connectors = &self.delivery.connectors;
        match request {
            Request::Subscription(mut request) => {
                // This loads certificates and runs a template, for up to a hundred sinks in a row.
                let checker = caller.clone();
                let check = move || check_request(&checker, &mut request).map(|()| request);
                let checked = tokio::task::spawn_blocking(check).await;
                let mut request = checked.map_err(|_| shutdown_error())??;

                let subscriptions = &self.delivery.subscriptions;
                subscriptions.prepare(caller, &mut request).await?;

                let settings = Settings {
                    filter: request.filter.clone(),
                    token: request.token.clone(),
                    sink: None,
                };
                let connector = request.sink.as_ref().map(Connector::from);
                connectors.check_storable(caller, key, settings, connector.as_ref())?;
                Ok(Fields::from(&*request))
            }
            Request::Source(mut config) => {
                let name = source_name(key).unwrap_or(key);
                self.sources.prepare(caller, name, &mut config).await?;

                let fields = Fields::from(&*config);
                let connector = Connector::Source(config);
                connectors.check_storable(caller, key, Settings::default(), Some(&connector))?;
                Ok(fields)
            }
        }
    }

    /// Reads the site's entries, after fetching the current version of those that this node has, and of `keys`.
    async fn stored_site(
        &self,
        caller: &Caller,
        mut keys: BTreeSet<String>,
    ) -> Result<StoredSite, ServiceError> {
        let site = self.context.site();
        site.read(|state| keys.extend(state.subscriptions.keys().cloned()));

        // A node that knows no entry must also find out whether it has a quorum.
        keys.insert(String::new());
        let mut has_quorum = true;
        for name in keys {
            if self.context.propose(Command::Read { name }).await.is_err() {
                has_quorum = false;
                break;
            }
        }

        let roster = Roster::read(&self.desk, caller).await?;

        let mut entries = BTreeMap::new();
        for (key, known) in site.read(|state| state.subscriptions.clone()) {
            let entry = self.stored_entry(caller, &key, &known, &roster);
            entries.insert(key, entry);
        }

        Ok(StoredSite {
            has_quorum,
            roster,
            entries,
        })
    }

    fn stored_entry(
        &self,
        caller: &Caller,
        key: &str,
        known: &Subscription,
        roster: &Roster,
    ) -> StoredEntry {
        let connectors = &self.delivery.connectors;
        let inspection = connectors.inspect(key, known);

        let fields = connectors
            .check_may_change(caller, key, known)
            .and_then(|()| {
                let Some(fields) = connectors.fields(key, known) else {
                    return Err(unreadable_error(inspection.obstacle.as_deref()));
                };
                roster.disclose(fields)
            });

        let is_untrusted = inspection.opened.is_some() && inspection.trusted().is_none();
        let distrust = inspection.obstacle.clone().filter(|_| is_untrusted);
        let hold = inspection.hold.clone().or(distrust);
        StoredEntry {
            kind: entry_kind(inspection.kind),
            name: source_name(key).unwrap_or(key).to_owned(),
            known: known.clone(),
            is_pager: inspection.kind == Kind::Pager,
            is_created_by_client: known.client.is_some(),
            needs_approval: hold.is_some(),
            paused: hold.or_else(|| known.paused.clone()),
            fields,
        }
    }
}

impl StoredSite {
    /// Returns an error if `request` would replace a source whose key is not `declared`, without taking over its alerts.
    ///
    /// An alert belongs to its source by name, so the alerts of a renamed source would no longer be updated.
    fn renaming_error(
        &self,
        request: &Request,
        declared: &BTreeSet<String>,
    ) -> Option<ServiceError> {
        let fields = match request {
            Request::Source(config) if !config.take_over => Fields::from(&**config),
            _ => return None,
        };

        let (_, old) = self.entries.iter().find(|(key, entry)| {
            let stored = entry.fields.as_ref();
            entry.kind == SiteEntryKind::Source
                && !declared.contains(*key)
                && stored.is_ok_and(|it| it.has_same_origin(&fields))
        })?;

        let name = &old.name;
        let detail = format!(
            "url is that of source {name}, which the file lacks, and whose alerts would no longer be updated"
        );
        let remedy = format!(
            "keep the name {name}, or set take_over = true; for a list or table, declare both sources instead, and follow \
             \"Renew a list\" in docs/integrations/sources.md"
        );
        let error = ServiceError::new(ServiceErrorKind::Invalid, detail);
        Some(error.with_field("url").with_remedy(remedy))
    }
}

fn is_omitted_format(difference: &FieldDiff) -> bool {
    difference.field == "format" && difference.declared.is_none()
}

fn entry_kind(kind: Kind) -> SiteEntryKind {
    match kind {
        Kind::Subscription => SiteEntryKind::Subscription,
        Kind::RecordSink | Kind::Pager | Kind::AuditSink => SiteEntryKind::Sink,
        Kind::Source => SiteEntryKind::Source,
    }
}

/// Returns whether `known` is the entry that is `declared`, as far as its name and kind show.
fn fulfils(key: &str, known: &Subscription, declared: &DeclaredEntry) -> bool {
    // An unreadable entry has a finding of its own.
    if Settings::of(known).is_none() {
        return true;
    }

    // A subscription that its client has created again has lost its filter.
    let kind = Kind::of(key, known);
    known.client.is_none()
        && entry_kind(kind) == declared.kind
        && (kind == Kind::Pager || !declared.is_pager)
}

/// Returns whether the declared entry is a pager that runs once the declaration has been applied.
fn will_page(item: &EntryDiff) -> bool {
    item.pager && item.paused.is_none() && item.problem.is_none()
}

/// Describes a stored entry that is not declared. `keeps_pager` states whether a declared pager will run.
fn undeclared(entry: StoredEntry, keeps_pager: bool, backlog: Option<String>) -> EntryDiff {
    let mut problem = entry.fields.err();
    if problem.is_none() && entry.is_pager && !keeps_pager {
        let detail = "without it, the site would have no running pager";
        let remedy = format!(
            "declare a pager, or remove this one with `vatra sink remove {}`",
            entry.name
        );
        problem = Some(ServiceError::new(ServiceErrorKind::Conflict, detail).with_remedy(remedy));
    }

    // An entry under a new name starts with the next event, so nobody would deliver these.
    if problem.is_none()
        && let Some(backlog) = backlog
    {
        let (kind, name) = (entry.kind, &entry.name);
        let detail = format!("it {backlog}, and a removal would discard what it has not delivered");
        let remedy = format!(
            "prune it when it has caught up, or accept the loss with `vatra {kind} remove {name}`"
        );
        problem = Some(ServiceError::new(ServiceErrorKind::Conflict, detail).with_remedy(remedy));
    }

    EntryDiff {
        kind: entry.kind,
        name: entry.name,
        pager: entry.is_pager,
        state: EntryState::Undeclared,
        fields: Vec::new(),
        created_by_client: false,
        paused: entry.paused,
        needs_approval: entry.needs_approval,
        problem: problem.map(Problem::from),
    }
}

/// Returns whether `error` says nothing about the entry that was being checked.
fn is_failure_of_node(error: &ServiceError) -> bool {
    use ServiceErrorKind::{Busy, Fault, Revoked, Unavailable};
    matches!(error.kind, Busy | Fault | Revoked | Unavailable)
}

fn unreadable_error(obstacle: Option<&str>) -> ServiceError {
    let reason = obstacle.unwrap_or(UNREADABLE);
    let detail = format!("this node cannot read it: {reason}");
    ServiceError::new(ServiceErrorKind::Conflict, detail)
        .with_remedy("use a node that can, or remove the entry and apply the file again")
}

fn name_error(problem: Problem) -> ServiceError {
    ServiceError::invalid("name", problem.detail.clone())
}

fn too_many_error() -> ServiceError {
    let detail = format!(
        "the site would have more than {SUBSCRIPTIONS_MAX} sinks, sources and subscriptions"
    );
    ServiceError::new(ServiceErrorKind::Invalid, detail)
        .with_limit(SUBSCRIPTIONS_MAX as u64)
        .with_remedy("first remove those that are no longer needed")
}
