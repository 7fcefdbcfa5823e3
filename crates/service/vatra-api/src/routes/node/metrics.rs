//! Metrics exposition in OpenMetrics 1.0 or the classic Prometheus text format, chosen by content negotiation.

use axum::http::HeaderMap;
use axum::http::header::ACCEPT;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::encoding::text::{encode_eof, encode_registry};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::Registry;
use vatra_api_types::{
    MaintenanceScope, NamedSubscription, NoticeKind, Reachability, ReplicationLag, SourceStatus,
    Status,
};
use vatra_node::health::DeliveryDelay;

/// Builds a registry with the longest delay of the site's sinks, pagers and named subscriptions.
///
/// The gauge names no consumer, which would tell any token that a restricted alert has matched that consumer's filter.
pub(crate) fn delivery_metrics(delays: &[DeliveryDelay]) -> Registry {
    let longest = delays.iter().map(|delay| delay.waited).max();
    let oldest = Gauge::<i64>::default();
    oldest.set(longest.unwrap_or_default().as_secs().cast_signed());

    let mut registry = Registry::with_prefix("vatra_delivery");
    registry.register(
        "oldest_waiting_seconds",
        "Age of the oldest urgent event that waits for a sink, a pager or a subscription, in seconds",
        oldest,
    );
    registry
}

/// Builds a registry with the current state of the site's sinks.
pub(crate) fn sink_metrics(subscriptions: Vec<NamedSubscription>) -> Registry {
    let mut registry = Registry::with_prefix("vatra_sink");
    let gauges = [
        (
            "failing",
            "1 if deliveries to the sink's receiver are failing",
        ),
        ("paused", "1 if the sink is paused"),
        ("dead_letters", "Records rejected by the sink's receiver"),
    ];
    let families = gauges.map(|(name, help)| {
        let family = Family::<[(&str, String); 1], Gauge>::default();
        registry.register(name, help, family.clone());
        family
    });
    for NamedSubscription {
        name, sink, paused, ..
    } in subscriptions
    {
        let Some(sink) = sink else { continue };
        let values = [
            sink.failing.is_some().into(),
            paused.is_some().into(),
            i64::try_from(sink.dead_letters.len()).unwrap_or(i64::MAX),
        ];
        for (family, value) in families.iter().zip(values) {
            family.get_or_create(&[("sink", name.clone())]).set(value);
        }
    }

    registry
}

/// Builds a registry with the current state of the site's sources.
pub(crate) fn source_metrics(sources: Vec<SourceStatus>) -> Registry {
    let mut registry = Registry::with_prefix("vatra_source");
    let mut register = |name: &str, help: &str, value: fn(&SourceStatus) -> u64| {
        let family = Family::<[(&str, String); 1], Gauge>::default();
        for source in &sources {
            family
                .get_or_create(&[("source", source.name.clone())])
                .set(value(source).cast_signed());
        }
        registry.register(name, help, family);
    };

    register(
        "failing",
        "1 if the last poll failed or no node can poll the source",
        |it| it.failing.is_some().into(),
    );
    register("paused", "1 if the source is paused", |it| {
        it.paused.is_some().into()
    });
    register(
        "problems",
        "Recent items that were rejected or need a decision",
        |it| {
            it.problems
                .iter()
                .filter(|problem| problem.kind >= NoticeKind::Kept)
                .count() as u64
        },
    );
    register(
        "last_success_timestamp_seconds",
        "Unix time of the last successful poll",
        |it| it.last_success.map_or(0, |at| at.0 / 1000),
    );
    registry
}

/// Metrics exposition format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    /// Prometheus text format 0.0.4.
    Classic,
    /// OpenMetrics 1.0 text format.
    OpenMetrics,
}

