//! Simulated federation: members, root keys, nodes and charter, all derived from the seed.

use vatra_model::certificate::{NodeCertificate, SignedCertificate};
use vatra_model::charter::{Charter, CharterEpoch, CharterMember, MemberRole, OwnRevocation, Revocation, SignedEpoch};
use vatra_model::{EntryHash, LogId, MemberCode, NodeKey, Secret, Seq, WallMs};
use vatra_seal::{SealingKeys, public_key};

use crate::sim::rng;

/// A federation with one node per member.
#[derive(Debug)]
pub struct Federation {
    name: String,
    seed: u64,
    charter: Charter,
    sites: Vec<Site>,
}

/// The identity and configuration of one member's node.
#[derive(Clone, Debug)]
pub struct Site {
    /// Seed from which the node's secret key is derived.
    pub secret: [u8; 32],
    /// Public key of the node.
    pub key: NodeKey,
    /// The member that runs the node.
    pub member: MemberCode,
    /// The node certificate, signed with the member's root key.
    pub certificate: SignedCertificate,
    /// The charter in the node's configuration.
    pub charter: Charter,
    /// Secrets of the sealing keys that the node starts with.
    pub sealing: Vec<[u8; 32]>,
}

impl Federation {
    /// Creates a federation in which all `members` are founders.
    #[must_use]
    pub fn new(name: &str, seed: u64, members: usize) -> Federation {
        Federation::with_founders(name, seed, members, members)
    }

    /// Creates a federation whose first charter epoch lists only the first `founders` of its members.
    #[must_use]
    pub fn with_founders(name: &str, seed: u64, members: usize, founders: usize) -> Federation {
        let founding_members = (0..founders).map(|index| charter_member(name, seed, index)).collect();
        let epoch = CharterEpoch {
            epoch: 1,
            previous: [0; 32],
            federation: name.to_owned(),
            members: founding_members,
            revocations: Vec::new(),
            groups: Default::default(),
            retention: None,
        };
        let charter =
            Charter::from_first_epoch(sign_epoch(name, seed, members, epoch)).expect("all members have signed");
        let sites = (0..members).map(|index| site(name, seed, index, &charter)).collect();
        Federation { name: name.to_owned(), seed, charter, sites }
    }

    /// Returns the charter, including its newest epoch.
    #[must_use]
    pub fn charter(&self) -> &Charter {
        &self.charter
    }

    /// Returns the nodes, one per member.
    #[must_use]
    pub fn sites(&self) -> &[Site] {
        &self.sites
    }

    /// Appends an epoch, edited by `change` and signed by all members, and returns the new charter.
    pub fn next_epoch(&mut self, change: impl FnOnce(&mut CharterEpoch)) -> &Charter {
        let mut epoch = self.charter.current().clone();
        epoch.epoch += 1;
        epoch.previous = self.charter.hash();
        epoch.revocations = self.charter.own_revocations_for_epoch();
        change(&mut epoch);
        let signed = sign_epoch(&self.name, self.seed, self.sites.len(), epoch);
        self.charter.extend(signed).expect("all members have signed the successor of the last epoch");
        &self.charter
    }
}

impl Federation {
    /// Revokes a node's key with the root key of its own member, which needs no other signature.
    pub fn revoke_own_key(&mut self, site: usize, last_valid: Vec<(LogId, Seq, EntryHash)>) {
        let Site { member, key, .. } = self.sites[site];
        let revocation = Revocation { name: String::new(), only_of: None, key, last_valid };
        let root = root(&self.name, self.seed, site);
        let own = OwnRevocation::sign(self.charter.founding_hash(), member, revocation, &root)
            .expect("the revocation is within the log limit");
        self.charter.revoke(own).expect("the member's root key has signed");
    }

    /// Rotates the sealing key of a member and returns the new secret.
    pub fn rekey(&mut self, site: usize) -> [u8; 32] {
        let secret = rng::derive_bytes(self.seed, &hex::encode(self.charter.state_hash()));
        let root = root(&self.name, self.seed, site);
        self.charter
            .rekey(code(site), public_key(&secret), &root, WallMs(0))
            .expect("the member's root key has signed");
        secret
    }

    /// Certifies another member's node as a node of `member`, which needs no consent from its real owner.
    pub(crate) fn claim(&self, member: MemberCode, node: &NodeCertificate) -> SignedCertificate {
        let index = self.sites.iter().position(|site| site.member == member).expect("the member has a site");
        let claimed = NodeCertificate { member, serial: u64::MAX, ..node.clone() };
        claimed.sign(&root(&self.name, self.seed, index)).expect("the site and node names are valid")
    }
}

fn root(name: &str, seed: u64, index: usize) -> Secret {
    Secret::from_seed(&rng::derive_bytes(seed, &format!("{name} root {index}")))
}

impl Site {
    /// Returns the sealing keys that the node starts with.
    #[must_use]
    pub fn sealing_keys(&self) -> SealingKeys {
        SealingKeys::new(&self.sealing)
    }
}

fn sealing_secret(name: &str, seed: u64, index: usize) -> [u8; 32] {
    rng::derive_bytes(seed, &format!("{name} sealing {index}"))
}

fn code(index: usize) -> MemberCode {
    format!("M{index:02}").parse().expect("a letter and two digits form a valid member code")
}

fn charter_member(name: &str, seed: u64, index: usize) -> CharterMember {
    CharterMember {
        code: code(index),
        name: format!("Centre {index}"),
        role: MemberRole::Member,
        root: root(name, seed, index).root_key(),
        sealing: public_key(&sealing_secret(name, seed, index)),
        addresses: Vec::new(),
    }
}

fn sign_epoch(name: &str, seed: u64, members: usize, epoch: CharterEpoch) -> SignedEpoch {
    let mut signed = SignedEpoch::draft(epoch).expect("the epoch is valid");
    for index in 0..members {
        signed.sign(&root(name, seed, index));
    }
    signed
}

fn site(name: &str, seed: u64, index: usize, charter: &Charter) -> Site {
    let secret = rng::derive_bytes(seed, &format!("{name} node {index}"));
    let key = Secret::from_seed(&secret).node_key();
    let certificate = NodeCertificate {
        member: code(index),
        site: "site".into(),
        node: format!("node-{index}"),
        key,
        not_before: WallMs(0),
        serial: 1,
    };
    let certificate = certificate.sign(&root(name, seed, index)).expect("the site and node names are valid");
    Site {
        secret,
        key,
        member: code(index),
        certificate,
        charter: charter.clone(),
        sealing: vec![sealing_secret(name, seed, index)],
    }
}
