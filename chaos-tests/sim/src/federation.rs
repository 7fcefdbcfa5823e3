//! Simulated federation: members, root keys, nodes and charter, all derived from the seed.

use vatra_protocol::certificate::{NodeCertificate, SignedCertificate};
use vatra_protocol::charter::{
    Charter, CharterEpoch, CharterMember, Cutoff, MemberCutoff, MemberRole, OwnRevocation,
    Revocation, SignedEpoch,
};
use vatra_protocol::{EntryHash, LogId, MemberCode, NodeKey, Secret, Seq, WallMs};
use vatra_seal::{SealingKeys, public_key};

use crate::rng;

/// A federation with one node per member, unless more are added.
#[derive(Debug)]
pub struct Federation {
    name: String,
    seed: u64,
    charter: Charter,
    sites: Vec<Site>,
    /// The current root key of each member, by member index.
    roots: Vec<Secret>,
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
        let founding_members = (0..founders)
            .map(|index| charter_member(name, seed, index))
            .collect();
        let epoch = CharterEpoch {
            epoch: 1,
            previous: [0; 32],
            federation: name.to_owned(),
            members: founding_members,
            revocations: Vec::new(),
            cutoffs: Vec::new(),
            groups: Default::default(),
            retention: None,
            grace_seconds: None,
            erasures: Default::default(),
            extensions: Default::default(),
            quota: Default::default(),
        };

        let roots: Vec<Secret> = (0..members).map(|index| root(name, seed, index)).collect();
        let charter =
            Charter::from_first_epoch(sign_epoch(&roots, epoch)).expect("all members have signed");
        let sites = (0..members)
            .map(|index| site(name, seed, index, &charter))
            .collect();
        Federation {
            name: name.to_owned(),
            seed,
            charter,
            sites,
            roots,
        }
    }

    /// Returns the charter, including its newest epoch.
    #[must_use]
    pub fn charter(&self) -> &Charter {
        &self.charter
    }

    /// Returns the initial nodes: one per member in member order, followed by those from [`Federation::add_site`].
    #[must_use]
    pub fn sites(&self) -> &[Site] {
        &self.sites
    }

    /// Appends an epoch, edited by `change` and signed by all members, and returns the new charter.
    ///
    /// If `change` states no member cutoffs, each one that the epoch requires keeps nothing.
    pub fn next_epoch(&mut self, change: impl FnOnce(&mut CharterEpoch)) -> &Charter {
        let mut epoch = self.charter.current().clone();
        epoch.epoch += 1;
        epoch.previous = self.charter.hash();
        epoch.revocations = self.charter.own_revocations_for_epoch();
        epoch.cutoffs.clear();
        change(&mut epoch);

        if epoch.cutoffs.is_empty() {
            let nothing = |member| MemberCutoff {
                member,
                trusted: Vec::new(),
                cutoff: Cutoff::default(),
            };
            epoch.cutoffs = epoch
                .members_to_cut_off(self.charter.current())
                .into_iter()
                .map(nothing)
                .collect();
        }

        let signed = sign_epoch(&self.roots, epoch);
        self.charter
            .extend(signed)
            .expect("all members have signed the successor of the last epoch");
        &self.charter
    }

    /// Adds another node to the member with index `member`, and returns the index of the new site.
    pub fn add_site(&mut self, member: usize) -> usize {
        let index = self.sites.len();
        self.sites.push(self.certify(
            &self.sites[member],
            &self.roots[member],
            format!("node-{index}"),
            &format!("site {index}"),
        ));
        index
    }

    /// Returns `site` with a new node key and the newest charter. `generation` distinguishes its successive keys.
    pub(crate) fn with_new_key(&self, site: &Site, generation: u64) -> Site {
        self.certify(
            site,
            self.root_of(site.member),
            site.certificate.certificate().node.clone(),
            &format!("{} {generation}", site.key),
        )
    }

    /// Returns another node of the member of `site`, certified with the root key with which that member was founded.
    pub(crate) fn certify_with_first_root(&self, site: &Site, number: u64) -> Site {
        let root = root(&self.name, self.seed, self.index_of(site.member));
        self.certify(
            site,
            &root,
            format!("thief-{number}"),
            &format!("thief {number} at {}", site.key),
        )
    }

    /// Returns a copy of `site` named `node`, with a key derived from `purpose` that `root` certifies.
    fn certify(&self, site: &Site, root: &Secret, node: String, purpose: &str) -> Site {
        let secret = rng::derive_bytes(self.seed, &format!("{} key of {purpose}", self.name));
        let key = Secret::from_seed(&secret).node_key();
        let certificate = NodeCertificate {
            node,
            key,
            ..site.certificate.certificate().clone()
        };
        let certificate = certificate
            .sign(root)
            .expect("the site and node names are valid");
        Site {
            secret,
            key,
            certificate,
            charter: self.charter.clone(),
            ..site.clone()
        }
    }

    /// Appends an epoch that gives a member a new root key and a new sealing key, and returns the sealing secret.
    pub(crate) fn replace_root(&mut self, cutoff: MemberCutoff) -> [u8; 32] {
        let purpose = format!(
            "{} {} after epoch {}",
            self.name,
            cutoff.member,
            self.charter.current().epoch
        );
        let [root, sealing] = ["root", "sealing"]
            .map(|key| rng::derive_bytes(self.seed, &format!("{purpose} {key}")));
        let index = self.index_of(cutoff.member);
        self.roots[index] = Secret::from_seed(&root);

        let keys = (self.roots[index].root_key(), public_key(&sealing));
        self.next_epoch(|epoch| {
            for listed in epoch
                .members
                .iter_mut()
                .filter(|listed| listed.code == cutoff.member)
            {
                (listed.root, listed.sealing) = keys.clone();
            }
            epoch.cutoffs = vec![cutoff];
        });
        sealing
    }

    /// Returns the charter listing with which the member with index `member` joins.
    pub(crate) fn listing(&self, member: usize) -> CharterMember {
        CharterMember {
            root: self.roots[member].root_key(),
            ..charter_member(&self.name, self.seed, member)
        }
    }

    /// Returns the index of `member`.
    pub(crate) fn index_of(&self, member: MemberCode) -> usize {
        self.sites
            .iter()
            .position(|site| site.member == member)
            .expect("the member has a site")
    }

    /// Returns the current root key of `member`.
    #[must_use]
    pub fn root_of(&self, member: MemberCode) -> &Secret {
        &self.roots[self.index_of(member)]
    }
}

