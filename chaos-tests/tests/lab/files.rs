//! Files as Windows and spreadsheets save them, from the command line to the node.

use std::fs;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use anyhow::Result;
use chaos_tests::clients::{self, browser_command};
use chaos_tests::lab::{CommandOutput, Lab, LabConfig, elements, text};
use serde_json::{Value, json};
use vatra_config::keys::{Key, KeyKind, ROOT_FILE};

use crate::site_lab::{SECONDS_MAX, alert};

/// Tables with Ukrainian headings and dates, one per sheet, as LibreOffice Calc has saved them.
const WORKBOOK: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/lab/files/desk.xlsx");
const PASTE: &str = "alert publish --kind threat --severity minor --sector energy --title Pasted --yes --json --paste";

fn run(lab: &Lab, command: &str, code: i32) -> Result<CommandOutput> {
    lab.cli(0).run(command.split(' '))?.expect_code(code)
}

/// Saves `text` as Windows PowerShell's `>` does, and returns the path.
fn save_as_utf16(path: &Path, text: &str) -> Result<String> {
    let units = "\u{feff}".encode_utf16().chain(text.encode_utf16());
    fs::write(path, Vec::from_iter(units.flat_map(u16::to_le_bytes)))?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o600))?;
    Ok(path.display().to_string())
}

/// Returns an object that maps each indicator value of an alert to whether it is meant for detection.
fn flags(alert: &Value) -> Value {
    let indicators = elements(&alert["indicators"]);
    indicators
        .map(|item| (text(item, "value"), item["to_ids"] != false))
        .collect()
}

#[test]
fn node_and_commands_follow_a_byte_order_mark() -> Result<()> {
    let mut lab = Lab::new(&LabConfig::of(&["UA"]))?;
    for name in ["node.toml", "admin.token"] {
        let path = lab.node(0).dir().join(name);
        save_as_utf16(&path, &fs::read_to_string(&path)?)?;
    }
    lab.start(0)?;

    let file = save_as_utf16(
        &lab.dir().join("alert.json"),
        &format!("{:#}", alert("Дамба", "green")),
    )?;
    lab.json(0, &format!("alert publish --file {file}"))?;
    assert_eq!(lab.json(0, &format!("alert import {file}"))?["new"], 1);

    let list = save_as_utf16(
        &lab.dir().join("list.txt"),
        "# TLP:GREEN\r\n203.0.113.9\r\n",
    )?;
    assert_eq!(lab.json(0, &format!("alert import {list}"))?["new"], 1);

    let receiver = TcpListener::bind("127.0.0.1:0")?;
    let address = receiver.local_addr()?;
    let headers = lab.write("headers.txt", "\u{feff}Authorization: Bearer abc\r\n")?;
    let sink = format!(
        "sink add webhook hook --url http://{address}/ --allow-private --header-file {headers}"
    );
    lab.wait_until(SECONDS_MAX, "the sink to be added", || {
        lab.json(0, &sink).map(|_| true)
    })?;
    Ok(())
}

#[test]
fn byte_order_mark_is_not_part_of_a_passphrase() -> Result<()> {
    const PASSPHRASE: &str = "a fire on every hill";

    let lab = Lab::new(&LabConfig::of(&["UA"]))?;
    let keys = lab.keys_of("ua");
    let root = Path::new(&keys).join(ROOT_FILE);
    let marked = format!("\u{feff}{PASSPHRASE}");
    let stored = Key::load(&root, KeyKind::Root)?.to_text(KeyKind::Root, Some(&marked))?;
    fs::write(&root, stored)?;

    let file = lab.write("passphrase", &format!("{marked}\r\n"))?;
    let output = Command::new(lab.binary())
        .args(["member", "passphrase", "--member", &keys])
        .envs([
            ("VATRA_PASSPHRASE_FILE", &file),
            ("VATRA_NEW_PASSPHRASE_FILE", &file),
        ])
        .output()?;

    let stderr = String::from_utf8(output.stderr)?;
    assert!(
        output.status.success() && stderr.contains("byte order mark"),
        "{stderr}"
    );
    Key::unlock(&root, KeyKind::Root, PASSPHRASE)?;
    Ok(())
}

