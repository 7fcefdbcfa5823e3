//! Quarantine and release of origins (ADR 0076).

use std::cmp::Reverse;

use vatra_api_types::{QuarantinedOrigin as OriginStatus, ServiceError, ServiceErrorKind};
use vatra_replica::Trust;
use vatra_site::{QUARANTINE_LOGS_MAX, QUARANTINES_MAX, QuarantineRule, QuarantinedOrigin};

use super::Admin;
use crate::caller::Caller;
use crate::errors::shutdown_error;
use crate::runtime::clock::wall;
use crate::runtime::names::name_of;

impl Admin {
    /// Lists the origins that are in quarantine at this site, with the number of withheld records within the caller's
    /// clearance.
    pub async fn quarantined(&self, caller: &Caller) -> Result<Vec<OriginStatus>, ServiceError> {
        // The driver applies changed rules before it runs a query, so the response reflects them.
        let applied = self
            .driver
            .query(|core, _| core.origin_filter().rules())
            .ok_or_else(shutdown_error)?;
        let applied = applied.await.map_err(|_| shutdown_error())?;

        let origins = self.quarantined_origins();
        let counts = self
            .catalog
            .reader(caller)
            .read_unaudited(|records| Ok(records.withheld_counts()))
            .await?;

        let mut statuses = Vec::new();
        for (origin, mut status) in origins {
            for (index, rule) in applied.iter().enumerate() {
                if rule.origin == origin {
                    status.withheld += counts.get(&index).copied().unwrap_or(0);
                }
            }
            statuses.push(status);
        }

        Ok(statuses)
    }

    /// Quarantines the member or node that `text` names. Does nothing if it is in quarantine already.
    pub async fn quarantine(
        &self,
        caller: &Caller,
        text: &str,
        reason: String,
    ) -> Result<(), ServiceError> {
        let origin = resolve(&self.context.trust(), text)?;
        if origin.includes(self.context.member, self.context.key) {
            let detail = format!("origin {text} includes this node");
            return Err(origin_error(
                ServiceErrorKind::Conflict,
                detail,
                "name another member or another node",
            ));
        }

        let active = self.context.site().read(|state| state.quarantined());
        if active.contains_key(&origin) {
            return Ok(());
        }

        if active.len() >= QUARANTINES_MAX {
            let detail =
                format!("the site has reached its limit of {QUARANTINES_MAX} quarantined origins");
            let remedy =
                "quarantine a member instead of its nodes, and release origins that are revoked";
            return Err(origin_error(ServiceErrorKind::Conflict, detail, remedy)
                .with_limit(QUARANTINES_MAX as u64));
        }

        let logs = self.context.replica_status().await?.0.logs.into_iter();
        let mut heights = Vec::from_iter(
            logs.filter(|log| origin.includes(log.member, log.origin))
                .map(|log| (log.log, log.head.height)),
        );
        heights.sort_unstable_by_key(|(_, height)| Reverse(*height));

        let heights = heights.into_iter().take(QUARANTINE_LOGS_MAX).collect();
        let by = caller.name().to_owned();
        self.set_rule(
            origin,
            QuarantineRule {
                generation: 0,
                is_active: true,
                since: wall(),
                by,
                reason,
                heights,
            },
        )
        .await
    }

    /// Ends the quarantine of the origin that `text` names. Fails with `NotFound` if there is none.
    pub async fn release_origin(&self, text: &str) -> Result<(), ServiceError> {
        let trust = self.context.trust();
        let active = self.context.site().read(|state| state.quarantined());
        let Some(origin) = active
            .into_keys()
            .find(|origin| is_named(&trust, *origin, text))
        else {
            let detail = "origin is not in quarantine".to_owned();
            return Err(origin_error(
                ServiceErrorKind::NotFound,
                detail,
                "use a name from `vatra quarantine list`",
            ));
        };

        self.set_rule(origin, QuarantineRule::default()).await
    }

    /// Lists the origins in quarantine, without counting their records.
    pub(super) fn quarantined_origins(&self) -> Vec<(QuarantinedOrigin, OriginStatus)> {
        let trust = self.context.trust();
        let status = |(
            origin,
            QuarantineRule {
                since, by, reason, ..
            },
        )| {
            (
                origin,
                OriginStatus {
                    origin: display_name(&trust, origin),
                    since,
                    by,
                    reason,
                    withheld: 0,
                },
            )
        };

        self.context
            .site()
            .read(|state| state.quarantined())
            .into_iter()
            .map(status)
            .collect()
    }

    async fn set_rule(
        &self,
        origin: QuarantinedOrigin,
        rule: QuarantineRule,
    ) -> Result<(), ServiceError> {
        if self.context.site().set_quarantine_rule(origin, rule).await {
            return Ok(());
        }

        let detail =
            "the change is in effect, but could not be saved and may be lost if the node restarts";
        Err(
            ServiceError::new(ServiceErrorKind::Unavailable, detail).with_remedy(
                "make the node directory writable; the node keeps trying to save the change",
            ),
        )
    }
}

fn origin_error(kind: ServiceErrorKind, detail: String, remedy: &str) -> ServiceError {
    ServiceError::new(kind, detail)
        .with_field("origin")
        .with_remedy(remedy)
}

fn display_name(trust: &Trust, origin: QuarantinedOrigin) -> String {
    match origin {
        QuarantinedOrigin::Member(member) => member.to_string(),
        QuarantinedOrigin::Node(node) => name_of(trust, &node),
    }
}

/// Returns whether `text` is the code, name or key of `origin`. A key may be abbreviated as in the node's status.
fn is_named(trust: &Trust, origin: QuarantinedOrigin, text: &str) -> bool {
    let name = display_name(trust, origin);
    let is_node = |key: vatra_model::NodeKey| {
        name.split_once('/').is_some_and(|(_, node)| node == text)
            || (text.len() >= key.short().len() && key.to_string().starts_with(text))
    };
    name == text || matches!(origin, QuarantinedOrigin::Node(key) if is_node(key))
}

/// Returns the member or the node with an unrevoked key that `text` names.
fn resolve(trust: &Trust, text: &str) -> Result<QuarantinedOrigin, ServiceError> {
    let members = trust
        .charter()
        .current()
        .members
        .iter()
        .map(|member| QuarantinedOrigin::Member(member.code));

    let nodes = trust
        .nodes()
        .filter(|node| !trust.charter().is_revoked(node.member, &node.key));
    let origins = members.chain(nodes.map(|node| QuarantinedOrigin::Node(node.key)));
    match Vec::from_iter(origins.filter(|origin| is_named(trust, *origin, text)))[..] {
        [origin] => Ok(origin),
        [] => Err(origin_error(
            ServiceErrorKind::NotFound,
            "origin is neither a member nor a node that this node knows".to_owned(),
            "use a member code, a node name or a node key from `vatra status`",
        )),
        _ => Err(origin_error(
            ServiceErrorKind::Conflict,
            format!("origin {text} matches several nodes"),
            "use MEMBER/NODE or the node key",
        )),
    }
}
