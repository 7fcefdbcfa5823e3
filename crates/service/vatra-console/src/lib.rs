//! The web console: the static files in `console/`, embedded in the binary.
//!
//! The console is plain JavaScript without a build step. It contains no node data, and fetches everything through the
//! HTTP API with the signed-in user's token. `console-dev/` has the tools that check it.

use std::borrow::Cow;

use rust_embed::Embed;

/// Content Security Policy: allows only same-origin resources and requests, and forbids building markup from strings.
pub const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; \
                      trusted-types 'none'";

#[derive(Embed)]
#[folder = "console/"]
struct Files;

/// One file of the console.
#[derive(Debug)]
pub struct File {
    /// The content.
    pub bytes: Cow<'static, [u8]>,
    /// The value for the `Content-Type` header.
    pub media_type: &'static str,
    /// A hash of the content, in hexadecimal.
    pub version: String,
}

/// Returns the names of all files, such as `index.html` and `js/app.js`.
pub fn names() -> impl Iterator<Item = Cow<'static, str>> {
    Files::iter()
}

/// Returns the file with this name, if there is one.
#[must_use]
pub fn file(name: &str) -> Option<File> {
    let file = Files::get(name)?;
    let media_type = match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        _ => "image/svg+xml",
    };

    Some(File {
        version: hex::encode(&file.metadata.sha256_hash()[..8]),
        bytes: file.data,
        media_type,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_files_of_known_types_are_embedded() {
        for name in Files::iter() {
            assert!(
                matches!(name.rsplit('.').next(), Some("html" | "css" | "js" | "svg")),
                "{name}"
            );
        }
    }
}
