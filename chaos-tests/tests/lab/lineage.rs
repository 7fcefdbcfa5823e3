//! Portable cursors across incarnations, on real nodes.

use anyhow::Result;
use chaos_tests::lab::{Lab, LabConfig, Start};
use vatra_stream::{CursorPart, ResumePoint};

use crate::erasure::alert;

#[test]
fn cursor_that_lists_one_log_covers_its_predecessors_and_nothing_else() -> Result<()> {
    let mut lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    // A node waits for a peer's confirmation only if it knows of another node.
    let other = lab.client(1).publish(&alert("Other"))?;
    lab.wait_alert_count(1, 30)?;
    lab.node_mut(1).stop()?;

    let mut published = Vec::new();
    for _ in 0..4 {
        lab.node_mut(0).stop()?;
        lab.start(0)?;
        published.push(lab.client(0).publish(&alert("Grid"))?);
    }
    assert!(
        published.windows(2).all(|pair| pair[0].log != pair[1].log),
        "each isolated start opens a log"
    );

    lab.start(1)?;
    lab.wait_alert_count(5, 30)?;

    let heights = [
        (published[2].log.parse()?, published[2].seq + 1),
        (other.log.parse()?, other.seq + 1),
    ]
    .into();
    let cursor = ResumePoint::Portable(vec![CursorPart {
        heights,
        checksum: None,
        keys: None,
    }]);
    let follower = lab.client(1).follow(Start::After(cursor.to_string()))?;
    let last = lab.client(1).publish(&alert("Last"))?.id;
    follower.wait(30, "the last alert", |events| {
        events.iter().any(|event| event.subject == last)
    })?;

    let delivered = follower
        .events()
        .into_iter()
        .filter(|event| event.is_new_alert())
        .map(|event| event.subject);
    assert_eq!(Vec::from_iter(delivered), [published[3].id.clone(), last]);
    Ok(())
}
