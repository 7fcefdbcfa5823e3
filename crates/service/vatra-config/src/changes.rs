//! Configuration reload: compares the running configuration with a newer one, and applies the settings that do not
//! require a restart.

use super::{ApiConfig, LimitsConfig, MeshConfig, NodeConfig};

/// Setting that differs between two configurations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Change {
    /// Key including its section, such as `mesh.listen`.
    pub key: &'static str,
    /// Whether the new value takes effect only after a restart.
    pub needs_restart: bool,
}

impl NodeConfig {
    /// Returns the settings that differ in `newer`, with those that can be reloaded first.
    pub fn changes_to(&self, newer: &NodeConfig) -> Vec<Change> {
        let limits = &self.limits;
        let newer_limits = &newer.limits;
        let on_restart = [
            ("node.certificate", self.certificate == newer.certificate),
            ("mesh.listen", self.mesh.listen == newer.mesh.listen),
            (
                "mesh.announce_lan",
                self.mesh.announces_lan == newer.mesh.announces_lan,
            ),
            (
                "mesh.metered",
                self.mesh.is_metered == newer.mesh.is_metered,
            ),
            (
                "mesh (fallback settings)",
                self.mesh.fallback == newer.mesh.fallback,
            ),
            ("api.listen", self.api.listen == newer.api.listen),
            ("api.tls", self.api.tls == newer.api.tls),
            ("store", self.store == newer.store),
            ("limits.links", limits.links == newer_limits.links),
        ];

        let on_reload = [
            ("node.site_file", self.site_file() == newer.site_file()),
            ("peer", self.peers == newer.peers),
            ("mesh.peers", self.mesh.peers == newer.mesh.peers),
            ("api.token", self.api.tokens == newer.api.tokens),
            ("api.oidc", self.api.oidc == newer.api.oidc),
            (
                "api.session_hours",
                self.api.session_hours == newer.api.session_hours,
            ),
            ("api.origins", self.api.origins == newer.api.origins),
            (
                "limits.origin_entries_per_second",
                limits.origin_entries_per_second == newer_limits.origin_entries_per_second,
            ),
            (
                "limits.subscribers",
                limits.subscribers == newer_limits.subscribers,
            ),
            (
                "limits.bundle_mib",
                limits.bundle_mib == newer_limits.bundle_mib,
            ),
            ("attention", self.attention == newer.attention),
            ("sealing", self.sealing == newer.sealing),
            (
                "sinks.allow",
                self.allowed_destinations == newer.allowed_destinations,
            ),
            ("blocklists", self.blocklists == newer.blocklists),
            ("log.level", self.log_level == newer.log_level),
        ];

        let mut changes = Vec::new();
        for (settings, needs_restart) in [(&on_reload[..], false), (&on_restart[..], true)] {
            for &(key, is_same) in settings {
                if !is_same {
                    changes.push(Change { key, needs_restart });
                }
            }
        }
        changes
    }

    /// Returns this configuration with the reloadable settings taken from `newer`.
    pub fn updated_by(&self, newer: NodeConfig) -> NodeConfig {
        NodeConfig {
            dir: self.dir.clone(),
            name: self.name.clone(),
            member: self.member,
            site: self.site.clone(),
            key: self.key.clone(),
            certificate: self.certificate.clone(),
            mesh: MeshConfig {
                peers: newer.mesh.peers,
                ..self.mesh.clone()
            },
            store: self.store.clone(),
            api: ApiConfig {
                listen: self.api.listen,
                tls: self.api.tls.clone(),
                ..newer.api
            },
            limits: LimitsConfig {
                links: self.limits.links,
                ..newer.limits
            },
            hub: self.hub,
            charter: newer.charter,
            charter_file: newer.charter_file,
            declared: newer
                .declared
                .map(|site| site.or_previous(self.declared.as_ref())),
            peers: newer.peers,
            attention: newer.attention,
            sealing: newer.sealing,
            is_relay_only: self.is_relay_only,

            backup_recipients: newer.backup_recipients,
            root_keys: newer.root_keys,
            allowed_destinations: newer.allowed_destinations,
            blocklists: newer.blocklists,
            log_level: newer.log_level,
            warnings: newer.warnings,
            credential_versions: newer.credential_versions,
            load_failures: newer.load_failures,
        }
    }
}
