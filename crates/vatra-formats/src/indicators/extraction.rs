//! Extraction of indicators from free text, such as a report or an e-mail.
//!
//! Each word is refanged and split into candidates, and a real parser decides on each whole candidate. No indicator
//! spans whitespace.

use core::net::IpAddr;
use std::collections::BTreeSet;
use std::ops::Range;

use vatra_model::observable::{Observable, refang};

use super::hazards::{has_known_suffix, hazard, top_level};
use crate::export::is_cve;

/// Top-level domains that are also common file name extensions.
const FILE_LIKE_DOMAINS: &[&str] = &["cab", "mov", "one", "ps", "py", "sh", "so", "zip"];
/// Maximum number of characters of a rejected candidate that are reported.
const REJECTED_CHARS_MAX: usize = 256;
/// Maximum length of a defanging mark in bytes, as in `[dot]`.
const MARK_BYTES_MAX: usize = 5;

/// The result of [`extract`]. Each list is distinct and in the order of the text.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Extraction {
    /// Valid indicators.
    pub found: Vec<Found>,
    /// Text that looks like an indicator but is invalid.
    pub rejected: Vec<Rejected>,
    /// CVE ids in upper case.
    pub vulnerabilities: Vec<String>,
}

/// The first occurrence of a value in a text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// The normalised value.
    pub observable: Observable,
    /// The value as written.
    pub text: String,
    /// Line number, starting at 1.
    pub line: usize,
    /// Reason for a person to check the value, such as `private range`.
    pub warning: Option<String>,
}

/// Text that looks like an indicator but is invalid, such as `203.0.113.999`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rejected {
    /// The text as written, truncated to 256 characters.
    pub text: String,
    /// Line number, starting at 1.
    pub line: usize,
    /// What is wrong with it.
    pub reason: String,
}

/// Finds the addresses, networks, domain names, URLs, e-mail addresses, hashes and CVE ids in `text`, in one pass.
///
/// A name that is not defanged counts only if its top-level domain exists. The caller bounds the size of `text`.
#[must_use]
pub fn extract(text: &str) -> Extraction {
    let mut scanner = Scanner::default();
    for (line, content) in (1..).zip(text.lines()) {
        for written in content
            .split(|c: char| c.is_whitespace() || c.is_control() || "<>\"`|«»“”„".contains(c))
        {
            scanner.scan(&Word::new(written, line));
        }
    }
    scanner.result
}

/// A word of the text, with its bracketed marks undone.
struct Word<'a> {
    written: &'a str,
    line: usize,
    plain: String,
    /// Offset in `written` of each byte of `plain`.
    offsets: Vec<usize>,
}

impl<'a> Word<'a> {
    fn new(written: &'a str, line: usize) -> Word<'a> {
        let mut plain = String::new();
        let mut offsets = Vec::new();
        let mut at = 0;
        while let Some(c) = written[at..].chars().next() {
            let closing = written[at..]
                .bytes()
                .take(MARK_BYTES_MAX)
                .position(|byte| b"])}".contains(&byte));
            let mut piece = &written[at..at + c.len_utf8()];
            if "[({".contains(c)
                && let Some(length) = closing
            {
                let mark = &written[at..=at + length];
                if !refang(mark).starts_with(c) {
                    piece = mark;
                }
            }

            plain.push_str(&refang(piece));
            offsets.resize(plain.len(), at);
            at += piece.len();
        }

        Word {
            written,
            line,
            plain,
            offsets,
        }
    }

    fn written(&self, span: &Range<usize>) -> &'a str {
        let offset = |at: usize| self.offsets.get(at).copied().unwrap_or(self.written.len());
        &self.written[offset(span.start)..offset(span.end)]
    }

    fn is_defanged(&self, span: &Range<usize>) -> bool {
        self.written(span) != &self.plain[span.clone()]
    }

    /// Removes `punctuation` from both ends of a span.
    fn trim(&self, span: Range<usize>, punctuation: &[char]) -> Range<usize> {
        let rest = self.plain[span.clone()].trim_start_matches(punctuation);
        let start = span.end - rest.len();
        start..start + rest.trim_end_matches(punctuation).len()
    }

