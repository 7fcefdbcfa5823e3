"""Plays a whole incident between two duty desks, across a partition, in two browsers.

Usage: incident.py CHROMIUM CHROMEDRIVER URL TOKEN URL TOKEN

The nodes must belong to the members UA and LT and be linked, and LT must have imported the KEV extract. Prints nothing on
success.
"""

import json
import re
import sys
import tempfile
import urllib.error
import urllib.request
from pathlib import Path

from desk import Desk
from selenium.webdriver.common.keys import Keys

TITLE = "Wiper on substation gateways"
CAPTURE = bytes(range(256)) * 800
VCARDS = (
    "BEGIN:VCARD\r\nVERSION:3.0\r\nFN:Ona Petraitė\r\nTEL;TYPE=CELL:+370 555 0110\r\nEND:VCARD\r\n"
    "BEGIN:VCARD\r\nVERSION:3.0\r\nTEL:+370 555 0111\r\nEND:VCARD\r\n"
)


def check_view(desk, view):
    """Checks the accessibility of the current page in both themes."""
    for theme in ("light", "dark"):
        desk.run("document.documentElement.dataset.theme = arguments[0]", theme)
        desk.check_accessibility(f"{view} ({theme})")


def choose(desk, *selectors):
    for css in selectors:
        desk.run("arguments[0].click()", desk.find(css))


def fill(desk, css, text, *keys):
    desk.find(css).send_keys(Keys.CONTROL, "a", Keys.NULL, text, *keys)


def write_file(name, content):
    (scratch / name).write_bytes(content)
    return str(scratch / name)


def expect_notification(desk, text):
    desk.until(
        f"a notification with {text!r}",
        lambda: any(text in shown for shown in desk.run("return shown")),
    )


def publish_all(desk, drafts):
    """Publishes many alerts in one request."""
    common = desk.ALERT | {"kind": "vulnerability"}
    lines = "".join(json.dumps(common | draft) + "\n" for draft in drafts)
    headers = {"Content-Type": "application/x-ndjson"}

    status, response = desk.send("POST", "/alerts/bulk", lines, headers)
    assert status == 200, response
    return [json.loads(line)["id"] for line in response.splitlines()]


def cut_link():
    ua.call(
        "POST", "/links/cut", {"members": ["LT"], "seconds": 600, "reason": "Cable cut"}
    )
    ua.find("#status-bar", "is isolated")


def maintain_roster():
    old = {
        "name": "Press office",
        "role": "press",
        "tlp": "green",
        "last_verified": "2020-01-01T00:00:00Z",
    }
    lt.call("POST", "/contacts", old)
    lt.click("#status-bar a", "1 of our contacts needs verification")
    lt.click('[aria-label="Verified: Press office"]')
    lt.gone(".contacts .notice")

    lt.click(".contacts button", "Import contacts")
    lt.find("dialog [type=file]").send_keys(write_file("team.vcf", VCARDS.encode()))
    lt.find("dialog .notice", "Warning")
    check_view(lt, "the vCard preview")
    lt.click("dialog button", "Add 1 contact")
    lt.gone("dialog[open]")
    lt.find(".contacts li", "Ona Petraitė")

    lt.click(".contacts button", "Add contact")
    lt.find("dialog [name=name]").send_keys("NKSC duty desk")
    choose(lt, "dialog [value=duty-officer]")
    lt.click("dialog button", "Add phone")
    lt.press("+370 555 0100")
    lt.click("dialog button", "Save contact")
    lt.gone("dialog[open]")
    lt.click('[aria-label="Edit: NKSC duty desk"]')
    lt.click("dialog button", "Add shift")
    lt.press("Ona Petraitė")
    check_view(lt, "the contact dialog")
    lt.click("dialog button", "Save contact")
    lt.gone("dialog[open]")

    ua.go("#/roster")
    ua.find("[data-member=LT] .phone", "0110")
    ua.find("[data-member=LT] .channels", "0100")
    ua.run("navigator.clipboard.writeText = async text => { window.copied = text; }")
    ua.click("[data-member=LT] th")
    ua.press("c")
    assert ua.run("return window.copied") == "+3705550110"

    ua.find("[type=search]").send_keys("press")
    ua.find(".contacts li", "Press office")
    lt.click('[aria-label="Remove: Press office"]')
    lt.click("dialog button.primary")
    ua.gone(".contacts li")
    lt.click(".contacts button", "Download shifts")
    lt.until(
        "the calendar",
        lambda: [
            file
            for file in downloads.glob("*.ics")
            if b"BEGIN:VEVENT" in file.read_bytes()
        ],
    )

    check_view(lt, "the roster")


