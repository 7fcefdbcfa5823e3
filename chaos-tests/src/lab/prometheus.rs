//! A real Prometheus server that evaluates the shipped alerting rules, set up as `docs/operations/monitoring.md` describes.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::Context;
use serde_json::json;

use super::{Client, Lab, text};

/// A running server. It is killed on drop.
pub struct Prometheus {
    process: Child,
    address: SocketAddr,
}

impl Prometheus {
    /// Returns the directory that contains the rules and their unit tests.
    pub fn deploy_dir() -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy")
    }

    /// Starts a server that scrapes the first `count` nodes of `lab`, and waits until its API responds.
    ///
    /// It discards the metrics whose names match `dropped`, so that a test can inject a defect.
    pub fn start(lab: &Lab, count: usize, dropped: &str) -> anyhow::Result<Prometheus> {
        let mut jobs = Vec::new();
        for node in &lab.nodes()[..count] {
            jobs.push(json!({
                "job_name": node.name(),
                "scrape_interval": "15s",
                "authorization": {"credentials": node.client().token()},
                "static_configs": [{"targets": [node.api()], "labels": {"job": "vatra", "instance": node.name()}}],
                "metric_relabel_configs": [{"source_labels": ["__name__"], "regex": dropped, "action": "drop"}],
            }));
        }

        // JSON is valid YAML.
        let rules = Prometheus::deploy_dir().join("vatra.rules.yml");
        let config = json!({"rule_files": [rules], "scrape_configs": jobs});
        std::fs::write(lab.dir().join("prometheus.yml"), config.to_string())?;

        let address = lab.spare_address()?;
        let process = Command::new("prometheus")
            .args(["--config.file=prometheus.yml", "--storage.tsdb.path=tsdb"])
            .arg(format!("--web.listen-address={address}"))
            .current_dir(lab.dir())
            .stderr(Stdio::null())
            .spawn()
            .context("prometheus")?;

        let server = Prometheus { process, address };
        lab.wait_until(60, "Prometheus", || server.firing().map(|_| true))?;
        Ok(server)
    }

    /// Returns the names of the rules that are firing.
    pub fn firing(&self) -> anyhow::Result<BTreeSet<String>> {
        let client = Client::new(self.address, "none");
        let response = client.get("/api/v1/alerts")?.expect_status(200)?;
        let alerts = response["data"]["alerts"].as_array().context("no alerts")?;

        let firing = alerts.iter().filter(|alert| alert["state"] == "firing");
        Ok(firing
            .map(|alert| text(&alert["labels"], "alertname"))
            .collect())
    }
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        // An error means that the process has already exited.
        let _gone = self.process.kill();
        let _gone = self.process.wait();
    }
}
