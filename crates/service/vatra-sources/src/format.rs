//! The format of a source's documents. It is part of the settings, so a server cannot choose the importer
//! (docs/design/imports.md).

use std::time::Duration;

use tokio::time::timeout;
use vatra_api_types::{DocumentFormat, SourceConfig, SourceKind};
use vatra_formats::encoding::decode_lossy;
use vatra_formats::import::{DETECT_HEAD_BYTES, FileOptions, detect_for_import};
use vatra_formats::{Format, detect};
use vatra_protocol::FieldError;

use crate::error::PollError;
use crate::fetch::Options;
use crate::poll::Source;

/// Maximum time for downloading the start of a document. The client that adds the source is waiting.
const DETECT_TIMEOUT: Duration = Duration::from_secs(15);

impl Source {
    /// Downloads the start of the document at the source's URL, and detects its format. Takes up to 15 seconds.
    ///
    /// # Errors
    /// Fails for the field `url` if the download fails, or if the document is NDJSON or has no supported format.
    pub async fn detect_format(&mut self) -> Result<DocumentFormat, FieldError> {
        let url = self.fetcher.url.clone();
        let options = Options {
            is_only_start: true,
            ..Options::default()
        };

        let download = timeout(DETECT_TIMEOUT, self.fetcher.fetch(url.clone(), options)).await;
        match download.unwrap_or_else(|_| Err(PollError::temporary("timed out"))) {
            Ok(response) => format_of(&response.body, url.path(), &self.defaults.file),
            Err(error) => Err(FieldError::new(
                "url",
                format!("cannot be downloaded to detect its format: {error}"),
                "check the URL, or name the format with --format",
            )),
        }
    }
}

/// Returns how the source's document is read.
///
/// # Errors
/// Fails if the encoding is unknown, or if an option does not apply to the source.
pub(crate) fn file_options(config: &SourceConfig) -> Result<FileOptions, FieldError> {
    let options = FileOptions::parse(
        config.encoding.as_deref(),
        config.sheet.clone(),
        config.columns.clone(),
    )?;

    let is_document = config.kind == SourceKind::Document;
    if options.encoding.is_some() && !is_document {
        return Err(FieldError::new(
            "encoding",
            "applies only to the kind document",
            "remove it",
        ));
    }
    if options.is_for_table()
        && !(is_document && matches!(config.format, None | Some(DocumentFormat::Csv)))
    {
        let field = if options.sheet.is_some() {
            "sheet"
        } else {
            "columns"
        };
        return Err(FieldError::new(
            field,
            "applies only to a document in the format csv",
            "remove it",
        ));
    }

    Ok(options)
}

/// Returns the importer for a `document` of the source.
///
/// # Errors
/// Fails if the source is of the kind `document`, and the document does not have the source's format.
pub(crate) fn importer_for(
    config: &SourceConfig,
    document: &[u8],
    options: &FileOptions,
) -> Result<Format, PollError> {
    match (config.kind, config.format) {
        (SourceKind::Misp | SourceKind::MispFeed, _) => Ok(Format::Misp),
        (SourceKind::Taxii, _) => Ok(Format::Stix),
        (SourceKind::Csaf, _) => Ok(Format::Csaf),
        (SourceKind::Kev, _) => Ok(Format::Kev),
        (SourceKind::Cap, _) => Ok(Format::Cap),
        (SourceKind::Document, Some(format)) if has_format(document, format, options) => {
            Ok(importer(format))
        }
        (SourceKind::Document, format) => Err(PollError::permanent(format!(
            "the document does not have the source's format ({}); if the change is intended, add the source again \
             with --replace",
            format.map_or("none", DocumentFormat::as_str)
        ))),
    }
}

/// Detects the format of a `document` that was downloaded from `path`.
fn format_of(
    document: &[u8],
    path: &str,
    options: &FileOptions,
) -> Result<DocumentFormat, FieldError> {
    let detected = detect_for_import(document, path, options)
        .map_err(|problem| problem.into_field_error("url"))?;
    if detected == Some(Format::Ndjson) {
        return Err(FieldError::new(
            "url",
            "serves NDJSON, whose lines could choose their own class and writers",
            "review the file, and import it with `vatra alert import`",
        ));
    }

    for &format in DocumentFormat::ALL {
        if detected == Some(importer(format)) && has_format(document, format, options) {
            return Ok(format);
        }
    }

    Err(FieldError::new(
        "url",
        "serves a document in no format that a source supports",
        "check the URL, or name the format with --format",
    ))
}

