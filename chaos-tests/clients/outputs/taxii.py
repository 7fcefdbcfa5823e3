"""Tests the TAXII server with taxii2-client, stix2, stix2-validator, misp-stix and simulated pollers, and against medallion."""

import json
import logging
import pathlib
import random

import medallion
import stix2
import stix2validator
from misp_stix_converter import ExternalSTIX2toMISPParser
from node import FULL, TOKEN, URL, send, call, publish, token, vatra
from taxii2client.v21 import Server, as_pages

logging.disable(logging.CRITICAL)
TAXII = "application/taxii+json;version=2.1"
ALERTS = "/api/ops/collections/alerts/"
INBOX = "/api/ops/collections/inbox/"


def collections(password=TOKEN):
    return {
        item.alias: item
        for item in Server(
            f"{URL}/taxii2/", user="any", password=password
        ).default.collections
    }


def fetch_all(alias):
    pages = as_pages(collections()[alias].get_objects, per_request=7)
    objects = list(
        {item["id"]: item for page in pages for item in page["objects"]}.values()
    )
    for item in objects:
        stix2.parse(json.dumps(item), allow_custom=False)
        result = stix2validator.validate_instance(
            item, stix2validator.ValidationOptions(version="2.1")
        )
        assert result.is_valid, (item, [str(error) for error in result.errors])

    return objects


def blocked_by_misp(objects):
    reader = ExternalSTIX2toMISPParser()
    reader.load_stix_bundle(stix2.v21.Bundle(objects=json.loads(json.dumps(objects))))
    reader.parse_stix_bundle()

    event = reader.misp_event
    assert "tlp:green" in [tag.name for tag in event.tags], event.tags
    return {
        item.value
        for item in event.attributes
        + [item for part in event.objects for item in part.attributes]
        if item.to_ids
    }


def stix_tools_parse_every_collection():
    alert = publish(**FULL)
    sightings = [
        {"id": "s1", "of": "a", "count": 3, "kind": "seen"},
        {"id": "s2", "of": "c", "kind": "false-positive"},
    ]
    call(
        "PUT",
        f"/alerts/{alert}/response",
        {"acknowledged": {"by": "Desk"}, "agreement": "agree", "sightings": sightings},
    )
    call(
        "POST",
        "/contacts",
        {
            "name": "Duty desk",
            "role": "duty-officer",
            "emails": [{"address": "duty@cert.example"}],
        },
    )

    for alias, last in (
        ("responses", "opinion"),
        ("sightings", "sighting"),
        ("roster", "identity"),
    ):
        assert fetch_all(alias)[-1]["type"] == last

    assert "203.0.113.7" in blocked_by_misp(fetch_all("alerts"))
    call("POST", f"/alerts/{alert}/cancel", {})
    assert all(
        value.endswith(".invalid") for value in blocked_by_misp(fetch_all("alerts"))
    )


