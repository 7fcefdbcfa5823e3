//! Parsing of `node.toml`: schema, defaults, and validation with source locations.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use toml::Spanned;
use vatra_egress::allowlist::Destination;
use vatra_formats::export::blocklist::{self, ValueSet};
use vatra_protocol::certificate::{LATER_CERTIFICATE_BYTES_MAX, SignedCertificate};
use vatra_protocol::charter::Charter;
use vatra_protocol::{MemberCode, NodeKey};
use vatra_transport::{DialAddress, Proxy};

use super::error::ConfigError;
use super::layout::STORE_DIR;
use super::schema::{self, Integer, Raw, RawPeer, RawTls};
use super::text::ConfigText;
use super::tokens::add_tokens;
use super::values::{EngineKind, LogLevel, PeerDiscovery};
use super::{
    ApiConfig, CHARTER_FILE, CONFIG_FILE, FallbackSettings, KEY_FILE, LimitsConfig, MeshConfig,
    PeerConfig, ProxySetting, StoreConfig, TlsConfig, TokenConfig,
};
use crate::keys::Purpose;
use crate::{TOKENS_FILE, Tls, TlsFiles, TokenSource, TokensFile};

/// Maximum number of configured peers.
const PEERS_MAX: usize = 256;
/// Error message for an invalid socket address.
const EXPECTED_ADDRESS: &str =
    "expected an IP address and a non-zero port, such as 127.0.0.1:4100 or [::1]:4100";

/// `node.toml` with a valid structure. Each accessor validates its own values.
#[derive(Debug)]
pub struct ConfigFile {
    config: ConfigText,
    raw: Raw,
}

const EXPECTED_MEMBER: &str = "expected a member code, such as UA";

/// Validated contents of the `[node]` section.
#[derive(Debug)]
pub struct Identity {
    pub name: String,
    pub member: MemberCode,
    pub site: String,
    pub certificate: SignedCertificate,
    pub key_file: PathBuf,
    pub charter_file: PathBuf,
}

impl ConfigFile {
    /// Reads the `node.toml` of a node directory and checks its structure.
    pub fn read(dir: &Path) -> Result<ConfigFile, ConfigError> {
        let path = dir.join(CONFIG_FILE);
        let config = ConfigText::read(&path).map_err(|error| match error.kind() {
            std::io::ErrorKind::NotFound => ConfigError::NoNode { file: path },
            _ => ConfigError::Read {
                file: path,
                source: error,
            },
        })?;
        Ok(ConfigFile {
            raw: config.deserialize()?,
            config,
        })
    }

    /// Parses configuration text and checks its structure. `path` is used only in error messages.
    pub fn parse(path: PathBuf, text: String) -> Result<ConfigFile, ConfigError> {
        let config = ConfigText { path, text };
        Ok(ConfigFile {
            raw: config.deserialize()?,
            config,
        })
    }

    /// Returns the text of the file.
    pub fn text(&self) -> &str {
        &self.config.text
    }

    /// Returns the address of the plaintext API listener.
    pub fn api_listen(&self) -> Result<SocketAddr, ConfigError> {
        self.address("api.listen", &self.raw.api.listen)
    }

    /// Returns the `[node]` section, after checking that the name, site and member match the certificate.
    pub fn identity(&self) -> Result<Identity, ConfigError> {
        let node = &self.raw.node;
        let certificate = self.certificate("node.certificate", &node.certificate)?;
        let certified = certificate.certificate();
        let name = self.name("node.name", "node", &node.name, &certified.node)?;
        let site = self.name("node.site", "site", &node.site, &certified.site)?;
        let member: MemberCode = match node.member.get_ref().parse() {
            Ok(member) if member == certified.member => member,
            Ok(_) => {
                let allowed = format!("the certificate is for member {}", certified.member);
                return Err(self.error("node.member", &node.member, allowed));
            }
            Err(_) => return Err(self.error("node.member", &node.member, EXPECTED_MEMBER)),
        };

        let key_file = self.file_name("node.key_file", node.key_file.as_ref(), KEY_FILE)?;
        let charter_file = self.file_name(
            "node.charter_file",
            node.charter_file.as_ref(),
            CHARTER_FILE,
        )?;
        Ok(Identity {
            name,
            member,
            site,
            key_file,
            charter_file,
            certificate,
        })
    }