def publish_with_indicators_and_a_file():
    ua.go("#/publish")
    ua.find("[name=title]").send_keys(TITLE)
    choose(
        ua,
        "[name=severity][value=extreme]",
        "[name=tlp][value=green]",
        "[name=sectors][value=energy]",
    )
    ua.find("[name=instruction]").send_keys("Keep the interconnector open.")
    ua.find("[name=pasted]").send_keys("C2 at 203.0.113[.]7")
    ua.click(".paste button", "Preview")
    ua.click(".review button", "Add 1 value")

    files = [
        write_file("huge.pcap", bytes(16 * 1024 * 1024 + 1)),
        write_file("capture.pcap", CAPTURE),
    ]
    ua.find("[type=file]").send_keys("\n".join(files))
    ua.find(".picker .problem", "huge.pcap is 16.1 MiB, and the limit is 16 MiB")
    ua.click("button.send")
    ua.find(".attachments li", "Delivered to LT")
    assert "huge" not in ua.find(".attachments").text

    return ua.run("return location.hash").removeprefix("#/alert/")


def feeds_do_not_bury_the_incident(alert):
    expect_notification(lt, f"New alert from UA (Extreme) / {TITLE}")
    publish_all(
        ua,
        [
            {
                "title": f"Catalogue entry {number}",
                "class": "bulk",
                "severity": "extreme",
            }
            for number in range(60)
        ],
    )
    lt.until(
        "the import",
        lambda: lt.call("GET", "/board?class=bulk&owner=UA&limit=1")["total"] == 60,
    )

    lt.go("#/board")
    lt.find(".attention article", TITLE)
    assert lt.find("tr[data-id]").get_attribute("data-id") == alert
    assert "Catalogue" not in lt.find("main").text

    lt.click("[data-view=feeds]")
    lt.find(".pager", "1–50 of")
    assert not lt.run("return document.querySelector('.ack')"), (
        "an import needs no acknowledgement"
    )

    lt.click(".pager button", "Next")
    lt.find(".pager", "51–")
    lt.find("tr[data-id] .owner", "LT")
    lt.click("select[name=owner] [value=UA]")
    lt.browser.refresh()
    lt.find(".pager", "1–50 of 60")
    assert lt.browser.current_url.endswith("#/board?view=feeds&owner=UA"), (
        lt.browser.current_url
    )

    lt.find(".attention article", TITLE)
    lt.record_notifications()
    lt.click(".pager button", "Next")
    lt.find(".pager", "51–60")
    check_view(lt, "the feeds")

    lt.activate(".attention button", "Acknowledge")
    lt.activate("[data-kind=uncovered] button", "Clear")
    lt.find(".attention", "Nothing needs attention")
    lt.go(f"#/alert/{alert}")
    lt.find(".indicators tr", "203[.]0[.]113[.]7")
    lt.click(".attachments button", "Download")
    lt.until(
        "the file",
        lambda: [
            file for file in downloads.glob("*.pcap") if file.read_bytes() == CAPTURE
        ],
    )


def link_of_a_page_uses_the_sign_in(alert):
    """A link opens in a new tab, from another site, and after the tab that signed in has been closed."""
    first = lt.browser.current_window_handle
    lt.browser.switch_to.new_window("tab")
    second = lt.browser.current_window_handle
    lt.browser.switch_to.window(first)
    lt.browser.close()
    lt.browser.switch_to.window(second)
    lt.resize(1366, 768)

    lt.browser.get(f"data:text/html,<a href='{lt.url}/%23/alert/{alert}'>Page</a>")
    lt.click("a")
    lt.find(".alert h1", TITLE)

    # Neither a script nor another port of the host, which gets the cookie, has a credential.
    stored = lt.run("return localStorage['vatra.session']")
    (cookie,) = lt.browser.get_cookies()
    assert cookie["httpOnly"] and cookie["sameSite"] == "Strict", cookie
    sent = {"Cookie": f"{cookie['name']}={cookie['value']}"}

    def is_accepted(headers):
        try:
            request = urllib.request.Request(f"{lt.url}/api/v1/me", headers=headers)
            urllib.request.urlopen(request).close()
            return True
        except urllib.error.HTTPError:
            return False

    assert is_accepted(sent | {"Vatra-Session": stored})
    for headers in (
        sent,
        sent | {"Vatra-Session": "1"},
        {"Vatra-Session": stored},
        {"Authorization": f"Bearer {stored}"},
        {"Authorization": f"Bearer {cookie['value']}"},
    ):
        assert not is_accepted(headers), headers


