//! A repeated request loads only the records that it returns, and those that have changed since the last one.
//!
//! Every request asks for a small page, so it must load as many views from a long history as from a short one.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use vatra_api_types::routes::ROUTES;
use vatra_api_types::{RequestClass, Route};
use vatra_config::{TokenConfig, TokenRole};
use vatra_formats::export::blocklist::Format;
use vatra_protocol::Sha256;
use vatra_runtime::clock::wall;
use vatra_schema::enums::Tlp;
use vatra_schema::event::FILTER_KEYS;

use crate::client::{Client, Response, alert};
use crate::harness::{Server, TestConfig, wait_until};
use crate::roles::{create_records, path_of};

/// The number of alerts of each sort in the two stores.
const SIZES: [u64; 2] = [3, 13];

/// The requests whose cost grows, each with the reason.
const EXCEPTIONS: [(&str, &str); 6] = [
    ("/api/v1/duty", "It returns every alert of the shift."),
    ("/feeds/cap.atom", "It returns the newest 500 alerts."),
    (
        "/feeds/indicators/domain.txt?text=absent",
        "The index has no substrings, so each alert that has a listed value is read.",
    ),
    (
        "/api/ops/collections/alerts/objects/?limit=1&match[type]=vulnerability&kind=incident",
        "An edited alert may have withdrawn objects of any type. A client that polls passes `added_after`.",
    ),
    (
        "/api/ops/collections/alerts/objects/?limit=1&match[version]=2020-01-01T00:00:00.000Z",
        "Only an object states its version. A client that wants one version names the object.",
    ),
    (
        "/api/v1/stream.ndjson?from=start&external_id=absent",
        "A replay also judges earlier states. A subscriber resumes from its cursor, and does not repeat it.",
    ),
];

const FEEDS: [&str; 8] = [
    "misp/manifest.json",
    "misp/hashes.csv",
    "cap.atom",
    "csaf/provider-metadata.json",
    "csaf/index.txt",
    "csaf/changes.csv",
    "roster.vcf",
    "shifts.ics",
];

const LOOKUP: &str = "/api/v1/indicators/lookup";
const EXTRACTION: &str = "/api/v1/indicators/extract";
const POLL: &str = "/api/v1/sources/kev/run";

#[test]
#[ignore = "slow"]
fn repeated_request_does_not_read_the_history() {
    let [small, large] = SIZES.map(costs);

    // A scan loads at least one view for each added alert of some sort.
    let mut growing = BTreeMap::new();
    for (request, cost) in &large {
        if *cost > small[request] + (SIZES[1] - SIZES[0]) / 2 {
            growing.insert(request.as_str(), (small[request], *cost));
        }
    }

    let mut needless = EXCEPTIONS.to_vec();
    needless.retain(|(request, _)| growing.remove(request).is_none());
    assert!(
        growing.is_empty() && needless.is_empty(),
        "these requests read the history: {growing:#?}\nthese exceptions are needless: {needless:#?}"
    );
}

#[test]
fn filters_have_the_same_result_before_and_after_indexing() {
    let server = Server::start(&TestConfig::default());
    let admin = server.red_admin();
    let check = |client: &Client, cases: &[(&str, &[&str])]| {
        for _ in 0..2 {
            for (filter, expected) in cases {
                let page = client.get(&format!("/api/v1/alerts?{filter}")).json();
                let items = page["items"].as_array().unwrap();
                let found = Vec::from_iter(items.iter().map(|it| it["external_id"].clone()));
                assert_eq!(found, *expected, "{filter}");
                assert_eq!(page["total"], expected.len(), "{filter}");
            }
            wait_for_index(&admin);
        }
    };

    let kyiv = json!([{"description": "Kyiv", "codes": ["UA-30"]}]);
    let first = publish(&admin, json!({"external_id": "a", "countries": ["LT"]}));
    let second = publish(&admin, json!({"external_id": "ab", "areas": kyiv}));
    publish(
        &admin,
        json!({"external_id": "A", "tlp": "amber", "audience": ["UA"]}),
    );
    check(
        &admin,
        &[
            ("external_id=a", &["a"]),
            ("external_id=a*", &["ab", "a"]),
            ("external_id=*&place=UA", &["A", "ab"]),
            ("place=LT,PL", &["A", "a"]),
            ("awaiting=UA", &["A", "ab", "a"]),
        ],
    );
    check(&server.admin(), &[("external_id=A", &[])]);

    let countries = json!({"countries": {"add": ["UA"]}});
    write(&admin, "PATCH", &format!("alerts/{first}"), countries);
    acknowledge(&admin, &first);
    write(
        &admin,
        "POST",
        &format!("erasures/{second}"),
        json!({"reason": "A mistake"}),
    );
    check(
        &admin,
        &[
            ("external_id=a*", &["a"]),
            ("place=UA", &["A", "a"]),
            ("awaiting=UA", &["A"]),
            ("awaiting=LT,UA", &["A", "a"]),
        ],
    );
}

