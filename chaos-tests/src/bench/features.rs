//! The `features` benchmark: rows that detect a feature which has become slower than its job requires.
//!
//! Each row is a ratio of CPU times in one run, so it does not depend on the host. It compares a feature either with
//! itself at a tenth of the size, where more than 1 means that it grows faster than its input, or with a cheaper way to
//! do similar work. The time is that of the node and the commands.

use std::ops::Range;
use std::time::Duration;

use anyhow::{Context, ensure};
use rust_xlsxwriter::Workbook;
use serde_json::{Value, json};
use vatra_client::reqwest::Method;

use super::{Bench, Figure, MEMBERS, cpu_microseconds, outages, search, throughput};
use crate::lab::receiver::Receiver;
use crate::lab::{Lab, Start, elements, path_arg, text, usage};

/// CPU time for which a piece of work is repeated, in microseconds. The kernel counts in steps of 10 ms.
const MEASURED_US_MIN: f64 = 500_000.0;
/// A node is idle if it uses no more than this CPU time, in microseconds, within [`IDLE_WINDOW`].
const IDLE_US_MAX: f64 = 30_000.0;
const IDLE_WINDOW: Duration = Duration::from_millis(500);
const WAIT_SECONDS_MAX: u64 = 600;

/// The larger sizes. An alert has room for 20,000 indicators, and a site for 100 sinks.
const INDICATORS: usize = 19_000;
const ALERTS: usize = 5_000;
const SINKS: usize = 90;
const INBOX_OBJECTS: usize = 1_000;
/// Number of indicators in a small alert.
const FEW_INDICATORS: usize = 20;
/// Number of TAXII objects that are read, in pages of 100.
const TAXII_OBJECTS: usize = 2_000;
const COLLECTIONS: &str = "/api/ops/collections";

