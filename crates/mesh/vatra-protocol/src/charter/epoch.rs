//! Charter epochs: content, validation, CBOR encoding and signatures.

use std::collections::BTreeMap;

use minicbor::encode::Write;
use minicbor::{Decoder, Encoder};

use super::{
    CHARTER_BYTES_MAX, CHARTER_NAME_BYTES_MAX, CharterError, Cutoff, GROUP_NAME_BYTES_MAX,
    GROUPS_MAX, MEMBER_ADDRESSES_MAX, MemberCutoff, Quota, SealingPublicKey, TRUSTED_NODES_MAX,
};
use crate::audience::Audience;
use crate::erasure::{ChangeRef, ERASED_MAX};
use crate::ids::{MemberCode, NodeKey, RootKey};
use crate::keys::{LABEL_CHARTER, Public, Secret, SignatureBytes};
use crate::limits::MEMBERS_MAX;
use crate::{RecordId, Sha256, cbor, codec};

/// The role of a member in the federation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum MemberRole {
    /// A full member, which originates alerts and signs charter epochs.
    Member = 1,
    /// An observer, which reads and relays records but originates none.
    Observer = 2,
}

impl MemberRole {
    /// Returns the lower-case name of the role.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            MemberRole::Member => "member",
            MemberRole::Observer => "observer",
        }
    }
}

/// A member as listed in a charter epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CharterMember {
    /// Member code, such as `UA`.
    pub code: MemberCode,
    /// Human-readable name.
    pub name: String,
    /// Role in the federation.
    pub role: MemberRole,
    /// Ed25519 root public key.
    pub root: RootKey,
    /// Public key for sealing.
    pub sealing: SealingPublicKey,
    /// Addresses of the member's nodes as `host:port`. Informational only.
    pub addresses: Vec<String>,
}

/// Revocation of a node key. Entries outside its cutoff are no longer trusted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Revocation {
    /// The revoked key.
    pub key: NodeKey,
    /// Human-readable name of the node, such as `vilnius-2 of LT`. May be empty.
    pub name: String,
    /// Member whose logs are affected, or `None` if the federation revokes the key for all logs.
    ///
    /// A unilateral revocation is limited to its author's logs, because other members may have certified the same key.
    pub only_of: Option<MemberCode>,
    /// The entries and statements of the key that remain valid.
    pub cutoff: Cutoff,
}

/// The content of one charter epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CharterEpoch {
    /// Epoch number, starting at 1.
    pub epoch: u64,
    /// SHA-256 hash of the previous epoch's body, or all zeros for epoch 1.
    pub previous: [u8; 32],
    /// Name of the federation.
    pub federation: String,
    /// Members, sorted by code.
    pub members: Vec<CharterMember>,
    /// Node keys that this epoch revokes, sorted by key and member. Revocations from earlier epochs remain in force.
    pub revocations: Vec<Revocation>,
    /// One cutoff for each of the [members to cut off](Self::members_to_cut_off), and any extensions of
    /// [departure cutoffs](super::Charter::departure_cutoff), sorted by code. Other earlier cutoffs remain in force.
    pub cutoffs: Vec<MemberCutoff>,
    /// Named sets of members, which an audience can refer to as `@name`.
    pub groups: BTreeMap<String, Audience>,
    /// Retention policy. If `None`, alerts are never pruned.
    pub retention: Option<Retention>,
    /// Time for which nodes keep the bytes of erased and pruned records, in seconds. `None` selects the default.
    pub grace_seconds: Option<u32>,
    /// Storage quota of each member and node key.
    pub quota: Quota,
    /// Changes that this epoch erases on behalf of members that can no longer sign a statement, each with its masked
    /// record ID. At most [`ERASED_MAX`] per member. The erasures of earlier epochs remain in force.
    pub erasures: BTreeMap<MemberCode, Vec<(ChangeRef, RecordId)>>,
    /// Settings of later versions, by name. They are signed, stored and carried into the next draft, but have no effect.
    pub extensions: BTreeMap<String, Vec<u8>>,
}

