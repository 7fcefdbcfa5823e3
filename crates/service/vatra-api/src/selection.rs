//! Filters and time windows of feeds and TAXII collections.
//!
//! MISP and most TAXII clients append their own paths to the configured URL, so a condition can be a path segment as
//! well as a query parameter.

use percent_encoding::percent_decode_str;
use vatra_api_types::Problem;
use vatra_protocol::WallMs;
use vatra_protocol::text::excerpt;
use vatra_schema::enums::Tlp;
use vatra_stream::Filter;

use crate::response::filter_problem;

/// The conditions of the MISP feed. The other feeds lack the last, and TAXII the last two.
///
/// There is none for the status, because a consumer must learn that an alert has ended.
pub(crate) const FEED_KEYS: &[&str] = &[
    "severity",
    "min_severity",
    "sector",
    "owner",
    "kind",
    "class",
    "tlp",
    "days",
];
pub(crate) const TAXII_KEYS: &[&str] = FEED_KEYS.split_at(7).0;

const HOUR_MS: u64 = 3_600_000;

/// The alerts that a client has asked for.
#[derive(Clone, Debug, Default)]
pub(crate) struct Selection {
    pub(crate) filter: Option<Filter>,
    days: Option<u16>,
    /// The conditions as path segments, each with a leading slash.
    pub(crate) path: String,
}

impl Selection {
    /// Returns the segments of `path` that are not conditions.
    pub(crate) fn other_segments(path: &str) -> impl Iterator<Item = &str> {
        path.split('/').filter(|segment| !segment.contains('='))
    }

    /// Parses the conditions in the segments of `path`, and the query parameters `parameters`.
    ///
    /// # Errors
    /// Fails if a condition is invalid or its name is not one of `keys`.
    pub(crate) fn parse(
        path: &str,
        parameters: &[(String, String)],
        keys: &[&str],
        is_exercise: bool,
    ) -> Result<Selection, Problem> {
        let mut selection = Selection::default();
        let path = percent_decode_str(path).decode_utf8_lossy();
        let in_path = path
            .split(['/', '&'])
            .filter_map(|segment| segment.split_once('='));
        for (name, value) in
            in_path.chain(parameters.iter().map(|(name, value)| (&**name, &**value)))
        {
            if !keys.contains(&name) {
                return Err(unknown_filter(name, keys));
            }

            let invalid =
                |expected: &str| Problem::parameter(name, format!("{name} must be {expected}"));
            match name {
                "days" => {
                    let days = value.parse().ok().filter(|days| *days > 0);
                    selection.days = Some(days.ok_or_else(|| invalid("a number from 1 to 65535"))?);
                }
                _ => selection
                    .filter
                    .get_or_insert_default()
                    .add(name, value)
                    .map_err(filter_problem)?,
            }

            selection.path += &format!("/{name}={value}");
        }

        if is_exercise && let Some(filter) = &mut selection.filter {
            filter.add("realm", "exercise").map_err(filter_problem)?;
        }

        Ok(selection)
    }

    /// Returns the strictest selected label. An alert stays in a filter after its label is raised above it, and must then
    /// become a placeholder.
    pub(crate) fn strictest_label(&self) -> Tlp {
        self.filter
            .as_ref()
            .map_or(Tlp::Red, Filter::strictest_label)
    }

    /// Returns the start of the time window. It advances once an hour, so that conditional requests stay cheap.
    pub(crate) fn window_start(&self, now: WallMs) -> WallMs {
        WallMs(self.days.map_or(0, |days| {
            (now.0 / HOUR_MS).saturating_sub(u64::from(days) * 24) * HOUR_MS
        }))
    }
}

/// Builds the error for a filter `name` that is not among the supported `keys`.
fn unknown_filter(name: &str, keys: &[&str]) -> Problem {
    let name = excerpt(name);
    let remedy = match keys {
        [] => "this file has no filters".to_owned(),
        _ => format!("supported filters: {}", keys.join(", ")),
    };
    Problem::parameter(&name, format!("unknown filter {name:?}")).with_remedy(remedy)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conditions_come_from_path_and_query() {
        let query = [("days".to_owned(), "2".to_owned())];
        let selection = Selection::parse(
            "misp/sector=energy%2Cwater&kind=outage/x",
            &query,
            FEED_KEYS,
            false,
        )
        .unwrap();
        assert_eq!(selection.path, "/sector=energy,water/kind=outage/days=2");
        assert_eq!(
            selection.window_start(WallMs(50 * HOUR_MS + 7)),
            WallMs(2 * HOUR_MS)
        );
        assert_eq!(
            Selection::default().window_start(WallMs(50 * HOUR_MS)),
            WallMs(0)
        );

        for path in ["status=active", "days=0", "sector=moon", "colour=red"] {
            let problem = Selection::parse(path, &[], FEED_KEYS, false).unwrap_err();
            assert_eq!(problem.field.as_deref(), path.split('=').next());
        }
    }
}
