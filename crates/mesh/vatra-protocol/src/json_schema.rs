//! Support for the JSON Schemas of types that are written as strings.

/// Implements `JsonSchema` with a schema that is inlined wherever the type is used.
#[macro_export]
macro_rules! inline_schema {
    ($name:ident $(<$limit:ident>)?, $schema:tt) => {
        impl $(<const $limit: usize>)? schemars::JsonSchema for $name $(<$limit>)? {
            fn schema_name() -> std::borrow::Cow<'static, str> {
                stringify!($name).into()
            }

            fn schema_id() -> std::borrow::Cow<'static, str> {
                let limit: &[usize] = &[$($limit)?];
                format!("{}{limit:?}", stringify!($name)).into()
            }

            fn inline_schema() -> bool {
                true
            }

            fn json_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
                schemars::json_schema!($schema)
            }
        }
    };
}
