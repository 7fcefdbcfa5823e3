//! The charter, the topology of the mesh and the audiences in use.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use vatra_api_types::{Audiences, CharterStatus, MemberInfo, MeshStatus, ServiceError};
use vatra_runtime::caller::Caller;

use super::Desk;

impl Desk {
    /// Returns the current charter.
    #[must_use]
    pub fn charter(&self) -> CharterStatus {
        let trust = self.context.trust();
        let charter = trust.charter();
        let current = charter.current();

        let members = current.members.iter().map(|member| MemberInfo {
            code: member.code,
            name: member.name.clone(),
            role: member.role.as_str().into(),
            sealing_key: hex::encode(
                charter
                    .sealing_key(member.code)
                    .unwrap_or(member.sealing.id()),
            ),
            sealing_public_key: charter
                .sealing_public_key(member.code)
                .unwrap_or(&member.sealing)
                .to_string(),
            root_key: member.root.to_string(),
        });

        CharterStatus {
            federation: current.federation.clone(),
            epoch: current.epoch,
            hash: hex::encode(charter.hash()),
            members: members.collect(),
            groups: current.groups.clone(),
            founding_hash: hex::encode(charter.founding_hash()),
            signed: None,
        }
    }

    /// Returns the whole charter with its signatures, in base64.
    #[must_use]
    pub fn signed_charter(&self) -> String {
        BASE64_STANDARD.encode(self.context.trust().charter().encode())
    }

    /// Returns the topology of the mesh and the number of entries that each node is missing.
    pub async fn topology(&self) -> Result<MeshStatus, ServiceError> {
        self.mesh.topology().await
    }

    /// Lists the audiences of the sealed records within the caller's clearance.
    pub async fn audiences(&self, caller: &Caller) -> Result<Audiences, ServiceError> {
        self.catalog.reader(caller).audience_totals().await
    }
}
