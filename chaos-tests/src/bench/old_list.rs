//! The `old-list` benchmark: the cost of a TAXII page of a list that has had many more values than it has now.

use anyhow::{Context, ensure};
use serde_json::{Value, json};

use super::{Figure, cpu_microseconds};
use crate::lab::{Client, Lab, elements};

/// Number of values that have left the list.
pub(super) const FORMER_VALUES: usize = 96_000;

/// Number of values in each version of the list.
const VALUES: usize = 1_600;

/// Number of measured pages after the first.
const PAGES: u32 = 5;

pub(super) fn measure(lab: &mut Lab) -> anyhow::Result<Vec<(Figure, f64)>> {
    write_history(lab.client(0))?;

    // A restart empties the caches, and excludes the writes from the peak memory.
    lab.node_mut(0).stop()?;
    lab.start(0)?;

    let at_start = cpu_microseconds(lab)?;
    let mut next = read_page(lab.client(0), "")?;
    let after_first = cpu_microseconds(lab)?;
    for _ in 0..PAGES {
        next = read_page(lab.client(0), &format!("?next={next}"))?;
    }

    let page_us = (cpu_microseconds(lab)? - after_first) / f64::from(PAGES);
    let peak_bytes = lab.node(0).usage()?.rss_peak_bytes;
    Ok(vec![
        (Figure::ListFirstPageCpu, (after_first - at_start) / 1e3),
        (Figure::ListPageCpu, page_us / 1e3),
        (Figure::ListMemory, peak_bytes as f64 / 1e6),
    ])
}

/// Publishes the list and replaces its values repeatedly. Patches are faster than polls, above all in version 0.1.0.
fn write_history(client: &Client) -> anyhow::Result<()> {
    let version = |first: usize| {
        let domain = |number| json!({"type": "domain", "value": format!("host{number}.example")});
        Value::from_iter((first..first + VALUES).map(domain))
    };

    let list = client.publish(&json!({
        "kind": "threat", "title": "Scanners", "severity": "minor", "sectors": ["energy"], "tlp": "clear",
        "class": "bulk", "external_id": "list:scanners", "indicators": version(0),
    }))?;
    for first in (VALUES..=FORMER_VALUES).step_by(VALUES) {
        client.update(&list.id, &json!({"indicators": version(first)}))?;
    }
    Ok(())
}

/// Reads a page, checks that it is about full, and returns its `next`.
fn read_page(client: &Client, query: &str) -> anyhow::Result<String> {
    let page = client.read(&format!("/api/ops/collections/alerts/objects/{query}"))?;
    let count = elements(&page["objects"]).count();
    ensure!(count >= 800, "a page has only {count} objects");

    let next = page["next"].as_str().context("the list ends too early")?;
    Ok(next.to_owned())
}
