//! Extraction of indicators from free text, such as a report or an e-mail.
//!
//! Each word is refanged and split into candidates, and a real parser decides on each whole candidate. No indicator
//! spans whitespace. Pastes, lists and the cells of tables all pass through here.

use core::net::IpAddr;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use vatra_schema::alert_elements::Indicator;
use vatra_schema::observable::{Observable, endpoint, refang};

use super::hazards::{has_known_suffix, top_level};
use crate::export::is_cve;

/// Top-level domains that are also common file name extensions.
const FILE_LIKE_DOMAINS: &[&str] = &["cab", "md", "mov", "one", "ps", "py", "sh", "so", "zip"];
/// URL schemes that only name the transport to an endpoint, as in CERT-UA's `(tcp)://203[.]0.113.7:443`.
const TRANSPORT_SCHEMES: &[&str] = &["ssl", "tcp", "tls", "udp"];
/// Number of consecutive plain values from which they are a list of indicators, and not of references.
const LIST_VALUES_MIN: usize = 20;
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

/// An occurrence of a value in a text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// The normalised value.
    pub observable: Observable,
    /// The port that the text gives for a host.
    pub port: Option<u16>,
    /// The value as written.
    pub text: String,
    /// Line number, starting at 1.
    pub line: usize,
    /// Why the value is probably context, and not meant to be blocked.
    pub doubt: Option<&'static str>,
    pub(crate) is_defanged: bool,
    /// Whether the value continues other text, as in `Chrome/120.0.0.0` or `<random>.hoster.example`.
    pub(crate) is_fragment: bool,
    /// Whether it is in the prose that follows a value which starts the line.
    is_in_remark: bool,
    /// Whether no word precedes the value on its line.
    pub(crate) starts_line: bool,
}

impl Found {
    /// Returns the value as an indicator, which is context if there is a doubt.
    #[must_use]
    pub fn indicator(&self) -> Indicator {
        let host = &self.observable;
        let (kind, value) = match (host, self.port) {
            (Observable::Domain(_), Some(port)) => ("hostname|port", format!("{host}|{port}")),
            (Observable::Address(_), Some(port)) => ("ip-dst|port", format!("{host}|{port}")),
            _ => (host.type_name(), host.to_string()),
        };

        Indicator {
            kind: kind.to_owned(),
            value: Some(value),
            to_ids: self.doubt.map(|_| false),
            ..Indicator::default()
        }
    }

    /// Returns whether an author who defangs would have defanged this value if it were malicious.
    fn is_plain_link(&self) -> bool {
        let host = self.observable.host();
        !self.is_defanged
            && matches!(
                host.as_ref().unwrap_or(&self.observable),
                Observable::Domain(_) | Observable::Email(_)
            )
    }

    fn is_file_like(&self) -> bool {
        matches!(&self.observable, Observable::Domain(name) if FILE_LIKE_DOMAINS.contains(&top_level(name)))
    }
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

/// Finds the addresses, networks, domain names, URLs, e-mail addresses, hashes and CVE ids in `text`.
///
/// A name that is not defanged counts only if its top-level domain exists. The caller bounds the size of `text`.
#[must_use]
pub fn extract(text: &str) -> Extraction {
    let mut scanner = Scanner::default();
    for (line, content) in (1..).zip(text.lines()) {
        scanner.starts_line = true;
        scanner.has_leading_value = false;
        scanner.is_in_remark = false;
        for written in content
            .split(|c: char| c.is_whitespace() || c.is_control() || "<>\"`|«»“”„".contains(c))
        {
            let count = scanner.result.found.len();
            scanner.scan(&Word::new(written, line));
            if scanner.result.found.len() == count && written.contains(char::is_alphabetic) {
                scanner.is_in_remark |= scanner.has_leading_value;
            }
            scanner.starts_line &= !written.contains(char::is_alphabetic);
        }
    }

    let mut result = scanner.result;
    mark_context(&mut result.found);
    result.found = distinct(result.found);
    result
}

/// Marks the plain links and file names that accompany the indicators.
///
/// Values that start consecutive lines form a list. Its plain entries are indicators like their neighbours.
fn mark_context(found: &mut [Found]) {
    let text_defangs = found.iter().any(|it| it.is_defanged);
    let (mut listed, inline): (Vec<_>, Vec<_>) = found.iter_mut().partition(|it| it.starts_line);

    let mark = |value: &mut Found, is_listed: bool, is_among_names: bool| {
        if !value.is_plain_link() {
            return;
        }
        if value.is_file_like() && (text_defangs || !is_among_names) {
            value.doubt = Some("looks like a file name");
        } else if text_defangs && !is_listed {
            value.doubt = Some("not defanged, unlike other values");
        } else if value.is_in_remark {
            value.doubt = Some("in a remark on another value");
        }
    };

    for value in inline {
        mark(value, false, false);
    }
    for list in listed.chunk_by_mut(|one, next| next.line == one.line + 1) {
        let is_listed = list.len() >= LIST_VALUES_MIN || list.iter().any(|it| it.is_defanged);
        let is_among_names = list
            .iter()
            .any(|it| it.is_plain_link() && !it.is_file_like());
        for value in list {
            mark(value, is_listed, is_among_names);
        }
    }
}

/// Keeps one occurrence of each value: the first without a doubt, if there is one.
fn distinct(occurrences: Vec<Found>) -> Vec<Found> {
    let mut indexes = BTreeMap::new();
    let mut kept: Vec<Found> = Vec::new();
    for found in occurrences {
        let index = *indexes
            .entry((found.observable.clone(), found.port))
            .or_insert(kept.len());
        match kept.get_mut(index) {
            Some(first) if first.doubt.is_some() && found.doubt.is_none() => *first = found,
            Some(_) => {}
            None => kept.push(found),
        }
    }
    kept
}

/// Returns the meaning and the length of the typographic form that starts `text`, if there is one.
fn typography(text: &str) -> Option<(&'static str, usize)> {
    if text.starts_with(r"\[.\]") {
        return Some((".", r"\[.\]".len()));
    }

    match text.chars().next()? {
        c @ ('\u{2010}' | '\u{2011}') => Some(("-", c.len_utf8())),
        c @ ('\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}') => {
            Some(("", c.len_utf8()))
        }
        _ => None,
    }
}

/// Returns the scheme if `text` starts with one in brackets, as in `(tcp)://`.
fn bracketed_scheme(text: &str) -> Option<&str> {
    let rest = text.strip_prefix(['(', '['])?;
    let (scheme, rest) = rest.split_at(rest.find(|c: char| !c.is_ascii_alphanumeric())?);
    let rest = rest.strip_prefix([')', ']'])?;
    ["://", "[:]//", "[://]"]
        .iter()
        .any(|mark| rest.starts_with(mark))
        .then_some(scheme)
}

/// A word of the text, with its bracketed marks undone.
struct Word<'a> {
    written: &'a str,
    line: usize,
    plain: String,
    /// Offset in `written` of each byte of `plain`.
    offsets: Vec<usize>,
    /// Whether the word has a character that could not be decoded.
    is_garbled: bool,
}

