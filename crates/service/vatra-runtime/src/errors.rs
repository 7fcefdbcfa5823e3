//! Conversion of the failures of the core and the store into the errors that clients receive.

use vatra_api_types::{ServiceError, ServiceErrorKind};
use vatra_core::local::LocalError;
use vatra_protocol::FieldError;
use vatra_schema::ErrorCode;
use vatra_store::ReadOnlyReason;
use vatra_store::engine::EngineError;
use vatra_stream::CursorError;

/// Runs a read of the store on a blocking thread.
///
/// A [`ServiceError`] from `work` is returned unchanged. Any other error is logged as a failure of the store.
pub async fn read_store<T: Send + 'static>(
    work: impl Fn() -> anyhow::Result<T> + Send + 'static,
) -> Result<T, ServiceError> {
    let read = move || match work() {
        // The engine was reopened during the read because the disk failed or recovered. Retry once.
        Err(error) if matches!(disk_error(&error), Some(EngineError::Reopened)) => work(),
        result => result,
    };
    let result = tokio::task::spawn_blocking(read)
        .await
        .map_err(|_| shutdown_error())?;

    result.map_err(|error| match error.downcast::<ServiceError>() {
        Ok(refusal) => refusal,
        Err(error) => {
            tracing::error!(error = format!("{error:#}"), "failed to read store");
            store_read_error(&error)
        }
    })
}

/// Returns the engine error behind `error`, unless it reports corrupt data rather than a disk failure.
pub fn disk_error(error: &anyhow::Error) -> Option<&EngineError> {
    let mut causes = error
        .chain()
        .filter_map(|cause| cause.downcast_ref::<EngineError>());
    causes.find(|error| !matches!(error, EngineError::Corrupt { .. }))
}

/// Returns the error for a failed read of the store. An error of the disk is reported as temporary.
pub fn store_read_error(error: &anyhow::Error) -> ServiceError {
    if let Some(error) = disk_error(error) {
        let detail = format!("the store is temporarily unreadable: {error}");
        return ServiceError::new(ServiceErrorKind::Unavailable, detail)
            .with_remedy(ReadOnlyReason::Io.remedy());
    }
    ServiceError::new(
        ServiceErrorKind::Fault,
        format!("failed to read the store: {error:#}"),
    )
    .with_remedy("stop the node and run `vatra fsck`")
}

/// Converts the core's refusal of an operation.
pub fn service_error(error: LocalError) -> ServiceError {
    let kind = match &error {
        LocalError::Invalid(draft) => return ServiceError::from(draft.clone()),
        LocalError::Forbidden(draft) => return forbidden_field(draft.clone()),
        LocalError::NotFound(_) => ServiceErrorKind::NotFound,
        LocalError::NotWriter { .. } | LocalError::Observer(_) | LocalError::NotAdmitted(_) => {
            ServiceErrorKind::NotOwner
        }
        LocalError::Ended(_)
        | LocalError::NoEffect
        | LocalError::NewerThanNode
        | LocalError::OtherSource(_)
        | LocalError::ExternalIdTaken => ServiceErrorKind::Conflict,
        LocalError::Erased(_) | LocalError::Tombstoned(_) => ServiceErrorKind::Gone,
        LocalError::TooManyErased | LocalError::NotSealed => ServiceErrorKind::Conflict,
        LocalError::NoSealingKey => ServiceErrorKind::Unavailable,
        LocalError::KeyReused | LocalError::DeletionUnauthorised => ServiceErrorKind::Invalid,
        LocalError::Stale(_) => ServiceErrorKind::Stale,
        LocalError::StoreFull => ServiceErrorKind::StoreFull,
        LocalError::BudgetExhausted => ServiceErrorKind::BudgetExhausted,
        LocalError::QuotaExceeded(_) => ServiceErrorKind::QuotaExceeded,
        LocalError::StoreReadOnly(_) | LocalError::NotStored => ServiceErrorKind::Unavailable,
        LocalError::Unreadable(_) => ServiceErrorKind::Fault,
    };

    let rejection = ServiceError::new(kind, error.to_string());
    match error {
        LocalError::NotAdmitted(error) => rejection.with_remedy(error.remedy()),
        LocalError::NoSealingKey => {
            rejection.with_remedy("install the key with `vatra node key add`, or publish on a node that has it")
        }
        LocalError::NotSealed => {
            rejection.with_field("tlp").with_code(ErrorCode::NotSealed).with_remedy(
                "readdress an active alert to the members that may still read it, and remove this record with `vatra erase`",
            )
        }
        LocalError::Ended(_) => rejection.with_code(ErrorCode::Ended),
        LocalError::NoEffect => rejection.with_code(ErrorCode::RecordFull),
        LocalError::OtherSource(_) => rejection
            .with_field("external_id")
            .with_remedy("if this version should replace it, import it with --take-over"),
        LocalError::NewerThanNode => rejection.with_remedy("upgrade this node, or readdress the alert on an upgraded one"),
        LocalError::ExternalIdTaken => rejection.with_field("external_id"),
        LocalError::Erased(_) => rejection.with_field("external_id").with_remedy("publish it without an external id"),
        LocalError::Tombstoned(_) => rejection
            .with_field("external_id")
            .with_remedy("to publish it again, use `vatra alert publish --republish`, or `?republish=true` in the API"),
        LocalError::KeyReused => rejection.with_field("Idempotency-Key").with_remedy("use a new key for new content"),
        LocalError::Stale(_) => {
            rejection.with_field("If-Match").with_remedy("fetch the record again, then retry with its current ETag")
        }
        LocalError::QuotaExceeded(full) => rejection
            .with_limit(full.limit_bytes)
            .with_remedy("raise the quota with `vatra charter quota`, or set a retention period"),
        LocalError::BudgetExhausted => {
            rejection.with_remedy("check what it has written; then raise the quota, or use another credential")
        }
        LocalError::StoreFull => rejection.with_remedy(ReadOnlyReason::Full.remedy()),
        LocalError::StoreReadOnly(reason) => rejection.with_remedy(reason.remedy()),
        LocalError::NotStored => rejection.with_remedy("retry the request; the node's log shows the cause"),
        _ => rejection,
    }
}

/// Converts the refusal of a field's value into a 403 error.
pub fn forbidden_field(error: FieldError) -> ServiceError {
    ServiceError {
        kind: ServiceErrorKind::NotCleared,
        ..error.into()
    }
}

/// Returns the error for a request that cannot complete because the node is stopping.
pub fn shutdown_error() -> ServiceError {
    ServiceError::new(ServiceErrorKind::Unavailable, "the node is stopping")
        .with_remedy("retry once it has restarted")
}

/// Returns the error for a cursor that this node cannot use.
pub fn cursor_error(error: CursorError) -> ServiceError {
    let remedy = match &error {
        CursorError::Malformed { .. } => "send the cursor exactly as received, or use from=start",
        CursorError::ForeignStore { .. } => {
            "connect to the node that issued the cursor, or restart with from=start"
        }
        CursorError::BeyondEnd { .. } | CursorError::DiscardedHistory | CursorError::NoHistory => {
            "restart with from=start"
        }
        CursorError::UnknownTag => {
            "reconnect to the subscription, and acknowledge the events of that connection"
        }
    };

    let kind = match error {
        CursorError::Malformed { .. } => ServiceErrorKind::Malformed,
        _ => ServiceErrorKind::UnusableCursor,
    };
    ServiceError::new(kind, error.to_string())
        .with_field("cursor")
        .with_remedy(remedy)
}
