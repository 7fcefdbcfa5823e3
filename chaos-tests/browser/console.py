"""End-to-end test of the console: two browsers, each signed in to a different node.

Usage: console.py CHROMIUM CHROMEDRIVER URL TOKEN URL TOKEN

The nodes must belong to the members UA and LT and be linked. Prints nothing on success. On failure, prints the step, the
condition that timed out and the text of the page.
"""

import http.server
import sys
import threading

from desk import Desk
from selenium.webdriver.common.by import By
from selenium.webdriver.common.keys import Keys

browser = sys.argv[1:3]
desks = sys.argv[3:]


def publish_and_acknowledge(ua, lt):
    lt.press("p")
    lt.until(
        "focus on the title field",
        lambda: lt.run("return document.activeElement.name") == "title",
    )

    lt.press("Gateways down <b>now</b>")
    for choice in ("[name=severity][value=extreme]", "[name=tlp][value=green]"):
        lt.run("document.querySelector(arguments[0]).click()", choice)

    lt.find(".checkboxes label", "Energy").click()
    lt.run("document.querySelector('.publish details').open = true")
    lt.find("[name=countries]").send_keys("PL, XX9", Keys.CONTROL, Keys.ENTER)

    # The validation error appears beside its field, and the draft survives a reload.
    lt.find("[data-field=countries] .problem", "XX9")
    lt.browser.refresh()
    lt.find("[name=countries]")
    assert lt.value("[name=title]") == "Gateways down <b>now</b>"

    lt.find("[name=countries]").clear()
    lt.find("[name=countries]").send_keys("PL", Keys.CONTROL, Keys.ENTER)
    lt.find("h1", "Gateways down <b>now</b>")

    ua.find("tr[data-id] a", "Gateways down <b>now</b>")
    ua.run(
        "[...document.querySelectorAll('tr[data-id] a')].find(a => a.textContent.includes('Gateways')).focus()"
    )
    ua.press("a")
    ua.find("dialog[open]")
    ua.press(Keys.ENTER)
    ua.gone("dialog[open]")
    lt.find(".responses tbody tr", "Acknowledged")


def new_alerts_are_deferred_while_a_row_is_selected(ua, lt):
    new = lt.publish("Second substation lost")
    ua.find(".arrivals", "1 new")
    assert not ua.browser.find_elements(By.CSS_SELECTOR, f'tr[data-id="{new}"]')
    ua.press("n")
    ua.find(f'tr[data-id="{new}"]')


def patched_controls_act_on_the_latest_data(ua):
    calls = ua.run("""return import('/js/lib/dom.js').then(({ h, patch }) => {
        const calls = [];
        const root = h('div');
        for (const [text, value] of [['same', 1], ['same', 2], ['other', 3]]) {
            const onclick = () => calls.push(value);
            patch(root, h('p', { onclick }, text, h('button', { onclick })));
            root.querySelector('button').click();
        }
        return calls;
    })""")
    assert calls == [1, 1, 2, 2, 3, 3], calls


def moved_button_keeps_the_focus_and_ignores_a_click(ua, lt):
    alert = lt.publish("Pump stopped", severity="moderate")
    css = f'.attention [data-alert="{alert}"] button'
    ua.run("arguments[0].focus()", ua.find(f"{css}:not([aria-disabled])"))

    # Click from within the page, because a loaded host could delay the driver until the button works again.
    ua.run(
        """const panel = document.querySelector('.attention');
        new MutationObserver((_, observer) => {
            if (!panel.textContent.includes('Dam breached')) return;
            observer.disconnect();

            const button = document.querySelector(arguments[0]);
            window.moved = { focused: button === document.activeElement, disabled: button.ariaDisabled };
            button.dispatchEvent(new MouseEvent('click', { detail: 1 }));
        }).observe(panel, { childList: true, subtree: true });""",
        css,
    )
    lt.publish("Dam breached", severity="extreme")
    moved = ua.until("the new item", lambda: ua.run("return window.moved"))
    assert moved == {"focused": True, "disabled": "true"}, moved
    ua.find("#toast", "Click ignored")

    ua.click(f"{css}:not([aria-disabled])")
    ua.gone(css)


