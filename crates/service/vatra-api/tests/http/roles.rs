//! Access control tests that call every route in the table with every role.

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};
use vatra_api_types::{Access, Role, Route, routes::ROUTES};
use vatra_node::records::probes;
use vatra_protocol::Sha256;
use vatra_runtime::clock::wall;

use crate::client::alert;
use crate::harness::{Server, TestConfig, wait_until};

const ATTACHMENT: &[u8] = b"A file";

/// The records that a test refers to in paths.
pub(crate) struct Records {
    alert: String,
    contact: String,
    erased: String,
}

pub(crate) fn path_of(route: &Route, records: &Records) -> String {
    let id = if route.path.contains("contacts") {
        &records.contact
    } else if route.path.contains("erasures") {
        &records.erased
    } else {
        &records.alert
    };
    route
        .path
        .replace("{id}", id)
        .replace("{member}", "UA")
        .replace("{sha256}", &hex::encode(Sha256::digest(ATTACHMENT)))
}

pub(crate) fn create_records(server: &Server) -> Records {
    let admin = server.admin();

    let alert = admin.publish("An alert");
    let upload = format!("/api/v1/alerts/{alert}/attachments?name=file.txt");
    let attached = admin.send(
        "POST",
        &upload,
        &[("Content-Type", "text/plain")],
        ATTACHMENT,
    );
    assert!(attached.status < 300, "{}", attached.text());

    let erased = admin.publish("An erased alert");
    let erasure = admin.json(
        "POST",
        &format!("/api/v1/erasures/{erased}"),
        &json!({"reason": "A mistake"}),
    );
    assert_eq!(erasure.status, 200, "{}", erasure.text());

    let contact = admin.json("POST", "/api/v1/contacts", &json!({"name": "Duty officer"}));
    assert_eq!(contact.status, 201, "{}", contact.text());
    let contact = contact.json()["id"].as_str().unwrap().to_owned();

    Records {
        alert,
        contact,
        erased,
    }
}

#[test]
fn every_route_requires_its_minimum_role() {
    let server = Server::start(&TestConfig::default());
    let records = create_records(&server);
    let tokens = [
        "",
        "wrong",
        "token-subscriber",
        "token-contributor",
        "token-operator",
        "token-admin",
    ];
    for route in ROUTES {
        let path = path_of(route, &records);
        for token in tokens {
            let role = Role::ALL
                .into_iter()
                .find(|role| token == format!("token-{role}"));
            let expected = match (route.access, role) {
                (Access::Open, _) => None,
                (Access::Role(_), None) => Some(401),
                (Access::Role(needed), Some(role)) => (!role.includes(needed)).then_some(403),
            };

            let mut exchange =
                server
                    .with_token(token)
                    .open(route.method.as_str(), &path, &[], b"");
            let (status, headers) = exchange.head();
            let context = format!("{} {path} under {token:?}: {status}", route.method);
            let header = |name: &str| headers.iter().any(|(key, _)| key == name);
            match expected {
                Some(expected) => {
                    assert_eq!(status, expected, "{context}");
                    assert_eq!(header("www-authenticate"), status == 401, "{context}");
                }
                // This server has no identity provider and no sink.
                None if route.path == "/login/oidc" || route.path.ends_with("/test") => {
                    assert_eq!(status, 404, "{context}")
                }
                // The request passed authorisation, but may still fail because it has no body or conflicts with an
                // earlier request.
                None => assert!(matches!(status, 200 | 415 | 422 | 400 | 409), "{context}"),
            }
        }
    }

    // Failed authentications are throttled, so these tokens are tried on only a few routes.
    for token in ["admin".to_owned(), "0".repeat(64)] {
        let client = server.with_token(&token);
        for (method, path) in [
            ("GET", "/api/v1/status"),
            ("GET", "/api/v1/alerts"),
            ("GET", "/api/v1/stream"),
            ("GET", "/api/v1/contacts"),
            ("GET", "/metrics"),
            ("POST", "/api/v1/links/cut"),
        ] {
            let (status, _) = client.open(method, path, &[], b"").head();
            assert_eq!(status, 401, "{method} {path} under {token:?}");
        }
    }
}

#[test]
fn general_roles_are_ordered_and_restricted_roles_include_none() {
    let included = |role: Role| Role::ALL.into_iter().filter(move |it| role.includes(*it));
    assert_eq!(
        Role::ALL.map(|role| included(role).count()),
        [0, 0, 0, 1, 2, 3, 4]
    );

    for (rank, role) in Role::GENERAL.into_iter().enumerate() {
        assert_eq!(Vec::from_iter(included(role)), Role::GENERAL[..=rank]);
    }
}