    /// Returns the `[mesh]` section, resolving relative paths against `dir`.
    pub fn mesh(&self, dir: &Path) -> Result<MeshConfig, ConfigError> {
        let mesh = &self.raw.mesh;
        // The settings of the fallback are validated even if it is disabled.
        let fallback = self.fallback(dir)?;
        let has_fallback = mesh.fallback.unwrap_or(true);

        Ok(MeshConfig {
            announces_lan: mesh.announce_lan.unwrap_or(true),
            is_metered: mesh.metered.unwrap_or(false),
            fallback: has_fallback.then_some(fallback),
            listen: self.address("mesh.listen", &mesh.listen)?,
            peers: self.config.enum_value(
                "mesh.peers",
                mesh.peers.as_ref(),
                PeerDiscovery::Charter,
                PeerDiscovery::parse,
                PeerDiscovery::NAMES,
            )?,
        })
    }

    fn fallback(&self, dir: &Path) -> Result<FallbackSettings, ConfigError> {
        let mesh = &self.raw.mesh;
        let proxy_url = self.config.secret(
            "mesh.proxy",
            mesh.proxy.as_ref(),
            mesh.proxy_file.as_ref(),
            dir,
        )?;
        let proxy = match &proxy_url {
            None => ProxySetting::Environment,
            Some(url) if url.get_ref().is_empty() => ProxySetting::Disabled,
            Some(url) => match Proxy::new(url.get_ref(), &mesh.no_proxy.join(",")) {
                Ok(proxy) => ProxySetting::Configured(Box::new(proxy)),
                Err(error) => return Err(self.error("mesh.proxy", url, error)),
            },
        };

        let mut reverse_proxies = Vec::new();
        for raw in &mesh.reverse_proxies {
            let Ok(address) = raw.get_ref().parse() else {
                return Err(self.error("mesh.reverse_proxies", raw, "expected an IP address"));
            };
            reverse_proxies.push(address);
        }

        let mut tls = None;
        if let Some(raw) = &mesh.tls {
            let files = TlsFiles {
                certificate: dir.join(&raw.certificate_file),
                key: dir.join(&raw.key_file),
                client_ca: None,
            };
            tls = Some(TlsConfig {
                listen: self.address("mesh.tls.listen", &raw.listen)?,
                certificate: Arc::new(Tls::open(files)),
            });
        }

        Ok(FallbackSettings {
            proxy,
            ca_file: mesh.ca_file.as_ref().map(|file| dir.join(file)),
            reverse_proxies,
            tls,
        })
    }

    /// Returns the `[api]` section, resolving relative paths against `dir`.
    ///
    /// Only lab nodes may serve plaintext on a non-loopback address.
    pub fn api(&self, dir: &Path, purpose: Purpose) -> Result<ApiConfig, ConfigError> {
        let api = &self.raw.api;
        let listen = self.api_listen()?;
        if !listen.ip().is_loopback() && purpose != Purpose::Lab {
            let allowed = "expected a loopback address, because this port has no TLS; to serve remote clients, configure \
                 [api.tls]";
            return Err(self.error("api.listen", &api.listen, allowed));
        }

        let tls = match &api.tls {
            Some(raw) => Some(self.tls(dir, raw)?),
            None => None,
        };

        // Without this check, a missing mount would leave the node running and every client rejected.
        let tokens_file = self.tokens_file(dir)?;
        if let Some(raw) = &api.tokens_file
            && let Err(error) = std::fs::metadata(&tokens_file)
        {
            return Err(self.error("api.tokens_file", raw, error));
        }

        let mut tokens = self.tokens()?;
        let inline_tokens = TokenSource::new(&self.config.path, tokens.clone());
        let file_tokens = TokensFile::read(&tokens_file)?.load_into(&mut tokens)?;
        if let Some(raw) = &api.tokens_file
            && tokens.is_empty()
        {
            let allowed = "the file lists no token, so every client would be rejected; add one with `vatra token add`";
            return Err(self.error("api.tokens_file", raw, allowed));
        }

        let origins = api
            .origins
            .iter()
            .map(|origin| self.origin(origin))
            .collect::<Result<_, _>>()?;
        let oidc = match &api.oidc {
            Some(raw) => Some(Arc::new(super::oidc::read(&self.config, raw, dir)?)),
            None => None,
        };
        let session_hours = self.number(
            "api.session_hours",
            api.session_hours.as_ref(),
            schema::SESSION_HOURS,
        )?;

        Ok(ApiConfig {
            listen,
            tls,
            tokens,
            inline_tokens,
            file_tokens,
            origins,
            oidc,
            session_hours,
            revoked_tokens: Vec::new(),
            revoked_people: Default::default(),
            revoked_hashes: Default::default(),
        })
    }

