//! Encryption and authentication of the sinks in the site's state (docs/design/delivery.md).
//!
//! That state is in every backup and outlives the nodes that wrote it. A node therefore delivers a sink only if it can
//! verify where the sink came from:
//!
//! - The creating node signs the sink's name, settings and configuration, so the sink stops when that node is revoked.
//!   If the revocation says that the node was retired, a sibling that already trusted the sink signs it instead.
//!   The sink stops after all if a later revocation says that the key was stolen.
//! - The configuration is encrypted with a key derived from the member's sealing key. A tag under the same key covers
//!   the version and the paused state, so a node without the key can neither replay nor resume a sink.
//!
//! A relay-only node shares no sinks with its site. Its own keys take the place of the sealing keys
//! (docs/design/delivery.md).
//!
//! Sources are protected in the same way, and count as sinks in this module (docs/design/imports.md).

pub(crate) mod approval;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use url::Url;
use vatra_api_types::{PagingPolicy, SourceConfig, SourceKind};
use vatra_config::layout::ACCEPTED_SINKS_FILE;
use vatra_config::retired_keys::{OwnKey, own_keys};
use vatra_config::retirement::{Inheritance, is_retired};
use vatra_config::state_file::StateFile;
use vatra_config::{NodeConfig, TokenConfig, TokenRole, decode_certificate};
use vatra_protocol::certificate::SignedCertificate;
use vatra_protocol::{NodeKey, Public, WallMs, codec};
use vatra_replica::Trust;
use vatra_runtime::clock::wall;
use vatra_schema::enums::Tlp;
use vatra_seal::SettingsKey;
use vatra_sinks::{SinkConfig, SinkKind};
use vatra_site::{SUBSCRIPTIONS_MAX, Subscription, Version};

/// Domain-separation label of the creator's signature.
const SIGNATURE_LABEL: &str = "vatra sink v1";
/// The reason that the creating node records when it pauses a sink because of its token.
const TOKEN_REVOKED: &str = "the token that created it was removed or lost its permissions";
/// The reason that a node records when it pauses a sink because of the key from which it was inherited.
const PREDECESSOR_STOLEN: &str = "it was taken over from a node whose key was stolen";

/// The reason that a site's only node records when it pauses a sink after a rollback.
pub(crate) const ROLLED_BACK: &str =
    "this node was rolled back, and the sink may have been removed since";
/// The reason why a sink or source that is known only from a backup needs approval.
pub(crate) const RESTORED: &str = "it was recovered from a backup, and may have been removed since";

/// The reason why this node does not run a subscription, sink or source that another version has written.
pub(crate) const UNREADABLE: &str = "this version cannot read its settings or its progress";
/// Prefix of the keys of sources among the site's subscriptions.
const SOURCE_KEY_PREFIX: &str = "source:";

/// Returns the key of the source `name` in the site's state.
pub(crate) fn source_key(name: &str) -> String {
    format!("{SOURCE_KEY_PREFIX}{name}")
}

/// Returns the name of the source that has this key in the site's state, or `None` for a subscription or sink.
pub(crate) fn source_name(key: &str) -> Option<&str> {
    key.strip_prefix(SOURCE_KEY_PREFIX)
}

/// What an entry among the site's subscriptions is. The site format stores all of them alike.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A named subscription, whose events a client fetches.
    Subscription,
    /// A sink for the events of records. A sink whose settings are unreadable counts as one.
    RecordSink,
    /// A sink for attention items.
    Pager,
    /// A sink for the audit log.
    AuditSink,
    Source,
}

impl Kind {
    /// Returns the kind of the `entry` that has this `key` in the site's state.
    pub(crate) fn of(key: &str, entry: &Subscription) -> Kind {
        if entry.secret.is_empty() {
            return Kind::Subscription;
        }
        if source_name(key).is_some() {
            return Kind::Source;
        }

        match SinkSummary::of(entry) {
            Some(summary) if summary.audit => Kind::AuditSink,
            Some(summary) if summary.pager => Kind::Pager,
            _ => Kind::RecordSink,
        }
    }

