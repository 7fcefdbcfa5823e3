//! `vatra verify`: verdicts on a federation that it knows only by URLs and tokens.

mod proxy;

use std::fs;
use std::io::{BufRead, BufReader, Lines};
use std::os::unix::fs::MetadataExt;
use std::process::{Child, ChildStderr, Command, Stdio};

use anyhow::{Context, bail};
use chaos_tests::lab::{Lab, LabConfig, text};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use self::proxy::Proxy;
use crate::cutoffs;
use crate::site_lab::SiteLab;

/// Returns `verify --json` with the URL and the admin token of every node.
pub(crate) fn arguments(lab: &Lab) -> Vec<String> {
    let mut arguments = vec!["verify".to_owned(), "--json".to_owned()];
    for node in lab.nodes() {
        let token = node.dir().join("admin.token");
        arguments.push(format!("{}={}", node.client().url(), token.display()));
    }
    arguments
}

/// Creates a token at a node, and returns the argument that selects the node with that token.
fn node_with_token(lab: &Lab, index: usize, role: &str, tlp: &str) -> anyhow::Result<String> {
    let name = format!("{role}-{tlp}-{index}");
    let options = ["--name", &name, "--role", role, "--tlp", tlp, "--json"];
    let added = lab
        .cli(index)
        .run(["token", "add"].iter().chain(&options))?;

    let file = lab.dir().join(&name);
    fs::write(&file, text(&added.expect_code(0)?.json()?, "token"))?;
    Ok(format!("{}={}", lab.client(index).url(), file.display()))
}

/// Returns `verify --json` with the URL and a new token of the verifier role for every node.
fn verifier_arguments(lab: &Lab) -> anyhow::Result<Vec<String>> {
    let mut arguments = vec!["verify".to_owned(), "--json".to_owned()];
    for index in 0..lab.len() {
        arguments.push(node_with_token(lab, index, "verifier", "amber")?);
    }
    Ok(arguments)
}

/// A running `vatra verify --watch`.
struct Watch {
    child: Child,
    changes: Lines<BufReader<ChildStderr>>,
}

impl Watch {
    fn start(lab: &Lab, arguments: &[String], timeout: &str) -> anyhow::Result<Watch> {
        // `--for` ends the process, and with it every wait, if an expected change is never reported.
        let mut child = Command::new(lab.binary())
            .args(arguments)
            .args(["--watch", "--for", "60s", "--interval", "1s"])
            .args(["--timeout", timeout])
            .current_dir(lab.dir())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()?;

        let changes = BufReader::new(child.stderr.take().context("no pipe")?).lines();
        let mut watch = Watch { child, changes };
        watch.wait_for("watching")?;
        Ok(watch)
    }

    fn wait_for(&mut self, change: &str) -> anyhow::Result<()> {
        for line in &mut self.changes {
            if line?.contains(change) {
                return Ok(());
            }
        }
        bail!("the watch ended without reporting {change:?}")
    }

    /// Interrupts the watch, checks its exit code and returns its report.
    fn verdict(self, code: i32) -> anyhow::Result<Value> {
        kill_process(Pid::from_child(&self.child), Signal::INT)?;
        let output = self.child.wait_with_output()?;

        let report: Value = serde_json::from_slice(&output.stdout)?;
        assert_eq!(output.status.code(), Some(code), "{report}");
        Ok(report)
    }
}

#[test]
fn watch_fails_during_a_cut_and_passes_after_it() -> anyhow::Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let html_path = lab.dir().join("vatra-verify.html");
    fs::write(&html_path, "earlier report")?;

    let arguments = verifier_arguments(&lab)?;
    let mut whole = Watch::start(&lab, &arguments, "30s")?;
    let mut during = Watch::start(&lab, &arguments, "1s")?;
    let impatient = ["--max-delay", "4s", "--out", "late.html"].map(String::from);
    let mut late = Watch::start(&lab, &[&arguments[..], &impatient].concat(), "30s")?;
    assert_eq!(fs::read_to_string(&html_path)?, "earlier report");
    assert!(!lab.dir().join("late.html").exists());
    let earlier_file = fs::File::open(&html_path)?;

    lab.client(0).cut(json!("all"), 600, "test")?;
    during.wait_for("ua-1 does not reach lt-1")?;
    whole.wait_for("ua-1 does not reach lt-1")?;
    late.wait_for("ua-1 does not reach lt-1")?;

    let report = during.verdict(1)?;
    assert_eq!(report["outages"], json!([]));
    assert_eq!(
        report["routes"][0]["interruptions"][0]["to_ms"],
        Value::Null
    );
    assert!(report["lost_probes"][0]["missing_at"].is_array());

    lab.client(0).heal()?;
    whole.wait_for("ua-1 reaches all nodes again")?;
    let report = whole.verdict(0)?;
    let route = &report["routes"][0];
    assert_eq!(route["arrived"], route["sent"]);
    assert!(route["interruptions"][0]["to_ms"].is_u64(), "{route}");

    // The same interruption fails a tester who accepts less.
    let report = late.verdict(1)?;
    assert_eq!(report["lost_probes"], json!([]));
    let too_slow = report["too_slow"].to_string();
    assert!(too_slow.contains("ua-1 to lt-1: a probe took"), "{report}");

    // The earlier report was replaced, and never truncated.
    assert_ne!(earlier_file.metadata()?.ino(), html_path.metadata()?.ino());
    let html = fs::read_to_string(&html_path)?;
    for expected in ["vatra verify: PASS", "<svg", "ua-1 to lt-1: from"] {
        assert!(html.contains(expected), "{expected:?} is missing");
    }
    Ok(())
}