def escape_closes_only_the_menu(ua, alert):
    ua.go(f"#/alert/{alert}")
    ua.click("[popovertarget]")
    ua.press(Keys.ESCAPE)
    ua.gone(":popover-open")
    assert ua.run("return location.hash") == f"#/alert/{alert}"


def drawing_failure_is_reported(ua, lt):
    ua.go("#/board")
    ua.find(".attention.panel")
    ua.run("document.querySelector('.attention').setAttribute = null")
    lt.publish("Never drawn")
    ua.find("#failure", "This page is out of date")


def drill_and_conflict(ua, lt):
    shared = ua.publish(
        "Signals halt trains", severity="moderate", writers=["UA", "LT"]
    )
    lt.go("#/board")
    lt.find(f'tr[data-id="{shared}"]')
    ua.go("#/mesh")
    ua.find("form.drill")
    ua.run(
        "document.querySelectorAll('form.drill input[type=checkbox]').forEach(box => box.click())"
    )
    ua.find("form.drill [name=reason]").send_keys("exercise", Keys.ENTER)
    ua.find("section.drill", "Drill in progress")
    ua.find("#status-bar", "is isolated")
    ua.find("#topology-summary", "Our group: UA. Unreachable: LT.")
    ua.find(".topology .member.off[data-member=LT]")

    ua.call("PATCH", f"/alerts/{shared}", {"title": "Signals halt trains around Lviv"})
    lt.call(
        "PATCH", f"/alerts/{shared}", {"title": "Signals halt trains; sender found"}
    )
    ua.call("PATCH", f"/alerts/{shared}", {"body": "Lviv is closed."})
    lt.call("PATCH", f"/alerts/{shared}", {"body": "Vilnius is open."})
    alone = ua.publish("Published while alone")
    ua.go(f"#/alert/{alone}")
    ua.find(".call", "Not delivered to")
    ua.go("#/mesh")
    ua.find("section.drill button", "End drill").click()
    ua.find("#status-bar", "1 of 1")

    ua.go(f"#/alert/{shared}")
    ua.find(".conflict", "Lviv")
    ua.check_accessibility("an alert with a conflict")
    ua.find('button[aria-label^="Use this value for Title"]').click()
    ua.gone(".conflicts")
    lt.until(
        "resolution of the conflict",
        lambda: not lt.call("GET", f"/alerts/{shared}").get("conflicts"),
    )

    ua.find(".prose", "Lviv is closed.")
    ua.find(".prose", "Vilnius is open.")
    ua.find(".merged button", "Confirm text").click()
    ua.gone(".merged")
    lt.until(
        "confirmation of the merged text",
        lambda: not lt.call("GET", f"/alerts/{shared}").get("merged"),
    )
    ua.call("PATCH", f"/alerts/{shared}", {"body": None})
    ua.gone(".prose")

    return shared


def concurrent_edit_keeps_the_draft(ua, lt, shared):
    ua.press("u")
    ua.find("[name=body]").send_keys("What we know.")
    lt.call("PATCH", f"/alerts/{shared}", {"severity": "severe"})
    ua.find(".notice", "was changed while")
    ua.find("[name=body]").send_keys(Keys.CONTROL, Keys.ENTER)
    ua.find(".notice", "Severity changed to “Severe”")
    assert ua.value("[name=body]") == "What we know."

    ua.find("[name=body]").send_keys(Keys.CONTROL, Keys.ENTER)
    ua.find(".prose", "What we know.")
    ua.choose_action("Resolve")
    ua.find("#reason").send_keys("over", Keys.ENTER)
    ua.find(".warnings", "No longer active: Resolved")


