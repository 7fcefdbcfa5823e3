//! Leak detection for sealed records.
//!
//! Twenty secret markers are written into sealed records, then searched for in every location that is accessible
//! without the key or the clearance. The same test without an audience is the positive control: it must find every
//! marker.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use base64::prelude::{BASE64_STANDARD_NO_PAD, Engine};
use chaos_tests::lab::{Lab, LabConfig, Topology, text};
use serde_json::{Value, json};
use vatra_bundle::{BundleItem, BundleReader, ReadLimits};
use vatra_client::reqwest::Method;
use vatra_projection::entry_codec::unpack_entry;
use vatra_protocol::pack::Packer;
use vatra_protocol::{Position, Seq};
use vatra_store::{OpenOptions, PageLimits, Store};

use crate::sealing::wait_relayed;
use crate::search::look_up;

/// UA and LT are the ends of a line of six nodes. Between them are their border nodes and the two nodes of PL.
const UA: usize = 0;
const LT: usize = 5;
const BORDERS: [usize; 2] = [1, 4];

struct Search {
    markers: Vec<String>,
    /// Indices of the markers that were found, by location.
    found: BTreeMap<&'static str, BTreeSet<usize>>,
}

impl Search {
    fn scan(&mut self, location: &'static str, bytes: &[u8]) {
        let text = String::from_utf8_lossy(bytes);
        for (number, marker) in self.markers.iter().enumerate() {
            // In base64, a marker can start at any of the three byte offsets of a group.
            let base64 = (0..3).map(|skip| BASE64_STANDARD_NO_PAD.encode(&marker[skip..skip + 12]));
            if base64
                .chain([marker.clone(), hex::encode(marker)])
                .any(|form| text.contains(&form))
            {
                self.found.entry(location).or_default().insert(number);
            }
        }
    }

    fn scan_files(&mut self, path: &Path) -> anyhow::Result<()> {
        if path.is_dir() {
            return fs::read_dir(path)?.try_for_each(|item| self.scan_files(&item?.path()));
        }

        // Skip zeroed blocks, which make up most of a small store.
        let bytes = fs::read(path)?;
        self.scan(
            "files",
            &Vec::from_iter(bytes.chunks(512).filter(|block| *block != [0; 512])).concat(),
        );
        Ok(())
    }

    /// Scans the entries and documents of a store. This also covers mesh frames, which carry record data only as
    /// entries.
    fn scan_store(&mut self, path: &Path) -> anyhow::Result<()> {
        let store = Store::open(path, OpenOptions::default())?;
        let snapshot = store.reader().snapshot()?;
        let mut packer = Packer::new();
        for (log, _) in snapshot.log_rows()?.rows {
            for row in snapshot
                .entries(log, Seq(0), Seq(u64::MAX), PageLimits::rows(1_000))?
                .rows
            {
                self.scan(
                    "entries",
                    &unpack_entry(&mut packer, &row.bytes)?.encode_changes(),
                );
            }
        }

        for row in snapshot.stream_after(Position(0), 1_000)?.rows {
            self.scan(
                "documents",
                &snapshot.document(row.record)?.unwrap_or_default(),
            );
            for segment in snapshot.segments(row.record)? {
                self.scan("documents", &segment.bytes?);
            }
        }

        Ok(())
    }

    fn scan_bundle(&mut self, path: &Path) -> anyhow::Result<()> {
        let mut reader = BundleReader::open(
            fs::File::open(path)?,
            None,
            ReadLimits {
                inflated_bytes_max: 1 << 24,
            },
        )?;
        while let Some(part) = reader.next_item()? {
            let BundleItem::Entries(chunk) = part else {
                continue;
            };
            for entry in chunk.entries.iter() {
                self.scan("bundles", &entry.entry().encode_changes());
            }
        }

        Ok(())
    }
}

/// Creates and edits an alert and a contact at UA, and responds from LT, using the markers `m`. Returns the alert's ID.
fn write(lab: &Lab, m: &[String], tlp: &str, audience: &Value) -> anyhow::Result<String> {
    let ua = lab.client(UA);
    let alert = json!({
        "kind": "threat", "severity": "severe", "sectors": ["energy"], "tlp": tlp, "audience": audience,
        "title": m[0], "body": m[1], "instruction": m[2], "external_id": m[3], "vulnerabilities": [m[4]],
        "indicators": [{"iid": "i", "type": "domain", "value": format!("{}.example", m[5])}],
        "references": [{"url": format!("https://example.org/{}", m[6])}],
    });
    let id = ua.publish(&alert)?.id;
    ua.update(
        &id,
        &json!({"translations": {"uk": {"title": m[7], "body": m[8]}}}),
    )?;

    let contact = json!({"tlp": tlp, "audience": audience, "name": m[9], "agency": m[10], "team": m[11], "external_id": m[12]});
    let contact = text(
        &ua.post("/api/v1/contacts", &contact)?.expect_status(201)?,
        "id",
    );
    ua.json(
        Method::PATCH,
        &format!("/api/v1/contacts/{contact}"),
        &json!({"note": m[13]}),
    )?
    .expect_status(200)?;
    lab.wait_alert(LT, &id, 20)?;

    let response = json!({"note": m[14], "contact": m[15], "assistance_text": m[16], "acknowledged": {"by": m[17]}, "impact": {"text": m[18]}});
    lab.client(LT).respond(&id, &response)?;
    ua.post(
        &format!("/api/v1/alerts/{id}/resolve"),
        &json!({"reason": m[19]}),
    )?
    .expect_status(200)?;

    lab.wait_until(20, "response at UA", || {
        Ok(ua.alert(&id)?.to_string().contains(&m[14]))
    })?;
    wait_relayed(lab)?;
    Ok(id)
}

