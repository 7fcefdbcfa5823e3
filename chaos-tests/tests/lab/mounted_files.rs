//! Nodes whose tokens and sealing keys are mounted as in Kubernetes, and whose volumes start empty or are lost.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};
use chaos_tests::clients::run;
use chaos_tests::lab::receiver::Receiver;
use chaos_tests::lab::{Lab, LabConfig, elements, text};
use serde_json::Value;
use vatra_protocol::Sha256;

use crate::site_lab::{SiteLab, alert};

const TOKENS: &str = "tokens.toml";

/// Makes `files` the content of `dir` as the kubelet does: each is a link through `..data`, which is switched atomically.
fn mount(dir: &Path, files: &[(&str, &str)]) -> Result<()> {
    fs::create_dir_all(dir)?;
    let version = format!("..{}", fs::read_dir(dir)?.count());
    fs::create_dir(dir.join(&version))?;
    for (name, content) in files {
        let path = dir.join(&version).join(name);
        fs::write(&path, content)?;
        fs::set_permissions(path, Permissions::from_mode(0o440))?;
    }

    symlink(version, dir.join("..data_tmp"))?;
    fs::rename(dir.join("..data_tmp"), dir.join("..data"))?;
    for (name, _) in files {
        if !dir.join(name).is_symlink() {
            symlink(Path::new("..data").join(name), dir.join(name))?;
        }
    }
    Ok(())
}

/// Mounts a tokens file in `dir` with an admin token for each of `names`. Each name is also the token itself.
fn mount_tokens(dir: &Path, names: &[&str]) -> Result<()> {
    let mut file = String::new();
    for name in names {
        let sha256 = hex::encode(Sha256::digest(name));
        file += &format!("[[api.token]]\nname = '{name}'\nsha256 = '{sha256}'\nrole = 'admin'\n");
    }
    mount(dir, &[(TOKENS, &file)])
}

/// Installs a site of `size` nodes on empty volumes, as the chart does. Returns it with the directory of its tokens file.
fn install(size: usize) -> Result<(SiteLab, PathBuf)> {
    let mut lab = Lab::new(&LabConfig::of(&["UA", "LT"]).with_site_size(size))?;
    let tokens = lab.dir().join("tokens");
    mount_tokens(&tokens, &["desk", "stolen"])?;

    for node in 0..size {
        let dir = lab.node(node).dir();
        let setting = format!("[api]\ntokens_file = {:?}\n", tokens.join(TOKENS));
        let config = fs::read_to_string(dir.join("node.toml"))?;
        fs::write(dir.join("node.toml"), config.replace("[api]\n", &setting))?;
        fs::remove_file(dir.join("site-state"))?;
    }
    accept_as_new_site(&lab)?;

    for node in 0..=size {
        lab.start(node)?;
    }
    Ok((SiteLab::form_group(lab, size)?, tokens))
}

fn accept_as_new_site(lab: &Lab) -> Result<()> {
    let charter = lab.node(0).dir().join("charter.vatra");
    let command = ["join", "accept", "--new-site", &charter.to_string_lossy()];
    lab.cli(0).run(command)?.expect_code(0).map(drop)
}

fn accepts(site: &SiteLab, node: usize, token: &str) -> Result<bool> {
    let response = site.client(node).with_token(token).get("/api/v1/me")?;
    Ok(response.status == 200)
}

/// Returns whether a node has a warning or a critical finding with `code`.
fn warns(site: &SiteLab, node: usize, code: &str) -> Result<bool> {
    let status = site.client(node).status()?;
    let mut issues = elements(&status["issues"]);
    Ok(issues.any(|issue| issue["code"] == code))
}

#[test]
fn site_is_new_only_once_and_lost_volume_returns_complete() -> Result<()> {
    let (mut site, _) = install(2)?;
    for node in 0..2 {
        site.wait("a healthy node", || {
            Ok(site.client(node).status()?["healthy"] == true)
        })?;
        ensure!(site.run(node, "status --ready")? == "ready\n");
    }

    site.add_sink(site.client(0), "siem", &Receiver::start()?, "green")?;
    site.run(0, "token remove stolen")?;
    site.wait("the sink at the sibling", || {
        Ok(!site.subscription(1, "siem")?.is_null())
    })?;

    site.while_stopped(0, |site| site.replace_disk(0))?;
    site.wait_for_group()?;
    site.wait("the state of the sibling", || {
        let has_sink = !site.subscription(0, "siem")?.is_null();
        Ok(has_sink && !accepts(&site, 0, "stolen")? && !site.reports(0, "site-state-lost")?)
    })?;
    ensure!(accepts(&site, 0, "desk")?);

    site.lab.node_mut(1).stop()?;
    site.replace_disk(1)?;
    site.while_stopped(0, |site| site.replace_disk(0))?;
    site.lab.start(1)?;
    for node in 0..2 {
        site.wait("the report", || warns(&site, node, "site-state-lost"))?;
    }

    // The option cannot hide a loss on a volume where the node has run.
    site.while_stopped(0, |site| accept_as_new_site(&site.lab))?;
    site.wait_for_group()?;
    site.wait("the report", || warns(&site, 0, "site-state-lost"))
}