def link_of_a_page_survives_signing_in(alert):
    for use_code in (False, True):
        lt.click("header button", "Sign out")
        lt.until("the end of the session", lambda: not lt.browser.get_cookies())
        lt.browser.get("about:blank")
        lt.browser.get(f"{lt.url}/#/alert/{alert}")
        field = lt.find("#token")
        if use_code:
            lt.go(f"#login={lt.call('POST', '/login-codes')['code']}")
        else:
            field.send_keys(lt.token, Keys.ENTER)
        lt.find(".alert h1", TITLE)

    lt.record_notifications()


def question_and_reply(alert):
    for note in ("Yes, 14 logins since 17:42.", "More in ten minutes."):
        lt.call("PUT", f"/alerts/{alert}/response", {"note": note})

    lt.click(".thread [value=UA]")
    lt.find("[name=comment]").send_keys(
        "Which firmware is affected?", Keys.CONTROL, Keys.ENTER
    )
    lt.call(
        "PUT",
        f"/alerts/{alert}/response",
        {"assistance": "requested", "assistance_text": "Need the decryptor"},
    )
    ua.go("#/board")
    expect_notification(ua, "LT requests assistance")
    ua.find("[data-kind=question]", "Which firmware")
    ua.activate("[data-kind=question] button", "Reply")
    ua.until(
        "a reply to LT",
        lambda: (
            ua.run("return document.activeElement.name") == "comment"
            and ua.value("[name=to]") == "LT"
        ),
    )

    ua.press("Version 4.2")
    lt.publish("Same wiper in Vilnius", severity="minor", related=[alert])
    lt.call("POST", f"/alerts/{alert}/comments", {"text": "We run 4.1."})
    ua.find(".related li", "Same wiper in Vilnius")
    ua.find(".thread li", "We run 4.1.")
    ua.press(" only.")
    ua.click(".thread button", "Comment")
    lt.find(".thread li", "Version 4.2 only.")
    lt.find(".thread li", "14 logins")
    lt.activate("[data-kind=answer] button", "Clear")
    ua.gone(".attention li")
    ua.find(".history li", "LT noted what it has read")
    ua.find(".history li", "UA attached capture.pcap")


def correction_across_the_partition(alert):
    cut_link()
    ua.press("u")
    fill(
        ua,
        "[name=instruction]",
        "Keep the interconnector closed.",
        Keys.CONTROL,
        Keys.ENTER,
    )

    ua.find("[data-kind=undelivered] a[href='tel:+3705550110']")
    for desk, text in ((ua, "Sent from Kyiv alone."), (lt, "Sent from Vilnius alone.")):
        desk.find("[name=comment]").send_keys(text, Keys.CONTROL, Keys.ENTER)
        desk.find(".thread li", text)

    lt.find(".todo", "open")
    lt.click("#own-response summary")
    lt.find("#own-response textarea").send_keys("Two substations are down.")
    lt.activate("#own-response button", "Send")
    lt.find("#toast", "Response saved on this node")
    lt.click("#own-response summary")
    lt.find("#own-response textarea").send_keys("It is open, as instructed.")

    ua.call("POST", "/links/heal")
    lt.find("[data-kind=changed] del", "open")
    lt.find("[data-kind=changed] ins", "closed")
    expect_notification(lt, "Changed: Instructions")
    ua.gone("[data-kind=undelivered]")
    ua.find(".thread li", "Vilnius alone")
    lt.find(".thread li", "Kyiv alone")

    thread = "return [...document.querySelectorAll('.thread .markdown')].map(comment => comment.textContent)"
    assert ua.run(thread) == lt.run(thread)

    check_view(lt, "an alert with a diff, comments and a file")
    assert not lt.find(".attention").find_elements("css selector", "button")

    # The details were typed before the instruction changed, so they must not acknowledge it.
    lt.find(".todo", "closed")
    lt.activate("#own-response button", "Send")
    lt.gone("#own-response details[open]")
    assert lt.call("GET", f"/alerts/{alert}")["responses"]["LT"].get("outdated")

    lt.click(".actions button.primary", "Acknowledge")
    lt.find("dialog[open]", "Keep the interconnector closed.")
    lt.press(Keys.ENTER)
    lt.gone(".attention li")