/// Retention policy for alerts that have ended or expired.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Retention {
    /// Retention period in seconds, counted from an alert's end or last change, whichever is later.
    pub seconds: u32,
    /// Members that pruning does not wait for.
    pub waived: Vec<MemberCode>,
}

/// An epoch with its encoded body and the signatures collected so far.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignedEpoch {
    pub(super) epoch: CharterEpoch,
    pub(super) body: Vec<u8>,
    /// SHA-256 hash of `body`, which may be large.
    hash: [u8; 32],
    /// Signatures by root key, so that each root is counted once.
    pub(super) signatures: BTreeMap<RootKey, SignatureBytes>,
}

impl CharterEpoch {
    /// Validates names, limits, ordering and uniqueness.
    ///
    /// # Errors
    /// Returns [`CharterError::Rule`] for the first rule that is violated.
    pub fn check(&self) -> Result<(), CharterError> {
        let rule = |problem: String| {
            Err(CharterError::Rule {
                epoch: self.epoch,
                problem,
            })
        };

        if !is_valid_name(&self.federation) {
            return rule(format!(
                "the federation name must be 1 to {CHARTER_NAME_BYTES_MAX} bytes of printable text"
            ));
        }

        self.check_members().or_else(rule)?;
        if !self.revocations.is_sorted_by(|a, b| a.scope() < b.scope()) {
            return rule(
                "revocations must be sorted by key and member, and free of duplicates".into(),
            );
        }

        if let Some(cutoff) = self
            .cutoffs
            .iter()
            .find(|cutoff| cutoff.trusted.len() > TRUSTED_NODES_MAX)
        {
            return rule(format!(
                "at most {TRUSTED_NODES_MAX} nodes of {} can remain trusted",
                cutoff.member
            ));
        }

        self.check_groups().or_else(rule)?;
        self.quota.check().or_else(rule)?;
        for (member, changes) in &self.erasures {
            if self.is_full_member(*member) {
                return rule(format!(
                    "{member} is a full member, and erases its own records"
                ));
            }
            if !(1..=ERASED_MAX).contains(&changes.len()) {
                return rule(format!(
                    "an epoch can erase 1 to {ERASED_MAX} changes of {member}"
                ));
            }
        }

        if let Some(Retention { seconds, waived }) = &self.retention
            && (*seconds == 0
                || !waived.is_sorted_by(|a, b| a < b)
                || waived.iter().any(|code| self.member(*code).is_none()))
        {
            return rule(
                "the retention period must be positive, and waived members must be in this epoch, sorted and free \
                 of duplicates"
                    .into(),
            );
        }

        for revocation in &self.revocations {
            revocation.check().or_else(rule)?;
        }
        Ok(())
    }

    fn check_groups(&self) -> Result<(), String> {
        if self.groups.len() > GROUPS_MAX {
            return Err(format!(
                "the epoch has {} groups, but the maximum is {GROUPS_MAX}",
                self.groups.len()
            ));
        }

        for (name, group) in &self.groups {
            let is_plain = name
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
            let is_reserved = ["all", "federation"]
                .iter()
                .any(|word| word.eq_ignore_ascii_case(name));
            if !(1..=GROUP_NAME_BYTES_MAX).contains(&name.len()) || !is_plain || is_reserved {
                return Err(format!(
                    "a group name must be 1 to {GROUP_NAME_BYTES_MAX} letters, digits or '-', and must not be \
                         'all' or 'federation'"
                ));
            }

            if let Some(unknown) = group
                .members()
                .iter()
                .find(|code| self.member(**code).is_none())
            {
                return Err(format!(
                    "group {name} contains {unknown}, which is not a member"
                ));
            }
        }

        Ok(())
    }