impl Federation {
    /// Revokes a node's key with the root key of its own member, which needs no other signature.
    pub fn revoke_own_key(&mut self, site: usize, last_valid: Vec<(LogId, Seq, EntryHash)>) {
        let Site { member, key, .. } = self.sites[site];
        self.revoke_key_of(member, key, last_valid.into_iter().collect());
    }

    pub(crate) fn revoke_key_of(&mut self, member: MemberCode, key: NodeKey, cutoff: Cutoff) {
        let revocation = Revocation {
            name: String::new(),
            only_of: None,
            key,
            cutoff,
        };
        let own = OwnRevocation::sign(
            self.charter.founding_hash(),
            member,
            revocation,
            self.root_of(member),
        )
        .expect("the revocation has a valid name");
        self.charter
            .revoke(own)
            .expect("the member's root key has signed");
    }

    /// Rotates the sealing key of a member and returns the new secret.
    pub fn rekey(&mut self, site: usize) -> [u8; 32] {
        let secret = rng::derive_bytes(self.seed, &hex::encode(self.charter.state_hash()));
        self.charter
            .rekey(
                code(site),
                public_key(&secret),
                &self.roots[site],
                WallMs(0),
            )
            .expect("the member's root key has signed");
        secret
    }

    /// Certifies another member's node as a node of `member`, which needs no consent from its real owner.
    pub(crate) fn claim(&self, member: MemberCode, node: &NodeCertificate) -> SignedCertificate {
        let claimed = NodeCertificate {
            member,
            serial: u64::MAX,
            ..node.clone()
        };
        claimed
            .sign(self.root_of(member))
            .expect("the site and node names are valid")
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
    format!("M{index:02}")
        .parse()
        .expect("a letter and two digits form a valid member code")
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

fn sign_epoch(roots: &[Secret], epoch: CharterEpoch) -> SignedEpoch {
    let mut signed = SignedEpoch::draft(epoch).expect("the epoch is valid");
    for root in roots {
        signed.sign(root);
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
        is_relay: false,
    };

    let certificate = certificate
        .sign(&root(name, seed, index))
        .expect("the site and node names are valid");
    Site {
        secret,
        key,
        member: code(index),
        certificate,
        charter: charter.clone(),
        sealing: vec![sealing_secret(name, seed, index)],
    }
}
