//! Structure of `node.toml`, before validation.
//!
//! Values keep their source location, so that an error can name the line. The doc comments and `schemars` attributes
//! of these types are the source of `docs/reference/configuration.md`; run `make reference` after changing them.

use serde::Deserialize;
use toml::Spanned;
use vatra_formats::export::blocklist::Settings;
use vatra_protocol::limits::LINKS_MAX;
#[cfg(test)]
use vatra_schema::enums::Tlp;

#[cfg(test)]
use super::values::{EngineKind, LogLevel, PeerDiscovery, TokenRole};

/// Default value and inclusive bounds of an integer setting.
pub(crate) struct Integer<T> {
    pub default: T,
    pub min: T,
    pub max: T,
}

pub(crate) const CACHE_MIB: Integer<usize> = Integer {
    default: 8,
    min: 8,
    max: 65_536,
};
pub(crate) const LINKS: Integer<usize> = Integer {
    default: LINKS_MAX,
    min: 1,
    max: LINKS_MAX,
};
pub(crate) const ORIGIN_RATE: Integer<u32> = Integer {
    default: 200,
    min: 1,
    max: 100_000,
};
pub(crate) const SUBSCRIBERS: Integer<usize> = Integer {
    default: 4096,
    min: 1,
    max: 4096,
};
pub(crate) const BUNDLE_MIB: Integer<u32> = Integer {
    default: 256,
    min: 1,
    max: 65_536,
};
pub(crate) const BUDGET_VALUES: Integer<u32> = Integer {
    default: Settings::BUDGET_VALUES,
    min: 0,
    max: 100_000_000,
};
pub(crate) const BUDGET_ADDRESSES: Integer<u32> = Integer {
    default: Settings::BUDGET_ADDRESSES,
    min: 0,
    max: 1 << 30,
};
pub(crate) const IP_LIFETIME: Integer<u32> = Integer {
    default: Settings::IP_LIFETIME_DAYS,
    min: 0,
    max: 36_500,
};
pub(crate) const NAME_LIFETIME: Integer<u32> = Integer {
    default: Settings::NAME_LIFETIME_DAYS,
    min: 0,
    max: 36_500,
};
pub(crate) const FLASH_DEADLINE: Integer<u32> = Integer {
    default: 900,
    min: 1,
    max: 604_800,
};
pub(crate) const PRIORITY_DEADLINE: Integer<u32> = Integer {
    default: 7200,
    min: 1,
    max: 604_800,
};
pub(crate) const SESSION_HOURS: Integer<u32> = Integer {
    default: 16,
    min: 1,
    max: 8760,
};
pub(crate) const SCOPE: &str = "profile";
pub(crate) const NAME_CLAIM: &str = "preferred_username";
pub(crate) const GROUPS_CLAIM: &str = "groups";

/// The whole file.
#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct Raw {
    pub node: RawNode,
    pub mesh: RawMesh,
    pub api: RawApi,
    #[serde(default)]
    pub store: RawStore,
    #[serde(default)]
    pub peer: Vec<RawPeer>,
    #[serde(default)]
    pub limits: RawLimits,
    #[serde(default)]
    pub log: RawLog,
    #[serde(default)]
    pub sealing: RawSealing,
    #[serde(default)]
    pub sinks: RawSinks,
    #[serde(default)]
    pub blocklists: RawBlocklists,
    #[serde(default)]
    pub attention: RawAttention,
    #[serde(default)]
    pub backup: RawBackup,
}

/// Identity of the node. The name, member and site must match the certificate. Changes require a restart.
#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct RawNode {
    /// Name of the node, such as `kyiv-1`.
    #[cfg_attr(test, schemars(with = "String"))]
    pub name: Spanned<String>,
    /// Code of the member that runs the node, such as `UA`.
    #[cfg_attr(test, schemars(with = "String"))]
    pub member: Spanned<String>,
    /// Name of the site that the node belongs to.
    #[cfg_attr(test, schemars(with = "String"))]
    pub site: Spanned<String>,
    /// Node certificate in base64, signed by the member's root key.
    #[cfg_attr(test, schemars(with = "String"))]
    pub certificate: Spanned<String>,
    /// Path of the node key.
    #[cfg_attr(test, schemars(with = "Option<String>", extend("default" = super::KEY_FILE)))]
    pub key_file: Option<Spanned<String>>,
    /// Path of the federation charter.
    #[cfg_attr(test, schemars(with = "Option<String>", extend("default" = super::CHARTER_FILE)))]
    pub charter_file: Option<Spanned<String>>,
    /// Path of the [site file](site-file.md). The node reports the entries in it that the site lacks, and loads a changed
    /// file by itself. Setting this key needs only a reload.
    #[cfg_attr(test, schemars(with = "Option<String>"))]
    pub site_file: Option<Spanned<String>>,
}

