//! Manual federation setup, step by step as an operator does it, using the real binary.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::program::{fail, succeed};

fn mode(path: PathBuf) -> u32 {
    fs::metadata(path)
        .expect("file exists")
        .permissions()
        .mode()
        & 0o7777
}

/// Creates three members and a charter signed by two of them.
fn federation(home: &Path) {
    for code in ["UA", "LT", "PL"] {
        succeed(
            home,
            &format!("member new --code {code} --name Centre-{code} --out {code}"),
        );
    }

    succeed(home, "charter new --federation test --out draft");
    succeed(
        home,
        "charter add draft UA/member.toml LT/member.toml PL/member.toml",
    );
    succeed(home, "charter sign draft --member UA");
    succeed(home, "charter sign draft --member PL");
    succeed(home, "charter apply draft --out charter.vatra");
}

#[test]
fn manual_setup_produces_valid_nodes() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    federation(home);
    for secret in ["UA/root.key", "UA/sealing.key"] {
        assert_eq!(mode(home.join(secret)), 0o600, "{secret}");
    }
    assert_eq!(mode(home.join("UA")), 0o700);
    let charter: Value =
        serde_json::from_str(&succeed(home, "charter show charter.vatra --json")).unwrap();
    assert_eq!(
        (&charter["epoch"], &charter["federation"]),
        (&1.into(), &"test".into())
    );
    let codes: Vec<&str> = charter["members"]
        .as_array()
        .unwrap()
        .iter()
        .map(|m| m["code"].as_str().unwrap())
        .collect();
    assert_eq!(codes, ["LT", "PL", "UA"]);

    for (index, code) in ["UA", "LT"].iter().enumerate() {
        let mesh = 4200 + 2 * index;
        let api = 4201 + 2 * index;
        succeed(
            home,
            &format!(
                "node init --member {code} --site main --node main-1 --dir {code}-node --mesh 127.0.0.1:{mesh} \
             --api 127.0.0.1:{api} --charter charter.vatra"
            ),
        );

        for secret in ["node.key", "admin.token", "node.toml"] {
            assert_eq!(
                mode(home.join(format!("{code}-node/{secret}"))),
                0o600,
                "{secret}"
            );
        }
    }

    fs::write(
        home.join("lt.cert"),
        succeed(home, "node show --dir LT-node"),
    )
    .unwrap();
    succeed(
        home,
        "peer add --dir UA-node --certificate lt.cert --address 127.0.0.1:4202 --no-dial",
    );

    for other in ["charter.vatra", "UA/root.key", "draft"] {
        let line = format!("peer add --dir UA-node --certificate {other} --address 127.0.0.1:4202");
        let error = fail(home, &line);
        assert!(error.contains(&format!("{other} is a ")), "{error}");
        assert!(
            error.contains(
                "expected a node certificate (printed by `vatra node show` on the other node)"
            ),
            "{error}"
        );
    }

    let summary = succeed(home, "node check --dir UA-node");
    assert!(
        summary.contains("ok: node main-1 of UA, charter epoch 1 of test with 3 members, 1 peers"),
        "{summary}"
    );
}

#[test]
fn charter_requires_majority_and_detects_tampering() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    for code in ["UA", "LT", "PL"] {
        succeed(
            home,
            &format!("member new --code {code} --name {code} --out {code}"),
        );
    }

    succeed(
        home,
        "charter new --federation test --member UA --member LT --member PL --out draft",
    );
    assert!(
        fail(home, "charter verify draft")
            .contains("0 of 2 required signatures; signed by no members")
    );

    succeed(home, "charter new --federation coup --out coup");
    for code in ["UA", "LT", "PL"] {
        succeed(home, &format!("charter add coup {code}/member.toml"));
    }

    for (draft, signer) in [("draft", "LT"), ("coup", "UA")] {
        succeed(home, &format!("charter sign {draft} --member {signer}"));
        let error = fail(home, &format!("charter apply {draft} --out charter.vatra"));
        let expected = format!("1 of 2 required signatures; signed by {signer}");
        assert!(error.contains(&expected), "{error}");
        assert!(!home.join("charter.vatra").exists());
    }

    // The signature has bound the keys of UA to the federation that was never founded.
    fs::remove_file(home.join("UA/federation.toml")).unwrap();

    let error = fail(home, "charter new --from draft --out third");
    assert!(
        error.contains("draft is a draft of epoch 1 of a charter")
            && error.contains("charter apply DRAFT --out"),
        "{error}"
    );

    // Signatures from separate copies are merged.
    succeed(
        home,
        "charter new --federation test --member UA --member LT --member PL --out copy",
    );
    succeed(home, "charter sign copy --member PL");
    assert!(
        succeed(home, "charter apply draft copy --out charter.vatra")
            .contains("2 of 2 required signatures")
    );
    assert!(succeed(home, "charter verify charter.vatra").contains("is valid"));

    let good = fs::read(home.join("charter.vatra")).unwrap();
    for offset in [10, good.len() / 2, good.len() - 1] {
        let mut bad = good.clone();
        bad[offset] ^= 1;
        fs::write(home.join("bad.vatra"), bad).unwrap();
        assert!(fail(home, "charter verify bad.vatra").contains("bad.vatra"));
    }

    // Only members of the current epoch can sign the next epoch.
    succeed(home, "member new --code EE --name Estonia --out EE");
    succeed(home, "charter new --from charter.vatra --out second");
    succeed(home, "charter add second EE/member.toml");
    assert!(
        fail(home, "charter sign second --member EE")
            .contains("EE is not eligible to sign epoch 2")
    );
    succeed(home, "charter sign second --member UA");
    assert!(
        fail(home, "charter add second EE/member.toml").contains("cannot change a signed draft")
    );
    succeed(home, "charter sign second --member LT");
    succeed(home, "charter apply second --out charter-2.vatra");
    assert!(succeed(home, "charter show charter-2.vatra").contains("epoch 2"));
}

