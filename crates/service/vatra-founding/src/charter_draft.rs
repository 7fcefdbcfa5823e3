//! Charter drafts: TOML files that members review, sign independently and return for merging.
//!
//! Signatures cover the epoch built from the file's plain-text fields. They are stored in the same file, and editing
//! any of those fields invalidates them. The file also contains the certificates of the revoked keys, which carry their
//! own signatures, and the log heads from which member cutoffs are derived.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::Context;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::{Deserialize, Serialize};
use vatra_config::privileges::as_owner;
use vatra_config::{FileKind, decode_certificate};
use vatra_protocol::certificate::{NodeCertificate, SignedCertificate};
use vatra_protocol::charter::{
    CHARTER_BYTES_MAX, Charter, CharterEpoch, CharterMember, MemberCutoff, MemberRole, Quota,
    Retention, Revocation, SignedEpoch, StoredHead,
};
use vatra_protocol::erasure::ChangeRef;
use vatra_protocol::{Audience, MemberCode, NodeKey, RecordId, codec};

use super::charter_changes::changes;
use super::charter_file::encode_within_limit;
use super::charter_heads::{DraftNode, NodeHeads, member_cutoffs};
use super::draft_sections::{DraftExtension, DraftMember, DraftRevocation};
use super::{MemberKeys, PublicMember, fingerprint_of, read_named, replace_file, write_public};

/// Maximum size of a draft file in bytes, which allows for a charter and an epoch in base64 plus the plain-text fields.
const DRAFT_BYTES_MAX: usize = 4 * CHARTER_BYTES_MAX;
/// Size that a charter may exceed only to end somebody's access, in bytes. A full charter could not stop a thief.
const ORDINARY_BYTES_MAX: usize = CHARTER_BYTES_MAX - (1 << 20);

/// Proposed next epoch of a charter, with the signatures collected so far.
#[derive(Debug)]
pub struct CharterDraft {
    previous: Option<Charter>,
    federation: String,
    members: Vec<CharterMember>,
    /// Revocations added by this epoch, sorted by key and member. Revocations in earlier epochs remain in effect.
    revocations: Vec<Revocation>,
    /// Verified certificates of the keys in `revocations`, which identify the revoked nodes to offline signers.
    certificates: Vec<SignedCertificate>,
    /// Verified nodes and their log heads. Empty if no node was selected when the draft was made.
    nodes: Vec<NodeHeads>,
    /// Extended cutoffs of members that an earlier epoch has removed or demoted.
    extensions: Vec<MemberCutoff>,
    /// Changes of former members that this epoch erases.
    erasures: BTreeMap<MemberCode, Vec<(ChangeRef, RecordId)>>,
    groups: BTreeMap<String, Audience>,
    retention: Option<Retention>,
    grace_seconds: Option<u32>,
    quota: Quota,
    /// Signed form of the epoch, present after the first signature. Its contents equal the fields above.
    signed: Option<SignedEpoch>,
}

/// Signature count of a draft.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Votes {
    /// Number of valid signatures by root keys that are eligible to vote.
    pub have: usize,
    /// Number of signatures required.
    pub need: usize,
}

impl std::fmt::Display for Votes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} of {} required signatures", self.have, self.need)
    }
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct DraftFile {
    federation: String,
    epoch: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    previous: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    signed: Option<String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    groups: BTreeMap<String, Audience>,
    retention: Option<Retention>,
    grace_seconds: Option<u32>,
    #[serde(default)]
    quota: Quota,
    #[serde(default, rename = "member")]
    members: Vec<DraftMember>,
    #[serde(default, rename = "revoked", skip_serializing_if = "Vec::is_empty")]
    revocations: Vec<DraftRevocation>,
    #[serde(default, rename = "extended", skip_serializing_if = "Vec::is_empty")]
    extensions: Vec<DraftExtension>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    erased: BTreeMap<MemberCode, Vec<String>>,
    #[serde(default, rename = "node", skip_serializing_if = "Vec::is_empty")]
    nodes: Vec<DraftNode>,
}

impl CharterDraft {
    /// Creates a draft of the first epoch of a new federation, with no members.
    pub fn first(federation: &str) -> CharterDraft {
        CharterDraft {
            previous: None,
            federation: federation.to_owned(),
            members: Vec::new(),
            revocations: Vec::new(),
            certificates: Vec::new(),
            nodes: Vec::new(),
            extensions: Vec::new(),
            erasures: BTreeMap::new(),
            groups: BTreeMap::new(),
            retention: None,
            grace_seconds: None,
            quota: Default::default(),
            signed: None,
        }
    }

