"""Rebuilds misp-warninglists.jsonl.zst from a wheel of pymispwarninglists. Needs the zstd program.

Usage: update.py WHEEL
"""

import json
import pathlib
import subprocess
import sys
import zipfile

LISTS = [
    "tranco10k",
    "cisco_top10k",
    "google",
    "microsoft",
    "microsoft-office365",
    "public-dns-v4",
    "public-dns-v6",
    "akamai",
    "cloudflare",
    "fastly",
]

lines = []
with zipfile.ZipFile(sys.argv[1]) as wheel:
    for name in LISTS:
        path = f"pymispwarninglists/data/misp-warninglists/lists/{name}/list.json"
        lines.append(json.dumps(json.loads(wheel.read(path)), separators=(",", ":")))

target = pathlib.Path(__file__).with_name("misp-warninglists.jsonl.zst")
text = "\n".join(lines).encode()
command = ["zstd", "-19", "--force", f"--stream-size={len(text)}", "-o", target]
subprocess.run(command, input=text, check=True)