    /// Returns whether a node runs the entry, which then has encrypted settings.
    pub(crate) fn is_connector(self) -> bool {
        self != Kind::Subscription
    }
}

/// The settings of a subscription that every node of the site can read. An unknown field might be a restriction.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Settings {
    pub(crate) filter: Vec<String>,
    /// Name of the token that consumes the subscription, if it is not a sink.
    pub(crate) token: Option<String>,
    pub(crate) sink: Option<SinkSummary>,
}

impl Settings {
    /// Decodes a subscription's settings. Returns `None` if this version cannot read them.
    pub(crate) fn of(subscription: &Subscription) -> Option<Settings> {
        let settings: Settings = serde_json::from_str(&subscription.settings).ok()?;
        (settings.sink.is_none() == subscription.secret.is_empty()).then_some(settings)
    }

    pub(crate) fn encode(&self) -> String {
        serde_json::json!(self).to_string()
    }
}

/// Decodes the report or cursor of a sink or source, which is empty until it has run. Returns `None` if it is unreadable.
pub(crate) fn decode_progress<T: Default + DeserializeOwned>(json: &str) -> Option<T> {
    if json.is_empty() {
        return Some(T::default());
    }

    serde_json::from_str(json).ok()
}

/// The secret configuration of a sink or source. The two have no kind in common, so the encoding needs no tag.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum Connector {
    Sink(Box<SinkConfig>),
    Source(Box<SourceConfig>),
}

impl Connector {
    fn kind(&self) -> ConnectorKind {
        match self {
            Connector::Sink(sink) => ConnectorKind::Sink(sink.kind),
            Connector::Source(source) => ConnectorKind::Source(source.kind),
        }
    }

    /// Returns the other system's address without its secret parts.
    fn receiver(&self) -> String {
        match self {
            Connector::Sink(sink) => sink.receiver(),
            Connector::Source(source) => source.origin(),
        }
    }

    /// Returns the address of its own proxy without the credentials.
    fn proxy(&self) -> Option<String> {
        let proxy = match self {
            Connector::Sink(sink) => &sink.proxy,
            Connector::Source(source) => &source.proxy,
        };

        let url = Url::parse(proxy.as_ref()?).ok()?;
        Some(url.origin().ascii_serialization())
    }

    fn tlp(&self) -> Tlp {
        match self {
            Connector::Sink(sink) => sink.tlp,
            Connector::Source(source) => source.tlp,
        }
    }
}

impl From<&SinkConfig> for Connector {
    fn from(config: &SinkConfig) -> Connector {
        Connector::Sink(Box::new(config.clone()))
    }
}

/// The protocol of a [`Connector`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub(crate) enum ConnectorKind {
    Sink(SinkKind),
    Source(SourceKind),
}

/// The description of a sink without its secrets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SinkSummary {
    pub(crate) kind: ConnectorKind,
    pub(crate) receiver: String,
    pub(crate) proxy: Option<String>,
    pub(crate) tlp: Tlp,
    /// Whether the sink receives the audit log instead of records.
    pub(crate) audit: bool,
    /// Whether the sink receives attention items instead of records.
    pub(crate) pager: bool,
    /// The IDs of the contacts, and the duties, for which a pager has an address.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) recipients: Vec<String>,

    /// Certificate of the creating node, in base64.
    certificate: String,
    /// Name of the creating token.
    pub(crate) token: String,
    /// SHA-256 hash of that token in hexadecimal. A new token with the same name does not inherit the sink, and every node
    /// can tell that the token was revoked, even while the creating node is down.
    pub(crate) token_sha256: String,
}

impl SinkSummary {
    /// Returns the summary of a sink or source whose settings this version can read.
    pub(crate) fn of(subscription: &Subscription) -> Option<SinkSummary> {
        Settings::of(subscription)?.sink
    }
}

/// The content of the file with the tags of the sinks that this node trusts.
pub(crate) struct AcceptedSinks(BTreeSet<Vec<u8>>);