#[test]
fn audience_totals_follow_every_change() {
    let server = Server::start(&TestConfig::default());
    let admin = server.red_admin();
    let totals = |client: &Client| client.get("/api/v1/audiences").json()["items"].take();

    publish(&admin, json!({"audience": ["UA"]}));
    let without = totals(&admin);
    let id = publish(&admin, json!({"audience": ["UA"]}));
    let with = totals(&admin);

    write(
        &admin,
        "PATCH",
        &format!("alerts/{id}"),
        json!({"tlp": "amber"}),
    );
    assert_ne!(totals(&admin), with);
    assert_eq!(totals(&admin)[0]["alerts"], 2);
    assert_eq!(totals(&server.admin()), without);

    write(
        &admin,
        "POST",
        &format!("erasures/{id}"),
        json!({"reason": "A mistake"}),
    );
    assert_eq!(totals(&admin), without);
}

/// Returns the number of views that each request loads when it is repeated after a write.
fn costs(size: u64) -> BTreeMap<String, u64> {
    // A source belongs to a token that the node knows.
    let creator = TokenConfig {
        name: "red".to_owned(),
        sha256: Sha256::digest("token-red"),
        role: TokenRole::Admin,
        tlp: Tlp::Red,
        may_address: None,
        exercises: false,
        created: None,
        expires: None,
    };
    let server = Server::start(&TestConfig {
        node_tokens: vec![creator],
        ..TestConfig::default()
    });

    let admin = server.red_admin();
    let _catalogue = add_source(&admin, size);
    add_history(&admin, size);
    let requests = requests(&server);

    // The first round fills the caches. Of the other two, background work is unlikely to inflate both.
    let mut costs = BTreeMap::<String, u64>::new();
    for _ in 0..3 {
        publish(&admin, json!({"audience": ["UA"], "class": "bulk"}));
        wait_for_index(&admin);

        for (name, path) in &requests {
            let before = server.view_load_count();
            send(&admin, path);
            let cost = server.view_load_count() - before;

            let lowest = costs.entry(name.clone()).or_insert(cost);
            *lowest = cost.min(*lowest);
        }
    }

    costs
}

/// Returns the path of every read request, by a name that is the same for both stores.
fn requests(server: &Server) -> BTreeMap<String, String> {
    let admin = server.red_admin();
    let records = create_records(server);
    let document = admin.get("/api/v1/openapi.json").json();

    let mut requests = BTreeMap::new();
    for route in ROUTES.iter().filter(|route| route.method == "GET") {
        for query in queries(route, &document) {
            let path = path_of(route, &records).replace("{submission}", &"0".repeat(32));
            requests.insert(format!("{}{query}", route.path), path + &query);
        }
    }

    let mut paths = Vec::from([LOOKUP, EXTRACTION, POLL].map(str::to_owned));
    paths.extend(EXCEPTIONS.map(|(path, _)| path.to_owned()));
    paths.extend(FEEDS.map(|name| format!("/feeds/{name}")));
    paths.extend(Format::FILES.map(|(name, _)| format!("/feeds/indicators/{name}")));
    for condition in FILTER_KEYS.into_iter().flat_map(conditions) {
        paths.push(format!("/feeds/indicators/domain.txt?{condition}"));
    }

    let collections = fetch(&admin, "/api/ops/collections/").json()["collections"].take();
    for collection in collections.as_array().unwrap() {
        if collection["can_read"] == true {
            let alias = collection["alias"].as_str().unwrap();
            for resource in ["objects", "manifest"] {
                paths.push(format!("/api/ops/collections/{alias}/{resource}/?limit=1"));
            }
        }
    }

    requests.extend(paths.into_iter().map(|path| (path.clone(), path)));
    requests
}

/// Returns a query string without a filter, and one for each filter that the OpenAPI `document` gives `route`.
fn queries(route: &Route, document: &Value) -> Vec<String> {
    if route.class == RequestClass::Subscription {
        return vec!["?from=now".to_owned()];
    }

    let parameters = document["paths"][route.path]["get"]["parameters"].as_array();
    let parameters = parameters.into_iter().flatten();
    let names = Vec::from_iter(parameters.filter_map(|it| it["name"].as_str()));

    let mut queries = Vec::new();
    let prefix = if names.contains(&"limit") {
        queries.push("?limit=2".to_owned());
        "?limit=2&"
    } else {
        queries.push(String::new());
        "?"
    };
    for condition in names.into_iter().flat_map(conditions) {
        queries.push(format!("{prefix}{condition}"));
    }

    queries
}

