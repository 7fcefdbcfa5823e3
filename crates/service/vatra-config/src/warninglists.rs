//! The operator's warninglists: `NAME.json` or `NAME/list.json` in the node's directory `warninglists`.
//!
//! The node keeps a copy of each valid list, which stays in force while the original is invalid, also after a restart.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, ensure};
use vatra_formats::export::blocklist::Warninglist;

use super::layout::{ACCEPTED_WARNINGLISTS_DIR, WARNINGLISTS_DIR};

/// Maximum number of lists.
const LISTS_MAX: usize = 512;
/// Maximum size of a list. MISP's lists of a million names fit.
const LIST_BYTES_MAX: u64 = 64 << 20;

/// The lists in force, and a warning for each file that was rejected.
#[derive(Default)]
pub struct Warninglists {
    /// The valid lists.
    pub lists: Vec<Arc<Warninglist>>,
    /// One message for each rejected file.
    pub warnings: Vec<String>,
}

impl Warninglists {
    /// Reads the lists of the node in `dir`. Blocks on the disk.
    pub fn load(dir: &Path) -> Warninglists {
        let originals = dir.join(WARNINGLISTS_DIR);
        let copies = dir.join(ACCEPTED_WARNINGLISTS_DIR);
        let copied = names_in(&copies).unwrap_or_default();

        let mut loaded = Warninglists::default();
        let names = names_in(&originals).unwrap_or_else(|error| {
            loaded
                .warnings
                .push(format!("failed to read {}: {error:#}", originals.display()));
            copied.clone()
        });
        for removed in copied.iter().filter(|name| !names.contains(name)) {
            let _ = fs::remove_file(copies.join(removed));
        }

        for name in names {
            let mut original = originals.join(&name);
            if original.is_dir() {
                original.push("list.json");
            } else if name.extension() != Some("json".as_ref()) && !copied.contains(&name) {
                continue;
            }
            loaded.add(&original, &copies.join(name));
        }
        loaded
    }

    fn add(&mut self, original: &Path, copy: &Path) {
        match read(original) {
            Ok((list, json)) => {
                self.lists.push(list);
                if let Err(error) = save(copy, &json) {
                    self.warnings
                        .push(format!("failed to write {}: {error:#}", copy.display()));
                }
            }
            Err(error) => {
                let previous = read(copy).ok().map(|(list, _)| list);
                let effect = if previous.is_some() {
                    "its previous version stays in force"
                } else {
                    "it has no effect"
                };

                self.lists.extend(previous);
                self.warnings.push(format!("rejected the warninglist {}: {error}; {effect} until you correct it and reload", original.display()));
            }
        }
    }
}

/// Returns the sorted names in `dir`, without hidden ones. A missing directory has none.
fn names_in(dir: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };

    let mut names = Vec::new();
    for entry in entries {
        let name = entry?.file_name();
        if !name.as_encoded_bytes().starts_with(b".") {
            names.push(PathBuf::from(name));
        }
        ensure!(
            names.len() <= LISTS_MAX,
            "it has more than {LISTS_MAX} entries"
        );
    }

    names.sort();
    Ok(names)
}

fn read(path: &Path) -> anyhow::Result<(Arc<Warninglist>, Vec<u8>)> {
    let mut json = Vec::new();
    File::open(path)?
        .take(LIST_BYTES_MAX + 1)
        .read_to_end(&mut json)?;
    ensure!(
        json.len() as u64 <= LIST_BYTES_MAX,
        "it is larger than {} MiB",
        LIST_BYTES_MAX >> 20
    );

    let list = Warninglist::parse(super::decode_text(&json)?.as_bytes())?;
    Ok((Arc::new(list), json))
}

fn save(copy: &Path, json: &[u8]) -> anyhow::Result<()> {
    if fs::read(copy).is_ok_and(|saved| saved == json) {
        return Ok(());
    }

    fs::create_dir_all(copy.parent().context("a copy is in a directory")?)?;
    Ok(vatra_store::replace_file(copy, json)?)
}
