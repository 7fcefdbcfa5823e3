//! The options that say how a file is read.

use clap::Args;
use vatra_formats::encoding::{self, Encoding};
use vatra_formats::import::FileOptions;

#[derive(Debug, Args)]
pub(crate) struct EncodingArg {
    /// Encoding of a text file without a byte order mark, such as windows-1251 (default: utf-8).
    #[arg(long, value_name = "NAME", value_parser = encoding::find)]
    pub(crate) encoding: Option<&'static Encoding>,
}

#[derive(Debug, Args)]
pub(crate) struct FileArgs {
    #[command(flatten)]
    text: EncodingArg,
    /// Sheet to read from a workbook (default: its only sheet with data).
    #[arg(long, value_name = "NAME")]
    sheet: Option<String>,
    /// Meaning of a column of a table, or `ignore`. Repeat the option for several columns.
    #[arg(long = "column", value_name = "HEADING=MEANING", value_parser = column)]
    columns: Vec<(String, String)>,
}

impl FileArgs {
    pub(crate) fn options(&self) -> FileOptions {
        FileOptions {
            encoding: self.text.encoding,
            sheet: self.sheet.clone(),
            columns: self.columns.clone(),
        }
    }
}

fn column(text: &str) -> Result<(String, String), String> {
    // A heading can have an equals sign too.
    match text.rsplit_once('=') {
        Some((heading, meaning)) if !heading.trim().is_empty() => {
            Ok((heading.trim().to_owned(), meaning.trim().to_owned()))
        }
        _ => Err("expected HEADING=MEANING, such as \"Adres=value\"".to_owned()),
    }
}
