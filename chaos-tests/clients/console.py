"""Two desks at work in a real browser: each has the console of its own node open.

Usage: console.py CHROMIUM CHROMEDRIVER URL TOKEN URL TOKEN; the nodes belong to two members and are linked.
Prints nothing when all went well; otherwise the step, what was waited for, and the text of the page.
"""

import http.server
import sys
import threading

from desk import Desk
from selenium.webdriver.common.by import By
from selenium.webdriver.common.keys import Keys

browser, desks = sys.argv[1:3], sys.argv[3:]


def publish_and_acknowledge(ua, lt):
    lt.press("p")
    lt.until("form whose title has the focus", lambda: lt.run("return document.activeElement.name") == "title")
    lt.press("Gateways down <b>now</b>")
    for choice in ("[name=severity][value=extreme]", "[name=tlp][value=green]"):
        lt.run("document.querySelector(arguments[0]).click()", choice)
    lt.find(".several label", "energy").click()
    lt.run("document.querySelector('.publish details').open = true")
    lt.find("[name=countries]").send_keys("PL, XX9", Keys.CONTROL, Keys.ENTER)

    # The refusal stands at its field, and nothing typed is lost, not even by a reload.
    lt.find("[data-field=countries] .problem", "not a country code")
    lt.browser.refresh()
    lt.find("[name=countries]")
    assert lt.value("[name=title]") == "Gateways down <b>now</b>"
    lt.find("[name=countries]").clear()
    lt.find("[name=countries]").send_keys("PL", Keys.CONTROL, Keys.ENTER)
    lt.find("h1", "Gateways down <b>now</b>")

    ua.find("tr[data-id] a", "Gateways down <b>now</b>")
    ua.run("[...document.querySelectorAll('tr[data-id] a')].find(a => a.textContent.includes('Gateways')).focus()")
    ua.press("a")
    ua.find("dialog[open]")
    ua.press(Keys.ENTER)
    ua.gone("dialog[open]")
    lt.find(".answers tr", "acknowledged")


def arrivals_wait_while_a_row_is_chosen(ua, lt):
    new = lt.publish("Second substation lost")
    ua.find(".arrivals", "1 new")
    assert not ua.browser.find_elements(By.CSS_SELECTOR, f'tr[data-id="{new}"]')
    ua.press("n")
    ua.find(f'tr[data-id="{new}"]')


def drill_and_conflict(ua, lt):
    shared = ua.publish("Signals halt trains", severity="moderate", writers=["UA", "LT"])
    lt.go("#/board")
    lt.find(f'tr[data-id="{shared}"]')
    ua.go("#/mesh")
    ua.find("form.drill")
    ua.run("document.querySelectorAll('form.drill input[type=checkbox]').forEach(box => box.click())")
    ua.find("form.drill [name=reason]").send_keys("exercise", Keys.ENTER)
    ua.find("section.drill", "Drill under way")
    ua.find("#conditions", "is alone")

    ua.call("PATCH", f"/alerts/{shared}", {"title": "Signals halt trains around Lviv"})
    lt.call("PATCH", f"/alerts/{shared}", {"title": "Signals halt trains; sender found"})
    alone = ua.publish("Published while alone")
    ua.go(f"#/alert/{alone}")
    ua.find(".call", "does not have it")
    ua.go("#/mesh")
    ua.find("section.drill button", "Heal now").click()
    ua.find("#conditions", "1 of 1")

    ua.go(f"#/alert/{shared}")
    ua.find(".conflict", "Lviv")
    ua.check_access("an alert with a conflict")
    ua.find('button[aria-label^="Settle title"]').click()
    ua.gone(".conflicts")
    lt.until("end of the conflict", lambda: not lt.call("GET", f"/alerts/{shared}").get("conflicts"))
    return shared


def update_that_another_crossed(ua, lt, shared):
    ua.press("u")
    ua.find("[name=body]").send_keys("What we know.")
    lt.call("PATCH", f"/alerts/{shared}", {"severity": "severe"})
    ua.find(".notice", "was changed while")
    ua.find("[name=body]").send_keys(Keys.CONTROL, Keys.ENTER)
    ua.find(".notice", "Severity is now")
    assert ua.value("[name=body]") == "What we know."
    ua.find("[name=body]").send_keys(Keys.CONTROL, Keys.ENTER)
    ua.find(".prose", "What we know.")
    ua.find(".acts button", "Resolve").click()
    ua.find("#reason").send_keys("over", Keys.ENTER)
    ua.find(".acts", "It holds no more")


