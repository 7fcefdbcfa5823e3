//! Operators found a federation by the manual (docs/operations.md, sections 1 and 6), take in a member, change keys and shut
//! out a stolen one. Nobody restarts a node for what others do.

use std::fs;

use anyhow::ensure;
use chaos_tests::corpus::Corpus;
use chaos_tests::lab::{CommandOutput, Lab, text};

const SECONDS_MAX: u64 = 20;

struct Countries {
    lab: Lab,
}

impl Countries {
    /// A path in the lab's directory as an argument.
    fn path(&self, name: &str) -> String {
        self.lab.dir().join(name).display().to_string()
    }

    /// Gives a command in which `@name` is a path in the lab's directory.
    fn run(&self, line: &str) -> anyhow::Result<CommandOutput> {
        let word = |word: &str| word.strip_prefix('@').map_or_else(|| word.replace('_', " "), |name| self.path(name));
        self.lab.vatra(line.split_whitespace().map(word))
    }

    fn run_ok(&self, line: &str) -> anyhow::Result<CommandOutput> {
        self.run(line)?.expect_code(0)
    }

    fn expect_error(&self, line: &str, expected: &str) -> anyhow::Result<()> {
        let stderr = self.run(line)?.expect_code(1)?.stderr;
        ensure!(stderr.contains(expected), "{line}: {stderr}");
        Ok(())
    }

    fn request(&self, index: usize, code: &str) -> anyhow::Result<()> {
        let (mesh, api) = self.lab.addresses(index);
        let lower = code.to_lowercase();
        self.run_ok(&format!(
            "join request --code {code} --name Centre_of_{code} --address {mesh} --mesh {mesh} --api {api} --dir @{lower}-1 \
             --member @{lower}-keys --out @{lower}.join"
        ))?;
        Ok(())
    }

    fn start(&mut self, code: &str) -> anyhow::Result<()> {
        let name = format!("{}-1", code.to_lowercase());
        let dir = self.lab.dir().join(&name);
        let index = self.lab.adopt(&name, code, &dir)?;
        self.lab.start(index)?;
        Ok(())
    }

    /// Waits until these nodes are linked with that many others.
    fn wait_links(&self, nodes: &[usize], links: usize) -> anyhow::Result<()> {
        let condition =
            || Ok(nodes.iter().all(|node| self.lab.client(*node).links_up().is_ok_and(|up| up.len() == links)));
        self.lab.wait_until(SECONDS_MAX, "expected number of links", condition).map(|_| ())
    }

    fn wait_epoch(&self, nodes: &[usize], epoch: u64) -> anyhow::Result<()> {
        let condition = || {
            let of = |node: &usize| -> anyhow::Result<bool> {
                // The file beside the configuration: what commands go by.
                let dir = format!("@{}", self.lab.node(*node).name());
                Ok(self.run_ok(&format!("charter show --json --dir {dir}"))?.json()?["epoch"] == epoch)
            };
            nodes.iter().map(of).try_fold(true, |all, is| Ok(all && is?))
        };
        self.lab.wait_until(SECONDS_MAX, "charter epoch at all nodes", condition).map(|_| ())
    }
}

fn found_federation() -> anyhow::Result<Countries> {
    let mut countries = Countries { lab: Lab::empty(5, None)? };
    for (index, code) in ["UA", "LT", "PL"].into_iter().enumerate() {
        countries.request(index, code)?;
    }
    countries.expect_error("join accept @lt.join --dir @lt-1", "is a request to join; a charter, which")?;
    countries.run_ok("charter found --federation Baltic --member @ua-keys --out @baltic @ua.join @lt.join @pl.join")?;
    for code in ["ua", "lt", "pl"] {
        countries.run_ok(&format!("join accept @baltic --dir @{code}-1"))?;
    }
    for code in ["UA", "LT", "PL"] {
        countries.start(code)?;
    }
    countries.wait_links(&[0, 1, 2], 2)?;
    Ok(countries)
}

