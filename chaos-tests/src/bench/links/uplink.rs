//! The `uplink` benchmark: the traffic of a site with three nodes behind one satellite terminal, among 13 members.
//!
//! The site is on one host and all other nodes on another, so the 36 links between them share one emulated path.
//! The cost of keys grows with the square of the audience, so the sealed alerts are also measured among 27 members.

use std::time::{Duration, Instant};
use std::{env, fs, thread};

use anyhow::ensure;
use serde_json::{Value, json};
use vatra_client::reqwest::Method;
use vatra_sim::rng::SimRng;

use super::{ADDRESSES, DIRECTIONS, SATELLITE, TRIAL_ENV_VAR, attach, link_bytes, set_conditions};
use crate::bench::ALL_MEMBERS;
use crate::lab::hosts::{Founder, Host};
use crate::lab::system::in_new_namespaces;
use crate::lab::{Lab, Wan, elements};

const RUN_SECONDS_MAX: u64 = 1_800;
const STEP_SECONDS_MAX: u64 = 900;
/// Time for gossip to end. Pulses repeat a change for 90 s, and a metered link holds them for 60 s.
const SETTLE_DURATION: Duration = Duration::from_secs(150);
const IDLE_DURATION: Duration = Duration::from_secs(60);
/// Time after a delivery in which receipts and surplus copies still cross the uplink.
const TAIL_DURATION: Duration = Duration::from_secs(3);
/// The additional time after a file, or after keys.
const LONG_TAIL_DURATION: Duration = Duration::from_secs(30);
const SECONDS_PER_DAY: f64 = 86_400.0;

/// The members that the larger federation adds.
const FURTHER_MEMBERS: [&str; 14] = [
    "AT", "BE", "BG", "CZ", "ES", "FI", "GR", "HR", "IE", "LV", "NO", "PT", "RO", "SK",
];
/// The value of [`TRIAL_ENV_VAR`] that selects that federation.
const LARGE_TRIAL: &str = "uplink-large";

/// The first node behind the terminal. Its two siblings follow the founders.
const REMOTE: usize = 0;
const GROUND: usize = 1;
const FIRST_PORT: usize = 4100;
/// Length of the body of a report, which compresses to about 8 kB.
const REPORT_DIGITS: usize = 15_000;
const SHORT_DIGITS: usize = 200;
const FILE_BYTES: usize = 1_000_000;

struct Federation {
    lab: Lab,
    wan: Wan,
    /// The nodes behind the terminal.
    site: [usize; 3],
    /// Whether new alerts are sealed for all members.
    is_sealed: bool,
    rng: SimRng,
    idle_bytes_per_second: f64,
    _hosts: [Host; 2],
}

/// Measures in new namespaces, and prints each figure as soon as it is known.
pub(in crate::bench) fn run() -> anyhow::Result<()> {
    let Ok(trial) = env::var(TRIAL_ENV_VAR) else {
        println!("IP traffic of the uplink in both directions; a first figure takes four minutes");
        for trial in ["uplink", LARGE_TRIAL] {
            let status = in_new_namespaces(RUN_SECONDS_MAX)
                .arg(env::current_exe()?)
                .args(env::args_os().skip(1))
                .env(TRIAL_ENV_VAR, trial)
                .status()?;
            ensure!(status.success(), "the benchmark failed");
        }
        return Ok(());
    };

    if trial == LARGE_TRIAL {
        let mut federation = Federation::start(&[&ALL_MEMBERS[..], &FURTHER_MEMBERS].concat())?;
        federation.measure_idle()?;
        return federation.measure_sealed();
    }

    let mut federation = Federation::start(&ALL_MEMBERS)?;
    federation.measure_idle()?;
    federation.measure_alerts()?;
    federation.measure_file(GROUND, "A file of 1 MB to the site")?;
    federation.measure_file(REMOTE, "A file of 1 MB from the site")?;
    federation.measure_outage()?;
    federation.measure_sealed()?;
    federation.measure_file(REMOTE, "A sealed file of 1 MB from the site")
}

