use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use vatra_config::directory::{
    PeerAddition, add_peer, certificate_text, read_certificate, remove_peer, set_peer,
};
use vatra_config::keys::Purpose;
use vatra_config::{NodeConfig, PeerDiscovery};
use vatra_protocol::charter::{Charter, Cutoff, MemberRole, Revocation};
use vatra_protocol::{ChangeId, MemberCode, NodeKey, WallMs};

use super::*;

const NOW: WallMs = WallMs(1_764_000_000_000);

fn code(text: &str) -> MemberCode {
    text.parse().unwrap()
}

fn members(home: &Path, codes: &[&str]) -> Vec<MemberKeys> {
    let make = |text: &&str| {
        MemberKeys::create(&home.join(text), code(text), "Centre", &[], Purpose::Real).unwrap()
    };
    codes.iter().map(make).collect()
}

#[test]
fn charter_requires_majority_of_full_members() {
    let home = tempfile::tempdir().unwrap();
    let keys = members(home.path(), &["UA", "LT", "PL", "NATO"]);
    let mut draft = CharterDraft::first("test");
    for (member, role) in keys.iter().zip([
        MemberRole::Member,
        MemberRole::Member,
        MemberRole::Member,
        MemberRole::Observer,
    ]) {
        draft.add(&member.public, role).unwrap();
    }

    assert_eq!(
        draft.votes().unwrap().to_string(),
        "0 of 2 required signatures"
    );

    draft.sign(&keys[0]).unwrap();
    draft.sign(&keys[0]).unwrap();
    assert_eq!(draft.votes().unwrap().have, 1, "each root key counts once");
    assert!(
        draft
            .sign(&keys[3])
            .unwrap_err()
            .to_string()
            .contains("NATO is not eligible to sign")
    );
    assert!(draft.finish().is_err());

    draft.sign(&keys[2]).unwrap();
    assert_eq!(draft.signers().unwrap(), [code("PL"), code("UA")]);
    let charter = draft.finish().unwrap();
    assert_eq!(charter.current().members.len(), 4);
}

#[test]
fn signatures_merge_across_draft_copies() {
    let home = tempfile::tempdir().unwrap();
    let keys = members(home.path(), &["UA", "LT", "PL"]);
    let path = home.path().join("draft");
    let mut draft = CharterDraft::first("test");
    for member in keys.iter() {
        draft.add(&member.public, MemberRole::Member).unwrap();
    }
    draft.write_new(&path).unwrap();
    let mut copies: Vec<CharterDraft> =
        (0..2).map(|_| CharterDraft::read(&path).unwrap()).collect();
    copies[0].sign(&keys[0]).unwrap();
    copies[1].sign(&keys[1]).unwrap();
    copies[1].replace(&path).unwrap();
    let second = CharterDraft::read(&path).unwrap();
    copies[0].merge(&second).unwrap();
    assert!(copies[0].finish().is_ok());

    let mut other = CharterDraft::first("other");
    for member in keys.iter() {
        other.add(&member.public, MemberRole::Member).unwrap();
    }
    other.sign(&keys[2]).unwrap();
    assert!(
        copies[0].merge(&other).is_err(),
        "copy has different contents"
    );
}

#[test]
fn signed_draft_cannot_be_modified() {
    let home = tempfile::tempdir().unwrap();
    let keys = members(home.path(), &["UA", "LT"]);
    let path = home.path().join("draft");
    let mut draft = CharterDraft::first("test");
    for member in keys.iter() {
        draft.add(&member.public, MemberRole::Member).unwrap();
    }

    draft.sign(&keys[0]).unwrap();
    assert!(
        draft
            .remove(code("LT"))
            .unwrap_err()
            .to_string()
            .contains("cannot change a signed draft")
    );

    draft.write_new(&path).unwrap();
    let text = fs::read_to_string(&path).unwrap();
    fs::write(
        &path,
        text.replace("name = \"Centre\"", "name = \"Center\""),
    )
    .unwrap();

    let error = format!("{:#}", CharterDraft::read(&path).unwrap_err());
    assert!(error.contains("modified after signing"), "{error}");
}

