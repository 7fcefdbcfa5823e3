//! The untyped form of a request, and the traits that convert its parts to and from types.

use std::fmt::Display;

use bytes::Bytes;
use http::{HeaderMap, Method};
use serde_json::{Value, json};
use url::form_urlencoded;
use vatra_protocol::text::excerpt;

use crate::limits::PARAMETERS_MAX;
use crate::{OperationSpec, Problem, RequestClass, Route, Schemas, bodies};

/// A request as it is sent or received.
#[derive(Clone, Debug)]
pub struct RawRequest {
    /// The route that the request is for.
    pub route: &'static Route,
    /// Names and decoded values of the path parameters.
    pub path: Vec<(String, String)>,
    /// The query parameters.
    pub query: Query,
    /// The headers, other than `Authorization`.
    pub headers: HeaderMap,
    /// The body. It is empty if the route streams it.
    pub body: Bytes,
}

impl RawRequest {
    /// Creates a request without any parts.
    #[must_use]
    pub fn new(route: &'static Route) -> RawRequest {
        RawRequest {
            route,
            path: Vec::new(),
            query: Query::default(),
            headers: HeaderMap::new(),
            body: Bytes::new(),
        }
    }

    /// Returns the percent-encoded path and query string.
    #[must_use]
    pub fn target(&self) -> String {
        // A form encodes a space as a plus sign, which a path does not decode.
        let encode = |text: &str| {
            form_urlencoded::byte_serialize(text.as_bytes())
                .collect::<String>()
                .replace('+', "%20")
        };
        let fill = |path: String, (name, value): &(String, String)| {
            path.replace(&format!("{{{name}}}"), &encode(value))
        };
        let path = self.path.iter().fold(self.route.path.to_owned(), fill);

        let query = form_urlencoded::Serializer::new(String::new())
            .extend_pairs(&self.query.pairs)
            .finish();
        if query.is_empty() {
            path
        } else {
            format!("{path}?{query}")
        }
    }

    pub(crate) fn with(mut self, name: &str, part: &impl Part) -> Result<RawRequest, Problem> {
        part.encode(name, &mut self)?;
        Ok(self)
    }

    /// Rejects the query parameters that no part has consumed, and a `POST` body other than `{}` that none has.
    pub(crate) fn finish(&mut self) -> Result<(), Problem> {
        // A load balancer would take a rejection for a failure of every node, and show the reason to nobody.
        if self.route.class != RequestClass::Probe {
            self.query.finish()?;
        }

        if self.route.method == Method::POST {
            bodies::reject_fields(self)
        } else {
            Ok(())
        }
    }
}

/// The query parameters of a request. Parsing is strict: unknown and repeated parameters are rejected by name.
#[derive(Clone, Debug, Default)]
pub struct Query {
    pub(crate) pairs: Vec<(String, String)>,
    /// Names that were asked for, to be listed in the error for an unknown parameter.
    known: Vec<&'static str>,
}

impl Query {
    /// Parses a query string, without its question mark.
    ///
    /// # Errors
    /// Fails if it has more than [`PARAMETERS_MAX`] parameters.
    pub fn parse(text: &str) -> Result<Query, Problem> {
        let pairs = Vec::from_iter(
            form_urlencoded::parse(text.as_bytes())
                .into_owned()
                .take(PARAMETERS_MAX + 1),
        );
        if pairs.len() > PARAMETERS_MAX {
            let detail = format!("query string has more than {PARAMETERS_MAX} parameters");
            return Err(Problem::bad_request(detail).with_limit(PARAMETERS_MAX as u64));
        }

        Ok(Query {
            pairs,
            known: Vec::new(),
        })
    }

    /// Removes and parses a parameter.
    ///
    /// # Errors
    /// Fails if it is invalid or appears more than once.
    pub fn take<T: Scalar>(&mut self, name: &'static str) -> Result<Option<T>, Problem> {
        match &self.take_all(&[name])[..] {
            [] => Ok(None),
            [(_, text)] => T::parse(name, text).map(Some),
            _ => Err(Problem::parameter(
                name,
                format!("{name} must not be given more than once"),
            )),
        }
    }

