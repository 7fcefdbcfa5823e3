//! Trust store: the current charter and the node certificates that it admits.

use std::collections::BTreeMap;

use vatra_protocol::certificate::{CertificateError, NodeCertificate, SignedCertificate};
use vatra_protocol::charter::{AdmitError, Charter, MemberRole, Writer};
use vatra_protocol::wire::{Beacon, LogDescriptor, SignedBeacon, SignedPulse};
use vatra_protocol::{ForkProof, InjectedScheme, LogId, MemberCode, NodeKey, Public, VerifyError};

use crate::input::Reject;
use crate::log::CheckedFork;

/// Maximum number of stored node certificates.
const CERTIFICATES_MAX: usize = 4096;
/// Maximum number of stored certificates per member, so that one member cannot displace the nodes of others.
const CERTIFICATES_PER_MEMBER_MAX: usize = 256;

/// The current charter and the nodes known under it, used to verify logs, beacons, pulses and fork proofs.
///
/// Put a clone behind an `Arc` to verify on other threads. Of two certificates from the same member for one node, the
/// higher serial wins regardless of arrival order.
#[derive(Clone, Debug)]
pub struct Trust {
    charter: Charter,
    /// The signature scheme for entries and beacons. Certificates and charters always use Ed25519.
    scheme: InjectedScheme,
    nodes: BTreeMap<NodeKey, KnownNode>,
    /// The certificates supplied at startup. They are kept because a newer charter may admit those that the current one
    /// does not.
    configured: Vec<SignedCertificate>,
    /// The number of a validly signed epoch that needs a later version, or 0.
    unread_epoch: u64,
}

#[derive(Clone, Debug)]
struct KnownNode {
    signed: SignedCertificate,
    public: Public,
    role: MemberRole,
    /// Whether the node has consented to this membership, by presenting the certificate itself or by writing under it.
    has_consented: bool,
}

/// The party that supplied a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Source {
    /// The node itself, which thereby consents to the membership.
    Node,
    ThirdParty,
}

/// A log whose descriptor has been verified against the charter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckedLog {
    /// The ID of the log.
    pub id: LogId,
    /// The verified descriptor.
    pub descriptor: LogDescriptor,
    /// The certificate of the node that writes the log.
    pub certificate: NodeCertificate,
    /// The role that decides whether the log may contain entries. It is `Member` if the owner was a full member in any
    /// epoch (docs/design/trust.md).
    pub role: MemberRole,
    /// The origin's public key, which verifies the entries.
    pub public: Public,
}

impl CheckedLog {
    /// Returns the writer, which determines the cutoffs that apply to the log.
    #[must_use]
    pub fn writer(&self) -> Writer {
        Writer::new(&self.certificate, self.descriptor.incarnation)
    }
}

/// A beacon whose signature has been verified against an admitted node's key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckedBeacon {
    /// The beacon as received, for relaying.
    pub signed: SignedBeacon,
    /// The decoded contents.
    pub beacon: Beacon,
    /// The certificate that the beacon carried, if any.
    pub certificate: Option<SignedCertificate>,
}

impl Trust {
    /// Creates a trust store for `charter` with no known nodes.
    #[must_use]
    pub fn new(charter: Charter) -> Trust {
        Trust {
            charter,
            scheme: None,
            nodes: BTreeMap::new(),
            configured: Vec::new(),
            unread_epoch: 0,
        }
    }

    /// Replaces the signature scheme for entries and beacons, for use in simulations (docs/design/simulator.md).
    #[must_use]
    pub fn with_scheme(self, scheme: InjectedScheme) -> Trust {
        Trust { scheme, ..self }
    }

    fn public(&self, key: &NodeKey) -> Result<Public, VerifyError> {
        Ok(Public::new(&key.0)?.with_scheme(self.scheme.clone()))
    }

    /// Returns the current charter.
    #[must_use]
    pub fn charter(&self) -> &Charter {
        &self.charter
    }

    pub(crate) fn set_unread_epoch(&mut self, epoch: u64) {
        self.unread_epoch = epoch;
    }

    /// Returns whether the next epoch is known to need a later version. It may admit nodes that this charter does not.
    pub(crate) fn has_unread_epoch(&self) -> bool {
        self.unread_epoch > self.charter.current().epoch
    }

    /// Adds a certificate supplied by a third party, such as an operator. Returns `true` if the node is new or the
    /// certificate is newer.
    ///
    /// A certificate proves only the member's consent and not the node's, so one that assigns a known node to a
    /// different member is ignored.
    ///
    /// # Errors
    ///
    /// Returns [`AdmitError`] if the charter does not admit the certificate.
    pub fn learn(&mut self, signed: &SignedCertificate) -> Result<bool, AdmitError> {
        self.remember(signed, Source::ThirdParty)
    }