def sealed_alert_shows_its_recipients(ua, lt):
    def choose(*choices):
        for choice in choices:
            ua.run("document.querySelector(arguments[0]).click()", choice)

    ua.go("#/publish")
    ua.find("[name=title]").send_keys("Insider at the dispatch centre")
    choose(
        "[name=severity][value=minor]",
        "[name=tlp][value=red]",
        "[name=sectors][value=energy]",
    )
    ua.find(".publish", "Select the recipients")
    choose("[name=audience][value=LT]")
    ua.find(".publish .sealed", "LT UA")
    ua.find("[name=title]").send_keys(Keys.CONTROL, Keys.ENTER)
    ua.find("dialog[open]", "cannot be recalled")
    ua.find("dialog button", "Send alert").click()
    ua.find("h1", "Insider at the dispatch centre")
    lt.go(ua.run("return location.hash"))
    lt.find(".sealed", "LT UA")
    lt.check_accessibility("a sealed alert")

    ua.choose_action("Change recipients")
    ua.find("dialog[open]")
    ua.check_accessibility("the readdress dialog")
    choose("dialog [name=tlp][value=amber]")
    ua.find("dialog .preview", "TLP:AMBER")
    ua.find("dialog button", "Replace alert").click()
    ua.gone("dialog[open]")
    lt.find("a.button", "View newer version").click()
    lt.find("main", "TLP:AMBER")


def forbidden_label_changes_are_not_offered(ua, lt):
    shared = lt.publish(
        "Joint investigation", tlp="amber", audience=["UA"], writers=["UA", "LT"]
    )
    entry = {"at": "2020-01-01T00:00:00Z", "author": "Minister", "text": "Approved"}
    lt.call("PATCH", f"/alerts/{shared}", {"timeline": [entry]})
    lt.call(
        "PUT", f"/alerts/{shared}/response", {"acknowledged": {"by": "Night shift"}}
    )

    token = lt.call("GET", "/me")["name"]
    ua.until(
        "the alert",
        lambda: any(
            item["id"] == shared for item in ua.call("GET", "/alerts")["items"]
        ),
    )

    ua.go(f"#/alert/{shared}")
    ua.find(".history li", f"Minister: Approved (LT, token {token}) (stated time:")
    ua.find(".history li", f"(“Night shift”, LT, token {token})")
    ua.until("the action to edit", lambda: "Edit" in ua.actions())
    assert "Change recipients" not in ua.actions(), "only the owner may readdress"

    offered = (
        "return [...document.querySelectorAll(arguments[0])].map(input => input.value)"
    )
    ua.go(f"#/alert/{shared}/update")
    ua.find("[name=title]")
    assert ua.run(offered, "[name=tlp]") == ["amber", "amber+strict", "red"]

    # The dialog depends on the role that the node reported for the token.
    set_me = "return import('/js/lib/state.js').then(({ default: state }) => { state.me = arguments[0]; })"
    me = lt.call("GET", "/me")
    lt.go(f"#/alert/{shared}")
    lt.find("h1", "Joint investigation")
    lt.run(set_me, me | {"role": "contributor"})
    lt.choose_action("Change recipients")
    lt.find("dialog[open]", "You need the Operator role")
    assert lt.run(offered, "dialog [name=tlp], dialog [name=open]") == [
        "amber",
        "amber+strict",
        "red",
    ]

    lt.find("dialog button", "Back").click()
    lt.run(set_me, me | {"may_address": []})
    lt.go("#/board")
    lt.find("tr[data-id]")
    lt.go(f"#/alert/{shared}")
    lt.find(".history li", "Approved")
    assert not any(action in lt.actions() for action in ("Edit", "Respond", "Resolve"))

    lt.run(set_me, me)