#[test]
fn paste_keeps_the_labels_of_its_text() -> Result<()> {
    let lab = Lab::first_running(&["UA", "LT"])?;
    let client = lab.client(0);
    let report = lab.write(
        "report.txt",
        "TLP AMBER\n203.0.113.1\n203.0.113.2 (PAP:RED)\n",
    )?;

    let refused = run(&lab, &format!("{PASTE} {report} --tlp green"), 1)?;
    assert!(refused.stderr.contains("labelled TLP:AMBER"), "{refused:?}");
    assert_eq!(client.alert_count()?, 0);

    let sealed = text(
        &run(&lab, &format!("{PASTE} {report} --tlp amber --to LT"), 0)?.json()?,
        "id",
    );
    let open = text(
        &run(
            &lab,
            &format!("{PASTE} {report} --tlp green --relabel-tlp green"),
            0,
        )?
        .json()?,
        "id",
    );
    for id in [&sealed, &open] {
        assert_eq!(
            flags(&client.alert(id)?),
            json!({"203.0.113.1": true, "203.0.113.2": false})
        );
    }

    let update = lab.write(
        "update.txt",
        "TLP:AMBER, PAP:RED\n203.0.113.1\n203.0.113.3\n",
    )?;
    run(
        &lab,
        &format!("alert update {open} --yes --paste {update}"),
        1,
    )?;
    run(
        &lab,
        &format!(
            "alert update {sealed} --yes --paste {update} --add indicators={{\"value\":\"203.0.113.4\"}}"
        ),
        0,
    )?;
    assert_eq!(
        flags(&client.alert(&sealed)?),
        json!({"203.0.113.1": false, "203.0.113.2": false, "203.0.113.3": false, "203.0.113.4": true})
    );
    Ok(())
}

#[test]
fn sheet_of_indicators_is_sealed_under_its_own_label() -> Result<()> {
    let lab = Lab::running(&LabConfig::of(&["UA", "LT"]))?;
    let import = format!(
        "alert import {WORKBOOK} --sheet Індикатори --column Індикатор=value --column Помічено=last_seen"
    );

    assert!(
        run(&lab, &format!("alert import {WORKBOOK}"), 1)?
            .stderr
            .contains("--sheet")
    );
    assert!(
        run(&lab, &import, 1)?
            .stderr
            .contains("--column \"Гриф=tlp\"")
    );
    assert!(
        run(&lab, &format!("{import} --column Гриф=tlp"), 1)?
            .stderr
            .contains("TLP:AMBER")
    );
    assert_eq!(lab.client(0).alert_count()?, 0);

    let report = lab.json(0, &format!("{import} --column Гриф=tlp --to LT"))?;
    assert_eq!(
        report["left_out"],
        json!({"column \"Опис\"": 2, "column \"№\"": 2})
    );
    lab.wait_converged(&[0, 1], SECONDS_MAX)?;

    let id = text(&lab.client(0).alerts("")?[0], "id");
    lab.wait_until(SECONDS_MAX, "the recipient to read it", || {
        lab.client(1).alert(&id).map(|_| true)
    })?;
    let alert = lab.client(1).alert(&id)?;
    let seen = Value::from_iter(
        elements(&alert["indicators"])
            .map(|it| (text(it, "value"), text(it, "last_seen")[..10].to_owned())),
    );
    assert_eq!(alert["tlp"], "amber");
    assert_eq!(
        seen,
        json!({"203.0.113.7": "2027-01-04", "bad.example": "2019-03-14"})
    );
    Ok(())
}

