"""Tests that the console's forms lose no input, write once, and say beforehand what the node will do.

Usage: forms.py CHROMIUM CHROMEDRIVER URL TOKEN URL TOKEN

The nodes must belong to the members UA and LT, and be linked to each other and to PL. Prints nothing on success.
"""

import sys

from desk import Desk, Node
from selenium.webdriver.common.keys import Keys

NUMBERS = "+37055500100", "+37055500101", "+37055500102"
TLP_RED = "marking-definition--5e57c739-391a-4eb3-b6be-7d15ca92d5ed"

# The node receives the next note, but the page does not get the response.
LOSE_RESPONSE = """const send = fetch;
window.fetch = async (url, options) => {
    const response = await send(url, options);
    if (!url.endsWith('/duty/notes')) return response;
    window.fetch = send;
    throw new TypeError('lost');
};"""


def edit_as_lt(alert, **patch):
    """Edits an alert at LT, and waits until UA has the edit."""
    path = f"/alerts/{alert}"

    def has_same_version():
        return ua.get(path)["version"] == lt.get(path)["version"]

    ua.until("the alert at LT", has_same_version)
    lt.call("PATCH", path, patch)
    ua.until("the edit", has_same_version)


def notes():
    return ua.get("/duty")["notes"]


def edit_keeps_the_restriction_of_a_co_editor():
    ua.go(f"#/alert/{joint}/update")
    ua.click(".checkboxes label", "Encrypt at rest")
    edit_as_lt(joint, handling=["pap:red"])
    ua.click("button.send")
    ua.find(".notice", "Handling changed to “PAP:RED”")
    ua.check_accessibility("a merged edit")

    ua.click(".checkboxes label", "PAP:CLEAR")
    ua.find(".side .hint", "at most one PAP label")
    ua.click(".checkboxes label", "PAP:CLEAR")
    ua.click("button.send")
    ua.find(".alert header", "Encrypt at rest")
    assert set(ua.get(f"/alerts/{joint}")["handling"]) == {"encrypt-at-rest", "pap:red"}


def translation_survives_other_changes():
    def translate(title):
        ua.choose_action("Translate")
        ua.find("dialog [name=title]").send_keys(title)

    def save():
        ua.click("dialog button", "Save")

    ua.go(f"#/alert/{joint}")
    translate("Спільний")
    ua.find("dialog [name=language]").send_keys("uk")
    ua.browser.refresh()
    translate(" інцидент")
    assert set(ua.value("dialog [name=title]").split()) == {"Спільний", "інцидент"}

    edit_as_lt(joint, title="Joint incident, contained")
    save()
    ua.find("dialog .problem", "Not saved")
    ua.find("dialog .original", "contained")
    ua.check_accessibility("a translation of changed text")

    upload = f"/alerts/{joint}/attachments?name=log.txt"
    ua.send("POST", upload, b"A log", {"Content-Type": "text/plain"})
    save()
    ua.gone("dialog[open]")
    stored = ua.get(f"/alerts/{joint}")
    assert stored["attachments"] and not stored["translations"]["uk"].get("outdated")

    # A colleague corrects two fields, of which we have edited one.
    translate(" 2")
    edit_as_lt(joint, translations={"uk": {"title": "Інший", "body": "Виправлено"}})
    save()
    ua.find("dialog .clashes", "Інший")
    save()
    ua.gone("dialog[open]")
    merged = ua.get(f"/alerts/{joint}")["translations"]["uk"]
    assert merged["body"] == "Виправлено" and "2" in merged["title"]

    ua.click("[name=translation] [value=uk]")
    ua.find("h1", "інцидент")
    ua.check_accessibility("a chosen translation")
    ua.click("[name=translation] [value=en]")
    ua.find("h1", "Joint incident")


def assistance_can_be_withdrawn():
    ua.go(f"#/alert/{joint}")
    ua.click("#own-response summary")
    ua.click("#own-response [value=requested]")
    ua.find("[name=assistance_text]").send_keys("Generators")
    ua.browser.refresh()
    ua.find("#own-response button", "Send")
    ua.check_accessibility("the details of a response")
    ua.find("[name=note]").send_keys("Urgent", Keys.ENTER)
    ua.find(".responses", "Assistance requested: Generators")
    ua.gone("#own-response details[open]")
    assert ua.value("[name=note]") == ""

    ua.click("#own-response summary")
    ua.click("#own-response [value=none]")
    ua.activate("#own-response button", "Send")
    ua.until("no request", lambda: "requested" not in ua.find(".responses").text)


