//! Defanging, which writes a value so that software does not turn it into a link, and its inverse.

use std::borrow::Cow;

use url::{Position, Url};

use super::Observable;

/// Text that is written between brackets, with its meaning.
const BRACKETED: &[(&str, &str)] = &[
    (".", "."),
    ("dot", "."),
    (":", ":"),
    ("://", "://"),
    ("/", "/"),
    ("@", "@"),
    ("at", "@"),
];
/// Defanged URL schemes, with their meaning.
const SCHEMES: &[(&str, &str)] = &[
    ("hxxp://", "http://"),
    ("hxxps://", "https://"),
    ("fxp://", "ftp://"),
    ("fxps://", "ftps://"),
];

/// Undoes defanging marks such as `[.]`, `(dot)`, `[:]`, `[at]` and `hxxps://`, in any case and any kind of brackets.
///
/// Forms that can be part of a name, such as `-dot-`, are kept. Takes linear time, and allocates only if `text` has a
/// mark. The result has no marks.
#[must_use]
pub fn refang(text: &str) -> Cow<'_, str> {
    let bytes = text.as_bytes();
    let ends_mark = |at: &usize| {
        matches!(bytes[*at], b']' | b')' | b'}' | b'/') && final_mark(&bytes[..=*at]).is_some()
    };
    let Some(first) = (0..bytes.len()).find(ends_mark) else {
        return Cow::Borrowed(text);
    };

    let mut plain = String::with_capacity(text.len());
    plain.push_str(&text[..first]);
    for c in text[first..].chars() {
        plain.push(c);
        // Undoing one mark can complete another, as in `hxxp[://]`.
        while let Some((start, meaning)) = final_mark(plain.as_bytes()) {
            plain.replace_range(start.., meaning);
        }
    }

    Cow::Owned(plain)
}

/// Returns the offset and the meaning of the mark at the end of `text`, if there is one.
fn final_mark(text: &[u8]) -> Option<(usize, &'static str)> {
    let start_of = |text: &[u8], end: &str| {
        text.len()
            .checked_sub(end.len())
            .filter(|start| text[*start..].eq_ignore_ascii_case(end.as_bytes()))
    };
    let (opening, inner) = match text {
        [inner @ .., b']'] => (b'[', inner),
        [inner @ .., b')'] => (b'(', inner),
        [inner @ .., b'}'] => (b'{', inner),
        [.., b':', b'/', b'/'] => {
            return SCHEMES
                .iter()
                .find_map(|(mark, meaning)| Some((start_of(text, mark)?, *meaning)));
        }
        _ => return None,
    };

    BRACKETED.iter().find_map(|(mark, meaning)| {
        let start = start_of(inner, mark)?.checked_sub(1)?;
        (inner[start] == opening).then_some((start, *meaning))
    })
}

/// Writes a value for people to read: with `hxxps://`, and with `[.]` in the host only. [`refang`] restores it.
#[must_use]
pub fn defang(value: &Observable) -> String {
    let mark_dots = |host: &str| host.replace('.', "[.]");
    let text = value.to_string();
    match value {
        Observable::Address(_) | Observable::Network(_) | Observable::Domain(_) => {
            mark_dots(&text.replace(':', "[:]"))
        }
        Observable::Email(_) => match text.rsplit_once('@') {
            Some((local, host)) => format!("{local}@{}", mark_dots(host)),
            None => text,
        },
        Observable::Url(_) => {
            let Ok(url) = Url::parse(&text) else {
                return text;
            };

            let scheme = &url[..Position::BeforeUsername];
            let scheme = SCHEMES
                .iter()
                .find(|(_, meaning)| *meaning == scheme)
                .map_or(scheme, |(mark, _)| mark);
            let host = mark_dots(&url[Position::BeforeHost..Position::AfterHost]);
            [
                scheme,
                &url[Position::BeforeUsername..Position::BeforeHost],
                &host,
                &url[Position::AfterHost..],
            ]
            .concat()
        }
        Observable::Hash(..) | Observable::FileName(_) => text,
    }
}