impl StateFile for AcceptedSinks {
    const BYTES_MAX: usize = SUBSCRIPTIONS_MAX * 32;

    fn parse(bytes: &[u8]) -> Option<AcceptedSinks> {
        let (tags, rest) = bytes.as_chunks::<32>();
        let tags = tags.iter().map(|tag| tag.to_vec());
        rest.is_empty().then(|| AcceptedSinks(tags.collect()))
    }
}

/// A sink that this node has decrypted and authenticated.
pub(crate) struct OpenedSink {
    config: Connector,
    /// The creator's signature, followed by the encoded configuration.
    signed: Vec<u8>,
    /// The public sealing key under which the sink is encrypted.
    key: [u8; 32],
    /// Whether this node has evidence that the sink was not written with a sealing key that had already been replaced.
    pub(crate) is_trusted: bool,
}

impl OpenedSink {
    /// Returns a value that only a node which can decrypt these settings knows, because it covers their signature.
    pub(crate) fn proof_of_access(&self) -> [u8; 32] {
        vatra_protocol::Sha256::digest(&self.signed)
    }

    pub(crate) fn connector(&self) -> &Connector {
        &self.config
    }

    /// Returns the configuration of a sink, or `None` for a source.
    pub(crate) fn config(&self) -> Option<&SinkConfig> {
        if let Connector::Sink(config) = &self.config {
            Some(config)
        } else {
            None
        }
    }

    /// Returns the configuration of a source, or `None` for a sink.
    pub(crate) fn source(&self) -> Option<&SourceConfig> {
        if let Connector::Source(config) = &self.config {
            Some(config)
        } else {
            None
        }
    }
}

/// This node's assessment of one version of a sink.
pub(crate) struct Inspection {
    pub(crate) kind: Kind,
    pub(crate) settings: Settings,
    /// Name of the creating node.
    pub(crate) creator: String,
    pub(crate) opened: Option<OpenedSink>,
    /// The reason why no node may deliver the sink until an administrator approves it.
    pub(crate) hold: Option<String>,
    /// The reason why this node cannot deliver the sink, although another node might.
    pub(crate) obstacle: Option<String>,
    /// The time of the assessment.
    pub(crate) at: WallMs,
    /// This node's rank among the nodes that could deliver the sink, or 0 if it must not.
    pub(crate) rank: u8,
    /// Whether this node created the sink with a key that it has since rotated.
    has_retired_creator: bool,
    /// The key of the retired sibling that created the sink, if this node trusted the sink before the revocation.
    inheritable_from: Option<NodeKey>,
    /// Whether the sink was inherited from a key that has since been revoked as stolen.
    has_stolen_predecessor: bool,
    /// Whether the charter admits the creating node.
    has_admitted_creator: bool,
    /// Whether this node created the sink with a token that is no longer valid.
    has_revoked_token: bool,
}

impl Inspection {
    /// Returns the decrypted sink, if this node trusts it.
    pub(crate) fn trusted(&self) -> Option<&OpenedSink> {
        self.opened.as_ref().filter(|opened| opened.is_trusted)
    }
}

/// The keys, configuration and charter against which this node writes and verifies sinks.
pub(crate) struct SinkAuthority {
    pub(crate) config: Arc<NodeConfig>,
    trust: Arc<Trust>,
    /// This node's current key, followed by its retired ones.
    own: Arc<Vec<OwnKey>>,
    sealing: BTreeMap<[u8; 32], SettingsKey>,
}

fn signed_bytes(name: &str, settings: &str, payload: &[u8]) -> Vec<u8> {
    codec::encode_serde(&(name, settings, payload))
}

fn tagged_bytes(name: &str, sink: &Subscription) -> Vec<u8> {
    codec::encode_serde(&(
        name,
        sink.version,
        &sink.paused,
        &sink.settings,
        &sink.secret,
    ))
}

impl SinkAuthority {
    /// Returns the member's current public sealing key, if this node has its secret.
    pub(crate) fn current_key(&self) -> Option<[u8; 32]> {
        if self.config.is_relay_only {
            return Some(self.own[0].key.0);
        }

        self.trust
            .charter()
            .sealing_key(self.config.member)
            .filter(|key| self.sealing.contains_key(key))
    }

