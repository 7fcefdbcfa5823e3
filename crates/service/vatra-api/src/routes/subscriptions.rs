//! Handlers for named subscriptions and sinks.

use vatra_api_types::routes::{
    AcknowledgeStream, DiscardDeadLetters, ListSubscriptions, PauseSubscription, PutSubscription,
    RemoveSubscription, ReplaySubscription, ResumeSubscription, TestSink,
};
use vatra_api_types::{
    Failure, NamedSubscription, Problem, Role, SubscriptionList, SubscriptionName, TestPages,
};
use vatra_node::delivery::{SubscriptionAction, check_request};
use vatra_protocol::RecordId;
use vatra_runtime::caller::Caller;
use vatra_schema::enums::Tlp;
use vatra_stream::Cursor;

use crate::context::Call;
use crate::response::{Handled, Reply, cursor_problem};

pub(crate) async fn list(call: Call, _: ListSubscriptions) -> Handled<SubscriptionList> {
    let is_visible = |item: &NamedSubscription| {
        call.caller.role().includes(Role::Operator)
            || item.token.as_deref() == Some(call.caller.name())
    };
    let items = call
        .node()
        .subscriptions()
        .list()
        .into_iter()
        .filter(is_visible)
        .map(|item| redact_for(&call.caller, item))
        .collect();
    Ok(Reply::json(&SubscriptionList { items }))
}

pub(crate) async fn put(
    call: Call,
    PutSubscription {
        name,
        body: mut request,
    }: PutSubscription,
) -> Handled<NamedSubscription> {
    let name = name.checked()?;
    check_request(&call.caller, &mut request)?;

    let subscription = call
        .node()
        .subscriptions()
        .put(&call.caller, name, request)
        .await?;
    Ok(Reply::json(&redact_for(&call.caller, subscription)))
}

pub(crate) async fn acknowledge(
    call: Call,
    AcknowledgeStream { name, body }: AcknowledgeStream,
) -> Handled<NamedSubscription> {
    let cursor: Cursor = body.cursor.0.parse().map_err(cursor_problem)?;
    let name = name.checked()?;

    let subscriptions = call.node().subscriptions();
    let mut subscription = subscriptions
        .acknowledge(&call.caller, &name, cursor)
        .await?;

    // A portable cursor counts the entries of every node, and so shows who is silent. It can also stand in as `cursor`.
    if call.caller.is_constituent() {
        subscription.portable_cursor = None;
        subscription.cursor = body.cursor.0;
        subscription.paused = subscription.paused.map(|_| "by the site".to_owned());
    }

    Ok(Reply::json(&redact_for(&call.caller, subscription)))
}

pub(crate) async fn pause(
    call: Call,
    PauseSubscription { name }: PauseSubscription,
) -> Handled<NamedSubscription> {
    control(call, name, SubscriptionAction::Pause).await
}

pub(crate) async fn resume(
    call: Call,
    ResumeSubscription { name }: ResumeSubscription,
) -> Handled<NamedSubscription> {
    control(call, name, SubscriptionAction::Resume).await
}

pub(crate) async fn replay(
    call: Call,
    ReplaySubscription { name, body }: ReplaySubscription,
) -> Handled<NamedSubscription> {
    control(call, name, SubscriptionAction::Replay(body.since)).await
}

pub(crate) async fn discard(
    call: Call,
    DiscardDeadLetters { name, body }: DiscardDeadLetters,
) -> Handled<NamedSubscription> {
    control(
        call,
        name,
        SubscriptionAction::Discard {
            withdrawals: body.withdrawals,
        },
    )
    .await
}

pub(crate) async fn remove(
    call: Call,
    RemoveSubscription { name }: RemoveSubscription,
) -> Handled<NamedSubscription> {
    control(call, name, SubscriptionAction::Remove).await
}

async fn control(
    call: Call,
    name: SubscriptionName,
    action: SubscriptionAction,
) -> Handled<NamedSubscription> {
    let name = name.checked()?;
    let is_audit_sink = |item: &NamedSubscription| {
        item.name == name && item.sink.as_ref().is_some_and(|sink| sink.audit)
    };

    // Otherwise a lesser token could stop the forwarding of its own actions.
    if call.caller.role().includes(Role::Operator)
        && call.node().subscriptions().list().iter().any(is_audit_sink)
    {
        call.caller.check_role(Role::Admin)?;
        if !call.caller.is_cleared_for(Tlp::Red) {
            return Err(Problem::forbidden(
                "changing an audit sink requires a token that is cleared for tlp red",
            ));
        }
    }

    let subscription = call
        .node()
        .subscriptions()
        .control(&call.caller, name, action)
        .await?;
    Ok(Reply::json(&redact_for(&call.caller, subscription)))
}

/// Removes what would reveal a record that the client may not read, or the receiver of such records.
fn redact_for(caller: &Caller, mut subscription: NamedSubscription) -> NamedSubscription {
    // Lateness shows that an urgent alert has matched the filter, whatever its label is.
    if !caller.is_cleared_for(Tlp::Red) {
        subscription.late = false;
    }

    if let Some(sink) = &mut subscription.sink
        && !caller.may_inspect_sink(sink.tlp)
    {
        sink.receiver.clear();
        sink.failing = sink.failing.as_ref().map(redact_failure);
        sink.dropped = sink.dropped.as_ref().map(redact_failure);

        let placeholders = (0_u128..).map(|number| RecordId(number.to_be_bytes()));
        let failures = sink.dead_letters.values().map(redact_failure);
        sink.dead_letters = placeholders.zip(failures).collect();
    }
    subscription
}

fn redact_failure(failure: &Failure) -> Failure {
    Failure {
        since: failure.since,
        reason: "the reason requires a higher clearance".to_owned(),
        withdrawal: None,
    }
}

pub(crate) async fn test(call: Call, TestSink { name }: TestSink) -> Handled<TestPages> {
    let items = call
        .node()
        .subscriptions()
        .test_page(&call.caller, &name.0)
        .await?;
    Ok(Reply::json(&TestPages { items }))
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use vatra_api_types::Role;

    use super::*;

    #[test]
    fn status_of_a_sink_names_receivers_and_records_only_to_a_cleared_operator() {
        let failure =
            json!({"since": "2027-01-04T00:00:00Z", "reason": "secret", "withdrawal": "secret"});
        let record = RecordId([7; 16]).to_string();
        let sink = json!({
            "kind": "email", "receiver": "secret", "tlp": "amber", "audit": false, "sealed": false,
            "created_by": {"node": "ua1", "token": "admin"},
            "failing": failure, "dropped": failure, "dead_letters": {&record: failure},
        });
        let subscription = NamedSubscription {
            sink: serde_json::from_value(sink).unwrap(),
            late: true,
            ..NamedSubscription::default()
        };

        for (role, clearance, is_cleared) in [
            (Role::Operator, Tlp::Red, true),
            (Role::Operator, Tlp::Amber, true),
            (Role::Operator, Tlp::Green, false),
            (Role::Contributor, Tlp::Red, false),
        ] {
            let shown = redact_for(&Caller::new("desk", role, clearance), subscription.clone());
            assert_eq!(shown.late, clearance == Tlp::Red);

            let text = json!(shown).to_string();
            assert_eq!(text.contains("secret"), is_cleared, "{text}");
            assert_eq!(text.contains(&record), is_cleared, "{text}");
            assert_eq!(text.matches("since").count(), 3, "{text}");
        }
    }
}
