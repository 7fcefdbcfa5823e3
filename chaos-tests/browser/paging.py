"""Tests what a pager receives while an officer records telephone calls in the console.

Usage: paging.py BINARY BASE_PORT CHROMIUM CHROMEDRIVER

Prints nothing on success.
"""

import contextlib
import http.server
import os
import queue
import sys
import tempfile
import threading

from desk import Desk
from driver import TIMEOUT_SECONDS, ApiError, Lab, Node, wait_until

DESK = "+37055500100"
CRISIS = "+88165550121"
# The pause after a call. A call counts for eight times as long.
PAUSE_SECONDS = 15
OPENED = "vatra.attention.opened"
CLOSED = "vatra.attention.closed"

events = queue.Queue()


class Pager(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        events.put(self.rfile.read(int(self.headers["Content-Length"])).decode())
        self.send_response(204)
        self.end_headers()

    def log_message(self, *_):
        pass


def next_event(*texts):
    """Waits for the next event, which must have all `texts`."""
    event = events.get(timeout=PAUSE_SECONDS + TIMEOUT_SECONDS)
    assert all(text in event for text in texts), event


def open_calls():
    items = ua.get("/attention")["items"]
    return [call for item in items for call in item.get("calls", [])]


def no_answer_moves_on_although_nothing_is_undelivered():
    desk.go("#/roster")
    desk.find(".callnow .big", DESK)
    desk.activate(".callnow button", "No answer")
    desk.find(".callnow .big", CRISIS)
    desk.find(".callnow", "Unanswered calls: 1")
    desk.check_accessibility("the callout of a member")


def pages_resume_with_the_next_number():
    alert = ua.publish("Dam breached", severity="extreme")
    next_event(OPENED, "Not delivered to LT")

    # Otherwise, PL's silence would page too.
    wait_until("the alert", lambda: pl.get(f"/alerts/{alert}"), retry_on=ApiError)
    pl.call("PUT", f"/alerts/{alert}/response", {"acknowledged": {"by": "desk"}})

    desk.go("#/board")
    desk.find(".call-row", DESK)
    desk.activate(".call-row button", "No answer")
    desk.find(".attention", "Pages resume")
    next_event(CLOSED, "The call is still to be made")
    next_event(OPENED, "Not delivered to LT")
    desk.find(".call-row", CRISIS)


def answered_call_ends_the_pages():
    desk.go("#/roster")
    desk.find(".callnow .big", CRISIS)
    desk.activate(".callnow button", "Reached")
    desk.find("dialog", "Dam breached")
    desk.click("dialog button.primary")
    next_event(CLOSED, "The call was recorded")
    wait_until("the end of the calls", lambda: not open_calls())


def notes_name_the_number_as_it_was():
    lt.start()
    lt.call("PATCH", f"/contacts/{crisis}", {"phones": [{"number": "+88165550999"}]})
    desk.find("tr[data-member=LT]", "+88165550999")

    desk.go("#/handover")
    desk.find(".handover", f"No answer from LT · Duty desk, {DESK}")
    desk.find(".handover", f"Reached LT by phone · Crisis centre, {CRISIS}")

    desk.click(".notes option", "Reached LT")
    desk.click(".notes option", "+88165550999")
    desk.check_accessibility("a note about a call")
    desk.click(".notes button", "Add note")
    desk.find(".notes .detail", "Crisis centre, +88165550999")


def note_hides_a_contact_above_the_clearance_of_its_reader():
    lt.call("PATCH", f"/contacts/{crisis}", {"tlp": "red"})
    wait_until("the label", lambda: ua.get(f"/contacts/{crisis}")["tlp"] == "red")
    assert ua.get("/duty")["tlp"] == "red"

    reader = Node(ua.url, ua.add_subscriber("reader", "--tlp", "amber"))
    notes = desk.until("the token", lambda: reader.get("/duty"))["notes"]
    names = [note.get("called", {}).get("name") for note in notes]
    assert names == ["Duty desk", "Duty desk", None, None], notes


def add_contact(name, role, number):
    contact = {"name": name, "role": role, "party": "team", "audience": ["UA"]}
    contact["phones"] = [{"number": number}]
    return lt.call("POST", "/contacts", contact)["id"]


binary, base_port, *browser = sys.argv[1:]

with contextlib.ExitStack() as stack:
    pager = stack.enter_context(http.server.HTTPServer(("127.0.0.1", 0), Pager))
    threading.Thread(target=pager.serve_forever, daemon=True).start()
    stack.callback(pager.shutdown)

    os.chdir(stack.enter_context(tempfile.TemporaryDirectory()))
    lab = stack.enter_context(Lab(binary, int(base_port)))
    lab.create({"UA": 1, "LT": 1, "PL": 1})
    ua, lt, pl = lab.nodes.values()
    with open(ua.dir / "node.toml", "a") as file:
        file.write(f"\n[attention]\nflash_deadline_s = {PAUSE_SECONDS}\n")
    for node in (ua, lt, pl):
        node.start()

    add_contact("Duty desk", "duty-officer", DESK)
    crisis = add_contact("Crisis centre", "crisis", CRISIS)
    lt.publish("First alert", severity="minor")

    desk = Desk(browser, ua.url, ua.token)
    stack.callback(desk.browser.quit)
    desk.sign_in()

    url = f"http://127.0.0.1:{pager.server_port}/"
    sink = ["webhook", "pager", "--url", url, "--allow-private"]
    ua.cli("sink", "add", *sink, "--attention", "urgent")
    desk.until("the contacts", lambda: ua.get(f"/contacts/{crisis}"))
    lt.stop()

    no_answer_moves_on_although_nothing_is_undelivered()
    pages_resume_with_the_next_number()
    answered_call_ends_the_pages()
    notes_name_the_number_as_it_was()
    note_hides_a_contact_above_the_clearance_of_its_reader()
    desk.check_log()
