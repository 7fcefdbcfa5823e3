//! Stub subscription and administration operations. The fake node does not belong to a site.

use vatra_api::*;
use vatra_api::{
    AuditEvent, AuditService, ErasureService, ExerciseService, QuarantineService,
    SubscriptionService,
};
use vatra_api_types::*;
use vatra_api_types::{Deletion, Erasure, ExerciseStatus, OpenDeletions};
use vatra_model::RecordId;
use vatra_model::schema::enums::Tlp;
use vatra_model::view::{Summary, View};
use vatra_stream::Start;

pub(super) fn view_json(view: &View, json: Vec<u8>) -> ViewJson {
    let (id, summary, version) = (view.id(), Summary::of(view), view.version_tag());
    ViewJson {
        id,
        same_item: Vec::new(),
        summary,
        json: json.into(),
        version,
    }
}

fn no_site<T>() -> Result<T, ServiceError> {
    Err(ServiceError::new(
        ServiceErrorKind::Unavailable,
        "the fake node has no site",
    ))
}

impl SourceService for super::Node {
    fn sources(&self) -> Vec<SourceStatus> {
        Vec::new()
    }

    async fn put_source(
        &self,
        _: &Caller,
        _: String,
        _: SourceRequest,
    ) -> Result<SourceStatus, ServiceError> {
        no_site()
    }

    async fn run_source(
        &self,
        _: String,
        _: Option<&Caller>,
    ) -> Result<SourceStatus, ServiceError> {
        no_site()
    }

    async fn remove_source(&self, _: String) -> Result<SourceStatus, ServiceError> {
        no_site()
    }
}

impl SubscriptionService for super::Node {
    fn subscriptions(&self) -> Vec<NamedSubscription> {
        Vec::new()
    }

    async fn put_subscription(
        &self,
        _: &Caller,
        _: String,
        _: SubscriptionRequest,
    ) -> Result<NamedSubscription, ServiceError> {
        no_site()
    }

    async fn open_subscription(
        &self,
        _: &Caller,
        _: String,
        _: Start,
    ) -> Result<OpenedSubscription, ServiceError> {
        no_site()
    }

    async fn control_subscription(
        &self,
        _: &Caller,
        _: String,
        _: SubscriptionAction,
    ) -> Result<NamedSubscription, ServiceError> {
        no_site()
    }
}

/// Stubs only: these operations are tested against real nodes.
impl ErasureService for super::Node {
    async fn erase(&self, _: &Caller, _: RecordId, _: String) -> Result<(), ServiceError> {
        Ok(())
    }

    async fn erasure(&self, id: RecordId) -> Result<Erasure, ServiceError> {
        Ok(Erasure {
            id,
            at: None,
            by: None,
            reason: String::new(),
            confirmed: 0,
            members: Vec::new(),
            deletion: Deletion::default(),
        })
    }

    async fn delete_now(
        &self,
        _: &Caller,
        _: RecordId,
        _: Vec<vatra_model::ChangeId>,
        _: [u8; 64],
    ) -> Result<(), ServiceError> {
        Ok(())
    }

    fn open_deletions(&self) -> OpenDeletions {
        OpenDeletions::default()
    }

    async fn confirm_deletions(&self, _: &Caller) -> Result<OpenDeletions, ServiceError> {
        Ok(OpenDeletions::default())
    }
}

impl ExerciseService for super::Node {
    async fn exercises(&self, _: Tlp) -> Result<Vec<ExerciseStatus>, ServiceError> {
        Ok(Vec::new())
    }
}

impl QuarantineService for super::Node {
    async fn quarantined(&self, _: &Caller) -> Result<Vec<QuarantinedOrigin>, ServiceError> {
        Ok(Vec::new())
    }

    async fn quarantine(&self, _: &Caller, _: &str, _: String) -> Result<(), ServiceError> {
        Ok(())
    }

    async fn release_origin(&self, _: &str) -> Result<(), ServiceError> {
        Ok(())
    }
}

impl AuditService for super::Node {
    fn audit(&self, _: AuditEvent) {}

    async fn flush_audit(&self) {}

    fn audit_request(&self, _: AuditEvent, _: AuditClass, _: Option<std::net::IpAddr>) {}

    fn audit_reads(&self, _: &Caller, _: &'static str, _: &[RecordId]) {}

    fn audit_snapshot(&self, _: &Caller) {}

    fn summary_of(&self, _: RecordId) -> Option<Summary> {
        None
    }
}

/// Stubs only: these operations are tested against real nodes.
impl IncidentService for super::Node {
    async fn attention(&self, _: Tlp) -> Result<Attention, ServiceError> {
        Ok(Attention::default())
    }

    async fn comments(&self, _: RecordId, tlp: Tlp) -> Result<Comments, ServiceError> {
        Ok(Comments {
            tlp,
            items: Vec::new(),
        })
    }

    async fn related(&self, _: RecordId, _: Tlp) -> Result<RelatedAlerts, ServiceError> {
        Ok(RelatedAlerts {
            items: Vec::new(),
            index_behind: false,
        })
    }

    async fn attachments(&self, _: RecordId, tlp: Tlp) -> Result<Attachments, ServiceError> {
        Ok(Attachments {
            tlp,
            items: Vec::new(),
        })
    }

    async fn attach(
        &self,
        _: &Caller,
        _: RecordId,
        _: vatra_api::File,
    ) -> Result<Receipt, ServiceError> {
        no_site()
    }

    async fn download(
        &self,
        _: RecordId,
        _: String,
        _: Tlp,
    ) -> Result<vatra_api::File, ServiceError> {
        Err(ServiceError::new(
            ServiceErrorKind::Conflict,
            "the fake node has no files",
        ))
    }
}