def quiet_hours_never_suppress_urgent_items(ua, lt):
    ua.go("#/board")
    ua.find("tr[data-id]")

    # Record notifications instead of showing them.
    ua.run("""window.shown = [];
        window.Notification = class { static permission = 'granted'; constructor(title, { body }) { shown.push(body); } };""")
    ua.find("header button", "larm").click()

    ua.find(
        "dialog label.check", "a notification for items that need attention"
    ).click()

    def set_quiet_hours(first, last):
        """Sets the quiet hours. Both arguments are offsets from now, in hours."""
        ua.run(
            """const hour = after => new Date(Date.now() + after * 3600000).toTimeString().slice(0, 5);
            for (const [label, after] of [['Start of quiet hours', arguments[0]], ['End of quiet hours', arguments[1]]]) {
                const field = document.querySelector(`dialog [aria-label="${label}"]`);
                field.value = hour(after);
                field.dispatchEvent(new Event('change'));
            }""",
            first,
            last,
        )

    def notified_titles(*titles):
        for title, severity in zip(titles, ("moderate", "severe")):
            lt.publish(title, severity=severity)

        # Notifications arrive in order, so the last one implies that all have been processed.
        ua.until(
            f"notification of {titles[-1]}",
            lambda: titles[-1] in ua.run("return shown"),
        )
        return [title for title in titles if title in ua.run("return shown")]

    set_quiet_hours(-1, 1)
    assert notified_titles("Slow mail", "Grid down") == ["Grid down"]

    set_quiet_hours(2, 3)
    assert notified_titles("Slow web", "Port closed") == ["Slow web", "Port closed"]

    raised = lt.publish("Slow radio", severity="moderate")
    ua.until("the first notification", lambda: "Slow radio" in ua.run("return shown"))

    lt.call("PATCH", f"/alerts/{raised}", {"severity": "extreme"})
    ua.until(
        "a second notification after the severity was raised",
        lambda: ua.run("return shown").count("Slow radio") == 2,
    )

    ua.press(Keys.ESCAPE)
    ua.gone("dialog[open]")


def many_tabs_do_not_exhaust_connections(ua, lt):
    """Browsers allow six connections per host, and each tab opens an event stream."""
    first = ua.browser.current_window_handle
    ua.run("arguments[0].click()", ua.find("tr[data-id] .pick input"))
    for _ in range(7):
        ua.browser.switch_to.new_window("tab")
        ua.browser.get(f"{ua.url}/#login={ua.call('POST', '/login-codes')['code']}")
        ua.find("tr[data-id]")

    new = lt.publish("Ninth line cut")
    ua.find(f'tr[data-id="{new}"]')

    for tab in [tab for tab in ua.browser.window_handles if tab != first]:
        ua.browser.switch_to.window(tab)
        ua.find(f'tr[data-id="{new}"]')
        assert "has not responded" not in ua.run("return document.body.innerText")
        ua.browser.close()

    # This board has a selected row, so new alerts are deferred.
    ua.browser.switch_to.window(first)
    ua.find(".arrivals", "new")
    ua.click(".arrivals")
    ua.find(f'tr[data-id="{new}"]')
    ua.click(".selection button", "Deselect")


class OtherOrigin(http.server.BaseHTTPRequestHandler):
    """Serves a page from another origin."""

    def do_GET(self):
        self.send_response(200)
        self.send_header("Content-Type", "text/html")
        self.end_headers()
        self.wfile.write(b"<!doctype html><title>Another origin</title>")

    def log_message(self, *_):
        pass


def cross_origin_page_cannot_read_or_write(ua):
    """A page from another origin has no access, even with a valid token."""
    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), OtherOrigin)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    before = ua.call("GET", "/alerts?limit=1")["total"]
    ua.browser.get(f"http://127.0.0.1:{server.server_port}/")

    responses = ua.browser.execute_async_script(
        """const [url, token, done] = arguments;
        const draft = JSON.stringify({title: 'x', severity: 'minor', kind: 'outage', sectors: ['energy'], tlp: 'green'});
        const headers = {Authorization: `Bearer ${token}`};
        const describe = response => response.text().then(text => `${response.type} ${response.status} ${text}`);
        const attempt = options => fetch(`${url}/api/v1/alerts`, options).then(describe, () => 'blocked');
        const frame = document.body.appendChild(document.createElement('iframe'));
        frame.onload = () => Promise.all([attempt({headers}), attempt({headers, method: 'POST', body: draft}),
            attempt({mode: 'no-cors', method: 'POST', body: draft}), attempt({mode: 'no-cors'})]).then(done);
        frame.src = url;""",
        ua.url,
        ua.token,
    )

    # The no-cors requests may be sent, but they carry no token and their responses are opaque.
    assert responses == ["blocked", "blocked", "opaque 0 ", "opaque 0 "], responses
    assert ua.call("GET", "/alerts?limit=1")["total"] == before

    frame = ua.browser.find_element(By.TAG_NAME, "iframe")
    ua.browser.switch_to.frame(frame)
    assert "Vatra" not in ua.run("return document.body.innerText"), (
        "the console can be framed"
    )

    server.shutdown()


