//! What a duty officer works with: the board, the attention list, the shift report, claims and the threads of alerts.

mod attention;
mod board;
mod claims;
mod duty;
mod federation;
mod roster;
mod threads;

use std::sync::Arc;

use self::attention::AttentionCache;
pub use self::claims::ClaimRequest;
pub use self::roster::Roster;
pub(crate) use self::roster::own_contacts;
use crate::context::Context;
use crate::mesh::MeshView;
use crate::read::Catalog;

/// Overviews of the federation and its alerts, within the scope of a caller. Cheap to clone.
///
/// A read of an alert that the caller does not see fails with `NotFound`.
#[derive(Clone)]
pub struct Desk {
    context: Arc<Context>,
    catalog: Arc<Catalog>,
    mesh: MeshView,
    attention: Arc<AttentionCache>,
}

impl Desk {
    pub(crate) fn new(context: Arc<Context>, catalog: Arc<Catalog>, mesh: MeshView) -> Desk {
        Desk {
            context,
            catalog,
            mesh,
            attention: Arc::default(),
        }
    }
}
