"""End-to-end test of single sign-on: Chromium, a node, and the identity provider in provider.mjs.

Usage: sso.py VATRA NODE_DIR CHROMIUM CHROMEDRIVER URL TOKEN
"""

import json
import os
import pathlib
import subprocess
import sys
import urllib.error
import urllib.request

from desk import Desk, Node
from selenium.webdriver.common.keys import Keys

BINARY, DIRECTORY, CHROMIUM, CHROMEDRIVER, URL, TOKEN = sys.argv[1:]
vatra = Node(URL, TOKEN, BINARY, DIRECTORY).cli
CONFIG = """
[api.oidc]
issuer = "{issuer}"
client_id = "vatra"
client_secret = "test secret"
redirect_url = "{url}/"
scopes = ["profile", "groups"]

[[api.oidc.group]]
name = "duty"
role = "operator"
tlp = "amber"

[[api.oidc.group]]
name = "staff"
role = "subscriber"
"""

# Keeps the callback request, so that the test can replay it.
RECORD_CALLBACK = """const send = fetch;
window.fetch = (url, options) => {
    if (url.endsWith('/callback')) localStorage.callback = options.body;
    return send(url, options);
};"""


def send(path, cookie, body=None, headers={"Vatra-Session": "1"}):
    """Sends a request with a cookie, as a client that has copied it would. Returns the status and the body."""
    headers = headers | {
        "Cookie": f"{cookie['name']}={cookie['value']}",
        "Content-Type": "application/json",
    }
    try:
        with urllib.request.urlopen(
            urllib.request.Request(URL + path, body and body.encode(), headers)
        ) as response:
            return response.status, json.load(response)
    except urllib.error.HTTPError as error:
        return error.code, json.load(error)


def cookie(desk, purpose):
    cookies = desk.command("Network.getAllCookies")["cookies"]
    return next(
        (found for found in cookies if found["name"].startswith(f"vatra-{purpose}-")),
        None,
    )


def sign_in(desk, name):
    """Signs in as `name` in a browser without any session, and returns the cookie of the sign-in."""
    desk.browser.get("about:blank")
    desk.command("Network.clearBrowserCookies")
    desk.browser.get(f"{URL}/")
    desk.click("#sso")

    field = desk.find("#account")
    login = cookie(desk, "login")
    field.send_keys(name, Keys.ENTER)

    return login


def failed_sign_out_is_not_resumed(desk):
    """The cookie alone would sign the next user in as the previous one."""
    is_open = desk.session_check()
    desk.command("Network.enable")
    desk.command("Network.setBlockedURLs", urls=["*/session"])
    desk.click("header button", "Sign out")
    desk.find(".problem", "may still be open")

    desk.browser.get("about:blank")
    desk.command("Network.setBlockedURLs", urls=[])
    desk.browser.get(f"{URL}/")
    desk.until("the end of the session", lambda: not is_open())
    desk.find("#token")


def main(desk, provider):
    with open(pathlib.Path(DIRECTORY, "node.toml"), "a") as config:
        config.write(CONFIG.format(issuer=provider.stdout.readline().strip(), url=URL))

    vatra("node", "reload")
    desk.command("Page.addScriptToEvaluateOnNewDocument", source=RECORD_CALLBACK)

    sign_in(desk, "visitor")
    desk.find(".problem", "not in any group")
    desk.find("#sso")
    desk.check_accessibility("sign-in")

    if os.environ.get("SCREENSHOT"):
        desk.browser.save_screenshot(os.environ["SCREENSHOT"])

    sign_in(desk, "")
    desk.find(".problem", "access_denied")

    login = sign_in(desk, "taras")
    desk.find(".me", "sso:taras")
    desk.find("tr[data-id]")

    session = cookie(desk, "session")
    callback = desk.run("return localStorage.callback")
    assert (session["httpOnly"], session["sameSite"], session["session"]) == (
        True,
        "Strict",
        False,
    ), session
    assert session["value"] not in desk.run(
        "return document.cookie + JSON.stringify([sessionStorage, localStorage])"
    )
    assert "code=" not in desk.browser.current_url

    me = send("/api/v1/me", session)[1]
    assert (me["role"], me["clearance"]) == ("subscriber", "green"), me
    assert send("/api/v1/me", session, headers={})[0] == 401, (
        "a cookie alone must not authenticate a request"
    )
    assert send("/login/oidc/callback", login, callback)[0] == 401, (
        "a code must not be accepted twice"
    )
    assert (
        send("/login/oidc/callback", login | {"value": "another browser"}, callback)[0]
        == 401
    )
    assert "sso:taras" in vatra("token", "list")

    desk.go("#/handover")
    note = desk.find("main textarea")
    assert not note.is_displayed(), "a subscriber cannot add notes"
    desk.run(
        "arguments[0].value = 'Notes of Taras'; arguments[0].dispatchEvent(new Event('input'))",
        note,
    )
    vatra("token", "remove", "sso:taras")
    desk.find(".problem", "session has ended")
    assert send("/api/v1/me", session)[0] == 401

    sign_in(desk, "oksana")
    desk.find(".me", "sso:oksana")
    desk.go("#/handover")
    assert desk.value("main textarea") == "", "a draft must stay with its author"
    failed_sign_out_is_not_resumed(desk)

    sign_in(desk, "oksana")
    desk.find(".me", "sso:oksana")
    session = cookie(desk, "session")
    provider.kill()
    provider.wait()

    # Without the provider, the session continues, also in a new tab.
    desk.browser.switch_to.new_window("tab")
    desk.resize(1366, 768)
    desk.browser.get(f"{URL}/")
    desk.find(".me", "sso:oksana")

    draft = {
        "title": "By a person",
        "severity": "minor",
        "kind": "outage",
        "sectors": ["energy"],
        "tlp": "green",
    }

    status, written = send("/api/v1/alerts", session, json.dumps(draft))
    assert status == 201 and "sso:oksana" in json.dumps(
        desk.call("GET", f"/alerts/{written['id']}/history")
    )

    desk.click("header button", "Sign out")
    desk.until("the end of the session", lambda: send("/api/v1/me", session)[0] == 401)

    def reports_outage():
        desk.browser.get(f"{URL}/")
        desk.click("#sso")

        def text():
            return desk.run("return document.body.innerText")

        # The node briefly reuses the provider's metadata, and then sends the browser there.
        desk.until("a result", lambda: "not available" in text() or "ERR_" in text())
        return "sign in with an api token" in text().lower()

    desk.until("the report of the outage", reports_outage)
    desk.sign_in()
    assert TOKEN not in desk.run(
        "return JSON.stringify([sessionStorage, localStorage])"
    )

    expected = [
        "user sso:oksana",
        "sub=id-visitor",
        "invalid authorization code",
        "invalid state",
        "invalid session",
        "signOut",
    ]
    desk.until(
        "the audit lines",
        lambda: all(text in vatra("audit", "export") for text in expected),
    )

    desk.check_log()


if __name__ == "__main__":
    script = pathlib.Path(__file__).with_name("provider.mjs")
    tools = pathlib.Path(sys.executable).parents[1]
    with subprocess.Popen(
        ["node", script, tools, f"{URL}/"], stdout=subprocess.PIPE, text=True
    ) as provider:
        desk = Desk((CHROMIUM, CHROMEDRIVER), URL, TOKEN)
        try:
            main(desk, provider)
        finally:
            provider.kill()
            desk.browser.quit()
