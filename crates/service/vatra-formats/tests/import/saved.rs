//! Files as people, Windows and spreadsheets save them.

use std::io::{Cursor, Write};

use encoding_rs::Encoding;
use rust_xlsxwriter::{ExcelDateTime, Format, Workbook, Worksheet};
use zip::write::{SimpleFileOptions, ZipWriter};

/// Returns `text` as Windows PowerShell's `>` writes it.
pub(crate) fn utf16(text: &str) -> Vec<u8> {
    let units = "\u{feff}".encode_utf16().chain(text.encode_utf16());
    units.flat_map(u16::to_le_bytes).collect()
}

/// Returns `text` in a Windows code page.
pub(crate) fn in_code_page(text: &str, encoding: &'static Encoding) -> Vec<u8> {
    encoding.encode(text).0.into_owned()
}

/// Returns a sheet with the `rows`, whose cells are separated by semicolons. ISO 8601 dates and times get their type.
pub(crate) fn sheet(name: &str, rows: &str) -> Worksheet {
    let mut sheet = Worksheet::new();
    sheet.set_name(name).expect("the name is valid");

    for (row, line) in (0..).zip(rows.lines()) {
        for (column, cell) in (0..).zip(line.split(';')) {
            let format = match cell.as_bytes() {
                [_, _, _, _, b'-', _, _, b'-', _, _] => "dd.mm.yyyy",
                [_, _, _, _, b'-', _, _, b'-', _, _, b' ', ..] => "dd.mm.yyyy hh:mm",
                [_, _, b':', _, _] => "hh:mm",
                _ => "",
            };
            let written = match (ExcelDateTime::parse_from_str(cell), cell.parse::<u64>()) {
                (Ok(time), _) if !format.is_empty() => sheet.write_with_format(
                    row,
                    column,
                    &time,
                    &Format::new().set_num_format(format),
                ),
                (_, Ok(number)) if !cell.starts_with(['+', '0']) => {
                    sheet.write(row, column, number)
                }
                _ => sheet.write(row, column, cell),
            };
            written.expect("the cell fits");
        }
    }
    sheet
}

pub(crate) fn workbook(sheets: impl IntoIterator<Item = Worksheet>) -> Vec<u8> {
    let mut workbook = Workbook::new();
    for sheet in sheets {
        workbook.push_worksheet(sheet);
    }
    workbook.save_to_buffer().expect("the workbook is valid")
}

/// Returns a ZIP archive with the given members.
pub(crate) fn archive(members: &[(&str, &[u8])]) -> Vec<u8> {
    let mut zip = ZipWriter::new(Cursor::new(Vec::new()));
    for (name, content) in members {
        let method = match *name {
            "mimetype" => zip::CompressionMethod::Stored,
            _ => zip::CompressionMethod::Deflated,
        };
        let options = SimpleFileOptions::default().compression_method(method);
        zip.start_file(*name, options).expect("the name is valid");
        zip.write_all(content).expect("memory is writable");
    }
    zip.finish().expect("memory is writable").into_inner()
}