    /// Returns the tokens defined in `[[api.token]]` tables.
    pub fn tokens(&self) -> Result<Vec<TokenConfig>, ConfigError> {
        let mut tokens = Vec::new();
        add_tokens(&self.config, &self.raw.api.token, &mut tokens)?;
        Ok(tokens)
    }

    /// Returns the path of the tokens file of the node in `dir`.
    pub fn tokens_file(&self, dir: &Path) -> Result<PathBuf, ConfigError> {
        let raw = self.raw.api.tokens_file.as_ref();
        Ok(dir.join(self.file_name("api.tokens_file", raw, TOKENS_FILE)?))
    }

    /// Returns the path of the site file of the node in `dir`, if it has one.
    pub(crate) fn site_file(&self, dir: &Path) -> Result<Option<PathBuf>, ConfigError> {
        let Some(raw) = &self.raw.node.site_file else {
            return Ok(None);
        };

        let name = self.file_name("node.site_file", Some(raw), "")?;
        Ok(Some(dir.join(name)))
    }

    /// Returns the `[api.tls]` section.
    ///
    /// Invalid certificate files are not a configuration error, because a half-finished renewal must not stop the node.
    fn tls(&self, dir: &Path, raw: &RawTls) -> Result<TlsConfig, ConfigError> {
        let listen = self.address("api.tls.listen", &raw.listen)?;
        let path = |name: &Spanned<String>| dir.join(name.get_ref());
        let files = TlsFiles {
            certificate: path(&raw.certificate_file),
            key: path(&raw.key_file),
            client_ca: raw.client_ca_file.as_ref().map(path),
        };
        Ok(TlsConfig {
            listen,
            certificate: Arc::new(Tls::open(files)),
        })
    }

    /// Validates an origin in the form that browsers send: lower case, with nothing after the host and port.
    fn origin(&self, raw: &Spanned<String>) -> Result<String, ConfigError> {
        let origin = raw.get_ref();
        let host = origin
            .strip_prefix("https://")
            .or_else(|| origin.strip_prefix("http://"))
            .unwrap_or_default();
        let is_valid = |byte: u8| {
            byte.is_ascii_lowercase() || byte.is_ascii_digit() || b".-:[]".contains(&byte)
        };
        if host.is_empty() || !host.bytes().all(is_valid) {
            return Err(self.error(
                "api.origins",
                raw,
                "expected an origin such as https://console.example",
            ));
        }

        Ok(origin.clone())
    }

    /// Returns the `[store]` section of the node in `dir`.
    pub fn store(&self, dir: &Path) -> Result<StoreConfig, ConfigError> {
        let store = &self.raw.store;
        let engine = store.engine.as_ref();
        Ok(StoreConfig {
            path: dir.join(STORE_DIR),
            engine: self.config.enum_value(
                "store.engine",
                engine,
                EngineKind::Redb,
                EngineKind::parse,
                EngineKind::NAMES,
            )?,
            cache_mib: self.number(
                "store.cache_mib",
                store.cache_mib.as_ref(),
                schema::CACHE_MIB,
            )?,
        })
    }

    /// Returns the peers defined in `[[peer]]` tables. Rejects duplicates and `own`, this node's key.
    pub fn peers(&self, own: NodeKey) -> Result<Vec<PeerConfig>, ConfigError> {
        let mut peers: Vec<PeerConfig> = Vec::new();
        for raw in &self.raw.peer {
            let certificate = self.certificate("peer.certificate", &raw.certificate)?;
            let key = certificate.certificate().key;
            let invalid = |problem: &str| self.error("peer.certificate", &raw.certificate, problem);
            if key == own {
                return Err(invalid("a node cannot be its own peer"));
            }
            if peers
                .iter()
                .any(|peer| peer.certificate.certificate().key == key)
            {
                return Err(invalid("another [[peer]] has the same node key"));
            }
            if peers.len() == PEERS_MAX {
                return Err(invalid(&format!("at most {PEERS_MAX} peers are allowed")));
            }

            let address = match &raw.address {
                Some(text) => Some(self.parsed("peer.address", text)?),
                None => None,
            };
            let dial = raw.dial.as_ref().is_none_or(|dial| *dial.get_ref());
            peers.push(PeerConfig {
                certificate,
                address,
                dial,
            });
        }

        Ok(peers)
    }

