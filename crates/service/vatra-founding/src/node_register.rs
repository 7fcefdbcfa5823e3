//! The register of nodes in a member's key directory, from which a new node learns its site and its siblings.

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

use super::{read_named, replace_file};

const FILE: &str = "nodes.toml";
const HEADER: &str =
    "# Nodes created with these keys. `vatra node init` reads this file. It contains no secrets.\n";
/// Maximum size of the file, in bytes.
const BYTES_MAX: usize = 1 << 20;
/// Site of a member's first node, unless another is specified.
pub const DEFAULT_SITE: &str = "main";

/// The nodes that were created with a member's keys.
#[derive(Debug, Default)]
pub struct NodeRegister {
    /// The certificate of each node, and its address if that is known.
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

            let file: RegisterFile = toml::from_slice(&read_named(&path, BYTES_MAX)?)?;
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

    /// Adds a node to the register in `keys`, replacing the node that it succeeds.
    pub fn record(
        keys: &Path,
        certificate: SignedCertificate,
        address: Option<DialAddress>,
    ) -> anyhow::Result<()> {
        let mut nodes = NodeRegister::read(keys)?.nodes;
        let new = certificate.certificate();
        nodes.retain(|old| !is_succeeded_by(old, &new.site, &new.node, address.as_ref()));
        nodes.push((certificate, address));

        let node = nodes.iter().map(|(certificate, address)| RegisteredNode {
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

    /// Returns the site of a new node for which none is specified. Fails if the member has several.
    pub fn default_site(&self) -> anyhow::Result<String> {
        let sites = BTreeSet::from_iter(
            self.nodes
                .iter()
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
            .nodes
            .iter()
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