#[test]
fn roster_comes_from_tables() -> Result<()> {
    let lab = Lab::first_running(&["UA", "LT"])?;
    let results = |output: CommandOutput| {
        anyhow::Ok(Value::from_iter(
            elements(&output.json()?["items"]).map(|it| it["result"].clone()),
        ))
    };
    let import = |file: &str, code| {
        run(&lab, &format!("contact import {file} --json"), code).and_then(results)
    };

    let sheet = format!("{WORKBOOK} --sheet Довідник");
    assert_eq!(
        import(&format!("{sheet} --dry-run"), 0)?,
        json!(["not added", "not added"])
    );
    assert_eq!(import(&sheet, 0)?, json!(["added", "added"]));

    // A number that the spreadsheet has rounded does not replace the stored one.
    let changed = lab.write(
        "list.csv",
        "Name;Phone\nКоваль Олена;+380 50 555 0199\nМар'яна Бондар;3,80446E+11\n",
    )?;
    assert_eq!(import(&changed, 3)?, json!(["updated", "updated"]));
    let contacts = lab.json(0, "contact list")?;
    let numbers = Value::from_iter(
        elements(&contacts["items"])
            .map(|it| (text(it, "name"), it["phones"][0]["number"].clone())),
    );
    assert_eq!(
        numbers,
        json!({"Коваль Олена": "+380 50 555 0199", "Мар'яна Бондар": "+380 67 555 0102"})
    );

    // The rota is for tomorrow, because an import reads only the coming year.
    let desk = text(&lab.json(0, "contact add --name Desk --tz UTC")?, "id");
    let tomorrow = vatra_protocol::WallMs::parse(&text(&contacts["items"][0], "issued_at"))
        .unwrap()
        .plus(86_400_000);
    let day = &tomorrow.to_string()[..10];
    let rows = format!("Дата;Час;Черговий;Резерв\n{day};20:00-08:00;Олена Коваль;Бондар М.\n");

    let restricted = lab.write("amber.csv", &format!("Графік, TLP AMBER\n{rows}"))?;
    assert!(
        run(&lab, &format!("contact import-rota {desk} {restricted}"), 1)?
            .stderr
            .contains("labelled TLP:AMBER")
    );

    let rota = save_as_utf16(&lab.dir().join("rota.csv"), &rows)?;
    let stored = lab.json(0, &format!("contact import-rota {desk} {rota}"))?;
    let shifts = Value::from_iter(
        elements(&stored["shifts"])
            .map(|it| json!([it["person"], it["duty"], text(it, "from")[..16]])),
    );
    let start = format!("{day}T20:00");
    assert_eq!(
        shifts,
        json!([
            ["Коваль Олена", "primary", start],
            ["Мар'яна Бондар", "backup", start]
        ])
    );
    assert_eq!(
        elements(&lab.json(0, &format!("contact show {desk}"))?["shifts"]).count(),
        2
    );
    Ok(())
}

#[test]
fn contact_with_a_known_external_id_is_updated() -> Result<()> {
    let lab = Lab::first_running(&["UA", "LT"])?;
    for label in ["--tlp green", "--tlp amber --to LT"] {
        let id = format!("staff-{}", label.len());
        let add = |fields: &str| {
            let command = format!(
                "contact add --external-id {id} --name Koval --role duty-officer {label} {fields}"
            );
            lab.json(0, &command)
        };

        let first = add("--phone +380505550100 --team SOC")?;
        let second = add("--phone +380505550199")?;
        assert_eq!(second["id"], first["id"]);
        assert_eq!(add("--phone +380505550199")?["changed"], false);

        let contact = lab.json(0, &format!("contact show {}", text(&first, "id")))?;
        assert_eq!(contact["phones"], json!([{"number": "+380505550199"}]));
        assert_eq!(contact["team"], "SOC");
    }
    Ok(())
}