    /// Creates a draft of the epoch after `previous`, with the same members and settings.
    ///
    /// Revocations that members have issued on their own are included in the new epoch.
    pub fn after(previous: Charter) -> CharterDraft {
        let current = previous.current();
        CharterDraft {
            federation: current.federation.clone(),
            members: current.members.clone(),
            groups: current.groups.clone(),
            retention: current.retention.clone(),
            grace_seconds: current.grace_seconds,
            quota: current.quota,
            revocations: previous.own_revocations_for_epoch(),
            certificates: Vec::new(),
            nodes: Vec::new(),
            extensions: Vec::new(),
            erasures: BTreeMap::new(),
            previous: Some(previous),
            signed: None,
        }
    }

    /// Returns the epoch number, starting from 1.
    pub fn epoch_number(&self) -> u64 {
        self.previous
            .as_ref()
            .map_or(1, |charter| charter.current().epoch.saturating_add(1))
    }

    /// Returns the charter that the draft extends. Its signatures are valid, but the drafter chose which charter it is.
    pub fn previous(&self) -> Option<&Charter> {
        self.previous.as_ref()
    }

    /// Returns the name of the federation.
    pub fn federation(&self) -> &str {
        &self.federation
    }

    /// Returns the members, sorted by code.
    pub fn members(&self) -> &[CharterMember] {
        &self.members
    }

    /// Adds a member, replacing any member with the same code.
    pub fn add(&mut self, member: &PublicMember, role: MemberRole) -> anyhow::Result<()> {
        self.ensure_unsigned()?;
        self.members.retain(|other| other.code != member.code);
        let index = self
            .members
            .partition_point(|other| other.code < member.code);
        self.members.insert(index, member.to_charter(role));
        Ok(())
    }

    /// Removes a member, including from groups and retention waivers. Groups that become empty are removed.
    pub fn remove(&mut self, code: MemberCode) -> anyhow::Result<()> {
        self.ensure_unsigned()?;
        let count = self.members.len();
        self.members.retain(|member| member.code != code);
        anyhow::ensure!(self.members.len() < count, "{code} is not in the draft");

        if let Some(retention) = &mut self.retention {
            retention.waived.retain(|waived| *waived != code);
        }

        let others = |group: Audience| {
            Audience::try_from(Vec::from_iter(
                group
                    .members()
                    .iter()
                    .copied()
                    .filter(|other| *other != code),
            ))
        };
        self.groups = std::mem::take(&mut self.groups)
            .into_iter()
            .filter_map(|(name, group)| Some((name, others(group).ok()?)))
            .collect();
        Ok(())
    }

    /// Adds or replaces a group, or removes it if `members` is `None`.
    pub fn set_group(&mut self, name: &str, members: Option<Audience>) -> anyhow::Result<()> {
        self.ensure_unsigned()?;
        match members {
            Some(members) => drop(self.groups.insert(name.to_owned(), members)),
            None => {
                anyhow::ensure!(
                    self.groups.remove(name).is_some(),
                    "the draft has no group {name} to remove; to create it, list its members"
                )
            }
        }

        Ok(self.epoch().check()?)
    }

    /// Sets the grace period between hiding and deleting a record. `None` selects the default.
    pub fn set_grace(&mut self, seconds: Option<u32>) -> anyhow::Result<()> {
        self.ensure_unsigned()?;
        self.grace_seconds = seconds;
        Ok(())
    }

    /// Sets the retention policy. `None` keeps alerts indefinitely.
    pub fn set_retention(&mut self, retention: Option<Retention>) -> anyhow::Result<()> {
        self.ensure_unsigned()?;
        self.retention = retention;
        Ok(self.epoch().check()?)
    }

    /// Replaces the recorded nodes and log heads. Does nothing if the draft is signed.
    pub fn set_heads(&mut self, certificates: &[SignedCertificate], heads: &[StoredHead]) {
        if let (Some(previous), None) = (&self.previous, &self.signed) {
            self.nodes = NodeHeads::group(previous, certificates, heads);
        }
    }

