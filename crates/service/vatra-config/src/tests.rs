use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};

use serde_json::Value;

use super::*;
use crate::keys::Purpose;
use crate::testing;

/// Creates a lab of two peered nodes and returns the directory of the first.
fn lab() -> (tempfile::TempDir, PathBuf) {
    let home = tempfile::tempdir().unwrap();
    let dir = testing::lab(
        &home.path().join("lab"),
        &["UA", "LT"],
        4100,
        PeerDiscovery::Listed,
    )
    .remove(0);
    (home, dir)
}

/// Temporarily replaces text in the node's configuration and returns the resulting load error.
fn load_error(dir: &Path, from: &str, to: &str) -> String {
    let path = dir.join(CONFIG_FILE);
    let good = fs::read_to_string(&path).unwrap();
    assert!(good.contains(from), "{from:?} is not in\n{good}");
    fs::write(&path, good.replacen(from, to, 1)).unwrap();
    let error = NodeConfig::load(dir).map(|_| ()).unwrap_err();
    fs::write(&path, good).unwrap();
    format!("{error:#}")
}

#[test]
fn configured_tokens_file_must_exist() {
    let (_home, dir) = lab();
    let error = load_error(&dir, "[api]\n", "[api]\ntokens_file = 'site/tokens.toml'\n");
    assert!(error.contains("api.tokens_file: No such file"), "{error}");
}

#[test]
fn configured_tokens_file_must_list_a_token_unless_the_configuration_does() {
    let (_home, dir) = lab();
    fs::write(dir.join("site.toml"), "# No tokens.\n").unwrap();
    let path = dir.join(CONFIG_FILE);
    let text = fs::read_to_string(&path).unwrap();
    let text = text.replace("[api]\n", "[api]\ntokens_file = 'site.toml'\n");
    fs::write(&path, &text).unwrap();
    NodeConfig::load(&dir).unwrap();

    let table = &text[text.find("\n[[api.token]]").unwrap() + 1..];
    let end = table.find("\n[").unwrap_or(table.len());
    let error = load_error(&dir, &table[..end], "");
    assert!(
        error.contains("api.tokens_file") && error.contains("lists no token"),
        "{error}"
    );
}

#[test]
fn invalid_mesh_settings_are_rejected_without_showing_password() {
    let (_home, dir) = lab();
    let error = load_error(
        &dir,
        "[mesh]\n",
        "[mesh]\nproxy = 'socks5://user:s3cret@proxy.example:1080'\n",
    );
    assert!(
        error.contains("mesh.proxy") && error.contains("HTTP proxy") && !error.contains("s3cret"),
        "{error}"
    );

    for value in [
        r#""http://DOM\user:s3cret@p:1""#,
        "http://user:s3cret@p:1",
        "['http://user:s3cret@p:1']",
    ] {
        let error = load_error(&dir, "[mesh]\n", &format!("[mesh]\nproxy = {value}\n"));
        assert!(
            error.contains("proxy") && !error.contains("s3cret"),
            "{error}"
        );
    }

    let error = load_error(
        &dir,
        "[mesh]\n",
        "[mesh]\nreverse_proxies = ['proxy.example']\n",
    );
    assert!(
        error.contains("mesh.reverse_proxies") && error.contains("expected an IP address"),
        "{error}"
    );
}

/// Puts `content` at `path` in the way of Kubernetes: read-only, readable by the group and behind symbolic links.
fn mount_secret(path: &Path, content: &[u8]) {
    let (dir, name) = (path.parent().unwrap(), path.file_name().unwrap());
    if !dir.join("..data").exists() {
        fs::create_dir_all(dir.join("..1")).unwrap();
        symlink("..1", dir.join("..data")).unwrap();
    }

    let target = Path::new("..data").join(name);
    fs::write(dir.join(&target), content).unwrap();
    fs::set_permissions(dir.join(&target), fs::Permissions::from_mode(0o440)).unwrap();
    let _may_be_absent = fs::remove_file(path);
    symlink(target, path).unwrap();
}

