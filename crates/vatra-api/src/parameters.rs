//! Strict parsing of query and path parameters. Unknown or repeated parameters are rejected by name.

use std::fmt::Display;
use std::str::FromStr;

use axum::extract::Query;
use axum::http::Uri;
use vatra_model::ids::ParseIdError;
use vatra_model::{MemberCode, Position, RecordId, WallMs};
use vatra_stream::{Cursor, Filter, StoreId};

use crate::api::Call;
use crate::limits::{PAGE_ITEMS_DEFAULT, PAGE_ITEMS_MAX, PARAMETERS_MAX};
use crate::problem::Problem;
use crate::service::{Service, Since};

/// The query parameters that the handler has not consumed yet.
#[derive(Debug)]
pub(crate) struct Parameters {
    pairs: Vec<(String, String)>,
}

impl Parameters {
    pub(crate) fn from_uri(uri: &Uri) -> Result<Parameters, Problem> {
        let query = Query::<Vec<(String, String)>>::try_from_uri(uri);
        let Query(pairs) = query.map_err(|_| Problem::bad_request("malformed query string"))?;
        if pairs.len() > PARAMETERS_MAX {
            let detail = format!("query string has more than {PARAMETERS_MAX} parameters");
            return Err(Problem::bad_request(detail).with_limit(PARAMETERS_MAX as u64));
        }
        Ok(Parameters { pairs })
    }

    /// Removes and returns a parameter. Fails if it appears more than once.
    pub(crate) fn take(&mut self, name: &str) -> Result<Option<String>, Problem> {
        let mut found = self.pairs.extract_if(.., |(key, _)| key == name).map(|(_, value)| value);
        let first = found.next();
        match found.next() {
            None => Ok(first),
            Some(_) => Err(Problem::parameter(name, format!("{name} must not be given more than once"))),
        }
    }

    /// Takes a non-negative integer parameter. The maximum is `i64::MAX`, so that clients in any language can represent
    /// it.
    pub(crate) fn take_number(&mut self, name: &str) -> Result<Option<u64>, Problem> {
        let Some(text) = self.take(name)? else { return Ok(None) };
        let excerpt: String = text.chars().take(80).collect();
        match text.parse() {
            Ok(number) if number <= i64::MAX as u64 => Ok(Some(number)),
            _ => Err(Problem::parameter(name, format!("{name} must be a non-negative integer, not {excerpt:?}"))),
        }
    }

    /// Takes the `since` parameter of a list, which is a position or a timestamp.
    pub(crate) fn take_since(&mut self) -> Result<Option<Since>, Problem> {
        let Some(text) = self.take("since")? else { return Ok(None) };
        let position = text.parse().ok().filter(|position| *position <= i64::MAX as u64);
        let since = position.map(|position| Since::Position(Position(position)));
        let since = since.or_else(|| WallMs::parse(&text).map(Since::Time));
        let detail = "since must be a position (a non-negative integer) or a timestamp such as 2026-12-17T22:00:00Z";
        since.map(Some).ok_or_else(|| Problem::parameter("since", detail))
    }

    /// Takes a boolean parameter, which defaults to `false`.
    pub(crate) fn take_flag(&mut self, name: &str) -> Result<bool, Problem> {
        match self.take(name)?.as_deref() {
            None | Some("false") => Ok(false),
            Some("true") => Ok(true),
            Some(_) => Err(Problem::parameter(name, format!("{name} must be true or false"))),
        }
    }

    /// Takes a parameter that is an id or an id prefix.
    pub(crate) fn take_id<T: FromStr<Err: Display>>(&mut self, name: &str) -> Result<Option<T>, Problem> {
        let Some(text) = self.take(name)? else { return Ok(None) };
        text.parse().map(Some).map_err(|error: T::Err| Problem::parameter(name, error.to_string()))
    }

    /// Takes the `limit` parameter, which defaults to `PAGE_ITEMS_DEFAULT`.
    pub(crate) fn take_limit(&mut self) -> Result<usize, Problem> {
        match self.take_number("limit")?.map(|limit| (limit, usize::try_from(limit))) {
            None => Ok(PAGE_ITEMS_DEFAULT),
            Some((_, Ok(limit))) if (1..=PAGE_ITEMS_MAX).contains(&limit) => Ok(limit),
            Some((limit, _)) => {
                let detail = format!("limit must be 1 to {PAGE_ITEMS_MAX}, not {limit}");
                Err(Problem::parameter("limit", detail).with_limit(PAGE_ITEMS_MAX as u64))
            }
        }
    }

    /// Takes the `cursor` parameter of a list. Fails if the cursor was issued by a different store.
    pub(crate) fn take_page_cursor(&mut self, store: StoreId) -> Result<Option<Position>, Problem> {
        let Some(text) = self.take("cursor")? else { return Ok(None) };
        // Any position is valid for a page, so check only the store id.
        Ok(Some(text.parse::<Cursor>()?.resolve(store, Position(u64::MAX))?))
    }