/// Links to other nodes; see [Network requirements](../operations/network.md). A change to any key except `peers` requires
/// a restart.
#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct RawMesh {
    /// UDP and TCP address for links, such as `0.0.0.0:4100`.
    #[cfg_attr(test, schemars(with = "String"))]
    pub listen: Spanned<String>,
    /// Nodes to link with: every node that a member has certified (`charter`), or only those in `[[peer]]` (`listed`).
    #[cfg_attr(test, schemars(with = "Option<String>", extend("enum" = PeerDiscovery::NAMES, "default" = PeerDiscovery::Charter.as_str())))]
    pub peers: Option<Spanned<String>>,
    /// Whether to send this host's interface addresses to the siblings with which it has no link. Only they can decrypt them.
    #[cfg_attr(test, schemars(extend("default" = true)))]
    pub announce_lan: Option<bool>,
    /// Whether traffic to other sites is paid for by volume. Slow links are treated as metered without this setting.
    #[cfg_attr(test, schemars(extend("default" = false)))]
    pub metered: Option<bool>,
    /// Whether to accept and dial links over TCP and WebSocket when QUIC does not work.
    #[cfg_attr(test, schemars(extend("default" = true)))]
    pub fallback: Option<bool>,
    /// HTTP proxy for outgoing links, such as `http://USER:PASSWORD@proxy.example.org:3128`, or `""` for none. If it is not
    /// set, the environment variables `HTTPS_PROXY` and `NO_PROXY` apply.
    #[cfg_attr(test, schemars(with = "Option<String>"))]
    pub proxy: Option<Spanned<String>>,
    /// Path of a file that contains the value of `proxy`, with mode 0600 or 0440.
    #[cfg_attr(test, schemars(with = "Option<String>"))]
    pub proxy_file: Option<Spanned<String>>,
    /// Domains, addresses and networks that are never dialled through `proxy`, such as `["10.0.0.0/8", ".example.org"]`.
    #[serde(default)]
    pub no_proxy: Vec<String>,
    /// Path of CA certificates in PEM format that are trusted for `wss://` addresses and `https://` proxies, in addition
    /// to those of the system.
    pub ca_file: Option<String>,
    /// IP addresses of reverse proxies in front of this node, which may open many connections. Loopback addresses always
    /// may.
    #[serde(default)]
    #[cfg_attr(test, schemars(with = "Vec<String>"))]
    pub reverse_proxies: Vec<Spanned<String>>,
    pub tls: Option<RawMeshTls>,
}

/// Optional port on which the node accepts `wss://` links without a reverse proxy. A renewed certificate in the same files
/// is loaded automatically.
#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct RawMeshTls {
    /// TCP address of the port, such as `0.0.0.0:443`.
    #[cfg_attr(test, schemars(with = "String"))]
    pub listen: Spanned<String>,
    /// Path of the certificate chain in PEM format, with the node's certificate first.
    pub certificate_file: String,
    /// Path of the private key in PEM format.
    pub key_file: String,
}

/// HTTP API and web console.
#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct RawApi {
    /// TCP address of the plain HTTP port, such as `127.0.0.1:4101`. It must be a loopback address, except in a lab. A
    /// change requires a restart.
    #[cfg_attr(test, schemars(with = "String"))]
    pub listen: Spanned<String>,
    pub tls: Option<RawTls>,
    /// Web origins that may call the API from a browser (CORS), such as `https://console.example`.
    #[serde(default)]
    #[cfg_attr(test, schemars(with = "Vec<String>"))]
    pub origins: Vec<Spanned<String>>,
    #[serde(default)]
    pub token: Vec<RawToken>,
    /// Path of a file that replaces `tokens.toml`, such as [one file for the site](../operations/access.md#one-file-for-the-site).
    /// The node does not start if it is missing.
    #[cfg_attr(test, schemars(with = "Option<String>"))]
    pub tokens_file: Option<Spanned<String>>,
    /// Hours after which a console session ends and the user must sign in again.
    #[cfg_attr(test, schemars(with = "Option<u32>", transform = SESSION_HOURS.annotate()))]
    pub session_hours: Option<Spanned<toml::Value>>,
    pub oidc: Option<RawOidc>,
}

