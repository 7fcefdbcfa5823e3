"""Drives the console of a node in a browser."""

import importlib.resources
import json
import pathlib
import sys
import urllib.error
import urllib.request

from selenium import webdriver
from selenium.common.exceptions import WebDriverException
from selenium.webdriver.chrome.service import Service
from selenium.webdriver.common.by import By
from selenium.webdriver.common.keys import Keys
from taxii2client.v21 import ApiRoot

sys.path.insert(0, str(pathlib.Path(__file__).parents[1] / "support"))
from driver import ApiError, Node, wait_until

AXE = (importlib.resources.files("axe_core_python") / "axe.min.js").read_text(
    encoding="utf-8"
)


class Desk(Node):
    """A duty desk: a headless Chromium instance that shows the console of a node."""

    def __init__(self, browser, url, token, theme="light"):
        """Starts the browser. `browser` contains the paths of chromium and chromedriver."""
        super().__init__(url, token)
        chromium, chromedriver = browser
        options = webdriver.ChromeOptions()
        options.binary_location = chromium

        for argument in (
            "--headless=new",
            "--no-sandbox",
            "--disable-gpu",
            "--disable-dev-shm-usage",
            "--lang=en",
        ):
            options.add_argument(argument)

        options.set_capability("goog:loggingPrefs", {"browser": "ALL"})
        self.browser = webdriver.Chrome(options=options, service=Service(chromedriver))
        self.resize(1366, 768)
        self.command(
            "Emulation.setEmulatedMedia",
            features=[{"name": "prefers-color-scheme", "value": theme}],
        )

    def submit(self, number, name, **properties):
        """Sends an unlabelled STIX indicator to the inbox with a TAXII client. The same `number` makes a new version."""
        at = "2026-01-14T06:00:00.000Z"
        indicator = {
            "type": "indicator",
            "spec_version": "2.1",
            "id": f"indicator--8e2e2d2b-17d4-4cbf-938f-{number:012}",
        }
        indicator |= {
            "created": at,
            "modified": at,
            "valid_from": at,
            "name": name,
            "pattern_type": "stix",
        }

        indicator |= {
            "pattern": f"[domain-name:value = 'bad{number}.example']",
            **properties,
        }
        with ApiRoot(f"{self.url}/api/ops/", user="desk", password=self.token) as root:
            inbox = next(it for it in root.collections if it.alias == "inbox")
            envelope = {"objects": [indicator]}
            return inbox.add_objects(envelope, wait_for_completion=False).id

    def command(self, name, **parameters):
        return self.browser.execute_cdp_cmd(name, parameters)

    def sign_in(self):
        self.browser.get(f"{self.url}/")
        self.find("#token").send_keys(self.token, Keys.ENTER)
        self.find("tr[data-id]")
        self.find(".attention[aria-busy=false]")

    def session_check(self):
        """Returns a function that tells whether the node still accepts the session that this tab has now."""
        token = json.loads(self.run("return sessionStorage.token"))
        cookies = self.command("Network.getAllCookies")["cookies"]
        headers = {
            "Vatra-Session": "1" if token == "cookie" else token,
            "Cookie": "; ".join(f"{it['name']}={it['value']}" for it in cookies),
        }

        def is_open():
            request = urllib.request.Request(f"{self.url}/api/v1/me", headers=headers)
            try:
                urllib.request.urlopen(request).close()
                return True
            except urllib.error.HTTPError:
                return False

        assert is_open()
        return is_open

    def go(self, view):
        self.run("location.hash = arguments[0]", view)

    def run(self, script, *arguments):
        return self.browser.execute_script(script, *arguments)

    def until(self, description, condition):
        """Polls `condition` and returns its first truthy result. Retries if an element is replaced meanwhile."""
        return wait_until(
            f"{description} at {self.url}",
            condition,
            retry_on=(WebDriverException, ApiError),
            explain=lambda: self.run("return document.body.innerText"),
        )

    def find(self, css, text=""):
        return self.until(
            f"{css} with {text!r}",
            lambda: next(
                (
                    found
                    for found in self.browser.find_elements(By.CSS_SELECTOR, css)
                    if text in found.text
                ),
                None,
            ),
        )

    def click(self, css, text=""):
        """Clicks an element. Retries if a live update replaces it first."""
        self.until(
            f"a click on {css} with {text!r}",
            lambda: self.find(css, text).click() or True,
        )

    def activate(self, css, text=""):
        """Presses Enter on a button. Unlike a click, that also works just after a live update has moved the button."""
        self.until(
            f"a key press on {css} with {text!r}",
            lambda: self.find(css, text).send_keys(Keys.ENTER) or True,
        )

    def choose_action(self, text):
        """Chooses an entry in the menu of the alert page."""
        self.until(f"the action {text!r}", lambda: text in self.actions())
        self.click("[popovertarget]")
        self.click("#alert-menu > *", text)

    def actions(self):
        """Returns the text of the actions of the alert page, including those in its menu."""
        return self.run("return document.querySelector('.actions')?.textContent ?? ''")

    def resize(self, width, height):
        self.command(
            "Emulation.setDeviceMetricsOverride",
            width=width,
            height=height,
            deviceScaleFactor=1,
            mobile=False,
        )

    def record_notifications(self):
        """Turns notifications on, and collects their text in `window.shown` instead of showing them."""
        self.run("""window.shown = [];
            window.Notification = class {
                static permission = 'granted';
                constructor(title, { body }) { shown.push(`${title} / ${body}`); }
                close() {}
            };
            localStorage.setItem('vatra.notify', 'on');""")

    def check_width(self, view):
        overflow = self.run(
            "return [...document.querySelectorAll('html, main, .scroll, .panel, dialog[open]')]"
            ".map(e => Math.max(0, e.getBoundingClientRect().left + e.scrollWidth - innerWidth, e.scrollWidth - e.clientWidth))"
        )
        assert not any(overflow), f"{view} is wider than the screen: {overflow}"

    def check_log(self):
        """Fails on script errors, missing messages and CSP violations. Ignores the browser's own log of 4xx responses."""
        logged = [
            entry["message"]
            for entry in self.browser.get_log("browser")
            if entry["level"] == "SEVERE"
        ]
        errors = [
            message for message in logged if "Failed to load resource" not in message
        ]
        assert not errors, errors

    def gone(self, css):
        self.until(
            f"removal of {css}",
            lambda: not self.browser.find_elements(By.CSS_SELECTOR, css),
        )

    def press(self, *keys):
        for key in keys:
            self.browser.switch_to.active_element.send_keys(key)

    def value(self, css):
        return self.run("return document.querySelector(arguments[0]).value", css)

    def check_accessibility(self, view):
        """Runs the automated WCAG checks of axe-core on the current page."""
        # Inject axe-core through the DevTools protocol, because the Content Security Policy blocks other scripts.
        if not self.run("return Boolean(window.axe)"):
            self.command("Runtime.evaluate", expression=AXE)

        response = self.command(
            "Runtime.evaluate",
            expression="axe.run(document, {resultTypes: ['violations']}).then(found => JSON.stringify(found.violations))",
            awaitPromise=True,
            returnByValue=True,
        )
        violations = [
            (item["id"], item["nodes"][0]["html"])
            for item in json.loads(response["result"]["value"])
        ]
        assert not violations, f"accessibility violations in {view}: {violations}"