    /// Takes all filter parameters.
    pub(crate) fn take_filter(&mut self) -> Result<Filter, Problem> {
        let taken: Vec<_> = self.pairs.extract_if(.., |(name, _)| Filter::is_key(name)).collect();
        Ok(Filter::parse(taken.iter().map(|(name, value)| (name.as_str(), value.as_str())))?)
    }

    /// Rejects the first parameter that was not consumed. The error lists the `known` parameter names.
    pub(crate) fn finish(self, known: &[&str]) -> Result<(), Problem> {
        let Some((name, _)) = self.pairs.into_iter().next() else { return Ok(()) };
        let excerpt: String = name.chars().take(80).collect();
        let detail = format!("unknown parameter {excerpt:?}");
        let remedy = if known.is_empty() {
            "this route takes no parameters".to_owned()
        } else {
            format!("supported parameters: {}", known.join(", "))
        };
        Err(Problem::parameter(&excerpt, detail).with_remedy(remedy))
    }
}

/// Formats the `next` cursor of a page.
pub(crate) fn page_cursor(store: StoreId, next: Option<Position>) -> Option<String> {
    next.map(|position| Cursor { store, position }.to_string())
}

impl<S: Service> Call<S> {
    /// Parses the query string.
    pub(crate) fn parameters(&self) -> Result<Parameters, Problem> {
        Parameters::from_uri(self.request.uri())
    }

    /// Fails if the request has any query parameter.
    pub(crate) fn no_parameters(&self) -> Result<(), Problem> {
        if self.request.uri().query().is_none() { Ok(()) } else { self.parameters()?.finish(&[]) }
    }

    /// Parses the record id in the path.
    pub(crate) fn record_id(&self) -> Result<RecordId, Problem> {
        self.path_parameter("id").parse().map_err(|error: ParseIdError| Problem::parameter("id", error.to_string()))
    }

    /// Parses the member code in the path.
    pub(crate) fn member_code(&self) -> Result<MemberCode, Problem> {
        self.path_parameter("member")
            .parse()
            .map_err(|error: vatra_model::ids::ParseIdError| Problem::parameter("member", error.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn since_accepts_position_or_timestamp() {
        let since = |text: &str| parameters(text).take_since().map_err(|problem| format!("{problem:?}"));
        assert_eq!(since(""), Ok(None));
        assert_eq!(since("since=17"), Ok(Some(Since::Position(Position(17)))));
        assert_eq!(since("since=1970-01-01T00:00:01Z"), Ok(Some(Since::Time(WallMs(1000)))));
        for bad in ["since=", "since=-1", "since=yesterday", "since=99999999999999999999"] {
            assert!(since(bad).unwrap_err().contains("since must be a position"), "{bad}");
        }
    }

    fn parameters(query: &str) -> Parameters {
        Parameters::from_uri(&format!("/x?{query}").parse().unwrap()).unwrap()
    }

    fn field(problem: Problem) -> String {
        assert_eq!(problem.status().as_u16(), 400);
        problem.field_name().unwrap_or_default().to_owned()
    }

    #[test]
    fn invalid_repeated_and_unknown_parameters_are_rejected_by_name() {
        let mut taken = parameters("limit=5&severity=severe&colour=red");
        assert_eq!(taken.take_limit().unwrap(), 5);
        assert!(!taken.take_filter().unwrap().is_empty());
        assert_eq!(field(taken.finish(&["limit"]).unwrap_err()), "colour");
        assert_eq!(field(parameters("limit=1&limit=2").take_limit().unwrap_err()), "limit");
        for bad in ["limit=0", "limit=1001", "limit=-1", "limit=x", "limit="] {
            assert_eq!(field(parameters(bad).take_limit().unwrap_err()), "limit", "{bad}");
        }
        for bad in ["since=x", "since=-1", "since=", "since=99999999999999999999"] {
            let problem = parameters(bad).take_number("since").unwrap_err();
            assert!(format!("{problem:?}").contains("since must be a non-negative integer, not "), "{problem:?}");
        }
        assert_eq!(field(parameters("severity=loud").take_filter().unwrap_err()), "severity");
        assert_eq!(parameters("").take_limit().unwrap(), PAGE_ITEMS_DEFAULT);
    }

    #[test]
    fn page_cursor_from_other_store_is_rejected() {
        let store = StoreId([7; 16]);
        let text = page_cursor(store, Some(Position(9))).unwrap();
        let mut good = parameters(&format!("cursor={text}"));
        assert_eq!(good.take_page_cursor(store).unwrap(), Some(Position(9)));
        let foreign = parameters(&format!("cursor={text}")).take_page_cursor(StoreId([8; 16])).unwrap_err();
        assert_eq!((foreign.status().as_u16(), foreign.field_name()), (409, Some("cursor")));
        assert_eq!(field(parameters("cursor=nonsense").take_page_cursor(store).unwrap_err()), "cursor");
    }

    proptest! {
        #[test]
        fn query_parsing_never_panics(query in "[a-z%&=0-9+]{0,80}") {
            if let Ok(mut parameters) = Parameters::from_uri(&format!("/x?{query}").parse().unwrap()) {
                let _limit = parameters.take_limit();
                let _filter = parameters.take_filter();
                let _rest = parameters.finish(&[]);
            }
        }
    }
}