    /// Writes the settings, secret and tag of a sink that this node and `token` create. `sink` must already have its
    /// version and paused state. Without the current sealing key, no node can deliver the result.
    pub(crate) fn create(
        &self,
        name: &str,
        sink: &mut Subscription,
        filter: Vec<String>,
        config: &Connector,
        token: &TokenConfig,
    ) {
        let summary = SinkSummary {
            kind: config.kind(),
            receiver: config.receiver(),
            proxy: config.proxy(),
            tlp: config.tlp(),
            audit: matches!(config, Connector::Sink(sink) if sink.audit),
            pager: matches!(config, Connector::Sink(sink) if sink.attention.is_some()),
            recipients: match config {
                Connector::Sink(sink) => sink
                    .attention
                    .iter()
                    .flat_map(PagingPolicy::addressees)
                    .collect(),
                Connector::Source(_) => Vec::new(),
            },

            certificate: String::new(),
            token: token.name.clone(),
            token_sha256: hex::encode(token.sha256),
        };

        let settings = Settings {
            filter,
            token: None,
            sink: Some(summary),
        };
        self.sign(
            name,
            sink,
            settings,
            config,
            self.current_key().unwrap_or_default(),
        );
    }

    /// Signs a sink with this node's current key, and encrypts it with the sealing key `key`.
    fn sign(
        &self,
        name: &str,
        sink: &mut Subscription,
        mut settings: Settings,
        config: &Connector,
        key: [u8; 32],
    ) {
        if let Some(summary) = &mut settings.sink {
            summary.certificate = BASE64_STANDARD.encode(self.config.certificate.encode());
        }

        sink.settings = settings.encode();
        let payload = serde_json::json!(config).to_string().into_bytes();
        let signature = self.config.key.secret().sign(
            SIGNATURE_LABEL,
            &signed_bytes(name, &sink.settings, &payload),
        );
        self.encrypt(name, sink, &[&signature[..], &payload].concat(), key);
    }

    /// Returns the token on this node that created a sink, unless it was removed or lost the necessary permissions.
    fn creating_token(&self, summary: &SinkSummary) -> Option<&TokenConfig> {
        let tokens = &self.config.api.tokens;
        let token = tokens.iter().find(|token| token.name == summary.token)?;

        let is_same = hex::encode(token.sha256) == summary.token_sha256;
        let is_permitted = token.role == TokenRole::Admin && token.tlp >= summary.tlp;
        (is_same && is_permitted).then_some(token)
    }

    fn encrypt(&self, name: &str, sink: &mut Subscription, signed: &[u8], key: [u8; 32]) {
        let key = self.sealing.get(&key).unwrap_or(&self.own[0].settings);
        sink.secret = key.seal(signed);
        sink.tag = key.tag(&tagged_bytes(name, sink)).to_vec();
    }

    /// Authenticates a new version or paused state of a sink that keeps its creator. Moves it to the current sealing key.
    pub(crate) fn authenticate(&self, name: &str, sink: &mut Subscription, opened: &OpenedSink) {
        let key = self.current_key().unwrap_or(opened.key);
        self.encrypt(name, sink, &opened.signed, key);
    }

