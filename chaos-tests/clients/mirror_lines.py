"""Gives the Python mirror the interface of `vatra mirror`, so that the same tests cover both.

Usage: mirror_lines.py FILE [--name NAME] [--filter NAME=VALUE]... [--once]
"""

import argparse
import json
import os
import pathlib
import sys

sys.path.insert(0, str(pathlib.Path(__file__).parents[2] / "clients/python/src"))
from vatra import Mirror, Site

parser = argparse.ArgumentParser()
parser.add_argument("file")
parser.add_argument("--name")
parser.add_argument("--filter", action="append", default=[])
parser.add_argument("--once", action="store_true")
arguments = parser.parse_args()


def say(op, **fields):
    print(json.dumps({"op": op, **fields}), flush=True)


def put(record):
    say("put", id=record["id"], data=record)


filters = dict(it.split("=", 1) for it in arguments.filter)
mirror = Mirror(
    Site(os.environ["VATRA_API"].split(","), os.environ["VATRA_TOKEN"]),
    arguments.file,
    filters,
    put,
    lambda record_id: say("delete", id=record_id),
    name=arguments.name,
    on_call_update=lambda items: say("on-call", at=mirror.on_call_at, items=items),
)

saved = mirror.contacts if filters.get("record") == "contact" else mirror.alerts
for record in saved.values():
    put(record)

mirror.catch_up()
say("synced")
if not arguments.once:
    mirror.run()