    /// Returns the end of the URL whose authority starts at `start`: before an unbalanced bracket and final punctuation.
    fn url_end(&self, start: usize) -> usize {
        let rest = &self.plain[start..];
        let mut depth = 0;
        let mut has_path = false;
        let length = rest.find(|c| {
            depth += i64::from("([{".contains(c)) - i64::from(")]}".contains(c));
            has_path |= "/?#".contains(c);
            depth < 0 || (!has_path && ",;".contains(c))
        });
        start
            + rest[..length.unwrap_or(rest.len())]
                .trim_end_matches(['.', ',', ';', ':', '!', '?', '\'', '*', '’'])
                .len()
    }

    /// Parses a span. A dotted word counts as a name only if it is defanged or has a known top-level domain.
    fn value(&self, span: &Range<usize>) -> Option<Observable> {
        let text = &self.plain[span.clone()];
        Observable::detect(text).filter(|value| match value {
            Observable::Domain(name) | Observable::Email(name) => {
                self.is_defanged(span) || has_known_suffix(name.rsplit('@').next().unwrap_or(name))
            }
            // `::` and `dead::beef` are more often source code than addresses.
            Observable::Address(_) => text.contains(|c: char| c.is_ascii_digit()),
            _ => true,
        })
    }
}

#[derive(Default)]
struct Scanner {
    result: Extraction,
    values: BTreeSet<Observable>,
    /// Rejected candidates and CVE ids that have been reported.
    others: BTreeSet<String>,
}

impl Scanner {
    fn scan(&mut self, word: &Word<'_>) {
        let is_part = |c: char| c.is_alphanumeric() || ".-_:@+".contains(c);
        let mut at = 0;
        while let Some(start) = word.plain[at..].find(is_part).map(|offset| at + offset) {
            let end = word.plain[start..]
                .find(|c| !is_part(c))
                .map_or(word.plain.len(), |length| start + length);
            at = self.scan_run(word, start..end);
        }
    }

    /// Handles a maximal run of name characters and any path that follows it. Returns the offset at which to continue.
    fn scan_run(&mut self, word: &Word<'_>, run: Range<usize>) -> usize {
        let text = &word.plain[run.clone()];
        let rest = &word.plain[run.end..];
        if let Some(before) = text.strip_suffix(':')
            && rest.starts_with("//")
        {
            let scheme = run.start
                + before
                    .trim_end_matches(|c: char| c.is_ascii_alphanumeric())
                    .len();
            return self.add_whole(word, scheme..word.url_end(run.end + 2), "not a valid URL");
        }

        let mut span = word.trim(run.clone(), &['.', '-', '_', '+', '@']);
        if word.value(&span).is_none() {
            span = self.strip_label(word, span);
        }

        if rest.starts_with('/') && span.end == run.end {
            let name = &word.plain[span.clone()];
            let digits = rest[1..].bytes().take_while(u8::is_ascii_digit).count();
            let continues = rest[1 + digits..]
                .trim_start_matches('.')
                .starts_with(|c: char| c.is_alphanumeric() || c == '/');
            if name.parse::<IpAddr>().is_ok() && digits > 0 && !continues {
                return self.add_whole(
                    word,
                    span.start..run.end + 1 + digits,
                    "not a valid network",
                );
            }

            let host = span.start..span.start + name.find(':').unwrap_or(name.len());
            if matches!(
                word.value(&host),
                Some(Observable::Domain(_) | Observable::Address(_))
            ) {
                return self.add_whole(word, span.start..word.url_end(run.end), "not a valid URL");
            }
        }

        self.add_candidate(word, span);
        run.end
    }

    /// Removes a label such as `IP:` or `mailto:`, and the colon that introduces a description. Scans the label too.
    fn strip_label(&mut self, word: &Word<'_>, mut span: Range<usize>) -> Range<usize> {
        if let Some((label, _)) = word.plain[span.clone()].split_once(':')
            && !label.contains('.')
            && !label.bytes().all(|byte| byte.is_ascii_hexdigit())
        {
            self.add_candidate(word, span.start..span.start + label.len());
            span.start += label.len() + 1;
        }
        if !word.plain[span.clone()].ends_with("::") {
            span.end = span.start + word.plain[span.clone()].trim_end_matches(':').len();
        }

        span
    }