    /// Removes and returns all parameters that have one of `names`.
    pub fn take_all(&mut self, names: &[&'static str]) -> Vec<(String, String)> {
        self.known.extend(names);
        self.pairs
            .extract_if(.., |(name, _)| names.contains(&name.as_str()))
            .collect()
    }

    /// Checks that all parameters have been taken.
    ///
    /// # Errors
    /// The error names the first remaining parameter, and lists the supported ones.
    pub fn finish(&self) -> Result<(), Problem> {
        let Some((name, _)) = self.pairs.first() else {
            return Ok(());
        };

        let remedy = if self.known.is_empty() {
            "this route takes no parameters".to_owned()
        } else {
            format!("supported parameters: {}", self.known.join(", "))
        };
        let name = excerpt(name);
        Err(Problem::parameter(&name, format!("unknown parameter {name:?}")).with_remedy(remedy))
    }
}

/// A part of a request: a parameter, a header, the body, or a group of these. `name` is the name of its field.
pub trait Part: Sized {
    /// Adds the part to the OpenAPI document. `description` is the field's doc comment, which may be empty.
    fn describe(name: &'static str, description: &str, spec: &mut OperationSpec<'_>);

    /// Writes the part to `request`.
    ///
    /// # Errors
    /// Fails if the value cannot be sent in its header.
    fn encode(&self, name: &str, request: &mut RawRequest) -> Result<(), Problem>;

    /// Takes the part from `request`.
    ///
    /// # Errors
    /// The error names the parameter, header or field that is invalid.
    fn decode(name: &'static str, request: &mut RawRequest) -> Result<Self, Problem>;
}

/// The value of a path or query parameter. It is encoded with `Display`.
pub trait Scalar: Display + Sized {
    /// Description of a parameter whose field has no doc comment.
    const DESCRIPTION: &'static str = "";

    /// Returns the JSON Schema of the value.
    fn schema(schemas: &mut Schemas) -> Value;

    /// Parses the value of the parameter `name`.
    ///
    /// # Errors
    /// The error names the parameter and the expected form.
    fn parse(name: &str, text: &str) -> Result<Self, Problem>;
}

fn is_in_path(route: &Route, name: &str) -> bool {
    route
        .path
        .split(['{', '}'])
        .skip(1)
        .step_by(2)
        .any(|placeholder| placeholder == name)
}

fn describe_scalar<T: Scalar>(
    name: &str,
    description: &str,
    is_required: bool,
    spec: &mut OperationSpec<'_>,
) {
    let location = if is_in_path(spec.route, name) {
        "path"
    } else {
        "query"
    };

    let description = if description.is_empty() {
        T::DESCRIPTION
    } else {
        description
    };
    let schema = T::schema(spec.schemas);
    spec.parameter(location, name, description, schema)["required"] = is_required.into();
}

/// A path parameter, or a required query parameter.
impl<T: Scalar> Part for T {
    fn describe(name: &'static str, description: &str, spec: &mut OperationSpec<'_>) {
        describe_scalar::<T>(name, description, true, spec);
    }

    fn encode(&self, name: &str, request: &mut RawRequest) -> Result<(), Problem> {
        let pairs = if is_in_path(request.route, name) {
            &mut request.path
        } else {
            &mut request.query.pairs
        };
        pairs.push((name.to_owned(), self.to_string()));
        Ok(())
    }

    fn decode(name: &'static str, request: &mut RawRequest) -> Result<T, Problem> {
        match request
            .path
            .iter()
            .find(|(placeholder, _)| placeholder == name)
        {
            Some((_, text)) => T::parse(name, text),
            None => request
                .query
                .take(name)?
                .ok_or_else(|| Problem::parameter(name, format!("{name} is required"))),
        }
    }
}

/// An optional query parameter.
impl<T: Scalar> Part for Option<T> {
    fn describe(name: &'static str, description: &str, spec: &mut OperationSpec<'_>) {
        describe_scalar::<T>(name, description, false, spec);
    }