    /// Checks the number and order of the members, and the name, root key and addresses of each.
    fn check_members(&self) -> Result<(), String> {
        if self.members.is_empty() || self.members.len() > MEMBERS_MAX {
            return Err(format!(
                "the epoch has {} members, but must have 1 to {MEMBERS_MAX}",
                self.members.len()
            ));
        }

        if !self.members.is_sorted_by(|a, b| a.code < b.code) {
            return Err("members must be sorted by code and free of duplicates".into());
        }

        for (index, member) in self.members.iter().enumerate() {
            if !is_valid_name(&member.name) {
                return Err(format!(
                    "the name of {} must be 1 to {CHARTER_NAME_BYTES_MAX} bytes of printable text",
                    member.code
                ));
            }

            if Public::new(&member.root.0).is_err() {
                return Err(format!(
                    "the root key of {} is not a valid Ed25519 key",
                    member.code
                ));
            }

            if self.members[..index]
                .iter()
                .any(|other| other.root == member.root)
            {
                return Err(format!(
                    "the root key of {} is also used by another member",
                    member.code
                ));
            }

            let long = member.addresses.iter().any(|address| address.len() > 256);
            if member.addresses.len() > MEMBER_ADDRESSES_MAX || long {
                return Err(format!(
                    "{} may have at most {MEMBER_ADDRESSES_MAX} addresses of up to 256 bytes each",
                    member.code
                ));
            }
        }

        if self.full_members().next().is_none() {
            return Err("the epoch must have at least one full member".into());
        }
        Ok(())
    }

    /// Returns the full members, which originate alerts and sign charter epochs.
    pub fn full_members(&self) -> impl Iterator<Item = &CharterMember> {
        self.members
            .iter()
            .filter(|member| member.role == MemberRole::Member)
    }

    /// Returns the grace period between hiding and deleting a record, in milliseconds.
    #[must_use]
    pub fn grace_ms(&self) -> u64 {
        u64::from(self.grace_seconds.unwrap_or(super::GRACE_SECONDS_DEFAULT)) * 1_000
    }

    /// Returns the member with this code, if any.
    #[must_use]
    pub fn member(&self, code: MemberCode) -> Option<&CharterMember> {
        self.members.iter().find(|member| member.code == code)
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(1024);
        let mut e = Encoder::new(&mut bytes);
        let written: Result<_, minicbor::encode::Error<!>> = (|| {
            let has_maps = !self.erasures.is_empty() || !self.extensions.is_empty();
            let has_quota = self.quota != Quota::DEFAULT || has_maps;
            let has_grace = self.grace_seconds.is_some() || has_quota;
            let has_retention = self.retention.is_some() || has_grace;
            let has_groups = !self.groups.is_empty() || has_retention;
            e.array(
                5 + 2 * u64::from(has_maps)
                    + [has_groups, has_retention, has_grace, has_quota]
                        .map(u64::from)
                        .iter()
                        .sum::<u64>(),
            )?
            .u64(self.epoch)?
            .bytes(&self.previous)?
            .str(&self.federation)?;
            e.array(self.members.len() as u64)?;

            for member in &self.members {
                e.array(6)?
                    .str(member.code.as_str())?
                    .str(&member.name)?
                    .u8(member.role as u8)?;
                e.bytes(&member.root.0)?
                    .bytes(member.sealing.as_bytes())?
                    .array(member.addresses.len() as u64)?;
                for address in &member.addresses {
                    e.str(address)?;
                }
            }

            e.array((self.revocations.len() + self.cutoffs.len()) as u64)?;
            for revocation in &self.revocations {
                revocation.encode(&mut e)?;
            }

            for cutoff in &self.cutoffs {
                cutoff.encode(&mut e)?;
            }

            if has_groups {
                e.array(self.groups.len() as u64)?;
            }

            for (name, group) in &self.groups {
                e.array(2)?.str(name)?.array(group.members().len() as u64)?;
                for code in group.members() {
                    e.str(code.as_str())?;
                }
            }

            if let Some(Retention { seconds, waived }) = &self.retention {
                e.array(2)?.u32(*seconds)?.array(waived.len() as u64)?;
                for code in waived {
                    e.str(code.as_str())?;
                }
            } else if has_retention {
                e.null()?;
            }

            if let Some(seconds) = self.grace_seconds {
                e.u32(seconds)?;
            } else if has_grace {
                e.null()?;
            }

            if has_quota {
                e.array(2)?
                    .u64(self.quota.member_bytes)?
                    .u64(self.quota.node_bytes)?;
            }
            if has_maps {
                e.map(self.erasures.len() as u64)?;
                for (member, changes) in &self.erasures {
                    e.str(member.as_str())?.bytes(&codec::encode(changes))?;
                }

                e.map(self.extensions.len() as u64)?;
                for (name, value) in &self.extensions {
                    e.str(name)?.bytes(value)?;
                }
            }
            Ok(())
        })();
        written.expect("writing to a Vec cannot fail");
        bytes
    }