#[test]
fn secrets_load_from_kubernetes_volume() {
    let (_home, dir) = lab();
    let sealing_key = Key::random(KeyKind::Sealing, Purpose::Lab).unwrap();
    sealing::add(&dir, &[sealing_key]).unwrap();
    let mut keys = sealing::files_in(&dir.join(layout::SEALING_DIR)).unwrap();
    keys.push(dir.join(KEY_FILE));
    for key in keys {
        mount_secret(&key, &fs::read(&key).unwrap());
    }

    let proxy_url = "http://user:s3cret@proxy.example:3128";
    mount_secret(&dir.join("secrets/proxy"), proxy_url.as_bytes());
    mount_secret(&dir.join("secrets/oidc"), b"s3cret\n");
    let text = fs::read_to_string(dir.join(CONFIG_FILE)).unwrap();
    let text = text.replace("[mesh]\n", "[mesh]\nproxy_file = 'secrets/proxy'\n")
        + "[api.oidc]\nissuer = 'https://id.example'\nclient_id = 'vatra'\nredirect_url = 'https://node.example/'\n\
           client_secret_file = 'secrets/oidc'\n[[api.oidc.group]]\nname = 'desk'\nrole = 'operator'\n";
    fs::write(dir.join(CONFIG_FILE), text).unwrap();

    let config = NodeConfig::load(&dir).unwrap();
    let proxy = vatra_transport::Proxy::new(proxy_url, "").unwrap();
    assert_eq!(config.sealing.keys.public().count(), 1);
    assert_eq!(
        config.mesh.fallback.unwrap().proxy,
        ProxySetting::Configured(Box::new(proxy))
    );
    assert_eq!(
        config.api.oidc.unwrap().client_secret.as_deref(),
        Some("s3cret")
    );

    let file = ConfigFile::read(&dir).unwrap();
    let backed_up = Vec::from_iter(file.referenced_files());
    assert_eq!(backed_up, ["secrets/proxy", "secrets/oidc"].map(Path::new));

    fs::remove_dir_all(dir.join("secrets")).unwrap();
    assert!(NodeConfig::load(&dir).is_err());
    NodeConfig::load_archived(&dir).unwrap();
}

#[test]
fn unusable_secret_file_is_rejected_without_showing_secret() {
    let (_home, dir) = lab();
    let url = "http://user:s3cret@proxy.example:3128";
    let too_long = "s3cret".repeat(secret_file::BYTES_MAX);
    let cases = [
        (url, 0o644, "", "mode 0644"),
        (url, 0o600, "proxy = ''\n", "mesh.proxy is also set"),
        ("\n", 0o600, "", "the file is empty"),
        (&too_long, 0o600, "", "exceeds the limit"),
        ("socks5://user:s3cret@p:1", 0o600, "", "HTTP proxy"),
    ];

    for (content, mode, inline, expected) in cases {
        let path = dir.join("proxy");
        fs::write(&path, content).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();

        let settings = format!("[mesh]\nproxy_file = 'proxy'\n{inline}");
        let error = load_error(&dir, "[mesh]\n", &settings);
        assert!(
            error.contains(expected) && !error.contains("s3cret"),
            "{error}"
        );
    }
}

#[test]
fn lab_node_loads_with_defaults() {
    let (_home, dir) = lab();
    let config = NodeConfig::load(&dir).unwrap();
    assert_eq!(config.name.as_str(), "ua-1");
    assert_eq!(config.site.as_str(), "ua");
    assert_eq!(config.member.as_str(), "UA");

    let fallback = Some(FallbackSettings {
        proxy: ProxySetting::Environment,
        ca_file: None,
        reverse_proxies: vec![],
        tls: None,
    });

    let listen = "127.0.0.1:4100".parse().unwrap();
    assert_eq!(
        config.mesh,
        MeshConfig {
            listen,
            peers: PeerDiscovery::Listed,
            announces_lan: true,
            is_metered: false,
            fallback
        }
    );
    assert_eq!(config.api.listen.to_string(), "127.0.0.1:4101");
    assert_eq!(config.api.tokens.len(), 1);
    assert_eq!(config.api.tokens[0].role, TokenRole::Admin);
    assert_eq!(config.api.tokens[0].tlp, Tlp::Red);

    let store = StoreConfig {
        path: dir.join("store"),
        engine: EngineKind::Redb,
        cache_mib: 8,
    };
    assert_eq!(config.store, store);
    assert_eq!(
        config.limits,
        LimitsConfig {
            links: 64,
            origin_entries_per_second: 200,
            subscribers: 4096,
            bundle_mib: 256
        }
    );
    assert_eq!(config.peers.len(), 1);
    assert!(config.peers[0].dial);
    assert_eq!(
        config.peers[0].address.as_ref().unwrap().to_string(),
        "127.0.0.1:4102"
    );
    assert!(config.warnings.is_empty());
    assert_eq!(config.charter.current().epoch, 1);
    assert_eq!(config.key.public(), config.certificate.certificate().key.0);
}