impl Format {
    /// Returns the format that the `Accept` header prefers. Defaults to the classic format.
    pub(crate) fn negotiate(headers: &HeaderMap) -> Format {
        let accepted: Vec<&str> = headers
            .get_all(ACCEPT)
            .iter()
            .filter_map(|value| value.to_str().ok())
            .collect();
        let weight = |wanted: &str| {
            let ranges = accepted.iter().flat_map(|value| value.split(','));
            let weights = ranges.filter_map(|range| {
                let mut parts = range.split(';').map(str::trim);
                if !parts.next()?.eq_ignore_ascii_case(wanted) {
                    return None;
                }

                match parts.find_map(|part| part.strip_prefix("q=")) {
                    Some(weight) => weight.parse::<f32>().ok(),
                    None => Some(1.0),
                }
            });
            weights.fold(0.0, f32::max)
        };

        let open = weight("application/openmetrics-text");
        if open > 0.0 && open >= weight("text/plain") {
            Format::OpenMetrics
        } else {
            Format::Classic
        }
    }

    pub(crate) fn media_type(self) -> &'static str {
        match self {
            Format::Classic => "text/plain; version=0.0.4; charset=utf-8",
            Format::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
        }
    }

    /// Encodes all metrics of `registries` in this format.
    pub(crate) fn encode(self, registries: &[&Registry]) -> Result<String, std::fmt::Error> {
        let mut text = String::with_capacity(64 * 1024);
        for registry in registries {
            encode_registry(&mut text, registry)?;
        }
        match self {
            Format::Classic => Ok(to_classic(&text)),
            Format::OpenMetrics => encode_eof(&mut text).map(|()| text),
        }
    }
}

