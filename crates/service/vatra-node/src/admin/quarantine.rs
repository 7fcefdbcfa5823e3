//! Quarantine and release of origins (docs/design/trust.md).

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use vatra_api_types::{QuarantinedOrigin as OriginStatus, ServiceError, ServiceErrorKind};
use vatra_protocol::WallMs;
use vatra_protocol::quarantine::KeptEntries;
use vatra_replica::Trust;
use vatra_runtime::caller::Caller;
use vatra_runtime::clock::wall;
use vatra_runtime::errors::{read_store, shutdown_error, store_read_error};
use vatra_runtime::threads::names::name_of;
use vatra_schema::enums::Tlp;
use vatra_site::{QUARANTINES_MAX, QuarantineRule, QuarantinedOrigin};

use super::Admin;

/// Maximum time for which a request waits until the stored records reflect its rule. The work then continues.
const APPLY_TIMEOUT: Duration = Duration::from_secs(3);

/// Interval between checks of that work.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl Admin {
    /// Lists the origins that are in quarantine at this site, with the number of changes that this node withholds.
    pub async fn quarantined(&self) -> Result<Vec<OriginStatus>, ServiceError> {
        let trust = self.context.trust();
        let mut statuses = Vec::new();
        for (origin, rule) in self.rules_in_force() {
            let status = status_of(self.rule_name(&trust, origin), &rule);
            let logs = self.logs.clone();
            let count =
                move || Ok(logs.count_withheld(origin, &rule.kept, OriginStatus::WITHHELD_MAX)?);
            statuses.push(OriginStatus {
                withheld: read_store(count).await?,
                ..status
            });
        }
        Ok(statuses)
    }

    /// Returns whether this node is still withdrawing or restoring records.
    pub async fn is_retracting(&self) -> Result<bool, ServiceError> {
        // The driver applies changed rules before it runs a query.
        let response = self
            .driver
            .query(|core, _| core.is_retracting())
            .ok_or_else(shutdown_error)?;
        response.await.map_err(|_| shutdown_error())
    }

    /// Quarantines the member or node that `text` names, from now on or from the earlier time `since`.
    ///
    /// An existing quarantine can only be extended into the past.
    pub async fn quarantine(
        &self,
        caller: &Caller,
        text: &str,
        reason: Option<String>,
        since: Option<WallMs>,
    ) -> Result<(), ServiceError> {
        self.context.check_site_authority()?;
        check_clearance(caller)?;
        if since > Some(wall()) {
            let error = ServiceError::new(ServiceErrorKind::Invalid, "since is in the future");
            return Err(error
                .with_field("since")
                .with_remedy("give the time at which the attack began, or omit it"));
        }

        let origin = resolve(&self.context.trust(), text)?;
        if origin.includes(self.context.member, self.context.key) {
            let detail = format!("origin {text} includes this node");
            return Err(origin_error(
                ServiceErrorKind::Conflict,
                detail,
                "name another member or another node",
            ));
        }

        let active = self.rules_in_force();
        let earlier = active.get(&origin);
        if earlier.is_some_and(|rule| since.is_none_or(|since| since >= rule.since)) {
            return Ok(());
        }

        if earlier.is_none() && active.len() >= QUARANTINES_MAX {
            let detail =
                format!("the site has reached its limit of {QUARANTINES_MAX} quarantined origins");
            let remedy =
                "quarantine a member instead of its nodes, and release origins that are revoked";
            return Err(origin_error(ServiceErrorKind::Conflict, detail, remedy)
                .with_limit(QUARANTINES_MAX as u64));
        }

        let mut kept = match earlier {
            Some(rule) => rule.kept.clone(),
            None => self.stored_entries(origin).await?,
        };
        if let Some(since) = since {
            let logs = self.logs.clone();
            kept = kept.below(&read_store(move || Ok(logs.heights_at(origin, since)?)).await?);
        }

        let reason = reason.or_else(|| Some(earlier?.reason.clone()));
        let rule = QuarantineRule {
            generation: 0,
            is_active: true,
            since: since.unwrap_or_else(wall),
            by: caller.name().to_owned(),
            reason: reason.unwrap_or_default(),
            kept,
        };
        self.set_rule(origin, rule).await
    }

    async fn stored_entries(&self, origin: QuarantinedOrigin) -> Result<KeptEntries, ServiceError> {
        let response = self
            .driver
            .query(move |core, _| core.stored_entries(origin))
            .ok_or_else(shutdown_error)?;
        let stored = response.await.map_err(|_| shutdown_error())?;
        stored.map_err(|error| store_read_error(&error.into()))
    }

    /// Ends the quarantine of the origin that `text` names. Fails with `NotFound` if there is none.
    pub async fn release_origin(&self, caller: &Caller, text: &str) -> Result<(), ServiceError> {
        self.context.check_site_authority()?;
        check_clearance(caller)?;
        if self.context.site().unreadable().ledger.is_some() {
            let detail = "nothing was released: this node cannot read the file site-state";
            return Err(ServiceError::new(ServiceErrorKind::Unavailable, detail)
                .with_remedy("apply the remedy that `vatra doctor` gives for state-unreadable"));
        }

        let trust = self.context.trust();
        let active = self.rules_in_force();
        let Some(&named) = active
            .keys()
            .find(|origin| is_named(&self.rule_name(&trust, **origin), **origin, text))
        else {
            let detail = "origin is not in quarantine".to_owned();
            return Err(origin_error(
                ServiceErrorKind::NotFound,
                detail,
                "use a name from `vatra quarantine list`",
            ));
        };

        if self.context.site().is_cut_off() {
            self.delivery.progress.overrule_siblings();
        }

        // Several keys of one node can have a rule, and each would keep its newest key in quarantine.
        let origins = self.context.origins();
        let follows = |later: QuarantinedOrigin, earlier: QuarantinedOrigin| {
            let keys = origins.later_keys(earlier, Some(&trust));
            matches!(later, QuarantinedOrigin::Node(key) if keys.contains(&key))
        };
        let mut released = Vec::from_iter(active.into_keys());
        released.retain(|&other| other == named || follows(other, named) || follows(named, other));

        for origin in released {
            self.set_rule(origin, QuarantineRule::default()).await?;
        }
        Ok(())
    }

    /// Lists the origins in quarantine, without counting their changes.
    pub(super) fn quarantined_origins(&self) -> Vec<OriginStatus> {
        let trust = self.context.trust();
        self.rules_in_force()
            .iter()
            .map(|(origin, rule)| status_of(self.rule_name(&trust, *origin), rule))
            .collect()
    }

    fn rules_in_force(&self) -> BTreeMap<QuarantinedOrigin, QuarantineRule> {
        self.context.site().read(|state| state.quarantined())
    }

    /// Returns the name of a quarantined origin. The certificate of a revoked node remains only in its logs.
    fn rule_name(&self, trust: &Trust, origin: QuarantinedOrigin) -> String {
        let origins = self.context.origins();
        if let QuarantinedOrigin::Node(_) = origin
            && let Some(writer) = origins
                .logs_of(origin)
                .first()
                .and_then(|log| origins.get(log))
        {
            return format!("{}/{}", writer.member, writer.certificate.node);
        }

        display_name(trust, origin)
    }

    async fn set_rule(
        &self,
        origin: QuarantinedOrigin,
        rule: QuarantineRule,
    ) -> Result<(), ServiceError> {
        if self.context.site().set_quarantine_rule(origin, rule).await {
            let deadline = Instant::now() + APPLY_TIMEOUT;
            while self.is_retracting().await? && Instant::now() < deadline {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            return Ok(());
        }

        let detail =
            "the change is in effect, but could not be saved and may be lost if the node restarts";
        Err(
            ServiceError::new(ServiceErrorKind::Unavailable, detail).with_remedy(
                "run `vatra doctor` to see why site-state cannot be saved; the node keeps trying to save the change",
            ),
        )
    }
}

