//! Tests of what a node accepts from a sibling that writes arbitrary sinks into the site's state.

use serde_json::json;
use vatra_config::directory::NodePlan;
use vatra_config::keys::{Key, KeyKind, Purpose};
use vatra_config::{EngineKind, PeerDiscovery, retirement, testing};
use vatra_protocol::charter::{Charter, Cutoff, OwnRevocation, Revocation};
use vatra_seal::{SealingKeys, public_key};

use super::*;

const OLD_KEY: [u8; 32] = [7; 32];
const NEW_KEY: [u8; 32] = [8; 32];

/// A site whose member's current sealing key is `NEW_KEY`.
struct TestSite {
    lab: tempfile::TempDir,
    root: Key,
    charter: Charter,
}

impl TestSite {
    fn new() -> TestSite {
        let lab = tempfile::tempdir().unwrap();
        let dirs = testing::lab(lab.path(), &["UA"], 4100, PeerDiscovery::Charter);
        let root = Key::load(&testing::root_key(lab.path(), "ua"), KeyKind::Root).unwrap();
        let NodeConfig {
            mut charter,
            member,
            ..
        } = NodeConfig::load(&dirs[0]).unwrap();
        charter
            .rekey(member, public_key(&NEW_KEY), &root.secret(), WallMs(1))
            .unwrap();
        TestSite { lab, root, charter }
    }

    fn node(&self, name: &str, keys: &[[u8; 32]]) -> SinkAuthority {
        let plan = NodePlan {
            relay_only: false,
            site: "ua".into(),
            node: name.into(),
            mesh: "127.0.0.1:4100".parse().unwrap(),
            api: "127.0.0.1:4101".parse().unwrap(),
            peers: PeerDiscovery::Charter,
            charter: Some(self.charter.encode()),
            purpose: Purpose::Lab,
            engine: EngineKind::Memory,
        };

        let dir = self.lab.path().join(name);
        plan.create(&dir, "UA".parse().unwrap(), &self.root, WallMs(1))
            .unwrap();

        let config = NodeConfig::load(&dir).unwrap();
        SinkAuthority {
            own: Arc::new(own_keys(&dir, &config.key)),
            config: Arc::new(config),
            trust: Arc::new(Trust::new(self.charter.clone())),
            sealing: SealingKeys::new(keys).settings_keys().collect(),
        }
    }

    fn revoke(&mut self, node: &SinkAuthority, is_retired: bool) {
        let mut revocation = Revocation {
            key: node.own[0].key,
            name: node.config.name.clone(),
            only_of: None,
            cutoff: Cutoff::default(),
        };
        if is_retired {
            retirement::mark(&mut revocation);
        }

        let founding = self.charter.founding_hash();
        let own = OwnRevocation::sign(
            founding,
            node.config.member,
            revocation,
            &self.root.secret(),
        );
        assert!(self.charter.revoke(own.unwrap()).unwrap());
    }
}

/// Returns a TLP:RED sink that `node` has written under the sealing key `key`, without any check.
fn sink(node: &SinkAuthority, key: Option<[u8; 32]>) -> Subscription {
    let config = json!({"kind": "webhook", "url": "https://soar.example/MARKER", "tlp": "red", "secrets": ["MARKER"]});
    let config: Connector = serde_json::from_value(config).unwrap();
    let mut sink = Subscription {
        version: Version::after(0, WallMs(5)),
        ..Subscription::default()
    };
    node.create(
        "soar",
        &mut sink,
        Vec::new(),
        &config,
        &node.config.api.tokens[0],
    );

    let settings = Settings::of(&sink).unwrap();
    node.sign(
        "soar",
        &mut sink,
        settings,
        &config,
        key.map(|key| public_key(&key).id()).unwrap_or_default(),
    );
    sink
}

#[test]
fn only_nodes_with_the_sealing_key_read_and_deliver_a_sink() {
    let site = TestSite::new();
    let first = site.node("a", &[NEW_KEY]);
    let second = site.node("b", &[NEW_KEY]);
    let keyless = site.node("keyless", &[]);
    let sink = sink(&first, Some(NEW_KEY));
    assert_eq!(
        [&first, &second, &keyless].map(|node| node.inspect("soar", &sink, false).rank),
        [2, 2, 0]
    );
    assert!(
        !codec::encode_serde(&sink)
            .windows(6)
            .any(|window| window == b"MARKER")
    );
}