    fn decode(bytes: &[u8]) -> Result<CharterEpoch, CharterError> {
        let mut d = Decoder::new(bytes);
        let items = open_array(&mut d, "epoch", 5, 11)?;
        let epoch = cbor::unsigned(&mut d, "epoch number")?;
        let previous = cbor::fixed(&mut d, "previous epoch")?;
        let federation = cbor::text(&mut d, "federation", CHARTER_NAME_BYTES_MAX)?.to_owned();
        let mut members = Vec::new();
        for _ in 0..cbor::array(&mut d, "members", MEMBERS_MAX)? {
            members.push(decode_member(&mut d)?);
        }

        let mut revocations = Vec::new();
        let mut cutoffs = Vec::new();
        for _ in 0..cbor::array(&mut d, "revocations", CHARTER_BYTES_MAX)? {
            if cutoffs.is_empty() && !MemberCutoff::is_next(&d) {
                revocations.push(Revocation::decode(&mut d)?);
            } else {
                cutoffs.push(MemberCutoff::decode(&mut d)?);
            }
        }

        let mut groups = BTreeMap::new();
        if items >= 6 {
            groups = decode_groups(&mut d)?;
        }

        // Null means the same as an absent item.
        let is_present = |d: &mut Decoder<'_>, item| {
            items >= item && !(d.probe().null().is_ok() && d.null().is_ok())
        };
        let retention = is_present(&mut d, 7)
            .then(|| decode_retention(&mut d))
            .transpose()?;
        let grace_seconds = is_present(&mut d, 8)
            .then(|| d.u32())
            .transpose()
            .map_err(|_| CharterError::Malformed {
                what: "grace period",
            })?;

        let quota = (items >= 9)
            .then(|| decode_quota(&mut d))
            .transpose()?
            .unwrap_or_default();

        let mut erasures = BTreeMap::new();
        if items >= 10 {
            erasures = decode_erasures(&mut d)?;
        }

        let mut extensions = BTreeMap::new();
        if items >= 11 {
            extensions = decode_named_values(&mut d, "extensions")?;
        }
        if d.position() != bytes.len() {
            return Err(CharterError::Malformed {
                what: "trailing bytes",
            });
        }

        let epoch = CharterEpoch {
            epoch,
            previous,
            federation,
            members,
            revocations,
            cutoffs,
            groups,
            retention,
            grace_seconds,
            quota,
            erasures,
            extensions,
        };
        epoch.check()?;
        Ok(epoch)
    }
}

/// Reads the header of an array of `min` to `max` items. A longer one is of a later version.
pub(super) fn open_array(
    d: &mut Decoder<'_>,
    what: &'static str,
    min: usize,
    max: usize,
) -> Result<usize, CharterError> {
    let items = cbor::array(d, what, CHARTER_BYTES_MAX)?;
    if items < min {
        return Err(CharterError::Malformed { what });
    }
    if items > max {
        let addition = format!("item {} in one {what}", max + 1);
        return Err(CharterError::Newer { addition });
    }

    Ok(items)
}

