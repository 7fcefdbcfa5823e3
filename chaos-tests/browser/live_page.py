"""Checks that an open alert page equals a freshly loaded one after each of a random sequence of changes.

Usage: live_page.py BINARY BASE_PORT SEED CHROMIUM CHROMEDRIVER

UA's desk has its own sealed incident open, and LT and PL work on it too. Prints the steps.
"""

import contextlib
import itertools
import os
import random
import sys
import tempfile

from desk import Desk
from driver import Lab, wait_until

DRAFT = "We see the same on two gateways"

# The order of the members' rows is that of the first render, and some cells show the time that has passed.
PAGE_LINES = r"""
const text = document.querySelector('main').innerText;
return text.split(/[\n\t]/).map(line => line.trim()).filter(line => line && !/\bago\b|^now$/.test(line)).sort();
"""
ORDERED_TEXT = (
    "return [...document.querySelectorAll('main ol')].map(list => list.innerText)"
)
# Holds back each load that has the given indicator, until the test calls the function that it has added to `heldLoads`.
HOLD_LOADS = """
const [value] = arguments;
window.heldLoads = [];
window.directFetch = window.fetch;
window.fetch = async (url, options) => {
  const response = await directFetch(url, options);
  const isHeld = String(url).includes('/indicators') && (await response.clone().text()).includes(value);
  if (isHeld) await new Promise(release => heldLoads.push(release));
  return response;
};
"""
RELEASE_LOADS = "heldLoads.splice(0).forEach(release => release())"
CORRECT = '.indicators [aria-label^="Correct"]'

numbers = itertools.count()


def indicators(count):
    return [
        {"iid": f"i{number}", "value": f"moving{number}.example"}
        for number in itertools.islice(numbers, count)
    ]


def comment(node=None):
    node = node or choice(nodes)
    node.call("POST", f"{path}/comments", {"text": f"Finding {next(numbers)}"})


def edit():
    entry = {"at": "2026-01-05T03:00:00Z", "text": f"Step {next(numbers)}"}
    patch = {"title": f"Wiper {next(numbers)}", "timeline": [entry]}
    choice([ua, lt]).call("PATCH", path, patch)


def change_indicators():
    first = ua.get(f"{path}/indicators")["items"][0]["iid"]
    patch = {"indicators": {"remove": [first], "add": indicators(2)}}
    choice([ua, lt]).call("PATCH", path, patch)


def report_false_positive():
    first = ua.get(f"{path}/indicators")["items"][0]["iid"]
    sighting = {"id": f"s{next(numbers)}", "of": first, "kind": "false-positive"}
    ua.call("PUT", f"{path}/response", {"sightings": [sighting]})


def heal():
    cut = {"members": ["LT", "PL"], "seconds": 600, "reason": "Cable cut"}
    ua.call("POST", "/links/cut", cut)

    # The two titles conflict.
    for node in (ua, lt):
        node.call("PATCH", path, {"title": f"Wiper {next(numbers)}"})
    for node in nodes * 2:
        comment(node)
    ua.call("POST", "/links/heal")


def raise_label():
    ua.call("PATCH", path, {"tlp": "red"})


def quarantine():
    comment(pl)
    wait_for_replication()

    since = ua.get(path)["received_at"]
    ua.call("POST", "/quarantine/add", {"origin": "PL", "since": since})
    wait_until("the quarantine", lambda: "PL" not in ua.get(path).get("responses", {}))
    compare()

    comment(pl)
    ua.call("POST", "/quarantine/release", {"origin": "PL"})


def restart():
    ua.stop()
    comment(lt)
    ua.start()


def correct_indicator():
    """Checks that a correction succeeds although the last edit has not reloaded the indicators."""
    edit()
    wait_for_replication()
    compare()

    opened.activate(f"{CORRECT}:enabled")
    opened.click("dialog [type=checkbox]")
    opened.click("dialog button", "Save")
    opened.gone("dialog[open]")


def overtake_load():
    """Checks that a load is shown although a later change has overtaken it, and that its rows cannot be corrected."""
    (loaded,) = indicators(1)
    opened.run(HOLD_LOADS, loaded["value"])
    ua.call("PATCH", path, {"indicators": {"add": [loaded]}})
    opened.until("a load", lambda: opened.run("return heldLoads.length"))

    ua.call("PATCH", path, {"indicators": {"add": indicators(1)}})
    opened.find(".indicators h2", str(ua.get(path)["indicators_total"]))

    opened.run(RELEASE_LOADS)
    opened.find(".indicators tr", loaded["value"].replace(".", "[.]"))
    opened.find(".indicators .notice", "Loading")
    opened.gone(f"{CORRECT}:enabled")

    opened.run(f"window.fetch = directFetch; {RELEASE_LOADS}")


def wait_for_replication():
    wait_until(
        "equal digests",
        lambda: len({node.get("/status")["digest"] for node in nodes}) == 1,
    )


def compare():
    def content(desk):
        return desk.run(PAGE_LINES), desk.run(ORDERED_TEXT)

    def is_equal():
        # The reach and the attention list can change a little later, so each attempt loads the page again.
        fresh.go("#/board")
        fresh.gone("article.alert")
        fresh.go(f"#/alert/{incident}")
        fresh.find(".indicators tr", "moving")
        fresh.find(".history li")

        with contextlib.suppress(AssertionError):
            return wait_until("", lambda: content(opened) == content(fresh), seconds=2)

    def difference():
        (shown, _), (expected, _) = content(opened), content(fresh)
        return f"only one page has {set(shown) ^ set(expected)}"

    wait_until("equal pages", is_equal, explain=difference)
    assert opened.value("[name=comment]") == DRAFT


binary, base_port, seed, *browser = sys.argv[1:]
generator = random.Random(seed)
choice = generator.choice

with contextlib.ExitStack() as stack:
    os.chdir(stack.enter_context(tempfile.TemporaryDirectory()))
    lab = stack.enter_context(Lab(binary, int(base_port)))
    lab.create({"UA": 1, "LT": 1, "PL": 1})
    ua, lt, pl = nodes = list(lab.nodes.values())
    for node in nodes:
        node.start()

    sealing = {"tlp": "amber", "audience": ["@all"], "writers": ["UA", "LT"]}
    incident = ua.publish("Wiper", indicators=indicators(12), **sealing)
    path = f"/alerts/{incident}"
    wait_for_replication()

    opened, fresh = desks = [Desk(browser, ua.url, ua.token) for _ in range(2)]
    for desk in desks:
        stack.callback(desk.browser.quit)
        desk.sign_in()
    opened.go(f"#/alert/{incident}")
    opened.find(".history li")
    opened.find("[name=comment]").send_keys(DRAFT)

    steps = [comment, edit, change_indicators] * 2
    steps += [report_false_positive, correct_indicator, heal, raise_label]
    steps += [quarantine, restart, overtake_load]
    generator.shuffle(steps)
    for step in steps:
        print(step.__name__)
        step()
        wait_for_replication()
        compare()

    ua.call("POST", f"/erasures/{incident}", {"reason": "Personal data"})
    opened.find("main .empty")
    assert "Wiper" not in opened.run("return document.body.innerText")
    opened.check_log()
