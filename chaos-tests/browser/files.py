"""Tests that the console imports the roster from tables, keeps the labels of a pasted text, and the names of files.

Usage: files.py CHROMIUM CHROMEDRIVER URL TOKEN

The node must belong to the member UA. Prints nothing on success.
"""

import sys
from datetime import UTC, datetime, timedelta
from pathlib import Path
from tempfile import TemporaryDirectory

from desk import Desk
from selenium.webdriver.common.keys import Keys
from selenium.webdriver.support.select import Select

WORKBOOK = Path(__file__).resolve().parents[1] / "tests/lab/files/desk.xlsx"


def choose(name, value):
    Select(ua.find(f"dialog [name={name}]")).select_by_value(value)


def contacts_come_from_a_sheet():
    ua.go("#/roster")
    ua.click(".contacts button", "Import contacts")
    ua.find("dialog [type=file]").send_keys(str(WORKBOOK))
    choose("sheet", "Довідник")
    ua.find("dialog .cards", "+380 67 555 0102")
    ua.find("dialog .notice", "not read: №")
    ua.check_accessibility("the preview of a workbook")

    ua.click("dialog button", "Add 2 contacts")
    ua.gone("dialog[open]")
    ua.find(".contacts li", "Олена Коваль")


def rota_needs_its_encoding_and_a_column(folder):
    day = datetime.now(UTC) + timedelta(days=2)
    rota = Path(folder, "rota.csv")
    rows = f"Дата;Час;Хто\r\n{day:%d.%m.%Y};08:00-20:00;Коваль О.\r\n"
    rota.write_bytes(rows.encode("windows-1251"))

    ua.click('[aria-label="Import rota: Duty desk"]')
    ua.find("dialog [type=file]").send_keys(str(rota))
    ua.find("dialog .problem", "line 1 is not valid UTF-8")
    choose("encoding", "windows-1251")
    ua.find("dialog .problem", "no known heading")
    choose("column-2", "person")
    ua.find("dialog .targets li", "Олена Коваль")
    ua.check_accessibility("the preview of a rota")

    ua.click("dialog button", "Import rota")
    ua.gone("dialog[open]")
    (shift,) = ua.get(f"/contacts/{desk}")["shifts"]
    assert shift["from"].startswith(f"{day:%Y-%m-%d}T08:00"), shift


def rota_needs_the_meaning_of_a_title_and_consent_to_replace(folder):
    start = datetime.now(UTC) + timedelta(days=9)
    rota = Path(folder, "rota.ics")
    rota.write_text(
        "BEGIN:VCALENDAR\nBEGIN:VEVENT\nSUMMARY:Dyżur: Олена Коваль\n"
        f"DTSTART:{start:%Y%m%d}T080000Z\nDURATION:P1D\nEND:VEVENT\nEND:VCALENDAR\n"
    )

    ua.click('[aria-label="Import rota: Duty desk"]')
    ua.find("dialog [type=file]").send_keys(str(rota))
    ua.find("dialog .targets li", "Not understood")
    ua.find("dialog button.primary:disabled")
    choose("title-0", "backup")
    ua.find("dialog .notice", "another schedule")
    ua.find("dialog button.primary:disabled")
    ua.check_accessibility("the questions about a rota")

    ua.click("dialog [name=replace]")
    ua.click("dialog button", "Import rota")
    ua.gone("dialog[open]")
    (shift,) = ua.get(f"/contacts/{desk}")["shifts"]
    assert shift["duty"] == "backup", shift


def paste_cannot_lower_its_label():
    def paste(text):
        ua.find("[name=pasted]").send_keys(text)
        ua.activate(".paste button", "Preview")
        ua.find(".review .notice", "TLP:AMBER")

    ua.go(f"#/alert/{alert}/update")
    paste("TLP AMBER\n203.0.113.1")
    ua.activate(".review .primary")
    ua.find(".side .hint", "The pasted text is labelled TLP:AMBER")

    ua.activate(".paste button", "Remove")
    paste("TLP AMBER, PAP:RED\n203.0.113.1")
    ua.check_accessibility("the preview of a labelled text")
    ua.find(".review .notice input").send_keys(Keys.SPACE)
    ua.activate(".review .primary")
    ua.find("[name=title]").send_keys(Keys.CONTROL, Keys.ENTER)

    ua.until("the edit", lambda: ua.get(f"/alerts/{alert}").get("indicators"))
    (added,) = ua.get(f"/alerts/{alert}")["indicators"]
    assert (added["value"], added["to_ids"]) == ("203.0.113.1", False), added


def paste_says_what_will_not_be_blocked():
    ua.go("#/publish")
    ua.find("[name=pasted]").send_keys("bad.example")
    ua.activate(".paste button", "Preview")
    ua.activate(".review .primary")
    ua.find(".paste td", "Detection")

    ua.click(".checkboxes label", "PAP:AMBER")
    ua.find(".paste td", "Not blocked: PAP:AMBER")
    ua.click(".publish button", "Discard draft")


def identical_file_does_not_rename_the_first(folder):
    paths = [Path(folder, name) for name in ("first.txt", "second.txt")]
    for path in paths:
        path.write_text("The same content")

    ua.go(f"#/alert/{alert}")
    ua.find(".attachments .picker", "Attach files")
    ua.find(".attachments [type=file]").send_keys("\n".join(map(str, paths)))
    ua.find(".files .problem", "identical to that of first.txt")
    (attachment,) = ua.get(f"/alerts/{alert}")["attachments"]
    assert attachment["name"] == "first.txt"


ua = Desk(sys.argv[1:3], *sys.argv[3:5])

try:
    contact = {"name": "Duty desk", "party": "team", "tz": "UTC"}
    desk = ua.call("POST", "/contacts", contact)["id"]
    alert = ua.publish("Phishing wave")
    ua.sign_in()

    contacts_come_from_a_sheet()
    with TemporaryDirectory() as scratch:
        rota_needs_its_encoding_and_a_column(scratch)
        rota_needs_the_meaning_of_a_title_and_consent_to_replace(scratch)
        identical_file_does_not_rename_the_first(scratch)
    paste_cannot_lower_its_label()
    paste_says_what_will_not_be_blocked()
finally:
    ua.browser.quit()