type Rows = Vec<(&'static str, f64)>;

pub(super) fn measure(bench: &Bench<'_>) -> anyhow::Result<Vec<(Figure, f64)>> {
    let in_lab = |measure: fn(&Lab) -> anyhow::Result<Rows>| {
        bench.with_lab(&MEMBERS[..1], |lab| measure(lab))
    };

    let mut rows = Rows::new();
    for measure in [large_alert, feeds, inbox] {
        rows.extend(in_lab(measure)?);
    }

    // An older baseline lacks the other features.
    let help = std::process::Command::new(bench.binary)
        .args(["mirror", "--help"])
        .output()?;
    if help.status.success() {
        for measure in [tables, site_file, mirror] {
            rows.extend(in_lab(measure)?);
        }
        rows.extend(outage_report(bench)?);
    }

    let figure = |(description, ratio)| (Figure::FeatureRatio(description), ratio);
    Ok(rows.into_iter().map(figure).collect())
}

fn large_alert(lab: &Lab) -> anyhow::Result<Rows> {
    let client = lab.client(0);
    let comment_on = |id: &str| {
        cost(lab, |round| {
            let comment = json!({"text": format!("Finding {round}")});
            let response = client.post(&format!("/api/v1/alerts/{id}/comments"), &comment)?;
            ensure!(response.status < 300, "{}", response.text);
            wait_indexed(lab)?;
            Ok(1)
        })
    };

    // TAXII lists objects in the order of their arrival, so the large alert follows these.
    publish_small_alerts(lab, 0..TAXII_OBJECTS / FEW_INDICATORS)?;
    let small_pages = cost(lab, |_| read_taxii(lab, ""))?;

    let since = format!(
        "&added_after={}",
        jiff::Timestamp::now().strftime("%FT%T%.6fZ")
    );
    let large = client.publish(&alert(0..INDICATORS))?.id;
    let large_pages = cost(lab, |_| read_taxii(lab, &since))?;

    let small = client.publish(&alert(0..FEW_INDICATORS))?.id;
    let comments = comment_on(&large)? / comment_on(&small)?;
    Ok(vec![
        (
            "TAXII object, large alert / small alerts",
            large_pages / small_pages,
        ),
        ("comment with indexing, large alert / small", comments),
    ])
}

/// Reads the first [`TAXII_OBJECTS`] that match `filter`, and returns their number.
fn read_taxii(lab: &Lab, filter: &str) -> anyhow::Result<usize> {
    let mut count = 0;
    let mut next = String::new();
    while count < TAXII_OBJECTS {
        let path = format!("{COLLECTIONS}/alerts/objects/?limit=100{filter}{next}");
        let page = lab.client(0).read(&path)?;
        count += elements(&page["objects"]).count();

        let cursor = page["next"]
            .as_str()
            .context("the collection ends too early")?;
        next = format!("&next={cursor}");
    }
    Ok(count)
}

fn feeds(lab: &Lab) -> anyhow::Result<Rows> {
    let client = lab.client(0);
    publish_small_alerts(lab, 0..ALERTS)?;

    let stream = cost(lab, |_| {
        let subscriber = client.follow_lines(Start::First)?;
        subscriber.wait(WAIT_SECONDS_MAX, "all alerts", |events| {
            events.len() >= ALERTS
        })?;
        Ok(ALERTS)
    })?;
    let intelmq = cost(lab, |_| {
        let (feed, _) = search::download(lab, "/feeds/indicators/intelmq.json")?;
        let count = feed.matches("\"feed.name\"").count();
        ensure!(
            count == ALERTS * FEW_INDICATORS,
            "the feed has {count} events"
        );
        Ok(ALERTS)
    })?;

    Ok(vec![(
        "intelmq.json / stream of its alerts",
        intelmq / stream,
    )])
}

/// Sends a report as OpenCTI does: one request for each object, and the report last.
fn inbox(lab: &Lab) -> anyhow::Result<Rows> {
    const TIME: &str = "2026-01-01T00:00:00.000Z";

    let client = lab.client(0);
    let submit = |kind: &str, number: usize, mut object: Value| {
        let id = format!("{kind}--00000000-0000-4000-8000-{number:012x}");
        let common = [
            ("type", kind),
            ("id", &id),
            ("spec_version", "2.1"),
            ("created", TIME),
            ("modified", TIME),
        ];
        for (name, value) in common {
            object[name] = value.into();
        }

        let body = json!({"objects": [object]}).to_string().into_bytes();
        let path = format!("{COLLECTIONS}/inbox/objects/");
        let response = client.send(
            Method::POST,
            &path,
            "application/taxii+json;version=2.1",
            body,
        )?;
        let status = response.expect_status(202)?;
        ensure!(
            status["failure_count"] == 0,
            "the inbox has refused an object: {status}"
        );
        Ok(id)
    };

    let objects = cost(lab, |round| {
        let first = round * INBOX_OBJECTS;
        let malware = submit(
            "malware",
            first,
            json!({"name": "Loader", "is_family": true}),
        )?;
        let mut ids = vec![malware.clone()];
        for number in first..first + INBOX_OBJECTS / 2 {
            let pattern = format!("[domain-name:value = '{}']", domain(number));
            let fields = json!({"pattern": pattern, "pattern_type": "stix", "valid_from": TIME});
            let indicator = submit("indicator", number, fields)?;

            let fields = json!({"relationship_type": "indicates", "source_ref": indicator, "target_ref": malware});
            ids.extend([indicator, submit("relationship", number, fields)?]);
        }

        submit(
            "report",
            first,
            json!({"name": "Campaign", "published": TIME, "object_refs": ids}),
        )?;
        Ok(ids.len() + 1)
    })?;
    let single_alerts = cost(lab, |round| {
        client.publish(&alert(round..round + 1))?;
        Ok(1)
    })?;

    Ok(vec![(
        "inbox object on its own / single alert",
        objects / single_alerts,
    )])
}

fn tables(lab: &Lab) -> anyhow::Result<Rows> {
    let costs_at = |row_count: usize| {
        let mut csv = String::new();
        let mut workbook = Workbook::new();
        let sheet = workbook.add_worksheet();
        for row in 0..=row_count {
            let (value, comment) = (domain(row), format!("Server {}", row % 97));
            let cells = match row {
                0 => ["type", "value", "tlp", "comment"],
                _ => ["domain", &value, "GREEN", &comment],
            };
            csv += &(cells.join(",") + "\n");
            sheet.write_row(u32::try_from(row)?, 0, cells)?;
        }

        let workbook_path = lab.dir().join("table.xlsx");
        workbook.save(&workbook_path)?;
        let import = |path: String| {
            cost(lab, |_| {
                lab.run(0, &format!("alert import {path} --dry-run"))?;
                Ok(row_count)
            })
        };
        anyhow::Ok([
            import(lab.write("table.csv", &csv)?)?,
            import(path_arg(&workbook_path))?,
        ])
    };

    let [small_csv, small_workbook] = costs_at(INDICATORS / 10)?;
    let [csv, workbook] = costs_at(INDICATORS)?;
    Ok(vec![
        ("import of a CSV row, 10 times the rows", csv / small_csv),
        (
            "import of a workbook row, 10 times the rows",
            workbook / small_workbook,
        ),
        ("import of a workbook / CSV", workbook / csv),
    ])
}

fn site_file(lab: &Lab) -> anyhow::Result<Rows> {
    let receiver = Receiver::start()?;
    let url = text(&receiver.sink(), "url");
    let cost_at = |sink_count: usize| {
        let sink = |number| {
            format!(
                "[sink.s{number}]\nkind = 'webhook'\ntlp = 'green'\nurl = '{url}'\nallow_private = true\n"
            )
        };
        let path = lab.write("site.toml", &String::from_iter((0..sink_count).map(sink)))?;
        lab.run(0, &format!("site apply {path}"))?;

        cost(lab, |_| {
            lab.run(0, &format!("site diff {path}"))?;
            Ok(sink_count)
        })
    };

    let small = cost_at(SINKS / 10)?;
    Ok(vec![(
        "site diff of a sink, 10 times the sinks",
        cost_at(SINKS)? / small,
    )])
}

fn mirror(lab: &Lab) -> anyhow::Result<Rows> {
    let cost_with = |new_alerts: Range<usize>| {
        let count = new_alerts.end;
        publish_small_alerts(lab, new_alerts)?;

        cost(lab, |round| {
            let file = lab.dir().join(format!("mirror-{count}-{round}"));
            let output = lab.run(0, &format!("mirror {} --once", file.display()))?;
            ensure!(
                output.stdout.lines().count() > count,
                "the mirror is incomplete"
            );
            Ok(count)
        })
    };

    let small = cost_with(0..ALERTS / 10)?;
    let large = cost_with(ALERTS / 10..ALERTS)?;
    Ok(vec![(
        "new mirror of an alert, 10 times the alerts",
        large / small,
    )])
}

fn outage_report(bench: &Bench<'_>) -> anyhow::Result<Rows> {
    let (lab, _) = outages::start_with_record(&bench.lab_config(&MEMBERS[..1]))?;
    let page = path_arg(&lab.dir().join("outages.html"));
    let cost_of = |days: usize| {
        cost(&lab, |_| {
            lab.run(0, &format!("outages --since {days}d --out {page}"))?;
            Ok(days)
        })
    };

    Ok(vec![(
        "outage report of a day, 10 times the days",
        cost_of(360)? / cost_of(36)?,
    )])
}

/// Returns the CPU time for one unit of `work`, in microseconds.
///
/// `work` gets the number of its round, and returns how many units it has done.
fn cost(lab: &Lab, mut work: impl FnMut(usize) -> anyhow::Result<usize>) -> anyhow::Result<f64> {
    let cpu_us =
        || anyhow::Ok(cpu_microseconds(lab)? + usage::cpu_of_children()?.as_secs_f64() * 1e6);

    wait_indexed(lab)?;
    lab.wait_until(WAIT_SECONDS_MAX, "an idle node", || {
        let before = cpu_us()?;
        std::thread::sleep(IDLE_WINDOW);
        Ok(cpu_us()? - before <= IDLE_US_MAX)
    })?;

    let at_start = cpu_us()?;
    let mut units = 0;
    let mut round = 0;
    while cpu_us()? - at_start < MEASURED_US_MIN {
        units += work(round)?;
        round += 1;
    }
    Ok((cpu_us()? - at_start) / units as f64)
}

fn wait_indexed(lab: &Lab) -> anyhow::Result<()> {
    lab.wait_until(WAIT_SECONDS_MAX, "the search index", || {
        let page = lab.client(0).read("/api/v1/alerts?text=absent&limit=1")?;
        Ok(page["index_behind"] != true)
    })?;
    Ok(())
}

fn publish_small_alerts(lab: &Lab, numbers: Range<usize>) -> anyhow::Result<()> {
    let line = |number: &usize| {
        // No value is also in the large alert.
        let first = INDICATORS + number * FEW_INDICATORS;
        format!("{}\n", alert(first..first + FEW_INDICATORS))
    };

    let numbers = Vec::from_iter(numbers);
    let requests = numbers
        .chunks(500)
        .map(|chunk| String::from_iter(chunk.iter().map(line)).into_bytes());
    throughput::send(lab.client(0), requests.collect())?;
    Ok(())
}

/// Returns an incident with the domains that have these `numbers`.
fn alert(numbers: Range<usize>) -> Value {
    let title = format!("Campaign {}", numbers.start);
    let indicators = numbers.map(|number| json!({"type": "domain", "value": domain(number)}));
    json!({
        "kind": "incident", "title": title, "severity": "minor", "sectors": ["energy"], "tlp": "green",
        "indicators": Value::from_iter(indicators),
    })
}

/// Returns a domain name. Names are not ordered like their numbers, because the values of a real alert are not adjacent.
fn domain(number: usize) -> String {
    let hash = xxhash_rust::xxh3::xxh3_64(&number.to_le_bytes());
    format!("login-{hash:016x}.com")
}