    /// Returns whether the log heads of a node are recorded.
    pub fn has_heads(&self) -> bool {
        !self.nodes.is_empty()
    }

    /// Replaces the cutoff of a member that an earlier epoch has removed or demoted. Fails unless `cutoff` extends it.
    pub fn extend_cutoff(&mut self, cutoff: MemberCutoff) -> anyhow::Result<()> {
        self.ensure_unsigned()?;
        self.extensions
            .retain(|other| other.member != cutoff.member);
        self.extensions.push(cutoff);

        let next = self.to_sign()?;
        Ok(self
            .previous
            .iter()
            .try_for_each(|previous| previous.preview(next.clone()).map(drop))?)
    }

    /// Sets the storage quota.
    pub fn set_quota(&mut self, quota: Quota) -> anyhow::Result<()> {
        self.ensure_unsigned()?;
        self.quota = quota;
        Ok(self.epoch().check()?)
    }

    /// Erases `changes` of a member that is not a full member in this epoch, in addition to those already in the draft.
    pub fn erase(&mut self, member: MemberCode, changes: &[String]) -> anyhow::Result<()> {
        self.ensure_unsigned()?;

        let erased = self.erasures.entry(member).or_default();
        erased.extend(decode_changes(changes)?);
        erased.sort_unstable();
        erased.dedup();
        Ok(self.epoch().check()?)
    }

    /// Returns the revocations added by this epoch.
    pub fn revocations(&self) -> &[Revocation] {
        &self.revocations
    }

    /// Revokes a node key. If the key is already revoked, its cutoff can only become smaller.
    ///
    /// Those of `certificates` that are valid for the key are included in the draft.
    pub fn revoke(
        &mut self,
        mut revocation: Revocation,
        certificates: &[SignedCertificate],
    ) -> anyhow::Result<()> {
        self.ensure_unsigned()?;
        let earlier = self
            .previous
            .as_ref()
            .map(Charter::revocations)
            .unwrap_or_default();
        let is_same_key = |existing: &&Revocation| existing.scope() == revocation.scope();
        if let Some(before) = self
            .revocations
            .iter()
            .find(is_same_key)
            .or_else(|| earlier.iter().find(is_same_key))
        {
            // Intersect with the earlier revocation, so that entries already invalidated cannot become valid again.
            revocation.cutoff.intersect(&before.cutoff);
            anyhow::ensure!(
                revocation.cutoff != before.cutoff,
                "node key {} is already revoked, and this revocation would not shorten any of its logs or void a statement",
                revocation.key
            );
        }

        self.revocations
            .retain(|existing| existing.scope() != revocation.scope());
        let index = self
            .revocations
            .partition_point(|existing| existing.scope() < revocation.scope());
        for signed in certificates
            .iter()
            .filter(|signed| signed.certificate().key == revocation.key)
        {
            if self.is_certified(signed) && !self.certificates.contains(signed) {
                self.certificates.push(signed.clone());
            }
        }

        self.revocations.insert(index, revocation);
        Ok(())
    }

    /// Signs the draft with the member's root key and returns the new signature count. Fails if that key is not
    /// eligible to vote.
    pub fn sign(&mut self, member: &MemberKeys) -> anyhow::Result<Votes> {
        let mut signed = self.signed_or_unsigned()?;
        let root = member.public.root;
        let has_vote = self
            .voters(signed.epoch())
            .full_members()
            .any(|voter| voter.root == root);
        anyhow::ensure!(
            has_vote,
            "the root key of {} is not eligible to sign epoch {}",
            member.public.code,
            self.epoch_number()
        );

        signed.sign(&member.root.secret());
        if let Some(Ok(next)) = self.previous.as_ref().map(|it| it.preview(signed.clone())) {
            self.check_size(&next)?;
        }

        self.signed = Some(signed);
        self.votes()
    }

    /// Merges the signatures from a copy of this draft. Fails if the copy has different contents.
    pub fn merge(&mut self, copy: &CharterDraft) -> anyhow::Result<()> {
        let Some(theirs) = &copy.signed else {
            return Ok(());
        };

        let mut signed = self.signed_or_unsigned()?;
        signed
            .merge(theirs)
            .context("the signed copy differs from this draft")?;
        self.signed = Some(signed);
        Ok(())
    }