    /// Returns the file's text with the certificate, address and dial flag of peer `key` replaced, or `None` if there
    /// is no such peer.
    ///
    /// The rest of the file is preserved.
    pub fn with_peer_changed(
        &self,
        key: NodeKey,
        certificate: &str,
        address: Option<&DialAddress>,
        dial: bool,
    ) -> Option<String> {
        let peer = self.raw_peer(key)?;
        let mut changes = vec![(peer.certificate.span(), format!("\"{certificate}\""))];
        match (&peer.address, address) {
            (Some(existing), Some(address)) => {
                changes.push((existing.span(), format!("\"{address}\"")))
            }
            (None, Some(address)) => changes[0].1.push_str(&format!("\naddress = \"{address}\"")),
            (_, None) => {}
        }

        match &peer.dial {
            Some(existing) => changes.push((existing.span(), dial.to_string())),
            None if dial => {}
            None => changes.last_mut()?.1.push_str("\ndial = false"),
        }

        Some(self.config.with_changes(changes))
    }

    /// Returns the file's text with the node's certificate and key file replaced. The rest of the file is preserved.
    pub fn with_key(&self, certificate: &str, key_file: &str) -> String {
        let node = &self.raw.node;
        let mut changes = vec![(node.certificate.span(), format!("\"{certificate}\""))];
        match &node.key_file {
            Some(existing) => changes.push((existing.span(), format!("\"{key_file}\""))),
            None => changes[0]
                .1
                .push_str(&format!("\nkey_file = \"{key_file}\"")),
        }

        self.config.with_changes(changes)
    }

    /// Returns the file's text without peer `key`, or `None` if that peer has no `[[peer]]` table of its own.
    pub fn without_peer(&self, key: NodeKey, comment: &str) -> Option<String> {
        self.config.without_section(
            "[[peer]]",
            Some(comment),
            &self.raw_peer(key)?.certificate.span(),
        )
    }

    fn raw_peer(&self, key: NodeKey) -> Option<&RawPeer> {
        let has_key = |raw: &&RawPeer| {
            decode_certificate(raw.certificate.get_ref())
                .is_ok_and(|signed| signed.certificate().key == key)
        };
        self.raw.peer.iter().find(has_key)
    }

    /// Returns the `[limits]` section, with defaults for omitted keys.
    pub fn limits(&self) -> Result<LimitsConfig, ConfigError> {
        let limits = &self.raw.limits;
        let rate = limits.origin_entries_per_second.as_ref();
        Ok(LimitsConfig {
            links: self.number("limits.links", limits.links.as_ref(), schema::LINKS)?,
            origin_entries_per_second: self.number(
                "limits.origin_entries_per_second",
                rate,
                schema::ORIGIN_RATE,
            )?,
            subscribers: self.number(
                "limits.subscribers",
                limits.subscribers.as_ref(),
                schema::SUBSCRIBERS,
            )?,
            bundle_mib: self.number(
                "limits.bundle_mib",
                limits.bundle_mib.as_ref(),
                schema::BUNDLE_MIB,
            )?,
        })
    }

    /// Returns the `[attention]` section.
    pub(crate) fn attention(&self) -> Result<super::AttentionConfig, ConfigError> {
        let schema::RawAttention {
            flash_deadline_s: flash,
            priority_deadline_s: priority,
        } = &self.raw.attention;
        Ok(super::AttentionConfig {
            flash_deadline_s: self.number(
                "attention.flash_deadline_s",
                flash.as_ref(),
                schema::FLASH_DEADLINE,
            )?,
            priority_deadline_s: self.number(
                "attention.priority_deadline_s",
                priority.as_ref(),
                schema::PRIORITY_DEADLINE,
            )?,
        })
    }

    /// Returns `sealing.hold`, the members from which sealed records are withheld.
    ///
    /// Unknown codes are rejected, because a typing error would otherwise silently have no effect.
    pub(crate) fn hold(
        &self,
        own: MemberCode,
        charter: &Charter,
    ) -> Result<Vec<MemberCode>, ConfigError> {
        let was_member = |code| {
            charter
                .epochs()
                .iter()
                .any(|signed| signed.epoch().member(code).is_some())
        };

        let mut members = Vec::new();
        for raw in &self.raw.sealing.hold {
            match raw.get_ref().parse() {
                Ok(code) if code != own && was_member(code) => members.push(code),
                _ => {
                    let allowed = "expected the code of another member of the federation";
                    return Err(self.error("sealing.hold", raw, allowed));
                }
            }
        }
        Ok(members)
    }

