"""Tests the TLP markings on what leaves the console: printed pages, notifications and the title of the tab.

Usage: markings.py CHROMIUM CHROMEDRIVER URL TOKEN URL TOKEN

The nodes must belong to the members UA and LT and be linked. Prints nothing on success.
"""

import sys

from desk import Desk, Node

SECRET = "Mole in the control room"


def expect_printed(view, content, label):
    """Waits until the print layout of a view shows `content` between a header and a footer with `label`."""
    ua.go(view)
    ua.command("Emulation.setEmulatedMedia", media="print")

    def is_marked():
        lines = ua.run("return document.body.innerText").strip().splitlines()
        return lines[0] == lines[-1] == label and any(content in line for line in lines)

    ua.until(f"{content!r} under {label} in {view}", is_marked)
    ua.command("Emulation.setEmulatedMedia", media="")


def notifications_name_restricted_alerts_by_code():
    ua.record_notifications()
    lt.publish("Cable cut")
    red = lt.publish(SECRET, tlp="red", audience=["UA"])
    code = lt.call("GET", f"/alerts/{red}")["code"]
    shown = sorted(
        ua.until(
            "two notifications", lambda: ua.run("return shown.length == 2 && shown")
        )
    )
    assert [(text.split()[0], text.split(" / ")[1]) for text in shown] == [
        ("TLP:GREEN", "Cable cut"),
        ("TLP:RED", f"Alert {code}"),
    ], shown

    expect_printed(f"#/alert/{red}", SECRET, "TLP:RED")
    assert (
        f"TLP:RED Alert {code}" in ua.browser.title and SECRET not in ua.browser.title
    ), ua.browser.title
    return red


def board_is_marked_by_the_rows_that_it_lists(red):
    expect_printed("#/board", SECRET, "TLP:RED")

    # The announcement for screen readers still has the title, and must not be printed under a weaker label.
    ua.find("input[type=search]").send_keys("cable")
    expect_printed("#/board", "Cable cut", "TLP:GREEN")
    ua.command("Emulation.setEmulatedMedia", media="print")
    assert SECRET not in ua.run("return document.body.innerText")

    ua.command("Emulation.setEmulatedMedia", media="")
    lt.call("POST", f"/alerts/{red}/cancel", {})


def contacts_and_undelivered_alerts_raise_the_marking():
    expect_printed("#/roster", "Contact sheet", "TLP:GREEN")
    lt.call(
        "POST",
        "/contacts",
        {
            "name": "Vault",
            "tlp": "amber",
            "audience": ["UA"],
            "phones": [{"number": "+37055500100"}],
        },
    )

    expect_printed("#/roster", "+37055500100", "TLP:AMBER")

    ua.call("POST", "/links/cut", {"members": ["LT"], "seconds": 300, "reason": "test"})
    ua.find("#status-bar", "is isolated")
    expect_printed(
        f"#/alert/{ua.publish('Public notice', tlp='clear')}",
        "+37055500100",
        "TLP:AMBER",
    )
    assert "TLP:CLEAR Public notice" in ua.browser.title, ua.browser.title

    red = ua.publish(SECRET, tlp="red", audience=["LT"])
    expect_printed("#/roster", SECRET, "TLP:RED")
    expect_printed(f"#/alert/{red}/update", "Edit", "TLP:RED")
    expect_printed("#/publish", "Publish", "TLP:AMBER+STRICT")
    expect_printed("#/mesh", "Drill", "TLP:GREEN")


ua = Desk(sys.argv[1:3], *sys.argv[3:5])
lt = Node(*sys.argv[5:7])

try:
    ua.publish("First alert")
    ua.sign_in()
    board_is_marked_by_the_rows_that_it_lists(
        notifications_name_restricted_alerts_by_code()
    )
    contacts_and_undelivered_alerts_raise_the_marking()
finally:
    ua.browser.quit()
