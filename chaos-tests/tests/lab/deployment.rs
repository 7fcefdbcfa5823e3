//! The deployment files and the operations guide, run against the real binary.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::process::Command;

use anyhow::ensure;
use chaos_tests::clients::{run, source_path};
use chaos_tests::lab::hosts::isolated;
use chaos_tests::lab::{Lab, LabConfig};

use crate::site_lab::alert;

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

fn mount_proc(options: &str) -> anyhow::Result<()> {
    run(Command::new("mount").args(["-t", "proc", "-o", options, "proc", "/proc"])).map(drop)
}

#[test]
fn loss_of_entries_is_noticed_without_a_boot_id() -> anyhow::Result<()> {
    isolated(&["mount", "cp"], || {
        let mut lab = Lab::new(&LabConfig::of(&["UA", "LT"]))?;
        let store = lab.node(0).dir().join("store");
        let earlier = lab.dir().join("earlier");
        mount_proc("subset=pid")?;

        lab.start(0)?;
        ensure!(lab.node(0).log()?.contains("failed to read the boot ID"));
        lab.client(0).publish(&alert("Kept", "green"))?;
        lab.node_mut(0).stop()?;
        run(Command::new("cp").arg("-a").args([&store, &earlier]))?;

        lab.start(0)?;
        lab.client(0).publish(&alert("Lost", "red"))?;
        lab.node_mut(0).kill()?;

        // The disk forgets the writes of the second run, except those to `heights`.
        fs::copy(store.join("heights"), earlier.join("heights"))?;
        fs::remove_dir_all(&store)?;
        fs::rename(&earlier, &store)?;

        let checked = lab.cli(0).run(["fsck"])?;
        ensure!(
            checked.code != Some(0) && format!("{checked:?}").contains("are missing"),
            "{checked:?}"
        );
        Ok(())
    })
}

#[test]
fn node_finds_its_boot_id_and_process_metrics_under_the_unit() -> anyhow::Result<()> {
    isolated(&["mount"], || {
        let deploy = source_path("../deploy");
        let unit = fs::read_to_string(deploy.join("vatra@.service"))?;
        ensure!(unit.contains("\nProtectProc=invisible\n") && !unit.contains("\nProcSubset="));

        let mut lab = Lab::new(&LabConfig::of(&["UA"]))?;
        mount_proc("hidepid=invisible")?;
        lab.start(0)?;
        ensure!(!lab.node(0).log()?.contains("boot ID"));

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
