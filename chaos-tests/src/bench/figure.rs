//! Benchmark figures with their labels and units.

/// A measurement in the benchmark report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Figure {
    /// Median latency from publish to acknowledgement.
    AckP50,
    /// p99 latency from publish to acknowledgement.
    AckP99,
    /// Maximum latency from publish to acknowledgement.
    AckMax,
    /// Median latency from publish to a subscriber on another node.
    DeliveredP50,
    /// p99 latency from publish to a subscriber on another node.
    DeliveredP99,
    /// Maximum latency from publish to a subscriber on another node.
    DeliveredMax,
    /// Network bytes per individually published alert, over all links, from the link counters.
    SingleWire,
    /// Network bytes per individually published alert, measured at the interface.
    SingleWireInterface,
    /// CPU time of all nodes per individually published alert.
    SingleCpu,
    /// Median latency from publish to each of 1,000 subscribers.
    SubscribersP50,
    /// p99 latency from publish to each of 1,000 subscribers.
    SubscribersP99,
    /// CPU load of a node that serves 1,000 subscribers.
    SubscribersCpu,
    /// Median latency from publish to a subscriber on each of 12 other nodes.
    MembersP50,
    /// p99 latency from publish to a subscriber on each of 12 other nodes.
    MembersP99,
    /// CPU time of 13 nodes per alert.
    MembersCpu,
    /// CPU load of one idle node in a mesh of 13.
    IdleCpu,
    /// CPU time of an empty node to catch up on one change to a worked alert.
    WorkedCpu(Sealing),
    /// That CPU time relative to the time for a new alert.
    WorkedCpuRatio(Sealing),
    /// CPU time of one of 13 nodes per change to a worked alert, as the changes are made.
    WorkedLiveCpu(Sealing),
    /// Growth of a store per worked alert, with all its changes.
    WorkedDisk(Sealing),
    /// Peak resident memory of the node that catches up on worked alerts.
    WorkedMemory(Sealing),
    /// CPU time of a comment on a long thread, relative to the first comment on an alert.
    ThreadCpuRatio(Sealing),
    /// Bytes written for a comment on a long thread, relative to the first comment on an alert.
    ThreadBytesRatio(Sealing),

    /// Bulk import rate, measured until every node has stored all alerts.
    Rate,
    /// Bulk import rate, measured until all alerts are acknowledged.
    AckRate,
    /// Ratio of the import rate in the last tenth of a large import to the rate in the first tenth.
    LastTenth,
    /// CPU time of all nodes per imported alert.
    Cpu,
    /// Network bytes per imported alert, over all links, from the link counters.
    Wire,
    /// Network bytes per imported alert, measured at the interface.
    WireInterface,
    /// Highest peak resident memory of any node.
    Memory,
    /// Disk usage per alert on the node with the largest store.
    Disk,
    /// Time from the end of a partition until all links are up.
    Relinked,
    /// Time from the end of a partition until all digests are equal.
    Healed,
    /// Ratio of the bytes sent after a partition to the missing payload bytes, from the link counters.
    HealWire,
    /// Ratio of the bytes sent after a partition to the missing payload bytes, measured at the interface.
    HealWireInterface,
    /// Time until a node serves requests after a clean stop.
    RestartStopped,
    /// Time until a node serves requests after being killed.
    RestartKilled,
    /// Resident memory of the restarted node.
    RestartMemory,
    /// Bulk import rate of alerts with indicators, until they are durable.
    SearchImportRate,
    /// Time from the end of that import until the search index is complete.
    IndexCatchUp,
    /// Median latency of the cheapest authenticated request, the unit of the search ratios.
    SearchUnit,
    /// Median latency of a search for a word that one alert contains.
    RareWordTime,
    /// Median latency of a search for an indicator that one alert lists.
    IndicatorTime,
    /// Relative latency of the search for a rare word.
    RareWord,
    /// Relative latency of the search for an indicator.
    IndicatorByValue,
    /// Relative latency of the duty report.
    Duty,
    /// Relative latency of the attention list.
    Attention,
    /// Relative latency of a TAXII type filter that matches nothing.
    TaxiiNoMatch,
    /// Relative latency of a lookup of 10,000 values, of which half match.
    Lookup,
    /// Relative latency of a conditional request for an unchanged blocklist.
    BlocklistPoll,
    /// Relative latency of a conditional request for an unchanged MISP manifest.
    ManifestPoll,
    /// Time to build and download the MISP manifest for the first time.
    ManifestBuild,
    /// Time to download the MISP manifest after one alert has changed.
    ManifestRefresh,
    /// Time to download the MISP hash list after one alert has changed.
    HashesRefresh,
    /// Time to build and download the list of all domains.
    BlocklistBuild,
    /// Peak resident memory until the end of the import.
    SearchImportMemory,
    /// Peak resident memory until the search index is complete.
    IndexMemory,
    /// Peak resident memory from a restart until every index and cache has been built.
    WarmUpMemory,
    /// Peak resident memory from that restart until the end of the searches and lookups.
    SearchMemory,
    /// Number of distinct indicator values in the store.
    Indicators,
    /// Size of the node directory, divided by the number of alerts.
    DiskPerAlert,
    /// Size of the node directory, divided by the number of indicators.
    DiskPerIndicator,
    /// Anonymous memory once every index and cache has been built, divided by the number of alerts.
    MemoryPerAlert,
    /// That memory, divided by the number of indicators.
    MemoryPerIndicator,
    /// CPU time of an alert that is published on its own, with the background work that it causes.
    LoneAlertCpu,
    /// CPU time from a restart until the search, a blocklist, the attention list, TAXII and MISP have answered.
    WarmUpCpu,
    /// The part of that CPU time that the blocklist takes.
    BlocklistCpu,
    /// Peak resident memory of the command that makes and verifies a backup.
    BackupMemory,
    /// Peak resident memory of the command that rebuilds the store.
    RebuildMemory,
    /// Peak growth of the node directory during that backup.
    BackupDisk,
    /// Peak growth of the node directory during that rebuild.
    RebuildDisk,
    /// CPU time of the first TAXII page of an old list after a restart.
    ListFirstPageCpu,
    /// Mean CPU time of the following pages.
    ListPageCpu,
    /// Peak resident memory of the node that serves these pages.
    ListMemory,
    /// CPU time of the three nodes of a site for a report over a year of outages.
    OutageReportCpu,
    /// Median latency from the publication of an urgent alert to a subscriber on another node, beside a year's record.
    RecordedAlertP50,
    /// A ratio of two CPU times in the `features` benchmark, with its description.
    FeatureRatio(&'static str),
}

