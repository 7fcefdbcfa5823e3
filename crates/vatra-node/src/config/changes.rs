//! What differs between the configuration that a node runs with and the one on its disk, and what of it a running node
//! can take over.

use super::{ApiConfig, LimitsConfig, MeshConfig, NodeConfig};

/// A key of which the two have different values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Change {
    /// The key with its section, as `mesh.listen`.
    pub key: &'static str,
    /// Whether its value is taken at a start only.
    pub needs_restart: bool,
}

impl NodeConfig {
    /// What a newer configuration has changed.
    pub fn changes_to(&self, newer: &NodeConfig) -> Vec<Change> {
        let (limits, newer_limits) = (&self.limits, &newer.limits);
        let on_restart = [
            ("node.certificate", self.certificate == newer.certificate),
            ("mesh.listen", self.mesh.listen == newer.mesh.listen),
            ("api.listen", self.api.listen == newer.api.listen),
            ("api.tls", self.api.tls == newer.api.tls),
            ("store", self.store == newer.store),
            ("limits.links", limits.links == newer_limits.links),
        ];
        let on_reload = [
            ("peer", self.peers == newer.peers),
            ("mesh.peers", self.mesh.peers == newer.mesh.peers),
            ("api.token", self.api.tokens == newer.api.tokens),
            ("api.origins", self.api.origins == newer.api.origins),
            (
                "limits.origin_entries_per_second",
                limits.origin_entries_per_second == newer_limits.origin_entries_per_second,
            ),
            ("limits.subscribers", limits.subscribers == newer_limits.subscribers),
            ("limits.bundle_mib", limits.bundle_mib == newer_limits.bundle_mib),
            ("sealing", self.sealing == newer.sealing),
            ("log.level", self.log_level == newer.log_level),
        ];
        let changed = |needs_restart: bool| {
            move |(key, is_same): (&'static str, bool)| (!is_same).then_some(Change { key, needs_restart })
        };
        on_reload
            .into_iter()
            .filter_map(changed(false))
            .chain(on_restart.into_iter().filter_map(changed(true)))
            .collect()
    }

    /// This configuration with what a running node can take over of a newer one.
    pub fn updated_by(&self, newer: NodeConfig) -> NodeConfig {
        NodeConfig {
            dir: self.dir.clone(),
            name: self.name.clone(),
            member: self.member,
            site: self.site.clone(),
            key: self.key.clone(),
            certificate: self.certificate.clone(),
            mesh: MeshConfig { peers: newer.mesh.peers, ..self.mesh.clone() },
            store: self.store.clone(),
            api: ApiConfig { listen: self.api.listen, tls: self.api.tls.clone(), ..newer.api },
            limits: LimitsConfig { links: self.limits.links, ..newer.limits },
            charter: newer.charter,
            charter_file: newer.charter_file,
            peers: newer.peers,
            sealing: newer.sealing,
            log_level: newer.log_level,
            warnings: newer.warnings,
        }
    }
}