#[test]
fn revoked_token_is_reported_until_it_is_deleted_from_mounted_file() -> Result<()> {
    let (site, tokens) = install(2)?;
    let add = "token add --name siem --role subscriber".split(' ');
    let refusal = site.lab.cli(0).run(add)?.expect_code(1)?;
    ensure!(refusal.stdout.is_empty() && refusal.stderr.contains("original of the file"));

    let remove = || site.lab.cli(0).run(["token", "remove", "stolen"]);
    let removal = remove()?.expect_code(0)?;
    ensure!(
        removal
            .stderr
            .contains("delete the token from the original")
    );
    ensure!(tokens.join(TOKENS).is_symlink());
    for node in 0..2 {
        site.wait("the finding", || warns(&site, node, "revoked-token-listed"))?;
        ensure!(!accepts(&site, node, "stolen")?);
    }

    let listed = fs::read_to_string(tokens.join(TOKENS))?;
    mount(&tokens, &[(TOKENS, "[[api.token]]\nname = 'desk'\n")])?;
    site.wait("the invalid file", || warns(&site, 0, "configuration"))?;
    ensure!(accepts(&site, 0, "desk")? && !accepts(&site, 0, "stolen")?);
    ensure!(warns(&site, 0, "revoked-token-listed")?);

    // The operator maintains the original in a directory without a node.
    let original = site.lab.dir().join("original");
    fs::create_dir(&original)?;
    fs::write(original.join(TOKENS), listed)?;
    let edit = |line: &str| {
        let mut command = Command::new(site.lab.binary());
        command.args(line.split(' ')).arg("--dir").arg(&original);
        run(command.env("VATRA_TOKEN", "desk"))
    };
    let siem = edit("token add --name siem --role subscriber")?;
    ensure!(edit("token remove stolen").is_err());
    let api = site.lab.node(0).api();
    edit(&format!("token remove stolen --api http://{api}"))?;

    // The nodes have not loaded this token, so it can only be deleted.
    edit("token add --name typo --role subscriber")?;
    let dir = original.to_string_lossy();
    let line = format!("token remove typo --api http://{api} --token desk --dir");
    let removal = site
        .lab
        .vatra(line.split(' ').chain([&*dir]))?
        .expect_code(3)?;
    ensure!(removal.stderr.contains("nothing was revoked"));

    let edited = fs::read_to_string(original.join(TOKENS))?;
    ensure!(!edited.contains("typo"));
    mount(&tokens, &[(TOKENS, &edited)])?;
    for node in 0..2 {
        site.wait("the new file", || accepts(&site, node, siem.trim()))?;
        ensure!(!site.reports(node, "revoked-token-listed")?);
        ensure!(!site.reports(node, "configuration")?);
    }

    remove()?.expect_code(0).map(drop)
}

#[test]
fn node_loads_mounted_sealing_key_and_is_not_preferred_without_it() -> Result<()> {
    let site = SiteLab::start(2)?;

    // While the directory is locked, the node cannot update its charter file. That must not affect which key is current.
    let lock = fs::File::open(site.lab.node(1).dir())?;
    lock.lock()?;

    let rekeyed: Value = serde_json::from_str(&site.run(0, "member rekey --json --member KEYS")?)?;
    let new_key = fs::read_to_string(text(&rekeyed, "file"))?;

    let preference = || site.client(1).get("/readyz?connected=true");
    site.wait("the loss of the preference", || {
        Ok(preference()?.text.contains("sealing-key"))
    })?;
    site.run(1, "status --ready")?;
    let id = site.client(0).publish(&alert("Wiper", "amber"))?.id;

    let keys = site.path(1, "sealing");
    fs::remove_dir_all(&keys)?;
    mount(&keys, &[("sealing-new.key", &new_key)])?;
    site.wait("the alert", || site.client(1).has_alert(&id))?;
    site.wait("the preference", || Ok(preference()?.status == 200))?;

    // A mount that vanishes must not hide the alerts again.
    fs::remove_dir_all(keys)?;
    site.wait("the missing key", || warns(&site, 1, "configuration"))?;
    ensure!(site.client(1).has_alert(&id)?);
    Ok(())
}

#[test]
fn check_rejects_keys_of_another_member_and_only_warns_of_missing_ones() -> Result<()> {
    let lab = Lab::new(&LabConfig::of(&["UA", "LT"]))?;
    let keys = |node| lab.node(node).dir().join("sealing");
    let check = || lab.cli(0).run(["node", "check"]);

    fs::remove_dir_all(keys(0))?;
    let warning = check()?.expect_code(0)?.stderr;
    ensure!(warning.contains("lacks the current sealing key"));

    fs::rename(keys(1), keys(0))?;
    let error = check()?.expect_code(1)?.stderr;
    ensure!(error.contains("a sealing key of LT, and none of UA"));
    Ok(())
}

#[test]
fn restore_names_the_keys_that_a_read_only_mount_lacks() -> Result<()> {
    let mut site = SiteLab::start(1)?;
    let restore = site.back_up(0, "backup")?;
    site.lab.node_mut(0).stop()?;

    let keys = site.path(0, "sealing");
    fs::remove_dir_all(&keys)?;
    fs::create_dir(&keys)?;
    fs::set_permissions(&keys, Permissions::from_mode(0o500))?;

    let restored = site.lab.run(0, &restore)?;
    ensure!(restored.stderr.contains("sealed to them: sealing-"));
    ensure!(fs::read_dir(keys)?.count() == 0);
    Ok(())
}
