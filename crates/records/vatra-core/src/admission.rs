//! Check that a charter admits this node, with a remedy for each kind of failure.

use thiserror::Error;
use vatra_protocol::MemberCode;
use vatra_protocol::certificate::SignedCertificate;
use vatra_protocol::charter::{AdmitError, Charter};

/// Error returned when the charter does not admit this node.
///
/// No data is lost, but the node cannot link or publish until the operator applies [`NotAdmitted::remedy`].
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("charter epoch {epoch} does not admit this node: {reason}")]
pub struct NotAdmitted {
    /// Current epoch of the charter.
    pub epoch: u64,
    /// Member named in the node's certificate.
    pub member: MemberCode,
    /// Reason for the rejection. It is included in the message, so it is not exposed as the error's source.
    pub reason: AdmitError,
}

impl NotAdmitted {
    /// Checks that `charter` admits the node identified by `certificate`.
    ///
    /// # Errors
    ///
    /// Fails if the key is revoked, the member is unknown, or the certificate is not signed by the member's root key.
    pub fn check(charter: &Charter, certificate: &SignedCertificate) -> Result<(), NotAdmitted> {
        let epoch = charter.current().epoch;
        let member = certificate.certificate().member;
        charter
            .admit(certificate)
            .map(|_| ())
            .map_err(|reason| NotAdmitted {
                epoch,
                member,
                reason,
            })
    }

    /// Returns instructions for the operator.
    pub fn remedy(&self) -> String {
        let member = self.member;
        match self.reason {
            AdmitError::Revoked(_) => format!(
                "revocation is permanent; use {member}'s root key to create a node directory with a new key, \
                     with `vatra node init`"
            ),
            AdmitError::UnknownMember(_) => {
                format!(
                    "{member} is not in this charter; if the charter predates its admission, get the latest \
                         charter from another member; otherwise {member} has left the federation"
                )
            }
            AdmitError::Certificate(_) => format!(
                "the charter's root key for {member} is not the key that certified this node. Compare the \
                     fingerprint of {member} in `vatra charter show` with that of your join request: if they differ, \
                     a different request was admitted, so call the founder. If the root key was replaced \
                     deliberately, issue a new certificate with `vatra node rotate-key`"
            ),
        }
    }
}
