//! Paginated access to an alert's indicators. An alert can have thousands, and its view includes only the first ones.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use vatra_protocol::{MemberCode, WallMs};
use vatra_schema::alert_elements::Indicator;
use vatra_schema::enums::Tlp;
use vatra_schema::fields::ID_CHARS_MAX;

/// One page of an alert's indicators.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "IndicatorPage")]
pub struct IndicatorPage {
    /// TLP label of the alert, which applies to its indicators.
    pub tlp: Tlp,
    /// Indicators of this page.
    pub items: Vec<Indicator>,
    /// Cursor of the next page, to be passed as `cursor`. Null on the last page.
    #[schemars(with = "Option<IndicatorCursorText>")]
    pub next: Option<IndicatorCursor>,
    /// Total number of indicators in the alert.
    pub total: u64,
    /// Number of indicators that have not replicated to this node yet.
    pub missing: u64,
    /// What this node's blocklists make of each indicator, by `iid`. Empty while the node builds them.
    pub listings: BTreeMap<String, Vec<ValueListing>>,
}

/// Whether an indicator puts one of its values on this node's blocklists. Another alert may list the same value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ValueListing {
    /// The normalised value. Absent if the indicator has none that a list can contain.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// Why it is not listed, such as `too old`. Absent if it is listed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The end of the listing, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<WallMs>,
}

/// Position of an indicator within its alert. It remains valid when other indicators are added or removed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct IndicatorCursor {
    /// Owner and number of the part that contains the indicator. `None` for the alert's core.
    pub part: Option<(MemberCode, u16)>,
    /// Indicator id.
    pub iid: String,
}

/// Position of an indicator within its alert.
#[derive(JsonSchema)]
#[schemars(inline)]
#[expect(
    dead_code,
    reason = "schema only: cursors are formatted by IndicatorCursor"
)]
pub(crate) struct IndicatorCursorText(
    #[schemars(regex(pattern = "^([A-Z][A-Z0-9]{1,7}\\.[0-9]{1,5}\\.)?([0-9a-f]{2})*$"))] String,
);

impl fmt::Display for IndicatorCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some((owner, number)) = self.part {
            write!(f, "{owner}.{number}.")?;
        }
        f.write_str(&hex::encode(&self.iid))
    }
}

impl Serialize for IndicatorCursor {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for IndicatorCursor {
    fn deserialize<D: serde::Deserializer<'de>>(
        deserializer: D,
    ) -> Result<IndicatorCursor, D::Error> {
        String::deserialize(deserializer)?
            .parse()
            .map_err(serde::de::Error::custom)
    }
}

/// Error returned when parsing a malformed [`IndicatorCursor`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid cursor: use the `next` value of the previous page")]
pub struct ParseIndicatorCursorError;

impl FromStr for IndicatorCursor {
    type Err = ParseIndicatorCursorError;

    fn from_str(text: &str) -> Result<IndicatorCursor, ParseIndicatorCursorError> {
        let (part, iid) = match text.rsplit_once('.') {
            None => (None, text),
            Some((part, iid)) => {
                let (owner, number) = part.split_once('.').ok_or(ParseIndicatorCursorError)?;
                let owner = owner.parse().map_err(|_| ParseIndicatorCursorError)?;
                (
                    Some((
                        owner,
                        number.parse().map_err(|_| ParseIndicatorCursorError)?,
                    )),
                    iid,
                )
            }
        };

        // A character takes up to four bytes in UTF-8, and each byte takes two hex digits.
        if iid.len() > 8 * ID_CHARS_MAX {
            return Err(ParseIndicatorCursorError);
        }

        let iid = hex::decode(iid)
            .ok()
            .and_then(|bytes| String::from_utf8(bytes).ok())
            .ok_or(ParseIndicatorCursorError)?;
        Ok(IndicatorCursor { part, iid })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn cursor_round_trips_through_text(
            iid in "\\PC{1,30}",
            owner in "[A-Z][A-Z0-9]{1,7}",
            number in 0_u16..999,
        ) {
            let owner = owner.parse().unwrap();
            for part in [None, Some((owner, number))] {
                let cursor = IndicatorCursor {
                    part,
                    iid: iid.clone(),
                };
                prop_assert_eq!(cursor.to_string().parse(), Ok(cursor));
            }
        }

        #[test]
        fn cursor_parsing_never_panics(text in "[A-Z0-9a-f.]{0,20}") {
            let _ = text.parse::<IndicatorCursor>();
        }
    }
}