def exercise_alerts_are_kept_separate(ua, lt):
    ua.call(
        "POST",
        "/exercises",
        {"name": "lantern", "members": ["LT"], "until": "2100-01-01T00:00:00Z"},
    )
    lt.go("#/mesh")
    lt.until(
        "the exercise",
        lambda: lt.run(
            "return import('/js/lib/state.js').then(state => state.exercises().length)"
        ),
    )

    lt.go("#/publish")
    lt.find("[name=title]").send_keys("Simulated blackout")

    for choice in (
        "[name=exercise][value=LANTERN]",
        "[name=severity][value=extreme]",
        "[name=tlp][value=green]",
    ):
        lt.run("document.querySelector(arguments[0]).click()", choice)

    lt.find(".checkboxes label", "Energy").click()
    lt.find("button.send", "Publish EXERCISE").click()
    lt.find(".alert .exercise-band", "Nothing on this page is real")
    lt.check_accessibility("an exercise alert")
    ua.go("#/board")
    ua.until(
        "its row",
        lambda: (
            ua.press("n")
            or "EXERCISE Simulated" in ua.run("return document.body.textContent")
        ),
    )
    assert not ua.run(
        "return document.querySelector('tr.exercise ~ tr[data-id]:not(.exercise)')"
    )

    # The list is fetched after the exercise alert has arrived, because it contains a later alert.
    lt.publish("Real blackout")
    assert "Simulated" not in ua.find(".attention", "Real blackout").text


def indicators_from_paste_to_search(ua, lt):
    def click(desk, css):
        desk.find(css)
        desk.run("document.querySelector(arguments[0]).click()", css)

    def report(value, kind):
        click(lt, f'[aria-label="Report a sighting: {value}"]')
        lt.find("dialog[open]", value)
        lt.run("document.querySelector(arguments[0]).click()", f"dialog [value={kind}]")
        lt.find("dialog button", "Send").click()
        lt.gone("dialog[open]")

    def search(text):
        ua.find("[type=search]").send_keys(Keys.CONTROL, "a", Keys.NULL, text)

    ua.go("#/publish")
    ua.find("[name=title]").send_keys("Loader campaign")

    for choice in (
        "[name=exercise][value='']",
        "[name=severity][value=minor]",
        "[name=tlp][value=green]",
        "[value=energy]",
    ):
        ua.run("document.querySelector(arguments[0]).click()", choice)

    ua.find("[name=pasted]").send_keys(
        "hxxps://bad[.]example/a 203.0.113[.]7 10.1.2.3\nok.example 203.0.113.999 CVE-2024-21762"
    )
    ua.find(".side .hint", "pasted indicators")
    assert not ua.find("button.send").is_enabled(), (
        "unconfirmed text must not be dropped"
    )

    ua.find(".paste button", "Preview").click()
    ua.find(".review tr", "Line 2: 203.0.113.999")
    click(ua, '[aria-label="Add ok[.]example"]')
    ua.check_accessibility("the indicator preview")
    ua.find(".review button", "Add 4 values").click()
    ua.find("button.send").click()
    ua.find(".indicators tr", "hxxps://bad[.]example/a")

    page = ua.run("return location.hash")
    path = page.replace("#/alert/", "/alerts/")
    alert = ua.call("GET", path)
    flags = {item["value"]: item.get("to_ids", True) for item in alert["indicators"]}
    assert flags == {
        "https://bad.example/a": True,
        "203.0.113.7": True,
        "10.1.2.3": False,
    }, flags
    assert alert["vulnerabilities"] == ["CVE-2024-21762"]

    # An edit adds to the indicators.
    ua.go(f"{page}/update")
    ua.find("[name=pasted]").send_keys("10.1.2.3 second.example")
    ua.find(".paste button", "Preview").click()
    ua.find(".review tr", "Already in this alert")
    ua.find(".review button", "Add 1 value").click()
    ua.find("button.send").click()
    ua.find(".indicators h2", "4")

    lt.go(page)
    lt.find(".indicators h2", "4")
    lt.call("PUT", f"{path}/response", {"note": "Checking"})
    report("203[.]0[.]113[.]7", "seen")
    report("second[.]example", "false-positive")
    ua.find(".indicators tr", "LT: False positive")
    ua.find(".indicators tr", "LT: Seen ×1")
    ua.find(".responses tr", "Checking\n1 sighting")
    ua.check_accessibility("the indicator table")
    lt.find(".indicators tr", "second[.]example\nFalse positive")

    click(ua, '[aria-label="Correct: 10[.]1[.]2[.]3"]:enabled')
    ua.check_accessibility("the correction dialog")
    ua.find("dialog textarea").send_keys(Keys.CONTROL, "a", Keys.NULL, "google.com")
    click(ua, "dialog [type=checkbox]")
    ua.find("dialog button", "Save").click()
    lt.find(".indicators tr", "google[.]com\nWarninglist")

    click(ua, '[aria-label="Correct: google[.]com"]:enabled')
    ua.find("dialog button", "Remove").click()
    lt.find(".indicators h2", "3")

    # The table loads every page, but renders only one.
    ua.call(
        "PATCH",
        path,
        {
            "indicators": {
                "add": [{"value": f"host{number}.example"} for number in range(1200)]
            }
        },
    )

    ua.find(".indicators .pager", "1–50 of 1,203")
    assert (
        ua.run("return document.querySelectorAll('.indicators tbody tr').length") == 50
    )

    ua.find("[name=filter]").send_keys("113[.]7")
    ua.find(".indicators h2", "1 of 1,203")
    click(ua, '[aria-label="Search: 203[.]0[.]113[.]7"]')
    ua.find(".lookup tbody tr", "Blocked because of UA")
    ua.find(".lookup tbody tr", "UA LT")
    ua.find("tr[data-id]", "Loader campaign")

    ua.call("POST", f"{path}/resolve", {})
    search("second[.]example, 203.0.113.7 198.51.100.1")
    ua.find(".lookup", "2 of 3 values")
    ua.find(".lookup tbody tr", "–\nFalse positive at LT")
    ua.find("tr.ended", "Resolved")
    ua.check_accessibility("search results")

    for text in ("loader camp", alert["id"], alert["code"]):
        search(text)
        ua.find("tr.ended", "Loader campaign")

    search(Keys.BACKSPACE)
    ua.gone("tr.ended")


