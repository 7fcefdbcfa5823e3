//! The TOML sections of a charter draft that describe members, revocations and extended cutoffs.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::{Deserialize, Serialize};
use vatra_protocol::certificate::SignedCertificate;
use vatra_protocol::charter::{
    CharterMember, MemberCutoff, MemberRole, Revocation, SealingPublicKey,
};
use vatra_protocol::{ChangeId, MemberCode, NodeKey, RootKey};

use super::charter_heads::DraftEntry;

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct DraftExtension {
    member: MemberCode,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    statements: BTreeSet<ChangeId>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    last_valid: Vec<DraftEntry>,
}

/// The revocation of a node key, in the text form of drafts and signing requests.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DraftRevocation {
    pub(crate) key: NodeKey,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    node: String,
    /// Member to whose logs the revocation is limited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    only_of: Option<MemberCode>,
    /// Certificates for `key`, in base64. They are not part of the epoch.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub certificates: Vec<String>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    statements: BTreeSet<ChangeId>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    last_valid: Vec<DraftEntry>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct DraftMember {
    role: DraftRole,
    code: MemberCode,
    name: String,
    root: RootKey,
    sealing: SealingPublicKey,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    addresses: Vec<String>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum DraftRole {
    Member,
    Observer,
}

impl DraftExtension {
    pub(crate) fn new(member_cutoff: &MemberCutoff) -> DraftExtension {
        let MemberCutoff { member, cutoff, .. } = member_cutoff;
        DraftExtension {
            member: *member,
            statements: cutoff.statements.clone(),
            last_valid: DraftEntry::list(cutoff),
        }
    }

    pub(crate) fn to_charter(&self) -> MemberCutoff {
        let cutoff = DraftEntry::to_cutoff(&self.last_valid, &self.statements);
        MemberCutoff {
            member: self.member,
            trusted: Vec::new(),
            cutoff,
        }
    }
}

impl DraftRevocation {
    /// Describes `revocation`, with those of the `certificates` that are for its key.
    pub fn new(revocation: &Revocation, certificates: &[SignedCertificate]) -> DraftRevocation {
        let of_key = certificates
            .iter()
            .filter(|signed| signed.certificate().key == revocation.key);
        let certificates = of_key
            .map(|signed| BASE64_STANDARD.encode(signed.encode()))
            .collect();
        DraftRevocation {
            key: revocation.key,
            node: revocation.name.clone(),
            only_of: revocation.only_of,
            certificates,
            statements: revocation.cutoff.statements.clone(),
            last_valid: DraftEntry::list(&revocation.cutoff),
        }
    }

    /// Returns the revocation in the form that a charter contains.
    pub fn to_charter(&self) -> Revocation {
        let cutoff = DraftEntry::to_cutoff(&self.last_valid, &self.statements);
        Revocation {
            key: self.key,
            name: self.node.clone(),
            only_of: self.only_of,
            cutoff,
        }
    }
}

impl DraftMember {
    pub(crate) fn from_charter(member: &CharterMember) -> DraftMember {
        let role = match member.role {
            MemberRole::Member => DraftRole::Member,
            MemberRole::Observer => DraftRole::Observer,
        };
        DraftMember {
            role,
            code: member.code,
            name: member.name.clone(),
            root: member.root,
            sealing: member.sealing.clone(),
            addresses: member.addresses.clone(),
        }
    }

    pub(crate) fn into_charter(self) -> CharterMember {
        let role = match self.role {
            DraftRole::Member => MemberRole::Member,
            DraftRole::Observer => MemberRole::Observer,
        };

        let DraftMember {
            code,
            name,
            root,
            sealing,
            addresses,
            ..
        } = self;
        CharterMember {
            code,
            name,
            role,
            root,
            sealing,
            addresses,
        }
    }
}
