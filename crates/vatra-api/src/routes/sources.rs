//! Handlers for sources.

use vatra_api_types::routes::{ListSources, PutSource, RemoveSource, RunSource};
use vatra_api_types::{Problem, SourceList, SourceStatus};

use crate::context::Call;
use crate::response::{Handled, Reply};
use crate::service::{Caller, Service};

pub(crate) async fn list<S: Service>(call: Call<S>, _: ListSources) -> Handled<SourceList> {
    let items = call
        .service()
        .sources()
        .into_iter()
        .map(|source| redact_for(&call.caller, source))
        .collect();
    Ok(Reply::json(&SourceList { items }))
}

pub(crate) async fn put<S: Service>(
    call: Call<S>,
    PutSource { name, body }: PutSource,
) -> Handled<SourceStatus> {
    let (name, tlp, clearance) = (name.checked()?, body.source.tlp, call.caller.clearance());
    if tlp > clearance {
        return Err(Problem::forbidden(format!(
            "tlp {tlp} exceeds the token's clearance of {clearance}"
        ))
        .with_field("tlp"));
    }
    Ok(Reply::json(
        &call.service().put_source(&call.caller, name, body).await?,
    ))
}

pub(crate) async fn run<S: Service>(
    call: Call<S>,
    RunSource { name, approve }: RunSource,
) -> Handled<SourceStatus> {
    if approve {
        call.caller.check_role(vatra_api_types::Role::Admin)?;
    }
    let approver = approve.then_some(&call.caller);
    Ok(Reply::json(&redact_for(
        &call.caller,
        call.service().run_source(name.checked()?, approver).await?,
    )))
}

pub(crate) async fn remove<S: Service>(
    call: Call<S>,
    RemoveSource { name }: RemoveSource,
) -> Handled<SourceStatus> {
    Ok(Reply::json(&redact_for(
        &call.caller,
        call.service().remove_source(name.checked()?).await?,
    )))
}

/// Removes everything that names an item or its readers if the client's clearance is lower than the source's label.
fn redact_for(caller: &Caller, mut source: SourceStatus) -> SourceStatus {
    if source.tlp > caller.clearance() {
        source.audience = None;
        if let Some(failure) = &mut source.failing {
            failure.reason = "the reason requires a higher clearance".to_owned();
        }
        for problem in &mut source.problems {
            (problem.item, problem.reason) = (String::new(), String::new());
        }
    }
    source
}
