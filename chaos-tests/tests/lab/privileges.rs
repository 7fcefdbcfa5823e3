//! Commands that root runs on a node of another user, who may be hostile, and the suppression of core dumps.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown, symlink};
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use chaos_tests::corpus::Corpus;
use chaos_tests::lab::{Lab, LabConfig};
use chaos_tests::prerequisites::skip;

/// ID of the node's user and group. No account has it, so the user has no supplementary groups.
const USER: u32 = 61_234;
const SECRET: &str = "only-root-may-read-this";

/// Creates a stopped lab whose node `@ua-1` has a store and belongs to [`USER`]. Everything else belongs to root.
///
/// Returns `None` unless the test runs as root.
fn lab_of_user() -> anyhow::Result<Option<Lab>> {
    if !rustix::process::geteuid().is_root() {
        skip("this test requires root");
        return Ok(None);
    }

    let mut lab = Lab::first_running(&["UA", "LT"])?;
    lab.publish(&Corpus::load()?, 0, 0..1)?;
    lab.node_mut(0).stop()?;
    set_mode(lab.dir(), 0o755)?;
    set_mode(&path(&lab, ""), 0o755)?;
    give(&path(&lab, "ua-1"), USER)?;
    fs::create_dir(path(&lab, "private"))?;
    set_mode(&path(&lab, "private"), 0o700)?;
    fs::write(path(&lab, "private/secret"), SECRET)?;
    Ok(Some(lab))
}

fn path(lab: &Lab, name: &str) -> PathBuf {
    lab.dir().join("lab").join(name)
}

fn succeed(lab: &Lab, lines: &[&str]) -> anyhow::Result<()> {
    for line in lines {
        let output = lab
            .command(line)?
            .expect_code(0)
            .context(line.to_string())?;
        let printed = output.stdout + &output.stderr;
        ensure!(
            !printed.contains("failed to") && !printed.contains("/proc/"),
            "{line}: {printed}"
        );
    }
    Ok(())
}

fn set_mode(path: &Path, mode: u32) -> anyhow::Result<()> {
    Ok(fs::set_permissions(path, Permissions::from_mode(mode))?)
}

/// Returns the owner and the content of everything at or below `top`.
fn tree(top: &Path) -> anyhow::Result<BTreeMap<PathBuf, (u32, Vec<u8>)>> {
    let found = fs::symlink_metadata(top)?;
    let content = if found.is_file() {
        fs::read(top)?
    } else {
        Vec::new()
    };
    let mut all = BTreeMap::from([(top.to_owned(), (found.uid(), content))]);
    if found.is_dir() {
        for item in fs::read_dir(top)? {
            all.extend(tree(&item?.path())?);
        }
    }

    Ok(all)
}

fn give(top: &Path, user: u32) -> anyhow::Result<()> {
    Ok(tree(top)?
        .keys()
        .try_for_each(|path| lchown(path, Some(user), Some(user)))?)
}

fn ensure_owner(top: &Path, user: u32) -> anyhow::Result<()> {
    for (path, (owner, _)) in tree(top)? {
        ensure!(
            owner == user,
            "{} belongs to uid {owner}, not {user}",
            path.display()
        );
    }
    Ok(())
}

/// Makes `link` a symbolic link of the node's user, in place of whatever was there.
fn plant(target: &Path, link: &Path) -> anyhow::Result<()> {
    let _ = fs::remove_dir_all(link).or_else(|_| fs::remove_file(link));
    symlink(target, link)?;
    give(link, USER)
}

/// Runs commands, and checks that they neither change nor print anything in `@private`.
fn ensure_private_is_safe(lab: &Lab, lines: &[&str]) -> anyhow::Result<()> {
    let before = tree(&path(lab, "private"))?;
    for line in lines {
        let output = lab.command(line)?;
        ensure!(
            !(output.stdout + &output.stderr).contains(SECRET),
            "{line} printed a file of root"
        );
        ensure!(
            tree(&path(lab, "private"))? == before,
            "{line} changed a directory of root"
        );
    }

    Ok(())
}

/// Copies the store of `ua-1` into the new directory `to`, which belongs to root.
fn copy_store(lab: &Lab, to: &str) -> anyhow::Result<()> {
    let store = path(lab, to).join("store");
    fs::create_dir_all(&store)?;
    for name in &["FORMAT", "store.redb"] {
        fs::copy(path(lab, "ua-1/store").join(name), store.join(name))?;
    }
    Ok(())
}

