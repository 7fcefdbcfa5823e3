//! Test support: creates the directories of a small federation of nodes.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use vatra_protocol::charter::{
    Charter, CharterEpoch, CharterMember, MemberRole, SealingPublicKey, SignedEpoch,
};
use vatra_protocol::{MemberCode, RootKey, WallMs};

use crate::directory::{NodePlan, PeerAddition, add_peers, create_private_dir, mark_new_member};
use crate::keys::{Key, KeyKind, Purpose};
use crate::{EngineKind, PeerDiscovery};

/// Returns the path of a member's root key in a lab.
pub fn root_key(lab: &Path, member: &str) -> PathBuf {
    lab.join(format!("{member}.root.key"))
}

/// Creates a lab with one node per member (`ua-1` and so on) and returns the node directories.
///
/// Node `i` listens on port `first_port + 2i` and serves its API on the next port. With `PeerDiscovery::Listed`, adjacent
/// nodes list each other as peers.
pub fn lab(lab: &Path, members: &[&str], first_port: u16, peers: PeerDiscovery) -> Vec<PathBuf> {
    create_private_dir(lab).expect("lab directory is created");
    let codes: Vec<MemberCode> = members
        .iter()
        .map(|code| code.parse().expect("member code is valid"))
        .collect();
    let names: Vec<String> = members.iter().map(|code| code.to_lowercase()).collect();
    let key = |name: &String| {
        Key::create(&root_key(lab, name), KeyKind::Root, Purpose::Lab).expect("root key is created")
    };
    let roots: Vec<Key> = names.iter().map(key).collect();

    let address = |port: usize| -> SocketAddr {
        (
            std::net::Ipv4Addr::LOCALHOST,
            first_port + u16::try_from(port).expect("port offset fits in u16"),
        )
            .into()
    };
    let member = |index: usize| CharterMember {
        code: codes[index],
        name: format!("{} (lab)", codes[index]),
        role: MemberRole::Member,
        root: RootKey(roots[index].public()),
        sealing: SealingPublicKey::new([1; _]),
        addresses: vec![address(2 * index).to_string()],
    };

    let mut epoch = CharterEpoch {
        epoch: 1,
        previous: [0; 32],
        federation: "lab".into(),
        members: (0..codes.len()).map(member).collect(),
        revocations: Vec::new(),
        cutoffs: Vec::new(),
        groups: Default::default(),
        retention: None,
        grace_seconds: None,
        erasures: Default::default(),
        extensions: Default::default(),
        quota: Default::default(),
    };
    epoch.members.sort_by_key(|member| member.code);

    let mut signed = SignedEpoch::draft(epoch).expect("epoch is valid");
    for root in &roots {
        signed.sign(&root.secret());
    }

    let charter = Charter::from_first_epoch(signed)
        .expect("all members have signed")
        .encode();
    let dirs: Vec<PathBuf> = names
        .iter()
        .map(|name| lab.join(format!("{name}-1")))
        .collect();
    let node = |index: usize| {
        let plan = NodePlan {
            relay_only: false,
            site: names[index].clone(),
            node: format!("{}-1", names[index]),
            mesh: address(2 * index),
            api: address(2 * index + 1),
            peers,
            charter: Some(charter.clone()),
            purpose: Purpose::Lab,
            engine: EngineKind::Redb,
        };

        let certificate = plan.create(
            &dirs[index],
            codes[index],
            &roots[index],
            WallMs(1_764_000_000_000),
        );
        mark_new_member(&dirs[index]).expect("node directory is writable");

        PeerAddition {
            certificate: certificate.expect("node is created"),
            address: Some(plan.mesh.into()),
            dial: true,
        }
    };

    let nodes: Vec<PeerAddition> = (0..codes.len()).map(node).collect();
    if peers == PeerDiscovery::Listed {
        for (index, dir) in dirs.iter().enumerate() {
            let neighbours = (0..nodes.len()).filter(|other| other.abs_diff(index) == 1);
            add_peers(
                dir,
                &neighbours
                    .map(|other| nodes[other].clone())
                    .collect::<Vec<_>>(),
            )
            .expect("peers are added");
        }
    }

    dirs
}
