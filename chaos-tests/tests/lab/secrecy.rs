//! Leak detection for sealed records.
//!
//! Sealed records with [markers](crate::markers) are written across relays, and the markers are then searched for in every
//! location that is accessible without the key or the clearance. The same test without an audience is the positive control.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use chaos_tests::lab::{Lab, LabConfig, Topology};
use serde_json::{Value, json};
use vatra_bundle::{BundleItem, BundleReader, ReadLimits};
use vatra_projection::entry_codec::unpack_entry;
use vatra_protocol::pack::Packer;
use vatra_protocol::{Position, Seq};
use vatra_store::{OpenOptions, PageLimits, Store};

use crate::markers::{Markers, Records};
use crate::sealing::wait_relayed;

/// UA and LT are the ends of a line of six nodes. Between them are their border nodes and the two nodes of PL.
const UA: usize = 0;
const LT: usize = 5;
const BORDERS: [usize; 2] = [1, 4];

struct Search {
    markers: Markers,
    /// The fields whose markers were found, by location.
    found: BTreeMap<&'static str, BTreeSet<String>>,
}

impl Search {
    fn scan(&mut self, location: &'static str, bytes: &[u8]) {
        for field in self.markers.find(bytes) {
            self.found.entry(location).or_default().insert(field);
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

/// Creates an alert and a contact at UA, responds from LT, and ends the alert.
fn write(lab: &Lab, markers: &mut Markers, sharing: &Value) -> anyhow::Result<Records> {
    let records = Records::create(markers, lab.client(UA), sharing)?;
    lab.wait_alert(LT, &records.alert, 20)?;

    records.discuss(markers, lab.client(LT))?;
    records.post(markers, lab.client(UA), "resolve", "Closing")?;
    wait_relayed(lab)?;
    Ok(records)
}

/// `sharing` has the label and the audience of the records.
fn search(sharing: &Value) -> anyhow::Result<Search> {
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
    let mut search = Search {
        markers: Markers::new(lab.client(UA).read("/api/v1/openapi.json")?),
        found: BTreeMap::new(),
    };

    let records = write(&lab, &mut search.markers, sharing)?;
    for node in 0..lab.len() {
        let unauthorised = if [UA, LT].contains(&node) {
            lab.token(node, "--name green --role operator")?
        } else {
            lab.client(node).clone()
        };
        let texts = records.read_everything(&lab, &search.markers, &unauthorised)?;
        search.scan("answers", String::from_iter(texts.into_values()).as_bytes());

        let bundle = lab.dir().join(format!("{node}.bundle"));
        lab.cli(node)
            .run([
                "bundle",
                "export",
                "--unencrypted",
                &bundle.display().to_string(),
            ])?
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
    Ok(search)
}

#[test]
fn sealed_records_leak_no_marker() -> anyhow::Result<()> {
    let search = search(&json!({"tlp": "red", "audience": ["LT"]}))?;
    assert_eq!(search.found, BTreeMap::new());
    Ok(())
}

#[test]
fn leak_search_finds_unsealed_markers() -> anyhow::Result<()> {
    let Search { markers, found } = search(&json!({"tlp": "green"}))?;
    for location in ["entries", "documents", "bundles", "answers"] {
        assert_eq!(found[location], markers.fields(), "{location}");
    }

    assert!(found.contains_key("files"), "{found:?}");
    Ok(())
}