#[test]
fn root_does_not_follow_paths_in_node_configuration() -> anyhow::Result<()> {
    let Some(lab) = lab_of_user()? else {
        return Ok(());
    };

    succeed(&lab, &["node backup --dir @ua-1 --to @backup"])?;
    copy_store(&lab, "private/backup")?;
    let dir = path(&lab, "ua-1");
    let file = path(&lab, "ua-1/node.toml");
    let original = fs::read_to_string(&file)?;

    let own_store = dir.join("store");
    let saved_store = dir.join("saved");
    fs::rename(&own_store, &saved_store)?;

    // In the second round, the directory belongs to root, and only its files belong to the user.
    for owner in [USER, 0] {
        lchown(&dir, Some(owner), None)?;
        set_mode(&dir, 0o770)?;
        for store in ["private", "private/new", "private/backup/store"] {
            plant(&path(&lab, store), &own_store)?;

            let lines = [
                "node restore --dir @ua-1 --from @backup",
                "node backup --dir @ua-1 --to @ua-1/stolen",
                "fsck --dir @ua-1",
                "node rebuild --dir @ua-1",
                "doctor --stopped --dir @ua-1",
                "node check --dir @ua-1",
                "node run --dir @ua-1",
            ];
            ensure_private_is_safe(&lab, &lines)?;
            ensure!(
                !dir.join("stolen").exists(),
                "the user obtained a store of root"
            );
        }
    }

    fs::remove_file(&own_store)?;
    fs::rename(&saved_store, &own_store)?;

    // Key rotation deletes the file that the configuration names.
    fs::copy(dir.join("node.key"), path(&lab, "private/node.key"))?;
    fs::write(
        &file,
        original.replace(
            "\"node.key\"",
            &format!("{:?}", path(&lab, "private/node.key")),
        ),
    )?;
    ensure_private_is_safe(
        &lab,
        &["node rotate-key --force --dir @ua-1 --member @members/ua"],
    )?;

    let denied = lab.command("node check --dir @ua-1")?.expect_code(1)?;
    ensure!(
        denied.stderr.contains(&format!("as uid {USER}")),
        "{}",
        denied.stderr
    );
    Ok(())
}

#[test]
fn root_does_not_follow_links_of_node_user() -> anyhow::Result<()> {
    let Some(mut lab) = lab_of_user()? else {
        return Ok(());
    };
    let private = path(&lab, "private");
    let secret = path(&lab, "private/secret");
    // A copy that root has made of the node directory contains the user's links, but now they belong to root.
    copy_store(&lab, "copy")?;
    symlink(&secret, path(&lab, "copy/store/LOCK"))?;
    ensure_private_is_safe(&lab, &["node restore --dir @ua-1 --from @copy"])?;

    lab.start(0)?;
    plant(&private, &path(&lab, "ua-1/out"))?;
    plant(&secret, &path(&lab, "ua-1/bundle.part"))?;
    ensure_private_is_safe(
        &lab,
        &[
            "node backup --dir @ua-1 --to @ua-1/out/backup",
            "bundle export @ua-1/out/bundle --dir @ua-1",
            "bundle export @ua-1/bundle --dir @ua-1",
            "charter new --dir @ua-1 --out @ua-1/out/draft",
            "member new --code EE --name Estonia --out @ua-1/out/keys",
            "node init --member @members/ua --site a --node b --dir @ua-1/out --mesh 127.0.0.1:9 --api 127.0.0.1:9",
        ],
    )?;

    lab.node_mut(0).stop()?;
    for (name, target, line) in [
        ("store/LOCK", &secret, "fsck --dir @ua-1"),
        (
            "audit",
            &private,
            "token add --name a --role subscriber --dir @ua-1",
        ),
        (
            "sealing",
            &private,
            "node key add @members/ua/sealing.key --dir @ua-1",
        ),
        ("tokens.toml", &secret, "token list --dir @ua-1"),
        ("node.toml", &secret, "status --dir @ua-1"),
    ] {
        plant(target, &path(&lab, "ua-1").join(name))?;
        ensure_private_is_safe(&lab, &[line])?;
    }
    Ok(())
}

#[test]
fn root_does_not_send_linked_file_as_token() -> anyhow::Result<()> {
    let Some(mut lab) = lab_of_user()? else {
        return Ok(());
    };
    lab.start(0)?;

    // The linked file is a valid token, so the command would succeed if it read and sent the file.
    fs::copy(path(&lab, "ua-1/admin.token"), path(&lab, "private/token"))?;
    plant(
        &path(&lab, "private/token"),
        &path(&lab, "ua-1/admin.token"),
    )?;

    for line in [
        "status --dir @ua-1",
        "node reload --dir @ua-1",
        "bundle export @private/bundle --dir @ua-1",
    ] {
        let error = lab.command(line)?.expect_code(1)?.stderr;
        ensure!(error.contains("Permission denied"), "{line}: {error}");
    }

    Ok(())
}