#[test]
fn next_epoch_is_signed_by_previous_epoch_members() {
    let home = tempfile::tempdir().unwrap();
    let keys = members(home.path(), &["UA", "LT", "PL"]);
    let mut first = CharterDraft::first("test");
    for member in keys[..2].iter() {
        first.add(&member.public, MemberRole::Member).unwrap();
    }
    for member in &keys[..2] {
        first.sign(member).unwrap();
    }
    let charter = Charter::decode(&first.finish().unwrap().encode()).unwrap();

    let path = home.path().join("second");
    let mut second = CharterDraft::after(charter);
    second.add(&keys[2].public, MemberRole::Member).unwrap();
    assert!(
        second
            .sign(&keys[2])
            .unwrap_err()
            .to_string()
            .contains("PL is not eligible to sign epoch 2")
    );
    second.sign(&keys[0]).unwrap();
    assert!(second.finish().is_err());
    second.write_new(&path).unwrap();
    let mut second = CharterDraft::read(&path).unwrap();
    second.sign(&keys[1]).unwrap();
    let charter = second.finish().unwrap();
    assert_eq!(charter.current().epoch, 2);
    assert_eq!(charter.current().members.len(), 3);
}

#[test]
fn last_mebibyte_of_the_charter_is_only_for_ending_access() {
    let home = tempfile::tempdir().unwrap();
    let keys = members(home.path(), &["UA", "LT"]);
    let mut first = CharterDraft::first("test");
    first.add(&keys[0].public, MemberRole::Member).unwrap();
    first.add(&keys[1].public, MemberRole::Observer).unwrap();
    first.sign(&keys[0]).unwrap();

    // Each statement takes 17 bytes.
    let statements = (0..(7 << 20) / 17).map(|number: u128| ChangeId(number.to_be_bytes()));
    let revocation = Revocation {
        key: NodeKey([1; 32]),
        name: String::new(),
        only_of: None,
        cutoff: Cutoff {
            statements: statements.collect(),
            ..Cutoff::default()
        },
    };
    let mut second = CharterDraft::after(first.finish().unwrap());
    second.revoke(revocation, &[]).unwrap();
    second.sign(&keys[0]).unwrap();

    let mut third = CharterDraft::after(second.finish().unwrap());
    third.set_grace(Some(60)).unwrap();
    let error = third.sign(&keys[0]).unwrap_err().to_string();
    assert!(
        error.contains("is reserved for epochs that revoke"),
        "{error}"
    );

    third.remove(code("LT")).unwrap();
    third.sign(&keys[0]).unwrap();
    third.finish().unwrap();
}

#[test]
fn topologies_yield_expected_neighbours() {
    let cases = [
        (Topology::Full, 3, vec![vec![1, 2], vec![0, 2], vec![0, 1]]),
        (
            Topology::Line,
            4,
            vec![vec![1], vec![0, 2], vec![1, 3], vec![2]],
        ),
        (
            Topology::Ring,
            4,
            vec![vec![1, 3], vec![0, 2], vec![1, 3], vec![0, 2]],
        ),
        (Topology::Ring, 2, vec![vec![1], vec![0]]),
        (
            Topology::Star,
            4,
            vec![vec![1, 2, 3], vec![0], vec![0], vec![0]],
        ),
        (Topology::Full, 1, vec![vec![]]),
    ];
    for (topology, count, expected) in cases {
        let actual: Vec<Vec<usize>> = (0..count)
            .map(|index| topology.neighbours(index, count))
            .collect();
        assert_eq!(actual, expected, "{topology:?} of {count}");
    }
}

fn plan(members: &[&str], nodes_per_site: usize) -> LabPlan {
    let members = members.iter().map(|text| code(text)).collect();
    LabPlan {
        members,
        nodes_per_site,
        base_port: 5000,
        host: "127.0.0.1".into(),
        topology: Topology::Full,
    }
}