    /// Reports a span that can only be a URL or network, and returns its end.
    fn add_whole(&mut self, word: &Word<'_>, span: Range<usize>, reason: &str) -> usize {
        match word.value(&span) {
            Some(value) => self.accept(word, &span, value, None),
            None => self.reject(word, &span, reason),
        }
        span.end
    }

    fn add_candidate(&mut self, word: &Word<'_>, span: Range<usize>) {
        let text = &word.plain[span.clone()];
        if let Some(value) = word.value(&span) {
            return self.accept(word, &span, value, None);
        }
        let id = text.to_ascii_uppercase();
        if is_cve(&id) {
            if self.others.insert(id.clone()) {
                self.result.vulnerabilities.push(id);
            }
            return;
        }

        if let Some((before, after)) = text.split_once(':')
            && !after.contains(':')
        {
            let first = span.start..span.start + before.len();
            let second = span.end - after.len()..span.end;
            if let Some(host) = word.value(&first)
                && let Ok(port) = after.parse::<u16>()
            {
                let note = format!("reported only with port {port}");
                self.accept(word, &span, host, Some(note));
            } else {
                self.add_candidate(word, first);
                self.add_candidate(word, second);
            }

            return;
        }

        if let Some(reason) = malformed_reason(text) {
            self.reject(word, &span, reason);
        } else if word.is_defanged(&span) {
            self.reject(word, &span, "not a valid address or name");
        }
    }

    fn accept(
        &mut self,
        word: &Word<'_>,
        span: &Range<usize>,
        observable: Observable,
        note: Option<String>,
    ) {
        if !self.values.insert(observable.clone()) {
            return;
        }

        let warning = if let Some(hazard) = hazard(&observable) {
            Some(hazard.to_owned())
        } else if note.is_some() {
            note
        } else if let Observable::Domain(name) = &observable {
            domain_doubt(name, word, span).map(str::to_owned)
        } else {
            None
        };
        self.result.found.push(Found {
            observable,
            text: word.written(span).to_owned(),
            line: word.line,
            warning,
        });
    }

    fn reject(&mut self, word: &Word<'_>, span: &Range<usize>, reason: &str) {
        let text: String = word
            .written(span)
            .chars()
            .take(REJECTED_CHARS_MAX)
            .collect();
        if self.others.insert(text.clone()) {
            self.result.rejected.push(Rejected {
                text,
                line: word.line,
                reason: reason.to_owned(),
            });
        }
    }
}

/// Returns why `text` is invalid if it resembles an IP address or a hash.
fn malformed_reason(text: &str) -> Option<&'static str> {
    let is_number = |part: &str| {
        (1..=4).contains(&part.len()) && part.bytes().all(|byte| byte.is_ascii_digit())
    };
    let is_dotted_quad =
        |text: &str| text.split('.').count() == 4 && text.split('.').all(is_number);
    let is_hex = |other: &[u8]| {
        text.bytes()
            .all(|byte| byte.is_ascii_hexdigit() || other.contains(&byte))
    };
    let has_digit = text.contains(|c: char| c.is_ascii_digit());

    if let Some((first, _)) = text.split_once('-')
        && is_dotted_quad(first)
    {
        Some("address ranges are not supported; write a network")
    } else if is_dotted_quad(text) {
        Some("not a valid IPv4 address")
    } else if has_digit && is_hex(b":.") && text.contains("::") {
        Some("not a valid IPv6 address")
    } else if has_digit
        && is_hex(b"")
        && (30..=130).contains(&text.len())
        && text.contains(char::is_alphabetic)
    {
        Some("no supported hash has this length")
    } else {
        None
    }
}