    /// Adds a certificate that the node presented itself or has written under. Returns `true` if it was stored.
    ///
    /// It overrides a third party's certificate that assigned the node to a different member. The first member that a
    /// node consents to is final.
    ///
    /// # Errors
    ///
    /// Returns [`AdmitError`] if the charter does not admit the certificate.
    pub fn learn_from_node(&mut self, signed: &SignedCertificate) -> Result<bool, AdmitError> {
        self.remember(signed, Source::Node)
    }

    fn remember(&mut self, signed: &SignedCertificate, source: Source) -> Result<bool, AdmitError> {
        let has_consented = source == Source::Node;
        let key = signed.certificate().key;
        let certificate = signed.certificate();

        // Every beacon carries its certificate, so do not verify a known one again.
        if let Some(known) = self.nodes.get_mut(&key)
            && known.signed == *signed
        {
            known.has_consented |= has_consented;
            return Ok(false);
        }

        let role = self.charter.admit(signed)?;
        let known = self.nodes.get_mut(&key);
        let is_same_member = known
            .as_ref()
            .is_some_and(|known| known.signed.certificate().member == certificate.member);
        let has_consented = match known {
            Some(known) if is_same_member => {
                known.has_consented |= has_consented;
                if known.signed.certificate().serial >= certificate.serial {
                    return Ok(false);
                }
                known.has_consented
            }
            // Any member can certify any key, so only the node itself may change its member, and only once.
            Some(known) if known.has_consented || !has_consented => return Ok(false),
            _ => has_consented,
        };

        if !is_same_member && !self.has_capacity(signed) {
            return Ok(false);
        }

        let public = self.public(&key).map_err(|source| {
            AdmitError::Certificate(CertificateError::Verify {
                member: signed.certificate().member,
                source,
            })
        })?;
        self.nodes.insert(
            key,
            KnownNode {
                signed: signed.clone(),
                public,
                role,
                has_consented,
            },
        );
        Ok(true)
    }

    /// Returns whether another certificate of this member fits within the limits.
    fn has_capacity(&self, signed: &SignedCertificate) -> bool {
        let member = signed.certificate().member;
        let of_member = self
            .nodes
            .values()
            .filter(|known| known.signed.certificate().member == member)
            .count();
        self.nodes.len() < CERTIFICATES_MAX && of_member < CERTIFICATES_PER_MEMBER_MAX
    }

    /// Adds the certificates known from the configuration or an earlier run.
    pub(crate) fn configure(&mut self, certificates: Vec<SignedCertificate>) {
        for certificate in &certificates {
            // A certificate that the charter does not admit is not an error: the node is just not trusted.
            let _ = self.learn(certificate);
        }
        self.configured = certificates;
    }

    /// Replaces the charter and drops the nodes that it no longer admits. `own` is this node's certificate.
    pub(crate) fn install(&mut self, charter: Charter, own: &SignedCertificate) {
        self.charter = charter;
        let charter = &self.charter;
        self.nodes
            .retain(|_, known| match charter.admit(&known.signed) {
                Ok(role) => {
                    known.role = role;
                    true
                }
                Err(_) => false,
            });

        // Our own certificate was dropped if an earlier epoch removed our member, and this epoch may list it again.
        let _ = self.learn_from_node(own);
        let configured = std::mem::take(&mut self.configured);
        self.configure(configured);
    }

    /// Returns the certificates of all admitted nodes, sorted by key.
    pub fn nodes(&self) -> impl Iterator<Item = &NodeCertificate> {
        self.nodes.values().map(|known| known.signed.certificate())
    }

    /// Returns the certificates that admitted nodes have presented themselves, or have written under.
    pub fn presented_certificates(&self) -> impl Iterator<Item = &SignedCertificate> {
        let consenting = self.nodes.values().filter(|known| known.has_consented);
        consenting.map(|known| &known.signed)
    }

    /// Returns the certificate of an admitted node.
    #[must_use]
    pub fn node(&self, key: &NodeKey) -> Option<&NodeCertificate> {
        self.nodes.get(key).map(|known| known.signed.certificate())
    }

    /// Returns the certificate of an admitted node, with its signature.
    #[must_use]
    pub fn signed_certificate(&self, key: &NodeKey) -> Option<&SignedCertificate> {
        self.nodes.get(key).map(|known| &known.signed)
    }

    /// Returns the member of an admitted node.
    #[must_use]
    pub fn member(&self, key: &NodeKey) -> Option<MemberCode> {
        self.node(key).map(|certificate| certificate.member)
    }

