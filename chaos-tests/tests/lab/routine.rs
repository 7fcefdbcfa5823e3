//! The planned procedures of the operations manual, with its own commands. None of them may wake anybody or stop anything.
//!
//! [`Federation::check`] says what must hold after each.

mod federation;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use chaos_tests::lab::{elements, text};

use self::federation::{Federation, LT, PL};

#[test]
fn changes_of_membership_wake_nobody() -> Result<()> {
    let mut federation = Federation::found(1)?;
    federation.step("a member joins", |it| it.admit(""))?;
    federation.step(
        "a restart during an absence",
        Federation::restart_without_pl,
    )?;
    federation.step("a member leaves", Federation::remove_pl)?;
    federation.resolve_alarm()
}

#[test]
fn a_year_of_procedures_wakes_nobody() -> Result<()> {
    let mut federation = Federation::found(3)?;
    federation.step("an observer joins", |it| it.admit("--observer "))?;
    federation.step("it is paged", Federation::page_observer_once)?;
    federation.step("it moves", Federation::move_observer)?;
    federation.step("it is promoted", Federation::promote_observer)?;
    federation.step("it joins a group", |it| {
        it.amend_charter("", "group @draft EAST EE LT PL")
    })?;
    federation.step("the source is replaced", Federation::replace_source)?;
    federation.step("a rekey", Federation::rekey)?;
    federation.step("a node key is rotated", Federation::rotate_node_key)?;
    federation.step("tokens are renewed", Federation::renew_tokens)?;
    federation.step("certificates are renewed", Federation::renew_certificates)?;
    federation.step("a node is added", Federation::add_site_node)?;
    federation.step(
        "a restart during an absence",
        Federation::restart_without_pl,
    )?;
    federation.step("the first node retires", Federation::retire_first_node)?;
    federation.step("the roster changes", Federation::change_roster)?;
    federation.step("a backup", |it| it.run(it.ua(), "node backup --to @ua.age"))?;
    federation.step("a member leaves", Federation::remove_pl)?;
    federation.resolve_alarm()
}

impl Federation {
    /// join.md, "Add a member". The epoch is active before the newcomer has started.
    fn admit(&mut self, role_option: &str) -> Result<()> {
        let node = self.request_join("EE")?;
        self.amend_charter("", &format!("add @draft {role_option}@ee.join"))?;
        self.wait_until_unreachable("EE")?;
        self.check_desks()?;

        self.run(node, "join accept @new.charter")?;
        self.lab.start(node)?;
        self.add_pager(node)?;
        self.newcomer = Some(node);

        if role_option.is_empty() {
            self.signers.push("ee");
        }
        Ok(())
    }

    /// join.md, "Change a member's name, address or keys".
    fn move_observer(&mut self) -> Result<()> {
        let node = self.newcomer.context("no observer")?;
        let port = self.lab.node(node).mesh().port();
        let request = "join request --code EE --member @ee-keys --out @moved.join";
        self.command(&format!("{request} --address localhost:{port}"))?;
        self.amend_charter(" --member @moved.join", "")?;

        let charter = self.lab.client(node).read("/api/v1/charter")?;
        let observers = elements(&charter["members"]).filter(|it| it["role"] == "observer");
        ensure!(observers.count() == 1, "{charter}");
        Ok(())
    }

    fn promote_observer(&mut self) -> Result<()> {
        self.amend_charter("", "add @draft @moved.join")?;
        self.signers.push("ee");
        Ok(())
    }

    /// join.md, "Remove a member".
    fn remove_pl(&mut self) -> Result<()> {
        self.lab.node_mut(PL).stop()?;
        self.signers.retain(|member| *member != "pl");
        self.amend_charter("", "remove @draft PL")?;

        self.poll_changed_list()?;
        self.run(self.ua(), "bundle export @ua.bundle --unencrypted")?;
        self.check_that_pl_learns_nothing()
    }

    /// Lets PL, which is cut off, import the bundle.
    fn check_that_pl_learns_nothing(&mut self) -> Result<()> {
        self.lab.start(PL)?;
        let import = self.lab.arguments("bundle import @ua.bundle");
        self.lab.cli(PL).run(import)?;

        let blocked = self.blocked_at(PL)?;
        ensure!(
            !blocked.is_superset(&self.listed),
            "PL reads the new values"
        );
        self.lab.node_mut(PL).stop().map(drop)
    }

    /// sources.md, "Add a source". Its names now stand for one more member.
    fn replace_source(&mut self) -> Result<()> {
        let warnings = self.add_source(" --replace")?;
        ensure!(warnings.is_empty(), "{warnings}");

        let newcomer = self.newcomer.context("nobody has joined")?;
        self.wait("the list at the newcomer", || {
            Ok(self.blocked_at(newcomer)?.is_superset(&self.listed))
        })
    }

    /// sealing.md, "Sealing keys".
    fn rekey(&mut self) -> Result<()> {
        self.run(self.ua(), "member rekey --member @ua-keys")?;

        let mut add = "node key add".to_owned();
        for file in fs::read_dir(self.lab.dir().join("lab/ua-keys"))? {
            let name = file?.file_name().display().to_string();
            if name.starts_with("sealing") {
                add += &format!(" @ua-keys/{name}");
            }
        }
        for &sibling in &self.site[1..] {
            self.run(sibling, &add)?;
        }
        Ok(())
    }