    /// Returns `backup.recipients`.
    pub(crate) fn backup_recipients(&self) -> Result<super::BackupRecipients, ConfigError> {
        let mut recipients = super::BackupRecipients::default();
        for raw in &self.raw.backup.recipients {
            recipients
                .add(raw.get_ref())
                .map_err(|error| self.error("backup.recipients", raw, error))?;
        }
        Ok(recipients)
    }

    /// Returns this configuration without the settings that require a file of secrets or tokens.
    pub(crate) fn without_supplied_files(mut self) -> ConfigFile {
        self.raw.api.tokens_file = None;
        self.raw.mesh.proxy_file = None;
        if let Some(oidc) = &mut self.raw.api.oidc {
            oidc.client_secret_file = None;
        }
        self
    }

    /// Returns the paths of the TLS files, the secret files and `api.tokens_file`, as they are written in the file.
    pub fn referenced_files(&self) -> impl Iterator<Item = &Path> {
        let Raw { api, mesh, .. } = &self.raw;

        let mut files: Vec<&String> = Vec::new();
        files.extend(api.tokens_file.as_ref().map(Spanned::get_ref));
        if let Some(tls) = &api.tls {
            files.push(tls.certificate_file.get_ref());
            files.push(tls.key_file.get_ref());
            files.extend(tls.client_ca_file.as_ref().map(Spanned::get_ref));
        }
        if let Some(tls) = &mesh.tls {
            files.push(&tls.certificate_file);
            files.push(&tls.key_file);
        }
        files.extend(&mesh.ca_file);
        files.extend(mesh.proxy_file.as_ref().map(Spanned::get_ref));
        if let Some(oidc) = &api.oidc {
            files.extend(&oidc.ca_file);
            files.extend(oidc.client_secret_file.as_ref().map(Spanned::get_ref));
        }

        files.into_iter().map(Path::new)
    }

    /// Returns `sinks.allow`, if it is set.
    pub(crate) fn allowed_destinations(&self) -> Result<Option<Vec<Destination>>, ConfigError> {
        let Some(allow) = &self.raw.sinks.allow else {
            return Ok(None);
        };

        let mut destinations = Vec::new();
        for raw in allow {
            destinations.push(self.parsed("sinks.allow", raw)?);
        }
        Ok(Some(destinations))
    }

    /// Returns the `[blocklists]` section.
    pub(crate) fn blocklists(&self) -> Result<blocklist::Settings, ConfigError> {
        let raw = &self.raw.blocklists;
        let values = |key: &str, entries: &[Spanned<String>]| {
            let parse = |entry: &Spanned<String>| {
                let allowed = "expected an address, network, domain name, URL or hash";
                ValueSet::parse_entry(entry.get_ref())
                    .ok_or_else(|| self.error(key, entry, allowed))
            };
            entries.iter().map(parse).collect::<Result<ValueSet, _>>()
        };

        let members = |key: &str, codes: &[Spanned<String>]| {
            let parse = |code: &Spanned<String>| {
                let invalid = |_| self.error(key, code, EXPECTED_MEMBER);
                code.get_ref().parse().map_err(invalid)
            };
            codes.iter().map(parse).collect::<Result<Vec<_>, _>>()
        };

        Ok(blocklist::Settings {
            allow: values("blocklists.allow", &raw.allow)?,
            warninglist_overrides: values(
                "blocklists.warninglist_overrides",
                &raw.warninglist_overrides,
            )?,
            members: match &raw.members {
                Some(codes) => Some(members("blocklists.members", codes)?),
                None => None,
            },
            budget_exempt: members("blocklists.budget_exempt", &raw.budget_exempt)?,
            budget_values: self.number(
                "blocklists.budget_values",
                raw.budget_values.as_ref(),
                schema::BUDGET_VALUES,
            )?,
            budget_addresses: self.number(
                "blocklists.budget_addresses",
                raw.budget_addresses.as_ref(),
                schema::BUDGET_ADDRESSES,
            )?,
            ip_lifetime_days: self.number(
                "blocklists.ip_lifetime_days",
                raw.ip_lifetime_days.as_ref(),
                schema::IP_LIFETIME,
            )?,
            domain_lifetime_days: self.number(
                "blocklists.domain_lifetime_days",
                raw.domain_lifetime_days.as_ref(),
                schema::NAME_LIFETIME,
            )?,
            url_lifetime_days: self.number(
                "blocklists.url_lifetime_days",
                raw.url_lifetime_days.as_ref(),
                schema::NAME_LIFETIME,
            )?,
        })
    }

