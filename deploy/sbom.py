#!/usr/bin/env python3
"""Lists the crates linked into `vatra` and `vatra-chaos`, using Cargo.lock and the crates' manifests.

deploy/sbom.py sbom VERSION     print a CycloneDX 1.6 JSON SBOM, timestamped with SOURCE_DATE_EPOCH
deploy/sbom.py licences         print the third-party crates and their licence texts
"""

import json
import os
import re
import subprocess
import sys
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent


def run(*command):
    return subprocess.run(
        command, cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True
    ).stdout


def linked_crates():
    """Returns the linked crates by ID, and the dependencies of each. Excludes build and test dependencies."""
    host = re.search(r"^host: (.+)$", run("rustc", "-vV"), re.M)[1]
    tree = run(
        "cargo",
        "tree",
        "--locked",
        "--package=vatra",
        "--package=chaos-tests",
        "--edges=normal,no-proc-macro",
        "--prefix=none",
    )

    linked = {tuple(line.split()[:2]) for line in tree.splitlines() if line}
    metadata = json.loads(
        run(
            "cargo",
            "metadata",
            "--locked",
            "--format-version=1",
            f"--filter-platform={host}",
        )
    )

    crates = {
        crate["id"]: crate
        for crate in metadata["packages"]
        if (crate["name"], "v" + crate["version"]) in linked
    }
    uses = {
        node["id"]: [used["pkg"] for used in node["deps"] if used["pkg"] in crates]
        for node in metadata["resolve"]["nodes"]
        if node["id"] in crates
    }

    return dict(
        sorted(crates.items(), key=lambda item: (item[1]["name"], item[1]["version"]))
    ), uses


def expression(crate):
    """Returns the crate's licence as an SPDX expression. Older crates use a slash instead of OR."""
    return re.sub(r" *[/] *", " OR ", crate["license"] or "NOASSERTION")


def sbom(version):
    crates, uses = linked_crates()
    lock = (ROOT / "Cargo.lock").read_text()
    locked = re.findall(
        r'name = "(.+)"\nversion = "(.+)"\nsource = .+\nchecksum = "(.+)"', lock
    )
    sums = {(name, number): checksum for name, number, checksum in locked}
    reference = {
        key: f"{crate['name']}@{crate['version']}" for key, crate in crates.items()
    }
    program = next(key for key, crate in crates.items() if crate["name"] == "vatra")

    def component(key, crate):
        entry = {
            "type": "library",
            "bom-ref": reference[key],
            "name": crate["name"],
            "version": crate["version"],
            "licenses": [{"expression": expression(crate)}],
        }
        if checksum := sums.get((crate["name"], crate["version"])):
            entry["hashes"] = [{"alg": "SHA-256", "content": checksum}]
            entry["purl"] = f"pkg:cargo/{reference[key].replace('+', '%2B')}"

        return entry

    rust = re.search(r"^release: (.+)$", run("rustc", "-vV"), re.M)[1]
    standard = {"type": "library", "bom-ref": "std", "name": "std", "version": rust}
    standard["licenses"] = [{"expression": "MIT OR Apache-2.0"}]
    timestamp = time.strftime(
        "%Y-%m-%dT%H:%M:%SZ", time.gmtime(int(os.environ["SOURCE_DATE_EPOCH"]))
    )

    return {
        "bomFormat": "CycloneDX",
        "specVersion": "1.6",
        "version": 1,
        "metadata": {
            "timestamp": timestamp,
            "component": component(program, crates[program])
            | {"type": "application", "version": version},
        },
        "components": [
            component(key, crate) for key, crate in crates.items() if key != program
        ]
        + [standard],
        "dependencies": [
            {
                "ref": reference[key],
                "dependsOn": sorted(reference[used] for used in uses[key]),
            }
            for key in crates
        ],
    }


def licences():
    """Prints each crate's licence, then the licence texts. A text shared by several crates is printed once."""
    crates, _ = linked_crates()
    texts = {}
    for crate in crates.values():
        home = Path(crate["manifest_path"]).parent
        if crate["source"] is None:
            continue

        print(f"{crate['name']} {crate['version']}: {expression(crate)}")

        # Licences of vendored C sources are one directory down.
        for file in sorted([*home.glob("*"), *home.glob("*/*")]):
            pattern = r"(licen[cs]e|copying|copyright|notice|unlicense)"
            if re.match(pattern, file.name, re.I) and file.is_file():
                text = file.read_text(errors="replace").strip()
                texts.setdefault(text, []).append(crate["name"])

    for text, names in texts.items():
        print(f"\n{'-' * 100}\n{', '.join(dict.fromkeys(names))}:\n\n{text}")


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["sbom", version]:
            json.dump(sbom(version), sys.stdout, indent=1)
            print()
        case ["licences"]:
            licences()
        case _:
            sys.exit(__doc__)
