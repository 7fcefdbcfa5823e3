//! The choice of the indicators among the cells of a row. The content of a cell decides its type; headings only tell
//! indicators from their context.

use ipnet::{Ipv4Net, Ipv4Subnets};
use vatra_schema::alert_elements::Indicator;
use vatra_schema::observable::{Observable, ValueType};

use super::columns::{Column, FILE_WORDS, REFERENCE_WORDS, has_word};
use super::is_value;
use crate::import::patterns;
use crate::indicators::{Found, extract};

/// A cell that is not empty.
#[derive(Clone, Copy)]
pub(super) struct Cell<'a> {
    /// Position of its column.
    pub(super) index: usize,
    pub(super) meaning: Option<&'a Column>,
    pub(super) text: &'a str,
}

impl Cell<'_> {
    /// Returns how likely the cell is to have its row's indicator, or `None` if it has another field.
    fn rank(&self) -> Option<u8> {
        match self.meaning {
            Some(Column::Value) => Some(4),
            Some(Column::Typed(kind))
                if matches!(
                    ValueType::of(kind),
                    Some(ValueType::Ip | ValueType::Domain | ValueType::Url)
                ) =>
            {
                Some(3)
            }
            None | Some(Column::Typed(_) | Column::Tags) => Some(2),
            Some(Column::Type | Column::Comment | Column::Reference) => Some(1),
            Some(_) => None,
        }
    }
}

/// Returns the types, values and detection flags of the indicators in the `cells` of a row that declares `row_type`, each
/// with the position of its column.
pub(super) fn indicators_of(cells: &[Cell<'_>], row_type: &str) -> Vec<(usize, Indicator)> {
    if let Some(networks) = address_range(cells) {
        return networks;
    }

    let ranked = cells.iter().filter(|cell| cell.rank().is_some());
    let candidates = Vec::from_iter(ranked.map(|cell| (cell, extract(cell.text))));
    let best_rank = candidates
        .iter()
        .filter(|(cell, it)| {
            cell.meaning == Some(&Column::Value) || !it.found.is_empty() || !it.rejected.is_empty()
        })
        .filter_map(|(cell, _)| cell.rank())
        .max();

    let mut indicators = Vec::new();
    for (cell, extraction) in &candidates {
        let Cell {
            index,
            meaning,
            text,
        } = **cell;
        let is_best = cell.rank() == best_rank;
        let declared = match meaning {
            Some(Column::Typed(kind)) => kind,
            None | Some(Column::Value | Column::Tags) if is_best => row_type,
            _ => "",
        };

        let is_reference = cell.rank() == Some(1) || has_word(row_type, &REFERENCE_WORDS);
        let as_written = Indicator {
            kind: declared.to_owned(),
            value: Some(text.to_owned()),
            ..Indicator::default()
        };
        let is_expected = matches!(meaning, Some(Column::Value | Column::Typed(_)))
            || !extraction.rejected.is_empty();
        if extraction.found.is_empty()
            && is_expected
            && (is_best || best_rank.is_none())
            && !has_word(row_type, &REFERENCE_WORDS)
        {
            indicators.push((index, as_written.clone()));
        }

        let is_enumerated = text
            .split([',', ';', ' '])
            .all(|word| word.is_empty() || is_value(word));
        for found in &extraction.found {
            let is_marked = found.is_defanged || matches!(found.observable, Observable::Hash(..));
            let is_extra_link = matches!(meaning, None | Some(Column::Tags))
                && !indicators.is_empty()
                && matches!(found.observable, Observable::Url(_));
            let is_declared = as_written.has_known_type() && !has_word(declared, &FILE_WORDS);
            let is_main =
                is_best && (found.starts_line || is_declared || is_enumerated) && !is_extra_link;
            let is_meant = if is_reference {
                is_best && is_marked
            } else {
                is_marked || is_main
            };

            // The comment already shows the values that it mentions.
            if is_meant || is_best || !is_reference {
                let indicator = Indicator {
                    to_ids: (!is_meant || found.is_fragment).then_some(false),
                    ..typed(found, &as_written)
                };
                indicators.push((index, indicator));
            }
        }
    }
    indicators
}

/// Returns the indicator for a value that was found in the cell `as_written`.
///
/// The declared type counts only where the content is ambiguous: `run.sh` can be a file, and 32 digits a JA3 hash.
fn typed(found: &Found, as_written: &Indicator) -> Indicator {
    let kind = as_written.kind.to_ascii_lowercase();
    let is_whole_cell = as_written.value.as_ref() == Some(&found.text);
    let declared = as_written.typed_values().next();

    let keeps_type = match &found.observable {
        Observable::Domain(_) if has_word(&kind, &FILE_WORDS) => true,
        _ if kind.contains('|') && declared.is_some() => true,
        Observable::Hash(..) if kind.contains("serial") || kind.starts_with("ja3") => true,
        Observable::Hash(..) if matches!(declared, Some(Observable::Hash(..))) => true,
        _ if !as_written.has_known_type() => {
            is_whole_cell && patterns::is_indicator(&kind) && !found.is_defanged
        }
        value => declared.is_some_and(|declared| declared.value_type() == value.value_type()),
    };
    if keeps_type {
        as_written.clone()
    } else {
        found.indicator()
    }
}

/// Returns the networks of a row with the first and the last address of a range.
fn address_range(cells: &[Cell<'_>]) -> Option<Vec<(usize, Indicator)>> {
    // DShield's list has no header. Its third column is the prefix length.
    let is_dshield = |first: &str, last: &str, bits: &str| {
        let network = format!("{first}/{bits}").parse::<Ipv4Net>();
        network.is_ok_and(|network| last.parse() == Ok(network.broadcast()))
    };
    let pair = match cells {
        [first, last, bits, ..] if is_dshield(first.text, last.text, bits.text) => cells,
        _ => cells
            .windows(2)
            .find(|pair| pair[1].meaning == Some(&Column::RangeEnd))?,
    };
    let networks = Ipv4Subnets::new(pair[0].text.parse().ok()?, pair[1].text.parse().ok()?, 0);

    let indicators = networks.map(|network| Indicator {
        value: Some(network.to_string()),
        ..Indicator::default()
    });
    let indicators = indicators.map(|indicator| (pair[0].index, indicator));
    Some(Vec::from_iter(indicators)).filter(|all| !all.is_empty())
}

/// Returns whether `cell` is the name of a type of indicator.
pub(super) fn is_type(cell: &str) -> bool {
    ValueType::of(cell).is_some() || patterns::is_indicator(cell)
}
