//! Review of charter drafts: the display derives only from signed fields and verified certificates.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, ensure};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use chaos_tests::corpus::Corpus;
use chaos_tests::lab::{Lab, LabConfig, text};
use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer, openpt, unlockpt};
use vatra_config::NodeConfig;
use vatra_config::keys::{Key, KeyKind};
use vatra_protocol::certificate::NodeCertificate;

const SECONDS_MAX: u64 = 30;
const MEMBERS: [&str; 3] = ["UA", "LT", "PL"];

/// Creates the draft `@draft` of epoch 2 and edits its text.
fn write_draft(lab: &Lab, edit: impl FnOnce(String) -> String) -> anyhow::Result<PathBuf> {
    let path = lab.dir().join("lab/draft");
    let _ = fs::remove_file(&path);
    lab.command("charter new --from @charter.vatra --out @draft")?
        .expect_code(0)?;
    fs::write(&path, edit(fs::read_to_string(&path)?))?;
    Ok(path)
}

fn certificate_of(lab: &Lab, index: usize) -> anyhow::Result<NodeCertificate> {
    Ok(NodeConfig::load(lab.node(index).dir())?
        .certificate
        .certificate()
        .clone())
}

/// Signs a certificate with the root key of PL, and returns it in base64.
fn certified_by_pl(lab: &Lab, certificate: NodeCertificate) -> anyhow::Result<String> {
    let root = Key::load(&lab.dir().join("lab/members/pl/root.key"), KeyKind::Root)?;
    Ok(BASE64_STANDARD.encode(certificate.sign(&root.secret())?.encode()))
}

fn ensure_contains(output: &str, parts: &[&str]) -> anyhow::Result<()> {
    for part in parts {
        ensure!(output.contains(part), "{part:?} is missing from:\n{output}");
    }

    Ok(())
}

#[test]
fn revoked_node_is_named_by_certificate_not_by_drafter() -> anyhow::Result<()> {
    let lab = Lab::running(&LabConfig::of(&MEMBERS))?;
    lab.publish(&Corpus::load()?, 0, 0..1)?;
    lab.wait_alert_count(1, SECONDS_MAX)?;
    let victim = certificate_of(&lab, 0)?;
    let key = victim.key;
    let log = "11".repeat(16);
    let hash = "22".repeat(32);
    let revoke = |fields: &str| {
        write_draft(&lab, |draft| {
            format!(
                "{draft}\n# pl-9 is retired\n[[revoked]]\nkey = \"{key}\"\nnode = \"pl-9 of PL\"\n{fields}\n\
                 last_valid = [{{log = \"{log}\", seq = 7, hash = \"{hash}\"}}]\n"
            )
        })
    };

    revoke("")?;
    let shown = lab
        .command("charter show @draft --dir @lt-1")?
        .expect_code(0)?;
    ensure_contains(
        &shown.stdout,
        &[&format!("ua-1 of UA (key {key}) is revoked")],
    )?;
    ensure_contains(
        &shown.stderr,
        &[
            "this draft retracts",
            "stores no such entry",
            "no certificate confirms",
        ],
    )?;

    let json = lab
        .command("charter show @draft --dir @lt-1 --json")?
        .json()?;
    ensure!(
        json["revoked"][0]["node"] == "ua-1 of UA" && !json.to_string().contains("pl-9"),
        "{json}"
    );

    for line in [
        "charter show @draft",
        "charter sign @draft --member @members/lt",
    ] {
        let offline = lab.command(line)?.expect_code(0)?;
        ensure_contains(
            &offline.stdout,
            &["an UNKNOWN node, which may belong to ANY MEMBER"],
        )?;
        ensure_contains(&offline.stderr, &["CANNOT VERIFY WHO LOSES KEY"])?;
        ensure!(
            !(offline.stdout + &offline.stderr).contains("pl-9"),
            "{line} repeats the drafter's text"
        );
    }

    // PL can certify the key of UA's node as its own, and that certificate is valid.
    let claimed = NodeCertificate {
        member: "PL".parse()?,
        node: "pl-9".into(),
        ..victim.clone()
    };
    revoke(&format!(
        "certificates = [\"{}\"]",
        certified_by_pl(&lab, claimed)?
    ))?;
    let offline = lab.command("charter show @draft")?.expect_code(0)?;
    ensure_contains(
        &(offline.stdout + &offline.stderr),
        &["ANY OTHER MEMBER'S node", "CANNOT VERIFY WHO LOSES KEY"],
    )?;
    ensure_contains(
        &lab.command("charter show @draft --dir @lt-1")?.stdout,
        &["pl-9 of PL and ua-1 of UA"],
    )?;

    let forged = NodeCertificate {
        node: "retired".into(),
        ..victim
    };
    for (certificate, problem) in [
        (certified_by_pl(&lab, forged)?, "not signed by a root key"),
        (
            certified_by_pl(&lab, certificate_of(&lab, 2)?)?,
            "for another key",
        ),
        ("AAAA".to_owned(), "invalid certificate"),
    ] {
        revoke(&format!("certificates = [\"{certificate}\"]"))?;
        for line in [
            "charter show @draft",
            "charter sign @draft --member @members/ua",
        ] {
            ensure_contains(&lab.command(line)?.expect_code(1)?.stderr, &[problem])?;
        }
    }
    Ok(())
}