    /// Returns the automatic change that `sink` needs after its token was revoked, a key was rotated or stolen, or its
    /// creator was retired, if any.
    pub(crate) fn revision(
        &self,
        name: &str,
        sink: &Subscription,
        inspection: &Inspection,
    ) -> Option<Subscription> {
        let mut revised = Subscription {
            version: sink.version.revised(),
            ..sink.clone()
        };
        let reason = if inspection.has_revoked_token {
            Some(TOKEN_REVOKED)
        } else if inspection.has_stolen_predecessor && inspection.trusted().is_some() {
            // The pause also stops the siblings that have not received the revocation, or do not understand it.
            Some(PREDECESSOR_STOLEN)
        } else {
            None
        };
        let must_pause = reason.is_some() && sink.paused.as_deref() != reason;
        if must_pause {
            revised.paused = reason.map(str::to_owned);
        }

        let Some(opened) = inspection.trusted() else {
            // Without the sealing key, the pause invalidates the sink's tag, which stops it on every node too.
            return must_pause.then_some(revised);
        };

        let key = self.current_key().unwrap_or(opened.key);
        let needs_signature =
            inspection.has_retired_creator || inspection.inheritable_from.is_some();
        let has_current_keys = !needs_signature && key == opened.key;
        if !must_pause && (sink.is_unconfirmed || has_current_keys) {
            return None;
        }

        if needs_signature {
            let mut settings = inspection.settings.clone();
            if let Some(summary) = &mut settings.sink
                && let Some(retired) = inspection.inheritable_from
            {
                summary.token = Inheritance::of(&summary.token).token_after(retired);
            }
            self.sign(name, &mut revised, settings, &opened.config, key);
        } else {
            self.authenticate(name, &mut revised, opened);
        }
        Some(revised)
    }

    fn open(
        &self,
        name: &str,
        sink: &Subscription,
        creator: &SignedCertificate,
    ) -> Result<OpenedSink, String> {
        let creator = creator.certificate();
        let own = self.own.iter().find(|own| own.key == creator.key);
        let tagged = tagged_bytes(name, sink);
        let (&key, secret) = self
            .sealing
            .iter()
            .find(|(_, key)| key.verifies(&tagged, &sink.tag))
            .ok_or("it was not written with any sealing key that this node has")?;
        let signed = secret.open(&sink.secret).ok();

        let verify = |signed: Vec<u8>| {
            let (signature, payload) = signed.split_first_chunk()?;
            let bytes = signed_bytes(name, &sink.settings, payload);
            Public::new(&creator.key.0)
                .ok()?
                .verify(SIGNATURE_LABEL, &bytes, signature)
                .ok()?;

            let config = serde_json::from_slice(payload);
            Some((config, signed))
        };
        let (config, signed) = signed
            .and_then(verify)
            .ok_or("its settings are not authentic")?;

        let is_current = Some(key) == self.current_key();
        Ok(OpenedSink {
            config: config.map_err(|_| UNREADABLE)?,
            signed,
            key,
            is_trusted: is_current || own.is_some(),
        })
    }

