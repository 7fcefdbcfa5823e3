"""Tests the roster, and the conflicts that arise when both halves of a split site edit the same records.

Usage: roster.py BINARY BASE_PORT CHROMIUM CHROMEDRIVER

Prints nothing on success.
"""

import contextlib
import os
import sys
import tempfile

from desk import Desk
from driver import Lab, wait_until
from selenium.webdriver.common.keys import Keys

SHIFT = {"id": "s1", "from": "2020-01-01T00:00:00Z", "to": "2099-01-01T00:00:00Z"}


def add_contact(name, number, **fields):
    contact = {"name": name, "phones": [{"number": number}], **fields}
    return first.call("POST", "/contacts", contact)["id"]


def on_call():
    return [person["name"] for person in first.get("/on-call")["items"][0]["people"]]


def printed():
    desk.command("Emulation.setEmulatedMedia", media="print")
    text = desk.run("return document.body.innerText")
    desk.command("Emulation.setEmulatedMedia", media="")
    return text


def desk_can_be_marked():
    desk.go("#/roster")
    desk.click('[aria-label="Mark as desk: Duty desk"]')
    desk.click("dialog button.primary")
    desk.find(f'[data-contact="{duty_desk}"]', "Listed as the desk")
    desk.gone('[aria-label^="Mark as desk"]')


def unstaffed_shift_is_flagged_and_can_be_linked():
    shifts = [SHIFT | {"person": "Mar'iana Koval"}]
    first.call("PATCH", f"/contacts/{duty_desk}", {"shifts": shifts})
    desk.find(".contacts .notice", "1 shift puts nobody on call")

    add_contact("Mar’iana Koval", "+380 67 555 0111")
    desk.find(".contacts .notice button")
    desk.check_accessibility("an unstaffed shift")
    desk.click(".contacts .notice button", "Link 1 shift")
    desk.gone(".contacts .notice")
    assert on_call() == ["Mar’iana Koval"]
    assert "2099-01-01 00:00 · Primary · Mar’iana Koval · +380 67 555 0111" in printed()


def edit_apart():
    """Gives the shift to Taras at one node and shortens it at the other. Both also edit the alert."""
    wait_until(
        "equal digests",
        lambda: first.get("/status")["digest"] == second.get("/status")["digest"],
    )
    (shift,) = first.get(f"/contacts/{duty_desk}")["shifts"]

    def edit(node, change, text):
        node.call(
            "PATCH", f"/contacts/{duty_desk}", {"shifts": {"add": [shift | change]}}
        )
        node.call("PATCH", f"/alerts/{alert}", {"title": f"Leak {text}"})
        node.call(
            "PATCH",
            f"/alerts/{alert}",
            {"translations": {"uk": {"title": f"Витік {text}"}}},
        )

    second.stop()
    edit(first, {"person": taras}, "A")
    first.stop()
    second.start()
    edit(second, {"to": "2098-01-01T00:00:00Z"}, "B")
    first.start()


def conflict_of_a_shift_is_listed_and_can_be_settled():
    desk.go("#/board")
    desk.find("[data-kind=contact_conflict]", "Shifts")
    (item,) = [
        it
        for it in first.get("/attention")["items"]
        if it["kind"] == "contact_conflict"
    ]
    assert not item["urgent"]

    desk.click(".attention h3 a", "Duty desk")
    desk.find("tr[data-member=UA]", "Conflicting edits")
    desk.find(".contacts .conflict", "2098")
    desk.check_accessibility("a contact with a conflict")
    desk.click('.contacts .conflict button[aria-label*="Taras Bondar"]')
    desk.gone(".contacts .conflicts")
    assert on_call() == ["Taras Bondar"]

    desk.go("#/board")
    desk.find(".attention[aria-busy=false]")
    desk.gone("[data-kind=contact_conflict]")


def conflict_of_a_translation_can_be_settled():
    desk.go(f"#/alert/{alert}")
    desk.find(".conflict", "Translations: Ukrainian")
    assert "{" not in desk.find(".conflicts").text
    desk.check_accessibility("a translation with a conflict")

    desk.click('.conflict button[aria-label$="Витік A"]')
    desk.gone('.conflict button[aria-label$="Витік A"]')
    desk.click('.conflict button[aria-label$="Leak A"]')
    desk.gone(".conflicts")
    desk.find(".history", "Leak B")


def concurrent_corrections_of_an_indicator_are_a_conflict():
    def correct(node, value):
        officer = Desk(browser, node.url, node.token)
        with officer.browser:
            officer.sign_in()
            officer.go(f"#/alert/{alert}")
            officer.activate('[aria-label="Correct: typo[.]example"]:enabled')
            field = officer.find("dialog textarea")
            field.send_keys(Keys.CONTROL, "a", Keys.NULL, value)
            officer.click("dialog button", "Save")
            officer.gone("dialog[open]")

    def values():
        return [it["value"] for it in first.get(f"/alerts/{alert}")["indicators"]]

    first.call("PATCH", f"/alerts/{alert}", {"indicators": [{"value": "typo.example"}]})
    wait_until(
        "the indicator", lambda: second.get(f"/alerts/{alert}").get("indicators")
    )
    second.stop()
    correct(first, "one.example")
    first.stop()
    second.start()
    correct(second, "two.example")
    first.start()

    desk.go(f"#/alert/{alert}")
    desk.find(".conflict", "one[.]example")
    desk.gone(".offline")
    desk.check_accessibility("an indicator with a conflict")
    assert values() == ["two.example"]

    desk.click('.conflict button[aria-label*="two[.]example"]')
    desk.gone(".conflicts")
    assert values() == ["two.example"]


def note_names_its_resolved_incident():
    first.call(
        "POST", "/duty/notes", {"text": "Valve closed\nCrew left", "alert": alert}
    )
    first.call("POST", f"/alerts/{alert}/resolve", {})
    desk.go("#/handover")
    desk.browser.refresh()
    desk.find(".notes .detail", "Valve closed\nCrew left")
    desk.find(".notes .detail", "Leak A")


binary, base_port, *browser = sys.argv[1:]

with contextlib.ExitStack() as stack:
    os.chdir(stack.enter_context(tempfile.TemporaryDirectory()))
    lab = stack.enter_context(Lab(binary, int(base_port)))
    lab.create({"UA": 2})
    first, second = lab.nodes.values()
    first.start()
    second.start()

    alert = first.publish("Leak", lang="en")
    taras = add_contact("Taras Bondar", "+380 67 555 0112", role="duty-officer")
    duty_desk = add_contact("Duty desk", "+380 44 555 0100")

    desk = Desk(browser, first.url, first.token)
    try:
        desk.sign_in()
        desk_can_be_marked()
        unstaffed_shift_is_flagged_and_can_be_linked()
        edit_apart()
        conflict_of_a_shift_is_listed_and_can_be_settled()
        conflict_of_a_translation_can_be_settled()
        concurrent_corrections_of_an_indicator_are_a_conflict()
        note_names_its_resolved_incident()
        desk.check_log()
    finally:
        desk.browser.quit()