def incident_on_a_phone(ua, lt):
    def contact(name, number, **fields):
        return lt.call(
            "POST",
            "/contacts",
            {"name": name, "tlp": "green", "phones": [{"number": number}], **fields},
        )["id"]

    period = {"from": "2020-01-01T00:00:00Z", "to": "2099-01-01T00:00:00Z"}
    people = {"primary": "+370 555 0110", "backup": "+370 555 0111"}
    shifts = [
        {"id": duty, "duty": duty, "person": contact(duty, number), **period}
        for duty, number in people.items()
    ]
    contact("Duty desk", "+370 555 0100", role="duty-officer", shifts=shifts)

    body = (
        "203.0.113[.]10\n203.0.113[.]11\n\n**Do not** open <img src=x>\n\n"
        + "QUJD" * 80
    )
    alert = lt.publish(
        "Web shell",
        instruction="1. Block it.\n2. Report it.",
        body=body,
        onset="2021-08-03T00:00:00Z",
    )

    ua.resize(390, 844)
    ua.go("#/roster")
    numbers = "return [...document.querySelectorAll('[data-member=LT] a[href^=tel]')].map(link => link.href)"
    ua.until(
        "three numbers in calling order",
        lambda: (
            ua.run(numbers) == [f"tel:+370555{n}" for n in ("0110", "0100", "0111")]
        ),
    )

    ua.check_width("the roster")
    ua.until(
        "the alert",
        lambda: any(item["id"] == alert for item in ua.call("GET", "/alerts")["items"]),
    )

    ua.go("#/board")
    ua.find("tr[data-id]")
    ua.check_width("the board")
    ua.find("#bar .clearance", "TLP:")
    top = "return document.querySelector('main').getBoundingClientRect().top"
    ua.until("a header within a sixth of the screen", lambda: ua.run(top) <= 844 / 6)

    ua.go(f"#/alert/{alert}")
    ua.find(".todo ol li:nth-child(2)", "Report it.")
    ua.find(".prose", "203.0.113[.]10\n203.0.113[.]11\nDo not open <img src=x>")
    ua.find("main", "3 Aug 2021")
    ua.check_width("the alert")
    ua.check_accessibility("an alert on a phone")

    # The A key of a Ukrainian layout. Shortcuts do not apply while the search field has the focus.
    ua.run("document.activeElement.blur()")
    ua.command("Input.dispatchKeyEvent", type="keyDown", key="ф", code="KeyA")
    ua.find("dialog[open]")
    ua.check_width("the response dialog")
    ua.find("dialog .choices button").click()
    ua.gone("dialog[open]")
    ua.resize(1366, 768)