    /// Returns the log level from the `[log]` section.
    pub fn log_level(&self) -> Result<LogLevel, ConfigError> {
        self.config.enum_value(
            "log.level",
            self.raw.log.level.as_ref(),
            LogLevel::Info,
            LogLevel::parse,
            LogLevel::NAMES,
        )
    }

    /// Returns an error located at `node.key_file`, or `None` if that is not set.
    pub(crate) fn key_file_error(&self, problem: &std::io::Error) -> Option<ConfigError> {
        let raw = self.raw.node.key_file.as_ref()?;
        Some(self.error(
            "node.key_file",
            raw,
            format!("failed to read the key file: {problem}"),
        ))
    }

    /// Returns an error located at `node.certificate`.
    pub(crate) fn certificate_error(&self, allowed: &str) -> ConfigError {
        self.error("node.certificate", &self.raw.node.certificate, allowed)
    }

    fn name(
        &self,
        key: &str,
        field: &'static str,
        raw: &Spanned<String>,
        certified: &str,
    ) -> Result<String, ConfigError> {
        if raw.get_ref() != certified {
            return Err(self.error(
                key,
                raw,
                format!("the certificate is for {field} {certified:?}"),
            ));
        }
        Ok(raw.get_ref().clone())
    }

    fn certificate(
        &self,
        key: &str,
        raw: &Spanned<String>,
    ) -> Result<SignedCertificate, ConfigError> {
        decode_certificate(raw.get_ref()).map_err(|problem| self.error(key, raw, problem))
    }

    fn address(&self, key: &str, raw: &Spanned<String>) -> Result<SocketAddr, ConfigError> {
        match SocketAddr::from_str(raw.get_ref()) {
            Ok(address) if address.port() != 0 => Ok(address),
            _ => Err(self.error(key, raw, EXPECTED_ADDRESS)),
        }
    }

    fn file_name(
        &self,
        key: &str,
        raw: Option<&Spanned<String>>,
        default: &str,
    ) -> Result<PathBuf, ConfigError> {
        let Some(raw) = raw else {
            return Ok(PathBuf::from(default));
        };

        let name = raw.get_ref();
        if name.is_empty() || name.contains('\0') {
            let allowed = "expected a path, either absolute or relative to the node directory";
            return Err(self.error(key, raw, allowed));
        }
        Ok(PathBuf::from(name))
    }

    /// Parses a value whose own error states what is allowed, and does not quote it.
    fn parsed<T>(&self, key: &str, raw: &Spanned<String>) -> Result<T, ConfigError>
    where
        T: FromStr<Err: std::fmt::Display>,
    {
        raw.get_ref()
            .parse()
            .map_err(|error| self.error(key, raw, error))
    }

    /// Validates an integer in `min..=max`. The value is deserialised untyped, so that a type error can also state the
    /// range.
    fn number<T>(
        &self,
        key: &str,
        raw: Option<&Spanned<toml::Value>>,
        bounds: Integer<T>,
    ) -> Result<T, ConfigError>
    where
        T: TryFrom<i64> + PartialOrd + std::fmt::Display,
    {
        let Integer { default, min, max } = bounds;
        let Some(raw) = raw else { return Ok(default) };
        match raw.get_ref().as_integer().map(T::try_from) {
            Some(Ok(number)) if number >= min && number <= max => Ok(number),
            Some(_) => Err(self.error(key, raw, format!("expected a number from {min} to {max}"))),
            None => Err(self.error(
                key,
                raw,
                format!("expected an integer from {min} to {max}, without quotes"),
            )),
        }
    }

    fn error<T>(
        &self,
        key: &str,
        raw: &Spanned<T>,
        allowed: impl std::fmt::Display,
    ) -> ConfigError {
        self.config.error(key, raw, allowed)
    }
}

/// Decodes a certificate from base64 text.
pub fn decode_certificate(text: &str) -> Result<SignedCertificate, String> {
    // Bound the input before decoding. A factor of 2 covers base64's four characters per three bytes.
    if text.len() > LATER_CERTIFICATE_BYTES_MAX * 2 {
        return Err(format!(
            "certificate exceeds the limit of {LATER_CERTIFICATE_BYTES_MAX} bytes"
        ));
    }
    let bytes = BASE64_STANDARD
        .decode(text.trim())
        .map_err(|_| "invalid base64")?;
    SignedCertificate::decode(&bytes).map_err(|error| error.to_string())
}
