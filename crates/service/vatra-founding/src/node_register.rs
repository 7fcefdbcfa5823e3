//! The register of nodes in a member's key directory, from which a new node learns its site and its siblings.
//!
//! It also keeps nodes that have been replaced, because their keys stay valid until they are revoked.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::Context;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::{Deserialize, Serialize};
use vatra_config::decode_certificate;
use vatra_config::directory::PeerAddition;
use vatra_config::privileges::as_owner;
use vatra_protocol::certificate::SignedCertificate;
use vatra_transport::DialAddress;

use super::{read_named_text, replace_file};

const FILE: &str = "nodes.toml";
const HEADER: &str = "# Nodes created with these keys. `vatra node init` and `vatra node revoke` read this file.\n\
     # It contains no secrets.\n";
/// Maximum size of the file, in bytes.
const BYTES_MAX: usize = 1 << 20;
/// Number of nodes above which the oldest replaced node is dropped, so that the file stays within [`BYTES_MAX`].
const NODES_MAX: usize = 1024;
/// Site of a member's first node, unless another is specified.
pub const DEFAULT_SITE: &str = "main";

/// The nodes that were created with a member's keys.
#[derive(Debug, Default)]
pub struct NodeRegister {
    /// The certificate of each node, and its address if that is known, oldest first.
    nodes: Vec<(SignedCertificate, Option<DialAddress>)>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct RegisterFile {
    #[serde(default)]
    node: Vec<RegisteredNode>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct RegisteredNode {
    /// For readers of the file. The certificate is authoritative.
    name: String,
    address: Option<String>,
    certificate: String,
}

impl NodeRegister {
    /// Reads the register in the key directory `keys`. It is empty if there is no such file.
    pub fn read(keys: &Path) -> anyhow::Result<NodeRegister> {
        let path = keys.join(FILE);
        let parse = |node: RegisteredNode| {
            let certificate = decode_certificate(&node.certificate).map_err(anyhow::Error::msg)?;
            anyhow::Ok((
                certificate,
                node.address.map(|address| address.parse()).transpose()?,
            ))
        };
        let read = || {
            if !as_owner(&path, || anyhow::Ok(path.try_exists()?))? {
                return Ok(NodeRegister::default());
            }

            let file: RegisterFile = toml::from_str(&read_named_text(&path, BYTES_MAX)?)?;
            anyhow::Ok(NodeRegister {
                nodes: file
                    .node
                    .into_iter()
                    .map(parse)
                    .collect::<anyhow::Result<_>>()?,
            })
        };
        read().with_context(|| format!("{}: correct or delete this file", path.display()))
    }

    /// Returns whether the keys have certified no node.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// Adds a node to the register in `keys`.
    pub fn record(
        keys: &Path,
        certificate: SignedCertificate,
        address: Option<DialAddress>,
    ) -> anyhow::Result<()> {
        let mut register = NodeRegister::read(keys)?;
        register.nodes.push((certificate, address));
        if register.nodes.len() > NODES_MAX
            && let Some(oldest) = (0..register.nodes.len()).find(|it| register.is_replaced(*it))
        {
            register.nodes.remove(oldest);
        }

        let node = register
            .nodes
            .iter()
            .map(|(certificate, address)| RegisteredNode {
                name: certificate.certificate().node.clone(),
                address: address.as_ref().map(ToString::to_string),
                certificate: BASE64_STANDARD.encode(certificate.encode()),
            });

        let path = keys.join(FILE);
        let text = toml::to_string(&RegisterFile {
            node: node.collect(),
        })?;
        as_owner(&path, || {
            replace_file(&path, [HEADER, &text].concat().as_bytes())
                .context(path.display().to_string())
        })
    }

    /// Adds the new certificate of a node whose key was rotated to the register in `keys`. The node keeps its address.
    pub fn record_rotation(keys: &Path, certificate: SignedCertificate) -> anyhow::Result<()> {
        let register = NodeRegister::read(keys)?;
        let new = certificate.certificate();
        let previous = register
            .current()
            .find(|old| is_succeeded_by(old, &new.site, &new.node, None));

        let address = previous.and_then(|(_, address)| address.clone());
        NodeRegister::record(keys, certificate, address)
    }

    /// Returns the certificates of all nodes, including those that have been replaced or revoked.
    pub fn certificates(&self) -> impl Iterator<Item = &SignedCertificate> {
        self.nodes.iter().map(|(signed, _)| signed)
    }

    /// Returns the site of a new node for which none is specified. Fails if the member has several.
    pub fn default_site(&self) -> anyhow::Result<String> {
        let sites = BTreeSet::from_iter(
            self.current()
                .map(|(signed, _)| signed.certificate().site.as_str()),
        );
        match Vec::from_iter(sites)[..] {
            [] => Ok(DEFAULT_SITE.to_owned()),
            [site] => Ok(site.to_owned()),
            ref sites => anyhow::bail!(
                "the member has the sites {}; select one with --site",
                sites.join(", ")
            ),
        }
    }

    /// Returns the other nodes of `site`, for a new node with the name `node` that listens on `listen`.
    pub fn siblings(&self, site: &str, node: &str, listen: &DialAddress) -> Vec<PeerAddition> {
        let of_site = self
            .current()
            .filter(|(signed, _)| signed.certificate().site == site);
        let others = of_site.filter(|old| !is_succeeded_by(old, site, node, Some(listen)));
        let peer =
            |(certificate, address): &(SignedCertificate, Option<DialAddress>)| PeerAddition {
                certificate: certificate.clone(),
                address: address.clone(),
                dial: true,
            };
        others.map(peer).collect()
    }

    /// Returns the nodes that no later one has replaced.
    fn current(&self) -> impl Iterator<Item = &(SignedCertificate, Option<DialAddress>)> {
        let indexes = (0..self.nodes.len()).filter(|index| !self.is_replaced(*index));
        indexes.map(|index| &self.nodes[index])
    }

    fn is_replaced(&self, index: usize) -> bool {
        self.nodes[index + 1..].iter().any(|(signed, address)| {
            let later = signed.certificate();
            is_succeeded_by(
                &self.nodes[index],
                &later.site,
                &later.node,
                address.as_ref(),
            )
        })
    }
}

/// Returns whether a new node takes the place of `old`, because it has the same name or address in the same site.
fn is_succeeded_by(
    old: &(SignedCertificate, Option<DialAddress>),
    site: &str,
    node: &str,
    address: Option<&DialAddress>,
) -> bool {
    let certificate = old.0.certificate();
    let old_address = old.1.as_ref();
    certificate.site == site
        && (certificate.node == node || (address.is_some() && old_address == address))
}