def shortcuts_ignore_a_hidden_row(ua):
    ua.go("#/board")
    ua.run("arguments[0].focus()", ua.find("tr[data-id] a", "Web shell"))
    ua.find("[type=search]").send_keys("Gateways")
    ua.gone("tr.current")
    ua.find("tr[data-id]", "Gateways down")
    ua.press(Keys.ESCAPE, "a")
    ua.find("dialog[open]", "Gateways down")
    ua.press(Keys.ESCAPE)
    ua.gone("dialog[open]")
    ua.find("[type=search]").send_keys(Keys.CONTROL, "a", Keys.NULL, Keys.BACKSPACE)


def areas_survive_an_edit(ua):
    area = {
        "description": "Kharkiv",
        "codes": ["UA-63"],
        "polygons": ["50,36 50.4,36.5 49.8,37 50,36"],
        "circles": ["50,36.2 20"],
    }
    alert = ua.publish("Power cuts")
    ua.call("PATCH", f"/alerts/{alert}", {"areas": {"add": [area]}})
    ua.go(f"#/alert/{alert}/update")
    ua.until("the title", lambda: ua.value("[name=title]") == "Power cuts")

    ua.find("[name=title]").send_keys(Keys.END, " continue", Keys.CONTROL, Keys.ENTER)
    ua.find("h1", "Power cuts continue")
    assert ua.call("GET", f"/alerts/{alert}")["areas"] == [area]

    ua.find(".history", "Affected areas")
    ua.find(".areas svg polygon + circle")
    ua.click(".areas summary")
    ua.find(".areas li", "Kharkiv\nUA-63")
    ua.find(".areas li", "20 km around 50,36.2")
    ua.check_accessibility("affected areas")


def drafts_are_reviewed_in_the_inbox(ua):
    ua.record_notifications()
    ua.run(
        "for (const end of ['from', 'to']) localStorage.setItem(`vatra.quiet-${end}`, '00:00')"
    )
    ua.submit(1, "Phishing domain")
    ua.submit(2, "Not our sector")
    ua.go("#/inbox")
    ua.find(".inbox", "2 drafts are waiting")

    notifications = (
        "return shown.filter(text => text.includes('waiting for review')).length"
    )
    ua.until("a notification", lambda: ua.run(notifications))

    ua.check_accessibility("the inbox")
    ua.go("#/handover")
    ua.find(".handover .waiting", "2 drafts")
    ua.go("#/board")
    ua.click(".attention .waiting a", "2 drafts from")

    # A draft that is replaced during its review is not released.
    ua.click(".inbox a", "Phishing domain")
    ua.find(".inbox td", "bad1[.]example")
    ua.click(".inbox .checkboxes label", "LT")
    ua.find(".inbox button:enabled", "Release")
    ua.submit(1, "Phishing kit", modified="2026-01-15T06:00:00.000Z")
    ua.click(".inbox button", "Release")
    ua.click(".inbox a", "Phishing kit")
    ua.find(".inbox .preview", "Select its recipients")
    ua.find(".inbox button:disabled", "Release")
    ua.check_accessibility("a draft")

    # The page shows the label that the node would give to the unlabelled draft.
    ua.click(".inbox .checkboxes label", "LT")
    ua.find(".inbox .preview", "TLP:AMBER+STRICT")
    ua.find(".inbox .lead", "TLP:AMBER+STRICT")
    ua.click(".inbox .choice label", "TLP:AMBER")
    ua.click(".inbox button:enabled", "Release")
    ua.find(".inbox", "1 draft is waiting")

    released = next(
        item["alerts"][0]
        for item in ua.call("GET", "/inbox")["items"]
        if item["state"] == "released"
    )
    alert = ua.call("GET", f"/alerts/{released}")
    assert (alert["title"], alert["tlp"], sorted(alert["audience"])) == (
        "Phishing kit",
        "amber",
        ["LT", "UA"],
    ), alert

    ua.click(".inbox a", "Not our sector")
    ua.click(".inbox button", "Reject")
    ua.find("dialog [name=reason]").send_keys("not ours", Keys.ENTER)
    ua.find(".inbox", "No drafts are waiting")
    assert ua.run(notifications) == 1

    update = ua.submit(
        1, "Phishing kit, second wave", modified="2026-01-16T06:00:00.000Z"
    )
    ua.go(f"#/inbox/{update}")
    ua.find(".inbox .notice", "A release updates TLP:AMBER Phishing kit")
    ua.find(".inbox [name=audience][value=LT]:checked")