/// Checks that `caller` may read everything that a quarantine hides, or that a release lets in.
fn check_clearance(caller: &Caller) -> Result<(), ServiceError> {
    if caller.is_cleared_for(Tlp::Red) {
        return Ok(());
    }

    let detail = "a quarantine affects records of every label, so it requires TLP:RED clearance";
    Err(ServiceError::forbidden(detail).with_remedy(
        "use a token with that clearance, or run the command on the node's host with --dir",
    ))
}

fn origin_error(kind: ServiceErrorKind, detail: String, remedy: &str) -> ServiceError {
    ServiceError::new(kind, detail)
        .with_field("origin")
        .with_remedy(remedy)
}

fn status_of(origin: String, rule: &QuarantineRule) -> OriginStatus {
    OriginStatus {
        origin,
        since: rule.since,
        by: rule.by.clone(),
        reason: rule.reason.clone(),
        withheld: 0,
    }
}

fn display_name(trust: &Trust, origin: QuarantinedOrigin) -> String {
    match origin {
        QuarantinedOrigin::Member(member) => member.to_string(),
        QuarantinedOrigin::Node(node) => name_of(trust, &node),
    }
}

/// Returns whether `text` is the code, name or key of `origin`. A key may be abbreviated as in the node's status.
fn is_named(name: &str, origin: QuarantinedOrigin, text: &str) -> bool {
    let is_node = |key: vatra_protocol::NodeKey| {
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
    match Vec::from_iter(
        origins.filter(|origin| is_named(&display_name(trust, *origin), *origin, text)),
    )[..]
    {
        [origin] => Ok(origin),
        [] => Err(origin_error(
            ServiceErrorKind::NotFound,
            "origin is neither a member nor a node that this node knows".to_owned(),
            "use a member code, a node name or a node key from `vatra status`; for a revoked or rotated key, \
             quarantine its member with --since",
        )),
        _ => Err(origin_error(
            ServiceErrorKind::Conflict,
            format!("origin {text} matches several nodes"),
            "use MEMBER/NODE or the node key",
        )),
    }
}
