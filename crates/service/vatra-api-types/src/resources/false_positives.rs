//! The values that this member keeps off its blocklists because it has reported them.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use vatra_protocol::RecordId;
use vatra_schema::enums::Tlp;

/// Reports of false positives by this member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FalsePositives {
    /// The reports, in the order of their values.
    pub items: Vec<FalsePositive>,
}

/// One report of a false positive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FalsePositive {
    /// The values that the reported indicator had.
    pub values: Vec<String>,
    /// TLP label of the alert on which the report was made, which applies to the values.
    pub tlp: Tlp,
    /// Clearance of the reporter. The report does not affect alerts with a stricter label.
    pub clearance: Tlp,
    /// The alert on which the report was made. Absent if it is erased, pruned or withheld.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alert: Option<RecordId>,
    /// The desk note that keeps the report when its alert is gone. Absent until it has been written.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<RecordId>,
}

/// Request to withdraw the reports of a value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FalsePositiveBody {
    /// The address, network, name, URL or hash. A report with several values is withdrawn as a whole.
    pub value: String,
}