def note_does_not_inherit_the_previous_incident():
    ua.go("#/handover")
    ua.click(".notes button", "Add note")
    ua.find(".notes .field-error", "Enter a note")

    ua.click(".notes option", "Joint incident")
    ua.find(".notes .hint", "TLP:GREEN")
    for text in ("About the incident", "General"):
        ua.find(".notes textarea").send_keys(text)
        ua.click(".notes button", "Add note")
        ua.find(".handover .detail", text)
        ua.find(".notes .hint", "TLP:AMBER")

    filed = [(note.get("alert"), note["tlp"]) for note in notes()]
    assert filed == [(joint, "green"), (None, "amber")], filed


def readdress_names_what_it_leaves_out():
    sealing = {"tlp": "amber", "audience": ["LT"], "writers": ["UA", "LT"]}
    alert = ua.publish("Sealed incident", **sealing)
    edit_as_lt(alert, instruction="Disconnect the gateways")

    ua.go(f"#/alert/{alert}")
    ua.find(".todo", "Disconnect")
    ua.choose_action("Change recipients")
    ua.click("dialog label", "PL")
    ua.find("dialog .preview", "will be left out of: Instructions")
    ua.check_accessibility("the preview of a readdress")
    assert ua.get(f"/alerts/{alert}")["status"] == "active", "a preview writes nothing"

    ua.click("dialog button", "Replace alert")
    ua.find(".alert header .sealed", "LT PL UA")
    ua.gone(".todo")


def restricted_update_of_an_open_alert_has_a_way_forward():
    first = ua.submit(1, "Phishing domain")
    body = {"unlabelled_tlp": "green"}
    (alert,) = ua.call("POST", f"/inbox/{first}/release", body)["alerts"]
    update = ua.submit(
        1,
        "Phishing by an insider",
        modified="2026-01-15T06:00:00.000Z",
        object_marking_refs=[TLP_RED],
    )

    ua.go(f"#/inbox/{update}")
    ua.find(".inbox .preview", "cannot update an alert that all members can read")
    ua.check_accessibility("a refused release")
    ua.click(".inbox button", "Copy into a new alert")
    ua.click("[data-field=audience] label", "LT")
    ua.click("button.send")
    ua.click("dialog button", "Send alert")

    ua.find(".alert header", "TLP:RED")
    ua.find(".indicators tr", "bad1[.]example")
    ua.find(".related li", "Phishing domain")
    assert ua.get(f"/alerts/{alert}")["title"] == "Phishing domain"


def new_alert_is_checked_before_it_is_sent():
    ua.go("#/publish")
    ua.find("[name=title]").send_keys("Loader")
    for choice in ("Minor", "TLP:GREEN", "Energy", "PAP:AMBER"):
        ua.click(".fields :is(.choice, .checkboxes) label", choice)
    ua.find("[name=countries]").send_keys("XX9")
    ua.find(".side .preview", "would refuse")

    ua.find("[name=pasted]").send_keys("203.0.113.7")
    ua.click(".paste button", "Preview")
    ua.click(".review button", "Add 1 value")
    ua.find(".side .preview", "Not blocked: because of PAP:AMBER")
    ua.check_accessibility("the preview of an alert")


def draft_names_lost_files_and_accepts_a_reference():
    ua.find("[type=file]").send_keys(__file__)
    ua.find(".files li", "forms.py")

    # The prompt before a reload would block the driver.
    ua.run("BeforeUnloadEvent.prototype.preventDefault = () => {}")
    ua.browser.refresh()
    ua.find(".publish .stale", "Attach them again: forms.py")

    ua.find("[name=countries]").send_keys(Keys.CONTROL, "a", Keys.NULL, "LT")
    ua.click(".publish summary")
    code = ua.get(f"/alerts/{joint}")["code"]
    ua.find("[name=related]").send_keys(code, Keys.CONTROL, Keys.ENTER)
    ua.find(".related li", "Joint incident")


