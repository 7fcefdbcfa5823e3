//! The description of a route, and the macro that generates it from the table in [`routes`](crate::routes).

use std::marker::PhantomData;

use http::Method;
use schemars::JsonSchema;

use crate::routes::Operation;
use crate::{NDJSON, OperationSpec, Problem, RawRequest, Role};

/// A request to one route.
pub trait Endpoint: Sized {
    /// The route's method, path and other properties.
    const ROUTE: &'static Route;

    /// The body of a successful response: a JSON type, [`Lines`] or [`Raw`].
    type Response;

    /// Encodes the request for sending.
    ///
    /// # Errors
    /// Fails if a value cannot be sent in its header.
    fn encode(&self) -> Result<RawRequest, Problem>;

    /// Decodes a received request.
    ///
    /// # Errors
    /// Fails on the first part that is invalid, and on any unknown query parameter.
    fn decode(request: &mut RawRequest) -> Result<Self, Problem>;
}

/// The properties of a route.
#[derive(Debug)]
pub struct Route {
    /// HTTP method.
    pub method: Method,
    /// Path template, with parameters in braces.
    pub path: &'static str,
    /// Access requirement.
    pub access: Access,
    /// Operation that the route performs.
    pub operation: Operation,
    /// The timeout and concurrency limit that apply.
    pub class: RequestClass,
    /// One-line summary for the OpenAPI document.
    pub summary: &'static str,
    /// Adds the route's parameters, body and responses to the OpenAPI document.
    pub describe: fn(&mut OperationSpec<'_>),
}

/// Access requirement of a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// No token is required. Used for health probes and for signing in.
    Open,
    /// A token with at least this general role is required, or with a restricted role that lists the operation.
    Role(Role),
}

/// Selects the timeout and concurrency limit that apply to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestClass {
    /// A health probe, exempt from concurrency limits so that it is served even under load.
    Probe,
    /// An ordinary request, subject to the request timeout and the concurrent request limit.
    Standard,
    /// A long-running request with no overall timeout. Its handler applies its own limits.
    Slow,
    /// Like `Slow`, but the request body is streamed to the handler instead of being buffered and decoded.
    Upload,
    /// An event stream, which has no timeout and counts against the subscriber limit.
    Subscription,
}

/// Marks a response that is a stream of JSON values, one `T` per line.
#[derive(Debug)]
pub struct Lines<T>(PhantomData<T>);

/// Marks a response that clients handle as bytes. The route's declaration gives its media type.
#[derive(Debug)]
pub struct Raw;

/// The OpenAPI description of a response type.
pub(crate) trait ResponseBody {
    fn describe(spec: &mut OperationSpec<'_>);
}

impl<T: JsonSchema> ResponseBody for T {
    fn describe(spec: &mut OperationSpec<'_>) {
        let schema = spec.schemas.response::<T>();
        spec.ok("Success", "application/json", schema);
    }
}

impl<T: JsonSchema> ResponseBody for Lines<T> {
    fn describe(spec: &mut OperationSpec<'_>) {
        let schema = spec.schemas.response::<T>();
        spec.ok("Success", NDJSON, schema);
    }
}

impl ResponseBody for Raw {
    fn describe(_: &mut OperationSpec<'_>) {}
}

/// Generates a struct with an [`Endpoint`] implementation per route, and `ROUTES`, `Operation` and `handlers!` for all.
macro_rules! routes {
    ($(
        $(#[doc = $summary:literal])+
        $method:ident $path:literal $access:ident $name:ident {
            $($(#[doc = $doc:literal])* $field:ident: $part:ty),* $(,)?
        } -> $response:ty => $handler:path $(, class: $class:ident)? $(, describe: $describe:expr)?;
    )+) => {
        /// All routes that the OpenAPI document describes.
        pub const ROUTES: &[&Route] = &[$($name::ROUTE),+];

        /// The operation that a route performs.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub enum Operation {
            $($(#[doc = $summary])+ $name,)+
            /// Any TAXII request
            Taxii,
            /// Download a feed file
            Feed,
        }

        /// Invokes the macro `$callback` with `Route => handler,` for every route. The server resolves the handlers' paths.
        #[macro_export]
        macro_rules! handlers {
            ($callback:ident) => { $callback! { $($name => $handler,)+ } };
        }

        $(
            $(#[doc = $summary])+
            #[doc = concat!("\n\n`", stringify!($method), " ", $path, "`")]
            #[derive(Debug)]
            #[allow(missing_docs, reason = "the type of an undocumented field describes it")]
            pub struct $name {
                $($(#[doc = $doc])* pub $field: $part,)*
            }

            impl Endpoint for $name {
                const ROUTE: &'static Route = &Route {
                    method: http::Method::$method,
                    path: $path,
                    access: $access,
                    operation: Operation::$name,
                    class: [$(RequestClass::$class,)? RequestClass::Standard][0],
                    summary: concat!($($summary),+).trim_ascii(),
                    describe: |spec| {
                        $(<$part as Part>::describe(field_name!($field), concat!($($doc),*).trim_ascii(), spec);)*
                        <$response as $crate::endpoint::ResponseBody>::describe(spec);
                        $(spec.apply($describe);)?
                    },
                };

                type Response = $response;

                fn encode(&self) -> Result<RawRequest, Problem> {
                    let request = RawRequest::new(Self::ROUTE);
                    $(let request = request.with(field_name!($field), &self.$field)?;)*
                    Ok(request)
                }

                fn decode(request: &mut RawRequest) -> Result<$name, Problem> {
                    let decoded = $name { $($field: Part::decode(field_name!($field), request)?,)* };
                    request.finish()?;
                    Ok(decoded)
                }
            }
        )+
    };
}

/// Returns the name of a field as a parameter. A keyword such as `for` is written as a raw identifier.
macro_rules! field_name {
    ($field:ident) => {
        stringify!($field).trim_start_matches("r#")
    };
}

pub(crate) use field_name;
pub(crate) use routes;