#[test]
fn drafted_revocation_is_verifiable_offline() -> anyhow::Result<()> {
    let lab = Lab::running(&LabConfig::of(&MEMBERS))?;
    lab.publish(&Corpus::load()?, 0, 0..1)?;
    lab.wait_alert_count(1, SECONDS_MAX)?;
    write_draft(&lab, |draft| draft)?;

    // UA's node has a log. PL's node has written nothing.
    for node in ["ua-1", "pl-1"] {
        lab.command(&format!("charter revoke @draft {node} --dir @lt-1"))?
            .expect_code(0)?;
    }

    for line in [
        "charter show @draft",
        "charter show @draft --dir @lt-1",
        "charter sign @draft --member @members/lt",
    ] {
        let output = lab.command(line)?.expect_code(0)?;
        ensure_contains(
            &output.stdout,
            &[
                "- ua-1 of UA (key ",
                "- pl-1 of PL (key ",
                "except entries 0 to ",
            ],
        )?;
        ensure!(
            output.stderr.is_empty() && !output.stdout.contains("ANY"),
            "{}{}",
            output.stdout,
            output.stderr
        );
    }

    Ok(())
}

#[test]
fn every_changed_field_is_displayed_and_escaped() -> anyhow::Result<()> {
    let lab = Lab::new(&LabConfig::of(&MEMBERS))?;
    lab.command("member new --code UA --name Ukraine --out @other")?
        .expect_code(0)?;
    let path = write_draft(&lab, |draft| draft)?;
    for line in [
        "add @draft @other",
        "remove @draft PL",
        "group @draft G UA,LT",
        "retention @draft 1d --waive LT",
    ] {
        lab.command(&format!("charter {line}"))?.expect_code(0)?;
    }

    let mut file: toml::Table = fs::read_to_string(&path)?.parse()?;
    file["federation"] = "lab\u{202e}".into();
    let lt = &mut file["member"][0];
    lt["role"] = "observer".into();
    lt["name"] = "LT\u{200f}\u{2028}".into();
    lt["addresses"] = vec!["a:1\n  no changes\u{1b}[2J"].into();
    fs::write(&path, file.to_string())?;

    for line in [
        "charter show @draft",
        "charter sign @draft --member @members/lt",
    ] {
        let output = lab.command(line)?.expect_code(0)?.stdout;
        ensure_contains(
            &output,
            &[
                r#"renamed from "lab" to "lab\u{202e}""#,
                "LT becomes observer",
                r#"LT is renamed to "LT\u{200f}\u{2028}""#,
                r#"LT has new initial addresses: ["a:1\n  no changes\u{1b}[2J"]"#,
                "UA has a new root key",
                "UA has a new sealing key",
                "PL leaves",
                "need 1 of 1 signatures instead of 2 of 3",
                "group @G is set to",
                "after 1d; pruning does not wait for LT",
            ],
        )?;
        ensure!(
            output.is_ascii() && !output.contains('\u{1b}'),
            "{output:?}"
        );
    }

    Ok(())
}

