//! The deployment files and the operations guide, run against the real binary.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::process::Command;

use anyhow::ensure;
use chaos_tests::clients::{run, source_path};
use chaos_tests::lab::hosts::isolated;
use chaos_tests::lab::{Lab, LabConfig};

#[test]
fn every_command_of_the_operations_guide_succeeds() -> anyhow::Result<()> {
    isolated(&["age-keygen", "openssl", "python3"], || {
        let lab = Lab::empty(1, None)?;
        run(Command::new("python3")
            .arg("-B")
            .arg(source_path("deployment/guide.py"))
            .arg(lab.binary())
            .arg(lab.dir()))
        .map(drop)
    })
}

#[test]
fn alerting_rules_find_their_process_metrics_under_the_unit() -> anyhow::Result<()> {
    isolated(&["mount"], || {
        let deploy = source_path("../deploy");
        ensure!(
            fs::read_to_string(deploy.join("vatra@.service"))?
                .contains("\nProtectProc=invisible\nProcSubset=pid\n")
        );

        let mut lab = Lab::new(&LabConfig::of(&["UA"]))?;
        run(Command::new("mount").args([
            "-t",
            "proc",
            "-o",
            "hidepid=invisible,subset=pid",
            "proc",
            "/proc",
        ]))?;
        lab.start(0)?;

        let metrics = lab.client(0).metrics()?;
        let rules = fs::read_to_string(deploy.join("vatra.rules.yml"))?;
        let words = rules.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
        let needed = Vec::from_iter(words.filter(|word| word.starts_with("process_")));
        ensure!(
            !needed.is_empty()
                && needed
                    .iter()
                    .all(|name| metrics.contains(&format!("\n{name} "))),
            "{needed:?}"
        );
        Ok(())
    })
}

#[test]
fn log_lines_carry_priorities_only_on_the_journal_stream() -> anyhow::Result<()> {
    let lab = Lab::new(&LabConfig::of(&["UA"]))?;
    // The node cannot bind this address, so it logs an error and exits.
    let _taken = std::net::TcpListener::bind(lab.node(0).api())?;
    for (is_journal, start) in [(true, "<3>{"), (false, "{")] {
        let path = lab.dir().join("log");
        let log = File::create(&path)?;
        let stream = format!(
            "{}:{}",
            log.metadata()?.dev(),
            log.metadata()?.ino() + u64::from(!is_journal)
        );

        let mut node = Command::new(lab.binary());
        node.args(["node", "run", "--log-format", "json", "--dir"])
            .arg(lab.node(0).dir());
        ensure!(
            !node
                .env("JOURNAL_STREAM", stream)
                .stderr(log)
                .status()?
                .success()
        );

        let text = fs::read_to_string(&path)?;
        ensure!(
            text.lines()
                .any(|line| line.starts_with(start) && line.contains("\"ERROR\"")),
            "{text}"
        );
    }

    Ok(())
}
