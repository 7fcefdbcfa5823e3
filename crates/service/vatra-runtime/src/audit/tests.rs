use tempfile::TempDir;

use super::*;

const LATER: WallMs = WallMs(RETENTION_MS + 1);

/// Returns an appender that starts a new file after every three lines.
fn appender(dir: &TempDir) -> Appender {
    Appender {
        file_bytes: 600,
        ..Appender::new(dir.path().to_owned())
    }
}

fn add(appender: &mut Appender, at: WallMs, count: usize) {
    for _ in 0..count {
        let event = AuditEvent::done("node".into(), "start", Vec::new());
        appender
            .append(
                &[Entry {
                    at,
                    address: None,
                    event,
                }],
                at,
                false,
            )
            .unwrap();
    }
}

fn verify(dir: &TempDir, now: WallMs) -> Verdict {
    let mut verifier = Verifier::new(None);
    for file in files(dir.path()).unwrap() {
        read(&file, |bytes| {
            verifier.push(bytes);
            Ok(())
        })
        .unwrap();
    }
    verifier.finish(now)
}

#[test]
fn hash_chain_survives_concurrent_writers_and_torn_lines() {
    let dir = tempfile::tempdir().unwrap();
    std::thread::scope(|scope| {
        for _ in 0..4 {
            drop(scope.spawn(|| add(&mut appender(&dir), WallMs(1), 40)));
        }
    });

    open(files(dir.path()).unwrap().last().unwrap())
        .unwrap()
        .write_all(b"{\"n\":16")
        .unwrap();
    add(&mut appender(&dir), WallMs(1), 1);
    let Verdict { last, faults, .. } = verify(&dir, WallMs(1));
    assert_eq!((last.unwrap().n, faults), (161, Vec::new()));
}

#[test]
fn rotation_deletes_only_lines_older_than_retention_period() {
    let dir = tempfile::tempdir().unwrap();
    let mut appender = appender(&dir);
    add(&mut appender, WallMs(1), 30);
    add(&mut appender, WallMs(RETENTION_MS), 150);
    assert_eq!(verify(&dir, LATER).first.unwrap().n, 1);
    assert!(appender.excess_files > 0);
    assert_eq!(
        appender.excess_files,
        files(dir.path()).unwrap().len() - FILES_MAX
    );

    add(&mut appender, LATER, 1);
    let Verdict { first, faults, .. } = verify(&dir, LATER);
    assert!(
        faults.is_empty() && (2..=30).contains(&first.unwrap().n),
        "{faults:?}"
    );
    add(&mut appender, LATER.plus(RETENTION_MS), 1);
    assert_eq!(files(dir.path()).unwrap().len(), FILES_MAX);
    assert_eq!(appender.excess_files, 0);
    assert!(verify(&dir, LATER.plus(RETENTION_MS)).faults.is_empty());

    fs::remove_file(&files(dir.path()).unwrap()[0]).unwrap();
    assert!(verify(&dir, LATER.plus(RETENTION_MS)).faults[0].contains("not by rotation"));
}

#[test]
fn forged_rotation_does_not_cover_recent_lines() {
    let dir = tempfile::tempdir().unwrap();
    add(&mut appender(&dir), WallMs(1), 9);
    fs::remove_file(&files(dir.path()).unwrap()[0]).unwrap();

    let subjects = verify(&dir, LATER).first.unwrap().rotation_subjects();
    append(
        dir.path(),
        LATER,
        &[AuditEvent::done("node".into(), ROTATE, subjects)],
        false,
    )
    .unwrap();
    assert!(verify(&dir, WallMs(RETENTION_MS)).faults[0].contains("not by rotation"));
}

#[test]
fn running_writer_exposes_removed_tail() {
    for removed_files in [1, 3] {
        let dir = tempfile::tempdir().unwrap();
        let mut appender = appender(&dir);
        add(&mut appender, WallMs(1), 9);
        for file in files(dir.path()).unwrap().iter().rev().take(removed_files) {
            fs::remove_file(file).unwrap();
        }
        add(&mut appender, WallMs(1), 1);
        assert_eq!(verify(&dir, WallMs(1)).faults.len(), 1);
    }
}

#[test]
fn cursor_crosses_files_and_repeats_lines_after_truncation() {
    let dir = tempfile::tempdir().unwrap();
    add(&mut appender(&dir), WallMs(1), 8);
    let path = dir.path().join("cursors/siem.json");
    let mut numbers = Vec::new();
    loop {
        let lines = Cursor::load(&path, "a").read_after(dir.path(), 2).unwrap();
        let Some((_, cursor)) = lines.last() else {
            break;
        };
        cursor.save(&path, "a").unwrap();
        numbers.extend(lines.iter().map(|(line, _)| line.n));
    }
    assert_eq!(numbers, Vec::from_iter(1..=8));
    assert_eq!(Cursor::load(&path, "another receiver"), Cursor::default());

    // A power failure loses the last file's lines, and other lines take their numbers.
    open(files(dir.path()).unwrap().last().unwrap())
        .unwrap()
        .set_len(0)
        .unwrap();
    add(&mut appender(&dir), WallMs(2), 3);
    let lines = Cursor::load(&path, "a")
        .read_after(dir.path(), 100)
        .unwrap();
    assert_eq!(
        Vec::from_iter(lines.iter().map(|(line, _)| line.at)),
        [WallMs(2); 3]
    );
}

#[test]
fn token_in_place_of_a_name_is_not_written() {
    let token = format!("Ab{}", "7".repeat(41));
    let entry = Entry {
        at: WallMs(1),
        address: None,
        event: AuditEvent::done(format!("token {token}"), "revokeToken", vec![token.clone()]),
    };

    let dir = tempfile::tempdir().unwrap();
    appender(&dir).append(&[entry], WallMs(1), false).unwrap();

    let file = files(dir.path()).unwrap().remove(0);
    let text = std::fs::read_to_string(file).unwrap();
    assert!(text.contains("revokeToken"), "{text}");
    assert!(!text.contains(&token), "{text}");
}
