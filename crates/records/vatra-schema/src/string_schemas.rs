//! JSON Schema marker types for validated strings, one for each validator in [`check`](super::check).
//!
//! A field selects its schema with an attribute such as `#[schemars(with = "Option<Line>")]`. Limits in bytes are
//! expressed as `x-max-bytes`, because `maxLength` counts characters.

use std::borrow::Cow;
use std::marker::PhantomData;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use vatra_protocol::inline_schema;

use crate::area::SHAPE_BYTES_MAX;
use crate::contact_elements::{EMAIL_BYTES_MAX, PHONE_CHARS_MAX};
use crate::fields::{
    ID_CHARS_MAX, LANGUAGE_CHARS_MAX, LINE_CHARS_MAX, NOTE_BYTES_MAX, URL_BYTES_MAX,
};

/// Declares a marker type whose only purpose is to carry the schema of a string.
macro_rules! described_text {
    ($(#[$doc:meta])* $name:ident $(<$limit:ident>)?, $schema:tt) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug)]
        pub struct $name $(<const $limit: usize>)?;

        inline_schema!($name $(<$limit>)?, $schema);
    };
}

described_text!(
    /// Schema for [`line`](super::check::line): not blank, and no control characters.
    Line,
    {
        "type": "string", "minLength": 1, "maxLength": LINE_CHARS_MAX,
        "pattern": "^[^\\u0000-\\u001f\\u007f-\\u009f]*[^\\s\\u0000-\\u001f\\u007f-\\u009f][^\\u0000-\\u001f\\u007f-\\u009f]*$",
    }
);

described_text!(
    /// Schema for [`text`](super::check::text) of at most `BYTES` bytes.
    Text<BYTES>,
    {
        "type": "string", "x-max-bytes": BYTES,
        "pattern": "^[^\\u0000-\\u0008\\u000b\\u000c\\u000e-\\u001f\\u007f-\\u009f]*$",
    }
);

/// Schema for a note or comment.
pub type Note = Text<NOTE_BYTES_MAX>;

described_text!(
    /// Schema for [`id`](super::check::id).
    Id,
    {
        "type": "string", "minLength": 1, "maxLength": ID_CHARS_MAX,
        "pattern": "^[^\\s\\u0000-\\u001f\\u007f-\\u009f]+$",
    }
);

described_text!(
    /// Schema for a [`token`](super::check::token) of at most `BYTES` bytes.
    Token<BYTES>,
    {
        "type": "string", "minLength": 1, "x-max-bytes": BYTES,
        "pattern": "^[^\\s\\u0000-\\u001f\\u007f-\\u009f]+$",
    }
);

described_text!(
    /// Schema for [`url`](super::check::url).
    Url,
    {
        "type": "string", "x-max-bytes": URL_BYTES_MAX,
        "pattern": "^[A-Za-z][A-Za-z0-9+.-]*:[^\\s\\u0000-\\u001f\\u007f-\\u009f]*$",
        "examples": ["https://cert.example/advisories/17"],
    }
);

described_text!(
    /// Schema for [`language`](super::check::language).
    Language,
    {
        // The pattern allows four subtags, which cannot exceed the length limit. Only the pattern applies to map keys.
        "type": "string", "maxLength": LANGUAGE_CHARS_MAX, "pattern": "^[A-Za-z]{2,8}(-[A-Za-z0-9]{1,8}){0,3}$",
        "examples": ["en", "uk", "sr-Latn"],
    }
);

described_text!(
    /// Schema for [`country`](super::check::country).
    Country,
    {"type": "string", "pattern": "^[A-Z]{2}$", "examples": ["UA", "EU"]}
);

described_text!(
    /// Schema for a SHA-256 hash in [`hexadecimal`](super::check::hexadecimal).
    Sha256Hex,
    {"type": "string", "pattern": "^[0-9a-f]{64}$"}
);

described_text!(
    /// Schema for the number of a [`Phone`](super::contact_elements::Phone).
    PhoneNumber,
    {
        "type": "string", "maxLength": PHONE_CHARS_MAX,
        "pattern": "^([ +()./*#,-]*[0-9]){3}[0-9 +()./*#,-]*$",
        "examples": ["+380 44 281 88 25"],
    }
);

described_text!(
    /// Schema for the address of an [`Email`](super::contact_elements::Email).
    EmailAddress,
    {
        "type": "string", "x-max-bytes": EMAIL_BYTES_MAX,
        "pattern": "^[^\\s@\\u0000-\\u001f\\u007f-\\u009f]+@[^\\s@\\u0000-\\u001f\\u007f-\\u009f]+$",
        "examples": ["duty@cert.example"],
    }
);

described_text!(
    /// Schema for a time of day in the [`Hours`](super::contact_elements::Hours) of a contact.
    TimeOfDay,
    {"type": "string", "pattern": "^(([01][0-9]|2[0-3]):[0-5][0-9]|24:00)$", "examples": ["08:00"]}
);

/// Pattern of a number without an exponent.
const DECIMAL: &str = r"[+-]?([0-9]+(\.[0-9]*)?|\.[0-9]+)";

described_text!(
    /// Schema for the syntax of a [polygon](super::area::check_polygon).
    Polygon,
    {
        "type": "string", "x-max-bytes": SHAPE_BYTES_MAX,
        "pattern": format!("^({DECIMAL},{DECIMAL} ){{3,}}{DECIMAL},{DECIMAL}$"),
        "examples": ["50.0,36.2 50.1,36.2 50.1,36.4 50.0,36.2"],
    }
);

described_text!(
    /// Schema for the syntax of a [circle](super::area::check_circle).
    Circle,
    {
        "type": "string", "x-max-bytes": SHAPE_BYTES_MAX,
        "pattern": format!("^{DECIMAL},{DECIMAL} {DECIMAL}$"),
        "examples": ["50.0,36.2 15"],
    }
);

/// Schema for a [`SetPatch`](crate::draft::SetPatch): either a replacement list of `MIN` to `MAX` elements, or elements
/// to add and keys to remove.
#[derive(Clone, Copy, Debug)]
pub struct ListOrChange<T, const MIN: usize, const MAX: usize>(PhantomData<T>);

impl<T: JsonSchema, const MIN: usize, const MAX: usize> JsonSchema for ListOrChange<T, MIN, MAX> {
    fn schema_name() -> Cow<'static, str> {
        format!("{}Changes", T::schema_name()).into()
    }

    fn schema_id() -> Cow<'static, str> {
        format!("{}Changes[{MIN}, {MAX}]", T::schema_id()).into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let element = generator.subschema_for::<T>();
        json_schema!({
            "description": "An array replaces all elements. An object adds and removes individual elements.",
            "anyOf": [
                {"type": "array", "items": element, "minItems": MIN, "maxItems": MAX},
                {
                    "type": "object",
                    "properties": {
                        "add": {"type": "array", "items": element, "maxItems": MAX},
                        "remove": {"type": "array", "items": {"type": "string"}, "description": "Keys of the elements to remove"},
                    },
                    "additionalProperties": false,
                },
            ],
        })
    }
}
