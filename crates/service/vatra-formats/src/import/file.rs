//! How a file is read, and the kinds of file that are refused by name.
//!
//! A search for indicators finds something in any document: the sender's relay in a mail, the links of a web page, or a
//! domain name in compressed bytes.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io::Cursor;

use vatra_protocol::FieldError;
use zip::ZipArchive;

use crate::encoding::{self, Encoding};
use crate::import::ImportProblem;

/// Number of leading bytes that show the kind of a file.
const HEAD_BYTES: usize = 8 * 1024;
/// Maximum number of columns that a request can name.
const NAMED_COLUMNS_MAX: usize = 100;

const ZIP: &[u8] = b"PK\x03\x04";
const WORKBOOK: &str = "xl/workbook.xml";
const PASTE: &str = "copy its text into `vatra alert publish --paste` or the console, which show a preview, or save \
    its table as xlsx or CSV";
const SAVE_AS_XLSX: &str = "save it as an xlsx workbook";
const UNPACK: &str = "unpack it, and import the file in it";

/// Elements with which an HTML or XML document can start.
const MARKUP: [&str; 14] = [
    "<!--",
    "<!doctype",
    "<?xml",
    "<body",
    "<br",
    "<div",
    "<h1",
    "<head",
    "<html",
    "<meta",
    "<p>",
    "<pre",
    "<table",
    "<title",
];
/// Names of a mail's first header fields. Mail programs translate them when they save a message as text.
const SENDER_FIELDS: [&str; 4] = ["from", "від", "od", "nuo"];
const RECIPIENT_FIELDS: [&str; 4] = ["to", "кому", "do", "kam"];
const MESSAGE_FIELDS: [&str; 7] = [
    "subject",
    "тема",
    "temat",
    "tema",
    "received",
    "message-id",
    "mime-version",
];

/// What the operator has said about a file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FileOptions {
    /// Encoding of a text file that has no byte order mark. `None` means UTF-8.
    pub encoding: Option<&'static Encoding>,
    /// Name of the sheet to read from a workbook. `None` means its only sheet with data.
    pub sheet: Option<String>,
    /// Headings of a table, each with the name of its meaning.
    pub columns: Vec<(String, String)>,
}

impl FileOptions {
    /// Converts the options as the API has them.
    ///
    /// # Errors
    /// Fails for the field `encoding` if it names none, and for `columns` if there are too many.
    pub fn parse(
        encoding: Option<&str>,
        sheet: Option<String>,
        columns: BTreeMap<String, String>,
    ) -> Result<FileOptions, FieldError> {
        if columns.len() > NAMED_COLUMNS_MAX {
            let problem = format!("has more than the maximum of {NAMED_COLUMNS_MAX} headings");
            return Err(FieldError::new(
                "columns",
                problem,
                "name only those that are not recognised",
            ));
        }

        let unknown = |_| {
            FieldError::new(
                "encoding",
                "is not known",
                "use a name such as utf-8, utf-16le or windows-1251",
            )
        };
        Ok(FileOptions {
            encoding: encoding.map(encoding::find).transpose().map_err(unknown)?,
            sheet,
            columns: columns.into_iter().collect(),
        })
    }

    /// Returns whether an option applies only to a table.
    #[must_use]
    pub fn is_for_table(&self) -> bool {
        self.sheet.is_some() || !self.columns.is_empty()
    }
}

/// Decodes a text file.
///
/// # Errors
/// Fails if the file is not plain text, and says what it is. Also fails at the first byte that is invalid in `encoding`.
pub fn read_text<'a>(
    bytes: &'a [u8],
    encoding: Option<&'static Encoding>,
) -> Result<Cow<'a, str>, ImportProblem> {
    refuse_binary(bytes, encoding)?;

    encoding::decode(bytes, encoding).map_err(|invalid| {
        let detail = format!("line {} is not valid {}", invalid.line, invalid.encoding);
        ImportProblem::new("", detail).with_remedy(
            "save the file as UTF-8, or name its encoding, as in --encoding windows-1251 (Ukrainian), windows-1250 \
             (Polish) or windows-1257 (Baltic)",
        )
    })
}

/// Like [`read_text`], for a download or a log, which nobody can correct. An invalid byte then costs only the value that it
/// touches.
///
/// # Errors
/// Fails if the file is not plain text, and says what it is.
pub fn read_text_lossy<'a>(
    bytes: &'a [u8],
    encoding: Option<&'static Encoding>,
) -> Result<Cow<'a, str>, ImportProblem> {
    refuse_binary(bytes, encoding)?;
    Ok(encoding::decode_lossy(bytes, encoding))
}

/// Returns whether `bytes` are those of an xlsx workbook.
#[must_use]
pub fn is_workbook(bytes: &[u8]) -> bool {
    bytes.starts_with(ZIP)
        && ZipArchive::new(Cursor::new(bytes))
            .is_ok_and(|zip| zip.index_for_name(WORKBOOK).is_some())
}