pub(super) fn expect_array(
    d: &mut Decoder<'_>,
    what: &'static str,
    count: usize,
) -> Result<(), CharterError> {
    open_array(d, what, count, count).map(|_| ())
}

/// Decodes a sealing key. One of another length belongs to a later suite.
pub(super) fn decode_sealing_key(d: &mut Decoder<'_>) -> Result<SealingPublicKey, CharterError> {
    let bytes = cbor::bytes(d, "sealing key", CHARTER_BYTES_MAX)?;
    let key = bytes.try_into().map_err(|_| CharterError::Newer {
        addition: format!("a sealing key of {} bytes", bytes.len()),
    })?;
    Ok(SealingPublicKey::new(key))
}

/// Decodes the signature of a root key. A longer one belongs to a later suite.
pub(super) fn decode_signature(d: &mut Decoder<'_>) -> Result<SignatureBytes, CharterError> {
    let what = "signature";
    let bytes = cbor::bytes(d, what, CHARTER_BYTES_MAX)?;
    if bytes.len() > size_of::<SignatureBytes>() {
        let addition = format!("a signature of {} bytes", bytes.len());
        return Err(CharterError::Newer { addition });
    }

    bytes
        .try_into()
        .map_err(|_| CharterError::Malformed { what })
}

pub(super) fn decode_code(d: &mut Decoder<'_>) -> Result<MemberCode, CharterError> {
    cbor::text(d, "member code", 8)?
        .parse()
        .map_err(|_| CharterError::Malformed {
            what: "member code",
        })
}

fn decode_groups(d: &mut Decoder<'_>) -> Result<BTreeMap<String, Audience>, CharterError> {
    let malformed = || CharterError::Malformed { what: "group" };
    let mut groups = BTreeMap::new();
    for _ in 0..cbor::array(d, "groups", GROUPS_MAX)? {
        expect_array(d, "group", 2)?;
        let name = cbor::text(d, "group name", GROUP_NAME_BYTES_MAX)?.to_owned();
        let codes: Result<Vec<_>, _> = (0..cbor::array(d, "group", MEMBERS_MAX)?)
            .map(|_| decode_code(d))
            .collect();
        if groups
            .insert(name, Audience::try_from(codes?).map_err(|_| malformed())?)
            .is_some()
        {
            return Err(malformed());
        }
    }

    Ok(groups)
}

fn decode_retention(d: &mut Decoder<'_>) -> Result<Retention, CharterError> {
    expect_array(d, "retention", 2)?;
    let seconds = d
        .u32()
        .map_err(|_| CharterError::Malformed { what: "retention" })?;
    let waived = (0..cbor::array(d, "waived members", MEMBERS_MAX)?)
        .map(|_| decode_code(d))
        .collect::<Result<_, _>>()?;
    Ok(Retention { seconds, waived })
}

fn decode_quota(d: &mut Decoder<'_>) -> Result<Quota, CharterError> {
    expect_array(d, "quota", 2)?;
    Ok(Quota {
        member_bytes: cbor::unsigned(d, "member quota")?,
        node_bytes: cbor::unsigned(d, "node share")?,
    })
}

fn decode_erasures(
    d: &mut Decoder<'_>,
) -> Result<BTreeMap<MemberCode, Vec<(ChangeRef, RecordId)>>, CharterError> {
    let what = "erasures";
    let mut erasures = BTreeMap::new();
    for (code, bytes) in decode_named_values(d, what)? {
        let member = code.parse().map_err(|_| CharterError::Malformed { what })?;
        let changes = codec::decode(&bytes, what).map_err(|_| CharterError::Malformed { what })?;
        erasures.insert(member, changes);
    }

    Ok(erasures)
}