/// Converts OpenMetrics text to the classic format, in which a metric has the same name as its samples and no unit
/// line.
fn to_classic(text: &str) -> String {
    let mut classic = String::with_capacity(text.len());
    let mut help = None;
    for line in text.lines() {
        if let Some(described) = line.strip_prefix("# HELP ") {
            help = described.split_once(' ');
        } else if let Some((name, kind)) = line
            .strip_prefix("# TYPE ")
            .and_then(|typed| typed.split_once(' '))
        {
            let (suffix, kind) = match kind {
                "counter" => ("_total", kind),
                "info" => ("_info", "gauge"),
                _ => ("", kind),
            };
            if let Some((_, help)) = help.take() {
                classic.push_str(&format!("# HELP {name}{suffix} {help}\n"));
            }
            classic.push_str(&format!("# TYPE {name}{suffix} {kind}\n"));
        } else if !line.starts_with('#') {
            classic.push_str(line);
            classic.push('\n');
        }
    }

    classic
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct MemberLabels {
    member: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct FindingLabels {
    code: String,
    severity: &'static str,
}

/// Builds a registry from the node status. It is rebuilt for every scrape, so that obsolete label sets disappear.
pub(crate) fn status_metrics(status: &Status) -> Registry {
    let mut registry = Registry::with_prefix("vatra");
    registry.register(
        "build",
        "Software version",
        Info::new([("version", status.version.clone())]),
    );

    register_members(&mut registry, status);
    register_links(&mut registry, status);
    register_maintenance(&mut registry, status);
    register_findings(&mut registry, status);
    registry
}

/// Registers the replication lag and the reachability of each member.
fn register_members(registry: &mut Registry, status: &Status) {
    let mut by_member = |name: &str, help: &str, values: Vec<(String, u64)>| {
        let family = Family::<MemberLabels, Gauge>::default();
        for (member, value) in values {
            family
                .get_or_create(&MemberLabels { member })
                .set(i64::try_from(value).unwrap_or(i64::MAX));
        }
        registry.register(name, help, family);
    };

    // The lag behind an unreachable member is unknown, and not zero.
    let behind = |amount: fn(&ReplicationLag) -> u64| -> Vec<(String, u64)> {
        status
            .members
            .iter()
            .filter(|member| member.reachability != Reachability::Unreachable)
            .map(|member| (member.member.to_string(), amount(&member.behind)))
            .collect()
    };

    by_member(
        "behind_seconds",
        "Time for which this node has been missing entries of a reachable member, in seconds",
        behind(|b| b.seconds),
    );
    by_member(
        "behind_entries",
        "Entries of a reachable member that this node is missing",
        behind(|b| b.entries),
    );

    let reached = |minimum: Reachability| -> Vec<(String, u64)> {
        let members = status
            .members
            .iter()
            .filter(|member| member.reachability != Reachability::Own);
        members
            .map(|member| {
                (
                    member.member.to_string(),
                    u64::from(member.reachability >= minimum),
                )
            })
            .collect()
    };

    by_member(
        "member_reachable",
        "1 if the member is reachable, directly or through other nodes",
        reached(Reachability::Relayed),
    );
    by_member(
        "member_linked",
        "1 if this node has a direct link to a node of the member",
        reached(Reachability::Linked),
    );
}

/// Registers the transport of each established link.
fn register_links(registry: &mut Registry, status: &Status) {
    let links = Family::<Vec<(&str, String)>, Gauge>::default();
    for link in &status.links {
        let Some(transport) = link.transport else {
            continue;
        };

        let member = link.member.to_string();
        let node = link.name.clone().unwrap_or_else(|| link.node.short());
        let labels = vec![
            ("member", member),
            ("node", node),
            ("transport", transport.as_str().into()),
        ];
        links.get_or_create(&labels).set(1);
    }

    registry.register(
        "link_transport",
        "1 for each established link, with the protocol that carries it",
        links,
    );
}

/// Registers the end of the windows that cover this node.
///
/// Both series always exist. A rule reads the last sample of a node that is down, which must be 0 after an early end.
fn register_maintenance(registry: &mut Registry, status: &Status) {
    let ends = Family::<[(&str, &str); 1], Gauge>::default();
    for scope in [MaintenanceScope::Node, MaintenanceScope::Site] {
        let covering = status.maintenance.iter().filter(|window| {
            let is_ours = match scope {
                MaintenanceScope::Node => window.node == status.node,
                MaintenanceScope::Site => {
                    (window.member, &window.site) == (status.member, &status.site)
                }
            };
            window.scope == scope && is_ours
        });

        let end = covering.map(|window| window.until.0 / 1000).max();
        ends.get_or_create(&[("scope", scope.as_str())])
            .set(end.unwrap_or(0).cast_signed());
    }

    registry.register(
        "maintenance_until_seconds",
        "Unix time at which the maintenance window of this node or of its site ends, or 0 without one",
        ends,
    );
}

/// Registers the number of health check findings, by code and severity.
fn register_findings(registry: &mut Registry, status: &Status) {
    let findings = Family::<FindingLabels, Gauge>::default();
    for issue in &status.issues {
        let label = FindingLabels {
            code: issue.code.to_string(),
            severity: issue.severity.as_str(),
        };
        findings.get_or_create(&label).inc();
    }

    registry.register(
        "finding",
        "Health check findings that require operator action, by code and severity",
        findings,
    );
}

#[cfg(test)]
mod tests {
    use prometheus_client::metrics::counter::Counter;

    use super::*;

    #[test]
    fn format_follows_accept_header() {
        let format = |accept: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(ACCEPT, accept.parse().unwrap());
            Format::negotiate(&headers)
        };

        assert_eq!(Format::negotiate(&HeaderMap::new()), Format::Classic);
        let prometheus = "application/openmetrics-text;version=1.0.0;q=0.5,text/plain;version=0.0.4;q=0.2,*/*;q=0.1";
        assert_eq!(format(prometheus), Format::OpenMetrics);

        for classic in [
            "*/*",
            "text/plain;version=0.0.4",
            "text/plain, application/openmetrics-text;q=0.5",
            "q=;,,;",
        ] {
            assert_eq!(format(classic), Format::Classic, "{classic}");
        }
    }

    #[test]
    fn classic_format_names_counters_like_their_samples() {
        let mut registry = Registry::default();
        registry.register("taken", "What was taken", Counter::<u64>::default());
        registry.register("open", "What is open", Gauge::<i64>::default());
        registry.register("build", "Of what", Info::new([("version", "1")]));

        let text = Format::Classic.encode(&[&registry]).unwrap();
        let expected = "# HELP taken_total What was taken.\n# TYPE taken_total counter\ntaken_total 0\n\
            # HELP open What is open.\n# TYPE open gauge\nopen 0\n\
            # HELP build_info Of what.\n# TYPE build_info gauge\nbuild_info{version=\"1\"} 1\n";
        assert_eq!(text, expected);
        assert!(
            Format::OpenMetrics
                .encode(&[&registry])
                .unwrap()
                .ends_with("# EOF\n")
        );
    }
}
