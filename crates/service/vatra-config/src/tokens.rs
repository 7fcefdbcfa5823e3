//! API token definitions, from `node.toml` and from the `tokens.toml` file that `vatra token` manages.

use std::io;
use std::path::{Path, PathBuf};

use rustix::fs::{StatVfsMountFlags, statvfs};
use serde::Deserialize;
use toml::Spanned;
use vatra_api_types::Role;
use vatra_protocol::{MemberCode, WallMs};
use vatra_schema::draft::audience::FEDERATION;
use vatra_schema::enums::Tlp;

use super::error::ConfigError;
use super::schema::RawToken;
use super::text::{ConfigText, one_of};
use super::{HELPER_TOKEN_NAME, TOKENS_FILE, TokenConfig, TokenRole};
use crate::{NAME_CHARS_MAX, SSO_PREFIX, is_valid_name};

/// Maximum number of API tokens per node, across both files.
const TOKENS_MAX: usize = 256;
/// Header of a token's table in either file.
const HEADER: &str = "[[api.token]]";
/// Comment at the top of a new `tokens.toml`.
const FILE_COMMENT: &str =
    "# API tokens of this node, managed by `vatra token`. Only their SHA-256 hashes are stored.\n";

/// Contents of `tokens.toml`, which holds the tokens created with `vatra token add`.
#[derive(Debug)]
pub struct TokensFile {
    config: ConfigText,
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

/// A file that defines tokens, and the tokens that it listed when it was read.
#[derive(Clone, Debug)]
pub struct TokenSource {
    /// Path of the file.
    pub path: PathBuf,
    /// Whether the file is read-only or a symbolic link, as a mounted one is. Its original is maintained elsewhere, so
    /// commands do not edit it, and it outlives the node's disk.
    pub is_supplied: bool,
    /// The tokens, whether or not they are revoked.
    pub tokens: Vec<TokenConfig>,
}

impl TokenSource {
    /// Describes the file at `path`, which lists `tokens`.
    #[must_use]
    pub fn new(path: &Path, tokens: Vec<TokenConfig>) -> TokenSource {
        TokenSource {
            path: path.to_owned(),
            is_supplied: is_supplied(path),
            tokens,
        }
    }
}

fn is_supplied(path: &Path) -> bool {
    path.is_symlink() || is_read_only(path)
}

/// Returns whether the permissions or the file system of `path` allow nobody to write to it.
pub(crate) fn is_read_only(path: &Path) -> bool {
    let Ok(file) = path.metadata() else {
        return false;
    };

    let is_read_only_mount =
        statvfs(path).is_ok_and(|mount| mount.f_flag.contains(StatVfsMountFlags::RDONLY));
    file.permissions().readonly() || is_read_only_mount
}

impl TokensFile {
    /// Reads the tokens file at `path`. A missing file is treated as empty.
    pub fn read(path: &Path) -> Result<TokensFile, ConfigError> {
        let path = path.to_owned();
        let config = match ConfigText::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => ConfigText {
                path,
                text: FILE_COMMENT.to_owned(),
            },
            read => read.map_err(|source| ConfigError::Read { file: path, source })?,
        };
        TokensFile::parse(config)
    }

    fn parse(config: ConfigText) -> Result<TokensFile, ConfigError> {
        let raw = config.deserialize()?;
        Ok(TokensFile { config, raw })
    }

    /// Returns the text of the file.
    pub fn text(&self) -> &str {
        &self.config.text
    }

    /// Returns the path of the file.
    pub fn path(&self) -> &Path {
        &self.config.path
    }

    /// Returns whether commands must leave the file alone. See [`TokenSource::is_supplied`].
    pub fn is_supplied(&self) -> bool {
        is_supplied(self.path())
    }

    /// Like [`TokensFile::add_to`], but also returns this file's own tokens.
    pub fn load_into(&self, tokens: &mut Vec<TokenConfig>) -> Result<TokenSource, ConfigError> {
        let first = tokens.len();
        self.add_to(tokens)?;
        Ok(TokenSource::new(self.path(), tokens[first..].to_vec()))
    }

    /// Validates this file's tokens and appends them to `tokens`. Names identify clients, so duplicates are rejected.
    pub fn add_to(&self, tokens: &mut Vec<TokenConfig>) -> Result<(), ConfigError> {
        add_tokens(&self.config, &self.raw.api.token, tokens)
    }

    /// Returns the file with `token` appended.
    pub fn with(self, token: &TokenConfig) -> Result<TokensFile, ConfigError> {
        let ConfigText { path, mut text } = self.config;
        if !text.ends_with('\n') {
            text.push('\n');
        }

        text.push_str(&token.to_table());
        TokensFile::parse(ConfigText { path, text })
    }

    /// Returns the file without the token `name`, or `None` if that token has no `[[api.token]]` table of its own.
    pub fn without(&self, name: &str) -> Option<Result<TokensFile, ConfigError>> {
        let token = self
            .raw
            .api
            .token
            .iter()
            .find(|token| token.name.get_ref() == name)?;
        let text = self
            .config
            .without_section(HEADER, None, &token.name.span())?;
        Some(TokensFile::parse(ConfigText {
            path: self.config.path.clone(),
            text,
        }))
    }
}

