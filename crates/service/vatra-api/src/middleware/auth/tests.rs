use futures::FutureExt;
use vatra_config::GroupRule;

use super::*;

const HOUR: u64 = 3_600_000;

fn token(name: &str, text: &str, role: Role) -> Token {
    Token::new(name, Sha256::digest(text), role, Tlp::Green)
}

fn config(tokens: &[Token]) -> AccessConfig {
    let rule = |name: &str, role, clearance| GroupRule {
        name: name.to_owned(),
        role,
        clearance,
    };
    let oidc = OidcConfig {
        issuer: "https://id.example".to_owned(),
        groups: vec![
            rule("duty", Role::Operator, Tlp::Amber),
            rule("staff", Role::Subscriber, Tlp::Red),
        ],
        ..OidcConfig::default()
    };

    AccessConfig {
        tokens: tokens.to_vec(),
        oidc: Some(Arc::new(oidc)),
        ..AccessConfig::default()
    }
}

fn two_tokens() -> AccessConfig {
    config(&[
        token("reader", "r", Role::Subscriber),
        token("boss", "b", Role::Admin),
    ])
}

fn authenticator(burst: u64) -> Authenticator {
    Authenticator::new(
        two_tokens(),
        AccessState::default(),
        Rate {
            per_second: 1,
            burst,
        },
    )
}

fn headers(value: &str) -> HeaderMap {
    HeaderMap::from_iter([(AUTHORIZATION, value.parse().unwrap())])
}

fn admit(authenticator: &Authenticator, secret: &str) -> Result<Caller, u16> {
    authenticator
        .authenticate(&headers(&format!("Bearer {secret}")))
        .map_err(|problem| problem.status.as_u16())
}

fn is_revoked(caller: &Caller) -> bool {
    caller.clone().revoked().now_or_never().is_some()
}

fn of_token(text: &str) -> Credential {
    Credential::Token(hex::encode(Sha256::digest(text)))
}

fn of_provider(groups: &[&str]) -> Credential {
    let groups = groups.iter().map(ToString::to_string).collect();
    Credential::Provider {
        issuer: "https://id.example".to_owned(),
        groups,
        grant: None,
    }
}

#[test]
fn authentication_requires_known_token_and_sufficient_role() {
    let authenticator = authenticator(100);
    let status = |value: &str, role| {
        authenticator
            .authenticate(&headers(value))
            .and_then(|caller| caller.check_role(role).map(|()| caller))
            .map_err(|p| p.status.as_u16())
    };
    assert_eq!(
        status("Bearer r", Role::Subscriber).unwrap().name(),
        "reader"
    );
    assert_eq!(status("bearer b", Role::Admin).unwrap().name(), "boss");
    assert_eq!(status("Bearer r", Role::Contributor).unwrap_err(), 403);

    for bad in [
        "Bearer x",
        "Bearer ",
        "Bearer",
        "Basic r",
        "r",
        "Bearer r r",
    ] {
        assert_eq!(status(bad, Role::Subscriber).unwrap_err(), 401, "{bad:?}");
    }

    assert_eq!(
        authenticator
            .authenticate(&HeaderMap::new())
            .unwrap_err()
            .status
            .as_u16(),
        401
    );

    let mut twice = headers("Bearer r");
    twice.append(AUTHORIZATION, "Bearer b".parse().unwrap());
    assert_eq!(
        authenticator
            .authenticate(&twice)
            .unwrap_err()
            .status
            .as_u16(),
        401
    );
}

#[test]
fn rate_limit_is_per_token() {
    let authenticator = authenticator(2);
    assert!(admit(&authenticator, "r").is_ok() && admit(&authenticator, "r").is_ok());
    assert_eq!(admit(&authenticator, "r").unwrap_err(), 429);
    assert!(admit(&authenticator, "b").is_ok());
}

#[test]
fn repeated_auth_failures_are_delayed() {
    let authenticator = authenticator(1);
    let pauses: Vec<Duration> = (0..200).map(|_| authenticator.throttle_failure()).collect();
    assert_eq!(pauses[99], Duration::ZERO);
    assert_eq!(pauses.last(), Some(&AUTH_FAILURE_DELAY));
}

#[test]
fn changed_or_removed_token_is_revoked() {
    let authenticator = authenticator(2);
    let reader = admit(&authenticator, "r").unwrap();
    let boss = admit(&authenticator, "b").unwrap();
    let weaker = Token {
        clearance: Tlp::Clear,
        ..token("reader", "r", Role::Subscriber)
    };

    authenticator.configure(config(&[token("boss", "b", Role::Admin), weaker]));
    assert!(is_revoked(&reader));
    assert!(!is_revoked(&boss));
    assert_eq!(admit(&authenticator, "r").unwrap().clearance(), Tlp::Clear);
    assert!(admit(&authenticator, "b").is_ok());
    assert_eq!(
        admit(&authenticator, "b").unwrap_err(),
        429,
        "reloading tokens must not reset the rate limit"
    );

    authenticator.configure(config(&[]));
    assert_eq!(admit(&authenticator, "b").unwrap_err(), 401);
    assert!(is_revoked(&boss));
}

