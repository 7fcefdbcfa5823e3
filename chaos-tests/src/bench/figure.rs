//! The figures, and what each should be.

/// A figure of the report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Figure {
    /// Publish to acknowledgement.
    AckP50,
    /// Publish to acknowledgement.
    AckP99,
    /// Publish to acknowledgement.
    AckMax,
    /// Publish to a subscriber at another node.
    DeliveredP50,
    /// Publish to a subscriber at another node.
    DeliveredP99,
    /// Publish to a subscriber at another node.
    DeliveredMax,
    /// Wire bytes for an alert published alone, all copies, by the links' counters.
    SingleWire,
    /// The same at the interface.
    SingleWireInterface,
    /// Processor time of all nodes for an alert published alone.
    SingleCpu,
    /// Alerts a second of one client that publishes without a pause.
    OneClientRate,
    /// Its wait for each answer.
    OneClientP50,
    /// Alerts a second of 32 such clients together.
    ManyClientsRate,
    /// Their wait for each answer.
    ManyClientsP50,
    /// Publish to each of 1,000 subscribers.
    SubscribersP50,
    /// The same.
    SubscribersP99,
    /// What they cost their node.
    SubscribersCpu,
    /// Publish to a subscriber at each of 12 other nodes.
    MembersP50,
    /// The same.
    MembersP99,
    /// Processor time of 13 nodes for an alert.
    MembersCpu,
    /// What one of them takes while nothing is published.
    IdleCpu,
    /// Alerts a second until every node holds them.
    Rate,
    /// Alerts a second until they are acknowledged.
    AckRate,
    /// The rate of the last tenth of a large import over that of the first.
    LastTenth,
    /// Processor time of all nodes for an alert.
    Cpu,
    /// Wire bytes for an alert, all copies, by the links' counters.
    Wire,
    /// The same at the interface.
    WireInterface,
    /// Largest memory of any node.
    Memory,
    /// Disk of the node that takes most, for an alert.
    Disk,
    /// From the heal to linked again.
    Relinked,
    /// From the heal to equal digests.
    Healed,
    /// Wire bytes after the heal over payload bytes that were missing, by the links' counters.
    HealWire,
    /// The same at the interface.
    HealWireInterface,
    /// Start after an orderly stop until it serves.
    RestartStopped,
    /// Start after a kill until it serves.
    RestartKilled,
    /// Memory of the restarted node.
    RestartMemory,
    /// A catalogue of 1,404 entries imported again, 40 of them changed.
    ImportAgain,
    /// What 60 pages of large alerts that nobody reads take of a node's memory.
    UnreadPages,
    /// Publish to acknowledgement, one caller alone.
    AckP99Alone,
    /// The same beside 1,000 subscribers for whom nothing comes.
    AckP99WithIdle,
    /// The second over the first.
    IdleSlowdown,
    /// All of a board with 1,000 alerts and 13 members.
    BoardP50,
    /// The same.
    BoardP99,
    /// An alert of another node, from its acknowledgement until it stands on the board in a browser.
    ArrivalP50,
    /// The same.
    ArrivalMax,
    /// What an open console costs its node.
    OpenConsole,
    /// A page of 1,000 STIX objects.
    TaxiiPage,
    /// Events a second to one receiver.
    Webhooks,
    /// How much longer a bulk import takes beside 100 sinks.
    SinksCost,
    /// The rate of a sealed bulk import over that of an open one.
    SealedBulk,
    /// A reload of the console until the board has alerts, of 10,000.
    ConsoleStart,
}

/// Which side of a number is good.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Target {
    /// No more than this.
    AtMost(f64),
    /// No less than this.
    AtLeast(f64),
}

impl Target {
    /// Whether a value is good.
    pub fn is_met(self, value: f64) -> bool {
        match self {
            Target::AtMost(bound) => value <= bound,
            Target::AtLeast(bound) => value >= bound,
        }
    }

    /// The bound's number.
    pub fn bound(self) -> f64 {
        match self {
            Target::AtMost(bound) | Target::AtLeast(bound) => bound,
        }
    }

    /// As it is printed.
    pub fn label(self) -> String {
        match self {
            Target::AtMost(bound) => format!("<= {bound}"),
            Target::AtLeast(bound) => format!(">= {bound}"),
        }
    }
}

/// How a figure is reported.
#[derive(Clone, Copy, Debug)]
pub struct FigureSpec {
    /// The scenario.
    pub scenario: &'static str,
    /// What is measured.
    pub description: &'static str,
    /// Its unit.
    pub unit: &'static str,
    /// What this version must reach.
    pub required: Option<Target>,
    /// Where the project wants to be.
    pub goal: Option<Target>,
}