impl TokenConfig {
    /// Returns the key of a setting that the token's role cannot have, with the reason and the remedy.
    #[must_use]
    pub fn excessive_permission(&self) -> Option<(&'static str, &'static str)> {
        if self.role != TokenRole::Constituent {
            None
        } else if self.tlp > Tlp::Green {
            let reason = "a constituent reads no sealed alert; use clear or green, and pass stricter alerts on by hand";
            Some(("tlp", reason))
        } else if self.exercises {
            Some(("exercises", "a constituent reads no exercise; omit this"))
        } else if self.may_address.is_some() {
            Some(("may_address", "a constituent writes nothing; omit this"))
        } else {
            None
        }
    }

    /// Returns the token as an `[[api.token]]` table.
    fn to_table(&self) -> String {
        let mut text = String::new();
        text.push_str(&format!(
            "\n{HEADER}\nname = {}\nsha256 = \"{}\"\nrole = \"{}\"\ntlp = \"{}\"\n",
            toml::Value::from(self.name.as_str()),
            hex::encode(self.sha256),
            self.role.as_str(),
            self.tlp,
        ));

        if let Some(members) = &self.may_address {
            let codes: Vec<&str> = members.iter().map(MemberCode::as_str).collect();
            text.push_str(&format!("may_address = {}\n", toml::Value::from(codes)));
        } else if self.role == TokenRole::AlarmSender {
            text.push_str(&format!("may_address = [\"{FEDERATION}\"]\n"));
        }
        if self.exercises {
            text.push_str("exercises = true\n");
        }

        for (key, time) in [("created", self.created), ("expires", self.expires)] {
            text.extend(time.map(|time| format!("{key} = \"{time}\"\n")));
        }
        text
    }
}

/// Validates `raw` and appends it to `tokens`, rejecting duplicate names and more than `TOKENS_MAX` tokens.
pub(crate) fn add_tokens(
    config: &ConfigText,
    raw: &[RawToken],
    tokens: &mut Vec<TokenConfig>,
) -> Result<(), ConfigError> {
    for raw in raw {
        let token = read_token(config, raw)?;
        if tokens.iter().any(|other| other.name == token.name) {
            return Err(config.error(
                "api.token.name",
                &raw.name,
                "another token already has this name",
            ));
        }

        if tokens.len() == TOKENS_MAX {
            let allowed = format!(
                "a node can have at most {TOKENS_MAX} tokens, including those in {TOKENS_FILE}"
            );
            return Err(config.error("api.token.name", &raw.name, allowed));
        }

        tokens.push(token);
    }

    Ok(())
}

fn read_token(config: &ConfigText, raw: &RawToken) -> Result<TokenConfig, ConfigError> {
    let name = check_token_name(raw.name.get_ref())
        .map_err(|allowed| config.error("api.token.name", &raw.name, allowed))?;
    let sha256 = parse_token_hash(raw.sha256.get_ref())
        .map_err(|allowed| config.error("api.token.sha256", &raw.sha256, allowed))?;

    let (role, tlp) =
        read_permissions(config, "api.token", &Role::ALL, &raw.role, raw.tlp.as_ref())?;
    let time = |key: &str, raw: Option<&Spanned<String>>| {
        let invalid =
            |raw| config.error(key, raw, "expected a time such as \"2027-06-30T00:00:00Z\"");
        raw.map(|raw| WallMs::parse(raw.get_ref()).ok_or_else(|| invalid(raw)))
            .transpose()
    };
    let created = time("api.token.created", raw.created.as_ref())?;
    let expires = time("api.token.expires", raw.expires.as_ref())?;

    let may_address = match &raw.may_address {
        Some(names) => parse_may_address(names.get_ref())
            .map_err(|allowed| config.error("api.token.may_address", names, allowed))?,
        None => default_may_address(role),
    };

    let token = TokenConfig {
        name,
        sha256,
        role,
        tlp,
        may_address,
        exercises: raw.exercises,
        created,
        expires,
    };
    if let Some((key, reason)) = token.excessive_permission() {
        return Err(config.error(&format!("api.token.{key}"), &raw.role, reason));
    }

    Ok(token)
}

/// Validates the keys `role` and `tlp` of the table `table`, in which only the roles `allowed` are valid.
pub(crate) fn read_permissions(
    config: &ConfigText,
    table: &str,
    allowed: &[Role],
    role: &Spanned<String>,
    tlp: Option<&Spanned<String>>,
) -> Result<(TokenRole, Tlp), ConfigError> {
    let names = Vec::from_iter(allowed.iter().map(|role| role.as_str()));
    let invalid = || config.error(&format!("{table}.role"), role, one_of(&names));
    let role = TokenRole::parse(role.get_ref())
        .filter(|role| allowed.contains(&Role::from(*role)))
        .ok_or_else(invalid)?;

    let labels: Vec<&str> = Tlp::ALL.iter().map(|label| label.as_str()).collect();
    Ok((
        role,
        config.enum_value(&format!("{table}.tlp"), tlp, Tlp::Green, Tlp::find, &labels)?,
    ))
}