    /// Returns the numbers of collected and required signatures. Fails if any signature is invalid.
    pub fn votes(&self) -> anyhow::Result<Votes> {
        let signed = self.signed_or_unsigned()?;
        let (have, need) = signed.votes(self.voters(signed.epoch()))?;
        Ok(Votes { have, need })
    }

    /// Describes the changes from the previous epoch, naming revoked nodes after the verified `certificates`.
    pub fn changes(&self, certificates: &[NodeCertificate]) -> Vec<String> {
        changes(
            self.previous.as_ref().map(Charter::current),
            &self.epoch(),
            certificates,
        )
    }

    /// Returns the certificates in the draft, and those of `others` that are valid and are for a revoked key.
    pub fn verified_certificates(&self, others: &[SignedCertificate]) -> Vec<NodeCertificate> {
        let is_revoked = |key| {
            self.revocations
                .iter()
                .any(|revocation| revocation.key == key)
        };
        let others = others
            .iter()
            .filter(|signed| is_revoked(signed.certificate().key) && self.is_certified(signed));
        let recorded = self
            .nodes
            .iter()
            .map(|node| &node.certificate)
            .filter(|signed| is_revoked(signed.certificate().key));
        self.certificates
            .iter()
            .chain(others)
            .chain(recorded)
            .map(|signed| signed.certificate().clone())
            .collect()
    }

    /// Returns the epoch in the form that is hashed and signed, with any signatures collected so far.
    pub fn to_sign(&self) -> anyhow::Result<SignedEpoch> {
        self.signed_or_unsigned()
    }

    /// Returns the codes of the eligible signers, more than half of whom must sign.
    pub fn voter_codes(&self) -> Vec<MemberCode> {
        let own = self.epoch();
        self.voters(&own)
            .full_members()
            .map(|member| member.code)
            .collect()
    }

    /// Returns the codes of the eligible signers that have signed.
    pub fn signers(&self) -> anyhow::Result<Vec<MemberCode>> {
        let signed = self.signed_or_unsigned()?;
        let voters = self.voters(signed.epoch()).full_members();
        Ok(voters
            .filter(|voter| signed.signers().any(|root| *root == voter.root))
            .map(|voter| voter.code)
            .collect())
    }

    /// Returns the charter extended with this epoch. Fails if there are not enough signatures.
    pub fn finish(&self) -> anyhow::Result<Charter> {
        let signed = self.signed_or_unsigned()?;
        match &self.previous {
            None => Ok(Charter::from_first_epoch(signed)?),
            Some(previous) => {
                let mut charter = previous.clone();
                charter.extend(signed)?;
                self.check_size(&charter)?;
                Ok(charter)
            }
        }
    }

    /// Reads a draft file, verifying the previous charter and the signatures in it.
    pub fn read(path: &Path) -> anyhow::Result<CharterDraft> {
        let file_name = || path.display().to_string();
        let bytes = read_named(path, DRAFT_BYTES_MAX).with_context(|| {
            match as_owner(path, || path.try_exists()) {
                Ok(false) => format!(
                    "{}: draft not found; create it with `vatra charter new --out {0}`",
                    file_name()
                ),
                _ => file_name(),
            }
        })?;
        if let Some(error) = FileKind::Draft.mismatch_error(path, &bytes) {
            return Err(error.into());
        }

        let text = vatra_config::decode_text(&bytes)
            .with_context(|| format!("{}: not a charter draft", file_name()))?;
        let file: DraftFile = toml::from_str(&text)
            .with_context(|| format!("{}: not a charter draft", file_name()))?;
        CharterDraft::from_file(file).with_context(file_name)
    }

    /// Writes the draft to a new file. Fails if the file exists.
    pub fn write_new(&self, path: &Path) -> anyhow::Result<()> {
        write_public(path, self.to_text()?.as_bytes())
    }

    /// Atomically replaces an existing draft file.
    pub fn replace(&self, path: &Path) -> anyhow::Result<()> {
        let text = self.to_text()?;
        as_owner(path, || {
            replace_file(path, text.as_bytes()).with_context(|| path.display().to_string())
        })
    }

    /// Returns whether a root key of the member named in a certificate has signed it.
    ///
    /// Root keys that the draft introduces do not count, because the drafter chose them, except in the first epoch.
    fn is_certified(&self, signed: &SignedCertificate) -> bool {
        let is_signer = |member: &CharterMember| {
            member.code == signed.certificate().member && signed.verify(&member.root).is_ok()
        };
        match &self.previous {
            Some(previous) => previous.admit_log(signed).is_ok(),
            None => self.members.iter().any(is_signer),
        }
    }

