//! The sinks and sources that were added on a node, which the revocation of its key pauses unless it is retired.

use vatra_api_types::SinkCreator;
use vatra_api_types::routes::{ListSources, ListSubscriptions};
use vatra_client::Error;
use vatra_config::retirement::Inheritance;
use vatra_protocol::certificate::NodeCertificate;

use super::api::Api;
use super::print;

/// Returns a warning for each running sink and source that `node` has, or that its siblings have taken over.
///
/// A failure to list them is only a warning too, because the revocation of a stolen key must not wait.
pub(super) fn pause_warnings(node: &NodeCertificate, api: &Api) -> Vec<String> {
    let warning = |connector: String| {
        print::sanitize(&format!(
            "{connector} will pause, because it was added on that node or taken over by it; if nobody else has had the key, use --retired"
        ))
    };

    match running(node, api) {
        Ok(connectors) => connectors.into_iter().map(warning).collect(),
        Err(error) => vec![format!(
            "the sinks and sources that were added on that node will pause, but could not be listed: {error}"
        )],
    }
}

/// Names those that the queried node knows. Audit sinks are left out, because they are never paused.
fn running(node: &NodeCertificate, api: &Api) -> Result<Vec<String>, Error> {
    let is_of_node = |creator: &SinkCreator| {
        creator.node == node.node || Inheritance::of(&creator.token).includes(node.key)
    };

    let mut connectors = Vec::new();
    for subscription in api.call(ListSubscriptions {})?.items {
        if let Some(sink) = subscription.sink
            && !sink.audit
            && is_of_node(&sink.created_by)
            && !sink.needs_approval
            && subscription.paused.is_none()
        {
            connectors.push(format!("sink {}", subscription.name));
        }
    }
    for source in api.call(ListSources {})?.items {
        if is_of_node(&source.created_by) && source.paused.is_none() {
            connectors.push(format!("source {}", source.name));
        }
    }

    Ok(connectors)
}