#[test]
fn restricted_roles_are_refused_on_all_other_routes() {
    let server = Server::start(&TestConfig::default());
    let records = create_records(&server);

    let for_verifier = [
        "POST /api/v1/alerts",
        "GET /api/v1/alerts/{id}",
        "GET /api/v1/me",
        "GET /api/v1/charter",
        "GET /api/v1/status",
        "GET /api/v1/audiences",
        "GET /api/v1/doctor",
    ];
    let for_constituent = [
        "GET /api/v1/me",
        "GET /api/v1/openapi.json",
        "GET /api/v1/alerts",
        "GET /api/v1/alerts/{id}",
        "GET /api/v1/alerts/{id}/indicators",
        "GET /api/v1/alerts/{id}/attachments/{sha256}",
        "GET /api/v1/stream",
        "GET /api/v1/stream.ndjson",
        "POST /api/v1/subscriptions/{name}/acknowledge",
    ];
    for (role, allowed) in [
        (
            Role::AlarmSender,
            &["POST /api/v1/imports/alertmanager"][..],
        ),
        (Role::Verifier, &for_verifier[..]),
        (Role::Constituent, &for_constituent[..]),
    ] {
        let client = server.client(role);
        for route in ROUTES.iter().filter(|it| it.access != Access::Open) {
            let name = format!("{} {}", route.method, route.path);
            let path = path_of(route, &records);
            let (status, _) = client.open(route.method.as_str(), &path, &[], b"").head();

            let is_allowed = allowed.contains(&name.as_str());
            assert_eq!(status != 403, is_allowed, "{role}: {name}: {status}");
        }

        if role == Role::Constituent {
            continue;
        }

        // These routes are not in the table, and accept a token in other ways too.
        let anonymous = server.with_token("");
        let credentials = BASE64_STANDARD.encode(format!("user:token-{role}"));
        let basic = format!("Basic {credentials}");
        for path in [
            "/taxii2/",
            "/api/ops/collections/",
            "/api/exercise/collections/",
            "/feeds/misp/manifest.json",
            "/feeds/indicators/domain.txt",
        ] {
            for method in ["GET", "POST"] {
                let (status, _) = client.open(method, path, &[], b"").head();
                assert_eq!(status, 403, "{role}: {method} {path}");
            }

            let headers = [("Authorization", basic.as_str())];
            let (status, _) = anonymous.open("GET", path, &headers, b"").head();
            assert_eq!(status, 403, "{role}: {path}");
        }

        let in_url = format!("/feeds/indicators/domain.txt?token=token-{role}");
        assert_eq!(anonymous.open("GET", &in_url, &[], b"").head().0, 403);
    }
}

#[test]
fn verifier_creates_and_reads_only_probes() {
    let server = Server::start(&TestConfig::default());
    let verifier = server.client(Role::Verifier);
    let admin = server.admin();
    let create = |draft: &Value| verifier.json("POST", "/api/v1/alerts", draft);

    let mut secret = alert("Secret");
    secret["external_id"] = "ticket-1".into();
    secret["audience"] = json!(["UA"]);
    let written = admin.json("POST", "/api/v1/alerts", &secret).json();
    let id = written["id"].as_str().unwrap();

    let probe = json!(probes::draft(vec!["UA".to_owned()]));
    let created = create(&probe);
    assert_eq!(created.status, 201, "{}", created.text());
    let location = created.header("location").unwrap();
    assert_eq!(verifier.get(location).status, 200);

    let unknown = "0".repeat(id.len());
    let read = |id: &str| {
        let response = verifier.get(&format!("/api/v1/alerts/{id}"));
        (response.status, response.text().replace(id, ""))
    };
    assert_eq!(read(id).0, 404);
    assert_eq!(read(id), read(&unknown));

    // The refusal is the same whether or not the external ID or the exercise exists.
    let position = server.status()["position"].clone();
    let refusal = create(&alert("Other"));
    assert_eq!(refusal.status, 403);
    for (base, field, value) in [
        (&secret, "external_id", json!("ticket-1")),
        (&secret, "audience", json!(["@federation"])),
        (&secret, "exercise", json!("LANTERN")),
        (&secret, "exercise", json!(probes::EXERCISE)),
        (&probe, "external_id", json!("ticket-1")),
        (&probe, "title", json!("Hidden message")),
    ] {
        let mut draft = base.clone();
        draft[field] = value;
        assert_eq!(create(&draft).text(), refusal.text(), "{draft}");
    }

    let unsealed = json!(probes::draft(vec!["@federation".to_owned()]));
    assert_eq!(create(&unsealed).status, 422);
    assert_eq!(server.status()["position"], position);

    for path in ["/api/v1/status", "/api/v1/doctor", "/api/v1/audiences"] {
        let response = verifier.get(path);
        let text = response.text();
        assert_eq!(response.status, 200, "{path}");
        assert!(!text.contains("Secret") && !text.contains(id), "{text}");
    }
}