    /// Verifies and adds a certificate that the file lists for `key`.
    fn add_certificate(&mut self, key: NodeKey, text: &str) -> anyhow::Result<()> {
        let signed = decode_certificate(text).map_err(|problem| anyhow::anyhow!("{problem}"))?;
        anyhow::ensure!(signed.certificate().key == key, "it is for another key");
        anyhow::ensure!(
            self.is_certified(&signed),
            "it is not signed by a root key of the member that it names"
        );

        if !self.certificates.contains(&signed) {
            self.certificates.push(signed);
        }
        Ok(())
    }

    /// Fails if `next`, the charter with this epoch, is too large.
    fn check_size(&self, next: &Charter) -> anyhow::Result<()> {
        let bytes = encode_within_limit(next)?.len();
        anyhow::ensure!(
            bytes <= ORDINARY_BYTES_MAX || self.ends_access(),
            "the charter would have {bytes} bytes, but the space beyond {ORDINARY_BYTES_MAX} is reserved for epochs that \
             revoke a key, replace a root key, or remove or demote a member; found a new federation for other changes"
        );
        Ok(())
    }

    /// Returns whether the epoch ends a right to write that is still in force, or shortens a log.
    fn ends_access(&self) -> bool {
        let Some(previous) = &self.previous else {
            return false;
        };

        let in_force = previous.own_revocations_for_epoch();
        let cut_off = self.epoch().members_to_cut_off(previous.current());
        !cut_off.is_empty() || self.revocations.iter().any(|it| !in_force.contains(it))
    }

    fn ensure_unsigned(&self) -> anyhow::Result<()> {
        anyhow::ensure!(
            self.signed.is_none(),
            "cannot change a signed draft, because that would invalidate its signatures; create a new draft"
        );
        Ok(())
    }

    fn signed_or_unsigned(&self) -> anyhow::Result<SignedEpoch> {
        match &self.signed {
            Some(signed) => Ok(signed.clone()),
            None => Ok(SignedEpoch::draft(self.epoch())?),
        }
    }

    /// Returns the epoch whose full members vote on this draft: the previous epoch, or `own` for the first epoch.
    fn voters<'a>(&'a self, own: &'a CharterEpoch) -> &'a CharterEpoch {
        self.previous.as_ref().map_or(own, Charter::current)
    }

    /// Returns the content of the proposed epoch, including the member cutoffs that follow from it.
    pub fn epoch(&self) -> CharterEpoch {
        let mut epoch = CharterEpoch {
            erasures: self.erasures.clone(),
            extensions: self
                .previous
                .as_ref()
                .map(|charter| charter.current().extensions.clone())
                .unwrap_or_default(),
            epoch: self.epoch_number(),
            previous: self.previous.as_ref().map_or([0; 32], Charter::hash),
            federation: self.federation.clone(),
            members: self.members.clone(),
            revocations: self.revocations.clone(),
            cutoffs: Vec::new(),
            groups: self.groups.clone(),
            retention: self.retention.clone(),
            grace_seconds: self.grace_seconds,
            quota: self.quota,
        };

        epoch.cutoffs = self
            .previous
            .iter()
            .flat_map(|previous| member_cutoffs(previous, &epoch, &self.nodes))
            .collect();
        epoch.cutoffs.extend(self.extensions.iter().cloned());
        epoch.cutoffs.sort_by_key(|cutoff| cutoff.member);
        epoch
    }

