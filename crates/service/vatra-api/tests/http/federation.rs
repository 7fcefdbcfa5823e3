//! A federation of two members, UA and LT, and the directories of its nodes.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::path::Path;

use vatra_config::directory::{NodePlan, mark_new_member};
use vatra_config::keys::{Key, KeyKind, Purpose};
use vatra_config::{EngineKind, NodeConfig, PeerDiscovery, sealing};
use vatra_protocol::charter::{
    Charter, CharterEpoch, CharterMember, MemberRole, Quota, SignedEpoch,
};
use vatra_protocol::{MemberCode, RootKey};

/// The keys of a member.
struct Member {
    code: MemberCode,
    root: Key,
    sealing: Key,
}

impl Member {
    fn new(code: &str) -> Member {
        Member {
            code: code.parse().unwrap(),
            root: Key::random(KeyKind::Root, Purpose::Lab).unwrap(),
            sealing: Key::random(KeyKind::Sealing, Purpose::Lab).unwrap(),
        }
    }

    /// Returns the member's entry in the charter. It has no addresses, so nodes link only if a test makes them.
    fn charter_entry(&self) -> CharterMember {
        CharterMember {
            code: self.code,
            name: format!("{} (test)", self.code),
            role: MemberRole::Member,
            root: RootKey(self.root.public()),
            sealing: vatra_seal::public_key(self.sealing.seed()),
            addresses: Vec::new(),
        }
    }
}

/// The members' keys and the charter that they have signed.
pub(crate) struct Federation {
    members: [Member; 2],
    charter: Charter,
}

impl Federation {
    pub(crate) fn new() -> Federation {
        Federation::with_quota(Quota::DEFAULT)
    }

    /// Creates a federation in which a member can store only 1 MiB.
    pub(crate) fn with_smallest_quota() -> Federation {
        Federation::with_quota(Quota {
            member_bytes: Quota::BYTES_MIN,
            node_bytes: Quota::BYTES_MIN,
        })
    }

    fn with_quota(quota: Quota) -> Federation {
        let members = ["LT", "UA"].map(Member::new);
        let codes = Vec::from_iter(members.iter().map(|member| member.code));
        let partners = codes.try_into().unwrap();
        let epoch = CharterEpoch {
            epoch: 1,
            previous: [0; 32],
            federation: "test".into(),
            members: members.iter().map(Member::charter_entry).collect(),
            revocations: Vec::new(),
            cutoffs: Vec::new(),
            groups: [("partners".to_owned(), partners)].into(),
            retention: None,
            grace_seconds: None,
            erasures: Default::default(),
            extensions: Default::default(),
            quota,
        };

        let mut signed = SignedEpoch::draft(epoch).unwrap();
        for member in &members {
            signed.sign(&member.root.secret());
        }

        let charter = Charter::from_first_epoch(signed).unwrap();
        Federation { members, charter }
    }

    /// Creates the directory of a node that is alone at its site, and loads its configuration.
    pub(crate) fn create_node(&self, dir: &Path, member: &str, site: &str) -> NodeConfig {
        let member = self
            .members
            .iter()
            .find(|it| it.code.as_str() == member)
            .unwrap();
        let plan = NodePlan {
            site: site.to_owned(),
            node: format!("{site}-1"),
            mesh: free_udp_address(),
            // The harness binds its own listener.
            api: (Ipv4Addr::LOCALHOST, 1).into(),
            peers: PeerDiscovery::Charter,
            charter: Some(self.charter.encode()),
            purpose: Purpose::Lab,
            engine: EngineKind::Redb,
            relay_only: false,
        };

        plan.create(dir, member.code, &member.root, vatra_runtime::clock::wall())
            .unwrap();
        sealing::add(dir, std::slice::from_ref(&member.sealing)).unwrap();
        mark_new_member(dir).unwrap();

        let mut config = NodeConfig::load(dir).unwrap();
        // Use only QUIC, because the TCP port with the same number may be taken.
        config.mesh.fallback = None;
        config
    }
}

fn free_udp_address() -> SocketAddr {
    UdpSocket::bind("127.0.0.1:0")
        .unwrap()
        .local_addr()
        .unwrap()
}