/// Decodes a map from distinct names to byte strings.
fn decode_named_values(
    d: &mut Decoder<'_>,
    what: &'static str,
) -> Result<BTreeMap<String, Vec<u8>>, CharterError> {
    const VALUES_MAX: usize = 256;

    let mut values = BTreeMap::new();
    for _ in 0..cbor::map(d, what, VALUES_MAX)? {
        let name = cbor::text(d, what, CHARTER_NAME_BYTES_MAX)?;
        let value = d.bytes().map_err(|_| CharterError::Malformed { what })?;
        if values.insert(name.to_owned(), value.to_vec()).is_some() {
            return Err(CharterError::Malformed { what });
        }
    }

    Ok(values)
}

fn decode_member(d: &mut Decoder<'_>) -> Result<CharterMember, CharterError> {
    expect_array(d, "member", 6)?;
    let code = decode_code(d)?;
    let name = cbor::text(d, "member name", CHARTER_NAME_BYTES_MAX)?.to_owned();
    let role = match cbor::unsigned(d, "member role")? {
        1 => MemberRole::Member,
        2 => MemberRole::Observer,
        role => {
            let addition = format!("role {role} for {code}");
            return Err(CharterError::Newer { addition });
        }
    };

    let root = RootKey(cbor::fixed(d, "root key")?);
    let sealing = decode_sealing_key(d)?;
    let mut addresses = Vec::new();
    for _ in 0..cbor::array(d, "addresses", MEMBER_ADDRESSES_MAX)? {
        addresses.push(cbor::text(d, "address", 256)?.to_owned());
    }

    Ok(CharterMember {
        code,
        name,
        role,
        root,
        sealing,
        addresses,
    })
}

impl Revocation {
    /// Checks the name, and returns a description of the violation.
    pub(super) fn check(&self) -> Result<(), String> {
        if self.name.len() > CHARTER_NAME_BYTES_MAX || self.name.chars().any(char::is_control) {
            return Err(format!(
                "the name of a revoked node must be at most {CHARTER_NAME_BYTES_MAX} bytes of printable text"
            ));
        }
        Ok(())
    }

    /// Returns the key and the affected member. Revocations in an epoch are sorted by scope and unique per scope.
    #[must_use]
    pub fn scope(&self) -> (NodeKey, Option<MemberCode>) {
        (self.key, self.only_of)
    }

    /// Encodes `[key, cutoff, name, member]`, omitting the last two items from the end if they are absent.
    pub(super) fn encode<W: Write>(
        &self,
        e: &mut Encoder<W>,
    ) -> Result<(), minicbor::encode::Error<W::Error>> {
        let has_name = !self.name.is_empty() || self.only_of.is_some();
        e.array(2 + u64::from(has_name) + u64::from(self.only_of.is_some()))?
            .bytes(&self.key.0)?;
        self.cutoff.encode(e)?;
        if has_name {
            e.str(&self.name)?;
        }
        if let Some(member) = self.only_of {
            e.str(member.as_str())?;
        }
        Ok(())
    }

    pub(super) fn decode(d: &mut Decoder<'_>) -> Result<Revocation, CharterError> {
        let fields = open_array(d, "revocation", 2, 4)?;
        let key = NodeKey(cbor::fixed(d, "revoked key")?);
        let cutoff = Cutoff::decode(d)?;

        let mut name = String::new();
        if fields > 2 {
            cbor::text(d, "revoked node's name", CHARTER_NAME_BYTES_MAX)?.clone_into(&mut name);
        }

        if fields == 3 && name.is_empty() {
            return Err(CharterError::Malformed {
                what: "revoked node's name",
            });
        }

        let only_of = if fields == 4 {
            Some(decode_code(d)?)
        } else {
            None
        };
        Ok(Revocation {
            key,
            name,
            only_of,
            cutoff,
        })
    }
}