    fn from_file(file: DraftFile) -> anyhow::Result<CharterDraft> {
        let mut previous = None;
        if let Some(text) = &file.previous {
            let bytes = BASE64_STANDARD.decode(text).context("previous")?;
            previous = Some(Charter::decode(&bytes).context("previous")?);
        }

        let mut signed = None;
        if let Some(text) = &file.signed {
            let bytes = BASE64_STANDARD.decode(text).context("signed")?;
            signed = Some(SignedEpoch::decode(&bytes).context("signed")?);
        }

        let members = file
            .members
            .into_iter()
            .map(DraftMember::into_charter)
            .collect();

        let revocations = file
            .revocations
            .iter()
            .map(DraftRevocation::to_charter)
            .collect();
        let mut draft = CharterDraft {
            previous,
            federation: file.federation,
            members,
            revocations,
            certificates: Vec::new(),
            nodes: file
                .nodes
                .iter()
                .map(NodeHeads::from_file)
                .collect::<anyhow::Result<_>>()
                .context("node")?,
            extensions: file
                .extensions
                .iter()
                .map(DraftExtension::to_charter)
                .collect(),
            erasures: BTreeMap::new(),
            groups: file.groups,
            retention: file.retention,
            grace_seconds: file.grace_seconds,
            quota: file.quota,
            signed,
        };

        for DraftRevocation {
            key, certificates, ..
        } in &file.revocations
        {
            for text in certificates {
                draft.add_certificate(*key, text).with_context(|| {
                format!("do not sign this draft, and ask for a new one: invalid certificate for revoked key {key}")
})?;
            }
        }

        for (member, changes) in &file.erased {
            draft.erasures.insert(*member, decode_changes(changes)?);
        }

        draft.check_consistency(file.epoch)?;
        Ok(draft)
    }

    /// Checks the certificates, the epoch number and the signatures of a draft that was read from a file.
    fn check_consistency(&self, stated_epoch: u64) -> anyhow::Result<()> {
        anyhow::ensure!(
            self.nodes
                .iter()
                .all(|node| self.is_certified(&node.certificate)),
            "node: do not sign this draft, and ask for a new one: a certificate is not signed by the member that it names"
        );

        let number = self.epoch_number();
        anyhow::ensure!(
            stated_epoch == number,
            "invalid epoch = {}: expected {number}, the epoch after the previous charter",
            stated_epoch
        );

        if let Some(signed) = &self.signed {
            anyhow::ensure!(
                *signed.epoch() == self.epoch(),
                "signed: the signatures do not match the file's contents; it was modified after signing"
            );
            self.votes().context("signed")?;
        }

        Ok(())
    }

    fn to_text(&self) -> anyhow::Result<String> {
        let encode = |change| hex::encode(codec::encode(change));
        let file = DraftFile {
            erased: self
                .erasures
                .iter()
                .map(|(member, changes)| (*member, changes.iter().map(encode).collect()))
                .collect(),
            groups: self.groups.clone(),
            retention: self.retention.clone(),
            grace_seconds: self.grace_seconds,
            quota: self.quota,
            federation: self.federation.clone(),
            epoch: self.epoch_number(),
            previous: self
                .previous
                .as_ref()
                .map(|charter| BASE64_STANDARD.encode(charter.encode())),
            signed: self
                .signed
                .as_ref()
                .map(|signed| BASE64_STANDARD.encode(signed.encode())),
            members: self.members.iter().map(DraftMember::from_charter).collect(),
            extensions: self.extensions.iter().map(DraftExtension::new).collect(),
            nodes: self.nodes.iter().map(NodeHeads::to_file).collect(),
            revocations: self
                .revocations
                .iter()
                .map(|revoked| DraftRevocation::new(revoked, &self.certificates))
                .collect(),
        };

        let fields = toml::to_string(&file).context("failed to serialise draft as TOML")?;
        let fingerprints = self.members.iter().map(|member| {
            format!(
                "#   {:<8} {}\n",
                member.code.as_str(),
                fingerprint_of(member)
            )
        });

        Ok(format!(
            "# Vatra charter draft, epoch {} of {:?}. Contains no secrets. Review it, sign it and return it.\n\
             # Member fingerprints (confirm them by telephone):\n{}{fields}",
            self.epoch_number(),
            self.federation,
            fingerprints.collect::<String>()
        ))
    }
}

/// Returns whether a file is a draft, which is text, rather than a finished charter, which is binary.
pub fn is_draft(path: &Path) -> anyhow::Result<bool> {
    let bytes = read_named(path, DRAFT_BYTES_MAX).with_context(|| path.display().to_string())?;
    Ok(vatra_config::decode_text(&bytes).is_ok())
}

/// Decodes references to changes from the text that drafts and the API use.
pub fn decode_changes(texts: &[String]) -> anyhow::Result<Vec<(ChangeRef, RecordId)>> {
    let decode = |text| anyhow::Ok(codec::decode(&hex::decode(text)?, "an erased change")?);
    texts
        .iter()
        .map(|text| decode(text).context("erased: invalid reference to a change"))
        .collect()
}
