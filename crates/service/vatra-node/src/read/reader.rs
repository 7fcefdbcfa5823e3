//! The reader of one caller: it runs reads within the caller's scope, and audits what they return.

use std::sync::Arc;

use vatra_api_types::{HistoryItem, IndicatorPage, LookupResult, ServiceError};
use vatra_core::local::LocalError;
use vatra_protocol::RecordId;
use vatra_runtime::audit::{Disclosure, Reads, is_restricted};
use vatra_runtime::caller::Caller;
use vatra_runtime::errors::{read_store, service_error};
use vatra_schema::RecordKind;
use vatra_schema::enums::Tlp;
use vatra_schema::view::{AlertView, for_constituent, with_field};
use vatra_stream::Filter;

use super::catalog::Catalog;
use super::query::{HistoryQuery, IndicatorsQuery, ListQuery, LookupQuery, Page, ViewJson};
use super::request::{Request, RequestGuard};
use super::visible_records::VisibleRecords;

/// Reads the records that one caller may see. Cheap to clone.
///
/// A record that the caller may not see is indistinguishable from one that does not exist. Records labelled TLP:AMBER
/// or stricter are written to the audit log before they are returned.
///
/// All methods fail with `Unavailable` if the disk cannot be read or the node is stopping, and with `Fault` if the
/// requested data is corrupt.
#[derive(Clone)]
pub struct RecordReader {
    pub(super) catalog: Arc<Catalog>,
    pub(super) caller: Caller,
    pub(super) request: Request,
}

/// The result of a read, with the ID and label of each record that it reveals.
pub(crate) struct Disclosed<T> {
    pub(crate) value: T,
    pub(crate) records: Vec<(RecordId, Tlp)>,
}

impl Disclosed<Page<ViewJson>> {
    /// Reveals the records of `page`, including those that its rows list under `same_item`.
    pub(crate) fn page(page: Page<ViewJson>) -> Self {
        let listed = page.items.iter().map(|view| (view.id, view.summary.tlp));
        let grouped = page
            .items
            .iter()
            .flat_map(|view| view.same_item.iter().copied());
        let records = listed.chain(grouped).collect();

        Disclosed {
            value: page,
            records,
        }
    }
}

impl Disclosed<Option<ViewJson>> {
    fn view(view: Option<ViewJson>) -> Self {
        let records = view
            .iter()
            .map(|view| (view.id, view.summary.tlp))
            .collect();
        Disclosed {
            value: view,
            records,
        }
    }
}

impl VisibleRecords<'_> {
    /// Removes the fields of `view` that the caller's role withholds.
    fn reduce(&self, mut view: ViewJson) -> ViewJson {
        if self.scope.is_constituent() {
            view.json = for_constituent(&view.json).into();
        }
        view
    }
}

impl RecordReader {
    /// Returns an alert. If it has conflicting values, their authors are added under `conflict_writers`.
    pub async fn alert(&self, id: RecordId) -> Result<Option<ViewJson>, ServiceError> {
        self.read("readAlert", move |records| {
            let mut alert = records.view_json(id, RecordKind::Alert)?;

            if let Some(alert) = &mut alert
                && alert.summary.has_conflicts
            {
                let writers = records.conflict_writers(id)?;
                alert.json = with_field(alert.json.to_vec(), "conflict_writers", &writers).into();
            }

            Ok(Disclosed::view(alert.map(|alert| records.reduce(alert))))
        })
        .await
    }

    /// Returns a contact.
    pub async fn contact(&self, id: RecordId) -> Result<Option<ViewJson>, ServiceError> {
        self.view("readContact", id, RecordKind::Contact).await
    }

    /// Returns a record for the response to an edit whose precondition has failed.
    pub async fn current_view(
        &self,
        id: RecordId,
        kind: RecordKind,
    ) -> Result<Option<ViewJson>, ServiceError> {
        self.view("readCurrentVersion", id, kind).await
    }