    /// keys.md, "Rotate a node key".
    fn rotate_node_key(&mut self) -> Result<()> {
        let node = self.ua();
        self.lab.node_mut(node).stop()?;
        self.run(node, "node rotate-key --member @ua-keys")?;
        self.start_in_site(node)
    }

    /// access.md, "Tokens that expire".
    fn renew_tokens(&mut self) -> Result<()> {
        self.remove_token("siem", "")?;
        self.connect_subscriber()?;

        self.admin = self.add_token("ops-2", "admin")?;
        self.remove_token("ops", &format!(" --keep --token {}", self.admin.secret))
    }

    /// tls.md, "Renew the certificate", and the advice of `certificate-expires`.
    fn renew_certificates(&mut self) -> Result<()> {
        self.lab.node_mut(LT).stop()?;
        let dir = self.lab.node(LT).dir().to_owned();
        let mut config = fs::read_to_string(dir.join("node.toml"))?;
        for section in ["api", "mesh"] {
            let listen = self.lab.spare_address()?;
            config += &format!(
                "\n[{section}.tls]\nlisten = \"{listen}\"\ncertificate_file = \"tls.pem\"\nkey_file = \"tls.pem\"\n"
            );
        }
        fs::write(dir.join("node.toml"), config)?;

        let pem = dir.join("tls.pem");
        let sink = format!(
            "sink add webhook partner --url https://localhost:1/ --allow-private --filter external_id=none --replace \
             --client-cert {}",
            pem.display()
        );
        for (days_left, api_count, other_count) in [(3, 1, 2), (365, 0, 0)] {
            write_certificate(&pem, days_left)?;
            if self.lab.node(LT).is_running() {
                self.run(LT, "node reload")?;
            } else {
                self.lab.start(LT)?;
            }
            self.configure(LT, &sink)?;

            let client = self.lab.client(LT);
            self.wait("the findings about certificates", || {
                Ok(
                    client.findings("api-certificate-expires")?.len() == api_count
                        && client.findings("certificate-expires")?.len() == other_count,
                )
            })?;
        }
        Ok(())
    }

    /// sites.md, "Add a node".
    fn add_site_node(&mut self) -> Result<()> {
        // A new node has not seen the join, so it awaits the newcomer like any other member (attention.md).
        let newcomer = self.newcomer.context("no newcomer")?;
        self.run(newcomer, &format!("alert ack {}", self.standing))?;

        let node = self.init_node()?;
        for token in [&self.admin, &self.subscriber_token] {
            self.install_token(node, token)?;
        }
        self.start_in_site(node)
    }

    /// Restarts each node of UA, as for an upgrade, while PL is switched off.
    fn restart_without_pl(&mut self) -> Result<()> {
        self.lab.node_mut(PL).stop()?;
        for node in self.site.clone() {
            self.lab.node_mut(node).stop()?;
            self.start_in_site(node)?;
        }

        self.wait_until_unreachable("PL")?;
        self.check_desks()?;
        self.lab.start(PL).map(drop)
    }

    /// sites.md, "Retire a node".
    fn retire_first_node(&mut self) -> Result<()> {
        let retired = self.site.remove(0);
        let name = self.lab.node(retired).name().to_owned();
        let revoke = format!("node revoke {name} --member @ua-keys");
        let pauses = |federation: &Federation| {
            let dry_run = federation.lab.arguments(&format!("{revoke} --dry-run"));
            let output = federation.lab.cli(federation.ua()).run(dry_run)?;
            anyhow::Ok(output.expect_code(0)?.stderr.matches("will pause").count())
        };

        // A pager, a webhook and a source. The checks after this procedure show that they continue.
        self.wait("the announcement", || Ok(pauses(self)? == 3))?;

        self.lab.node_mut(retired).stop()?;
        self.configure(self.ua(), &format!("{revoke} --retired"))
    }

    /// Changes a number, adds an officer, and erases one whose card stays in the address book.
    fn change_roster(&mut self) -> Result<()> {
        let client = self.lab.client(self.ua());
        let contacts = client.read("/api/v1/contacts")?;
        let erased = elements(&contacts["items"]).find(|it| it["name"] == "Bravo");
        let erased = text(erased.context("no contact")?, "id");
        self.run(self.ua(), &format!("erase {erased} --reason personal"))?;

        self.write_cards(&[("Bravo", 2), ("Alpha", 7), ("Charlie", 3)])?;
        ensure!(self.import_cards()? == ["skipped", "updated", "added"]);

        // A narrower audience gives each card another record.
        let import = "contact import @team.vcf --tlp amber --to LT --json";
        let output = self.lab.cli(self.ua()).run(self.lab.arguments(import))?;
        ensure!(output.json()?["items"][0]["result"] == "skipped");
        Ok(())
    }
}

/// Writes a one-year certificate that expires in `days_left` days, and its key.
fn write_certificate(path: &Path, days_left: u64) -> Result<()> {
    let days = |count: u64| Duration::from_secs(count * 24 * 3_600);
    let expires = SystemTime::now() + days(days_left);
    let mut parameters = rcgen::CertificateParams::new(["localhost".to_owned()])?;
    parameters.not_before = (expires - days(366)).into();
    parameters.not_after = expires.into();

    let key = rcgen::KeyPair::generate()?;
    let certificate = parameters.self_signed(&key)?;
    fs::write(path, certificate.pem() + &key.serialize_pem())?;
    Ok(fs::set_permissions(
        path,
        fs::Permissions::from_mode(0o600),
    )?)
}