def cancellation_across_the_partition():
    cut_link()
    ua.choose_action("Withdraw alert")
    ua.find("#reason").send_keys("False alarm", Keys.ENTER)
    ua.gone("dialog[open]")
    ua.go("#/handover")
    ua.find(".handover li", "LT does not know of the status “Withdrawn”")
    ua.call("POST", "/links/heal")
    lt.go("#/board?view=ended")
    lt.find("[data-kind=ended]", "False alarm")
    expect_notification(lt, f"No longer active: Withdrawn / {TITLE}")
    lt.find("tr.ended", TITLE)
    check_view(lt, "the ended alerts")


def outdated_translation_and_removed_file():
    alert = ua.publish(
        "Воду можна пити",
        lang="uk",
        translations={"en": {"title": "The water is safe"}},
    )
    ua.call("PATCH", f"/alerts/{alert}", {"title": "Воду НЕ ПИТИ"})
    lt.go("#/board")
    lt.find("tr[data-id]", "Translation out of date")
    lt.go(f"#/alert/{alert}")
    lt.find(".outdated", "out of date")
    assert (
        lt.find("h1").text == "Воду НЕ ПИТИ" and "is safe" not in lt.find("main").text
    )

    ua.go(f"#/alert/{alert}")
    ua.find(".attachments button", "Attach files")
    ua.find(".attachments [type=file]").send_keys(write_file("sample.txt", b"A sample"))
    ua.find(".attachments li", "Delivered to LT")
    ua.click(".attachments button", "Remove")
    ua.click("dialog button.primary")
    ua.find(".history li", "UA removed an attachment")
    ua.gone(".attachments li")
    ua.choose_action("Translate")
    ua.find("dialog[open]", "The original has changed")
    check_view(ua, "the translation dialog")
    fill(ua, "dialog [name=title]", "Do NOT drink the water", Keys.ENTER)
    lt.find("h1", "Do NOT drink the water")
    lt.gone(".outdated")


def actions_apply_only_to_selected_rows():
    changed = ua.publish("Outage 0", kind="threat")
    resolved = ua.publish("Outage 1", kind="threat")
    ua.go("#/board?kind=threat&owner=UA")
    ua.find(f'tr[data-id="{resolved}"]')
    choose(ua, "thead .pick input")
    ua.activate(".selection button", "Resolve 2")
    ua.find("dialog[open]", "Outage 0")
    ua.call("PATCH", f"/alerts/{changed}", {"title": "Outage spreads"})
    ua.click("dialog button.primary")
    ua.find("#toast", "done for 1 of 2 alerts")
    ua.find(".selection .problem", "The alert has changed")
    assert [
        ua.call("GET", f"/alerts/{alert}")["status"] for alert in (changed, resolved)
    ] == ["active", "resolved"]

    check_view(ua, "the board with a selection")

    lt.go("#/board")
    lt.until(
        "the changed row",
        lambda: lt.press("n") or "Outage spreads" in lt.find(".scroll").text,
    )

    choose(lt, "thead .pick input")
    lt.click("select[name=kind] [value=threat]")
    lt.find("tr[data-id]", "Outage spreads")
    choose(lt, f'tr[data-id="{changed}"] .pick input')
    ua.call("PATCH", f"/alerts/{changed}", {"title": "Outage reversed"})
    lt.find("tr[data-id]", "Outage reversed")
    lt.activate(".selection button", "Acknowledge 1")
    lt.find("#toast", "done for 0 of 1 alert")

    lt.activate(".selection button", "Acknowledge 1")
    lt.find("#toast", "done for 1 of 1 alert")


