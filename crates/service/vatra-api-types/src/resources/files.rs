//! Files of contacts and shifts, which a client sends as they were saved.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::bundles::{from_base64, to_base64};

/// A file, and how to read it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UploadedFile {
    /// The bytes of the file, in base64.
    #[serde(serialize_with = "to_base64", deserialize_with = "from_base64")]
    #[schemars(with = "String", extend("contentEncoding" = "base64", "format" = "byte"))]
    pub content: Vec<u8>,
    /// Name of the file. A TLP label in it restricts the content.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = UploadedFile::NAME_CHARS_MAX))]
    pub name: Option<String>,
    /// Encoding of a text file without a byte order mark, such as `windows-1251`. Defaults to UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub encoding: Option<String>,
    /// Sheet to read from a workbook. Defaults to its only sheet with data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sheet: Option<String>,
    /// Meanings of the columns of a table, by heading. They override those that the node recognises.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub columns: BTreeMap<String, String>,
}

impl UploadedFile {
    /// Maximum length of the name, in characters.
    pub const NAME_CHARS_MAX: usize = 255;
}

/// A file whose sheets and columns are to be listed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct OutlineBody {
    /// What the file lists.
    pub kind: TableKind,
    /// The file.
    pub file: UploadedFile,
}

/// What a table lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum TableKind {
    /// One contact per row.
    Contacts,
    /// One shift per row.
    Rota,
}

/// The sheets and columns of a file.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct TableOutline {
    /// The sheets that have data, if the file is a workbook.
    pub sheets: Vec<String>,
    /// The columns that have data. There are none if the file is not a table, or if a sheet must be chosen first.
    pub columns: Vec<TableColumn>,
    /// The meanings that a column can have.
    pub meanings: Vec<String>,
}

/// A column of a table.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct TableColumn {
    /// Its heading, or else its number.
    pub heading: String,
    /// Its meaning. Absent if it is not known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub meaning: Option<String>,
}