    /// Assesses `sink`. `was_trusted` states whether this node trusted the same version before the sealing key changed,
    /// or before its creator was revoked.
    fn inspect(&self, name: &str, sink: &Subscription, was_trusted: bool) -> Inspection {
        let mut inspection = Inspection {
            kind: Kind::of(name, sink),
            settings: Settings::default(),
            creator: String::new(),
            opened: None,
            hold: None,
            obstacle: Some(UNREADABLE.to_owned()),
            at: wall(),
            rank: 0,
            has_retired_creator: false,
            inheritable_from: None,
            has_stolen_predecessor: false,
            has_admitted_creator: false,
            has_revoked_token: false,
        };

        let Some(settings) = Settings::of(sink) else {
            return inspection;
        };
        inspection.settings = settings;

        let Some(summary) = &inspection.settings.sink else {
            return inspection;
        };
        let Ok(certificate) = decode_certificate(&summary.certificate) else {
            return inspection;
        };

        let creator = certificate.certificate();
        let charter = self.trust.charter();
        let own = self.own.iter().position(|own| own.key == creator.key);
        inspection.creator.clone_from(&creator.node);
        inspection.has_retired_creator = own > Some(0);

        let inheritance = Inheritance::of(&summary.token);
        inspection.has_stolen_predecessor = inheritance.has_stolen_key(charter, creator.member);
        // Whoever can revoke a token or a key must not be able to blind the audit trail in that way.
        inspection.has_revoked_token = own.is_some()
            && !summary.audit
            && inheritance.is_empty()
            && self.creating_token(summary).is_none();

        match self.open(name, sink, &certificate) {
            Ok(mut opened) => {
                opened.is_trusted |= was_trusted;
                inspection.obstacle = self.obstacle(&opened);
                inspection.opened = Some(opened);
            }
            Err(reason) => inspection.obstacle = Some(reason),
        }

        let is_of_site = (creator.member, &creator.site) == (self.config.member, &self.config.site);
        let is_admitted = is_of_site && charter.admit(&certificate).is_ok();
        inspection.has_admitted_creator = is_admitted;

        // Somebody may find a retired key on a discarded disk, so what it signs later must not be inherited.
        let is_inheritable = was_trusted
            && is_of_site
            && !is_admitted
            && own.is_none()
            && !summary.audit
            && inspection.opened.is_some()
            && charter.admit(&self.config.certificate).is_ok()
            && is_retired(charter, creator.member, creator.key);
        inspection.inheritable_from = is_inheritable.then_some(creator.key);

        inspection.hold = if summary.audit {
            None
        } else if !is_admitted && !inspection.has_retired_creator && !is_inheritable {
            Some(format!(
                "the key of node {}, which created it, was revoked",
                creator.node
            ))
        } else if inspection.has_stolen_predecessor
            || sink.paused.as_deref() == Some(PREDECESSOR_STOLEN)
        {
            Some(PREDECESSOR_STOLEN.to_owned())
        } else if inspection.has_revoked_token
            || self
                .config
                .api
                .revoked_hashes
                .contains(&summary.token_sha256)
            || sink.paused.as_deref() == Some(TOKEN_REVOKED)
        {
            Some(TOKEN_REVOKED.to_owned())
        } else if sink.paused.as_deref() == Some(ROLLED_BACK) {
            sink.paused.clone()
        } else if sink.is_unconfirmed {
            Some(RESTORED.to_owned())
        } else {
            None
        };

        if inspection.hold.is_none() && inspection.obstacle.is_none() && sink.paused.is_none() {
            // A node that lacks the current key can deliver only the older sealed records, so it is the last resort.
            inspection.rank = if self.current_key().is_some() { 2 } else { 1 };
        }

        inspection
    }

    fn obstacle(&self, opened: &OpenedSink) -> Option<String> {
        let charter = self.trust.charter();
        if charter.admit(&self.config.certificate).is_err() {
            return Some("this node's key is revoked".to_owned());
        }
        if !opened.is_trusted {
            return Some("it was written with a sealing key that has been replaced".to_owned());
        }

        let allowed = self.config.allowed_destinations.as_ref()?;
        match vatra_sinks::check_destinations(opened.config()?, allowed) {
            Ok(()) => None,
            Err(error) => Some(format!("{} {}", error.field, error.problem)),
        }
    }
}

/// Cache of the node's [`SinkAuthority`] and of its inspections, which involve two signature checks each.
pub(crate) struct SinkInspector {
    own: Arc<Vec<OwnKey>>,
    authority: Mutex<Option<Arc<SinkAuthority>>>,
    inspections: Mutex<BTreeMap<String, CachedInspection>>,
    /// The tags of the sinks that this node trusts. It continues to trust them after the sealing key has been replaced,
    /// or their creator has been retired.
    accepted: Mutex<BTreeSet<Vec<u8>>>,
    accepted_path: PathBuf,
}

struct CachedInspection {
    authority: Arc<SinkAuthority>,
    sink: InspectedFields,
    inspection: Arc<Inspection>,
}

/// The parts of a sink on which its inspection depends, which exclude its position and report.
#[derive(PartialEq)]
struct InspectedFields {
    version: Version,
    is_unconfirmed: bool,
    paused: Option<String>,
    secret: Vec<u8>,
    tag: Vec<u8>,
    settings: String,
}

impl SinkInspector {
    pub(crate) fn new(config: &NodeConfig) -> SinkInspector {
        let own = Arc::new(own_keys(&config.dir, &config.key));
        let accepted_path = config.dir.join(ACCEPTED_SINKS_FILE);

        // Without the file, sinks under a replaced sealing key need an administrator's approval.
        let tags = AcceptedSinks::read_or_log(&accepted_path).map(|it| it.0);
        let accepted = Mutex::new(tags.unwrap_or_default());
        SinkInspector {
            own,
            authority: Mutex::default(),
            inspections: Mutex::default(),
            accepted,
            accepted_path,
        }
    }