impl<'a> Word<'a> {
    fn new(written: &'a str, line: usize) -> Word<'a> {
        let mut plain = String::new();
        let mut offsets = Vec::new();
        let mut at = 0;
        while let Some(c) = written[at..].chars().next() {
            // Word processors insert invisible characters and their own hyphens, and Markdown escapes brackets.
            if let Some((text, length)) = typography(&written[at..]) {
                plain.push_str(text);
                offsets.resize(plain.len(), at);
                at += length;
                continue;
            }
            if let Some(scheme) = bracketed_scheme(&written[at..]) {
                plain.push_str(scheme);
                offsets.resize(plain.len(), at);
                at += scheme.len() + "()".len();
                continue;
            }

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
            is_garbled: written.contains(char::REPLACEMENT_CHARACTER),
        }
    }

    fn written(&self, span: &Range<usize>) -> &'a str {
        let offset = |at: usize| self.offsets.get(at).copied().unwrap_or(self.written.len());
        &self.written[offset(span.start)..offset(span.end)]
    }

    fn is_defanged(&self, span: &Range<usize>) -> bool {
        let written = self.written(span);
        written != refang(written)
            || written.contains(r"\[.")
            || bracketed_scheme(written).is_some()
    }

    /// Returns the whole name around a span if it has a character that could not be decoded. What is left of such a name
    /// is somebody else's.
    fn garbled(&self, span: &Range<usize>) -> Option<Range<usize>> {
        let is_part = |c: char| c.is_alphanumeric() || ".-_@+\u{fffd}".contains(c);
        if !self.is_garbled {
            return None;
        }

        let length = |part: &mut dyn Iterator<Item = char>| {
            part.take(REJECTED_CHARS_MAX)
                .take_while(|c| is_part(*c))
                .map(char::len_utf8)
                .sum::<usize>()
        };
        let start = span.start - length(&mut self.plain[..span.start].chars().rev());
        let end = span.end + length(&mut self.plain[span.end..].chars());
        self.plain[start..end]
            .contains(char::REPLACEMENT_CHARACTER)
            .then_some(start..end)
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
        let end = rest.char_indices().find(|&(at, c)| {
            depth += i64::from("([{".contains(c)) - i64::from(")]}".contains(c));
            has_path |= "/?#".contains(c);
            let precedes_url = || {
                rest[at + 1..]
                    .trim_start_matches(|c: char| c.is_ascii_alphabetic())
                    .starts_with("://")
            };
            depth < 0 || (",;".contains(c) && (!has_path || precedes_url()))
        });

        start
            + rest[..end.map_or(rest.len(), |(at, _)| at)]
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
    /// Whether the current line has had no word or value yet.
    starts_line: bool,
    /// Whether a value has started the current line.
    has_leading_value: bool,
    /// Whether prose has followed that value.
    is_in_remark: bool,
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
            self.add_candidate(word, word.trim(run.start..scheme, &['.', '-', '_', ':']));

            let end = word.url_end(run.end + 2);
            let name = word.plain[scheme..run.end - 1].to_ascii_lowercase();
            let authority = word.plain[run.end + 2..end].trim_end_matches('/');
            if TRANSPORT_SCHEMES.contains(&name.as_str()) && !authority.contains('/') {
                let parsed = endpoint(authority).map(|(host, port)| (host, Some(port)));
                if let Some((host, port)) =
                    parsed.or_else(|| Some((Observable::detect(authority)?, None)))
                {
                    self.accept(word, &(scheme..end), host, port);
                    return end;
                }
            }
            return self.add_whole(word, scheme..end, "not a valid URL");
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
                self.accept(word, &span, host, Some(port));
            } else {
                self.add_candidate(word, first);
                self.add_candidate(word, second);
            }