#[test]
fn sink_written_or_altered_without_the_sealing_key_is_not_delivered() {
    let site = TestSite::new();
    let reader = site.node("a", &[NEW_KEY]);
    let keyless = site.node("keyless", &[]);
    let genuine = sink(&reader, Some(NEW_KEY));
    let mut paused = Subscription {
        paused: Some("by admin".into()),
        ..genuine.clone()
    };
    reader.authenticate(
        "soar",
        &mut paused,
        reader
            .inspect("soar", &genuine, false)
            .opened
            .as_ref()
            .unwrap(),
    );
    assert!(reader.inspect("soar", &paused, false).opened.is_some());

    let forgeries = [
        ("created without a key", sink(&keyless, None)),
        ("created with another key", sink(&keyless, Some(NEW_KEY))),
        (
            "replayed after its removal",
            Subscription {
                version: Version::after(9, WallMs(9)),
                ..genuine.clone()
            },
        ),
        (
            "resumed",
            Subscription {
                paused: None,
                ..paused
            },
        ),
        (
            "given a filter",
            Subscription {
                settings: genuine.settings.replace("[]", r#"["tlp=red"]"#),
                ..genuine.clone()
            },
        ),
    ];
    for (description, forged) in forgeries {
        assert_eq!(
            reader.inspect("soar", &forged, false).rank,
            0,
            "{description}"
        );
    }

    assert_eq!(reader.inspect("other", &genuine, false).rank, 0, "renamed");
}

#[test]
fn reading_node_cannot_name_another_node_as_creator() {
    let site = TestSite::new();
    let honest = site.node("a", &[NEW_KEY]);
    let mut thief = site.node("b", &[NEW_KEY]);
    Arc::make_mut(&mut thief.config).certificate = honest.config.certificate.clone();
    assert!(
        honest
            .inspect("soar", &sink(&thief, Some(NEW_KEY)), false)
            .opened
            .is_none()
    );
}

#[test]
fn creator_pauses_sink_of_revoked_token_even_without_the_sealing_key() {
    let site = TestSite::new();
    let mut creator = site.node("a", &[NEW_KEY]);
    let other = site.node("b", &[NEW_KEY]);
    let sink = sink(&creator, Some(NEW_KEY));
    creator.sealing.clear();
    assert!(
        creator
            .revision("soar", &sink, &creator.inspect("soar", &sink, false))
            .is_none()
    );

    Arc::make_mut(&mut creator.config).api.tokens[0].sha256 = [0; 32];
    let paused = creator
        .revision("soar", &sink, &creator.inspect("soar", &sink, false))
        .unwrap();
    let inspection = other.inspect("soar", &paused, true);
    assert_eq!(inspection.rank, 0);
    assert_eq!(inspection.hold.as_deref(), Some(TOKEN_REVOKED));
}

#[test]
fn replaced_sealing_key_authorises_no_new_sink() {
    let site = TestSite::new();
    let reader = site.node("a", &[OLD_KEY, NEW_KEY]);
    let demoted = site.node("b", &[OLD_KEY]);
    let sink = sink(&demoted, Some(OLD_KEY));
    let unknown = reader.inspect("soar", &sink, false);
    assert!(unknown.rank == 0 && reader.revision("soar", &sink, &unknown).is_none());

    // A sink that the node accepted before the key was replaced moves to the new key.
    let moved = reader
        .revision("soar", &sink, &reader.inspect("soar", &sink, true))
        .unwrap();
    assert_eq!(
        site.node("c", &[NEW_KEY])
            .inspect("soar", &moved, false)
            .rank,
        2
    );
    assert!(demoted.inspect("soar", &moved, true).opened.is_none());
}

#[test]
fn sink_is_inherited_only_from_a_retired_node() {
    for is_retired in [true, false] {
        let mut site = TestSite::new();
        let old = site.node("old", &[NEW_KEY]);
        let sink = sink(&old, Some(NEW_KEY));
        site.revoke(&old, is_retired);

        let heir = site.node("heir", &[NEW_KEY]);
        let inspection = heir.inspect("soar", &sink, true);
        assert_eq!(inspection.hold.is_none(), is_retired);

        let revised = heir.revision("soar", &sink, &inspection);
        assert_eq!(revised.is_some(), is_retired);
        let Some(inherited) = revised else {
            continue;
        };

        // Neither of these has the token that created the sink.
        for node in [&heir, &site.node("later", &[NEW_KEY])] {
            let inspection = node.inspect("soar", &inherited, false);
            assert_eq!((inspection.rank, &*inspection.creator), (2, "heir"));
            assert!(node.revision("soar", &inherited, &inspection).is_none());
        }

        let mut sibling = site.node("sibling", &[NEW_KEY]);
        let token = hex::encode(old.config.api.tokens[0].sha256);
        Arc::make_mut(&mut sibling.config)
            .api
            .revoked_hashes
            .insert(token);
        let hold = sibling.inspect("soar", &inherited, true).hold;
        assert_eq!(hold.as_deref(), Some(TOKEN_REVOKED));
    }
}

#[test]
fn inherited_sink_pauses_when_any_predecessor_turns_out_stolen() {
    for stolen in 0..2 {
        let mut site = TestSite::new();
        let mut owners = vec![site.node("first", &[NEW_KEY])];
        let mut sink = sink(&owners[0], Some(NEW_KEY));
        for name in ["second", "third"] {
            site.revoke(owners.last().unwrap(), true);
            let heir = site.node(name, &[NEW_KEY]);
            let inspection = heir.inspect("soar", &sink, true);
            sink = heir.revision("soar", &sink, &inspection).unwrap();
            owners.push(heir);
        }
        assert_eq!(owners[2].inspect("soar", &sink, true).rank, 2);

        // The correction keeps the same entries as the first revocation.
        site.revoke(&owners[stolen], false);
        let informed = site.node("informed", &[NEW_KEY]);
        let inspection = informed.inspect("soar", &sink, true);
        assert_eq!(inspection.hold.as_deref(), Some(PREDECESSOR_STOLEN));

        // The last heir's charter lacks the correction.
        let paused = informed.revision("soar", &sink, &inspection).unwrap();
        for node in [&informed, &owners[2]] {
            let inspection = node.inspect("soar", &paused, true);
            assert_eq!(inspection.hold.as_deref(), Some(PREDECESSOR_STOLEN));
            assert!(node.revision("soar", &paused, &inspection).is_none());
        }
    }
}

#[test]
fn sink_that_a_retired_key_signs_later_is_never_inherited() {
    let mut site = TestSite::new();
    let old = site.node("old", &[NEW_KEY]);
    site.revoke(&old, true);
    let heir = site.node("heir", &[NEW_KEY]);
    let sink = sink(&old, Some(NEW_KEY));

    let inspection = Arc::new(heir.inspect("soar", &sink, false));
    assert!(inspection.hold.is_some() && heir.revision("soar", &sink, &inspection).is_none());

    let inspector = SinkInspector::new(&heir.config);
    assert_eq!(
        inspector.update_accepted(&[("soar".to_owned(), sink, inspection)]),
        None
    );
}
