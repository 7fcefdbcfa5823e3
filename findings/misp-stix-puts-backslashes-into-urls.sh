#!/bin/sh
# Component:  misp-stix 2.4.194, MISP's STIX converter (Python). Version 2026.10.12 no longer does this.
# Behaviour:  A URL attribute gets an escaped backslash before each "%". https://bad.example/a%20b is exported as
#             [url:value = 'https://bad.example/a\\%20b']
# Expected:   "%" is special only for LIKE (STIX 2.1, section 9.6.1). The pattern is valid but names another URL, so a
#             conforming consumer blocks nothing. Published bundles keep such patterns.
# Workaround: Remove a backslash that precedes "%" in a URL.
set -eu

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
python3 -m venv "$work"
"$work/bin/pip" install --quiet --disable-pip-version-check misp-stix==2.4.194 pymisp==2.4.194 setuptools==80.9.0

"$work/bin/python" - <<'PYTHON'
from misp_stix_converter import MISPtoSTIX21Parser

attribute = {
    "uuid": "7c1f0a52-3c0e-4f55-9a57-0d6a1f6f2b02",
    "type": "url",
    "category": "Network activity",
    "value": "https://bad.example/a%20b",
    "to_ids": True,
    "timestamp": "1790000000",
}
event = {
    "uuid": "7c1f0a52-3c0e-4f55-9a57-0d6a1f6f2b01",
    "info": "Example",
    "timestamp": "1790000000",
    "Orgc": {"name": "Example", "uuid": "7c1f0a52-3c0e-4f55-9a57-0d6a1f6f2b03"},
    "Attribute": [attribute],
}

parser = MISPtoSTIX21Parser()
parser.parse_misp_event({"Event": event})
[pattern] = [item.pattern for item in parser.stix_objects if item.type == "indicator"]

print(pattern)
assert pattern == r"[url:value = 'https://bad.example/a\\%20b']", "the behaviour has changed"
PYTHON