#[test]
fn fourth_member_joins_running_federation_without_restarts() -> anyhow::Result<()> {
    let corpus = Corpus::load()?;
    let mut countries = found_federation()?;
    let running: Vec<_> = countries.lab.nodes().iter().map(|node| node.pid()).collect();
    countries.lab.client(0).publish(&corpus.alert(1))?;

    countries.request(3, "EE")?;
    countries.run_ok("charter new --dir @lt-1 --member @ee.join --out @draft")?;
    let output = countries.run_ok("charter show @draft")?.stdout;
    ensure!(output.contains("EE joins as member: Centre of EE; its fingerprint is"), "{output}");
    ensure!(output.contains("0 of the 2 signatures that it needs, from LT, PL, UA"), "{output}");
    countries
        .expect_error("join accept @draft --dir @ee-1", "is a draft of epoch 3 of a charter, still to be signed")?;
    fs::copy(countries.path("draft"), countries.path("copy"))?;
    countries.run_ok("charter sign @draft --member @lt-keys")?;
    countries.run_ok("charter sign @copy --member @pl-keys")?;
    countries.run_ok("charter verify @draft @copy --dir @lt-1 --out @charter-3")?;
    countries.wait_epoch(&[0, 1, 2], 3)?;
    countries.run_ok("join accept @charter-3 --dir @ee-1")?;
    countries.start("EE")?;
    countries.wait_links(&[0, 1, 2, 3], 3)?;
    countries.lab.wait_alert_count(1, SECONDS_MAX)?;
    let still: Vec<_> = countries.lab.nodes().iter().take(3).map(|node| node.pid()).collect();
    ensure!(still == running, "a node was restarted");

    // A corrected draft of an epoch that the member has signed would split the federation.
    countries.run_ok("charter new --dir @ua-1 --out @first")?;
    countries.run_ok("charter remove @first PL")?;
    countries.run_ok("charter sign @first --member @ua-keys")?;
    countries.run_ok("charter new --dir @ua-1 --out @second")?;
    countries.expect_error("charter sign @second --member @ua-keys", "has signed another draft of epoch 4 already")?;
    countries.run_ok("charter sign @second --member @ua-keys --force")?;
    Ok(())
}

#[test]
fn member_rotates_and_revokes_own_node_keys_unilaterally() -> anyhow::Result<()> {
    let corpus = Corpus::load()?;
    let mut countries = found_federation()?;
    let old = countries.lab.client(1).publish(&corpus.alert(1))?.id;
    countries.lab.wait_alert_count(1, SECONDS_MAX)?;

    countries.expect_error("node rotate-key --dir @lt-1 --member @lt-keys", "stop the node first")?;
    countries.lab.node_mut(1).stop()?;
    let before = text(&countries.run_ok("node show --dir @lt-1 --json")?.json()?, "key");
    countries
        .expect_error("node rotate-key --dir @lt-1 --member @pl-keys", "has the keys of PL, but the node is of LT")?;
    countries.run_ok("node rotate-key --dir @lt-1 --member @lt-keys")?;
    let after = text(&countries.run_ok("node show --dir @lt-1 --json")?.json()?, "key");
    ensure!(before != after, "the key was not rotated");
    countries.lab.start(1)?;
    countries.wait_links(&[0, 1, 2], 2)?;
    countries.lab.client(1).publish(&corpus.alert(2))?;
    countries.lab.wait_alert_count(2, SECONDS_MAX)?;
    countries.lab.wait_converged(&[0, 1, 2], SECONDS_MAX)?;
    ensure!(countries.lab.client(2).has_alert(&old)?, "an alert signed with the old key was lost");

    // PL's key is stolen: PL's own root key shuts it out, through a node of another member.
    countries.expect_error(
        "node revoke pl-1 --dir @ua-1 --member @ua-keys",
        "the node is of PL, and UA revokes its own alone",
    )?;
    countries.run_ok("node revoke pl-1 --dir @ua-1 --member @pl-keys")?;
    countries.wait_links(&[0, 1], 1)?;
    let output = countries.run_ok("charter show --dir @ua-1")?.stdout;
    ensure!(output.contains("pl-1 of PL") && output.contains("is revoked"), "{output}");
    countries.wait_epoch(&[0, 1], 2)?;
    Ok(())
}