#[test]
fn draft_of_other_charter_is_reported() -> anyhow::Result<()> {
    let lab = Lab::new(&LabConfig::of(&MEMBERS))?;
    lab.command("charter new --federation lab --member @members/lt --out @first")?
        .expect_code(0)?;
    lab.command("charter retention @first 1d")?.expect_code(0)?;

    // A forger is not stopped by the record of the keys' federation.
    let stolen = lab.dir().join("lab/stolen");
    crate::stores::copy_dir(&lab.dir().join("lab/members/lt"), &stolen)?;
    std::fs::remove_file(stolen.join("federation.toml"))?;

    let first = lab
        .command("charter sign @first --member @stolen")?
        .expect_code(0)?;
    ensure_contains(
        &first.stdout,
        &["founds a new federation", "deleted on all nodes after 1d"],
    )?;
    lab.command("charter apply @first --out @forged")?
        .expect_code(0)?;
    lab.command("charter new --from @forged --out @second")?
        .expect_code(0)?;
    ensure_contains(
        &lab.command("charter show @second --dir @lt-1")?.stderr,
        &["ANOTHER FEDERATION"],
    )?;

    write_draft(&lab, |draft| draft)?;
    ensure!(
        lab.command("charter show @draft --dir @lt-1")?
            .stderr
            .is_empty()
    );
    for line in [
        "sign @draft --member @members/ua",
        "sign @draft --member @members/lt",
        "apply @draft --dir @lt-1",
    ] {
        lab.command(&format!("charter {line}"))?.expect_code(0)?;
    }
    write_draft(&lab, |draft| draft)?;
    ensure_contains(
        &lab.command("charter show @draft --dir @lt-1")?.stderr,
        &["not the current epoch of the node"],
    )
}

/// Signs `@draft` at a pseudo-terminal, calls `respond` at the prompt, and returns the exit code and the screen.
fn sign_at_terminal(
    lab: &Lab,
    options: &str,
    mut respond: impl FnMut() -> anyhow::Result<&'static str>,
) -> anyhow::Result<(Option<i32>, String)> {
    let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
    let mut master = File::from(openpt(flags)?);
    unlockpt(&master)?;

    let terminal = ioctl_tiocgptpeer(&master, flags)?;
    let mut child = Command::new(lab.binary())
        .args(lab.arguments(&format!("charter sign @draft {options}")))
        .stdin(terminal.try_clone()?)
        .stdout(Stdio::null())
        .stderr(terminal)
        .spawn()?;
    let mut screen = String::new();

    // Reading fails when the command has exited.
    for line in BufReader::new(master.try_clone()?)
        .lines()
        .map_while(Result::ok)
    {
        screen.push_str(&line);
        if line.contains("[y/N]") {
            master.write_all(respond()?.as_bytes())?;
        }
    }

    Ok((child.wait()?.code(), screen))
}

fn is_signed(draft: &Path) -> anyhow::Result<bool> {
    Ok(fs::read_to_string(draft)?.contains("\nsigned = "))
}

#[test]
fn signing_at_terminal_requires_confirmation_of_unchanged_draft() -> anyhow::Result<()> {
    let lab = Lab::new(&LabConfig::of(&MEMBERS))?;
    let draft = write_draft(&lab, |draft| draft)?;
    lab.command("charter remove @draft PL")?.expect_code(0)?;
    // The last response is the end-of-file character.
    for response in ["n\n", "\n", "\u{4}"] {
        let (code, screen) = sign_at_terminal(&lab, "--member @members/lt", || Ok(response))?;
        let before_prompt = screen.split_once("[y/N]").context("no prompt")?.0;
        ensure!(
            code == Some(1) && before_prompt.contains("PL leaves") && !is_signed(&draft)?,
            "{screen}"
        );
    }

    let (code, screen) = sign_at_terminal(&lab, "--member @members/lt", || {
        lab.command("charter retention @draft 1d")?.expect_code(0)?;
        Ok("y\n")
    })?;
    ensure!(
        code == Some(1) && screen.contains("changed after it was displayed") && !is_signed(&draft)?,
        "{screen}"
    );
    ensure!(
        !lab.dir().join("lab/members/lt/signed.toml").exists(),
        "a signature was recorded"
    );

    let (code, screen) = sign_at_terminal(&lab, "--member @members/lt", || Ok("y\n"))?;
    ensure!(code == Some(0) && is_signed(&draft)?, "{screen}");
    let (code, screen) = sign_at_terminal(&lab, "--member @members/ua --yes", || Ok("n\n"))?;
    ensure!(code == Some(0), "{screen}");
    let scripted = lab
        .command("charter sign @draft --member @members/pl --json")?
        .expect_code(0)?;
    ensure!(scripted.json()?["signatures"] == 3, "{}", scripted.stdout);
    ensure_contains(
        &scripted.stderr,
        &["PL leaves", &text(&scripted.json()?, "hash")],
    )
}