#[test]
fn errors_name_file_line_key_and_expected_values() {
    let (_home, dir) = lab();
    let mesh = "[mesh]\nlisten = \"127.0.0.1:4100\"";
    let cases = [
        (
            "engine = \"redb\"",
            "engine = \"rocks\"",
            "store.engine: expected one of redb, sled, memory",
        ),
        (
            "cache_mib = 8",
            "cache_mib = 4",
            "store.cache_mib: expected a number from 8 to 65536",
        ),
        (
            "cache_mib = 8",
            "cache_mib = \"64\"",
            "store.cache_mib: expected an integer from 8 to 65536, without quotes",
        ),
        (
            "[store]",
            "[limits]\nlinks = 6.5\n[store]",
            "limits.links: expected an integer from 1 to 64",
        ),
        (
            "engine = \"redb\"",
            "engine = 5",
            "store.engine: invalid value; expected a quoted string",
        ),
        (
            "[api]\n",
            "[api]\norigins = 1\n",
            "api.origins: invalid value; expected a sequence",
        ),
        (
            "[api]\n",
            "[api]\norigins = [\"https://a.example\", \"https://b.example/\"]\n",
            "api.origins: expected an origin such as https://console.example",
        ),
        (
            "cache_mib = 8",
            "cash_mib = 64",
            "store.cash_mib: unknown key; expected `engine` or `cache_mib`",
        ),
        (
            "role = \"admin\"",
            "role = \"root\"",
            "api.token.role: expected one of alarm-sender, verifier, constituent, subscriber, contributor, operator, admin",
        ),
        (
            "[store]",
            "[api.oidc]\nissuer = 'https://id.example'\nclient_id = 'vatra'\nredirect_url = 'https://node.example/'\n\
             [[api.oidc.group]]\nname = 'desk'\nrole = \"verifier\"\n[store]",
            "api.oidc.group.role: expected one of subscriber, contributor, operator, admin",
        ),
        (
            "tlp = \"red\"",
            "tlp = \"white\"",
            "api.token.tlp: expected one of clear, green, amber, amber+strict, red",
        ),
        (
            "sha256 = \"",
            "sha256 = \"zz",
            "api.token.sha256: expected the SHA-256",
        ),
        (
            mesh,
            "[mesh]\nlisten = \"localhost:4100\"",
            "mesh.listen: expected an IP address and a non-zero port",
        ),
        (
            mesh,
            "[mesh]\nlisten = \"127.0.0.1:0\"",
            "mesh.listen: expected an IP address and a non-zero port",
        ),
        (
            "name = \"ua-1\"",
            "name = \"ua-2\"",
            "node.name: the certificate is for node \"ua-1\"",
        ),
        (
            "site = \"ua\"",
            "site = \"UA\"",
            "node.site: the certificate is for site \"ua\"",
        ),
        (
            "member = \"UA\"",
            "member = \"LT\"",
            "node.member: the certificate is for member UA",
        ),
        (
            "certificate = \"",
            "certificate = \"!",
            "node.certificate: invalid base64",
        ),
        (
            "[store]",
            "[limits]\nlinks = 65\n[store]",
            "limits.links: expected a number from 1 to 64",
        ),
        (
            "[store]",
            "[log]\nlevel = \"loud\"\n[store]",
            "log.level: expected one of error, warn, info, debug, trace",
        ),
        ("[store]", "[shop]\n[store]", "[shop]: unknown key"),
        (
            "listen = \"127.0.0.1:4101\"\n",
            "",
            "missing field `listen`",
        ),
    ];

    for (from, to, expected) in cases {
        let error = load_error(&dir, from, to);
        assert!(error.contains("node.toml:"), "{error}");
        assert!(
            error.contains(expected),
            "{error:?} does not contain {expected:?}"
        );

        let line = error
            .split("node.toml:")
            .nth(1)
            .and_then(|rest| rest.split(':').next());
        assert!(
            line.is_some_and(|line| line.parse::<usize>().is_ok_and(|line| line > 0)),
            "{error}"
        );
    }
}

