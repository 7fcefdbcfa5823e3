//! Tests of argument parsing, exit codes, completions and manual pages, using the real binary.

use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::process::Output;

use crate::program::{run, stderr};

fn vatra(arguments: &[&str]) -> Output {
    run(Path::new("."), arguments)
}

#[test]
fn invalid_arguments_exit_with_2_and_explain_why() {
    let id = "ab".repeat(16);
    let init = [
        "node",
        "init",
        "--member",
        "m",
        "--site",
        "s",
        "--node",
        "n",
        "--dir",
        "d",
        "--mesh",
        "127.0.0.1:1",
    ];

    let init = [&init[..], &["--api", "localhost:1"]].concat();
    let cases: [(&[&str], &str); 18] = [
        (&[], "Usage"),
        (&init, "invalid socket address"),
        (&["fly"], "unrecognized subcommand 'fly'"),
        (&["alert", "frobnicate"], "frobnicate"),
        (
            &["status"],
            "no node selected; use --dir DIR, or --api URL --token TOKEN",
        ),
        (&["status", "--api", "ftp://x"], "expected http://HOST:PORT"),
        (
            &["alert", "show", "12", "--api", "http://127.0.0.1:1"],
            "32 hexadecimal characters",
        ),
        (
            &["alert", "show", "xyz", "--api", "http://127.0.0.1:1"],
            "xyz",
        ),
        (
            &["alert", "publish", "--kind", "rumour"],
            "possible values: incident, outage",
        ),
        (
            &[
                "alert",
                "publish",
                "--title",
                "t",
                "--api",
                "http://127.0.0.1:1",
            ],
            "missing required options: --kind, --severity",
        ),
        (
            &["alert", "update", &id, "--api", "http://127.0.0.1:1"],
            "specify at least one field",
        ),
        (
            &["alert", "update", &id, "--add", "countries"],
            "expected FIELD=VALUE",
        ),
        (&["alert", "list", "--limit", "0"], "0 is not in 1..=100000"),
        (
            &["link", "cut", "LT", "--for", "soon", "--reason", "r"],
            "--for",
        ),
        (
            &["link", "cut", "all", "--for", "soon", "--reason", "r"],
            "soon",
        ),
        (
            &[
                "link",
                "cut",
                "lt",
                "--for",
                "5s",
                "--reason",
                "r",
                "--api",
                "http://127.0.0.1:1",
            ],
            "a member code must be 2 to 8 characters of A-Z and 0-9 and start with a letter, not \"lt\"",
        ),
        (
            &["tail", "--from-start", "--cursor", "x"],
            "cannot be used with",
        ),
        (
            &["lab", "new", "--members", "ua", "--dir", "x"],
            "a member code must be 2 to 8",
        ),
    ];

    for (arguments, expected) in cases {
        let output = vatra(arguments);
        assert_eq!(
            output.status.code(),
            Some(2),
            "{arguments:?}: {}",
            stderr(&output)
        );
        assert!(
            stderr(&output).contains(expected),
            "{arguments:?}: {}",
            stderr(&output)
        );
        assert!(output.stdout.is_empty(), "{arguments:?}");
    }
}

#[test]
fn unreachable_node_exits_with_4() {
    // Bind and drop a listener to find a port that refuses connections.
    let port = TcpListener::bind("127.0.0.1:0")
        .unwrap()
        .local_addr()
        .unwrap()
        .port();
    let api = format!("http://127.0.0.1:{port}");
    for arguments in [
        &["status"][..],
        &["digest"],
        &["alert", "list"],
        &["tail"],
        &["link", "heal"],
    ] {
        let output = vatra(&[arguments, &["--api", &api, "--token", "t"]].concat());
        assert_eq!(
            output.status.code(),
            Some(4),
            "{arguments:?}: {}",
            stderr(&output)
        );
        assert!(
            stderr(&output).contains(&format!("cannot reach the node at {api}")),
            "{}",
            stderr(&output)
        );
    }
}

#[test]
fn help_and_man_pages_document_exit_codes() {
    let help = vatra(&["--help"]);
    assert_eq!(help.status.code(), Some(0));
    assert!(String::from_utf8_lossy(&help.stdout).contains("4  node unreachable"));

    let dir = tempfile::tempdir().unwrap();
    let out = dir.path().join("man1");
    assert_eq!(
        vatra(&["man", "--out", out.to_str().unwrap()])
            .status
            .code(),
        Some(0)
    );

    let pages: Vec<_> = fs::read_dir(&out)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .collect();
    for name in [
        "vatra.1",
        "vatra-alert-import.1",
        "vatra-charter-sign.1",
        "vatra-peer-add.1",
    ] {
        assert!(
            pages.iter().any(|page| page.ends_with(name)),
            "{name} is not in {pages:?}"
        );
    }

    for page in &pages {
        let text = fs::read_to_string(page).unwrap();
        assert!(
            text.contains(".TH ") && text.contains("unreachable"),
            "{}",
            page.display()
        );
    }
    let first = vatra(&["man"]);
    assert_eq!(first.stdout, fs::read(out.join("vatra.1")).unwrap());
}

#[test]
fn completions_render_for_all_shells() {
    for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
        let output = vatra(&["completions", shell]);
        assert_eq!(output.status.code(), Some(0), "{shell}");
        assert!(
            String::from_utf8_lossy(&output.stdout).contains("vatra"),
            "{shell}"
        );
    }
    assert_eq!(vatra(&["completions", "cmd"]).status.code(), Some(2));
}

#[test]
fn token_may_start_with_hyphen() {
    let output = vatra(&[
        "status",
        "--api",
        "http://127.0.0.1:1",
        "--token",
        "-3token",
    ]);
    assert_eq!(output.status.code(), Some(4), "{}", stderr(&output));
}

#[test]
fn token_is_never_printed() {
    let secret = "s3cret-t0ken";
    let output = vatra(&["status", "--api", "http://127.0.0.1:1", "--token", secret]);
    assert!(!stderr(&output).contains(secret));
    assert!(!String::from_utf8_lossy(&vatra(&["status", "--help"]).stdout).contains(secret));
}
