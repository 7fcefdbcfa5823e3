//! The node in memory belongs to no site.

use vatra_api::*;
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