    /// Returns the version of a record's core section, or `None` if the caller does not see the record.
    pub async fn version(
        &self,
        id: RecordId,
        kind: RecordKind,
    ) -> Result<Option<String>, ServiceError> {
        let view = self
            .read_unaudited(move |records| records.view_json(id, kind))
            .await?;
        Ok(view.map(|view| view.version))
    }

    /// Lists the matching alerts, most recently received first.
    pub async fn alerts(&self, query: ListQuery) -> Result<Page<ViewJson>, ServiceError> {
        self.list("listAlerts", RecordKind::Alert, query).await
    }

    /// Lists the matching contacts, most recently received first.
    pub async fn contacts(&self, query: ListQuery) -> Result<Page<ViewJson>, ServiceError> {
        self.list("listContacts", RecordKind::Contact, query).await
    }

    /// Lists an alert's indicators in a stable order.
    pub async fn indicators(
        &self,
        id: RecordId,
        query: IndicatorsQuery,
    ) -> Result<Option<IndicatorPage>, ServiceError> {
        let catalog = self.catalog.clone();

        self.read("readAlertIndicators", move |records| {
            let page = records.indicators(id, &query, &catalog.blocklists)?;
            let records = page.iter().map(|page| (id, page.tlp)).collect();
            Ok(Disclosed {
                value: page,
                records,
            })
        })
        .await
    }

    /// Lists a record's changes in order of arrival. Fails with `NotFound` if the caller does not see the record.
    pub async fn history(
        &self,
        id: RecordId,
        query: HistoryQuery,
    ) -> Result<Page<HistoryItem>, ServiceError> {
        let clearance = self.caller.clearance();

        self.read("readAlertHistory", move |records| {
            let Some((summary, page)) = records.history(id, query)? else {
                let detail = format!("record {id} was not found on this node");
                return Err(ServiceError::not_found(detail).into());
            };

            // The history of a sealed alert can contain changes that were made under a stricter label.
            let label = if summary.is_sealed {
                clearance
            } else {
                summary.tlp
            };
            Ok(Disclosed {
                value: page,
                records: vec![(id, label)],
            })
        })
        .await
    }

    /// Finds the alerts that have indicators related to the query's values. Fails with `Invalid` if there are more than
    /// [`LOOKUP_MATCHES_MAX`](vatra_api_types::limits::LOOKUP_MATCHES_MAX) matches.
    pub async fn look_up(&self, query: LookupQuery) -> Result<LookupResult, ServiceError> {
        let catalog = self.catalog.clone();

        self.read("lookUpIndicators", move |records| {
            let result = records.look_up(&query, &catalog.blocklists)?;

            let alerts = result.items.iter().flat_map(|item| &item.alerts);
            let mut records = Vec::from_iter(alerts.map(|alert| (alert.id, alert.tlp)));
            records.sort_unstable();
            records.dedup();

            Ok(Disclosed {
                value: result,
                records,
            })
        })
        .await
    }

    /// Checks that the caller may use the conditions of `filter`.
    ///
    /// # Errors
    /// Fails with 403 if a constituent uses an [internal one](Filter::internal_condition).
    pub fn check_filter(&self, filter: &Filter) -> Result<(), ServiceError> {
        let Some(name) = filter.internal_condition() else {
            return Ok(());
        };

        let checked = self.caller.check_insider(&format!("the filter {name}"));
        checked.map_err(|error| error.with_field(name).with_remedy("remove it"))
    }

    /// Returns the label of a stored record even if the caller does not see it, so that a refusal can be audited. It
    /// must not influence a response.
    #[must_use]
    pub fn unchecked_label(&self, id: RecordId) -> Option<Tlp> {
        self.catalog
            .unchecked_summary(id)
            .map(|summary| summary.tlp)
    }

