//! Whether a charter admits this node at all, said with what its operator can do about it.

use thiserror::Error;
use vatra_model::MemberCode;
use vatra_model::certificate::SignedCertificate;
use vatra_model::charter::{AdmitError, Charter};

/// The charter does not admit this node. Nothing is lost; nobody links with it and it publishes nothing until its
/// operator has done what [`NotAdmitted::remedy`] says.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("charter epoch {epoch} does not admit this node: {reason}")]
pub struct NotAdmitted {
    /// Epoch of the charter.
    pub epoch: u64,
    /// Member that the node is of, as it says.
    pub member: MemberCode,
    /// Why not. Part of the message, so it is no source.
    pub reason: AdmitError,
}

impl NotAdmitted {
    /// Looks whether a charter admits the node of a certificate.
    ///
    /// # Errors
    /// It does not.
    pub fn check(charter: &Charter, certificate: &SignedCertificate) -> Result<(), NotAdmitted> {
        let (epoch, member) = (charter.current().epoch, certificate.certificate().member);
        charter.admit(certificate).map(|_| ()).map_err(|reason| NotAdmitted { epoch, member, reason })
    }

    /// What to do.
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