/// Returns every key of the configuration's `schema` below `table`, each with the header of its table.
fn keys_of(root: &Value, schema: &Value, table: &str, header: &str) -> Vec<(String, String)> {
    let mut keys = Vec::new();
    for (key, property) in schema["properties"].as_object().into_iter().flatten() {
        keys.push((header.to_owned(), key.clone()));

        let text = property.to_string();
        let Some((_, rest)) = text.split_once("#/$defs/") else {
            continue;
        };
        let definition = &root["$defs"][rest.split('"').next().unwrap()];

        let path = format!("{table}.{key}");
        let path = path.trim_start_matches('.');
        let header = match property.get("items") {
            Some(_) => format!("[[{path}]]"),
            None => format!("[{path}]"),
        };
        keys.extend(keys_of(root, definition, path, &header));
    }

    keys
}

#[test]
fn no_error_or_warning_quotes_a_value() {
    const SECRET: &str = "S3cretT0ken_-x";
    const OPTIONAL_TABLES: &str = "\n[api.tls]\nlisten = '0.0.0.0:4443'\ncertificate_file = 'a'\nkey_file = 'b'\n\
        [mesh.tls]\nlisten = '0.0.0.0:443'\ncertificate_file = 'a'\nkey_file = 'b'\n\
        [api.oidc]\nissuer = 'https://id.example'\nclient_id = 'vatra'\nredirect_url = 'https://node.example/'\n\
        [[api.oidc.group]]\nname = 'desk'\nrole = 'admin'\n";

    let (_home, dir) = lab();
    let path = dir.join(CONFIG_FILE);
    let good = fs::read_to_string(&path).unwrap() + OPTIONAL_TABLES;

    let schema = schemars::schema_for!(schema::Raw).to_value();
    let mut keys = keys_of(&schema, &schema, "", "");
    keys.retain(|(header, _)| !header.is_empty());
    assert!(keys.contains(&("[[api.token]]".to_owned(), "sha256".to_owned())));

    let mut reports = 0;
    for (header, key) in keys {
        let (before, table) = good
            .split_once(&format!("{header}\n"))
            .unwrap_or((&good, ""));
        let end = table.find("\n[").map_or(table.len(), |at| at + 1);
        let others = table[..end]
            .lines()
            .filter(|line| !line.starts_with(&format!("{key} =")));
        let others = Vec::from_iter(others).join("\n");

        for line in [
            format!("{key} = '{SECRET}'"),
            format!("{key} = {SECRET}"),
            format!("{key} = '{SECRET}"),
            format!("{key} = '{}'", SECRET.repeat(30)),
            format!("{key} = ['{SECRET}']"),
            format!("{key} = [\n['{SECRET}'],\n]"),
            format!("{key} = [\n'{SECRET}=', 1,\n]"),
            format!("{key} = {{ {SECRET} = '{SECRET}' }}"),
            format!("{SECRET} = '{key}'"),
            format!("{SECRET}=="),
        ] {
            fs::write(
                &path,
                format!("{before}{header}\n{line}\n{others}\n{}", &table[end..]),
            )
            .unwrap();

            let report = match NodeConfig::load(&dir) {
                Ok(config) => problems_of(&config),
                Err(error) => format!("{error:#}"),
            };
            assert!(
                !report.to_lowercase().contains("s3cret"),
                "{header} {line}: {report}"
            );
            reports += usize::from(report.contains(&key));
        }
    }

    assert!(reports > 300, "only {reports} reports name their key");
}