def a_restricted_alert_names_its_readers(ua, lt):
    def choose(*choices):
        for choice in choices:
            ua.run("document.querySelector(arguments[0]).click()", choice)

    ua.go("#/publish")
    ua.find("[name=title]").send_keys("Insider at the dispatch centre")
    choose("[name=severity][value=minor]", "[name=tlp][value=red]", "[name=sectors][value=energy]")
    ua.find(".publish", "Choose for whom it is sealed")
    choose("[name=audience][value=LT]")
    ua.find(".publish .sealed", "LT UA")
    ua.find("[name=title]").send_keys(Keys.CONTROL, Keys.ENTER)
    ua.find("dialog[open]", "cannot be recalled")
    ua.find("dialog button", "Send it to them").click()
    ua.find("h1", "Insider at the dispatch centre")
    lt.go(ua.run("return location.hash"))
    lt.find(".sealed", "LT UA")
    lt.check_access("a sealed alert")

    ua.find(".acts button", "Other readers").click()
    ua.find("dialog[open]")
    ua.check_access("the choice of other readers")
    choose("dialog [name=tlp][value=amber]")
    ua.find("dialog button", "Replace the alert").click()
    ua.gone("dialog[open]")
    lt.find("a.button", "To the newer version").click()
    lt.find("main", "TLP:AMBER")


def quiet_hours_spare_all_but_flash_alerts(ua, lt):
    ua.go("#/board")
    ua.find("tr[data-id]")
    # What the browser would show is written down instead.
    ua.run("""window.shown = [];
        window.Notification = class { static permission = 'granted'; constructor(title, { body }) { shown.push(body); } };""")
    ua.find("header button", "larm").click()
    for words in ("for each new flash alert", "for other alerts"):
        ua.find("dialog label.check", f"A notification {words}").click()

    def choose_hours(first, last):
        """Quiet from so many hours after now until so many."""
        ua.run(
            """const hour = after => new Date(Date.now() + after * 3600000).toTimeString().slice(0, 5);
            for (const [label, after] of [['Quiet from', arguments[0]], ['Quiet until', arguments[1]]]) {
                const field = document.querySelector(`dialog [aria-label="${label}"]`);
                field.value = hour(after);
                field.dispatchEvent(new Event('change'));
            }""",
            first,
            last,
        )

    def shown_of(*titles):
        for title, severity in zip(titles, ("minor", "severe")):
            lt.publish(title, severity=severity)
        # Alerts are told in their order: with the last all are.
        ua.until(f"notification of {titles[-1]}", lambda: titles[-1] in ua.run("return shown"))
        return [title for title in titles if title in ua.run("return shown")]

    choose_hours(-1, 1)
    assert shown_of("Slow mail", "Grid down") == ["Grid down"]
    choose_hours(2, 3)
    assert shown_of("Slow web", "Port closed") == ["Slow web", "Port closed"]
    raised = lt.publish("Slow radio", severity="minor")
    lt.call("PATCH", f"/alerts/{raised}", {"severity": "extreme"})
    ua.until("second notification of what became grave", lambda: ua.run("return shown").count("Slow radio") == 2)
    ua.press(Keys.ESCAPE)
    ua.gone("dialog[open]")


def more_tabs_than_connections_leave_room_for_alerts(ua, lt):
    """Browsers open six connections to a node, and each tab follows it."""
    first = ua.browser.current_window_handle
    for _ in range(7):
        ua.browser.switch_to.new_window("tab")
        ua.browser.get(f"{ua.url}/#login={ua.call('POST', '/login-codes')['code']}")
        ua.find("tr[data-id]")
    new = lt.publish("Ninth line cut")
    ua.find(f'tr[data-id="{new}"]')
    for tab in [tab for tab in ua.browser.window_handles if tab != first]:
        ua.browser.switch_to.window(tab)
        ua.find(f'tr[data-id="{new}"]')
        assert "does not answer" not in ua.run("return document.body.innerText")
        ua.browser.close()
    # The pointer rests on this board, which therefore does not move by itself.
    ua.browser.switch_to.window(first)
    ua.find(".arrivals", "new")
    ua.press("n")
    ua.find(f'tr[data-id="{new}"]')


class Stranger(http.server.BaseHTTPRequestHandler):
    """A page of somebody else."""

    def do_GET(self):
        self.send_response(200)
        self.send_header("Content-Type", "text/html")
        self.end_headers()
        self.wfile.write(b"<!doctype html><title>A stranger's page</title>")

    def log_message(self, *_):
        pass


