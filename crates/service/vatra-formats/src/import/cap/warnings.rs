//! Division of the `info` blocks of a message into warnings and their translations.
//!
//! One message can warn of several hazards, or of one with a different severity for each region. An alert has one event
//! and one severity for all its areas, so merging such blocks would change their meaning.

use std::collections::{BTreeMap, BTreeSet};

use roxmltree::Node;

use super::xml::{children, content, text, texts};
use crate::import::ImportProblem;

/// Maximum number of `info` blocks in one message.
const INFOS_MAX: usize = 1000;

/// The blocks that form one alert.
pub(super) struct Warning<'a> {
    pub(super) lang: String,
    /// The blocks in `lang`. There is at least one.
    pub(super) infos: Vec<Node<'a, 'a>>,
    /// The blocks in each other language.
    pub(super) translations: BTreeMap<String, Vec<Node<'a, 'a>>>,
}

/// An `info` block, with the values by which it is compared.
struct Block<'a> {
    node: Node<'a, 'a>,
    lang: String,
    /// Its position among the blocks in its language.
    rank: usize,
    /// The index of its warning.
    warning: usize,
    is_all_clear: bool,
    severity: Vec<String>,
    event: Vec<String>,
    codes: BTreeSet<String>,
    area_names: BTreeSet<String>,
    geometry: BTreeSet<String>,
    times: Vec<String>,
    wording: Vec<String>,
}

impl<'a> Block<'a> {
    fn new(node: Node<'a, 'a>, earlier: &[Block<'a>]) -> Block<'a> {
        let values =
            |names: &[&'static str]| names.iter().flat_map(|name| texts(node, name)).collect();
        let within = |parent: &'static str, names: &[&str]| {
            let elements = children(node, parent).flat_map(|parent| parent.descendants());
            elements
                .filter(|element| names.contains(&element.tag_name().name()))
                .filter_map(content)
                .collect()
        };

        let lang = text(node, "language").unwrap_or_else(|| "en-US".to_owned());
        Block {
            node,
            rank: earlier.iter().filter(|block| block.lang == lang).count(),
            lang,
            warning: 0,
            is_all_clear: is_all_clear(node),
            severity: values(&["severity"]),
            event: values(&["event"]),
            codes: within("eventCode", &["value"]),
            area_names: within("area", &["areaDesc"]),
            geometry: within("area", &["polygon", "circle", "value"]),
            times: values(&["onset", "expires"]),
            wording: values(&[
                "responseType",
                "urgency",
                "certainty",
                "headline",
                "description",
                "instruction",
            ]),
        }
    }

    fn has_level_of(&self, other: &Block<'_>) -> bool {
        self.severity == other.severity && self.is_all_clear == other.is_all_clear
    }

    /// Returns whether the blocks say the same about different areas, or complement each other for the same areas.
    fn extends(&self, other: &Block<'_>) -> bool {
        let is_same_hazard =
            self.lang == other.lang && self.event == other.event && self.times == other.times;
        let is_same_place = self.area_names == other.area_names && self.geometry == other.geometry;
        is_same_hazard
            && self.has_level_of(other)
            && (is_same_place || self.wording == other.wording)
    }

    fn may_translate(&self, other: &Block<'_>) -> bool {
        let is_same_place = self.geometry == other.geometry
            || self.geometry.is_empty()
            || other.geometry.is_empty()
            || self.area_names == other.area_names;
        self.lang != other.lang && self.has_level_of(other) && is_same_place
    }
}

/// Returns whether a block says that the danger is over.
pub(super) fn is_all_clear(info: Node<'_, '_>) -> bool {
    texts(info, "responseType").any(|response| response.eq_ignore_ascii_case("AllClear"))
}

/// Returns the warnings of a message, with the all-clears first. A cancellation is never divided.
pub(super) fn group<'a>(
    message: Node<'a, 'a>,
    is_cancel: bool,
) -> Result<Vec<Warning<'a>>, ImportProblem> {
    let count = children(message, "info").count();
    if !(1..=INFOS_MAX).contains(&count) {
        return Err(ImportProblem::new(
            "info",
            format!("occurs {count} times, but must occur 1 to {INFOS_MAX}"),
        ));
    }

    let mut blocks = Vec::new();
    for node in children(message, "info") {
        blocks.push(Block::new(node, &blocks));
    }
    let first_lang = blocks[0].lang.clone();
    blocks.sort_by_key(|block| block.lang != first_lang);

    let mut warnings = Vec::<Warning<'a>>::new();
    let mut translated = BTreeSet::new();
    for index in 0..blocks.len() {
        let block = &blocks[index];
        let originals = || {
            blocks[..index]
                .iter()
                .enumerate()
                .filter(|(_, other)| other.lang == warnings[other.warning].lang)
        };

        let original = originals()
            .filter(|(at, other)| {
                block.may_translate(other) && !translated.contains(&(*at, block.lang.clone()))
            })
            .min_by_key(|(_, other)| {
                (
                    block.codes != other.codes,
                    block.times != other.times,
                    block.area_names != other.area_names,
                    block.rank != other.rank,
                )
            })
            .or_else(|| originals().find(|(_, other)| is_cancel || block.extends(other)));

        let number = match original {
            Some((at, other)) => {
                translated.insert((at, block.lang.clone()));
                other.warning
            }
            None => {
                warnings.push(Warning {
                    lang: block.lang.clone(),
                    infos: Vec::new(),
                    translations: BTreeMap::new(),
                });
                warnings.len() - 1
            }
        };

        let warning = &mut warnings[number];
        if block.lang == warning.lang {
            warning.infos.push(block.node);
        } else {
            warning
                .translations
                .entry(block.lang.clone())
                .or_default()
                .push(block.node);
        }
        blocks[index].warning = number;
    }

    warnings.sort_by_key(|warning| !is_all_clear(warning.infos[0]));
    Ok(warnings)
}