#[test]
fn verifier_gets_the_digests_of_records_that_it_cannot_read() {
    let server = Server::start(&TestConfig::default());
    let verifier = server.client(Role::Verifier);
    let admin = server.admin();

    let mut sealed = alert("Sealed");
    sealed["audience"] = json!(["UA"]);
    let until = wall().plus(3_600_000);
    let exercise = json!({"name": "LANTERN", "members": ["UA"], "until": until});
    let probe = json!(probes::draft(vec!["UA".to_owned()]));
    for (path, body) in [
        ("/api/v1/alerts", sealed),
        ("/api/v1/exercises", exercise),
        ("/api/v1/alerts", probe),
    ] {
        let response = admin.json("POST", path, &body);
        assert!(response.status < 300, "{}", response.text());
    }

    let audiences = verifier.get("/api/v1/audiences").json();
    assert_eq!(audiences, admin.get("/api/v1/audiences").json());
    assert_eq!(audiences["items"][0]["alerts"], 1);
    assert_eq!(audiences["exercises"][0]["alerts"], 1, "the announcement");
}

#[test]
fn router_and_openapi_document_have_same_routes() {
    let server = Server::start(&TestConfig::default());
    let records = create_records(&server);
    let document = server.admin().get("/api/v1/openapi.json").json();
    let described: BTreeSet<(String, String)> = document["paths"]
        .as_object()
        .unwrap()
        .iter()
        .flat_map(|(path, methods)| {
            methods
                .as_object()
                .unwrap()
                .keys()
                .map(|method| (method.to_uppercase(), path.clone()))
        })
        .collect();
    assert_eq!(described.len(), ROUTES.len());

    for route in ROUTES {
        assert!(
            described.contains(&(route.method.to_string(), route.path.to_owned())),
            "{}",
            route.path
        );

        let path = path_of(route, &records);
        for method in ["GET", "POST", "PUT", "PATCH", "DELETE"] {
            let known = described.contains(&(method.to_owned(), route.path.to_owned()));
            let (status, _) = server.admin().open(method, &path, &[], b"").head();
            assert_eq!(status != 405, known, "{method} {path}: {status}");
        }
    }
}

#[test]
fn records_above_clearance_are_hidden() {
    let server = Server::start(&TestConfig::default());
    let Records { alert, contact, .. } = create_records(&server);
    let low = server.with_token("token-low");
    for path in [
        format!("/api/v1/alerts/{alert}"),
        format!("/api/v1/alerts/{alert}/history"),
        format!("/api/v1/alerts/{alert}/reach"),
        format!("/api/v1/contacts/{contact}"),
    ] {
        assert_eq!(server.admin().get(&path).status, 200, "{path}");
        assert_eq!(low.get(&path).status, 404, "{path}");
    }

    for path in ["/api/v1/alerts", "/api/v1/contacts", "/api/v1/roster/UA"] {
        assert_eq!(server.admin().get(path).json()["total"], 1, "{path}");
        assert_eq!(
            low.get(path).json()["items"],
            Value::Array(Vec::new()),
            "{path}"
        );
    }
}

#[test]
fn probes_expose_only_health() {
    let server = Server::start(&TestConfig::default());
    let anonymous = server.with_token("");
    assert_eq!(anonymous.get("/livez").status, 200);
    assert_eq!(anonymous.get("/livez").text(), "live\n".to_owned());
    assert_eq!(anonymous.get("/readyz").status, 200);
    assert_eq!(anonymous.get("/readyz").text(), "ready\n".to_owned());
    wait_until("the node reports that it has no links", || {
        anonymous
            .get("/readyz?connected=true")
            .text()
            .contains("isolated")
    });

    let bad = anonymous.get("/readyz?connected=soon");
    assert_eq!(bad.status, 400);
    assert_eq!(bad.problem_field().as_deref(), Some("connected"));
}

#[test]
fn lagging_node_is_ready_and_connected() {
    let (server, _peers) = Server::start_lagging();
    let anonymous = server.with_token("");
    wait_until("the node reaches its peer", || {
        anonymous.get("/readyz?connected=true").status == 200
    });
    assert_eq!(anonymous.get("/readyz?added_by=balancer").status, 200);
}

#[test]
fn api_guide_mentions_every_route() {
    let reference = include_str!("../../../../../docs/integrations/http-api.md");
    for route in ROUTES {
        let last = route.path.rsplit('/').next().unwrap();
        let is_named =
            reference.contains(route.path) || reference.contains(&format!("`.../{last}`"));
        assert!(
            is_named,
            "docs/integrations/http-api.md does not mention {}",
            route.path
        );
    }
}