fn search(tlp: &str, audience: &Value) -> anyhow::Result<BTreeMap<&'static str, BTreeSet<usize>>> {
    let markers = (0..20)
        .map(|_| format!("m{:016x}", rand::random::<u64>()))
        .collect();
    let mut search = Search {
        markers,
        found: BTreeMap::new(),
    };

    let mut lab = Lab::new(
        &LabConfig::of(&["UA", "PL", "LT"])
            .with_topology(Topology::Line)
            .with_site_size(2),
    )?;
    for border in BORDERS.iter() {
        fs::remove_dir_all(lab.node(*border).dir().join("sealing"))?;
    }

    for node in 0..lab.len() {
        lab.node_mut(node).set_environment("VATRA_LOG", "trace");
    }

    lab.start_all()?;
    lab.wait_linked(Topology::Line)?;
    let id = write(&lab, &search.markers, tlp, audience)?;
    for node in 0..lab.len() {
        let admin = lab.client(node).clone();
        for path in [
            "/metrics",
            "/api/v1/status",
            "/api/v1/doctor",
            "/api/v1/logs",
            "/api/v1/mesh",
        ] {
            search.scan("health", admin.get(path)?.text.as_bytes());
        }

        let green = lab.token(node, "--name green --role operator")?;
        let unauthorised = if [UA, LT].contains(&node) {
            green
        } else {
            admin
        };

        let of_alert = [
            "",
            "/history",
            "/indicators",
            "/reach",
            "/comments",
            "/related",
            "/attachments",
        ]
        .map(|part| format!("alerts/{id}{part}"));
        for path in of_alert.iter().map(String::as_str).chain([
            "alerts",
            "contacts",
            "board",
            "duty",
            "attention",
            "roster/UA",
            "audiences",
        ]) {
            search.scan(
                "answers",
                unauthorised
                    .get(&format!("/api/v1/{path}"))?
                    .text
                    .as_bytes(),
            );
        }

        search.scan(
            "answers",
            unauthorised.get("/api/v1/alerts?text=m*")?.text.as_bytes(),
        );

        let found = look_up(
            &lab,
            &unauthorised,
            "",
            &[&format!("{}.example", search.markers[5])],
        )?;
        search.scan("lookups", found.to_string().as_bytes());

        let stale = [("content-type", "application/json"), ("if-match", "\"0\"")];
        search.scan(
            "errors",
            unauthorised
                .send_with(
                    Method::PATCH,
                    &format!("/api/v1/alerts/{id}"),
                    &stale,
                    br#"{"lang":"en"}"#.into(),
                )?
                .text
                .as_bytes(),
        );

        let bundle = lab.dir().join(format!("{node}.bundle"));
        lab.cli(node)
            .run(["bundle", "export", &bundle.display().to_string()])?
            .expect_code(0)?;
        search.scan_bundle(&bundle)?;
    }

    for node in 0..lab.len() {
        lab.node_mut(node).stop()?;
        lab.run(node, "fsck")?;
        search.scan_store(&lab.node(node).dir().join("store"))?;
    }

    lab.cli(LT)
        .run([
            "node",
            "backup",
            "--to",
            &lab.dir().join("backup").display().to_string(),
        ])?
        .expect_code(0)?;

    // This covers stores, journals, logs, bundles and the backup.
    search.scan_files(lab.dir())?;
    Ok(search.found)
}

#[test]
fn sealed_records_leak_no_marker() -> anyhow::Result<()> {
    assert_eq!(search("red", &json!(["LT"]))?, BTreeMap::new());
    Ok(())
}

#[test]
fn leak_search_finds_unsealed_markers() -> anyhow::Result<()> {
    let found = search("green", &Value::Null)?;
    for location in ["entries", "documents", "bundles", "answers"] {
        assert_eq!(
            found.get(location).map(BTreeSet::len),
            Some(20),
            "{location}: {found:?}"
        );
    }

    assert!(
        ["files", "errors", "lookups"]
            .iter()
            .all(|location| found.contains_key(location)),
        "{found:?}"
    );
    Ok(())
}