impl Federation {
    fn start(members: &[&str]) -> anyhow::Result<Federation> {
        println!("{} members", members.len());
        let site = [REMOTE, members.len(), members.len() + 1];

        let mut wan = Wan::router(ADDRESSES.to_vec(), &DIRECTIONS, rand::random())?;
        let hosts = [
            attach("site", ADDRESSES[0])?,
            attach("ground", ADDRESSES[1])?,
        ];
        set_conditions(&mut wan, SATELLITE.settings)?;

        let side_of = |node| usize::from(!site.contains(&node));
        let address_of = |node| format!("{}:{}", ADDRESSES[side_of(node)], FIRST_PORT + node);
        let texts = Vec::from_iter((0..=site[2]).map(address_of));
        let mut addresses = Vec::from_iter(texts.iter().map(|it| vec![it.as_str()]));
        addresses[0] = site.map(|node| texts[node].as_str()).to_vec();

        let mut founders = Vec::new();
        for (node, member) in members.iter().enumerate() {
            founders.push(Founder(member, &hosts[side_of(node)], &addresses[node]));
        }
        let mut lab = Lab::found(&founders, 2)?;
        lab.add_sibling("UA", "ua-2", &hosts[0])?;
        lab.add_sibling("UA", "ua-3", &hosts[0])?;

        for (node, address) in lab.nodes().iter().zip(&texts) {
            let path = node.dir().join("node.toml");
            let config = fs::read_to_string(&path)?;
            fs::write(
                path,
                config.replace(&format!("0.0.0.0:{FIRST_PORT}"), address),
            )?;
        }

        lab.start_all()?;

        // In the larger federation, a node does not link to every other one.
        for node in site {
            lab.wait_until(STEP_SECONDS_MAX, "the links", || {
                Ok(lab.client(node).links_up()?.len() > ALL_MEMBERS.len())
            })?;
        }

        Ok(Federation {
            lab,
            wan,
            site,
            is_sealed: false,
            rng: SimRng::new(1, "bodies"),
            idle_bytes_per_second: 0.0,
            _hosts: hosts,
        })
    }

    fn measure_idle(&mut self) -> anyhow::Result<()> {
        thread::sleep(SETTLE_DURATION);
        let before = link_bytes()?;
        thread::sleep(IDLE_DURATION);

        self.idle_bytes_per_second = (link_bytes()? - before) / IDLE_DURATION.as_secs_f64();
        print(
            "Idle, MB a day",
            self.idle_bytes_per_second * SECONDS_PER_DAY / 1e6,
        );
        Ok(())
    }

    fn measure_alerts(&mut self) -> anyhow::Result<()> {
        for (author, way) in [(GROUND, "to"), (REMOTE, "from")] {
            let bytes = self.above_idle(|it| {
                let id = it.publish(author, "severe", REPORT_DIGITS)?;
                it.wait_everywhere(&id)
            })?;
            print(&format!("A severe report {way} the site, kB"), bytes / 1e3);
        }

        self.measure_acknowledgements("A short alert that all acknowledge")
    }

    /// Measures the first alerts that are sealed for all. Each node announces a key before its first write.
    fn measure_sealed(&mut self) -> anyhow::Result<()> {
        self.is_sealed = true;
        self.measure_acknowledgements("First sealed alert that all acknowledge")?;
        self.measure_acknowledgements("Next sealed alert that all acknowledge")
    }

    /// Publishes an extreme alert, which all other members acknowledge as soon as every node has it.
    fn measure_acknowledgements(&mut self, name: &str) -> anyhow::Result<()> {
        let bytes = self.above_idle(|it| {
            let started = Instant::now();
            let id = it.publish(GROUND, "extreme", SHORT_DIGITS)?;
            it.wait_everywhere(&id)?;

            let response = json!({"acknowledged": {"by": "Duty officer"}});
            for node in (0..it.site[1]).filter(|node| *node != GROUND) {
                it.lab.client(node).respond(&id, &response)?;
            }
            it.wait_converged()?;
            print(&format!("{name}, seconds"), started.elapsed().as_secs_f64());

            if it.is_sealed {
                thread::sleep(LONG_TAIL_DURATION);
            }
            Ok(())
        })?;
        print(&format!("{name}, kB"), bytes / 1e3);
        Ok(())
    }

    fn measure_file(&mut self, author: usize, name: &str) -> anyhow::Result<()> {
        let id = self.publish(author, "severe", SHORT_DIGITS)?;
        self.wait_everywhere(&id)?;

        let bytes = self.above_idle(|it| {
            let started = Instant::now();
            it.transfer_file(author, &id)?;
            print(&format!("{name}, seconds"), started.elapsed().as_secs_f64());

            // The slower of the two links is still sending its copy.
            thread::sleep(LONG_TAIL_DURATION);
            Ok(())
        })?;
        print(&format!("{name}, MB"), bytes / 1e6);
        Ok(())
    }

