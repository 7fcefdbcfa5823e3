"""Checks the console's message catalogue against its sources. Needs only the standard library.

Usage: console_messages.py [JS_DIRECTORY]

Verifies that:
- every key in the sources is in the catalogue, and every key in the catalogue is used;
- each call passes exactly the placeholders of its message, and all plural forms of a message agree;
- messages with <b> tags are formatted with `rich`, not `t`;
- every enum value in enums.js has a label;
- every translation has the same keys, placeholders and tags, and all plural forms of its language;
- no capitalised text is hard-coded in a quoted string outside the catalogue.

Prints one line per problem and exits with status 1 if there are any.
"""

import re
import sys
from pathlib import Path

DEFAULT_DIRECTORY = Path(__file__).resolve().parents[1] / "console/js"
# The CLDR plural categories of each catalogue's language.
CATALOGUES = {
    "locales/en.js": {"one", "other"},
    "locales/uk.js": {"one", "few", "many", "other"},
}
# The label group for each list in enums.js.
ENUM_GROUPS = {
    "ACTIONS": "action",
    "ASSESSMENTS": "memberStatus",
    "ASSISTANCE": "assistance",
    "CERTAINTIES": "certainty",
    "CLASSES": "class",
    "CONTACT_ROLES": "contactRole",
    "HANDLING": "handling",
    "KINDS": "kind",
    "NO_BLOCKING": "handling",
    "OUTLOOKS": "outlook",
    "PARTIES": "party",
    "PHONE_USAGES": "phoneUsage",
    "ROLES": "role",
    "SECTORS": "sector",
    "SEVERITIES": "severity",
    "SHIFT_DUTIES": "shiftDuty",
    "SIGHTING_KINDS": "sightingKind",
    "STATUSES": "alertStatus",
    "TLP_LEVELS": "tlpDescription",
    "URGENCIES": "urgency",
}

# Capitalised literals that are not translated: key names, HTTP headers, GeoJSON types, time zones and a browser API.
UNTRANSLATED = {
    "Ctrl Enter",
    "Enter",
    "Esc",
    "Escape",
    "Slash",
    "Authorization",
    "Content-Type",
    "Idempotency-Key",
    "If-Match",
    "Feature",
    "FeatureCollection",
    "MultiPolygon",
    "Europe/Kiev",
    "Europe/Kyiv",
    "Notification",
}

# The formatter uses double quotes for a string that contains an apostrophe.
STRING = r"""(?:'(?:[^'\\\n]|\\.)*'|"(?:[^"\\\n]|\\.)*")"""
FORM = rf"\s*(\w+):\s+({STRING}),?\s*"
ENTRY = re.compile(rf"\s*({STRING}):\s+({STRING}|\{{(?:{FORM})+\}}),")


def read_source(path):
    """Returns a file's text without comments, preserving line numbers."""
    pattern = rf"({STRING})|/\*.*?\*/|(?<!\S)//[^\n]*"
    return re.sub(
        pattern,
        lambda m: m[1] or "\n" * m[0].count("\n"),
        path.read_text(encoding="utf-8"),
        flags=re.S,
    )


def parse_catalogue(path, problems):
    """Returns {key: {plural category: text}}. A message without plural forms has the single category None."""
    body = read_source(path).partition("MESSAGES = {")[2].rpartition("};")[0].rstrip()
    catalogue = {}
    position = 0

    while position < len(body):
        entry = ENTRY.match(body, position)
        if not entry:
            sys.exit(
                f"{path.name}: expected a plain message at: {body[position:].strip()[:60]}"
            )

        key = entry[1][1:-1]
        value = entry[2]
        position = entry.end()

        if key in catalogue:
            problems.append(f"{path.name}: duplicate key {key}")

        catalogue[key] = (
            dict(re.findall(FORM, value)) if value.startswith("{") else {None: value}
        )

    return catalogue


def placeholders(forms):
    """Returns the set of placeholders of each form. Plural forms always take `count`."""
    return [
        set(re.findall(r"\{(\w+)\}", text)) | ({"count"} if form else set())
        for form, text in forms.items()
    ]


def check_message(name, key, forms):
    if None not in forms and forms.keys() != CATALOGUES[name]:
        yield f"{name}: {key} needs the plural forms {sorted(CATALOGUES[name])}"

    first, *others = placeholders(forms)
    if any(names != first for names in others):
        yield f"{name}: the plural forms of {key} have different placeholders"

    if any(
        not re.fullmatch(r"(?:[^<]|<b>[^<]*</b>)*", text) for text in forms.values()
    ):
        yield f"{name}: {key} has unbalanced or unsupported tags"


