"""Tests the dialog that adds and edits a contact with its numbers and shifts.

Usage: contacts.py CHROMIUM CHROMEDRIVER URL TOKEN

The node must belong to the member UA. Prints nothing on success.
"""

import sys
from datetime import UTC, datetime

from desk import Desk
from selenium.webdriver.common.keys import Keys
from selenium.webdriver.support.select import Select

# Not in the order of their digits.
NUMBERS = ["+380 67 555 0199", "+380 44 555 0100"]

# The node receives the next write, but the page does not get the response.
LOSE_RESPONSE = """const send = fetch;
window.fetch = async (url, options) => {
    const response = await send(url, options);
    if (options.method === 'GET') return response;
    window.fetch = send;
    throw new TypeError('lost');
};"""


def row(field, number):
    return f"dialog [data-field={field}] .rows > :nth-child({number})"


def type_into(css, text):
    ua.find(css).send_keys(Keys.CONTROL, "a", Keys.NULL, text)


def set_time(css, value):
    """Sets a date and time. The keys that would do so depend on the locale."""
    script = "arguments[0].value = arguments[1]; arguments[0].dispatchEvent(new Event('input'))"
    ua.run(script, ua.find(css), value)


def choose_person(number, name):
    menu = ua.find(f"{row('shifts', number)} [name=person]")
    Select(menu).select_by_visible_text(name)


def edit():
    ua.click('[aria-label="Edit: Duty desk"]')
    ua.find("dialog [name=name]")


def save():
    ua.click("dialog button.primary")
    ua.gone("dialog[open]")


def stored():
    contacts = ua.get("/contacts")["items"]
    (desk,) = [it for it in contacts if it["name"] == "Duty desk"]
    return desk


def patch(**fields):
    ua.call("PATCH", f"/contacts/{stored()['id']}", fields)


def call_list():
    (own,) = [it for it in ua.get("/on-call")["items"] if it["member"] == "UA"]
    return [phone["number"] for phone in own["phones"]]


def draft_survives_a_reload_and_is_stored_once():
    ua.click(".contacts button", "Add contact")
    assert ua.value("dialog [name=tz]") == "Europe/Kyiv"
    ua.find("dialog [name=name]").send_keys("Duty desk")
    ua.click("dialog [data-field=party] label", "Team")
    ua.click("dialog [data-field=role] label", "Duty officer")
    ua.click("dialog button", "Add phone")
    ua.press("067 555 0199")
    ua.find(row("phones", 1), "country code")
    type_into(f"{row('phones', 1)} [name=number]", NUMBERS[0])
    ua.gone(f"{row('phones', 1)} .stale")
    ua.click("dialog button", "Add phone")
    ua.press(f"{NUMBERS[1]} ext. 12")

    ua.run(LOSE_RESPONSE)
    ua.click("dialog button.primary")
    ua.find("dialog .problem", "Send it again")
    ua.browser.refresh()
    ua.click(".contacts button", "Add contact")
    ua.run(
        "const form = document.querySelector('dialog form'); form.requestSubmit(); form.requestSubmit()"
    )
    ua.gone("dialog[open]")

    assert {"number": NUMBERS[1], "comment": "ext. 12"} in stored()["phones"]
    ua.find(f'[data-contact="{stored()["id"]}"]', "Listed as the desk")


def numbers_keep_their_order():
    assert call_list()[:2] == NUMBERS
    ua.find(f'[data-contact="{stored()["id"]}"] .channel:first-child', NUMBERS[0])

    edit()
    type_into(f"{row('phones', 1)} [name=comment]", "at night")
    save()
    assert call_list()[:2] == NUMBERS

    edit()
    ua.click(f"{row('phones', 2)} button", "Move up")
    save()
    assert call_list()[:2] == NUMBERS[::-1]

    edit()
    type_into(f"{row('phones', 1)} [name=number]", "+380 99 555 0100")
    save()
    assert call_list()[:2] == ["+380 99 555 0100", NUMBERS[0]]