    /// Attaches an incompressible file to the alert `id`, and waits until every node has all of it.
    fn transfer_file(&self, author: usize, id: &str) -> anyhow::Result<()> {
        let path = format!("/api/v1/alerts/{id}/attachments");
        let content = Vec::from_iter((0..FILE_BYTES).map(|_| rand::random::<u8>()));
        let upload = format!("{path}?name=capture.pcap");
        let response = self.lab.client(author).send(
            Method::POST,
            &upload,
            "application/octet-stream",
            content,
        )?;
        ensure!(response.status < 300, "{}", response.text);

        for node in 0..self.lab.len() {
            self.lab.wait_until(STEP_SECONDS_MAX, "the file", || {
                let files = self.lab.client(node).read(&path)?;
                Ok(elements(&files["items"]).any(|file| file["received"] == FILE_BYTES))
            })?;
        }

        Ok(())
    }

    fn measure_outage(&mut self) -> anyhow::Result<()> {
        self.wan.cut_all(true);
        let cut_at = Instant::now();
        for node in self.site {
            self.lab.wait_until(STEP_SECONDS_MAX, "the outage", || {
                Ok(self.lab.client(node).links_up()?.len() < self.site.len())
            })?;
        }
        print(
            "Outage: seconds until the site has noticed",
            cut_at.elapsed().as_secs_f64(),
        );

        for _ in 0..10 {
            self.publish(REMOTE, "minor", REPORT_DIGITS)?;
            self.publish(GROUND, "minor", REPORT_DIGITS)?;
        }
        let outbound = self.publish(REMOTE, "extreme", SHORT_DIGITS)?;
        let inbound = self.publish(GROUND, "extreme", SHORT_DIGITS)?;

        let before = link_bytes()?;
        let healed_at = Instant::now();
        self.wan.cut_all(false);
        self.lab.wait_alert(GROUND, &outbound, STEP_SECONDS_MAX)?;
        self.lab.wait_alert(REMOTE, &inbound, STEP_SECONDS_MAX)?;
        print(
            "After it: seconds until extreme alerts have crossed",
            healed_at.elapsed().as_secs_f64(),
        );

        self.wait_converged()?;
        print(
            "After it: seconds until all agree",
            healed_at.elapsed().as_secs_f64(),
        );
        print(
            "After it: kB for ten reports each way",
            (link_bytes()? - before) / 1e3,
        );
        Ok(())
    }

    /// Returns the bytes that `work` adds to the idle traffic.
    fn above_idle(
        &mut self,
        work: impl FnOnce(&mut Federation) -> anyhow::Result<()>,
    ) -> anyhow::Result<f64> {
        let before = link_bytes()?;
        let started = Instant::now();
        work(self)?;
        thread::sleep(TAIL_DURATION);

        let idle = self.idle_bytes_per_second * started.elapsed().as_secs_f64();
        Ok(link_bytes()? - before - idle)
    }

    /// Publishes an alert with a body of random hexadecimal `digits`, and returns its ID.
    fn publish(&mut self, author: usize, severity: &str, digits: usize) -> anyhow::Result<String> {
        let mut draft: Value = json!({
            "kind": "incident",
            "title": "Substation offline",
            "severity": severity,
            "sectors": ["energy"],
            "tlp": "green",
            "body": self.rng.hex_digits(digits),
        });
        if self.is_sealed {
            draft["tlp"] = json!("amber");
            draft["audience"] = json!(["@all"]);
        }
        Ok(self.lab.client(author).publish(&draft)?.id)
    }

    fn wait_everywhere(&self, id: &str) -> anyhow::Result<()> {
        for node in 0..self.lab.len() {
            self.lab.wait_alert(node, id, STEP_SECONDS_MAX)?;
        }
        Ok(())
    }

    fn wait_converged(&self) -> anyhow::Result<()> {
        let nodes = Vec::from_iter(0..self.lab.len());

        // The digest of a node does not cover sealed records.
        self.lab.wait_replicated(&nodes, STEP_SECONDS_MAX)
    }
}

fn print(name: &str, value: f64) {
    println!("{name:<54}{value:>9.1}");
}