/// Returns whether `document` looks like `format`.
fn has_format(document: &[u8], format: DocumentFormat, options: &FileOptions) -> bool {
    let head = decode_lossy(
        &document[..document.len().min(DETECT_HEAD_BYTES)],
        options.encoding,
    );
    let document = head.as_bytes();

    // An error page can have an address in it, which must not replace a list.
    let is_markup_or_json = matches!(
        document.trim_ascii_start().first(),
        Some(b'<' | b'{' | b'[')
    );

    match format {
        // The content alone does not identify every table, such as one with a single column.
        DocumentFormat::Csv => !is_markup_or_json,
        DocumentFormat::List if is_markup_or_json => false,
        _ => detect(document, "") == Some(importer(format)),
    }
}

fn importer(format: DocumentFormat) -> Format {
    match format {
        DocumentFormat::Kev => Format::Kev,
        DocumentFormat::Misp => Format::Misp,
        DocumentFormat::Stix => Format::Stix,
        DocumentFormat::Csaf => Format::Csaf,
        DocumentFormat::Cap => Format::Cap,
        DocumentFormat::List => Format::List,
        DocumentFormat::Csv => Format::Csv,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn format_of(document: &[u8], path: &str) -> Result<DocumentFormat, FieldError> {
        super::format_of(document, path, &FileOptions::default())
    }

    fn has_format(document: &[u8], format: DocumentFormat) -> bool {
        super::has_format(document, format, &FileOptions::default())
    }

    const NDJSON: &str = r#"{"kind":"threat","title":"Evacuate","class":"flash","indicators":[{"value":"192.0.2.1"}]}"#;
    const ERROR_PAGE: &str = "<html>\n192.0.2.1\n</html>";
    const SAMPLES: [(&str, DocumentFormat); 7] = [
        (r#"{"catalogVersion": "1"}"#, DocumentFormat::Kev),
        (r#"{"Event": {}}"#, DocumentFormat::Misp),
        (r#"{"objects": []}"#, DocumentFormat::Stix),
        (r#"{"document": {}}"#, DocumentFormat::Csaf),
        (
            r#"<alert xmlns="urn:oasis:names:tc:emergency:cap:1.2"/>"#,
            DocumentFormat::Cap,
        ),
        ("192.0.2.1\n", DocumentFormat::List),
        ("value,tlp\n192.0.2.1,red\n", DocumentFormat::Csv),
    ];

    #[test]
    fn table_without_a_known_heading_needs_its_format() {
        let table = b"Position,Removed,Adres\n1,2026-01-01,a.example\n";
        let error = format_of(table, "/").unwrap_err();

        assert!(error.remedy.contains("--format csv"), "{error}");
        assert!(has_format(table, DocumentFormat::Csv));
    }

    #[test]
    fn ndjson_and_error_pages_are_refused_under_any_name() {
        for document in [NDJSON, ERROR_PAGE] {
            for path in ["/", "/list.txt", "/table.csv", "/alerts.ndjson"] {
                let error = format_of(document.as_bytes(), path).unwrap_err();
                assert_eq!(error.field, "url");
            }
            for &format in DocumentFormat::ALL {
                assert!(!has_format(document.as_bytes(), format), "{format:?}");
            }
        }
    }

    #[test]
    fn document_passes_only_as_its_own_format() {
        for (document, own) in SAMPLES {
            assert_eq!(format_of(document.as_bytes(), "/"), Ok(own));

            for &format in DocumentFormat::ALL {
                let is_single_column = own == DocumentFormat::List && format == DocumentFormat::Csv;
                let is_expected = format == own || is_single_column;
                assert_eq!(
                    has_format(document.as_bytes(), format),
                    is_expected,
                    "{own:?} as {format:?}"
                );
            }
        }
    }
}