def a_page_elsewhere_neither_reads_nor_writes(ua):
    """Not even if it has got hold of the token."""
    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Stranger)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    before = ua.call("GET", "/alerts?limit=1")["total"]
    ua.browser.get(f"http://127.0.0.1:{server.server_port}/")
    answers = ua.browser.execute_async_script(
        """const [url, token, done] = arguments;
        const draft = JSON.stringify({title: 'x', severity: 'minor', kind: 'outage', sectors: ['energy'], tlp: 'green'});
        const headers = {Authorization: `Bearer ${token}`};
        const told = answer => answer.text().then(text => `${answer.type} ${answer.status} ${text}`);
        const ask = options => fetch(`${url}/api/v1/alerts`, options).then(told, () => 'refused');
        const frame = document.body.appendChild(document.createElement('iframe'));
        frame.onload = () => Promise.all([ask({headers}), ask({headers, method: 'POST', body: draft}),
            ask({mode: 'no-cors', method: 'POST', body: draft}), ask({mode: 'no-cors'})]).then(done);
        frame.src = url;""",
        ua.url,
        ua.token,
    )
    # The last two may be sent, but without the token, and the page learns nothing of the answer.
    assert answers == ["refused", "refused", "opaque 0 ", "opaque 0 "], answers
    assert ua.call("GET", "/alerts?limit=1")["total"] == before
    frame = ua.browser.find_element(By.TAG_NAME, "iframe")
    ua.browser.switch_to.frame(frame)
    assert "Vatra" not in ua.run("return document.body.innerText"), "the console can be framed"
    server.shutdown()


def an_exercise_stands_apart(ua, lt):
    ua.call("POST", "/exercises", {"name": "lantern", "members": ["LT"], "until": "2100-01-01T00:00:00Z"})
    lt.go("#/mesh")
    lt.until("the exercise", lambda: lt.run("return import('/js/state.js').then(state => state.exercises().length)"))
    lt.go("#/publish")
    lt.find("[name=title]").send_keys("Played blackout")
    for choice in ("[name=exercise][value=LANTERN]", "[name=severity][value=extreme]", "[name=tlp][value=green]"):
        lt.run("document.querySelector(arguments[0]).click()", choice)
    lt.find(".several label", "energy").click()
    lt.find("button.send", "Publish EXERCISE").click()
    lt.find(".alert .exercise-band", "Nothing on this page is real")
    lt.check_access("alert of an exercise")
    ua.go("#/board")
    ua.until("its row", lambda: ua.press("n") or "EXERCISE Played" in ua.run("return document.body.textContent"))
    assert not ua.run("return document.querySelector('tr.exercise ~ tr[data-id]:not(.exercise)')")
    assert not ua.run("return import('/js/state.js').then(state => state.waitingForUs().some(alert => alert.exercise))")


def every_view_is_accessible(ua):
    for theme in ("dark", "light"):
        ua.command("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": theme}])
        for view, part in (("board", "tr[data-id]"), ("mesh", "form.drill"), ("roster", "h1"), ("publish", "[name=title]")):
            ua.go(f"#/{view}")
            ua.find(part)
            ua.check_access(f"{view} ({theme})")


ua, lt = Desk(browser, *desks[:2], "dark"), Desk(browser, *desks[2:], "light")
try:
    ua.sign_in()
    lt.sign_in()
    publish_and_acknowledge(ua, lt)
    arrivals_wait_while_a_row_is_chosen(ua, lt)
    shared = drill_and_conflict(ua, lt)
    update_that_another_crossed(ua, lt, shared)
    quiet_hours_spare_all_but_flash_alerts(ua, lt)
    more_tabs_than_connections_leave_room_for_alerts(ua, lt)
    a_restricted_alert_names_its_readers(ua, lt)
    an_exercise_stands_apart(ua, lt)
    every_view_is_accessible(ua)
    for desk in (ua, lt):
        # Answers of 4xx are logged by the browser itself; the page's own faults and breaches of its policy are not wanted.
        logged = [entry["message"] for entry in desk.browser.get_log("browser") if entry["level"] == "SEVERE"]
        faults = [message for message in logged if "Failed to load resource" not in message]
        assert not faults, faults
    a_page_elsewhere_neither_reads_nor_writes(ua)
finally:
    ua.browser.quit()
    lt.browser.quit()
