//! This node's knowledge of the mesh: its links, the reachability of members, and which entries each of them has.

mod frontiers;
mod links;
mod maintenance;
mod members;
mod memory;
mod reach;

use std::sync::Arc;

use parking_lot::Mutex;
use vatra_config::layout::DESK_FILE;
use vatra_config::state_file::StateFile;
use vatra_transport::Mesh;

pub(crate) use self::frontiers::{Heights, MemberFrontiers};
pub(crate) use self::links::wall_ms;
pub(crate) use self::members::behind;
pub(crate) use self::memory::Join;
use self::memory::{Memory, SavedState};
use crate::context::Context;

/// Describes the mesh in the terms of the API. Cheap to clone.
#[derive(Clone)]
pub(crate) struct MeshView {
    context: Arc<Context>,
    mesh: Mesh,
    memory: Arc<Mutex<Memory>>,
}

impl MeshView {
    pub(crate) fn new(context: Arc<Context>, mesh: Mesh) -> MeshView {
        let path = context.config().dir.join(DESK_FILE);
        let state = SavedState::read(&path).unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to read what other members have reported; waiting for new reports");
            None
        });

        let state = state.unwrap_or_default();
        context.windows().restore(state.windows.clone());

        MeshView {
            context,
            mesh,
            memory: Arc::new(Mutex::new(Memory::new(state))),
        }
    }
}