def failing_sinks_and_sources_are_shown(ua):
    polls = []

    class Broken(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            polls.append(self.path)
            self.send_error(500)

        def log_message(self, *_):
            pass

    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Broken)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    url = f"http://127.0.0.1:{server.server_port}/"
    ua.call(
        "PUT",
        "/sources/catalogue",
        {"source": {"kind": "kev", "url": url, "tlp": "clear"}},
    )

    sink = {"kind": "syslog", "url": "tcp://127.0.0.1:1", "tlp": "green"}
    ua.call("PUT", "/subscriptions/siem", {"sink": sink, "from_start": True})
    ua.click("#status-bar a", "with sinks or sources")
    ua.find("[data-sink=siem]", "Failing since")
    ua.find("[data-source=catalogue]", "Failing since")
    ua.check_accessibility("sinks and sources")

    before = len(polls)
    ua.click("[data-source=catalogue] button", "Poll now")
    ua.find("#toast", "Source catalogue could not be polled")
    assert len(polls) > before

    ua.call("DELETE", "/sources/catalogue")
    ua.call("DELETE", "/subscriptions/siem")


def every_view_is_accessible(ua):
    for theme in ("dark", "light"):
        ua.command(
            "Emulation.setEmulatedMedia",
            features=[{"name": "prefers-color-scheme", "value": theme}],
        )

        for view, part in (
            ("board", "tr[data-id]"),
            ("mesh", "form.drill"),
            ("roster", "h1"),
            ("publish", "[name=title]"),
        ):
            ua.go(f"#/{view}")
            ua.find(part)
            ua.check_accessibility(f"{view} ({theme})")


ua = Desk(browser, *desks[:2], "dark")
lt = Desk(browser, *desks[2:], "light")
try:
    ua.sign_in()
    lt.sign_in()
    publish_and_acknowledge(ua, lt)
    new_alerts_are_deferred_while_a_row_is_selected(ua, lt)
    patched_controls_act_on_the_latest_data(ua)
    moved_button_keeps_the_focus_and_ignores_a_click(ua, lt)

    shared = drill_and_conflict(ua, lt)
    escape_closes_only_the_menu(ua, shared)
    concurrent_edit_keeps_the_draft(ua, lt, shared)
    quiet_hours_never_suppress_urgent_items(ua, lt)
    many_tabs_do_not_exhaust_connections(ua, lt)
    sealed_alert_shows_its_recipients(ua, lt)
    forbidden_label_changes_are_not_offered(ua, lt)
    exercise_alerts_are_kept_separate(ua, lt)
    indicators_from_paste_to_search(ua, lt)
    incident_on_a_phone(ua, lt)
    shortcuts_ignore_a_hidden_row(ua)
    areas_survive_an_edit(ua)
    drafts_are_reviewed_in_the_inbox(ua)
    failing_sinks_and_sources_are_shown(ua)
    every_view_is_accessible(ua)

    for desk in (ua, lt):
        desk.check_log()

    drawing_failure_is_reported(ua, lt)
    cross_origin_page_cannot_read_or_write(ua)
finally:
    ua.browser.quit()
    lt.browser.quit()