    fn encode(&self, name: &str, request: &mut RawRequest) -> Result<(), Problem> {
        for value in self.iter() {
            value.encode(name, request)?;
        }
        Ok(())
    }

    fn decode(name: &'static str, request: &mut RawRequest) -> Result<Option<T>, Problem> {
        request.query.take(name)
    }
}

/// A query parameter that defaults to `false`.
impl Part for bool {
    fn describe(name: &'static str, description: &str, spec: &mut OperationSpec<'_>) {
        spec.parameter(
            "query",
            name,
            description,
            json!({"type": "boolean", "default": false}),
        );
    }

    fn encode(&self, name: &str, request: &mut RawRequest) -> Result<(), Problem> {
        self.then(|| true.to_string()).encode(name, request)
    }

    fn decode(name: &'static str, request: &mut RawRequest) -> Result<bool, Problem> {
        let parse = |text: String| {
            text.parse()
                .map_err(|_| Problem::parameter(name, format!("{name} must be true or false")))
        };
        request.query.take(name)?.map_or(Ok(false), parse)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::routes::{ListAlerts, PauseSubscription, ReleaseAlert};
    use crate::{Endpoint, Filters, ListParameters, PageLimit, Since, SubscriptionName};

    fn decode(query: &str) -> Result<ListParameters, Problem> {
        let mut request = RawRequest {
            query: Query::parse(query)?,
            ..RawRequest::new(ListAlerts::ROUTE)
        };
        Ok(ListAlerts::decode(&mut request)?.query)
    }

    #[test]
    fn invalid_repeated_and_unknown_parameters_are_rejected_by_name() {
        let invalid = [
            "limit=0",
            "limit=1001",
            "limit=-1",
            "limit=",
            "limit=1&limit=2",
            "grouped=yes",
            "colour=red",
        ];
        for query in invalid.into_iter().chain([
            "since=",
            "since=-1",
            "since=yesterday",
            "since=99999999999999999999",
        ]) {
            let problem = decode(query).unwrap_err();
            assert_eq!(problem.status.as_u16(), 400, "{query}");
            assert_eq!(problem.field.as_deref(), query.split('=').next(), "{query}");
        }

        assert!(
            decode("colour=red")
                .unwrap_err()
                .remedy
                .as_ref()
                .unwrap()
                .contains("limit, cursor, since")
        );

        let mut request = RawRequest {
            path: vec![("id".into(), "0".repeat(32))],
            ..RawRequest::new(ReleaseAlert::ROUTE)
        };
        assert_eq!(
            ReleaseAlert::decode(&mut request).unwrap_err().detail,
            "token is required"
        );
    }

    #[test]
    fn since_accepts_position_or_timestamp() {
        assert_eq!(
            decode("since=17").unwrap().since,
            Some(Since::Position(vatra_protocol::Position(17)))
        );
        assert_eq!(
            decode("since=1970-01-01T00:00:01Z").unwrap().since,
            Some(Since::Time(vatra_protocol::WallMs(1000)))
        );
    }

    #[test]
    fn path_parameter_cannot_leave_its_segment() {
        let request = PauseSubscription {
            name: SubscriptionName("a b/ї?".to_owned()),
        }
        .encode()
        .unwrap();
        assert_eq!(
            request.target(),
            "/api/v1/subscriptions/a%20b%2F%D1%97%3F/pause"
        );
    }

    proptest! {
        #[test]
        fn query_round_trips(text in "\\PC{1,20}", limit in 1_usize..1000, grouped: bool) {
            let filters = Filters::default().with("text", &text).with("text", "b");
            let query = ListParameters {
                limit: Some(PageLimit(limit)),
                grouped,
                filters,
                ..ListParameters::default()
            };
            let target = ListAlerts {
                query: query.clone(),
            }
            .encode()
            .unwrap()
            .target();
            prop_assert_eq!(decode(target.split_once('?').unwrap().1).unwrap(), query);
        }

        #[test]
        fn query_parsing_never_panics(query in "(limit=|since=|id=|[a-z%&=0-9+]){0,40}") {
            let _ = decode(&query);
        }
    }
}