#[test]
fn node_that_was_down_fails_the_watch_although_nothing_is_lost() -> anyhow::Result<()> {
    let mut lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let mut watch = Watch::start(&lab, &arguments(&lab), "30s")?;

    lab.node_mut(1).kill()?;
    watch.wait_for("lt-1 is unavailable")?;
    lab.start(1)?;
    watch.wait_for("lt-1 is available again")?;

    let report = watch.verdict(1)?;
    assert_eq!(report["outages"][0]["node"], "lt-1");
    assert_eq!(report["lost_probes"], json!([]));
    assert!(report["convergence_ms"].is_u64());
    Ok(())
}

#[test]
fn watch_tells_which_probes_a_lost_disk_had_passed_on() -> anyhow::Result<()> {
    let mut lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let mut watch = Watch::start(&lab, &verifier_arguments(&lab)?, "8s")?;
    let probes_at_lt = |lab: &Lab| lab.client(1).alerts("exercise=PROBE&kind=note");
    lab.wait_until(30, "some probes", || Ok(probes_at_lt(&lab)?.len() >= 3))?;

    lab.client(0).cut(json!("all"), 600, "test")?;
    watch.wait_for("lt-1 does not reach ua-1")?;
    lab.node_mut(1).kill()?;
    watch.wait_for("lt-1 is unavailable")?;

    fs::remove_dir_all(lab.node(1).dir().join("store"))?;
    lab.client(0).heal()?;
    lab.start(1)?;
    watch.wait_for("lt-1 is available again")?;

    // The lost probes use up the whole timeout, which is therefore short, and must not include the recovery.
    lab.wait_replicated(&[0, 1], 60)?;
    let report = watch.verdict(1)?;
    let lost = report["lost_probes"].as_array().context("no list")?;
    assert!(!lost.is_empty());
    for probe in lost {
        assert_eq!(probe["origin"], "lt-1", "{report}");
        assert_eq!(probe["replicated"], false, "{report}");
    }
    assert_eq!(report["behind"], json!({}));
    assert_eq!(report["divergence"], json!([]));
    Ok(())
}

#[test]
fn probes_are_invisible_and_cannot_carry_content() -> anyhow::Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let report = lab
        .vatra(verifier_arguments(&lab)?)?
        .expect_code(0)?
        .json()?;
    let probe = text(&report["nodes"][0], "probe");

    for index in 0..lab.len() {
        let client = lab.client(index);
        let stored = client.alerts("exercise=PROBE&kind=note")?;
        assert_eq!(stored.len(), 2);
        assert_eq!(client.alert(&probe)?.get("responses"), None);
        assert_eq!(client.alert_count()?, 0);

        for path in [
            "/api/v1/alerts?realm=ops,exercise",
            "/api/v1/alerts?kind=note",
            "/api/v1/alerts?realm=ops,exercise&text=probe",
            "/api/v1/board?realm=ops,exercise",
            "/api/v1/duty",
            "/api/v1/exercises",
        ] {
            let body = client.read(path)?.to_string();
            assert!(!body.contains("Probe of vatra verify"), "{path}: {body}");
        }
    }

    let response = json!({"assessment": "affected", "note": "Hidden message"});
    let refusal = lab.client(1).respond(&probe, &response).unwrap_err();
    assert!(
        format!("{refusal:#}").contains("takes no responses"),
        "{refusal:#}"
    );

    let with_content = json!({
        "kind": "note", "title": "Hidden message", "severity": "extreme", "sectors": ["energy"],
        "tlp": "clear", "exercise": "probe", "audience": ["UA", "LT"],
    });
    let refusal = lab.client(0).post("/api/v1/alerts", &with_content)?;
    assert!(refusal.expect_status(409)?.to_string().contains("reserved"));

    let start = [
        "exercise",
        "start",
        "probe",
        "--members",
        "LT",
        "--until",
        "1h",
    ];
    let refusal = lab.cli(0).run(start)?.expect_code(1)?;
    assert!(refusal.stderr.contains("reserved"), "{refusal:?}");

    // The digests include an exercise, and do not depend on the role.
    let start = [
        "exercise",
        "start",
        "LANTERN",
        "--members",
        "LT",
        "--until",
        "1h",
    ];
    lab.cli(0).run(start)?.expect_code(0)?;
    let mut mixed = arguments(&lab);
    mixed[3] = node_with_token(&lab, 1, "verifier", "red")?;
    lab.vatra(mixed)?.expect_code(0)?;
    Ok(())
}

