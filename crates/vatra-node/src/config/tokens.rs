//! Callers of the API: those that `node.toml` names, and those that `vatra token add` keeps in a file of its own.

use std::io;
use std::path::Path;

use serde::Deserialize;
use toml::Spanned;
use vatra_model::MemberCode;
use vatra_model::schema::enums::Tlp;

use super::error::ConfigError;
use super::source::{Source, one_of};
use super::{TOKENS_FILE, TokenConfig, TokenRole};

/// Most API tokens of one node, those of both files together.
const TOKENS_MAX: usize = 256;
/// Most characters of a token's name.
const TOKEN_NAME_CHARS_MAX: usize = 64;
/// Header of a token's section, the same in both files.
const HEADER: &str = "[[api.token]]";
/// What a new file begins with.
const FILE_COMMENT: &str =
    "# API tokens of this node, managed by `vatra token`. Only their SHA-256 hashes are stored.\n";

/// One `[[api.token]]` as written.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawToken {
    name: Spanned<String>,
    sha256: Spanned<String>,
    role: Spanned<String>,
    tlp: Option<Spanned<String>>,
    may_address: Option<Vec<MemberCode>>,
}

/// The tokens that commands have made: `tokens.toml`.
#[derive(Debug)]
pub struct TokensFile {
    source: Source,
    raw: Raw,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Raw {
    #[serde(default)]
    api: RawApi,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct RawApi {
    #[serde(default)]
    token: Vec<RawToken>,
}

impl TokensFile {
    /// Reads the file of a node directory; there are no tokens where there is no file.
    pub fn read(dir: &Path) -> Result<TokensFile, ConfigError> {
        let path = dir.join(TOKENS_FILE);
        let source = match Source::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Source { path, text: FILE_COMMENT.to_owned() },
            read => read.map_err(|source| ConfigError::Read { file: path, source })?,
        };
        TokensFile::parse(source)
    }

    fn parse(source: Source) -> Result<TokensFile, ConfigError> {
        let raw = source.deserialize()?;
        Ok(TokensFile { source, raw })
    }

    /// The text of the file.
    pub fn text(&self) -> &str {
        &self.source.text
    }

    /// Adds its tokens to those of `node.toml`. Each name may be there once: it tells callers apart.
    pub fn add_to(&self, tokens: &mut Vec<TokenConfig>) -> Result<(), ConfigError> {
        add_tokens(&self.source, &self.raw.api.token, tokens)
    }

    /// The file with one more token.
    pub fn with(self, token: &TokenConfig) -> Result<TokensFile, ConfigError> {
        let Source { path, mut text } = self.source;
        if !text.ends_with('\n') {
            text.push('\n');
        }
        text.push_str(&format!(
            "\n{HEADER}\nname = {}\nsha256 = \"{}\"\nrole = \"{}\"\ntlp = \"{}\"\n",
            toml::Value::from(token.name.as_str()),
            hex::encode(token.sha256),
            token.role.as_str(),
            token.tlp,
        ));
        if let Some(members) = &token.may_address {
            let codes: Vec<&str> = members.iter().map(MemberCode::as_str).collect();
            text.push_str(&format!("may_address = {}\n", toml::Value::from(codes)));
        }
        TokensFile::parse(Source { path, text })
    }

    /// The file without the token of this name; `None` if it has none, or not in a section of its own.
    pub fn without(&self, name: &str) -> Option<Result<TokensFile, ConfigError>> {
        let token = self.raw.api.token.iter().find(|token| token.name.get_ref() == name)?;
        let text = self.source.without_section(HEADER, None, &token.name.span())?;
        Some(TokensFile::parse(Source { path: self.source.path.clone(), text }))
    }
}

/// Adds the tokens of a file to those of others.
pub(super) fn add_tokens(source: &Source, raw: &[RawToken], tokens: &mut Vec<TokenConfig>) -> Result<(), ConfigError> {
    for raw in raw {
        let token = read_token(source, raw)?;
        if tokens.iter().any(|other| other.name == token.name) {
            return Err(source.error("api.token.name", &raw.name, "another token already has this name"));
        }
        if tokens.len() == TOKENS_MAX {
            let allowed = format!("a node can have at most {TOKENS_MAX} tokens, including those in {TOKENS_FILE}");
            return Err(source.error("api.token.name", &raw.name, allowed));
        }
        tokens.push(token);
    }
    Ok(())
}

fn read_token(source: &Source, raw: &RawToken) -> Result<TokenConfig, ConfigError> {
    let name =
        check_token_name(raw.name.get_ref()).map_err(|allowed| source.error("api.token.name", &raw.name, allowed))?;
    let mut sha256 = [0; 32];
    if hex::decode_to_slice(raw.sha256.get_ref(), &mut sha256).is_err() {
        let allowed = "expected the SHA-256 hash of the token as 64 hexadecimal characters, not the token itself";
        return Err(source.error("api.token.sha256", &raw.sha256, allowed));
    }
    let role = &raw.role;
    let role = TokenRole::parse(role.get_ref())
        .ok_or_else(|| source.error("api.token.role", role, one_of(TokenRole::NAMES)))?;
    let labels: Vec<&str> = Tlp::ALL.iter().map(|label| label.as_str()).collect();
    let tlp = source.enum_value("api.token.tlp", raw.tlp.as_ref(), Tlp::Green, Tlp::find, &labels)?;
    Ok(TokenConfig { name, sha256, role, tlp, may_address: raw.may_address.clone() })
}

/// The name of a token, or what a name may be.
pub fn check_token_name(name: &str) -> Result<String, String> {
    if name.is_empty() || name.chars().count() > TOKEN_NAME_CHARS_MAX || name.chars().any(char::is_control) {
        return Err(format!("expected 1 to {TOKEN_NAME_CHARS_MAX} printable characters"));
    }
    Ok(name.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token(name: &str) -> TokenConfig {
        TokenConfig {
            name: name.to_owned(),
            sha256: [7; 32],
            role: TokenRole::Operator,
            tlp: Tlp::Amber,
            may_address: None,
        }
    }

    #[test]
    fn tokens_round_trip_and_duplicate_names_are_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let file = TokensFile::read(dir.path()).unwrap();
        assert!(file.without("desk").is_none());
        let one = file.with(&token("desk \"7\" \\ ї")).unwrap();
        let text = one.text().to_owned();
        let two = one.with(&token("siem")).unwrap();
        let mut tokens = vec![token("admin")];
        two.add_to(&mut tokens).unwrap();
        assert_eq!(tokens, [token("admin"), token("desk \"7\" \\ ї"), token("siem")]);
        assert_eq!(two.without("siem").unwrap().unwrap().text(), text);
        let error = two.add_to(&mut vec![token("siem")]).unwrap_err().to_string();
        assert!(error.contains("tokens.toml:10: api.token.name = \"siem\": another token"), "{error}");
    }

    #[test]
    fn token_count_is_bounded() {
        let dir = tempfile::tempdir().unwrap();
        let mut tokens: Vec<_> = (0..TOKENS_MAX).map(|number| token(&number.to_string())).collect();
        let file = TokensFile::read(dir.path()).unwrap().with(&token("one more")).unwrap();
        let error = file.add_to(&mut tokens).unwrap_err().to_string();
        assert!(error.contains("at most 256 tokens"), "{error}");
    }
}
