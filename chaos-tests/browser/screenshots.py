"""Takes the documentation's screenshots while `vatra lab demo` pauses between its scenes. Run by `make screenshots`.

Usage: screenshots.py VATRA OUTPUT_DIRECTORY
"""

import pathlib
import re
import shutil
import subprocess
import sys

from desk import Desk

# The pages that are shown during the partition: name, height, and an element that appears when the page has loaded.
PAGES = [
    ("mesh", 530, "main tbody tr"),
    ("roster", 660, ".contacts li"),
    ("handover", 660, ".handover li"),
    ("board", 600, "tr[data-id]"),
]


def next_pause(demo):
    """Reads the demo's output up to its next pause. Returns the number of the scene and LT's sign-in link."""
    for line in demo.stdout:
        if heading := re.match(r"(\d+)\. ", line):
            scene = int(heading[1])
        elif line.startswith("lt-1 "):
            link = line.split()[-1]
        elif "Press Enter" in line:
            return scene, link

    sys.exit("the demo ended before the last screenshot")


def play_until(demo, last_scene):
    """Plays the demo to the end of `last_scene`, and returns LT's sign-in link."""
    while True:
        scene, link = next_pause(demo)
        if scene == last_scene:
            return link
        resume(demo)


def resume(demo):
    print(file=demo.stdin, flush=True)


def capture_sealed(desk, directory):
    """Publishes an alert that PL only relays, with the console's own session."""
    draft = {
        "kind": "threat",
        "title": "Stolen credentials of a grid operator offered for sale",
        "instruction": "Check your operators for unusual VPN logins.",
        "severity": "severe",
        "sectors": ["energy"],
        "tlp": "amber",
        "audience": ["UA"],
    }
    desk.run(
        """const api = new URL('lib/api.js', document.querySelector('script[type=module]').src);
        import(api).then(({ request }) => request('POST', '/alerts', { body: arguments[0] }));""",
        draft,
    )

    desk.resize(1366, 700)
    desk.go("#/board")
    desk.click("tr[data-id]", "Stolen credentials")
    desk.find("main", "Relayed encrypted")
    desk.find("main", "Delivered to 1 of 1")
    desk.browser.save_screenshot(directory / "console-sealed.png")


def capture(demo, desk, directory):
    desk.resize(1366, 540)
    desk.browser.get(play_until(demo, 3))
    desk.find("tr[data-id]", "Second wiper")
    desk.find(".attention", "+380")
    desk.find(".attention button:not([aria-disabled])", "No answer")
    desk.browser.save_screenshot(directory / "demo-partition.png")

    for page, height, ready in PAGES:
        desk.resize(1366, height)
        desk.go(f"#/{page}")
        desk.find(ready)
        desk.browser.save_screenshot(directory / f"console-{page}.png")

    resume(demo)
    play_until(demo, 5)
    desk.resize(1366, 700)
    desk.click("tr[data-id]", "Wiper attack")
    desk.find("main", "three regional grid operators")
    desk.until("the end of the drill", lambda: "DRILL" not in desk.find("body").text)
    desk.browser.save_screenshot(directory / "demo-conflict.png")

    desk.resize(1366, 1300)
    desk.browser.save_screenshot(directory / "console-alert.png")

    capture_sealed(desk, directory)
    desk.check_log()
    resume(demo)


def main():
    vatra = sys.argv[1]
    directory = pathlib.Path(sys.argv[2])
    browser = [shutil.which(name) for name in ("chromium", "chromedriver")]
    if None in browser:
        sys.exit("chromium and chromedriver must be on the PATH")

    desk = Desk(browser, url=None, token=None)
    with (
        desk.browser,
        subprocess.Popen(
            [vatra, "lab", "demo", "--pause"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            encoding="utf-8",
        ) as demo,
    ):
        capture(demo, desk, directory)
        demo.communicate()

    sys.exit(demo.returncode)


if __name__ == "__main__":
    main()