def ended_alert_offers_only_what_the_node_accepts():
    indicators = [{"value": "a.example", "comment": "C2"}, {"value": "b.example"}]
    sealing = {"tlp": "amber", "audience": ["LT"]}
    alert = ua.publish("Two domains", indicators=indicators, **sealing)
    ua.go(f"#/alert/{alert}")
    ua.activate('[aria-label="Correct: b[.]example"]:enabled')
    ua.find("dialog textarea").send_keys(Keys.CONTROL, "a", Keys.NULL, "A[.]example")
    ua.click("dialog button", "Save")
    ua.find("dialog .field-error", "Another row")
    ua.click("dialog button", "Back")

    ua.call("POST", f"/alerts/{alert}/resolve", {"reason": "Sinkholed"})
    ua.find(".warnings", "Reason: Sinkholed")
    ua.gone('[aria-label^="Correct"]')
    assert "Translate" not in ua.actions()
    assert not ua.find(".picker").is_displayed()

    ua.choose_action("Raise the label")
    ua.click(".choice label", "TLP:RED")
    assert not ua.find("[name=title]").is_displayed()
    ua.check_accessibility("the label of an ended alert")
    ua.click("button.send")
    ua.find(".alert header", "TLP:RED")


def removal_of_an_officer_names_their_shifts():
    officer = ua.call("POST", "/contacts", {"name": "Olena"})["id"]
    period = {"from": "2020-01-01T00:00:00Z", "to": "2099-01-01T00:00:00Z"}
    shifts = [{"id": "s1", "person": officer, **period}]
    ua.call("POST", "/contacts", {"name": "Our desk", "shifts": shifts})

    ua.go("#/roster")
    ua.find(".contacts li", "1 shift")
    ua.click('[aria-label="Remove: Olena"]')
    ua.find("dialog .notice", "1 current or coming shift will put nobody on call")
    ua.check_accessibility("the removal of an officer")
    ua.click("dialog button", "Back")


def repeated_call_is_recorded_once():
    cut = {"members": ["LT", "PL"], "seconds": 300, "reason": "test"}
    ua.call("POST", "/links/cut", cut)
    alert = ua.publish("Dam breached", severity="extreme")
    ua.go("#/handover")
    ua.find(".handover .notice", ua.get(f"/alerts/{alert}")["code"])
    ua.find(".handover .notice", NUMBERS[0])

    ua.click(".notes option", "No answer from LT")
    ua.find(".notes .covered", "Dam breached")
    ua.run(LOSE_RESPONSE)
    ua.activate(".notes button", "Add note")
    ua.find(".notes .problem", "Send it again")
    ua.check_accessibility("a note about a call")

    ua.browser.refresh()
    ua.find(".notes .covered", "Dam breached")
    ua.run(
        "const form = document.querySelector('.notes form'); form.requestSubmit(); form.requestSubmit()"
    )
    ua.gone(".notes .covered")

    assert len([note for note in notes() if note.get("call")]) == 1
    ua.find(".handover .notice", NUMBERS[1])
    ua.find(".handover .notice", "Unanswered calls: 1")


def error_is_at_its_field_in_the_language_of_the_user():
    ua.click("#language")
    ua.find("html[lang^=uk] nav")
    ua.go(f"#/alert/{joint}/update")
    ua.find("[name=countries]").send_keys("XX9", Keys.CONTROL, Keys.ENTER)
    error = ua.find("[data-field=countries] .problem", "Введіть дволітерні коди країн")
    assert "country" not in error.text
    ua.check_accessibility("an invalid field")


ua = Desk(sys.argv[1:3], *sys.argv[3:5])
lt = Node(*sys.argv[5:7])

try:
    desk = {"name": "Duty desk", "role": "duty-officer", "tlp": "green"}
    lt.call("POST", "/contacts", desk | {"phones": [{"number": it} for it in NUMBERS]})
    joint = ua.publish("Joint incident", lang="en", writers=["UA", "LT"])
    ua.sign_in()

    edit_keeps_the_restriction_of_a_co_editor()
    translation_survives_other_changes()
    assistance_can_be_withdrawn()
    note_does_not_inherit_the_previous_incident()
    readdress_names_what_it_leaves_out()
    restricted_update_of_an_open_alert_has_a_way_forward()
    new_alert_is_checked_before_it_is_sent()
    draft_names_lost_files_and_accepts_a_reference()
    ended_alert_offers_only_what_the_node_accepts()
    removal_of_an_officer_names_their_shifts()
    repeated_call_is_recorded_once()
    error_is_at_its_field_in_the_language_of_the_user()
    ua.check_log()
finally:
    ua.browser.quit()
