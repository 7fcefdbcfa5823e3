//! The filter of an e-mail sink that has none of its own.

use vatra_stream::{Filter, FilterError};

use crate::config::SinkKind;

/// The condition that is stored for such a sink, and stands for [`Filter::default_for_mail`].
///
/// Versions up to 0.4.0 stored it too, so their sinks need no migration, and they can deliver ours.
pub const DEFAULT_MAIL_CONDITION: &str = "class=flash";

/// Returns the filter of a sink of this `kind` with the stored `conditions`.
///
/// # Errors
/// Fails if a condition is invalid.
pub fn sink_filter(
    kind: SinkKind,
    is_pager: bool,
    conditions: &[String],
) -> Result<Filter, FilterError> {
    if kind == SinkKind::Email && !is_pager && conditions == [DEFAULT_MAIL_CONDITION] {
        return Ok(Filter::default_for_mail());
    }

    Filter::default().with(conditions)
}
