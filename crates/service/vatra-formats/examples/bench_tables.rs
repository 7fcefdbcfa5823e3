//! Compares the CPU time of importing a table of indicators as CSV and as a workbook.
//!
//! Usage: `cargo run --release -p vatra-formats --example bench_tables`. It needs Linux.

#![expect(
    clippy::disallowed_methods,
    reason = "a benchmark reads its own CPU time"
)]

use anyhow::{Context, ensure};
use rust_xlsxwriter::{ExcelDateTime, Format as CellFormat, Workbook};
use vatra_formats::{Format, ImportDefaults, ImportedItem, import};

const RUNS: usize = 9;
const HEADER: [&str; 6] = ["type", "value", "tlp", "comment", "Campaign", "last_seen"];

fn main() -> anyhow::Result<()> {
    println!("rows   CSV (ms)  workbook (ms)  ratio");
    for rows in [2_000, 20_000] {
        let (csv, workbook) = save(rows)?;

        // Alternating the runs spreads the noise of the host over both.
        let mut times = [Vec::new(), Vec::new()];
        for _ in 0..RUNS {
            times[0].push(import_ms(&csv, rows)?);
            times[1].push(import_ms(&workbook, rows)?);
        }

        let [csv_ms, workbook_ms] = times.map(|mut times| {
            times.sort_by(f64::total_cmp);
            times[RUNS / 2]
        });
        println!(
            "{rows:<6} {csv_ms:<9.0} {workbook_ms:<14.0} {:.2}",
            workbook_ms / csv_ms
        );
    }
    Ok(())
}

/// Returns the same table as CSV and as a workbook.
fn save(rows: u32) -> anyhow::Result<(Vec<u8>, Vec<u8>)> {
    let mut csv = HEADER.join(";") + "\r\n";
    let mut workbook = Workbook::new();
    let sheet = workbook.add_worksheet();
    sheet.write_row(0, 0, HEADER)?;

    let date_format = CellFormat::new().set_num_format("dd.mm.yyyy");
    for row in 1..=rows {
        let (kind, value) = match row % 4 {
            0 => ("ip", format!("198.18.{}.{}", row / 250, row % 250 + 1)),
            1 => ("domain", format!("login-{row}.example.net")),
            2 => ("url", format!("https://cdn-{row}.example.org/update")),
            _ => (
                "sha256",
                format!(
                    "{:064x}",
                    u64::from(row).wrapping_mul(0x9e37_79b9_7f4a_7c15)
                ),
            ),
        };
        let cells = [
            kind,
            &value,
            "GREEN",
            &format!("Сервер керування {}", row % 97),
            "UAC-0000",
        ];
        let day = (row % 28 + 1) as u8;

        csv += &format!("{};{day:02}.12.2026\r\n", cells.join(";"));
        sheet.write_row(row, 0, cells)?;
        sheet.write_with_format(
            row,
            5,
            ExcelDateTime::from_ymd(2026, 12, day)?,
            &date_format,
        )?;
    }

    Ok((csv.into_bytes(), workbook.save_to_buffer()?))
}

fn import_ms(bytes: &[u8], rows: u32) -> anyhow::Result<f64> {
    let defaults = ImportDefaults::default();
    let start = cpu_ms()?;
    let item = import(bytes, Format::Csv, &defaults)
        .next()
        .context("no item")?;
    let elapsed = cpu_ms()? - start;

    let is_whole = matches!(item.result?, ImportedItem::Alert(draft) if draft.indicators.len() == rows as usize);
    ensure!(is_whole, "the import has lost rows");
    Ok(elapsed)
}

/// Returns the CPU time of this thread in milliseconds.
fn cpu_ms() -> anyhow::Result<f64> {
    // The kernel updates the figure when the thread yields.
    std::thread::yield_now();
    let statistics = std::fs::read_to_string("/proc/thread-self/schedstat")?;
    let nanoseconds = statistics.split(' ').next().context("empty schedstat")?;
    Ok(nanoseconds.parse::<f64>()? / 1e6)
}