impl SignedEpoch {
    /// Creates an unsigned epoch.
    ///
    /// # Errors
    /// Returns [`CharterError::Rule`] if the epoch fails validation.
    pub fn draft(epoch: CharterEpoch) -> Result<SignedEpoch, CharterError> {
        epoch.check()?;
        let body = epoch.encode();
        Ok(SignedEpoch {
            epoch,
            hash: Sha256::digest(&body),
            body,
            signatures: BTreeMap::new(),
        })
    }

    /// Returns the content of the epoch.
    #[must_use]
    pub fn epoch(&self) -> &CharterEpoch {
        &self.epoch
    }

    /// Returns the root keys that have signed the epoch.
    pub fn signers(&self) -> impl Iterator<Item = &RootKey> {
        self.signatures.keys()
    }

    /// Returns the SHA-256 hash of the signed body.
    #[must_use]
    pub fn hash(&self) -> [u8; 32] {
        self.hash
    }

    /// Returns the hash of an encoded epoch without decoding its body or signatures.
    pub(super) fn hash_of(bytes: &[u8]) -> Result<[u8; 32], CharterError> {
        let mut d = Decoder::new(bytes);
        open_array(&mut d, "signed epoch", 2, CHARTER_BYTES_MAX)?;
        let body = d
            .bytes()
            .map_err(|_| CharterError::Malformed { what: "body" })?;
        Ok(Sha256::digest(body))
    }

    /// Signs the epoch with a root key.
    pub fn sign(&mut self, root: &Secret) {
        self.signatures
            .insert(root.root_key(), root.sign(LABEL_CHARTER, &self.body));
    }

    /// Adds the signatures from another copy of the same epoch.
    ///
    /// # Errors
    /// Returns [`CharterError::Chain`] if `other` has a different body.
    pub fn merge(&mut self, other: &SignedEpoch) -> Result<(), CharterError> {
        if self.body != other.body {
            return Err(CharterError::Chain {
                expected_after: self.epoch.epoch,
                found: other.epoch.epoch,
            });
        }

        self.signatures.extend(
            other
                .signatures
                .iter()
                .map(|(root, signature)| (*root, *signature)),
        );
        Ok(())
    }

    /// Returns the number of signatures from full members of `voters`, and the number required for a majority.
    ///
    /// # Errors
    /// Returns [`CharterError::Signature`] if any signature is invalid.
    pub fn votes(&self, voters: &CharterEpoch) -> Result<(usize, usize), CharterError> {
        count_votes(self.epoch.epoch, &self.body, &self.signatures, voters)
    }

    /// Returns whether the encoded epoch `next`, which may need a later version, follows this one with enough votes.
    pub(super) fn is_followed_by(&self, next: &[u8]) -> Result<bool, CharterError> {
        let mut d = Decoder::new(next);
        open_array(&mut d, "signed epoch", 2, CHARTER_BYTES_MAX)?;
        let body = cbor::bytes(&mut d, "body", CHARTER_BYTES_MAX)?;
        let signatures = decode_known_signatures(&mut d)?;

        // Without these two items, anybody could present an earlier epoch as a later one.
        let mut d = Decoder::new(body);
        open_array(&mut d, "epoch", 2, CHARTER_BYTES_MAX)?;
        let number = cbor::unsigned(&mut d, "epoch number")?;
        let previous: [u8; 32] = cbor::fixed(&mut d, "previous epoch")?;
        if self.epoch.epoch.checked_add(1) != Some(number) || previous != self.hash {
            return Ok(false);
        }

        let (have, need) = count_votes(number, body, &signatures, &self.epoch)?;
        Ok(have >= need)
    }

    /// Decodes `next`, which claims to follow this epoch. If it cannot be decoded although a majority has signed it, it needs
    /// a later version.
    pub(super) fn decode_next(&self, next: &[u8]) -> Result<SignedEpoch, CharterError> {
        match SignedEpoch::decode(next) {
            Err(CharterError::Malformed { what }) if self.is_followed_by(next) == Ok(true) => {
                let addition = format!("an epoch with an unknown form of this part: {what}");
                Err(CharterError::Newer { addition })
            }
            decoded => decoded,
        }
    }

