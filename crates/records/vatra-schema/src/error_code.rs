//! Machine-readable causes of the errors that a person ordinarily meets in a form, so that a client can translate them.

macro_rules! error_codes {
    ($($variant:ident = $name:literal: $meaning:literal,)*) => {
        /// The cause of an error. Errors that only a faulty program or an operator meets have none.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum ErrorCode {
            $(#[doc = $meaning] $variant,)*
        }

        impl ErrorCode {
            /// Every code, with its meaning.
            pub const ALL: &[(ErrorCode, &str)] = &[$((ErrorCode::$variant, $meaning),)*];

            /// Returns the name of the code in the API.
            #[must_use]
            pub fn as_str(self) -> &'static str {
                match self {
                    $(ErrorCode::$variant => $name,)*
                }
            }
        }
    };
}

impl From<ErrorCode> for &'static str {
    fn from(code: ErrorCode) -> &'static str {
        code.as_str()
    }
}

error_codes! {
    Empty = "empty": "The value is empty or invisible.",
    TooLong = "too-long": "The text is too long.",
    TooMany = "too-many": "The list has too many elements.",
    ControlCharacter = "control-character": "The text has a control character, or a line has a line break.",
    Space = "space": "The value has a space or a control character.",
    OutOfRange = "out-of-range": "The number is too small or too large.",
    Duplicate = "duplicate": "The element repeats an earlier one.",
    TimeOrder = "time-order": "The end precedes the start.",
    NotUrl = "not-url": "The value is not an absolute URL.",
    NotLanguage = "not-language": "The value is not a language tag.",
    NotCountry = "not-country": "The value is not a country code.",
    NotSubdivision = "not-subdivision": "The value is not an ISO 3166-2 code.",
    NotTimeZone = "not-time-zone": "The value is not an IANA time zone.",
    NotPhone = "not-phone": "The value is not a telephone number.",
    NotEmail = "not-email": "The value is not an e-mail address.",
    NotIndicator = "not-indicator": "The value is not valid for the type of the indicator, or implies no type.",
    ExerciseTitle = "exercise-title": "The title of a real alert looks like that of an exercise.",
    NotMinor = "not-minor": "The edit cannot be marked as minor.",
    NotReader = "not-reader": "The member cannot read the record.",
    LabelLowered = "label-lowered": "An edit cannot lower the label.",
    NotSealed = "not-sealed": "The label requires an audience, which the record lacks.",
    Ended = "ended": "The alert has ended.",
    RecordFull = "record-full": "The record has no room for more content of this member.",
}