    /// Returns whether a record is stored that the caller may not read. Like [`RecordReader::unchecked_label`], it is only
    /// for the audit log.
    #[must_use]
    pub fn unchecked_is_forbidden(&self, id: RecordId) -> bool {
        let summary = self.catalog.unchecked_summary(id);
        summary.is_some_and(|summary| !self.caller.may_read(&summary))
    }

    pub(crate) async fn list(
        &self,
        action: &'static str,
        kind: RecordKind,
        query: ListQuery,
    ) -> Result<Page<ViewJson>, ServiceError> {
        self.check_filter(&query.filter)?;
        if query.since.is_some() {
            // A response counts as a change.
            let checked = self.caller.check_insider("the parameter since");
            checked.map_err(|error| error.with_remedy("follow the stream instead"))?;
        }

        self.read(action, move |records| {
            let page = records.list(kind, &query)?;
            Ok(Disclosed::page(page.map(|item| records.reduce(item.view))))
        })
        .await
    }

    async fn view(
        &self,
        action: &'static str,
        id: RecordId,
        kind: RecordKind,
    ) -> Result<Option<ViewJson>, ServiceError> {
        self.read(action, move |records| {
            Ok(Disclosed::view(records.view_json(id, kind)?))
        })
        .await
    }

    /// Runs `work` on one alert, and audits that alert as read. Fails with `NotFound` if the caller does not see it.
    pub(crate) async fn read_alert<T: Send + 'static>(
        &self,
        action: &'static str,
        id: RecordId,
        work: impl Fn(&VisibleRecords<'_>, &AlertView) -> anyhow::Result<T> + Send + 'static,
    ) -> Result<T, ServiceError> {
        self.read(action, move |records| {
            let alert = records
                .alert(id)?
                .ok_or_else(|| service_error(LocalError::NotFound(id)))?;
            let value = work(records, &alert)?;
            Ok(Disclosed {
                value,
                records: vec![(id, alert.tlp)],
            })
        })
        .await
    }

    /// Runs `work` on a blocking thread, and audits the records in its result as read through `action`.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        action: &'static str,
        work: impl Fn(&VisibleRecords<'_>) -> anyhow::Result<Disclosed<T>> + Send + 'static,
    ) -> Result<T, ServiceError> {
        let Disclosed { value, records } = self.read_unaudited(work).await?;
        self.audit(action, records);
        Ok(value)
    }

    /// Runs `work` on a blocking thread, for a result that reveals no record to the caller, such as a count or the
    /// input of a write.
    pub(crate) async fn read_unaudited<T: Send + 'static>(
        &self,
        work: impl Fn(&VisibleRecords<'_>) -> anyhow::Result<T> + Send + 'static,
    ) -> Result<T, ServiceError> {
        let mut reader = self.clone();
        let _guard = reader.begin_request();
        read_store(move || work(&reader.records())).await
    }

    /// Makes the scans of this reader stop once the result is dropped.
    pub(super) fn begin_request(&mut self) -> RequestGuard {
        let (request, guard) = Request::begin();
        self.request = request;
        guard
    }

    pub(super) fn records(&self) -> VisibleRecords<'_> {
        VisibleRecords {
            request: self.request.clone(),
            ..VisibleRecords::new(&self.catalog.unscoped, &self.caller)
        }
    }

    /// Audits the restricted records among `records`, which the caller is about to receive.
    ///
    /// Records above the caller's clearance are skipped, because it receives at most a notice of their removal.
    pub(crate) fn audit(
        &self,
        action: &'static str,
        records: impl IntoIterator<Item = (RecordId, Tlp)>,
    ) {
        let mut restricted = Vec::new();
        for (record, label) in records {
            if is_restricted(label) && self.caller.is_cleared_for(label) {
                restricted.push(record);
            }
        }

        if !restricted.is_empty() {
            let reads = Reads {
                caller: &self.caller,
                disclosure: Disclosure::Read,
                action,
                records: &restricted,
            };
            self.catalog.context.audit().record_reads(reads);
        }
    }
}