    /// Returns the role of an admitted node.
    pub(crate) fn role(&self, key: &NodeKey) -> Option<MemberRole> {
        self.nodes.get(key).map(|known| known.role)
    }

    /// Verifies that `node` signed a pulse. Returns `Ok(false)` if the node is unknown.
    ///
    /// # Errors
    ///
    /// Returns [`Reject`] if the signature is invalid.
    pub fn check_pulse(&self, signed: &SignedPulse, node: &NodeKey) -> Result<bool, Reject> {
        let Some(known) = self.nodes.get(node) else {
            return Ok(false);
        };

        let malformed = |e: VerifyError| Reject::Malformed {
            what: "pulse",
            detail: e.to_string(),
        };
        signed
            .verify(&known.public)
            .map(|()| true)
            .map_err(malformed)
    }

    /// Verifies a log descriptor against the charter.
    ///
    /// Logs of former members and revoked nodes are accepted, because their earlier entries remain valid.
    ///
    /// # Errors
    ///
    /// Returns [`Reject`] if the certificate is invalid in the log's term.
    pub fn check_log(&self, descriptor: LogDescriptor) -> Result<CheckedLog, Reject> {
        let signed =
            SignedCertificate::decode(&descriptor.certificate).map_err(AdmitError::Certificate)?;
        let certificate = signed.certificate().clone();
        let role = self.charter.log_role(certificate.member);
        let term = descriptor.incarnation.term();

        // A known certificate was verified for the current term only. Any other must be checked against the charter.
        let public = match self.nodes.get(&certificate.key) {
            Some(known)
                if known.signed == signed && term == self.charter.term(certificate.member) =>
            {
                known.public.clone()
            }
            _ => {
                self.charter.admit_in_term(&signed, term)?;
                let malformed = |e: VerifyError| Reject::Malformed {
                    what: "node key",
                    detail: e.to_string(),
                };
                self.public(&certificate.key).map_err(malformed)?
            }
        };

        let id = certificate.log(descriptor.incarnation);
        Ok(CheckedLog {
            id,
            descriptor,
            certificate,
            role,
            public,
        })
    }

    /// Verifies a fork proof: the log's descriptor, and the origin's signatures on two conflicting headers.
    ///
    /// # Errors
    ///
    /// Returns [`Reject`] if the descriptor or the proof is invalid.
    pub fn check_fork(&self, proof: ForkProof) -> Result<(CheckedLog, CheckedFork), Reject> {
        let log = self.check_log(proof.log.clone())?;
        let fork_seq = proof
            .check(log.id, &log.public)
            .map_err(|source| Reject::Fork {
                log: log.id,
                source,
            })?;
        let fork = CheckedFork {
            log: log.id,
            seq: fork_seq,
            proof,
        };
        Ok((log, fork))
    }

    /// Verifies a beacon. Its node must be known, or the beacon must carry a certificate that the charter admits.
    ///
    /// Returns `Ok(None)` for a beacon of an unknown node without a certificate. A later beacon will carry one. It
    /// does the same for a revoked key, because a correct peer relays its beacons until it learns of the revocation,
    /// and for a certificate that needs a later version.
    ///
    /// # Errors
    ///
    /// Returns [`Reject`] if the beacon is malformed, its signature is invalid, or its certificate is not admitted
    /// for another reason.
    pub fn check_beacon(&self, signed: SignedBeacon) -> Result<Option<CheckedBeacon>, Reject> {
        let malformed = |detail: String| Reject::Malformed {
            what: "beacon",
            detail,
        };
        let beacon = signed.beacon().map_err(|e| malformed(e.to_string()))?;
        let certificate = match beacon.certificate.as_deref().map(SignedCertificate::decode) {
            Some(Err(CertificateError::Newer { .. })) => return Ok(None),
            decoded => decoded.transpose().map_err(AdmitError::Certificate)?,
        };
        if certificate
            .as_ref()
            .is_some_and(|certificate| certificate.certificate().key != beacon.node)
        {
            return Err(malformed("certificate belongs to a different node".into()));
        }

        let public = match (&certificate, self.nodes.get(&beacon.node)) {
            (_, Some(known)) => known.public.clone(),
            (Some(certificate), None) => match self.charter.admit(certificate) {
                Ok(_) => self
                    .public(&beacon.node)
                    .map_err(|e| malformed(e.to_string()))?,
                Err(AdmitError::Revoked(_)) => return Ok(None),
                Err(error) => return Err(error.into()),
            },
            (None, None) => return Ok(None),
        };
        signed
            .verify(&public)
            .map_err(|e| malformed(e.to_string()))?;

        Ok(Some(CheckedBeacon {
            signed,
            beacon,
            certificate,
        }))
    }
}
