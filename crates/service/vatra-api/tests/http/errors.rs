//! Tests that every class of invalid input returns a problem naming its cause and changes nothing.

use serde_json::json;
use vatra_api::ApiConfig;
use vatra_api_types::limits::{BODY_BYTES_MAX, JSON_DEPTH_MAX};
use vatra_api_types::{Problem, Role, ServiceError, ServiceErrorKind};

use crate::client::{Exchange, alert};
use crate::federation::Federation;
use crate::harness::{Server, TestConfig};

const JSON: (&str, &str) = ("Content-Type", "application/json");

#[test]
fn invalid_input_is_rejected_by_name_without_side_effects() {
    let server = Server::start_ua(&Federation::with_smallest_quota(), &TestConfig::default());
    let client = server.admin();
    let id = client.publish("One");
    server.red_admin().exhaust_quota();
    let before = server.status();

    let missing = "f".repeat(32);
    let with = |field: &str, value: serde_json::Value| {
        let mut alert = alert("A title");
        alert[field] = value;
        alert.to_string()
    };

    let deep = "[".repeat(JSON_DEPTH_MAX + 1) + &"]".repeat(JSON_DEPTH_MAX + 1);
    let large = with("body", "x".repeat(BODY_BYTES_MAX).into());
    let path = |suffix: &str| format!("/api/v1/alerts/{id}{suffix}");
    let mut cases: Vec<(&str, String, String, u16, Option<&str>)> = vec![
        (
            "POST",
            "/api/v1/alerts".into(),
            with("colour", "red".into()),
            422,
            Some("colour"),
        ),
        (
            "POST",
            "/api/v1/alerts".into(),
            with("title", "x".repeat(257).into()),
            422,
            Some("title"),
        ),
        (
            "POST",
            "/api/v1/alerts".into(),
            with("severity", "loud".into()),
            422,
            Some("severity"),
        ),
        (
            "POST",
            "/api/v1/alerts".into(),
            with("sectors", json!(["energy", "x"])),
            422,
            Some("sectors[1]"),
        ),
        (
            "POST",
            "/api/v1/alerts".into(),
            with("tlp", "red".into()),
            422,
            Some("audience"),
        ),
        ("POST", "/api/v1/alerts".into(), "{".into(), 400, None),
        (
            "POST",
            "/api/v1/alerts".into(),
            "{\"title\":\"\u{1}\"}".into(),
            400,
            None,
        ),
        ("POST", "/api/v1/alerts".into(), String::new(), 400, None),
        (
            "POST",
            "/api/v1/alerts".into(),
            "\0\u{1}\u{2}".into(),
            400,
            None,
        ),
        ("POST", "/api/v1/alerts".into(), deep, 400, None),
        ("POST", "/api/v1/alerts".into(), large, 413, None),
        (
            "POST",
            "/api/v1/alerts?dry=1".into(),
            alert("x").to_string(),
            400,
            Some("dry"),
        ),
        (
            "POST",
            "/api/v1/alerts".into(),
            with("title", "full".into()),
            507,
            None,
        ),
        (
            "PATCH",
            path(""),
            r#"{"kind":"outage"}"#.into(),
            422,
            Some("kind"),
        ),
        (
            "PATCH",
            path(""),
            r#"{"title":null}"#.into(),
            422,
            Some("title"),
        ),
        (
            "PATCH",
            format!("/api/v1/alerts/{missing}"),
            r#"{"title":"x"}"#.into(),
            404,
            None,
        ),
        (
            "PATCH",
            "/api/v1/alerts/xyz".into(),
            r#"{"title":"x"}"#.into(),
            400,
            Some("id"),
        ),
        (
            "PUT",
            path("/response"),
            r#"{"mood":"good"}"#.into(),
            422,
            Some("mood"),
        ),
        (
            "POST",
            path("/cancel"),
            r#"{"why":"x"}"#.into(),
            422,
            Some("why"),
        ),
        (
            "POST",
            path("/resolve"),
            json!({"reason": "x".repeat(257)}).to_string(),
            422,
            Some("reason"),
        ),
        (
            "POST",
            "/api/v1/contacts".into(),
            r#"{"nme":"x"}"#.into(),
            422,
            Some("nme"),
        ),
        (
            "POST",
            "/api/v1/links/cut".into(),
            r#"{"members":"all","seconds":0,"reason":"x"}"#.into(),
            422,
            Some("seconds"),
        ),
        (
            "POST",
            "/api/v1/links/heal".into(),
            r#"{"now":true}"#.into(),
            422,
            Some("now"),
        ),
        (
            "GET",
            "/api/v1/alerts?colour=red".into(),
            String::new(),
            400,
            Some("colour"),
        ),
        (
            "GET",
            "/api/v1/alerts?severity=loud".into(),
            String::new(),
            400,
            Some("severity"),
        ),
        (
            "GET",
            "/api/v1/alerts?limit=0".into(),
            String::new(),
            400,
            Some("limit"),
        ),
        (
            "GET",
            "/api/v1/alerts?limit=5&limit=6".into(),
            String::new(),
            400,
            Some("limit"),
        ),
        (
            "GET",
            "/api/v1/alerts?since=x".into(),
            String::new(),
            400,
            Some("since"),
        ),
        (
            "GET",
            "/api/v1/alerts?id=0b0b".into(),
            String::new(),
            400,
            Some("id"),
        ),
        (
            "GET",
            "/api/v1/alerts?cursor=nonsense".into(),
            String::new(),
            400,
            Some("cursor"),
        ),
        (
            "GET",
            format!("/api/v1/alerts/{missing}"),
            String::new(),
            404,
            None,
        ),
        (
            "GET",
            format!("/api/v1/alerts/{missing}/history"),
            String::new(),
            404,
            None,
        ),
        (
            "GET",
            "/api/v1/roster/lt".into(),
            String::new(),
            400,
            Some("member"),
        ),
        ("GET", "/api/v1/roster/ZZ".into(), String::new(), 404, None),
        (
            "GET",
            "/api/v1/alerts/xyz".into(),
            String::new(),
            400,
            Some("id"),
        ),
        ("GET", "/api/v1/alerts/%ff".into(), String::new(), 400, None),
        (
            "GET",
            "/api/v1/stream?from=yesterday".into(),
            String::new(),
            400,
            Some("from"),
        ),
        (
            "GET",
            "/api/v1/stream?cursor=nonsense".into(),
            String::new(),
            400,
            Some("cursor"),
        ),
        (
            "GET",
            "/api/v1/stream?limit=1".into(),
            String::new(),
            400,
            Some("limit"),
        ),
        (
            "GET",
            "/api/v1/status?x=1".into(),
            String::new(),
            400,
            Some("x"),
        ),
        ("GET", "/api/v1/nothing".into(), String::new(), 404, None),
        ("GET", "/nothing".into(), String::new(), 404, None),
        ("DELETE", "/api/v1/alerts".into(), String::new(), 405, None),
    ];

    let mut untitled = alert("A title");
    untitled.as_object_mut().unwrap().remove("title");
    let indicators = json!([{"iid": "i", "kind": "x"}]);
    for (body, field) in [
        (untitled.to_string(), "title"),
        (with("title", "".into()), "title"),
        (with("title", "two\nlines".into()), "title"),
        (with("kind", "rumour".into()), "kind"),
        (with("tlp", "purple".into()), "tlp"),
        (with("body", "x".repeat(65 * 1024).into()), "body"),
        (with("writers", json!(["LT"])), "writers"),
        (with("external_id", "x".repeat(513).into()), "external_id"),
        (with("indicators", indicators), "indicators[0].kind"),
    ] {
        cases.push(("POST", "/api/v1/alerts".into(), body, 422, Some(field)));
    }

    for (method, suffix, body, field) in [
        ("PATCH", "", r#"{"severity":"loud"}"#, "severity"),
        ("PATCH", "", r#"{"colour":"red"}"#, "colour"),
        (
            "PATCH",
            "",
            r#"{"countries":{"plus":["UA"]}}"#,
            "countries.plus",
        ),
        ("PUT", "/response", r#"{"assessment":"fine"}"#, "assessment"),
    ] {
        cases.push((method, path(suffix), body.into(), 422, Some(field)));
    }

    for (method, path, body, status, field) in cases {
        let response = client.send(method, &path, &[JSON], body.as_bytes());
        let context = format!("{method} {path} {:.60}: {}", body, response.text());
        assert_eq!(response.status, status, "{context}");
        assert_eq!(response.problem_field().as_deref(), field, "{context}");
    }

    let after = server.status();
    assert_eq!(after["alerts"], before["alerts"]);
    assert_eq!(after["digest"], before["digest"]);
    assert_eq!(after["cuts"], json!([]));
}

#[test]
fn invalid_headers_are_rejected() {
    let server = Server::start(&TestConfig::default());
    let client = server.admin();
    let body = alert("x").to_string();
    let long_key = "k".repeat(256);
    type Headers<'a> = &'a [(&'a str, &'a str)];

    let cases: &[(Headers<'_>, u16, Option<&str>)] = &[
        (&[], 415, Some("Content-Type")),
        (&[("Content-Type", "text/plain")], 415, Some("Content-Type")),
        (
            &[JSON, ("Content-Encoding", "gzip")],
            415,
            Some("Content-Encoding"),
        ),
        (
            &[JSON, ("Idempotency-Key", "")],
            400,
            Some("Idempotency-Key"),
        ),
        (
            &[JSON, ("Idempotency-Key", "a b")],
            400,
            Some("Idempotency-Key"),
        ),
        (
            &[JSON, ("Idempotency-Key", &long_key)],
            400,
            Some("Idempotency-Key"),
        ),
        (
            &[JSON, ("Idempotency-Key", "a"), ("Idempotency-Key", "b")],
            400,
            Some("Idempotency-Key"),
        ),
        (
            &[JSON, ("Origin", "http://evil.example")],
            403,
            Some("Origin"),
        ),
        (&[JSON, ("Origin", "null")], 403, Some("Origin")),
    ];
    for (headers, status, field) in cases {
        let response = client.send("POST", "/api/v1/alerts", headers, body.as_bytes());
        assert_eq!(response.status, *status, "{headers:?}");
        assert_eq!(response.problem_field().as_deref(), *field, "{headers:?}");
        assert_eq!(response.header("access-control-allow-origin"), None);
    }

    let own = format!("http://{}", server.address);
    assert_eq!(
        client
            .send(
                "POST",
                "/api/v1/alerts",
                &[JSON, ("Origin", &own)],
                body.as_bytes()
            )
            .status,
        201
    );

    let allowed = client
        .send("PUT", "/api/v1/alerts", &[], b"")
        .header("allow")
        .map(str::to_owned);
    assert_eq!(allowed.as_deref(), Some("POST, GET"));
}

#[test]
fn allowlisted_origin_receives_cors_headers() {
    let origins = vec!["https://console.example".to_owned()];
    let server = Server::start(&TestConfig {
        api: ApiConfig {
            origins,
            ..TestConfig::default().api
        },
        ..TestConfig::default()
    });

    let page = ("Origin", "https://console.example");
    let preflight = |origin| {
        server
            .with_token("")
            .open("OPTIONS", "/api/v1/alerts", &[origin], b"")
            .head()
    };
    let (status, headers) = preflight(page);
    let header = |name: &str| {
        headers
            .iter()
            .find(|(key, _)| key == name)
            .map(|(_, value)| value.as_str())
    };

    assert_eq!(status, 204);
    assert_eq!(header("access-control-allow-origin"), Some(page.1));
    assert_eq!(header("access-control-allow-methods"), Some("POST, GET"));
    assert!(
        header("access-control-allow-headers")
            .unwrap()
            .contains("authorization")
    );
    assert_eq!(preflight(("Origin", "https://evil.example")).0, 405);

    for (path, status) in [("/api/v1/alerts", 200), ("/api/v1/alerts?colour=red", 400)] {
        let response = server.admin().send("GET", path, &[page], b"");
        assert_eq!(response.status, status);
        assert_eq!(response.header("access-control-allow-origin"), Some(page.1));
    }
}

#[test]
fn idempotency_key_prevents_duplicates() {
    let server = Server::start(&TestConfig::default());
    let key = [JSON, ("Idempotency-Key", "4f0a")];
    let post = |role: Role, headers: &[(&str, &str)], title: &str| {
        let response = server.client(role).send(
            "POST",
            "/api/v1/alerts",
            headers,
            alert(title).to_string().as_bytes(),
        );
        let json = response.json();
        for field in ["id", "position", "log", "seq"] {
            assert!(!json[field].is_null(), "{field} is missing in {json}");
        }

        (
            response.status,
            json["created"].as_bool(),
            json["id"].as_str().unwrap().to_owned(),
        )
    };

    let (status, created, id) = post(Role::Admin, &key, "One");
    assert_eq!(status, 201);
    assert_eq!(created, Some(true));
    assert_eq!(
        post(Role::Admin, &key, "One"),
        (200, Some(false), id.clone())
    );

    let (status, _, other) = post(Role::Contributor, &key, "One");
    assert_eq!(
        status, 201,
        "idempotency keys must be scoped to their token"
    );
    assert!(
        other != id,
        "idempotency keys must be scoped to their token"
    );
    assert_eq!(post(Role::Admin, &[JSON], "One").0, 201);
}

#[test]
fn panic_and_timeout_are_reported_counted_and_isolated() {
    let api = ApiConfig {
        request_timeout: std::time::Duration::from_secs(3),
        ..TestConfig::default().api
    };
    let server = Server::start(&TestConfig {
        api,
        ..TestConfig::default()
    });
    let client = server.admin();
    let fault = server
        .panics
        .during(|| client.json("POST", "/api/v1/alerts", &alert("panic")));
    assert_eq!(fault.status, 500);
    assert_eq!(fault.problem_field(), None);

    // The node must read the list of exercises before it can publish an alert of one.
    let mut slow = alert("slow");
    slow["exercise"] = "drill".into();
    let late = server.with_reads_stalled(|| client.json("POST", "/api/v1/alerts", &slow));
    assert_eq!(late.status, 503);
    assert_eq!(late.header("retry-after"), Some("1"));
    client.publish("well");
    let metrics = client.get("/metrics");
    assert!(
        metrics.text().contains("vatra_api_panics_total 1\n"),
        "{}",
        metrics.text()
    );
    assert!(metrics.text().contains(
        r#"vatra_api_answers_total{method="POST",route="/api/v1/alerts",status="5xx"} 2"#
    ));
}

#[test]
fn slow_body_and_exceeded_rate_limit_are_rejected() {
    let api = ApiConfig {
        body_timeout: std::time::Duration::from_millis(200),
        token_requests_per_second: 1,
        token_requests_burst: 3,
        ..TestConfig::default().api
    };

    let server = Server::start(&TestConfig {
        api,
        ..TestConfig::default()
    });
    let client = server.admin();
    let started = std::time::Instant::now();
    let head = client.head("POST", "/api/v1/alerts", &[JSON, ("Content-Length", "100")]);
    let response = Exchange::open(server.address, &format!("{head}\r\n{{")).into_response();
    assert_eq!(response.status, 408);
    assert_eq!(response.problem_field(), None);

    // The bucket gains a token every second, so a slow host is allowed more than the burst.
    let mut admitted = 1;
    let rejected = loop {
        let response = client.get("/api/v1/status");
        if response.status != 200 {
            break response;
        }

        admitted += 1;
        assert!(admitted <= 3 + started.elapsed().as_secs());
    };

    assert!(admitted >= 3);
    assert_eq!(rejected.status, 429);
    assert!(rejected.header("retry-after").is_some() && rejected.json()["limit"] == 1);
    assert_eq!(
        server.client(Role::Operator).get("/api/v1/status").status,
        200
    );
}

#[test]
fn full_disk_is_insufficient_storage() {
    let problem = Problem::from(ServiceError::new(ServiceErrorKind::StoreFull, "no space"));
    let body = serde_json::to_value(&problem).unwrap();

    assert_eq!(body["status"], 507);
    assert!(body["type"].as_str().unwrap().ends_with("store-full"));
}

#[test]
fn cut_and_heal_requests_reach_node() {
    let server = Server::start(&TestConfig::default());
    let operator = server.client(Role::Operator);
    let cut = json!({"members": "all", "seconds": 30, "reason": "drill"});
    assert_eq!(operator.json("POST", "/api/v1/links/cut", &cut).json(), cut);

    // An empty list stands for all members.
    assert_eq!(server.status()["cuts"][0]["members"], "all");

    // Healing works with and without a body.
    assert_eq!(
        operator.send("POST", "/api/v1/links/heal", &[], b"").json(),
        json!({"healed": 1})
    );
    assert_eq!(
        operator
            .json("POST", "/api/v1/links/heal", &json!({}))
            .json(),
        json!({"healed": 0})
    );
}