/// Returns why the domain `name`, found at `span` of `word`, may not be meant as an indicator.
fn domain_doubt(name: &str, word: &Word<'_>, span: &Range<usize>) -> Option<&'static str> {
    let suffix_type = psl::suffix(name.as_bytes()).and_then(|suffix| suffix.typ());
    if suffix_type == Some(psl::Type::Private) {
        Some("site on a shared hosting domain")
    } else if FILE_LIKE_DOMAINS.contains(&top_level(name)) && !word.is_defanged(span) {
        Some("looks like a file name")
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn whole_values_are_extracted() {
        for (text, expected) in [
            ("login-dot-shop.example.com", "login-dot-shop.example.com"),
            (
                "https://login-dot-shop.example.com/a-dot-b",
                "https://login-dot-shop.example.com/a-dot-b",
            ),
            (
                "came from user@bad.com, see meet-at-home.com.",
                "user@bad.com meet-at-home.com",
            ),
            (
                "203.0.113.0/24, 2001:db8::/32.",
                "203.0.113.0/24 2001:db8::/32",
            ),
            ("2a00:db8::ffff:45.51.100.7", "2a00:db8::ffff:2d33:6407"),
            (
                "at 12:30:45 std::vec, e.g. report.pdf and/or 10.0.19041.1 00:1a:2b:3c:4d:5e",
                "",
            ),
            (
                "hxxps[://]a[.]example hxxps[:]//b[.]example",
                "https://a.example/ https://b.example/",
            ),
            (
                "2001[:]db8[:][:]1 IP:2001:db8::2 [2001:db8::3]",
                "2001:db8::1 2001:db8::2 2001:db8::3",
            ),
            (
                "fxp://a(.)example/x hXXps://b[.]example/c[.]php",
                "ftp://a.example/x https://b.example/c.php",
            ),
            (
                "«приклад.укр» xn--80aikifvh.xn--j1amh",
                "xn--80aikifvh.xn--j1amh",
            ),
            (
                "http://a.example/x,y, http://b.example,c.example",
                "http://a.example/x,y http://b.example/ c.example",
            ),
            (
                "[link](http://a.example/f(1)) (bad[.]example/login)",
                "http://a.example/f(1) http://bad.example/login",
            ),
            (
                "C2:bad.example: down; boss[at]bad[.]example;Google.com",
                "bad.example boss@bad.example google.com",
            ),
            (
                "MD5:0F343B0931126A20F133D67C2B018A3B",
                "0f343b0931126a20f133d67c2b018a3b",
            ),
        ] {
            let result = extract(text);
            let found = Vec::from_iter(
                result
                    .found
                    .iter()
                    .map(|found| found.observable.to_string()),
            );
            assert_eq!(
                (found.join(" ").as_str(), result.rejected),
                (expected, Vec::new()),
                "{text}"
            );
        }
    }

    #[test]
    fn doubtful_values_have_warnings() {
        for (text, warning) in [
            ("10.1.2.3", Some("private range")),
            ("10.1.0.0/16", Some("private range")),
            ("0.0.0.0/0", Some("very wide prefix")),
            ("http://127.0.0.1/a", Some("loopback range")),
            ("gov.ua", Some("public suffix")),
            ("github.io", Some("public suffix")),
            ("x.github.io", Some("site on a shared hosting domain")),
            ("x.duckdns.org", Some("site on a shared hosting domain")),
            ("invoice.zip", Some("looks like a file name")),
            ("203.0.113.9:443", Some("reported only with port 443")),
            ("203.0.113.9", None),
            ("bad.example", None),
        ] {
            assert_eq!(extract(text).found[0].warning.as_deref(), warning, "{text}");
        }
    }

    #[test]
    fn results_have_their_place_and_spelling() {
        let result = extract(
            "cve-2024-21762, CVE-2024-21762:\n(Bad[.]example) 203.0.113.999\n203.0.113.0/33 0f343b0931126a20f133d67c2b018a3",
        );
        assert_eq!(result.vulnerabilities, ["CVE-2024-21762"]);
        assert_eq!(
            Vec::from_iter(result.found.iter().map(|found| (&*found.text, found.line))),
            [("Bad[.]example", 2)]
        );

        let rejected = Vec::from_iter(
            result
                .rejected
                .iter()
                .map(|rejected| (&*rejected.text, rejected.line)),
        );
        assert_eq!(
            rejected,
            [
                ("203.0.113.999", 2),
                ("203.0.113.0/33", 3),
                ("0f343b0931126a20f133d67c2b018a3", 3)
            ]
        );
    }

    proptest! {
        #[test]
        fn reported_text_is_in_the_input(
            text in r"([\[\]().:/@, -]|\[\.\]|\[://\]|://|hxxp|a\.com|1\.2\.3\.4|ї|\PC){0,24}",
        ) {
            let result = extract(&text);
            prop_assert!(result.found.iter().all(|found| text.contains(&found.text)));
            prop_assert!(
                result
                    .rejected
                    .iter()
                    .all(|rejected| text.contains(&rejected.text))
            );
        }
    }
}