#[test]
fn relay_only_node_passes_only_while_it_stores_the_probes() -> anyhow::Result<()> {
    let mut site = SiteLab::start(2)?;
    site.make_relay_only(1)?;

    // The last node of the lab is not running.
    let mut running = arguments(&site.lab)[..5].to_vec();
    running[3] = node_with_token(&site.lab, 1, "verifier", "red")?;
    let report = site.lab.vatra(&running)?.expect_code(0)?.json()?;
    assert_eq!(report["probes"], 2);
    assert_eq!(report["not_compared"], json!([]));
    assert_eq!(report["routes"][0]["to"], "ua-2");
    assert_eq!(report["routes"][0]["arrived"], 1);

    // Probes are sealed, so the relay's digest stays equal to that of the others.
    site.client(1).cut(json!("all"), 600, "test")?;
    site.lab.wait_link_count(1, 0, 30)?;

    running.extend(["--timeout", "1s"].map(String::from));
    let report = site.lab.vatra(&running)?.expect_code(1)?.json()?;
    assert!(report["behind"]["ua-2"].is_u64(), "{report}");
    assert_eq!(report["lost_probes"].as_array().map(Vec::len), Some(2));
    Ok(())
}

#[test]
fn digests_are_judged_only_at_equal_version_vectors() -> anyhow::Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let sealed = json!({
        "kind": "outage", "title": "Sealed", "severity": "minor", "sectors": ["energy"],
        "tlp": "amber", "audience": ["UA", "LT"],
    });
    lab.client(0).publish(&sealed)?;

    let proxy = Proxy::start(lab.client(1))?;
    let mut arguments = verifier_arguments(&lab)?;
    arguments[3] = arguments[3].replace(&lab.client(1).url(), &proxy.url());
    lab.vatra(&arguments)?.expect_code(0)?;

    // A loaded machine may need more than the short timeout for the probes, and the run is then repeated.
    arguments.extend(["--timeout", "1s"].map(String::from));
    let verdict = |code| {
        let mut report = Value::Null;
        lab.wait_until(60, "a run in which all probes arrive", || {
            report = lab.vatra(&arguments)?.json()?;
            Ok(report["lost_probes"] == json!([]) && report["behind"] == json!({}))
        })?;
        assert_eq!(report["passed"], code == 0, "{report}");
        anyhow::Ok(report)
    };

    // A node of a busy federation always has entries that the others lack so far.
    proxy.rewrite(|path, body| {
        if path == "/api/v1/status" {
            body["frontier"]["hash"] = json!("ab".repeat(32));
            body["digest"] = json!("ab".repeat(32));
        }
    });
    assert_eq!(verdict(0)?["not_compared"], json!([["ua-1", "lt-1"]]));

    proxy.rewrite(|path, body| {
        if path == "/api/v1/status" {
            let issue =
                json!({"severity": "warning", "code": "diverged", "message": "PL/pl-1 differs"});
            body["issues"] = json!([issue]);
        }
    });
    let own_finding = "lt-1 reports diverged: PL/pl-1 differs";
    assert_eq!(verdict(1)?["divergence"], json!([own_finding]));

    proxy.rewrite(|path, body| {
        if path == "/api/v1/audiences" {
            body["items"] = json!([]);
        }
    });
    lab.wait_until(60, "a comparison of the sealed records", || {
        let report = lab.vatra(&arguments)?.json()?;
        let divergence = report["divergence"].to_string();
        Ok(report["passed"] == false && divergence.contains("records sealed for"))
    })?;
    Ok(())
}