#[test]
fn lab_has_expected_names_ports_and_modes() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("lab");
    let lab = plan(&["UA", "LT", "PL"], 2).create(&dir, NOW).unwrap();
    let names: Vec<&str> = lab.iter().map(|node| node.name.as_str()).collect();
    assert_eq!(names, ["ua-1", "ua-2", "lt-1", "lt-2", "pl-1", "pl-2"]);

    for (index, node) in lab.iter().enumerate() {
        let config = NodeConfig::load(&dir.join(&node.name)).unwrap();
        assert_eq!(usize::from(config.mesh.listen.port()), 5000 + 2 * index);
        assert_eq!(usize::from(config.api.listen.port()), 5000 + 2 * index + 1);
        assert_eq!(config.mesh.peers, PeerDiscovery::Charter);
        assert_eq!(config.peers.len(), 0);

        let member = config.charter.current().member(node.member).unwrap();
        assert!(
            member.addresses.contains(&node.mesh.to_string()),
            "{member:?}"
        );
        assert_eq!(config.key.purpose(), Purpose::Lab);

        for secret in ["node.key", "admin.token", "node.toml"] {
            let mode = fs::metadata(node.dir.join(secret))
                .unwrap()
                .permissions()
                .mode()
                & 0o7777;
            assert_eq!(mode, 0o600, "{secret}");
        }
    }
}

#[test]
fn lab_nodes_have_distinct_secrets() {
    let home = tempfile::tempdir().unwrap();
    let lab = plan(&["UA", "LT"], 1)
        .create(&home.path().join("lab"), NOW)
        .unwrap();
    for file in ["node.key", "admin.token"] {
        let read = |index: usize| fs::read(lab[index].dir.join(file)).unwrap();
        assert_ne!(read(0), read(1), "{file}");
    }

    let token = fs::read_to_string(lab[0].dir.join("admin.token")).unwrap();
    let config = fs::read_to_string(lab[0].dir.join("node.toml")).unwrap();
    assert!(
        !config.contains(token.trim()),
        "configuration must contain only the token's hash"
    );
}

#[test]
fn host_template_assigns_node_addresses() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("lab");
    LabPlan {
        host: "10.0.0.{}".into(),
        ..plan(&["UA", "LT"], 1)
    }
    .create(&dir, NOW)
    .unwrap();

    let config = NodeConfig::load(&dir.join("lt-1")).unwrap();
    assert_eq!(config.mesh.listen.to_string(), "10.0.0.2:5002");
    assert_eq!(config.api.listen.to_string(), "10.0.0.2:5003");
    assert_eq!(
        config.charter.current().members[1].addresses,
        ["10.0.0.1:5000"]
    );
}

#[test]
fn invalid_lab_plans_are_rejected_before_writing() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("lab");
    let bad = [
        (plan(&["UA", "UA"], 1), "listed twice"),
        (plan(&["UA"], 0), "must have 1 to 256 nodes"),
        (plan(&["UA"], 300), "must have 1 to 256 nodes"),
        (
            LabPlan {
                base_port: 65_534,
                ..plan(&["UA", "LT"], 1)
            },
            "needs ports 65534 to 65537",
        ),
        (
            LabPlan {
                base_port: 0,
                ..plan(&["UA"], 1)
            },
            "valid ports are 1 to 65535",
        ),
        (
            LabPlan {
                host: "node{}".into(),
                ..plan(&["UA"], 1)
            },
            "is not an IP address",
        ),
    ];
    for (plan, expected) in bad {
        let error = plan.create(&dir, NOW).unwrap_err().to_string();
        assert!(
            error.contains(expected),
            "{error:?} does not contain {expected:?}"
        );
        assert!(!dir.exists());
    }

    fs::create_dir(&dir).unwrap();
    fs::write(dir.join("something"), "").unwrap();
    assert!(
        plan(&["UA"], 1)
            .create(&dir, NOW)
            .unwrap_err()
            .to_string()
            .contains("is not empty")
    );
}