def handover_keeps_its_local_time_when_the_clocks_change():
    """Kyiv sets its clocks forward on 29 March 2099, and back on 25 October."""
    edit()
    for number, start, end, local in (
        (1, "2099-03-27T06:00", "2099-03-28T06:00", "08:00 (UTC+2)–08:00 (UTC+3)"),
        (3, "2099-10-23T05:00", "2099-10-24T05:00", "08:00 (UTC+3)–08:00 (UTC+2)"),
    ):
        ua.click("dialog button", "Add shift")
        choose_person(number, "Olena Koval")
        set_time(f"{row('shifts', number)} [name=from]", start)
        set_time(f"{row('shifts', number)} [name=to]", end)
        ua.find(row("shifts", number), "08:00–08:00 in Europe/Kyiv")

        ua.click("dialog button", "Add shift")
        choose_person(number + 1, "Taras Bondar")
        ua.find(row("shifts", number + 1), local)

    ua.check_accessibility("the shifts of a contact")
    save()

    def hours(shift):
        start, end = (datetime.fromisoformat(shift[it]) for it in ("from", "to"))
        return (end - start).total_seconds() / 3600

    shifts = sorted(stored()["shifts"], key=lambda shift: shift["from"])
    assert [hours(shift) for shift in shifts] == [24, 23, 24, 25], shifts
    assert [shift["person"] for shift in shifts] == [olena, taras] * 2


def concurrent_edits_merge_unless_they_clash():
    start = f"{datetime.now(UTC):%Y-%m-%d}T00:00:00Z"
    shift = {"id": "s1", "person": olena, "from": start, "to": "2098-01-01T00:00:00Z"}
    patch(shifts={"add": [shift]})

    def current():
        return next(it for it in stored()["shifts"] if it["id"] == "s1")

    edit()
    choose_person(1, "Taras Bondar")
    patch(team="CERT", shifts={"add": [shift | {"to": "2097-01-01T00:00:00Z"}]})
    save()
    assert (current()["person"], current()["to"][:4]) == (taras, "2097")
    assert stored()["team"] == "CERT"

    edit()
    set_time(f"{row('shifts', 1)} [name=to]", "2096-01-01T00:00")
    patch(shifts={"add": [current() | {"to": "2095-01-01T00:00:00Z"}]})
    ua.click("dialog button.primary")
    ua.find("dialog .notice", "2095")
    ua.check_accessibility("a clash of two edits")
    assert current()["to"].startswith("2095")
    save()
    assert current()["to"].startswith("2096")


def repeated_edit_adds_a_number_once():
    edit()
    ua.click("dialog button", "Add phone")
    ua.press("+380 50 555 0101")
    ua.run(LOSE_RESPONSE)
    ua.click("dialog button.primary")
    ua.find("dialog .problem", "Send it again")
    save()
    assert len(stored()["phones"]) == 3


def shift_of_a_removed_officer_is_flagged_at_its_row():
    ua.call("DELETE", f"/contacts/{olena}")
    ua.gone(f'[data-contact="{olena}"]')
    edit()
    ua.find(row("shifts", 2), "puts nobody on call")
    ua.click("dialog button", "Back")


def error_is_at_its_row_in_the_language_of_the_user():
    ua.click("#language")
    ua.find("html[lang^=uk] nav")
    ua.click('[aria-label="Редагувати: Duty desk"]')
    set_time(f"{row('shifts', 3)} [name=to]", "2090-01-01T00:00")
    ua.click("dialog button.primary")

    error = ua.find(f"{row('shifts', 3)} .field-error")
    assert error.text == "Кінець раніше за початок. Виправте час.", error.text
    ua.find(f"{row('shifts', 3)} [name=to][aria-invalid]:focus")
    ua.check_accessibility("an invalid shift")


ua = Desk(sys.argv[1:3], *sys.argv[3:5])

try:
    ua.command("Emulation.setTimezoneOverride", timezoneId="Europe/Kyiv")
    olena = ua.call("POST", "/contacts", {"name": "Olena Koval"})["id"]
    taras = ua.call("POST", "/contacts", {"name": "Taras Bondar"})["id"]
    ua.publish("First alert")
    ua.sign_in()
    ua.go("#/roster")

    draft_survives_a_reload_and_is_stored_once()
    numbers_keep_their_order()
    handover_keeps_its_local_time_when_the_clocks_change()
    concurrent_edits_merge_unless_they_clash()
    repeated_edit_adds_a_number_once()
    shift_of_a_removed_officer_is_flagged_at_its_row()
    error_is_at_its_row_in_the_language_of_the_user()
    ua.check_log()
finally:
    ua.browser.quit()