/// The variant of the `worked` benchmark to which a figure belongs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Sealing {
    /// The whole federation can read the alerts.
    Unsealed,
    /// The alerts are sealed for all members.
    Sealed,
}

impl Sealing {
    fn scenario(self) -> &'static str {
        match self {
            Sealing::Unsealed => "worked",
            Sealing::Sealed => "worked, sealed",
        }
    }
}

/// The label and unit of a figure.
#[derive(Clone, Copy, Debug)]
pub struct FigureSpec {
    /// Name of the scenario that produces the figure.
    pub scenario: &'static str,
    /// Description of the measured quantity.
    pub description: &'static str,
    /// Unit of the value; empty or `x` for a ratio.
    pub unit: &'static str,
}

impl Figure {
    /// Returns the label and unit of this figure.
    pub fn spec(self) -> FigureSpec {
        let (scenario, description, unit) = match self {
            Figure::AckP50 => ("latency", "publish -> acknowledged, p50", "ms"),
            Figure::AckP99 => ("latency", "publish -> acknowledged, p99", "ms"),
            Figure::AckMax => ("latency", "publish -> acknowledged, max", "ms"),
            Figure::DeliveredP50 => ("latency", "publish -> delivered, p50", "ms"),
            Figure::DeliveredP99 => ("latency", "publish -> delivered, p99", "ms"),
            Figure::DeliveredMax => ("latency", "publish -> delivered, max", "ms"),
            Figure::SingleWire => ("latency", "network per alert, link counters", "B"),
            Figure::SingleWireInterface => ("latency", "network per alert, interface", "B"),
            Figure::SingleCpu => ("latency", "CPU per alert, all nodes", "us"),
            Figure::SubscribersP50 => ("subscribers", "publish -> each of 1,000, p50", "ms"),
            Figure::SubscribersP99 => ("subscribers", "publish -> each of 1,000, p99", "ms"),
            Figure::SubscribersCpu => ("subscribers", "CPU of the node", "% of a core"),
            Figure::MembersP50 => ("members", "publish -> delivered, p50", "ms"),
            Figure::MembersP99 => ("members", "publish -> delivered, p99", "ms"),
            Figure::MembersCpu => ("members", "CPU per alert, 13 nodes", "ms"),
            Figure::IdleCpu => ("members", "CPU of an idle node", "% of a core"),
            Figure::LastTenth => ("throughput", "rate of last tenth / first tenth", "x"),
            Figure::WorkedCpu(sealing) => (sealing.scenario(), "catch-up CPU per change", "us"),
            Figure::WorkedCpuRatio(sealing) => {
                (sealing.scenario(), "catch-up CPU, change / new alert", "x")
            }
            Figure::WorkedLiveCpu(sealing) => {
                (sealing.scenario(), "live CPU per change and node", "us")
            }
            Figure::WorkedDisk(sealing) => (sealing.scenario(), "disk per worked alert", "kB"),
            Figure::WorkedMemory(sealing) => (sealing.scenario(), "peak memory in catch-up", "MB"),
            Figure::ThreadCpuRatio(sealing) => {
                (sealing.scenario(), "CPU, late comment / first", "x")
            }
            Figure::ThreadBytesRatio(sealing) => (
                sealing.scenario(),
                "bytes written, late comment / first",
                "x",
            ),
            Figure::Rate => ("throughput", "replicated to all nodes", "alerts/s"),
            Figure::AckRate => ("throughput", "acknowledged", "alerts/s"),
            Figure::Cpu => ("throughput", "CPU per alert, all nodes", "us"),
            Figure::Wire => ("throughput", "network per alert, link counters", "B"),
            Figure::WireInterface => ("throughput", "network per alert, interface", "B"),
            Figure::Memory => ("throughput", "peak memory of a node", "MB"),
            Figure::Disk => ("throughput", "disk per alert and node", "B"),
            Figure::Relinked => ("heal", "heal -> reconnected", "s"),
            Figure::Healed => ("heal", "heal -> converged", "s"),
            Figure::HealWire => ("heal", "network / missing payload, link counters", ""),
            Figure::HealWireInterface => ("heal", "network / missing payload, interface", ""),
            Figure::RestartStopped => ("throughput", "start after stop -> ready", "s"),
            Figure::RestartKilled => ("throughput", "start after kill -> ready", "s"),
            Figure::RestartMemory => ("throughput", "memory when ready", "MB"),
            Figure::SearchImportRate => ("search", "import, until durable", "alerts/s"),
            Figure::IndexCatchUp => ("search", "end of import -> index complete", "s"),
            Figure::SearchUnit => ("search", "GET /api/v1/me (the unit x)", "ms"),
            Figure::RareWordTime => ("search", "rare word, p50", "ms"),
            Figure::IndicatorTime => ("search", "indicator by value, p50", "ms"),
            Figure::RareWord => ("search", "rare word", "x"),
            Figure::IndicatorByValue => ("search", "indicator by value", "x"),
            Figure::Duty => ("search", "duty report", "x"),
            Figure::Attention => ("search", "attention list", "x"),
            Figure::TaxiiNoMatch => ("search", "TAXII filter that matches nothing", "x"),
            Figure::Lookup => ("search", "lookup of 10,000 values, half match", "x"),
            Figure::BlocklistPoll => ("search", "unchanged blocklist", "x"),
            Figure::ManifestPoll => ("search", "unchanged MISP manifest", "x"),
            Figure::ManifestBuild => ("search", "first request for the MISP manifest", "s"),
            Figure::ManifestRefresh => ("search", "MISP manifest after a change", "s"),
            Figure::HashesRefresh => ("search", "MISP hash list after a change", "s"),
            Figure::BlocklistBuild => ("search", "first request for domain.txt", "s"),
            Figure::SearchImportMemory => ("search", "peak memory after import", "MB"),
            Figure::IndexMemory => ("search", "peak memory after indexing", "MB"),
            Figure::SearchMemory => ("search", "peak memory after searches", "MB"),
            Figure::WarmUpMemory => ("search", "peak memory after a restart", "MB"),
            Figure::Indicators => ("search", "distinct indicators", ""),
            Figure::DiskPerAlert => ("search", "disk per alert", "kB"),
            Figure::DiskPerIndicator => ("search", "disk per indicator", "B"),
            Figure::MemoryPerAlert => ("search", "memory per alert", "kB"),
            Figure::MemoryPerIndicator => ("search", "memory per indicator", "B"),
            Figure::LoneAlertCpu => ("search", "CPU of a lone alert", "ms"),
            Figure::WarmUpCpu => ("search", "CPU, restart -> all routes answered", "s"),
            Figure::BlocklistCpu => ("search", "CPU, first blocklist", "s"),
            Figure::BackupMemory => ("search", "peak memory of a verified backup", "MB"),
            Figure::RebuildMemory => ("search", "peak memory of a rebuild", "MB"),
            Figure::BackupDisk => ("search", "extra disk for a verified backup", "MB"),
            Figure::RebuildDisk => ("search", "extra disk for a rebuild", "MB"),
            Figure::ListFirstPageCpu => ("old-list", "CPU, first TAXII page", "ms"),
            Figure::ListPageCpu => ("old-list", "CPU, later TAXII page", "ms"),
            Figure::ListMemory => ("old-list", "peak memory", "MB"),
            Figure::OutageReportCpu => ("outages", "CPU of three nodes, report over a year", "ms"),
            Figure::RecordedAlertP50 => {
                ("outages", "urgent alert, publish -> delivered, p50", "ms")
            }
            Figure::FeatureRatio(description) => ("features", description, "x"),
        };

        FigureSpec {
            scenario,
            description,
            unit,
        }
    }
}