#[test]
fn row_updates_its_contact_and_never_adds_a_twin() -> Result<()> {
    let lab = Lab::first_running(&["UA", "LT"])?;
    let import = |name: &str, table: &str, options: &str, code| {
        let file = lab.write(name, table)?;
        run(&lab, &format!("contact import {file}{options}"), code)
    };
    let numbers = || {
        let contacts = lab.json(0, "contact list")?;
        let mut numbers =
            Vec::from_iter(elements(&contacts["items"]).map(|it| text(&it["phones"][0], "number")));
        numbers.sort();
        anyhow::Ok(numbers)
    };

    let by_hand = text(
        &lab.json(0, "contact add --name Koval --phone +380505550100")?,
        "id",
    );
    import(
        "team.csv",
        "Name;Phone\nKOVAL;+380505550101\nBondar;+380505550102\n",
        "",
        0,
    )?;
    assert_eq!(numbers()?, ["+380505550101", "+380505550102"]);

    // The other row stays open, although the file now needs recipients.
    let stricter = "Name;Phone;TLP\nKoval;+380505550103;AMBER\nBondar;+380505550104;\n";
    for options in [" --to LT --dry-run", " --to LT"] {
        let refused = import("team.csv", stricter, options, 3)?;
        assert!(
            refused.stderr.contains("cannot change its readers"),
            "{}",
            refused.stderr
        );
    }
    assert_eq!(numbers()?, ["+380505550101", "+380505550104"]);

    run(&lab, &format!("contact remove {by_hand}"), 0)?;
    import("team.csv", stricter, " --to LT", 0)?;
    assert_eq!(numbers()?, ["+380505550103", "+380505550104"]);

    import(
        "team_TLP-AMBER.csv",
        "Name;Phone\nMelnyk;+380505550105\n",
        " --to LT",
        0,
    )?;
    let contacts = lab.json(0, "contact list")?;
    let melnyk = elements(&contacts["items"]).find(|it| it["name"] == "Melnyk");
    assert_eq!(melnyk.unwrap()["tlp"], "amber");

    let unreadable = import("notes.csv", "One;Two\n1;2\n", "", 1)?;
    assert!(
        unreadable.stderr.contains("notes.csv cannot be imported"),
        "{}",
        unreadable.stderr
    );
    Ok(())
}

#[test]
fn row_loses_no_number_and_brings_nobody_back() -> Result<()> {
    let lab = Lab::first_running(&["UA", "LT"])?;
    let import = |table: &str, options: &str, code| {
        let file = lab.write("team.csv", table)?;
        let output = run(
            &lab,
            &format!("contact import {file} --json{options}"),
            code,
        )?;
        anyhow::Ok(output.json()?["items"][0].clone())
    };
    let numbers = |id: &str| {
        let contact = lab.json(0, &format!("contact show {id}"))?;
        anyhow::Ok(Vec::from_iter(
            elements(&contact["phones"]).map(|it| text(it, "number")),
        ))
    };

    // Another organisation has a duty officer too.
    let desk = text(
        &lab.json(0, "contact add --name Черговий --phone +380445550100")?,
        "id",
    );
    import(
        "Організація;Підрозділ;Телефон\nУкренерго;Черговий;+380445550101\n",
        "",
        3,
    )?;
    import("Name;Mobile\nЧерговий;+380505550102\n", "", 0)?;
    assert_eq!(numbers(&desk)?, ["+380445550100", "+380505550102"]);

    let lev = text(
        &import(
            "Name;Phone;Mobile\nLev;+380445550103;+380505550104\n",
            "",
            0,
        )?,
        "id",
    );
    import("Name;Phone;Mobile\nLev;+380445550103;3,80506E+11\n", "", 3)?;
    assert_eq!(numbers(&lev)?, ["+380445550103", "+380505550104"]);

    run(&lab, &format!("erase {lev} --reason personal"), 0)?;
    let row = "Name;Phone;TLP\nLev;+380445550103;AMBER\n";
    assert_eq!(import(row, " --to LT", 3)?["result"], "skipped");

    let row = "Name;Phone;TLP\nLys;+380445550105;AMBER\nDub;+380445550106;GREEN\n";
    import(row, " --to LT", 0)?;
    assert_eq!(import(row, " --to UA", 3)?["result"], "refused");
    let contacts = lab.json(0, "contact list")?;
    let dub = elements(&contacts["items"]).find(|it| it["name"] == "Dub");
    assert!(dub.unwrap()["audience"].is_null());
    Ok(())
}

#[test]
fn console_imports_tables_and_keeps_the_label_of_a_paste() -> Result<()> {
    let lab = Lab::first_running(&["UA", "LT"])?;
    match browser_command("files.py", &[], &[lab.client(0)]) {
        Some(mut desk) => clients::run(&mut desk).map(drop),
        None => Ok(()),
    }
}
