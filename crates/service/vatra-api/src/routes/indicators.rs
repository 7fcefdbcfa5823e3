//! Handlers for the lookup and extraction of indicators, and for false positives.

use vatra_api_types::limits::{EXTRACT_BYTES_MAX, LOOKUP_VALUES_MAX};
use vatra_api_types::routes::{
    ExtractIndicators, ListFalsePositives, LookUpIndicators, WithdrawFalsePositive,
};
use vatra_api_types::{
    ExtractedIndicator, ExtractionResult, FalsePositives, LookupResult, Problem, RejectedIndicator,
};
use vatra_formats::export::blocklist::Policy;
use vatra_formats::import::Markings;
use vatra_formats::indicators;
use vatra_node::read::LookupQuery;
use vatra_schema::fields::PATTERN_BYTES_MAX;

use crate::blocking::blocking;
use crate::context::Call;
use crate::response::{Handled, Reply};
use crate::routes::pages::parse_filters;

pub(crate) async fn look_up(
    call: Call,
    LookUpIndicators { filters, body }: LookUpIndicators,
) -> Handled<LookupResult> {
    if body.values.len() > LOOKUP_VALUES_MAX {
        let detail = format!(
            "values has {} elements; the maximum is {LOOKUP_VALUES_MAX}",
            body.values.len()
        );
        let problem = Problem::field("values", detail).with_limit(LOOKUP_VALUES_MAX as u64);
        return Err(problem.with_remedy("split the list over several requests"));
    }

    if let Some(index) = body
        .values
        .iter()
        .position(|value| value.len() > PATTERN_BYTES_MAX)
    {
        let detail = format!("values[{index}] is longer than {PATTERN_BYTES_MAX} bytes");
        return Err(Problem::field("values", detail)
            .with_limit(PATTERN_BYTES_MAX as u64)
            .with_remedy("remove it"));
    }

    let filter = parse_filters(&filters)?;
    if let Some(name) = filter.first_that_needs_view() {
        let problem = Problem::parameter(name, format!("{name} is not supported in a lookup"));
        return Err(problem
            .with_remedy("use GET /api/v1/alerts?indicator=VALUE, which accepts all filters"));
    }

    let _slot = call.api.shared.pools.searches.acquire(&call.caller, 1)?;
    let query = LookupQuery {
        values: body.values,
        filter,
    };
    let result = call.reader().look_up(query).await?;
    Ok(Reply::json(&result))
}

pub(crate) async fn extract(
    call: Call,
    ExtractIndicators { body }: ExtractIndicators,
) -> Handled<ExtractionResult> {
    if body.text.len() > EXTRACT_BYTES_MAX {
        let detail = format!("text is longer than {EXTRACT_BYTES_MAX} bytes");
        let problem = Problem::field("text", detail).with_limit(EXTRACT_BYTES_MAX as u64);
        return Err(problem.with_remedy("import it as a file with `vatra alert import`"));
    }

    let _slot = call.api.shared.pools.searches.acquire(&call.caller, 1)?;
    let policy = call.reader().blocklist_policy();
    let result = blocking(move || Ok(preview(&body.text, &policy))).await?;
    Ok(Reply::json(&result))
}

pub(crate) async fn list_false_positives(
    call: Call,
    _: ListFalsePositives,
) -> Handled<FalsePositives> {
    let items = call.reader().false_positives().await?;
    Ok(Reply::json(&FalsePositives { items }))
}

pub(crate) async fn withdraw_false_positive(
    call: Call,
    WithdrawFalsePositive { body }: WithdrawFalsePositive,
) -> Handled<FalsePositives> {
    let records = call.node().records();
    let items = records
        .withdraw_false_positive(&call.caller, &body.value)
        .await?;
    Ok(Reply::json(&FalsePositives { items }))
}

/// Extracts the values of `text`, with a warning for each one that is restricted, is probably context, or that `policy`
/// would not block.
fn preview(text: &str, policy: &Policy) -> ExtractionResult {
    let extraction = indicators::extract(text);
    let markings = Markings::of(text);

    let indicators = extraction.found.into_iter().map(|found| {
        let indicator = found.indicator();
        let handling = markings.handling_of(&found.observable);
        let reason = if let Some(ban) = handling.iter().rfind(|rule| rule.forbids_blocking()) {
            Some(format!("marked {}", ban.as_str().to_uppercase()))
        } else if markings.spares(&found.observable) {
            Some("its table does not list it as a threat".to_owned())
        } else {
            policy
                .screen(&found.observable)
                .map(|reason| reason.to_string())
        };

        ExtractedIndicator {
            kind: indicator.kind.into(),
            value: indicator.value.unwrap_or_default(),
            text: found.text,
            line: found.line as u64,
            warning: reason.or(found.doubt.map(str::to_owned)),
            handling: handling.into_iter().collect(),
        }
    });
    let rejected = extraction.rejected.into_iter().map(|it| RejectedIndicator {
        text: it.text,
        line: it.line as u64,
        reason: it.reason,
    });

    ExtractionResult {
        indicators: indicators.collect(),
        rejected: rejected.collect(),
        vulnerabilities: extraction.vulnerabilities,
        tlp: markings.tlp(),
    }
}