/// Returns the conditions to try for the parameter `name`. Some match nothing, and others match the history.
fn conditions(name: &str) -> Vec<String> {
    let values: &[&str] = match name {
        "severity" | "min_severity" => &["minor"],
        "sector" => &["energy"],
        "owner" => &["UA"],
        "kind" => &["vulnerability"],
        "status" => &["active"],
        "class" => &["bulk"],
        "tlp" => &["green"],
        "record" => &["alert"],
        "realm" => &["ops"],
        "text" => &["absent"],
        "external_id" => &["feed-1", "feed-*", "absent*"],
        "place" | "awaiting" => &["UA", "LT"],
        "exercise" => &["LANTERN", "ABSENT"],
        "indicator" => &["bad-1.com"],
        "grouped" => &["true"],
        _ if FILTER_KEYS.contains(&name) => panic!("add values for the filter {name}"),
        _ => &[],
    };
    Vec::from_iter(values.iter().map(|value| format!("{name}={value}")))
}

fn send(client: &Client, path: &str) {
    let response = match path {
        LOOKUP => client.json("POST", path, &json!({"values": ["bad-1.com"]})),
        EXTRACTION => client.json("POST", path, &json!({"text": "bad-1.com"})),
        POLL => return poll(client),
        _ if path.starts_with("/api/v1/stream") => {
            let mut events = client.follow(path, &[]);
            while events.next().unwrap()["data"]["caught_up"] != true {}
            return;
        }
        _ => fetch(client, path),
    };

    let status = if path.contains("/inbox/") { 404 } else { 200 };
    assert_eq!(response.status, status, "{path}: {}", response.text());
}

/// Sends a request without checking it against the OpenAPI document, which omits TAXII and the feeds.
fn fetch(client: &Client, path: &str) -> Response {
    let headers = [("Accept", "application/taxii+json;version=2.1, */*")];
    client.open("GET", path, &headers, b"").into_response()
}

/// Adds `size` alerts of each sort that accumulates over the years.
fn add_history(client: &Client, size: u64) {
    let exercise = json!({"name": "LANTERN", "members": ["UA"], "until": wall().plus(3_600_000)});
    write(client, "POST", "exercises", exercise);

    for number in 0..size {
        let item = json!({
            "kind": "vulnerability", "class": "bulk", "external_id": format!("feed-{number}"), "countries": ["UA"],
            "indicators": [{"type": "domain", "value": format!("bad-{number}.com")}],
        });
        publish(client, item);
        publish(client, json!({"kind": "advisory", "exercise": "LANTERN"}));

        let resolved = publish(client, json!({"tlp": "amber", "audience": ["UA"]}));
        write(
            client,
            "POST",
            &format!("alerts/{resolved}/resolve"),
            json!({}),
        );

        let answered = publish(client, json!({"audience": ["UA"]}));
        acknowledge(client, &answered);
    }
}

/// Adds a source for a catalogue of `size` vulnerabilities, and returns the runtime that serves it.
///
/// Every download has another version and the same entries.
fn add_source(client: &Client, size: u64) -> Runtime {
    let entry = |number| {
        json!({
            "cveID": format!("CVE-2026-1{number:03}"), "vendorProject": "Example", "product": "Gateway",
            "vulnerabilityName": "Command injection", "shortDescription": "In the console.",
            "requiredAction": "Apply updates.", "dateAdded": "2026-12-01", "dueDate": "2026-12-21",
        })
    };
    let catalogue = move || async move {
        let entries = Vec::from_iter((0..size).map(entry));
        json!({"catalogVersion": wall(), "dateReleased": wall(), "count": size, "vulnerabilities": entries}).to_string()
    };

    let runtime = Runtime::new().unwrap();
    let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    runtime.spawn(axum::serve(listener, axum::Router::new().fallback(catalogue)).into_future());

    let source = json!({"source": {"kind": "kev", "url": url, "tlp": "green"}});
    wait_until("the site accepts the source", || {
        client.json("PUT", "/api/v1/sources/kev", &source).status == 200
    });
    poll(client);

    assert_eq!(client.get("/api/v1/alerts").json()["total"], size);
    runtime
}

fn poll(client: &Client) {
    let response = client.send("POST", POLL, &[], b"");
    assert_eq!(response.status, 200, "{}", response.text());

    wait_until("the source has been polled", || {
        let source = client.get("/api/v1/sources").json()["items"][0].take();
        source["pending"] == false && source["failing"].is_null()
    });
}

fn wait_for_index(client: &Client) {
    wait_until("the index is complete", || {
        client.get("/api/v1/alerts?text=absent").json()["index_behind"] != true
    });
}

/// Publishes an alert that has `fields`, and returns its ID.
fn publish(client: &Client, fields: Value) -> String {
    let mut draft = alert("An alert");
    for (name, value) in fields.as_object().unwrap() {
        draft[name] = value.clone();
    }

    let created = write(client, "POST", "alerts", draft);
    created["id"].as_str().unwrap().to_owned()
}

fn acknowledge(client: &Client, alert: &str) {
    let response = json!({"acknowledged": {"by": "Desk"}});
    write(client, "PUT", &format!("alerts/{alert}/response"), response);
}

fn write(client: &Client, method: &str, path: &str, body: Value) -> Value {
    let response = client.json(method, &format!("/api/v1/{path}"), &body);
    assert!(response.status < 300, "{path}: {}", response.text());
    response.json()
}