#[test]
fn records_that_a_node_cannot_show_are_not_compared() -> anyhow::Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT", "PL"]))?;
    let arguments = &verifier_arguments(&lab)?[..4];
    let passes_because = |reason: &str| {
        let report = lab.vatra(arguments)?.expect_code(0)?.json()?;
        assert_eq!(report["not_compared"], json!([["ua-1", "lt-1"]]));

        let reasons = report["not_compared_reasons"].to_string();
        assert!(reasons.contains(reason), "{report}");
        anyhow::Ok(())
    };

    let mut alert = json!({
        "kind": "outage", "title": "Outage", "severity": "minor", "sectors": ["energy"], "tlp": "green",
    });
    lab.client(2).publish(&alert)?;

    alert["tlp"] = json!("amber");
    alert["audience"] = json!(["LT"]);
    let id = lab.client(0).publish(&alert)?.id;

    // LT can read the alert, but not its edit.
    let config = lab.node(0).dir().join("node.toml");
    let without_hold = fs::read_to_string(&config)?;
    fs::write(
        &config,
        format!("{without_hold}\n[sealing]\nhold = [\"LT\"]\n"),
    )?;
    lab.run(0, "node reload")?;
    lab.client(0).update(&id, &json!({"title": "Held back"}))?;

    fs::write(&config, without_hold)?;
    lab.run(0, "node reload")?;
    passes_because("lt-1 was given no key")?;

    let quarantine = ["quarantine", "add", "PL", "--since", "2h"];
    lab.cli(0).run(quarantine)?.expect_code(0)?;
    passes_because("ua-1 has an origin in quarantine")
}

#[test]
fn request_that_succeeds_on_its_retry_is_no_failure() -> anyhow::Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let proxy = Proxy::start(lab.client(1))?;
    let mut arguments = verifier_arguments(&lab)?;
    arguments[3] = arguments[3].replace(&lab.client(1).url(), &proxy.url());

    proxy.drop_next(&["/api/v1/me", "/api/v1/alerts"]);
    let report = lab.vatra(&arguments)?.expect_code(0)?.json()?;
    assert!(report["retries"].as_u64() >= Some(2), "{report}");

    proxy.drop_next(&["/api/v1/alerts", "/api/v1/alerts"]);
    let report = lab.vatra(&arguments)?.expect_code(1)?.json()?;
    assert_eq!(report["nodes"][1]["available"], false);
    Ok(())
}

#[test]
fn removed_member_is_named_and_the_others_are_verified() -> anyhow::Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT", "PL"]))?;
    cutoffs::vatra(&lab, "charter new --dir @ua-1 --out @draft")?;
    cutoffs::vatra(&lab, "charter remove @draft PL")?;
    cutoffs::sign(&lab, "@draft", &["ua", "lt"])?;
    cutoffs::vatra(&lab, "charter apply @draft --dir @ua-1")?;
    lab.wait_until(30, "the new charter at lt-1", || {
        Ok(lab.client(1).read("/api/v1/charter")?["epoch"] == 2)
    })?;

    let report = lab.vatra(arguments(&lab))?.expect_code(1)?.json()?;
    let error = text(&report["unreachable"], &lab.client(2).url());
    assert!(error.contains("PL is not a member"), "{report}");
    assert_eq!(report["probes"], 2, "{report}");
    assert_eq!(report["lost_probes"], json!([]));
    Ok(())
}

#[test]
fn unusable_node_is_named_and_never_passes() -> anyhow::Result<()> {
    let mut lab = Lab::running(&LabConfig::of(&["UA", "LT", "PL"]))?;
    let all = arguments(&lab);
    let pl_url = lab.client(2).url();
    let with_pl = |pl: &str| [&all[..4], &[pl.to_owned()]].concat();

    let report = lab.vatra(&all[..4])?.expect_code(0)?.json()?;
    assert_eq!(report["not_verified"], json!(["pl-1"]));

    let wrong = lab.dir().join("wrong");
    fs::write(&wrong, "not-a-token")?;
    for (pl, reason) in [
        (format!("{pl_url}={}", wrong.display()), "401"),
        (node_with_token(&lab, 2, "contributor", "red")?, "operator"),
    ] {
        let report = lab.vatra(with_pl(&pl))?.expect_code(1)?.json()?;
        let error = text(&report["unreachable"], &pl_url);
        assert!(error.contains(reason), "{report}");
    }

    let same_node = all[2].replace("127.0.0.1", "localhost");
    let too_long = ["--watch", "--for", "9h"].map(String::from);
    for (arguments, reason) in [
        (
            with_pl(&node_with_token(&lab, 2, "operator", "green")?),
            "same clearance",
        ),
        (with_pl(&all[2]), "given twice"),
        (with_pl(&format!("{pl_url}=missing")), "does not exist"),
        (
            [&all[..3], &[same_node]].concat(),
            "no probe would have to travel",
        ),
        ([&all[..], &too_long].concat(), "raise --interval"),
    ] {
        let output = lab.vatra(arguments)?.expect_code(2)?;
        assert!(output.stderr.contains(reason), "{output:?}");
    }

    lab.node_mut(2).stop()?;
    let report = lab.vatra(&all)?.expect_code(1)?.json()?;
    assert!(report["unreachable"][&pl_url].is_string());

    lab.node_mut(0).stop()?;
    lab.node_mut(1).stop()?;
    lab.vatra(&all)?.expect_code(4)?;
    Ok(())
}