/// Parses the members that a token may address. Returns `None` for `@federation`, which sets no limit.
///
/// # Errors
/// Returns a description of the valid values.
pub fn parse_may_address(names: &[String]) -> Result<Option<Vec<MemberCode>>, &'static str> {
    if names == [FEDERATION] {
        return Ok(None);
    }

    let codes: Result<_, _> = names.iter().map(|name| name.parse()).collect();
    codes
        .map(Some)
        .map_err(|_| "expected member codes such as LT, or only @federation")
}

/// Returns the other members that a token with `role` may address unless it names any. `None` sets no limit.
#[must_use]
pub fn default_may_address(role: TokenRole) -> Option<Vec<MemberCode>> {
    // Such a token is kept on a monitoring host, whose intruder must not be able to page other countries.
    (role == TokenRole::AlarmSender).then(Vec::new)
}

/// Parses the SHA-256 hash of a token. The error describes the valid values.
pub fn parse_token_hash(text: &str) -> Result<[u8; 32], &'static str> {
    let mut sha256 = [0; 32];
    hex::decode_to_slice(text, &mut sha256).map_err(|_| {
        "expected the SHA-256 hash of the token as 64 hexadecimal characters, not the token itself"
    })?;
    Ok(sha256)
}

/// Validates a token name. The error describes the valid names.
pub fn check_token_name(name: &str) -> Result<String, String> {
    if !is_valid_name(name) {
        return Err(format!(
            "expected 1 to {NAME_CHARS_MAX} printable characters"
        ));
    }
    if name.starts_with(SSO_PREFIX) || name == HELPER_TOKEN_NAME {
        return Err(format!(
            "{HELPER_TOKEN_NAME:?} and names that start with {SSO_PREFIX:?} are reserved"
        ));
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
            exercises: false,
            created: Some(WallMs(1_700_000_000_123)),
            expires: None,
        }
    }

    #[test]
    fn alarm_sender_addresses_only_its_own_member_by_default() {
        let read = |text: String| {
            let path = PathBuf::new();
            let mut tokens = Vec::new();
            TokensFile::parse(ConfigText { path, text })?.add_to(&mut tokens)?;
            Ok::<_, ConfigError>(tokens.remove(0))
        };
        let table = |role: &str, setting: &str| {
            let sha256 = "07".repeat(32);
            format!("{HEADER}\nname = 'a'\nsha256 = '{sha256}'\nrole = '{role}'\n{setting}")
        };

        let lt = "LT".parse().unwrap();
        for (role, setting, expected) in [
            ("alarm-sender", "", Some(vec![])),
            ("alarm-sender", "may_address = ['LT']", Some(vec![lt])),
            ("alarm-sender", "may_address = ['@federation']", None),
            ("contributor", "", None),
        ] {
            let token = read(table(role, setting)).unwrap();
            assert_eq!(token.may_address, expected, "{role} {setting}");
            assert_eq!(read(token.to_table()).unwrap(), token);
        }

        read(table("alarm-sender", "may_address = ['LT', '@federation']")).unwrap_err();
    }

    #[test]
    fn tokens_round_trip_and_duplicate_names_are_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let file = TokensFile::read(&dir.path().join(TOKENS_FILE)).unwrap();
        assert!(file.without("desk").is_none());

        let one = file.with(&token("desk \"7\" \\ ї")).unwrap();
        let text = one.text().to_owned();
        let two = one.with(&token("siem")).unwrap();
        let mut tokens = vec![token("admin")];
        two.add_to(&mut tokens).unwrap();
        assert_eq!(
            tokens,
            [token("admin"), token("desk \"7\" \\ ї"), token("siem")]
        );
        assert_eq!(two.without("siem").unwrap().unwrap().text(), text);

        let error = two
            .add_to(&mut vec![token("siem")])
            .unwrap_err()
            .to_string();
        assert!(
            error.contains("tokens.toml:11: api.token.name: another token"),
            "{error}"
        );
    }

    #[test]
    fn linked_or_read_only_file_is_supplied() {
        use std::fs::{self, Permissions};
        use std::os::unix::fs::{PermissionsExt, symlink};

        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join(TOKENS_FILE);
        assert!(!is_supplied(&file));
        fs::write(&file, "").unwrap();
        assert!(!is_supplied(&file));

        let link = dir.path().join("link");
        symlink(&file, &link).unwrap();
        assert!(is_supplied(&link));

        fs::set_permissions(&file, Permissions::from_mode(0o440)).unwrap();
        assert!(is_supplied(&file));
    }

    #[test]
    fn token_count_is_bounded() {
        let dir = tempfile::tempdir().unwrap();
        let mut tokens: Vec<_> = (0..TOKENS_MAX)
            .map(|number| token(&number.to_string()))
            .collect();
        let file = TokensFile::read(&dir.path().join(TOKENS_FILE))
            .unwrap()
            .with(&token("one more"))
            .unwrap();
        let error = file.add_to(&mut tokens).unwrap_err().to_string();
        assert!(error.contains("at most 256 tokens"), "{error}");
    }
}