fn head<'a>(bytes: &'a [u8], encoding: Option<&'static Encoding>) -> Cow<'a, str> {
    encoding::decode_lossy(&bytes[..bytes.len().min(HEAD_BYTES)], encoding)
}

fn refusal(kind: &str, remedy: &str) -> Result<(), ImportProblem> {
    Err(ImportProblem::new("", format!("the file is {kind}")).with_remedy(remedy))
}

/// Fails unless the file is plain text.
pub(super) fn refuse_binary(
    bytes: &[u8],
    encoding: Option<&'static Encoding>,
) -> Result<(), ImportProblem> {
    if bytes.starts_with(ZIP) {
        return refuse_archive(bytes);
    }

    match bytes {
        [0xd0, 0xcf, 0x11, 0xe0, ..] => refusal(
            "an xls workbook, a password-protected workbook, a Word document or an Outlook message",
            "save a workbook as xlsx without a password; of a document, paste the text, which has a preview",
        ),
        [b'%', b'P', b'D', b'F', b'-', ..] => refusal("a PDF document", PASTE),
        [b'{', b'\\', b'r', b't', b'f', ..] => refusal("an RTF document", PASTE),
        [0x1f, 0x8b, ..] => refusal("compressed with gzip", UNPACK),
        [b'7', b'z', 0xbc, 0xaf, ..] | [b'R', b'a', b'r', b'!', 0x1a, ..] => {
            refusal("an archive", UNPACK)
        }
        _ if head(bytes, encoding)
            .lines()
            .next()
            .is_some_and(|line| line.contains('\0')) =>
        {
            refusal(
                "binary, or UTF-16 without a byte order mark",
                "save it as UTF-8 text, or add --encoding utf-16le",
            )
        }
        _ => Ok(()),
    }
}

fn refuse_archive(bytes: &[u8]) -> Result<(), ImportProblem> {
    let Ok(zip) = ZipArchive::new(Cursor::new(bytes)) else {
        return refusal(
            "a truncated or damaged workbook or ZIP archive",
            "save or download it again",
        );
    };
    let has = |name: &str| zip.index_for_name(name).is_some();

    // OpenDocument stores its media type uncompressed, as the first member.
    let head = head(bytes, None);
    if has(WORKBOOK) {
        refusal(
            "an Excel workbook",
            "import it as a table, with `vatra alert import --format csv`, or paste its cells",
        )
    } else if has("xl/workbook.bin") {
        refusal("an xlsb workbook", SAVE_AS_XLSX)
    } else if has("mimetype") && head.contains("opendocument.spreadsheet") {
        refusal("an OpenDocument spreadsheet (ods)", SAVE_AS_XLSX)
    } else if has("content.xml") {
        refusal("an OpenDocument text or presentation", PASTE)
    } else if has("word/document.xml") {
        refusal("a Word document", PASTE)
    } else if has("ppt/presentation.xml") {
        refusal("a PowerPoint presentation", PASTE)
    } else {
        refusal("a ZIP archive", UNPACK)
    }
}

/// Fails if the file is anything but a list or a delimited table.
pub(super) fn refuse_document(
    bytes: &[u8],
    encoding: Option<&'static Encoding>,
) -> Result<(), ImportProblem> {
    refuse_binary(bytes, encoding)?;

    let head = head(bytes, encoding).trim_start().to_lowercase();
    if MARKUP.iter().any(|element| head.starts_with(element)) {
        if head.contains("office:spreadsheet") || head.contains("office:excel") {
            return refusal("a spreadsheet in XML or HTML", SAVE_AS_XLSX);
        }
        return refusal("an HTML or XML document", PASTE);
    }

    if head.starts_with("begin:vcard") {
        return refusal(
            "a vCard address book",
            "import it with `vatra contact import`",
        );
    }
    if head.starts_with("begin:vcalendar") {
        return refusal(
            "an iCalendar calendar",
            "import it with `vatra contact import-rota`",
        );
    }
    if is_mail(&head) {
        return refusal("an e-mail message", PASTE);
    }

    Ok(())
}

/// Returns whether the first paragraph of `head`, which is in lower case, is the header of a mail.
fn is_mail(head: &str) -> bool {
    let paragraph = head.lines().take_while(|line| !line.trim().is_empty());
    let fields = Vec::from_iter(paragraph.filter_map(|line| Some(line.split_once(':')?.0)));
    let has_any = |names: &[&str]| fields.iter().any(|field| names.contains(field));

    // The sender can come after more relays than `head` has room for.
    let is_relayed = fields.iter().filter(|field| **field == "received").count() > 1;
    // A list can name its author and its subject too.
    let has_address = head
        .lines()
        .take(fields.len() + 1)
        .any(|line| line.contains('@'));
    let is_sent = has_address || has_any(&RECIPIENT_FIELDS);
    is_relayed || (is_sent && has_any(&SENDER_FIELDS) && has_any(&MESSAGE_FIELDS))
}
