"""Tests that each action of the console shows every alert that it covers, and applies to what has the focus.

Usage: actions.py CHROMIUM CHROMEDRIVER URL TOKEN URL TOKEN

The nodes must belong to the members UA and LT, and be linked to each other and to PL. Prints nothing on success.
"""

import sys

from desk import Desk, Node
from selenium.webdriver.common.keys import Keys

# Returns the positions of the list's buttons.
BUTTONS = """return [...document.querySelectorAll('.attention .guarded')]
    .map(button => button.getBoundingClientRect().top)"""


def card(alert):
    return f'.attention [data-alert="{alert}"]'


def is_acknowledged(alert):
    return "acknowledged" in ua.get(f"/alerts/{alert}").get("responses", {}).get(
        "UA", {}
    )


def expect_text(css, *parts):
    for part in parts:
        ua.find(css, part)


def key_acts_on_the_focused_item():
    row, item = [lt.publish(title) for title in ("In the table", "In the list")]
    ua.find(card(item))
    ua.until(
        "the row", lambda: ua.press("n") or "In the table" in ua.find(".scroll").text
    )
    ua.run("arguments[0].focus()", ua.find(f'tr[data-id="{row}"] a'))
    ua.run("arguments[0].focus()", ua.find(f"{card(item)} a"))

    ua.press("a")
    ua.find("dialog[open]", "In the list")
    ua.press(Keys.ENTER)
    ua.gone(card(item))
    assert not is_acknowledged(row)


def keys_lead_to_new_alerts_and_to_results():
    def focused_row():
        return ua.run("return document.activeElement.closest('tr')?.dataset.id")

    ua.run("arguments[0].focus()", ua.find("tr[data-id] a"))
    new = lt.publish("Ferry delayed", severity="minor")
    ua.find(".arrivals", "Ferry delayed")
    ua.press("n")
    assert focused_row() == new

    code = ua.get(f"/alerts/{joint}")["code"].replace("-", "")
    ua.find("[type=search]").send_keys(code, Keys.ENTER)
    ua.until("the focus on the result", lambda: focused_row() == joint)
    ua.find("[type=search]").send_keys(Keys.CONTROL, "a", Keys.NULL, Keys.BACKSPACE)


def urgent_item_is_visible_and_moves_no_button():
    routine = [lt.publish(f"Routine {n}", severity="moderate") for n in range(22)]
    ua.find(".attention", "Show more")
    ua.command("Input.dispatchMouseEvent", type="mouseMoved", x=100, y=400)
    before = ua.run(BUTTONS)

    extreme = lt.publish("Dam breached", severity="extreme")
    ua.find(".urgent-notice button", "Dam breached")
    assert ua.run(BUTTONS)[: len(before)] == before
    ua.check_accessibility("an urgent item that waits")

    ua.click(".urgent-notice button")
    ua.find(f"{card(extreme)}:first-child")

    ua.until("every alert", lambda: all(ua.get(f"/alerts/{id}") for id in routine))
    ua.activate("#acknowledge-all")
    code = lt.get(f"/alerts/{extreme}")["code"]
    ua.click(f'dialog [aria-label="Select alert {code}"]')
    ua.check_accessibility("the alerts to acknowledge")
    ua.click("dialog button.primary")
    ua.find("#toast", "done for")
    assert is_acknowledged(routine[0]) and not is_acknowledged(extreme)
    ua.command("Input.dispatchMouseEvent", type="mouseMoved", x=0, y=0)


def call_shows_every_alert_that_it_closes():
    ua.call(
        "POST",
        "/links/cut",
        {"members": ["LT", "PL"], "seconds": 300, "reason": "test"},
    )
    ua.publish("Public notice", severity="extreme", instruction="Boil the water")
    ua.publish("Informant", tlp="red", handling=["pap:red"], audience=["LT"])

    # A new page has not loaded the alerts unless its board lists them.
    ua.go("#/board?view=feeds")
    ua.browser.refresh()
    parts = "Public notice", "Boil the water", "Informant", "TLP:RED", "PAP:RED"
    expect_text("[data-kind=isolated]", *parts)
    ua.find("[data-kind=isolated] [data-member=LT]", "TLP:RED")
    assert "TLP:RED" not in ua.find("[data-kind=isolated] [data-member=PL]").text
    ua.check_accessibility("the calls of an isolated node")

    ua.resize(390, 844)
    ua.go("#/board")
    ua.find("tr[data-id] .undelivered", "Not delivered to LT PL")
    ua.check_width("the board of an isolated node")
    ua.resize(1366, 768)


def dialogs_show_the_dispute(joint):
    for node, order in ((ua, "Evacuate now"), (lt, "Stay indoors")):
        node.call("PATCH", f"/alerts/{joint}", {"instruction": order})
    ua.call("POST", "/links/heal")

    parts = "Evacuate now", "Stay indoors", "Disputed", "PAP:RED", "Kharkiv", "From"
    ua.go("#/board")
    ua.find(f'tr[data-id="{joint}"]', "Conflicts")
    ua.run("arguments[0].focus()", ua.find(f'tr[data-id="{joint}"] a'))
    ua.press("x", "a")
    expect_text("dialog[open]", *parts)
    ua.check_accessibility("a disputed alert")
    ua.press(Keys.ESCAPE)
    ua.gone("dialog[open]")

    for action in ("Acknowledge 1", "Resolve 1"):
        ua.activate(".selection button", action)
        expect_text("dialog[open]", *parts)
        ua.click("dialog button", "Back")
        ua.gone("dialog[open]")


ua = Desk(sys.argv[1:3], *sys.argv[3:5])
lt = Node(*sys.argv[5:7])

try:
    joint = lt.publish(
        "Chlorine leak",
        instruction="Wait",
        handling=["pap:red"],
        writers=["UA", "LT"],
        areas=[{"description": "Kharkiv", "codes": ["UA-63"]}],
        onset="2026-01-05T03:00:00Z",
    )
    ua.sign_in()
    key_acts_on_the_focused_item()
    keys_lead_to_new_alerts_and_to_results()
    urgent_item_is_visible_and_moves_no_button()
    call_shows_every_alert_that_it_closes()
    dialogs_show_the_dispute(joint)
    ua.check_log()
finally:
    ua.browser.quit()
