"""Benchmarks the console in a real browser and prints the results as one JSON object.

Usage: console_speed.py arrivals|start CHROMIUM CHROMEDRIVER URL TOKEN URL TOKEN

Both modes open the console of the first node.
- `arrivals` publishes alerts on the second node. It measures the latency from each publish response until the row appears, in
  milliseconds, and the CPU load that an open console adds to its node, in percent of one core.
- `start` measures the time from a page reload until the first row appears, in milliseconds.
"""

import json
import re
import sys
import time
import urllib.request

from desk import Desk, Node

ALERTS = 50
PAUSE_SECONDS = 0.3
RELOADS = 7
IDLE_SECONDS = 20

mode, *browser = sys.argv[1:4]
ua = Desk(browser, *sys.argv[4:6])
lt = Node(*sys.argv[6:8])


def cpu_seconds():
    with urllib.request.urlopen(
        urllib.request.Request(
            f"{ua.url}/metrics", headers={"Authorization": f"Bearer {ua.token}"}
        )
    ) as response:
        return float(
            re.search(
                r"^process_cpu_seconds_total (\S+)$", response.read().decode(), re.M
            )[1]
        )


def load():
    """Measures the node's CPU usage, in percent of one core."""
    before = cpu_seconds()
    time.sleep(IDLE_SECONDS)
    return (cpu_seconds() - before) / IDLE_SECONDS * 100


def arrivals():
    ua.run("""window.shown = {};
        new MutationObserver(() => {
            for (const row of document.querySelectorAll('tr[data-id]')) {
                shown[row.dataset.id] ??= performance.timeOrigin + performance.now();
            }
        }).observe(document.documentElement, {childList: true, subtree: true});""")
    samples = []
    for number in range(ALERTS):
        alert_id = lt.publish(f"Line {number} tripped", severity="extreme")
        acknowledged = time.time() * 1000
        shown = ua.until(
            f"row of {alert_id}", lambda: ua.run("return shown[arguments[0]]", alert_id)
        )
        samples.append(max(0, shown - acknowledged))
        time.sleep(PAUSE_SECONDS)

    return samples


def start():
    ua.command(
        "Page.addScriptToEvaluateOnNewDocument",
        source="""new MutationObserver(() => {
            if (document.querySelector('tr[data-id]')) window.firstRow ??= performance.now();
        }).observe(document, {childList: true, subtree: true});""",
    )
    samples = []
    for _ in range(RELOADS):
        ua.browser.refresh()
        samples.append(ua.until("first row", lambda: ua.run("return window.firstRow")))

    return samples


try:
    ua.sign_in()
    if mode == "start":
        print(json.dumps({"start_ms": start()}))
    else:
        samples = arrivals()
        load_with_console = load()
        ua.browser.quit()
        print(
            json.dumps(
                {"arrivals_ms": samples, "load_percent": load_with_console - load()}
            )
        )
finally:
    ua.browser.quit()