/// Optional [single sign-on](../operations/access.md) for the console, with OpenID Connect.
#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct RawOidc {
    /// Issuer URL of the identity provider, exactly as its discovery document states it.
    #[cfg_attr(test, schemars(with = "String"))]
    pub issuer: Spanned<String>,
    /// Client ID of this node at the provider.
    pub client_id: String,
    /// Client secret. Omit it for a public client.
    #[cfg_attr(test, schemars(with = "Option<String>"))]
    pub client_secret: Option<Spanned<String>>,
    /// Path of a file that contains the value of `client_secret`, with mode 0600 or 0440.
    #[cfg_attr(test, schemars(with = "Option<String>"))]
    pub client_secret_file: Option<Spanned<String>>,
    /// URL of this node's console, such as `https://node.example.org:4443/`. Register it at the provider as the
    /// redirect URI.
    #[cfg_attr(test, schemars(with = "String"))]
    pub redirect_url: Spanned<String>,
    /// Path of the CA certificates for the provider in PEM format, which replace those of the system.
    pub ca_file: Option<String>,
    /// Scopes to request in addition to `openid`.
    #[cfg_attr(test, schemars(extend("default" = [SCOPE])))]
    pub scopes: Option<Vec<String>>,
    /// Claim with the person's name. Users must not be able to change it themselves. If it is missing, `sub` is used.
    #[cfg_attr(test, schemars(extend("default" = NAME_CLAIM)))]
    pub name_claim: Option<String>,
    /// Claim with the person's groups. Dots select a nested claim, as in `realm_access.roles`.
    #[cfg_attr(test, schemars(extend("default" = GROUPS_CLAIM)))]
    pub groups_claim: Option<String>,
    /// Audiences that an ID token may list in addition to `client_id`.
    #[serde(default)]
    pub trusted_audiences: Vec<String>,
    #[serde(default)]
    pub group: Vec<RawGroup>,
}

/// The permissions of one group. The first table that names one of a person's groups applies. A person in none of the
/// groups cannot sign in.
#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct RawGroup {
    /// Name of the group at the provider.
    pub name: String,
    /// Role of its members.
    #[cfg_attr(test, schemars(with = "String", extend("enum" = vatra_api_types::Role::GENERAL.map(vatra_api_types::Role::as_str))))]
    pub role: Spanned<String>,
    /// Most restrictive TLP label that its members may read.
    #[cfg_attr(test, schemars(with = "Option<String>", extend("enum" = Tlp::ALL, "default" = Tlp::Green)))]
    pub tlp: Option<Spanned<String>>,
}

/// Optional second API port with TLS 1.3, for remote clients. A renewed certificate in the same files is loaded
/// automatically; a change to these keys requires a restart.
#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct RawTls {
    /// TCP address of the TLS port, such as `0.0.0.0:4443`.
    #[cfg_attr(test, schemars(with = "String"))]
    pub listen: Spanned<String>,
    /// Path of the certificate chain in PEM format, with the node's certificate first.
    #[cfg_attr(test, schemars(with = "String"))]
    pub certificate_file: Spanned<String>,
    /// Path of the private key in PEM format.
    #[cfg_attr(test, schemars(with = "String"))]
    pub key_file: Spanned<String>,
    /// Path of a CA certificate in PEM format. If it is set, clients must present a certificate from this CA, in
    /// addition to a token.
    #[cfg_attr(test, schemars(with = "Option<String>"))]
    pub client_ca_file: Option<Spanned<String>>,
}

