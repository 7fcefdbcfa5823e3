//! What a node has after a crash or a restore.

use super::*;

#[test]
fn killed_node_names_the_last_author_and_reader() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    lab(home);
    let json = |line: &str| -> Value { serde_json::from_str(&succeed(home, line)).unwrap() };

    let node = RunningNode::start(home);
    let sealed = PUBLISH.replace("--tlp clear", "--tlp amber --to LT --json");
    let written = json(&sealed);
    node.signal(Signal::KILL);
    drop(node);

    let node = RunningNode::start(home);
    let id = written["id"].as_str().unwrap();
    let history = json(&format!("alert show {id} --history --json --dir lab/ua-1"));
    assert_eq!(history["items"][0]["token"], "admin");
    node.stop();

    let count = || {
        let lines = stdout(&vatra(home, "audit export --dir lab/ua-1"));
        lines.matches("listAlerts").count()
    };
    let node = RunningNode::start(home);
    let before = count();
    succeed(home, "alert list --dir lab/ua-1");
    node.signal(Signal::KILL);
    drop(node);
    assert_eq!(count(), before + 1);
}

#[test]
fn restore_installs_only_the_newer_sealing_keys_of_the_member() {
    let home = tempfile::tempdir().unwrap();
    let home = home.path();
    lab(home);
    let keys = |dir: &str| {
        let files = fs::read_dir(home.join(dir).join("sealing")).unwrap();
        let mut names = Vec::from_iter(files.map(|file| file.unwrap().file_name()));
        names.sort();
        names
    };

    // The operator deletes the first key before the backup, and replaces the second after it.
    let first = keys("lab/ua-1").remove(0);
    let rekey = "member rekey --member lab/members/ua --dir lab/ua-1";
    let node = RunningNode::start(home);
    succeed(home, rekey);
    node.stop();
    fs::remove_file(home.join("lab/ua-1/sealing").join(first)).unwrap();
    succeed(home, "node backup --dir lab/ua-1 --to backup");
    succeed(home, rekey);

    let restore = "node restore --from backup --member lab/members/ua --dir";
    succeed(home, &format!("{restore} new"));
    assert_eq!(keys("new").len(), 2);
    assert_eq!(keys("new"), keys("lab/ua-1"));

    // A node whose keys are systemd credentials gets none on its disk.
    fs::remove_dir_all(home.join("lab/ua-1/sealing")).unwrap();
    succeed(home, "node backup --dir lab/ua-1 --to keyless");
    succeed(
        home,
        "node restore --from keyless --member lab/members/ua --dir other",
    );
    assert!(!home.join("other/sealing").exists());
}