    /// Returns the authority for the given configuration and charter.
    pub(crate) fn authority(
        &self,
        config: Arc<NodeConfig>,
        trust: Arc<Trust>,
    ) -> Arc<SinkAuthority> {
        let mut cached = self.authority.lock();
        if let Some(known) = &*cached
            && Arc::ptr_eq(&known.config, &config)
            && Arc::ptr_eq(&known.trust, &trust)
        {
            return known.clone();
        }

        let sealing = if config.is_relay_only {
            own_keys(&config.dir, &config.key)
                .into_iter()
                .map(|own| (own.key.0, own.settings))
                .collect()
        } else {
            config.sealing.keys.settings_keys().collect()
        };
        let authority = Arc::new(SinkAuthority {
            config,
            trust,
            own: self.own.clone(),
            sealing,
        });
        *cached = Some(authority.clone());
        authority
    }

    /// Returns this node's assessment of `sink`.
    pub(crate) fn inspect(
        &self,
        authority: &Arc<SinkAuthority>,
        name: &str,
        sink: &Subscription,
    ) -> Arc<Inspection> {
        let fields = InspectedFields {
            version: sink.version,
            is_unconfirmed: sink.is_unconfirmed,
            paused: sink.paused.clone(),
            secret: sink.secret.clone(),
            tag: sink.tag.clone(),
            settings: sink.settings.clone(),
        };

        let mut inspections = self.inspections.lock();
        if let Some(known) = inspections.get(name)
            && known.sink == fields
            && Arc::ptr_eq(&known.authority, authority)
        {
            return known.inspection.clone();
        }

        let was_trusted = self.accepted.lock().contains(&sink.tag);
        let inspection = Arc::new(authority.inspect(name, sink, was_trusted));
        let cached = CachedInspection {
            authority: authority.clone(),
            sink: fields,
            inspection: inspection.clone(),
        };
        inspections.insert(name.to_owned(), cached);
        inspection
    }

    /// Forgets all sinks except `current`, and records which of those this node trusts.
    pub(crate) async fn remember(&self, current: &[(String, Subscription, Arc<Inspection>)]) {
        let exists = |name: &String| current.iter().any(|(known, ..)| known == name);
        self.inspections.lock().retain(|name, _| exists(name));

        let Some(bytes) = self.update_accepted(current) else {
            return;
        };

        // The timeout keeps a stalled disk from delaying the scheduler. The write then continues in the background.
        let path = self.accepted_path.clone();
        let write = tokio::task::spawn_blocking(move || AcceptedSinks::replace(&path, &bytes));
        if let Ok(Ok(Err(error))) =
            tokio::time::timeout(std::time::Duration::from_secs(1), write).await
        {
            tracing::warn!(%error, file = ACCEPTED_SINKS_FILE, "failed to record the accepted sinks");
        }
    }

    /// Updates the tags of the trusted sinks. Returns the new content of their file if they have changed.
    fn update_accepted(
        &self,
        current: &[(String, Subscription, Arc<Inspection>)],
    ) -> Option<Vec<u8>> {
        let mut accepted = self.accepted.lock();

        let mut tags = BTreeSet::new();
        for (_, sink, inspection) in current {
            // An audit sink runs whatever has happened to its creator.
            let has_valid_creator =
                inspection.has_admitted_creator || inspection.kind == Kind::AuditSink;
            let is_trusted = (has_valid_creator && inspection.trusted().is_some())
                || accepted.contains(&sink.tag);
            if is_trusted && sink.tag.len() == 32 {
                tags.insert(sink.tag.clone());
            }
        }
        if tags == *accepted {
            return None;
        }

        *accepted = tags;
        Some(accepted.iter().flatten().copied().collect())
    }
}

#[cfg(test)]
mod tests;