/// One API token. `vatra token add` writes the same table to `tokens.toml`. The two files together may contain at most
/// 256 tokens.
#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct RawToken {
    /// Unique name of the client, used in logs.
    #[cfg_attr(test, schemars(with = "String"))]
    pub name: Spanned<String>,
    /// SHA-256 hash of the token, as 64 hexadecimal digits. Never store the token itself.
    #[cfg_attr(test, schemars(with = "String"))]
    pub sha256: Spanned<String>,
    /// Role of the client. `alarm-sender` is only for Alertmanager, `verifier` only for `vatra verify`, and `constituent`
    /// for an outside organisation. Each of the others includes the permissions of the one before it, starting with `subscriber`.
    #[cfg_attr(test, schemars(with = "String", extend("enum" = TokenRole::NAMES)))]
    pub role: Spanned<String>,
    /// Most restrictive TLP label that the client may read.
    #[cfg_attr(test, schemars(with = "Option<String>", extend("enum" = Tlp::ALL, "default" = Tlp::Green)))]
    pub tlp: Option<Spanned<String>>,
    /// If it is set, the client may write only to records that are sealed for a subset of these members. The
    /// value `["@federation"]` sets no limit. By default, an `alarm-sender` may address only its own member, and other
    /// roles have no limit.
    #[cfg_attr(test, schemars(with = "Option<Vec<String>>"))]
    pub may_address: Option<Spanned<Vec<String>>>,
    /// If it is `true`, TAXII and the feeds serve exercises to the client, and no real data. Other clients cannot read
    /// exercises there.
    #[serde(default)]
    pub exercises: bool,
    /// Time of creation in RFC 3339 format. It is only informative.
    #[cfg_attr(test, schemars(with = "Option<String>"))]
    pub created: Option<Spanned<String>>,
    /// Time from which the token is rejected, such as `2027-06-30T00:00:00Z`.
    #[cfg_attr(test, schemars(with = "Option<String>"))]
    pub expires: Option<Spanned<String>>,
}

/// Local storage. Changes require a restart.
#[derive(Debug, Default, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct RawStore {
    /// Storage engine. After a change, run `vatra node rebuild`. `memory` is for tests and loses all data
    /// when the node stops.
    #[cfg_attr(test, schemars(with = "Option<String>", extend("enum" = EngineKind::NAMES, "default" = EngineKind::Redb.as_str())))]
    pub engine: Option<Spanned<String>>,
    /// Size of the engine's page cache in MiB.
    #[cfg_attr(test, schemars(with = "Option<u32>", transform = CACHE_MIB.annotate()))]
    pub cache_mib: Option<Spanned<toml::Value>>,
}

/// One explicitly configured peer, usually written by `vatra peer add`. At most 256 are allowed.
#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct RawPeer {
    /// Certificate of the peer in base64, as printed by `vatra node show`.
    #[cfg_attr(test, schemars(with = "String"))]
    pub certificate: Spanned<String>,
    /// Address of the peer, such as `node.example.org:4100` or `wss://node.example.org`. A host name is resolved again for
    /// each connection attempt, and all its addresses are tried. Without an address, the peer must dial this node or announce one.
    #[cfg_attr(test, schemars(with = "Option<String>"))]
    pub address: Option<Spanned<String>>,
    /// Whether this node connects to the peer, rather than waiting for the peer to connect.
    #[cfg_attr(test, schemars(with = "Option<bool>", extend("default" = true)))]
    pub dial: Option<Spanned<bool>>,
}

/// Resource limits.
#[derive(Debug, Default, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct RawLimits {
    /// Maximum number of concurrent links. A change requires a restart.
    #[cfg_attr(test, schemars(with = "Option<u32>", transform = LINKS.annotate()))]
    pub links: Option<Spanned<toml::Value>>,
    /// Maximum sustained rate of pushed entries per origin. Entries above the rate are fetched later by catch-up. 16
    /// changes count as one entry.
    #[cfg_attr(test, schemars(with = "Option<u32>", transform = ORIGIN_RATE.annotate()))]
    pub origin_entries_per_second: Option<Spanned<toml::Value>>,
    /// Maximum number of concurrent stream subscribers.
    #[cfg_attr(test, schemars(with = "Option<u32>", transform = SUBSCRIBERS.annotate()))]
    pub subscribers: Option<Spanned<toml::Value>>,
    /// Maximum size of an imported bundle in MiB.
    #[cfg_attr(test, schemars(with = "Option<u32>", transform = BUNDLE_MIB.annotate()))]
    pub bundle_mib: Option<Spanned<toml::Value>>,
}

/// Deadlines for the [attention list](../concepts/attention.md). Use the same values on all nodes of a member.
#[derive(Debug, Default, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct RawAttention {
    /// Seconds after which a member that has not acknowledged one of our urgent alerts is listed.
    #[cfg_attr(test, schemars(with = "Option<u32>", transform = FLASH_DEADLINE.annotate()))]
    pub flash_deadline_s: Option<Spanned<toml::Value>>,
    /// Seconds after which a member that has not acknowledged one of our other announced alerts is listed.
    #[cfg_attr(test, schemars(with = "Option<u32>", transform = PRIORITY_DEADLINE.annotate()))]
    pub priority_deadline_s: Option<Spanned<toml::Value>>,
}