#[test]
fn peer_edits_preserve_rest_of_config() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("lab");
    let lab = LabPlan {
        topology: Topology::Line,
        ..plan(&["UA", "LT", "PL"], 1)
    }
    .create(&dir, NOW)
    .unwrap();
    let first = &lab[0];
    let last = &lab[2];
    let theirs = NodeConfig::load(&last.dir).unwrap();
    let file = home.path().join("pl-1.cert");
    fs::write(&file, certificate_text(&theirs.certificate, last.mesh)).unwrap();
    let certificate = read_certificate(&file).unwrap();
    assert_eq!(certificate, theirs.certificate);

    let before = fs::read_to_string(first.dir.join("node.toml")).unwrap();
    let peer = PeerAddition {
        certificate,
        address: Some(last.mesh.into()),
        dial: false,
    };
    add_peer(&first.dir, peer.clone()).unwrap();
    let after = fs::read_to_string(first.dir.join("node.toml")).unwrap();
    assert!(after.starts_with(&before));
    let config = NodeConfig::load(&first.dir).unwrap();
    assert_eq!(config.peers.len(), 2);
    assert!(!config.peers[1].dial);

    // Adding the same certificate again updates the existing peer.
    let moved = PeerAddition {
        address: Some("node.example.org:4100".parse().unwrap()),
        dial: true,
        ..peer
    };
    add_peer(&first.dir, moved).unwrap();
    let changed = fs::read_to_string(first.dir.join("node.toml")).unwrap();
    let line = |address: &str, dial: bool| format!("address = \"{address}\"\ndial = {dial}\n");
    assert_eq!(
        changed,
        after.replace(
            &line(&last.mesh.to_string(), false),
            &line("node.example.org:4100", true)
        )
    );

    // Reverting the address and removing the peer restores the original file.
    set_peer(
        &first.dir,
        theirs.certificate.certificate().key,
        Some(&last.mesh.into()),
        false,
    )
    .unwrap();
    assert_eq!(
        fs::read_to_string(first.dir.join("node.toml")).unwrap(),
        after
    );

    remove_peer(&first.dir, theirs.certificate.certificate()).unwrap();
    assert_eq!(
        fs::read_to_string(first.dir.join("node.toml")).unwrap(),
        before
    );

    let error = format!(
        "{:#}",
        remove_peer(&first.dir, theirs.certificate.certificate()).unwrap_err()
    );
    assert!(
        error.contains("has no separate [[peer]] table for pl-1"),
        "{error}"
    );
}

#[test]
fn peer_from_other_federation_is_rejected() {
    let home = tempfile::tempdir().unwrap();
    let ours = plan(&["UA", "LT"], 1)
        .create(&home.path().join("ours"), NOW)
        .unwrap();
    let theirs = plan(&["UA", "PL"], 1)
        .create(&home.path().join("theirs"), NOW)
        .unwrap();
    let certificate = NodeConfig::load(&theirs[0].dir).unwrap().certificate;
    let peer = PeerAddition {
        certificate,
        address: Some(theirs[0].mesh.into()),
        dial: true,
    };
    let error = format!("{:#}", add_peer(&ours[1].dir, peer).unwrap_err());
    assert!(
        error.contains("charter epoch 1 does not admit the peer"),
        "{error}"
    );
}

#[test]
fn existing_member_keys_are_not_overwritten() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("UA");
    let keys = members(home.path(), &["UA"]);
    let error = MemberKeys::create(&dir, code("UA"), "Centre", &[], Purpose::Real)
        .unwrap_err()
        .to_string();
    assert!(error.contains("already exists"), "{error}");
    assert_eq!(
        MemberKeys::load(&dir).unwrap().root.public(),
        keys[0].root.public()
    );
}
