//! `vatra doctor`: prints a node's health findings and their remedies.

use std::time::Duration;

use clap::Args;
use serde_json::Value;
use vatra_node::health;

use super::api::ApiError;
use super::exit::{Exit, usage};
use super::print::{self, Printer, health, wrap};
use super::status::{format_time, text};
use super::target::Target;

#[derive(Debug, Args)]
#[command(
    after_help = "Exit codes: 0 if no action is needed; 1 if action is needed, if the node is stopped, or if it has just started \
     and has no link yet; 4 if the node is unreachable and --dir is not given. With --stopped, a stopped node does \
     not count as a problem."
)]
pub(crate) struct DoctorArgs {
    /// Inspect only the node directory, without contacting the node. The node must be stopped.
    #[arg(long)]
    stopped: bool,
}

/// Queries a running node, or inspects the directory of a stopped node, and prints the findings.
pub(crate) fn run(args: &DoctorArgs, target: &Target, out: &mut Printer) -> anyhow::Result<Exit> {
    let (diagnosis, source) = examine(args, target)?;
    let is_healthy = diagnosis.get("healthy").and_then(Value::as_bool).unwrap_or(false);
    let findings = diagnosis.get("findings").and_then(Value::as_array).map_or(&[][..], Vec::as_slice);
    let is_expected_stop = args.stopped && findings.iter().all(|finding| text(finding, "severity") == "note");
    let exit = if is_healthy || is_expected_stop { Exit::Success } else { Exit::Failure };
    if out.is_json() {
        out.json(&diagnosis)?;
        return Ok(exit);
    }
    out.line(&health(exit == Exit::Success, &heading(&diagnosis, findings, source)))?;
    for finding in findings {
        out.line("")?;
        for line in finding_lines(finding) {
            out.line(&line)?;
        }
    }
    Ok(exit)
}

/// Timeout for the diagnosis request. After it expires, the node directory is inspected instead.
const DIAGNOSIS_TIMEOUT: Duration = Duration::from_secs(8);

/// Origin of a diagnosis.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DiagnosisSource {
    Node,
    Directory,
}

fn examine(args: &DoctorArgs, target: &Target) -> anyhow::Result<(Value, DiagnosisSource)> {
    let api_error = if args.stopped {
        None
    } else {
        match target.connect_with_timeout(DIAGNOSIS_TIMEOUT).and_then(|api| Ok(api.get("/api/v1/doctor")?)) {
            Ok(diagnosis) => return Ok((diagnosis, DiagnosisSource::Node)),
            Err(error) => {
                let is_unavailable = match error.downcast_ref() {
                    Some(ApiError::Unreachable { .. }) => true,
                    // The node is shutting down or overloaded.
                    Some(ApiError::Problem(problem)) => problem.status == 503,
                    _ => false,
                };
                // An I/O error means that the token could not be read. If the node is alive, report that error instead
                // of diagnosing the directory.
                let lacks_token = error.downcast_ref::<std::io::Error>().is_some();
                if lacks_token && is_responding(target) {
                    return Err(error);
                }
                let should_inspect_dir = is_unavailable || lacks_token;
                if target.dir.is_none() || !should_inspect_dir {
                    return Err(error);
                }
                Some(format!("{error:#}"))
            }
        }
    };
    let dir =
        target.dir.as_ref().ok_or_else(|| usage("--stopped requires a node directory; specify it with --dir DIR"))?;
    Ok((serde_json::to_value(health::diagnose_offline(dir, api_error.as_deref())?)?, DiagnosisSource::Directory))
}

/// Returns whether a server responds at the node's API address.
fn is_responding(target: &Target) -> bool {
    let api = target.connect_without_token();
    api.is_ok_and(|api| !matches!(api.get("/livez"), Err(ApiError::Unreachable { .. })))
}