#[test]
fn existing_files_and_readable_keys_are_rejected() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    federation(home);
    let root = fs::read(home.join("UA/root.key")).unwrap();
    assert!(fail(home, "member new --code UA --name UA --out UA").contains("already exists"));
    assert_eq!(fs::read(home.join("UA/root.key")).unwrap(), root);

    let init = "node init --member UA --site main --node main-1 --dir node --mesh 127.0.0.1:4200 --api 127.0.0.1:4201";
    succeed(home, init);
    let config = fs::read(home.join("node/node.toml")).unwrap();
    assert!(fail(home, init).contains("already exists"));
    assert_eq!(fs::read(home.join("node/node.toml")).unwrap(), config);
    assert!(
        fail(home, "node check --dir node").contains("charter.vatra"),
        "charter has not been installed yet"
    );

    fs::set_permissions(home.join("UA/root.key"), fs::Permissions::from_mode(0o644)).unwrap();
    let error = fail(home, "charter sign draft --member UA");
    assert!(
        error.contains("UA/root.key: mode 0644 allows access by other users; expected 0600"),
        "{error}"
    );

    fs::copy(home.join("charter.vatra"), home.join("node/charter.vatra")).unwrap();
    succeed(home, "node check --dir node");
    fs::set_permissions(
        home.join("node/node.key"),
        fs::Permissions::from_mode(0o640),
    )
    .unwrap();
    let error = fail(home, "node check --dir node");
    assert!(error.contains("node/node.key: mode 0640"), "{error}");
}

#[test]
fn plaintext_api_on_non_loopback_address_is_rejected() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    succeed(home, "member new --code UA --name UA --out UA");

    let init = "node init --member UA --site main --node main-1 --dir node --mesh 0.0.0.0:4200 --api 192.0.2.1:4201";
    assert!(fail(home, init).contains(
        "--api 192.0.2.1:4201: expected a loopback address, because this port has no TLS"
    ));
    assert!(!home.join("node").exists());
}

#[test]
fn config_error_names_file_line_key_and_expected_values() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    succeed(home, "lab new --members UA --dir lab --base-port 4300");

    let path = home.join("lab/ua-1/node.toml");
    let good = fs::read_to_string(&path).unwrap();
    fs::write(
        &path,
        good.replace("engine = \"redb\"", "engine = \"paper\""),
    )
    .unwrap();

    let line = 1 + good
        .lines()
        .position(|line| line.starts_with("engine"))
        .unwrap();

    let error = fail(home, "node check --dir lab/ua-1");
    let expected =
        format!("lab/ua-1/node.toml:{line}: store.engine: expected one of redb, sled, memory");
    assert!(error.contains(&expected), "{error}");
    assert!(fail(home, "node check --dir nowhere").contains("nowhere/node.toml"));
    assert!(fail(home, "node run --dir nowhere").contains("nowhere/node.toml"));
    assert!(
        fail(home, "node run --dir lab/ua-1 --log-format json").contains(&expected),
        "a node with an invalid configuration must not start"
    );
    assert!(fail(home, "fsck --dir lab/ua-1").contains(&expected));

    for (broken, word) in [
        (good.replacen("[mesh]", "[mesh]\ncolour = 1", 1), "colour"),
        (
            good.replacen("127.0.0.1:4300", "127.0.0.1:94300", 1),
            "listen",
        ),
        (good.replacen("member = \"UA", "member = \"LT", 1), "member"),
        (good.replacen("[node]", "[nodes]", 1), "nodes"),
        (format!("{good}\n["), "node.toml"),
        (String::new(), "node.toml"),
    ] {
        assert_ne!(broken, good, "{word}");
        fs::write(&path, broken).unwrap();
        for command in ["check", "run"] {
            let error = fail(home, &format!("node {command} --dir lab/ua-1"));
            assert!(error.contains("lab/ua-1/node.toml:"), "{command}: {error}");
            assert!(error.contains(word), "{command}: {word} in {error}");
        }
    }

    for broken in ["[node", "\u{0}", "[node]\nname = 5\n"] {
        fs::write(&path, broken).unwrap();
        assert!(
            fail(home, "node check --dir lab/ua-1").contains("lab/ua-1/node.toml:"),
            "{broken:?}"
        );
    }
}

#[test]
fn lab_has_expected_names_ports_and_peers() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    let line = "lab new --members UA,LT,PL --nodes-per-site 1 --dir lab --base-port 4400 --topology line --json";
    let lab: Value = serde_json::from_str(&succeed(home, line)).unwrap();
    let nodes = lab["nodes"].as_array().unwrap();
    for (index, name) in ["ua-1", "lt-1", "pl-1"].iter().enumerate() {
        assert_eq!(nodes[index]["node"], *name);
        let check = succeed(home, &format!("node check --dir lab/{name} --json"));
        let check: Value = serde_json::from_str(&check).unwrap();
        assert_eq!(check["mesh"], format!("127.0.0.1:{}", 4400 + 2 * index));
        assert_eq!(check["api"], format!("127.0.0.1:{}", 4401 + 2 * index));
        assert_eq!(check["peers"], if *name == "lt-1" { 2 } else { 1 });
        assert!(home.join(format!("lab/{name}/admin.token")).exists());
    }

    assert!(fail(home, line).contains("is not empty"));
}