#[test]
fn expiry_ends_tokens_sessions_and_their_streams() {
    let authenticator = authenticator(100);
    let soon = wall().plus(HOUR);
    let expiring = Token {
        expires: Some(soon),
        ..token("reader", "r", Role::Subscriber)
    };
    authenticator.configure(config(&[expiring, token("boss", "b", Role::Admin)]));

    let (short, ends) = authenticator
        .open_session("reader", of_token("r"))
        .unwrap()
        .unwrap();
    let (long, _) = authenticator
        .open_session("boss", of_token("b"))
        .unwrap()
        .unwrap();
    assert_eq!(ends, soon, "a session does not outlast its token");

    let callers = ["r", &short, &long, "b"].map(|secret| admit(&authenticator, secret).unwrap());
    authenticator.remove_expired(soon);
    assert_eq!(
        callers.each_ref().map(is_revoked),
        [true, true, false, false]
    );

    authenticator.remove_expired(wall().plus(17 * HOUR));
    assert_eq!(
        callers.each_ref().map(is_revoked),
        [true, true, true, false]
    );
    assert_eq!(admit(&authenticator, &long).unwrap_err(), 401);

    authenticator.configure(config(&[Token {
        expires: Some(WallMs(1)),
        ..token("reader", "r", Role::Subscriber)
    }]));
    assert_eq!(admit(&authenticator, "r").unwrap_err(), 401);
    assert_eq!(
        authenticator.failure_reason(&headers("Bearer r")),
        "expired token"
    );
}

#[test]
fn open_stream_and_request_after_the_expiry_count_as_use() {
    let authenticator = authenticator(100);
    let last_use = |secret: &str, now| {
        let hash = hex::encode(Sha256::digest(secret));
        authenticator.token_use(now).get(&hash).copied()
    };

    let later = wall().plus(HOUR);
    let stream = admit(&authenticator, "r").unwrap();
    assert_eq!(last_use("r", later), Some(later));
    drop(stream);
    assert_eq!(last_use("r", later.plus(HOUR)), Some(later));

    authenticator.configure(config(&[Token {
        expires: Some(WallMs(1)),
        ..token("boss", "b", Role::Admin)
    }]));
    assert_eq!(last_use("b", later), None);
    assert_eq!(admit(&authenticator, "b").unwrap_err(), 401);
    assert!(last_use("b", later).is_some() && authenticator.take_changed_state().is_some());

    assert_eq!(admit(&authenticator, "b").unwrap_err(), 401);
    assert!(authenticator.take_changed_state().is_none());
}

#[test]
fn session_survives_a_restart_but_not_its_token() {
    let before = authenticator(100);
    let (secret, _) = before.open_session("boss", of_token("b")).unwrap().unwrap();
    let saved = serde_json::to_string(&before.take_changed_state().unwrap()).unwrap();
    assert!(!saved.contains(&secret) && before.take_changed_state().is_none());

    let after = Authenticator::new(
        two_tokens(),
        serde_json::from_str(&saved).unwrap(),
        before.rate,
    );
    assert_eq!(admit(&after, &secret).unwrap().role(), Role::Admin);
    assert!(
        after
            .take_changed_state()
            .unwrap()
            .last_used
            .contains_key(&hex::encode(Sha256::digest("b")))
    );

    after.configure(config(&[token("boss", "a new secret", Role::Admin)]));
    after.configure(two_tokens());
    assert_eq!(admit(&after, &secret).unwrap_err(), 401);
}

#[test]
fn session_ends_when_its_token_gets_a_restricted_role() {
    for role in [Role::AlarmSender, Role::Verifier, Role::Constituent] {
        let authenticator = authenticator(100);
        let open = || authenticator.open_session("boss", of_token("b")).unwrap();
        let (secret, _) = open().unwrap();

        authenticator.configure(config(&[token("boss", "b", role)]));
        assert_eq!(admit(&authenticator, &secret).unwrap_err(), 401);
        assert_eq!(open(), None);
    }
}

#[test]
fn first_matching_group_decides_until_the_person_is_revoked() {
    let authenticator = authenticator(100);
    assert_eq!(
        authenticator
            .open_session("sso:guest", of_provider(&["visitors"]))
            .unwrap(),
        None
    );

    let (secret, _) = authenticator
        .open_session("sso:oksana", of_provider(&["staff", "duty"]))
        .unwrap()
        .unwrap();
    let caller = admit(&authenticator, &secret).unwrap();
    assert_eq!(caller.role(), Role::Operator);
    assert_eq!(caller.clearance(), Tlp::Amber);
    assert_eq!(&*caller.actor(), "user sso:oksana");

    authenticator.configure(AccessConfig {
        revoked: [("sso:oksana".to_owned(), wall())].into(),
        ..two_tokens()
    });
    assert!(is_revoked(&caller) && admit(&authenticator, &secret).is_err());
}

#[test]
fn removing_the_provider_ends_its_sessions() {
    let authenticator = authenticator(100);
    let open = || {
        authenticator
            .open_session("sso:oksana", of_provider(&["duty"]))
            .unwrap()
    };
    let (secret, _) = open().unwrap();
    assert!(admit(&authenticator, &secret).is_ok());

    authenticator.configure(AccessConfig {
        oidc: None,
        ..two_tokens()
    });
    assert_eq!(open(), None);
    assert_eq!(admit(&authenticator, &secret).unwrap_err(), 401);
}

#[test]
fn session_limit_evicts_the_name_with_the_most_sessions() {
    let session = |name: &str, at| Session {
        name: name.to_owned(),
        created: WallMs(at),
        expires: WallMs(at),
        credential: of_token("r"),
    };
    let mut open = BTreeMap::from_iter((1..1024).map(|at| (at.to_string(), session("flood", at))));
    open.insert("0".to_owned(), session("desk", 0));
    sessions::evict(&mut open);
    assert_eq!(open.len(), 1023);
    assert!(open.contains_key("0"));
    assert!(!open.contains_key("1"));
}