def responses_match_medallion():
    """Compares both servers on the same objects. A third column gives medallion's status where it differs from Vatra's."""

    def compared(page):
        return [
            item
            for item in page.get("objects", [])
            if not item["id"].startswith("extension-definition")
        ]

    objects = compared(send("GET", ALERTS + "objects/").json())
    manifest = compared(send("GET", ALERTS + "manifest/").json())

    # medallion needs a timestamp in every object, but observables have none.
    objects = [
        item if "created" in item else item | {"modified": entry["version"]}
        for item, entry in zip(objects, manifest)
    ]
    collection = send("GET", ALERTS).json() | {"objects": objects, "manifest": manifest}
    root = {
        "information": send("GET", "/api/ops/").json(),
        "status": [],
        "collections": [collection],
    }
    pathlib.Path("data.json").write_text(
        json.dumps({"/discovery": {"title": "Oracle"}, "ops": root})
    )

    backend = {
        "module": "medallion.backends.memory_backend",
        "module_class": "MemoryBackend",
        "filename": "data.json",
    }
    pathlib.Path("oracle.json").write_text(
        json.dumps(
            {"backend": backend, "users": {"a": "b"}, "taxii": {"max_page_size": 99}}
        )
    )
    oracle = medallion.load_app("oracle.json").test_client()
    oracle.application.handle_exception = lambda _: oracle.application.make_response(
        ({}, 500)
    )
    [report] = [item for item in objects if item["type"] == "report"]
    cases = [
        ("objects/", 200),
        ("manifest/", 200),
        ("objects/?limit=3", 200),
        ("objects/?limit=5000", 200),
        ("objects/?match[type]=indicator,report", 200),
        ("objects/?match[type]=none", 200),
        (f"objects/?match[id]={report['id']}", 200),
        (f"objects/{report['id']}/", 200),
        (f"objects/{report['created_by_ref']}/", 200),
        (f"objects/{report['id']}/versions/", 200),
        (f"objects/?added_after={manifest[5]['date_added']}", 200),
        ("objects/?match[other]=1", 200),
        ("objects/?match[version]=all", 200),
        (f"objects/?match[version]={report['modified']}", 200),
        ("objects/?match[spec_version]=2.0", 200),
        (f"objects/report--{collection['id']}/", 404),
        ("objects/?limit=0", 400),
        ("objects/?limit=x", 400),
        ("objects/?next=x", 400),
        ("objects/?added_after=yesterday", 400, 500),
        ("objects/?match[version]=all,last", 400, 200),
        ("objects/?match[type]=a&match[type]=b", 400, 200),
    ]

    def summary(page):
        return (
            sorted(item["id"] for item in compared(page)),
            page.get("versions"),
            page.get("more", False),
        )

    differences = []
    for path, *statuses in cases:
        ours = send("GET", ALERTS + path)
        theirs = oracle.get(
            f"/ops/collections/{collection['id']}/{path}",
            auth=("a", "b"),
            headers={"Accept": TAXII},
        )
        if [ours.status_code, theirs.status_code] != [statuses[0], statuses[-1]] or (
            statuses == [200] and summary(ours.json()) != summary(theirs.json)
        ):
            differences.append(
                (
                    path,
                    ours.status_code,
                    theirs.status_code,
                    summary(ours.json()),
                    summary(theirs.json),
                )
            )

    assert not differences, differences


def invalid_requests_return_standard_errors():
    envelope = {"Content-Type": TAXII}
    cases = [
        ("GET", "/taxii2/", {"Authorization": "Basic eDp5"}, None, 401),
        ("POST", "/taxii2/", {}, None, 405),
        ("GET", "/taxii2/", {"Accept": "application/json"}, None, 406),
        (
            "GET",
            "/taxii2/",
            {"Accept": "application/taxii+json;version=2.0"},
            None,
            406,
        ),
        ("GET", "/api/ops/status/none/", {}, None, 404),
        ("GET", "/api/ops/collections/none/", {}, None, 404),
        ("GET", "/api/exercise/collections/alerts/objects/", {}, None, 403),
        ("GET", ALERTS + "objects/?limit=-1", {}, None, 400),
        ("GET", INBOX + "objects/", {}, None, 403),
        ("POST", ALERTS + "objects/", envelope, "{}", 403),
        ("DELETE", ALERTS + "objects/x/", {}, None, 403),
        ("DELETE", INBOX + "objects/x/", {}, None, 403),
        ("POST", INBOX + "objects/", {"Content-Type": "application/json"}, "{}", 415),
        ("POST", INBOX + "objects/", envelope, "{", 400),
        ("POST", INBOX + "objects/", envelope, '{"objects": [1]}', 422),
        ("POST", INBOX + "objects/", envelope, '{"objects": []}', 422),
        (
            "POST",
            INBOX + "objects/",
            envelope,
            " " * (send("GET", "/api/ops/").json()["max_content_length"] + 1),
            413,
        ),
    ]
    for method, path, headers, body, status in cases:
        response = send(method, path, headers=headers, data=body)
        assert (response.status_code, response.headers["Content-Type"]) == (
            status,
            TAXII,
        ), (method, path, response.text)
        assert response.json()["title"] and response.json()["http_status"] == str(
            status
        )

    assert (
        send("GET", ALERTS + "objects?limit=1").headers["Location"]
        == ALERTS + "objects/?limit=1"
    )
    assert call("GET", "/inbox")["items"] == []


