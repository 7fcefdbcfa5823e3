//! Responses to catch-up requests: completeness, byte budgets and priority (guarantees P3, P8 and P9).

use vatra_protocol::wire::WantClasses;

use super::*;
use crate::serve::{ResponseFrame, serve};

/// What the requesting peer has received.
#[derive(Default)]
struct Received {
    seqs: Vec<u64>,
    has_more: bool,
}

/// Requests entries 1 to 4 of a log in which 1 and 3 are flash, over a link that declines the first frame.
fn fetch(classes: WantClasses, budget: u32) -> Received {
    let mut fixture = Fixture::new();
    for (number, class) in (1..).zip([Class::Flash, Class::Bulk, Class::Flash, Class::Bulk]) {
        fixture.write(alert(number, class)).unwrap();
    }

    let mut received = Received::default();
    let mut is_congested = true;
    let mut send = |_: &mut Packer, frame| {
        if is_congested {
            is_congested = false;
            return Ok::<_, !>(false);
        }

        match frame {
            ResponseFrame::Entries { entries, .. } => {
                received
                    .seqs
                    .extend(entries.iter().map(|it| it.header.seq.0));
            }
            ResponseFrame::Done { more, .. } => received.has_more = more,
        }
        Ok(true)
    };

    let mut remainder = Some(Request::Range {
        want: Want {
            request: 1,
            log: fixture.core.replica.own_log(),
            from: 1,
            to: 5,
            classes,
            budget,
        },
        omits_keys: false,
    });
    while let Some(request) = remainder {
        remainder = serve(fixture.core.views(), &mut Packer::new(), request, &mut send).unwrap();
    }
    received
}

#[test]
fn response_is_complete_although_a_frame_was_declined() {
    let received = fetch(WantClasses::All, u32::MAX);
    assert_eq!(received.seqs, [1, 2, 3, 4]);
    assert!(!received.has_more);
}

#[test]
fn response_ends_at_its_budget_and_announces_more() {
    let received = fetch(WantClasses::All, 1);
    assert_eq!(received.seqs, [1]);
    assert!(received.has_more);
}

#[test]
fn urgent_response_skips_the_backlog_and_prefers_the_newest_entry() {
    assert_eq!(fetch(WantClasses::Flash, u32::MAX).seqs, [1, 3]);
    assert_eq!(fetch(WantClasses::Flash, 1).seqs, [3]);
}