/// Returns what a node reports about a configuration that it has loaded.
fn problems_of(config: &NodeConfig) -> String {
    let mut problems = config.warnings.clone();
    let mut listeners = Vec::from_iter(&config.api.tls);
    if let Some(fallback) = &config.mesh.fallback {
        listeners.extend(&fallback.tls);
        if fallback.ca_file.is_some() {
            problems.extend(fallback.load().err().map(|error| format!("{error:#}")));
        }
    }

    problems.extend(listeners.iter().filter_map(|tls| tls.certificate.error()));
    problems.join("\n")
}

#[test]
fn error_reports_line_of_value() {
    let (_home, dir) = lab();
    let text = fs::read_to_string(dir.join(CONFIG_FILE)).unwrap();
    let line = 1 + text
        .lines()
        .position(|line| line.starts_with("engine"))
        .unwrap();
    let error = load_error(&dir, "engine = \"redb\"", "engine = \"rocks\"");
    assert!(error.contains(&format!("node.toml:{line}: ")), "{error}");
}

#[test]
fn only_lab_node_may_serve_plaintext_beyond_loopback() {
    let (_home, dir) = lab();
    let listen = "listen = \"127.0.0.1:4101\"";
    let path = dir.join(CONFIG_FILE);
    let good = fs::read_to_string(&path).unwrap();
    fs::write(&path, good.replace(listen, "listen = \"0.0.0.0:4101\"")).unwrap();
    assert_eq!(
        NodeConfig::load(&dir).unwrap().api.listen.to_string(),
        "0.0.0.0:4101"
    );

    let error = ConfigFile::read(&dir)
        .unwrap()
        .api(&dir, Purpose::Real)
        .unwrap_err()
        .to_string();
    assert!(
        error.contains("api.listen: expected a loopback address, "),
        "{error}"
    );
    assert!(error.contains("[api.tls]"), "{error}");
}

#[test]
fn invalid_tls_files_are_reported_without_failing_load() {
    let (_home, dir) = lab();
    let path = dir.join(CONFIG_FILE);
    let good = fs::read_to_string(&path).unwrap();
    let with = |certificate: &str, key: &str| {
        let lines = format!("certificate_file = \"{certificate}\"\nkey_file = \"{key}\"");
        fs::write(
            &path,
            format!("{good}\n[api.tls]\nlisten = \"0.0.0.0:4443\"\n{lines}\n"),
        )
        .unwrap();

        let tls = NodeConfig::load(&dir)
            .expect("an invalid certificate must not fail loading")
            .api
            .tls
            .unwrap();
        assert!(tls.certificate.validity().is_none());

        tls.certificate.error().unwrap()
    };

    let pair = |name: &str| {
        let generated = rcgen::generate_simple_self_signed(["vatra.example".to_owned()]).unwrap();
        fs::write(dir.join(format!("{name}.pem")), generated.cert.pem()).unwrap();
        fs::write(
            dir.join(format!("{name}.key")),
            generated.signing_key.serialize_pem(),
        )
        .unwrap();
    };
    pair("one");
    pair("other");

    for (certificate, key, expected) in [
        ("none.pem", "one.key", "certificate_file: No such file"),
        ("one.key", "one.key", "no PEM certificate found"),
        (
            "one.pem",
            "one.pem",
            "key_file: no valid PEM private key found",
        ),
        (
            "one.pem",
            "other.key",
            "private key does not match the certificate",
        ),
    ] {
        let error = with(certificate, key);
        assert!(error.contains(expected), "{certificate} {key}: {error}");
    }
}