fn heading(diagnosis: &Value, findings: &[Value], source: DiagnosisSource) -> String {
    let count = |severity: &str| findings.iter().filter(|finding| text(finding, "severity") == severity).count();
    let node_name = print::sanitize(&format!("{} of {}", text(diagnosis, "name"), text(diagnosis, "member")));
    let has = |code: &str| findings.iter().any(|finding| text(finding, "code") == code);
    let state = match source {
        DiagnosisSource::Node => "running",
        DiagnosisSource::Directory if has(health::RUNNING) => "running",
        DiagnosisSource::Directory if has(health::SILENT) => "not responding",
        DiagnosisSource::Directory => "not running",
    };
    match (count("critical"), count("warning")) {
        (0, 0) if text(diagnosis, "state") == "starting" => format!("STARTING  {node_name}, {state}: no links yet"),
        (0, 0) if text(diagnosis, "state") == "stopped" => {
            format!("STOPPED  {node_name}, {state}: no problems found in the node directory")
        }
        (0, 0) => format!("HEALTHY  {node_name}, {state}: no problems found"),
        (critical, warnings) => format!("UNHEALTHY  {node_name}, {state}: {critical} critical, {warnings} warnings"),
    }
}

fn finding_lines(finding: &Value) -> Vec<String> {
    let severity = text(finding, "severity");
    let label = print::issue_severity(&severity, &format!("{:<8}", severity.to_uppercase()));
    let since = match finding.get("since").and_then(Value::as_str) {
        Some(since) => format!(" (since {})", format_time(since)),
        None => String::new(),
    };
    let message = print::sanitize(&format!("{}{since}", text(finding, "message")));
    let code = print::sanitize(&text(finding, "code"));
    let mut lines = wrap(&format!("{code}: {message}"), WIDTH);
    if let Some(first) = lines.first_mut() {
        *first = format!("{label} {first}");
    }
    for line in lines.iter_mut().skip(1) {
        line.insert_str(0, INDENT);
    }
    let remedy = format!("-> {}", print::sanitize(&text(finding, "remedy")));
    lines.extend(wrap(&remedy, WIDTH).into_iter().map(|line| format!("{INDENT}{line}")));
    lines
}

/// Width of a finding's text in columns, excluding the severity label.
const WIDTH: usize = 91;
const INDENT: &str = "         ";

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn heading_summarises_node_health() {
        let node = json!({"name": "kyiv-1", "member": "UA"});
        let note = json!({"severity": "note"});
        assert_eq!(
            heading(&node, std::slice::from_ref(&note), DiagnosisSource::Node),
            "HEALTHY  kyiv-1 of UA, running: no problems found"
        );
        let findings = [note, json!({"severity": "critical"}), json!({"severity": "warning"})];
        assert_eq!(
            heading(&node, &findings, DiagnosisSource::Directory),
            "UNHEALTHY  kyiv-1 of UA, not running: 1 critical, 1 warnings"
        );
        let with_state = |state: &str| json!({"name": "kyiv-1", "member": "UA", "state": state});
        let heading_of = |state, source| heading(&with_state(state), &[], source);
        assert_eq!(heading_of("starting", DiagnosisSource::Node), "STARTING  kyiv-1 of UA, running: no links yet");
        assert!(heading_of("stopped", DiagnosisSource::Directory).starts_with("STOPPED  kyiv-1 of UA, not running:"));
        let running = [json!({"severity": "warning", "code": "node-running"})];
        assert_eq!(
            heading(&node, &running, DiagnosisSource::Directory),
            "UNHEALTHY  kyiv-1 of UA, running: 0 critical, 1 warnings"
        );
    }

    #[test]
    fn finding_is_wrapped_and_stripped_of_escapes() {
        let finding = json!({
            "severity": "warning", "code": "peer-clock", "message": format!("{} \u{1b}[2J end", "word ".repeat(50)),
            "remedy": "check NTP", "since": "2026-11-27T08:00:12.345Z",
        });
        let lines = finding_lines(&finding);
        assert!(lines.len() > 3, "{lines:?}");
        assert!(!lines.concat().contains("\u{1b}[2J"), "{lines:?}");
        assert!(lines.iter().skip(1).all(|line| line.chars().count() <= 100), "{lines:?}");
        assert!(lines.concat().contains("(since 2026-11-27 08:00:12)"), "{lines:?}");
        assert!(lines.last().unwrap().ends_with("-> check NTP"), "{lines:?}");
    }
}