            return;
        }

        // A label can adjoin an address, and a WebDAV path has `host@80` or `host@SSL`.
        let first = text.split(['-', '_', '@', ':']).next().unwrap_or_default();
        let last = text.rsplit(['-', '_', '@', ':']).next().unwrap_or_default();
        let is_address = |text: &str| text.parse::<IpAddr>().is_ok();
        let is_range = text.contains('-')
            && is_address(first)
            && last.starts_with(|c: char| c.is_ascii_digit());
        let is_port = |text: &str| text.eq_ignore_ascii_case("ssl") || text.parse::<u16>().is_ok();

        if let Some((host, _)) = text.split_once('@')
            && is_port(last)
        {
            self.add_candidate(word, span.start..span.start + host.len());
        } else if is_address(first) && !is_range {
            self.add_candidate(word, span.start..span.start + first.len());
        } else if is_address(last) && !is_range && word.is_defanged(&span) {
            self.add_candidate(word, span.end - last.len()..span.end);
        } else if let Some(reason) = malformed_reason(text) {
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
        port: Option<u16>,
    ) {
        if let Some(whole) = word.garbled(span) {
            self.starts_line = false;
            return self.reject(
                word,
                &whole,
                "has a character that is invalid in the file's encoding",
            );
        }

        let before = &word.plain[..span.start];
        let is_defanged = word.is_defanged(span);
        let starts_line =
            std::mem::take(&mut self.starts_line) && !before.contains(char::is_alphabetic);
        self.has_leading_value |= starts_line;

        // A wildcard for a whole label, or a dot that starts a line, stands for the domain itself.
        let is_whole_domain = before == "*." || (starts_line && before == ".");
        let is_suffix = before.ends_with(['.', '@']) && !is_whole_domain;
        let is_version = !is_defanged
            && before
                .strip_suffix('/')
                .is_some_and(|name| name.ends_with(char::is_alphanumeric));
        let is_fragment = match observable {
            Observable::Domain(_) => is_suffix || is_version,
            Observable::Address(_) => is_version,
            _ => false,
        };

        self.result.found.push(Found {
            observable,
            port,
            text: word.written(span).to_owned(),
            line: word.line,
            doubt: is_fragment.then_some("part of a longer name"),
            is_defanged,
            is_fragment,
            is_in_remark: self.is_in_remark,
            starts_line,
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
    fn only_values_that_the_author_means_are_for_detection() {
        for (text, expected) in [
            ("C2 x.duckdns.org drops invoice.zip", "x.duckdns.org"),
            (
                "ASP.NET drops update.pl from bad[.]example and 203.0.113.9",
                "bad.example 203.0.113.9",
            ),
            (
                "see bad.example or hxxp://b.example/, C2 bad[.]example",
                "bad.example http://b.example/",
            ),
            (
                "a[.]example\nb.example\nrun.sh\n\nhttps://vendor.example/blog",
                "a.example b.example",
            ),
            ("a.example\nbad.sh", "a.example bad.sh"),
            ("a.example - imitates bank.example", "a.example"),
            (
                "bad\u{2011}bank[.]example ev\u{200b}il\\[.\\]example",
                "bad-bank.example evil.example",
            ),
            (
                "x-*.host[.]example @isp[.]example *.a[.]example",
                "a.example",
            ),
            ("Chrome/120.0.0.0 runs Win32/Agent.BY", ""),
            (
                "(tcp)://203[.]0.113.7:8443 (wss)://a[.]example/x",
                "203.0.113.7|8443 wss://a.example/x",
            ),
            (
                r"\\a[.]example@SSL\x 203.0.113.1-scanner C2-203.0.113[.]2",
                "a.example 203.0.113.1 203.0.113.2",
            ),
            (
                "http://a.example/x,http://b.example/y",
                "http://a.example/x http://b.example/y",
            ),
        ] {
            let found = extract(text)
                .found
                .into_iter()
                .filter(|found| found.doubt.is_none());
            let values = Vec::from_iter(found.filter_map(|found| found.indicator().value));
            assert_eq!(values.join(" "), expected, "{text}");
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
            text in r"([\[\]().:/@, -]|\[\.\]|\[://\]|://|\(tcp\)|hxxp|a\.com|1\.2\.3\.4|ї|\PC){0,24}",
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