/// Logging to standard error.
#[derive(Debug, Default, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct RawLog {
    /// Least severe level that is logged. The environment variable `VATRA_LOG` overrides it.
    #[cfg_attr(test, schemars(with = "Option<String>", extend("enum" = LogLevel::NAMES, "default" = LogLevel::Info.as_str())))]
    pub level: Option<Spanned<String>>,
}

/// Restrictions on sinks.
#[derive(Debug, Default, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct RawSinks {
    /// If it is set, this node creates and delivers only sinks whose destinations are listed: hosts (`soar.example:443`,
    /// `*.cert.example`), networks (`10.20.0.0/16`) and e-mail recipients (`duty@cert.example`, `@cert.example`). An
    /// e-mail sink needs entries for its relay and for every recipient.
    #[cfg_attr(test, schemars(with = "Option<Vec<String>>"))]
    pub allow: Option<Vec<Spanned<String>>>,
}

/// [Blocklist feeds](../integrations/blocklists.md).
#[derive(Debug, Default, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct RawBlocklists {
    /// Addresses, networks, domains with their subdomains, URLs and hashes that this node's blocklists never cover, such
    /// as `["198.51.100.0/24", "gov.example"]`.
    #[serde(default)]
    #[cfg_attr(test, schemars(with = "Vec<String>"))]
    pub allow: Vec<Spanned<String>>,
    /// Values that may be blocked although a warninglist has them, such as `["pastebin.com"]`.
    #[serde(default)]
    #[cfg_attr(test, schemars(with = "Vec<String>"))]
    pub warninglist_overrides: Vec<Spanned<String>>,
    /// If it is set, only the indicators of these members are listed. Include your own member.
    #[cfg_attr(test, schemars(with = "Option<Vec<String>>"))]
    pub members: Option<Vec<Spanned<String>>>,
    /// Members to which the budgets do not apply.
    #[serde(default)]
    #[cfg_attr(test, schemars(with = "Vec<String>"))]
    pub budget_exempt: Vec<Spanned<String>>,
    /// Maximum number of distinct addresses, networks, names and URLs that one member can have listed, and separately of
    /// its hashes. 0 removes the limit.
    #[cfg_attr(test, schemars(with = "Option<u32>", transform = BUDGET_VALUES.annotate()))]
    pub budget_values: Option<Spanned<toml::Value>>,
    /// Maximum total size of one member's networks, in IPv4 addresses and IPv6 /48 prefixes. 0 removes the limit.
    #[cfg_attr(test, schemars(with = "Option<u32>", transform = BUDGET_ADDRESSES.annotate()))]
    pub budget_addresses: Option<Spanned<toml::Value>>,
    /// Days for which an address or network is listed. 0 turns ageing off.
    #[cfg_attr(test, schemars(with = "Option<u32>", transform = IP_LIFETIME.annotate()))]
    pub ip_lifetime_days: Option<Spanned<toml::Value>>,
    /// Days for which a domain name is listed. 0 turns ageing off.
    #[cfg_attr(test, schemars(with = "Option<u32>", transform = NAME_LIFETIME.annotate()))]
    pub domain_lifetime_days: Option<Spanned<toml::Value>>,
    /// Days for which a URL is listed. 0 turns ageing off.
    #[cfg_attr(test, schemars(with = "Option<u32>", transform = NAME_LIFETIME.annotate()))]
    pub url_lifetime_days: Option<Spanned<toml::Value>>,
}

/// Encryption of restricted records.
#[derive(Debug, Default, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct RawSealing {
    /// Codes of other members that are denied the keys to everything that this node seals, for example while their
    /// sealing key may be compromised.
    #[serde(default)]
    #[cfg_attr(test, schemars(with = "Vec<String>"))]
    pub hold: Vec<Spanned<String>>,
}

/// [Backups](../operations/backup.md).
#[derive(Debug, Default, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(crate) struct RawBackup {
    /// Public age keys to which backups are encrypted, in addition to the node's key and the member's root key. Either all
    /// or none of them must be post-quantum keys (`age1pq1...`).
    #[serde(default)]
    #[cfg_attr(test, schemars(with = "Vec<String>"))]
    pub recipients: Vec<Spanned<String>>,
}