impl Figure {
    /// Name, unit and targets.
    pub fn spec(self) -> FigureSpec {
        use Target::{AtLeast, AtMost};
        let (scenario, description, unit, required, goal) = match self {
            Figure::AckP50 => ("latency", "publish -> acknowledged, p50", "ms", Some(AtMost(0.8)), Some(AtMost(0.5))),
            Figure::AckP99 => ("latency", "publish -> acknowledged, p99", "ms", None, Some(AtMost(1.5))),
            Figure::AckMax => ("latency", "publish -> acknowledged, max", "ms", None, None),
            Figure::DeliveredP50 => {
                ("latency", "publish -> delivered, p50", "ms", Some(AtMost(2.0)), Some(AtMost(1.0)))
            }
            Figure::DeliveredP99 => ("latency", "publish -> delivered, p99", "ms", None, Some(AtMost(2.2))),
            Figure::DeliveredMax => ("latency", "publish -> delivered, max", "ms", None, None),
            Figure::SingleWire => ("latency", "network per alert, link counters", "B", None, None),
            Figure::SingleWireInterface => {
                ("latency", "network per alert, interface", "B", None, Some(AtMost(1_500.0)))
            }
            Figure::SingleCpu => ("latency", "CPU per alert, all nodes", "us", None, None),
            Figure::OneClientRate => {
                ("publishers", "1 client", "alerts/s", Some(AtLeast(2_500.0)), Some(AtLeast(4_000.0)))
            }
            Figure::OneClientP50 => ("publishers", "1 client, p50", "ms", None, None),
            Figure::ManyClientsRate => {
                ("publishers", "32 clients", "alerts/s", Some(AtLeast(25_000.0)), Some(AtLeast(40_000.0)))
            }
            Figure::ManyClientsP50 => ("publishers", "32 clients, p50", "ms", Some(AtMost(1.2)), None),
            Figure::SubscribersP50 => ("subscribers", "publish -> each of 1,000, p50", "ms", None, None),
            Figure::SubscribersP99 => ("subscribers", "publish -> each of 1,000, p99", "ms", Some(AtMost(15.0)), None),
            Figure::SubscribersCpu => ("subscribers", "CPU of the node", "% of a core", Some(AtMost(60.0)), None),
            Figure::MembersP50 => ("members", "publish -> delivered, p50", "ms", Some(AtMost(5.0)), Some(AtMost(3.0))),
            Figure::MembersP99 => ("members", "publish -> delivered, p99", "ms", Some(AtMost(10.0)), Some(AtMost(5.0))),
            Figure::MembersCpu => ("members", "CPU per alert, 13 nodes", "ms", Some(AtMost(12.0)), Some(AtMost(7.0))),
            Figure::IdleCpu => ("members", "CPU of an idle node", "% of a core", Some(AtMost(0.4)), Some(AtMost(0.2))),
            Figure::LastTenth => ("throughput", "rate of last tenth / first tenth", "x", Some(AtLeast(1.0)), None),
            Figure::Rate => {
                ("throughput", "replicated to all nodes", "alerts/s", Some(AtLeast(10_000.0)), Some(AtLeast(20_000.0)))
            }
            Figure::AckRate => ("throughput", "acknowledged", "alerts/s", None, None),
            Figure::Cpu => ("throughput", "CPU per alert, all nodes", "us", None, Some(AtMost(90.0))),
            Figure::Wire => ("throughput", "network per alert, link counters", "B", None, None),
            Figure::WireInterface => {
                ("throughput", "network per alert, interface", "B", Some(AtMost(900.0)), Some(AtMost(500.0)))
            }
            Figure::Memory => ("throughput", "peak memory of a node", "MB", Some(AtMost(200.0)), Some(AtMost(128.0))),
            Figure::Disk => ("throughput", "disk per alert and node", "B", None, Some(AtMost(450.0))),
            Figure::Relinked => ("heal", "heal -> reconnected", "s", None, None),
            Figure::Healed => ("heal", "heal -> converged", "s", Some(AtMost(3.0)), Some(AtMost(2.0))),
            Figure::HealWire => ("heal", "network / missing payload, link counters", "", None, None),
            Figure::HealWireInterface => {
                ("heal", "network / missing payload, interface", "", Some(AtMost(0.6)), Some(AtMost(0.4)))
            }
            Figure::RestartStopped => {
                ("restart", "start after stop -> ready", "s", Some(AtMost(1.0)), Some(AtMost(0.5)))
            }
            Figure::RestartKilled => {
                ("restart", "start after kill -> ready", "s", Some(AtMost(1.0)), Some(AtMost(0.5)))
            }
            Figure::RestartMemory => ("restart", "memory when ready", "MB", None, None),
            Figure::ImportAgain => ("callers", "re-import of 1,404 entries, 40 changed", "s", Some(AtMost(0.3)), None),
            Figure::UnreadPages => {
                ("callers", "memory for 60 unread pages of large alerts", "MB", Some(AtMost(150.0)), None)
            }
            Figure::AckP99Alone => ("callers", "publish -> acknowledged, p99, baseline", "ms", None, None),
            Figure::AckP99WithIdle => ("callers", "p99 with 1,000 idle subscribers", "ms", None, None),
            Figure::IdleSlowdown => ("callers", "p99 with idle subscribers / baseline", "", Some(AtMost(2.0)), None),
            Figure::BoardP50 => ("console", "board of 1,000 alerts, 13 members, p50", "ms", None, None),
            Figure::BoardP99 => ("console", "board of 1,000 alerts, 13 members, p99", "ms", Some(AtMost(20.0)), None),
            Figure::ArrivalP50 => {
                ("console", "remote acknowledgement -> on the board, p50", "ms", Some(AtMost(50.0)), None)
            }
            Figure::ArrivalMax => ("console", "remote acknowledgement -> on the board, max", "ms", None, None),
            Figure::TaxiiPage => ("outputs", "TAXII page of 1,000 objects, p99", "ms", Some(AtMost(40.0)), None),
            Figure::Webhooks => ("outputs", "webhooks to one receiver", "/s", Some(AtLeast(2000.0)), None),
            Figure::SinksCost => ("outputs", "bulk import overhead of 100 sinks", "%", Some(AtMost(10.0)), None),
            Figure::SealedBulk => ("outputs", "bulk import rate, sealed / unsealed", "x", Some(AtLeast(0.8)), None),
            Figure::OpenConsole => ("console", "node CPU for an open console", "% of a core", Some(AtMost(0.5)), None),
            Figure::ConsoleStart => {
                ("console", "reload -> board shown, 10,000 alerts", "ms", Some(AtMost(1_000.0)), None)
            }
        };
        FigureSpec { scenario, description, unit, required, goal }
    }
}
