//! What a duty officer works with: the board, the attention list, the shift report, claims and the threads of alerts.

mod attention;
mod board;
mod call_log;
mod claims;
mod contacts;
mod dialled;
mod duty;
mod federation;
mod index;
mod notes;
mod notices;
mod on_call;
mod phones;
mod queues;
mod roster;
mod rota;
mod threads;
mod upload;

use parking_lot::Mutex;

use std::sync::Arc;

use self::attention::Hold;
pub use self::attention::Selection;
pub use self::claims::ClaimRequest;
pub(crate) use self::contacts::find as find_contacts;
use self::index::DeskIndex;
pub use self::roster::Roster;
pub(crate) use self::roster::own_contacts;
pub use self::upload::{extract_contacts, outline_table};
use crate::context::Context;
use crate::mesh::MeshView;
use crate::read::Catalog;
use crate::records::Records;

/// Overviews of the federation and its alerts, within the scope of a caller. Cheap to clone.
///
/// A read of an alert that the caller does not see fails with `NotFound`.
#[derive(Clone)]
pub struct Desk {
    context: Arc<Context>,
    catalog: Arc<Catalog>,
    mesh: MeshView,
    records: Arc<Records>,
    index: Arc<Mutex<DeskIndex>>,
    hold: Arc<Mutex<Hold>>,
}

impl Desk {
    pub(crate) fn new(
        context: Arc<Context>,
        catalog: Arc<Catalog>,
        records: Arc<Records>,
        mesh: MeshView,
    ) -> Desk {
        Desk {
            hold: Arc::new(Mutex::new(Hold::new(context.started.mono))),
            context,
            catalog,
            mesh,
            records,
            index: Arc::default(),
        }
    }
}
