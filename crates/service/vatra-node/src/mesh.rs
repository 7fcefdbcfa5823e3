//! This node's knowledge of the mesh: its links, the reachability of members, and which entries each of them has.

mod frontiers;
mod links;
mod members;
mod reach;

use std::sync::Arc;

use vatra_transport::Mesh;

pub(crate) use self::frontiers::MemberFrontiers;
pub(crate) use self::links::wall_ms;
pub(crate) use self::members::behind;
use crate::context::Context;

/// Describes the mesh in the terms of the API. Cheap to clone.
#[derive(Clone)]
pub(crate) struct MeshView {
    context: Arc<Context>,
    mesh: Mesh,
}

impl MeshView {
    pub(crate) fn new(context: Arc<Context>, mesh: Mesh) -> MeshView {
        MeshView { context, mesh }
    }
}
