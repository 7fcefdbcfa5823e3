//! The node in memory belongs to no site.

use vatra_api::*;
use vatra_api::{Act, Administration, Erasure, ExerciseStatus};
use vatra_model::RecordId;
use vatra_model::schema::enums::Tlp;
use vatra_stream::Start;

fn no_site<T>() -> Result<T, Refusal> {
    Err(Refusal::new(RefusalKind::Unavailable, "there is no site"))
}

impl Subscriptions for super::Node {
    fn subscriptions(&self) -> Vec<NamedSubscription> {
        Vec::new()
    }

    async fn put_subscription(&self, _: String, _: SubscriptionOrder) -> Result<NamedSubscription, Refusal> {
        no_site()
    }

    async fn open_subscription(&self, _: &Caller, _: String, _: Start) -> Result<Opened, Refusal> {
        no_site()
    }

    async fn steer_subscription(&self, _: &Caller, _: String, _: Steering) -> Result<NamedSubscription, Refusal> {
        no_site()
    }
}

/// These are tested on real nodes.
impl Administration for super::Node {
    async fn erase(&self, _: &Caller, _: RecordId, _: String) -> Result<(), Refusal> {
        Ok(())
    }

    async fn erasure(&self, id: RecordId) -> Result<Erasure, Refusal> {
        Ok(Erasure { id, at: None, by: None, reason: String::new(), confirmed: 0, members: Vec::new() })
    }

    async fn exercises(&self, _: Tlp) -> Result<Vec<ExerciseStatus>, Refusal> {
        Ok(Vec::new())
    }

    fn audit(&self, _: Act) {}

    async fn flush_audit(&self) {}
}