def inbox_submissions_require_manual_release():
    inbox = collections(token("tool", "clear"))["inbox"]
    indicator = stix2.v21.Indicator(
        pattern="[domain-name:value = 'sent.example']", pattern_type="stix"
    )
    report = stix2.v21.Report(
        name="From a tool", published="2026-03-04T05:06:07Z", object_refs=[indicator.id]
    )

    def submit(*objects):
        return inbox.add_objects(
            {"objects": [json.loads(item.serialize()) for item in objects]},
            wait_for_completion=False,
        )

    status = submit(indicator, report)
    assert (status.status, status.pending_count, submit(indicator, report).id) == (
        "pending",
        2,
        status.id,
    )
    assert "From a tool" in vatra("inbox", "list") and "sent.example" in vatra(
        "inbox", "show", status.id[:8]
    )
    assert "--unlabelled-tlp" in vatra("inbox", "release", status.id, code=1)
    assert call("GET", "/alerts?text=From+a+tool")["total"] == 0

    alert = vatra("inbox", "release", status.id, "--unlabelled-tlp", "green").split()[
        -1
    ]
    status.refresh()
    assert (
        status.status,
        status.success_count,
        call("GET", f"/alerts/{alert}")["title"],
    ) == ("complete", 2, "From a tool")

    status = submit(indicator, report.new_version(name="Nonsense"))
    assert "different audience" in vatra(
        "inbox", "release", status.id, "--to", "LT", code=1
    )

    vatra("inbox", "reject", status.id, "--reason", "not ours")
    status.refresh()
    assert "not ours" in status.failures[0]["message"]

    vatra("inbox", "release", submit(report.revoke()).id)
    assert call("GET", f"/alerts/{alert}")["status"] == "cancelled"


class Poller:
    """Simulated TAXII client. Fetches one page per poll, keeps the newest version of each object, and fails on dangling references.

    Strategies: `opencti` follows `next`, then polls from the last date_added, truncated to milliseconds. `dates` ignores
    `next`. `modified` uses the newest `modified` as `added_after`.
    """

    def __init__(self, strategy, limit):
        self.strategy = strategy
        self.query = {"limit": limit}
        self.objects = {}

    def poll(self):
        response = send("GET", ALERTS + "objects/", params=self.query)
        page = response.json()
        for item in page.get("objects", []):
            for field, value in item.items():
                assert (
                    not field.endswith(("_ref", "_refs"))
                    or set(value if field[-1] == "s" else [value])
                    <= self.objects.keys()
                )

            if (
                item["id"] not in self.objects
                or "created" not in item
                or item.get("modified", "")
                > self.objects[item["id"]].get("modified", "")
            ):
                self.objects[item["id"]] = item

        self.query["next"] = page.get("next") if self.strategy != "dates" else None
        if page and not self.query["next"]:
            last = response.headers["X-TAXII-Date-Added-Last"]
            dates = {
                "opencti": last[:23] + "Z",
                "dates": last,
                "modified": page["objects"][-1].get("modified"),
            }
            self.query["added_after"] = dates[self.strategy]

        return page.get("more")

    def finish(self):
        assert any(not self.poll() for _ in range(2000)), "pagination did not terminate"
        return self.objects


def pollers_converge_during_concurrent_writes():
    rng = random.Random(1)
    alerts = []
    pollers = [
        Poller(strategy, limit)
        for strategy in ("opencti", "dates", "modified")
        for limit in (37, 400)
    ]

    for step in range(60):
        if step == 30:
            publish(
                indicators=[
                    {"iid": f"i{n}", "type": "domain", "value": f"{n}.large.example"}
                    for n in range(1100)
                ]
            )
        elif step < 3 or rng.random() < 0.5:
            alerts.append(publish(**FULL))
        else:
            call(
                "PATCH",
                f"/alerts/{rng.choice(alerts)}",
                {
                    "title": f"Step {step}",
                    "indicators": {"remove": [rng.choice("abc")]},
                },
            )

        for poller in rng.sample(pollers, 3):
            poller.poll()

    expected = Poller("dates", 1000).finish()
    assert (
        sum(
            item.get("name", "").endswith(".large.example")
            for item in expected.values()
        )
        == 1100
    )

    for poller in pollers:
        # STIX cannot withdraw an observable, so a poller keeps those of removed context values.
        assert {
            key: item
            for key, item in poller.finish().items()
            if "created" in item or key in expected
        } == expected


stix_tools_parse_every_collection()
responses_match_medallion()
invalid_requests_return_standard_errors()
inbox_submissions_require_manual_release()
pollers_converge_during_concurrent_writes()