#[test]
fn operator_files_stay_with_root_and_node_files_with_user() -> anyhow::Result<()> {
    // With mode 0700, the user cannot reach its own directory, as with a container volume seen from the host.
    for mode in [0o755, 0o700] {
        let Some(mut lab) = lab_of_user()? else {
            return Ok(());
        };

        set_mode(lab.dir(), mode)?;
        fs::create_dir(path(&lab, "state"))?;
        give(&path(&lab, "state"), USER)?;
        set_mode(&path(&lab, "ua-1/store/FORMAT"), 0o4755)?;
        fs::write(
            path(&lab, "private/alert.json"),
            Corpus::load()?.alert(5).to_string(),
        )?;
        fs::write(
            path(&lab, "private/peer"),
            lab.command("node show --dir @lt-1")?.stdout,
        )?;

        let addresses = "--mesh 127.0.0.1:9 --api 127.0.0.1:9";
        succeed(
            &lab,
            &[
                "node backup --dir @ua-1 --to @private/stopped",
                "node restore --dir @ua-1 --from @private/stopped",
                "fsck --dir @ua-1",
                &format!(
                    "node init --dir @private/three --member @members/ua --site ua --node three {addresses}"
                ),
                &format!(
                    "node init --dir @state/four --member @members/ua --site ua --node four {addresses}"
                ),
                "join request --code EE --name E --address a.example:1 --member @private/ee --out @private/ee.join \
                 --dir @state/five",
                "node rotate-key --force --dir @ua-1 --member @members/ua",
            ],
        )?;

        lab.start(0)?;
        succeed(
            &lab,
            &[
                "alert publish --file @private/alert.json --dir @ua-1",
                "node backup --dir @ua-1 --to @private/running",
                "bundle export @private/bundle --dir @ua-1",
                "bundle import @private/bundle --dir @ua-1",
                "peer add --certificate @private/peer --address 127.0.0.1:9 --dir @ua-1",
                "token add --name siem --role subscriber --dir @ua-1",
                "member rekey --member @members/ua --dir @ua-1",
                "node key add @members/ua/sealing.key --dir @ua-1",
                "charter new --member @private/ee.join --out @private/draft --dir @ua-1",
                "charter sign @private/draft --member @members/ua --dir @ua-1",
                "charter sign @private/draft --member @members/lt",
                "charter apply @private/draft --out @private/charter --dir @ua-1",
                "join accept @private/charter --dir @state/five",
            ],
        )?;

        let audit = lab
            .command("audit list --text siem --json --dir @ua-1")?
            .stdout;
        ensure!(
            audit.contains("uid 0\""),
            "the audit log must name the operator: {audit}"
        );
        ensure!(lab.command("node show --dir @state/five --json")?.json()?["node"] == "five");

        lab.node_mut(0).stop()?;
        for (name, owner) in [
            ("ua-1", USER),
            ("state", USER),
            ("private", 0),
            ("members", 0),
        ] {
            ensure_owner(&path(&lab, name), owner)?;
        }

        ensure!(fs::metadata(path(&lab, "private/stopped"))?.mode() & 0o7777 == 0o600);
    }

    Ok(())
}

#[test]
fn root_rejects_own_node_that_others_can_write() -> anyhow::Result<()> {
    let Some(lab) = lab_of_user()? else {
        return Ok(());
    };

    set_mode(&path(&lab, "lt-1"), 0o777)?;
    let error = lab
        .command("node check --dir @lt-1")?
        .expect_code(1)?
        .stderr;
    ensure!(error.contains("chmod go-w"), "{error}");
    Ok(())
}

/// Returns the words after `name` in a file of procfs.
fn proc_fields(file: &Path, name: &str) -> anyhow::Result<Vec<String>> {
    let text = fs::read_to_string(file)?;
    let line = text
        .lines()
        .find_map(|line| line.strip_prefix(name))
        .with_context(|| format!("no {name} in {text}"))?;
    Ok(line.split_whitespace().map(str::to_owned).collect())
}

#[test]
fn node_started_by_root_runs_as_its_user() -> anyhow::Result<()> {
    let Some(mut lab) = lab_of_user()? else {
        return Ok(());
    };

    // The node inherits this supplementary group from the thread that starts it.
    rustix::thread::set_thread_groups(&[rustix::process::Gid::ROOT])?;
    lab.start(0)?;

    let process = PathBuf::from(format!(
        "/proc/{}",
        lab.node(0).pid().context("node is not running")?
    ));

    let user = vec![USER.to_string(); 4];
    let statuses = fs::read_dir(process.join("task"))?
        .flatten()
        .map(|thread| thread.path().join("status"));
    for status in statuses {
        // A thread may have ended since the directory was listed.
        let fields = ["Uid:", "Gid:", "Groups:", "CapPrm:"].map(|name| proc_fields(&status, name));
        let [Ok(uids), Ok(gids), Ok(groups), Ok(capabilities)] = fields else {
            ensure!(!status.exists(), "failed to read {}", status.display());
            continue;
        };

        ensure!(
            uids == user && gids == user && groups.is_empty(),
            "{uids:?} {gids:?} {groups:?}"
        );
        ensure!(capabilities == ["0000000000000000"], "{capabilities:?}");
    }

    // The procfs files of a process that is not dumpable belong to root.
    ensure!(
        fs::metadata(process.join("environ"))?.uid() == 0,
        "the node is dumpable"
    );
    ensure!(
        lab.client(0).metrics()?.contains("process_open_fds"),
        "process metrics are missing"
    );
    Ok(())
}

#[test]
fn node_disables_core_dumps() -> anyhow::Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA"]))?;
    let pid = lab.node(0).pid().context("node is not running")?;
    let limits = proc_fields(
        Path::new(&format!("/proc/{pid}/limits")),
        "Max core file size",
    )?;
    ensure!(limits[..2] == ["0", "0"], "{limits:?}");
    Ok(())
}