def handover_is_complete():
    words = "Gateways in three regions are unreachable. " * 5
    alerts = publish_all(
        ua, [{"title": f"{number} {words}".strip()} for number in range(60)]
    )
    for alert in alerts[:20]:
        ua.call(
            "POST", f"/alerts/{alert}/comments", {"text": f"{words}\n" * 8, "to": "LT"}
        )

    lt.until(
        "the questions",
        lambda: (
            sum(
                item["kind"] == "question"
                for item in lt.call("GET", "/attention")["items"]
            )
            == 20
        ),
    )

    lt.submit(1, "Phishing domain")
    lt.go("#/handover")
    lt.find(".notes textarea").send_keys("Call Kyiv.")
    lt.click(".notes button", "Add note")
    lt.find(".handover .detail", "Call Kyiv.")
    lt.browser.refresh()
    lt.find(".handover .detail", "Call Kyiv.")
    lt.find(".handover .waiting", "1 draft is waiting")
    lt.find(".handover .feeds", "active alerts were imported")
    assert "Catalogue" not in lt.find(".handover").text

    lt.command("Emulation.setEmulatedMedia", media="print")
    printed = lt.find(".handover").text
    lt.command("Emulation.setEmulatedMedia", media="")
    for number in range(60):
        assert len(re.findall(rf"\b{number} Gateways", printed)) == 1, number

    check_view(lt, "the handover")


def storm_is_acknowledged_at_once():
    def unacknowledged():
        items = lt.call("GET", "/attention?unacknowledged=true")["items"]
        return {item["alert"] for item in items}

    listed = unacknowledged()
    assert len(listed) > 50, "the list beside the board must be truncated"
    lt.go("#/board")
    lt.click("#acknowledge-all")
    lt.find("dialog[open]", f"Acknowledge {len(listed)} alerts?")
    lt.check_width("the alerts to acknowledge")

    late = ua.publish("After the listing")
    lt.until("the late alert", lambda: late in unacknowledged())
    lt.click("dialog button.primary")
    lt.find("#toast", f"done for {len(listed)} of {len(listed)} alerts")
    assert unacknowledged() == {late}


def ukrainian_on_a_phone(alert):
    lt.resize(390, 844)
    lt.click("#language")
    lt.find("html[lang^=uk] #status-bar", "носієм мови")

    for view, part in (
        ("handover", ".handover li"),
        ("roster", ".contacts li"),
        (f"alert/{alert}", ".thread li"),
    ):
        lt.go(f"#/{view}")
        lt.find(part)
        lt.check_width(view)

    lt.go("#/board")
    lt.find(".attention article", "Повідомлення від UA")
    lt.check_width("the board")

    bottom = lt.run(
        "return arguments[0].getBoundingClientRect().bottom", lt.find("tr[data-id]")
    )
    assert bottom < 844, "the attention list pushes the board off the screen"


with tempfile.TemporaryDirectory() as directory:
    scratch = Path(directory)
    downloads = Path(directory, "downloads")
    downloads.mkdir()

    ua = Desk(sys.argv[1:3], *sys.argv[3:5], "dark")
    lt = Desk(sys.argv[1:3], *sys.argv[5:7])
    try:
        ua.publish("Planned maintenance", severity="minor", kind="advisory")
        lt.command(
            "Browser.setDownloadBehavior", behavior="allow", downloadPath=str(downloads)
        )

        for desk in (ua, lt):
            desk.sign_in()
            desk.record_notifications()

        maintain_roster()
        incident = publish_with_indicators_and_a_file()
        feeds_do_not_bury_the_incident(incident)
        link_of_a_page_uses_the_sign_in(incident)
        link_of_a_page_survives_signing_in(incident)
        question_and_reply(incident)
        correction_across_the_partition(incident)
        cancellation_across_the_partition()
        outdated_translation_and_removed_file()
        actions_apply_only_to_selected_rows()
        handover_is_complete()
        storm_is_acknowledged_at_once()
        ukrainian_on_a_phone(incident)

        for desk in (ua, lt):
            desk.check_log()
    finally:
        ua.browser.quit()
        lt.browser.quit()
