"""Tests that nothing of one user survives into the session of the next user of a browser.

Usage: users.py VATRA NODE_DIR CHROMIUM CHROMEDRIVER URL TOKEN

Prints nothing on success.
"""

import sys

from desk import Desk, Node
from selenium.webdriver.common.keys import Keys

BINARY, DIRECTORY, CHROMIUM, CHROMEDRIVER, URL, TOKEN = sys.argv[1:]
SECRET = "Informant"

# Counts the sign-ins, and submits the form a second time while the first is in progress.
SUBMIT_TWICE = """const [field, token] = arguments;
const send = fetch;
window.signIns = 0;
window.fetch = (url, options) => {
    signIns += url.endsWith('/login-codes');
    return send(url, options);
};
field.value = token;
field.form.requestSubmit();
field.form.requestSubmit();"""

# These records are in the storage, so that they survive a reload.
RECORD_ALARMS = """localStorage['vatra.notify'] = 'on';
window.Notification = class {
    static permission = 'granted';
    constructor(title, { tag }) { this.key = `notification ${tag}`; localStorage[this.key] = title; }
    close() { localStorage.removeItem(this.key); }
};"""
NOTIFICATIONS = (
    "return Object.keys(localStorage).filter(key => key.startsWith('notification'))"
)


def sign_in(token, name):
    desk.find("#token").send_keys(token, Keys.ENTER)
    desk.find(".me", name)


def open_link(token, name):
    code = Node(URL, token).call("POST", "/login-codes")["code"]
    desk.browser.get(f"{URL}/#login={code}")
    desk.find(".me", name)


def sign_out():
    desk.click("header button", "Sign out")
    desk.find("#token")


def leave_traces():
    """Puts the secret into a notification, the toast, a live region and a draft. Returns a test of the session."""
    desk.go("#/board")
    desk.find(".attention[aria-busy=false]")
    alert = {"tlp": "red", "audience": ["UA"], "severity": "extreme"}
    external_id = f"alarm-{node.get('/alerts')['total']}"
    node.publish(SECRET, external_id=external_id, **alert)
    desk.until("a notification", lambda: desk.run(NOTIFICATIONS))
    desk.activate(".attention button", "Acknowledge")
    desk.find("#toast", SECRET)

    desk.go("#/publish")
    desk.find("[name=title]").send_keys(SECRET)
    desk.run("window.isOldPage = true")
    return desk.session_check()


def expect_no_traces():
    text = "return document.documentElement.textContent + JSON.stringify([sessionStorage, localStorage])"
    assert SECRET not in desk.run(text)
    assert not desk.run("return window.isOldPage"), "the page was not reloaded"


def sign_out_ends_every_tab():
    desk.run(SUBMIT_TWICE, desk.find("#token"), officer)
    desk.find(".me", "officer")
    assert desk.run("return signIns") == 1
    is_first_open = leave_traces()

    first = desk.browser.current_window_handle
    desk.browser.switch_to.new_window("tab")
    desk.resize(1366, 768)
    open_link(officer, "officer")
    is_second_open = desk.session_check()
    assert is_first_open(), "a user may have several tabs"
    sign_out()
    desk.browser.close()

    desk.browser.switch_to.window(first)
    sign_in(reader, "reader")
    expect_no_traces()
    assert not desk.run(NOTIFICATIONS)
    assert not is_first_open() and not is_second_open()
    sign_out()


def link_replaces_the_session():
    sign_in(officer, "officer")
    is_open = leave_traces()
    open_link(reader, "reader")
    desk.until("the end of the officer's session", lambda: not is_open())

    # Events arrive in order, so the second alert proves that the first was withheld.
    node.publish(SECRET, tlp="red", audience=["UA"])
    node.publish("Public notice")
    desk.find(".board", "Public notice")
    expect_no_traces()
    sign_out()


def failed_sign_out_is_reported_and_repeated():
    sign_in(officer, "officer")
    is_open = leave_traces()

    desk.command("Network.enable")
    desk.command("Network.setBlockedURLs", urls=["*/session"])
    sign_out()
    desk.find(".problem", "may still be open")
    assert SECRET not in desk.run("return document.documentElement.textContent")
    assert is_open()

    desk.find("#token").send_keys(reader)
    desk.command("Network.setBlockedURLs", urls=[])
    desk.press(Keys.ENTER)
    desk.find(".me", "reader")
    assert not is_open()
    expect_no_traces()
    sign_out()


def expiry_raises_the_alarm_and_blanks_the_page():
    sign_in(officer, "officer")
    leave_traces()
    node.cli("token", "remove", "officer")
    desk.find(".problem", "session has ended")
    assert desk.run(NOTIFICATIONS) == ["notification loss"]
    assert SECRET not in desk.run("return document.documentElement.textContent")

    desk.find("#token").send_keys("токен", Keys.ENTER)
    desk.find(".problem", "Invalid token")
    sign_in(reader, "reader")
    expect_no_traces()


node = Node(URL, TOKEN, BINARY, DIRECTORY)
options = ["--name", "officer", "--role", "operator", "--tlp", "red"]
officer = node.cli("token", "add", *options).strip()
reader = node.add_subscriber("reader", "--tlp", "green")

desk = Desk((CHROMIUM, CHROMEDRIVER), URL, TOKEN)
try:
    desk.command("Page.addScriptToEvaluateOnNewDocument", source=RECORD_ALARMS)
    desk.browser.get(f"{URL}/")
    sign_out_ends_every_tab()
    link_replaces_the_session()
    failed_sign_out_is_reported_and_repeated()
    expiry_raises_the_alarm_and_blanks_the_page()
    desk.check_log()
finally:
    desk.browser.quit()