def check_translation(name, translation, catalogue):
    yield from (
        f"{name}: missing key {key}" for key in catalogue if key not in translation
    )

    for key, forms in translation.items():
        if key not in catalogue:
            yield f"{name}: unknown key {key}"
            continue

        if placeholders(forms)[0] != placeholders(catalogue[key])[0]:
            yield f"{name}: {key} must have the placeholders {sorted(placeholders(catalogue[key])[0])}"

        if {"<b>" in text for text in forms.values()} != {
            "<b>" in text for text in catalogue[key].values()
        }:
            yield f"{name}: {key} must have bold text if and only if the English message has"


def parameter_names(rest):
    """Returns the property names in the source text that follows a key, or None if it is not an object literal."""
    if re.match(r"\s*\)", rest):
        return set()

    start = re.match(r"\s*,\s*\{", rest)
    if not start:
        return None

    top_level = ""
    depth = 0
    for token in re.finditer(rf"{STRING}|.", rest[start.end() :], re.S):
        depth += (token[0] in ("(", "[", "{")) - (token[0] in (")", "]", "}"))
        if depth < 0:
            break
        if depth == 0 and len(token[0]) == 1:
            top_level += token[0]

    return {
        item.partition(":")[0].strip() for item in top_level.split(",") if item.strip()
    }


def check_source(name, source, catalogue, used):
    """Checks the calls and string literals in one module, and adds the keys that it uses to `used`."""

    def location(match):
        return f"{name}:{source.count(chr(10), 0, match.start()) + 1}"

    for call in re.finditer(
        r"(?<![\w.])(t|rich|label|findLabel)\(\s*(?:'([^']*)')?", source
    ):
        function, key = call.groups()
        if key is None:
            yield f"{location(call)}: the first argument of {function}() must be a string literal"
        elif function in ("label", "findLabel"):
            group = {other for other in catalogue if other.startswith(f"{key}.")}
            used |= group
            if not group:
                yield f"{location(call)}: unknown label group {key}"
        elif key not in catalogue:
            yield f"{location(call)}: unknown key {key}"
        else:
            used.add(key)
            expected = placeholders(catalogue[key])[0]
            passed = parameter_names(source[call.end() :])

            if passed is None:
                yield f"{location(call)}: the parameters of {key} must be an object literal"
            elif passed != expected:
                yield f"{location(call)}: {key} takes {sorted(expected)}, but the call passes {sorted(passed)}"

            if function == "t" and any(
                "<b>" in text for text in catalogue[key].values()
            ):
                yield f"{location(call)}: {key} contains markup; use rich()"

    for literal in re.finditer(STRING, source):
        if (
            re.match(r".\s*[A-Z][a-z]", literal[0])
            and literal[0][1:-1] not in UNTRANSLATED
        ):
            yield f"{location(literal)}: move {literal[0]} to locales/en.js"


def check_enums(source, catalogue):
    for name, values in re.findall(r"export const (\w+) = \[(.*?)\];", source, re.S):
        if name not in ENUM_GROUPS:
            yield f"enums.js: add {name} to ENUM_GROUPS in {Path(__file__).name}"
            continue

        for value in re.findall(r"'([^']*)'", values):
            if f"{ENUM_GROUPS[name]}.{value}" not in catalogue:
                yield f"enums.js: missing label {ENUM_GROUPS[name]}.{value}"


def main():
    directory = Path(sys.argv[1]) if len(sys.argv) > 1 else DEFAULT_DIRECTORY
    problems = []
    used = set()
    catalogues = {
        name: parse_catalogue(directory / name, problems) for name in CATALOGUES
    }
    catalogue = catalogues["locales/en.js"]

    for name, messages in catalogues.items():
        problems += check_translation(name, messages, catalogue)
        for key, forms in messages.items():
            problems += check_message(name, key, forms)

    for path in sorted(directory.rglob("*.js")):
        name = path.relative_to(directory).as_posix()
        if name not in CATALOGUES:
            problems += check_source(name, read_source(path), catalogue, used)

    problems += check_enums(read_source(directory / "lib/enums.js"), catalogue)
    problems += [
        f"locales/en.js: unused key {key}" for key in catalogue if key not in used
    ]

    if problems:
        sys.exit("\n".join(problems))

    print(f"ok: {len(catalogue)} messages")


if __name__ == "__main__":
    main()
