//! Operator workflows from `docs/operations/join.md` and `docs/operations/keys.md`: founding a federation, admitting a
//! member, rotating keys and revoking a stolen key. No node needs a restart because of another member's action.

use std::fs;

use anyhow::ensure;
use chaos_tests::corpus::Corpus;
use chaos_tests::lab::{CommandOutput, Lab, text};
use serde_json::json;

const SECONDS_MAX: u64 = 20;

struct Countries {
    lab: Lab,
}

impl Countries {
    /// Returns the path of `name` in the lab's directory, as a command-line argument.
    fn path(&self, name: &str) -> String {
        self.lab.dir().join(name).display().to_string()
    }

    /// Runs a CLI command in which `@name` is a path in the lab's directory and `_` is a space within an argument.
    fn run(&self, line: &str) -> anyhow::Result<CommandOutput> {
        let word = |word: &str| {
            word.strip_prefix('@')
                .map_or_else(|| word.replace('_', " "), |name| self.path(name))
        };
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

    /// Waits until each of `nodes` has exactly `links` connections.
    fn wait_links(&self, nodes: &[usize], links: usize) -> anyhow::Result<()> {
        let condition = || {
            Ok(nodes.iter().all(|node| {
                self.lab
                    .client(*node)
                    .links_up()
                    .is_ok_and(|up| up.len() == links)
            }))
        };
        self.lab
            .wait_until(SECONDS_MAX, "expected number of links", condition)
            .map(|_| ())
    }

    fn wait_epoch(&self, nodes: &[usize], epoch: u64) -> anyhow::Result<()> {
        let condition = || {
            let of = |node: &usize| -> anyhow::Result<bool> {
                // Check the charter file next to the configuration, which CLI commands read.
                let dir = format!("@{}", self.lab.node(*node).name());
                Ok(self
                    .run_ok(&format!("charter show --json --dir {dir}"))?
                    .json()?["epoch"]
                    == epoch)
            };
            nodes
                .iter()
                .map(of)
                .try_fold(true, |all, is| Ok(all && is?))
        };
        self.lab
            .wait_until(SECONDS_MAX, "charter epoch at all nodes", condition)
            .map(|_| ())
    }
}

fn found_federation() -> anyhow::Result<Countries> {
    let mut countries = Countries {
        lab: Lab::empty(5, None)?,
    };
    for (index, code) in ["UA", "LT", "PL"].into_iter().enumerate() {
        countries.request(index, code)?;
    }

    countries.expect_error(
        "join accept @lt.join --dir @lt-1",
        "is a join request; expected a charter (",
    )?;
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
    let running: Vec<_> = countries
        .lab
        .nodes()
        .iter()
        .map(|node| node.pid())
        .collect();
    countries.lab.client(0).publish(&corpus.alert(1))?;

    countries.request(3, "EE")?;
    countries.run_ok("charter new --dir @lt-1 --member @ee.join --out @draft")?;
    let output = countries.run_ok("charter show @draft")?.stdout;
    ensure!(
        output.contains(r#"EE joins as member: "Centre of EE"; fingerprint "#),
        "{output}"
    );
    ensure!(
        output.contains("0 of 2 required signatures; eligible signers: LT, PL, UA"),
        "{output}"
    );

    countries.expect_error(
        "join accept @draft --dir @ee-1",
        "is a draft of epoch 3 of a charter; expected a",
    )?;
    fs::copy(countries.path("draft"), countries.path("copy"))?;
    countries.run_ok("charter sign @draft --member @lt-keys")?;
    countries.run_ok("charter sign @copy --member @pl-keys")?;
    countries.run_ok("charter apply @draft @copy --dir @lt-1 --out @charter-3")?;
    countries.wait_epoch(&[0, 1, 2], 3)?;
    countries.run_ok("join accept @charter-3 --dir @ee-1")?;
    countries.start("EE")?;
    countries.wait_links(&[0, 1, 2, 3], 3)?;
    countries.lab.wait_alert_count(1, SECONDS_MAX)?;

    let still: Vec<_> = countries
        .lab
        .nodes()
        .iter()
        .take(3)
        .map(|node| node.pid())
        .collect();
    ensure!(still == running, "a node was restarted");

    // Signing a corrected draft of an epoch that the member has already signed could split the federation.
    countries.run_ok("charter new --dir @ua-1 --out @first")?;
    countries.run_ok("charter remove @first PL")?;
    countries.run_ok("charter sign @first --member @ua-keys")?;
    countries.run_ok("charter new --dir @ua-1 --out @second")?;
    countries.expect_error(
        "charter sign @second --member @ua-keys",
        "already signed a different draft of epoch 4",
    )?;
    countries.run_ok("charter sign @second --member @ua-keys --force")?;
    Ok(())
}

#[test]
fn member_rotates_and_revokes_own_node_keys_unilaterally() -> anyhow::Result<()> {
    let corpus = Corpus::load()?;
    let mut countries = found_federation()?;
    let old = countries.lab.client(1).publish(&corpus.alert(1))?.id;
    countries.lab.wait_alert_count(1, SECONDS_MAX)?;

    countries.expect_error(
        "node rotate-key --dir @lt-1 --member @lt-keys",
        "stop the node first",
    )?;
    countries.lab.node_mut(1).stop()?;

    let before = text(
        &countries.run_ok("node show --dir @lt-1 --json")?.json()?,
        "key",
    );
    countries.expect_error(
        "node rotate-key --dir @lt-1 --member @pl-keys",
        "contains the keys of PL, but the node belongs to LT",
    )?;
    countries.run_ok("node rotate-key --dir @lt-1 --member @lt-keys")?;

    let after = text(
        &countries.run_ok("node show --dir @lt-1 --json")?.json()?,
        "key",
    );
    ensure!(before != after, "the key was not rotated");

    countries.lab.start(1)?;
    countries.wait_links(&[0, 1, 2], 2)?;
    countries.lab.client(1).publish(&corpus.alert(2))?;
    countries.lab.wait_alert_count(2, SECONDS_MAX)?;
    countries.lab.wait_converged(&[0, 1, 2], SECONDS_MAX)?;
    ensure!(
        countries.lab.client(2).has_alert(&old)?,
        "an alert signed with the old key was lost"
    );

    for node in ["ua-1", "lt-1", "pl-1"] {
        let report = countries.run_ok(&format!("doctor --dir @{node}"))?.stdout;
        ensure!(
            !report.contains("refusals"),
            "a routine rotation would fire VatraRefused at {node}: {report}"
        );
    }

    // PL's node key is stolen. PL revokes it with its root key, through another member's node.
    countries.expect_error(
        "node revoke pl-1 --dir @ua-1 --member @ua-keys",
        "the node belongs to PL, and UA can revoke only its own nodes",
    )?;
    countries.run_ok("node revoke pl-1 --dir @ua-1 --member @pl-keys")?;
    countries.wait_links(&[0, 1], 1)?;
    let output = countries.run_ok("charter show --dir @ua-1")?.stdout;
    ensure!(
        output.contains("pl-1 of PL") && output.contains("is revoked"),
        "{output}"
    );
    countries.wait_epoch(&[0, 1], 2)?;
    Ok(())
}

#[test]
fn root_key_on_another_machine_certifies_rotates_rekeys_and_revokes() -> anyhow::Result<()> {
    let mut countries = found_federation()?;
    let exposed = |countries: &Countries| {
        anyhow::Ok(
            countries
                .run("doctor --dir @ua-1")?
                .stdout
                .contains("ua-keys/root.key"),
        )
    };
    ensure!(exposed(&countries)?);

    fs::create_dir(countries.path("safe"))?;
    fs::rename(countries.path("ua-keys"), countries.path("safe/ua-keys"))?;
    ensure!(!exposed(&countries)?);

    let sign = |countries: &Countries, name: &str| {
        countries
            .run_ok(&format!(
                "member sign @{name} --member @safe/ua-keys --out @{name}.signed --json"
            ))?
            .json()
    };

    let sealed = json!({
        "kind": "threat", "title": "Sealed", "severity": "severe", "sectors": ["energy"], "tlp": "red", "audience": ["UA"],
    });
    let arrives = |countries: &Countries, from: usize, to: usize| {
        let id = countries.lab.client(from).publish(&sealed)?.id;
        countries.lab.wait_alert(to, &id, SECONDS_MAX).map(|_| id)
    };

    let (mesh, api) = countries.lab.addresses(3);
    let init = format!(
        "node init --request @new --code UA --node ua-2 --dir @ua-2 --mesh {mesh} --api {api} --charter @baltic"
    );
    let fingerprint = countries.run_ok(&format!("{init} --json"))?.json()?["fingerprint"].take();
    countries.expect_error(
        "member sign @new --member @lt-keys --out @wrong",
        "contains the keys of LT",
    )?;
    countries.expect_error("node accept @new --dir @ua-2", "is not a signed request")?;
    assert_eq!(sign(&countries, "new")?["fingerprint"], fingerprint);
    countries.run_ok("node accept @new.signed --dir @ua-2")?;
    countries.run_ok("node key add @safe/ua-keys/sealing.key --dir @ua-2")?;
    let second = countries
        .lab
        .adopt("ua-2", "UA", &countries.lab.dir().join("ua-2"))?;
    countries.lab.start(second)?;
    let old = arrives(&countries, second, 0)?;

    // The response has brought the recipient. A node without it makes backups that do not outlive its machine.
    countries.run_ok("node backup --dir @ua-2 --to @ua-2.age")?;
    countries
        .run_ok("node backup --verify --from @ua-2.age --dir @scratch --member @safe/ua-keys")?;
    let lacks_recipient = |countries: &Countries| {
        let doctor = countries.lab.cli(second).run(["doctor", "--json"])?;
        anyhow::Ok(doctor.stdout.contains("backup-recipient"))
    };
    ensure!(!lacks_recipient(&countries)?);
    fs::remove_file(countries.path("ua-2/backup-recipient"))?;
    ensure!(lacks_recipient(&countries)?);

    // A revocation that was requested before the node's last entry would retract that entry.
    countries.lab.node_mut(second).stop()?;
    countries.run_ok("node rotate-key --force --request @stale --dir @ua-2")?;
    countries.lab.start(second)?;
    let later = arrives(&countries, second, 0)?;
    countries.lab.node_mut(second).stop()?;
    sign(&countries, "stale")?;
    countries.expect_error(
        "node accept @stale.signed --dir @ua-2",
        "has run since the request",
    )?;
    countries.run_ok("node rotate-key --force --request @rotate --dir @ua-2")?;
    countries.expect_error(
        "node accept @stale.signed --dir @ua-2",
        "not the response to the latest request",
    )?;
    let request = std::fs::read_to_string(countries.lab.dir().join("rotate"))?;
    let shortened = request.lines().map(|line| {
        if line.starts_with("seq = ") {
            "seq = 0"
        } else {
            line
        }
    });
    std::fs::write(
        countries.lab.dir().join("short"),
        Vec::from_iter(shortened).join("\n"),
    )?;
    assert!(sign(&countries, "short")?.to_string().contains("DROPS"));
    assert!(
        sign(&countries, "rotate")?
            .to_string()
            .contains("drops none")
    );
    countries.run_ok("node accept @rotate.signed --dir @ua-2")?;
    countries.lab.start(second)?;
    arrives(&countries, second, 0)?;
    ensure!(countries.lab.client(0).has_alert(&old)? && countries.lab.client(0).has_alert(&later)?);
    ensure!(!lacks_recipient(&countries)?);

    countries.run_ok("member rekey --request @rekey --dir @ua-1")?;
    let key = text(&sign(&countries, "rekey")?, "sealing_key");
    countries.lab.run(0, &format!("node key add {key}"))?;
    countries.run_ok("node accept @rekey.signed --dir @ua-1")?;
    countries.lab.wait_until(
        SECONDS_MAX,
        "the new sealing key at the node that lacks it",
        || {
            Ok(countries.lab.client(second).status()?["issues"]
                .to_string()
                .contains("sealing-key"))
        },
    )?;
    arrives(&countries, 1, 0)?;

    countries.run_ok("node revoke ua-2 --request @revoke --dir @ua-1")?;
    ensure!(
        sign(&countries, "revoke")?["effects"]
            .to_string()
            .contains("of node ua-2")
    );
    countries.expect_error(
        "node accept @rekey.signed --dir @ua-1",
        "no revocation or sealing key that is new",
    )?;
    ensure!(
        countries
            .run_ok("node accept @revoke.signed --dir @ua-1")?
            .stdout
            .contains("revoked key")
    );
    countries.wait_links(&[0, 1, 2], 2)
}

#[test]
fn keys_are_refused_in_a_second_federation_but_a_mistaken_founding_can_be_repeated()
-> anyhow::Result<()> {
    const REFUSAL: &str = "belong to another federation";

    let countries = Countries {
        lab: Lab::empty(2, None)?,
    };
    countries.request(0, "UA")?;
    countries.request(1, "LT")?;
    let found = |name: &str| {
        format!(
            "charter found --federation {name} --member @ua-keys --out @{name} @ua.join @lt.join"
        )
    };

    countries.run_ok(&found("Mistake"))?;
    countries.expect_error(&found("Pilot"), REFUSAL)?;
    countries.run_ok(&format!("{} --force", found("Pilot")))?;

    // LT has not used its keys with a charter yet, so it can only be warned.
    let again = "join request --code LT --address 192.0.2.1:4100 --member @lt-keys";
    let output = countries.run_ok(&format!("{again} --out @again.join"))?;
    ensure!(output.stderr.contains("only one federation"), "{output:?}");

    countries.run_ok("join accept @Mistake --dir @ua-1")?;
    countries.run_ok("join accept @Pilot --dir @lt-1")?;
    countries.run_ok("node rotate-key --force --member @lt-keys --dir @lt-1")?;
    countries.run_ok("node rotate-key --force --request @rotate --dir @ua-1")?;
    countries.run_ok("charter new --federation Second --member @lt.join --out @second")?;

    let snapshot = || {
        let files = [
            "ua-keys/federation.toml",
            "ua-keys/nodes.toml",
            "ua-keys/signed.toml",
            "lt-keys/federation.toml",
        ];
        files.map(|file| fs::read(countries.path(file)).ok())
    };
    let before = snapshot();

    for command in [
        "node init --member @ua-keys --node ua-2 --dir @ua-2 --charter @Mistake --mesh 127.0.0.1:4100 --api 127.0.0.1:4101",
        "node rotate-key --force --member @ua-keys --dir @ua-1",
        "member sign @rotate --member @ua-keys --out @signed",
        "charter found --federation Second --member @lt-keys --out @refused --force @lt.join",
        "charter sign @second --member @lt-keys --force",
    ] {
        countries.expect_error(command, REFUSAL)?;
    }
    countries.expect_error(
        &format!("{again} --out @refused --dir @lt-2"),
        "only one federation",
    )?;

    assert_eq!(snapshot(), before);
    for name in ["ua-2", "lt-2", "signed", "refused"] {
        ensure!(!fs::exists(countries.path(name))?, "{name} was written");
    }

    // Once its founder has revoked a key, a federation cannot start again under its own name either.
    countries.run_ok("node init --member @ua-keys --node ua-2 --dir @ua-2 --charter @Pilot --mesh 127.0.0.1:4100 --api 127.0.0.1:4101")?;
    countries.run_ok("node rotate-key --force --member @ua-keys --dir @ua-2")?;
    countries.expect_error(&format!("{} --force", found("Pilot")), REFUSAL)?;
    Ok(())
}
