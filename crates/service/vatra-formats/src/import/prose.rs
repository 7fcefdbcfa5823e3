//! The rules by which TLP labels and PAP levels are told from the text around them.

/// Returns `text` in lower case, with Latin letters in place of their look-alikes, and without invisible characters.
///
/// Somebody who switches between keyboard layouts types `ТLР` with two Cyrillic letters, and cannot see that.
pub(super) fn fold(text: &str) -> String {
    /// Distance from a printable ASCII character to its full-width form.
    const FULL_WIDTH_OFFSET: u32 = 0xfee0;

    if text.is_ascii() {
        return text.to_ascii_lowercase();
    }

    // Each pair is a Cyrillic and a Greek letter whose capitals look like the Latin one.
    let latin = |c: char| match c {
        '\u{430}' | '\u{3b1}' => Some('a'),
        '\u{432}' | '\u{3b2}' => Some('b'),
        '\u{441}' => Some('c'),
        '\u{435}' | '\u{3b5}' => Some('e'),
        '\u{43d}' | '\u{3b7}' => Some('h'),
        '\u{456}' | '\u{3b9}' => Some('i'),
        '\u{43c}' | '\u{3bc}' => Some('m'),
        '\u{3bd}' => Some('n'),
        '\u{440}' | '\u{3c1}' => Some('p'),
        '\u{455}' => Some('s'),
        '\u{442}' | '\u{3c4}' => Some('t'),
        '\u{ff01}'..='\u{ff5e}' => char::from_u32(u32::from(c) - FULL_WIDTH_OFFSET),
        '\u{a0}' | '\u{2000}'..='\u{200a}' | '\u{202f}' => Some(' '),
        '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}' => None,
        _ => Some(c),
    };
    let lower = text.chars().flat_map(char::to_lowercase);
    lower.filter_map(latin).collect()
}

/// Returns `text` without file paths and the paths of links, which an attacker can choose to stay off the blocklists.
pub(super) fn without_paths(text: &str) -> String {
    let text = text.replace("[.]", ".").replace("[:]", ":");

    let mut prose = String::with_capacity(text.len());
    for field in text.split_inclusive(|c: char| c.is_whitespace() || matches!(c, ',' | ';' | '|')) {
        match path_start(field) {
            Some(at) => {
                prose.push_str(&field[..=at]);
                prose.push(' ');
            }
            None => prose.push_str(field),
        }
    }

    prose
}

/// Returns the offset of the slash or backslash that starts a path in `field`.
fn path_start(field: &str) -> Option<usize> {
    // Two slashes start a comment.
    if field.starts_with('/') && !field.starts_with("//") {
        return Some(0);
    }
    if let Some(at) = field.find(":\\") {
        return Some(at + 1);
    }

    // A slash that follows no scheme or host separates labels, as in "TLP:GREEN/PAP:RED".
    let host = [field.find("://"), field.find('.')]
        .into_iter()
        .flatten()
        .min()?;
    Some(host + field[host..].find('/')?)
}

/// Returns whether `c` can stand between "tlp" or "pap" and its colour.
pub(super) fn is_separator(c: char) -> bool {
    !c.is_alphanumeric() && !matches!(c, '/' | '\\' | '.' | ',' | ';' | '|')
}

/// Returns whether the text `after` a colour makes it part of a name, such as `pap-red.example` or `tlp_red_notes.pdf`.
pub(super) fn continues_name(after: &str) -> bool {
    let is_part = |c: char| c.is_alphanumeric() || matches!(c, '.' | '@' | '-' | '_');
    let rest = after.split(|c| !is_part(c)).next().unwrap_or_default();

    // Without a dot, "TLP-AMBER-internal" is still a label.
    rest.trim_end_matches('.').contains(['.', '@'])
}

/// Returns the words of a file's name as prose, so that `Report_TLPAmber.csv` mentions `tlp amber`.
pub(super) fn name_as_prose(name: &str) -> String {
    let name = fold(name).replace("%20", " ").replace("%3a", " ");
    let words = name.replace(|c: char| !c.is_alphanumeric(), " ");
    words.replace("tlp", " tlp ")
}