    /// Encodes the epoch and its signatures as CBOR: `[body, [[root, signature], ..]]`.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.body.len() + 128);
        let mut e = Encoder::new(&mut bytes);
        let written: Result<_, minicbor::encode::Error<!>> = (|| {
            e.array(2)?
                .bytes(&self.body)?
                .array(self.signatures.len() as u64)?;
            for (root, signature) in &self.signatures {
                e.array(2)?.bytes(&root.0)?.bytes(signature)?;
            }
            Ok(())
        })();
        written.expect("writing to a Vec cannot fail");
        bytes
    }

    /// Decodes and validates an epoch without verifying its signatures.
    ///
    /// # Errors
    /// Returns [`CharterError::Malformed`] if the encoding is invalid, [`CharterError::Newer`] if it needs a later
    /// version, or [`CharterError::Rule`] if validation fails.
    pub fn decode(bytes: &[u8]) -> Result<SignedEpoch, CharterError> {
        let mut d = Decoder::new(bytes);
        expect_array(&mut d, "signed epoch", 2)?;
        let body = d
            .bytes()
            .map_err(|_| CharterError::Malformed { what: "body" })?
            .to_vec();

        let signatures = decode_signatures(&mut d)?;
        if d.position() != bytes.len() {
            return Err(CharterError::Malformed {
                what: "trailing bytes",
            });
        }

        Ok(SignedEpoch {
            epoch: CharterEpoch::decode(&body)?,
            hash: Sha256::digest(&body),
            body,
            signatures,
        })
    }
}

fn decode_signatures(
    d: &mut Decoder<'_>,
) -> Result<BTreeMap<RootKey, SignatureBytes>, CharterError> {
    let mut signatures = BTreeMap::new();
    for _ in 0..cbor::array(d, "signatures", MEMBERS_MAX)? {
        expect_array(d, "signature", 2)?;
        signatures.insert(
            RootKey(cbor::fixed(d, "root key")?),
            cbor::fixed(d, "signature")?,
        );
    }

    Ok(signatures)
}

/// Decodes the signatures of an epoch, except those whose key or value has the length of a later suite.
fn decode_known_signatures(
    d: &mut Decoder<'_>,
) -> Result<BTreeMap<RootKey, SignatureBytes>, CharterError> {
    let mut signatures = BTreeMap::new();
    for _ in 0..cbor::array(d, "signatures", MEMBERS_MAX)? {
        expect_array(d, "signature", 2)?;
        let root = cbor::bytes(d, "root key", CHARTER_BYTES_MAX)?;
        let signature = cbor::bytes(d, "signature", CHARTER_BYTES_MAX)?;
        if let (Ok(root), Ok(signature)) = (root.try_into(), signature.try_into()) {
            signatures.insert(RootKey(root), signature);
        }
    }

    Ok(signatures)
}

/// Implements [`SignedEpoch::votes`] for the `body` of the epoch with the number `epoch`.
fn count_votes(
    epoch: u64,
    body: &[u8],
    signatures: &BTreeMap<RootKey, SignatureBytes>,
    voters: &CharterEpoch,
) -> Result<(usize, usize), CharterError> {
    for (root, signature) in signatures {
        let verified =
            Public::new(&root.0).and_then(|key| key.verify(LABEL_CHARTER, body, signature));
        verified.map_err(|_| CharterError::Signature {
            epoch,
            root: root.short(),
        })?;
    }

    let have = voters
        .full_members()
        .filter(|member| signatures.contains_key(&member.root))
        .count();
    Ok((have, voters.full_members().count() / 2 + 1))
}

fn is_valid_name(name: &str) -> bool {
    !name.is_empty() && name.len() <= CHARTER_NAME_BYTES_MAX && !name.chars().any(char::is_control)
}