#[test]
fn reload_applies_live_settings_and_reports_restart_settings() {
    let (_home, dir) = lab();
    let running = NodeConfig::load(&dir).unwrap();
    let path = dir.join(CONFIG_FILE);
    let text = fs::read_to_string(&path).unwrap();
    let text = text
        .replace("127.0.0.1:4101", "127.0.0.1:4201")
        .replace("127.0.0.1:4102", "127.0.0.1:4202");
    fs::write(
        &path,
        format!("{text}\n[limits]\nlinks = 3\nbundle_mib = 7\n[log]\nlevel = \"debug\"\n"),
    )
    .unwrap();

    let newer = || NodeConfig::load(&dir).unwrap();
    let keys = |running: &NodeConfig, needs_restart: bool| -> Vec<&str> {
        let changes = running.changes_to(&newer()).into_iter();
        changes
            .filter(|change| change.needs_restart == needs_restart)
            .map(|change| change.key)
            .collect()
    };
    assert_eq!(
        keys(&running, false),
        ["peer", "limits.bundle_mib", "log.level"]
    );
    assert_eq!(keys(&running, true), ["api.listen", "limits.links"]);

    let updated = running.updated_by(newer());
    assert_eq!(keys(&updated, false), [""; 0]);
    assert_eq!(
        keys(&updated, true),
        ["api.listen", "limits.links"],
        "these settings still require a restart"
    );
    assert_eq!(updated.limits.links, 64);
    assert_eq!(updated.limits.bundle_mib, 7);
}

#[test]
fn key_peers_and_charter_are_validated() {
    let (_home, dir) = lab();
    let other = dir.with_file_name("lt-1");
    let lines = |dir: &Path| fs::read_to_string(dir.join(CONFIG_FILE)).unwrap();
    let certificate = |text: &str| {
        text.lines()
            .find(|line| line.starts_with("certificate"))
            .unwrap()
            .to_owned()
    };

    let own = certificate(&lines(&dir));
    let theirs = certificate(&lines(&other));
    let peer = |text: &str| {
        text.lines()
            .filter(|line| line.starts_with("certificate"))
            .nth(1)
            .unwrap()
            .to_owned()
    };
    assert_eq!(peer(&lines(&dir)), theirs);
    assert!(
        load_error(&dir, &theirs, &own).contains("peer.certificate: "),
        "a node cannot be its own peer"
    );

    let key = fs::read(dir.join(KEY_FILE)).unwrap();
    fs::copy(other.join(KEY_FILE), dir.join(KEY_FILE)).unwrap();
    let error = NodeConfig::load(&dir).unwrap_err().to_string();
    assert!(
        error.contains("node.certificate: ") && error.contains("does not match the key"),
        "{error}"
    );
    fs::write(dir.join(KEY_FILE), key).unwrap();

    let mut charter = fs::read(dir.join(CHARTER_FILE)).unwrap();
    let middle = charter.len() / 2;
    charter[middle] ^= 1;
    fs::write(dir.join(CHARTER_FILE), charter).unwrap();
    let error = NodeConfig::load(&dir).unwrap_err().to_string();
    assert!(
        error.contains("charter.vatra is not a valid charter"),
        "{error}"
    );
}

#[test]
fn unreadable_file_error_states_cause_once() {
    let (_home, dir) = lab();
    for file in [CHARTER_FILE, KEY_FILE, CONFIG_FILE] {
        let path = dir.join(file);
        let good = fs::read(&path).unwrap();
        fs::remove_file(&path).unwrap();
        let error = format!("{:#}", NodeConfig::load(&dir).unwrap_err());
        assert!(error.contains(file), "{error}");

        let cause = if file == KEY_FILE {
            "No such file"
        } else {
            "not found"
        };
        assert_eq!(error.matches(cause).count(), 1, "{error}");

        fs::write(&path, good).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
    }

    fs::write(dir.join(CHARTER_FILE), "hello").unwrap();
    let error = format!("{:#}", NodeConfig::load(&dir).unwrap_err());
    assert_eq!(error.matches("malformed charter").count(), 1, "{error}");
}

#[test]
fn foreign_charter_does_not_admit_node() {
    let (_home, dir) = lab();
    let (_foreign_home, foreign) = lab();
    fs::copy(foreign.join(CHARTER_FILE), dir.join(CHARTER_FILE)).unwrap();

    let error = NodeConfig::load(&dir).unwrap_err().to_string();
    assert!(
        error.contains("charter epoch 1 does not admit this node"),
        "{error}"
    );
}
