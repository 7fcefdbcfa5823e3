"""Generates src/vatra/types.py from the OpenAPI document.

Usage: generate_types.py [--check]

With --check, writes nothing and exits with status 1 if the file is out of date.
"""

from __future__ import annotations

import json
import keyword
import sys
import textwrap
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
DOCUMENT = HERE.parents[1] / "crates/service/vatra-api/openapi.json"
OUTPUT = HERE / "src/vatra/types.py"

# The operations that the client calls, with the schemas that its signatures give for the request and the response.
OPERATIONS = [
    ("post", "alerts", "AlertDraft", "WriteResult"),
    ("put", "alerts/by-external-id/{id}", "AlertDraft", "WriteResult"),
    ("get", "alerts", None, "AlertListItemPage"),
    ("get", "alerts/{id}", None, "AlertDetail"),
    ("patch", "alerts/{id}", "AlertPatch", "WriteResult"),
    ("post", "alerts/{id}/resolve", "Closing", "WriteResult"),
    ("post", "alerts/{id}/cancel", "Closing", "WriteResult"),
    ("put", "alerts/{id}/response", "ResponseDraft", "WriteResult"),
    ("get", "on-call", None, "OnCallList"),
    ("get", "stream.ndjson", None, "Event"),
    ("post", "subscriptions/{name}/acknowledge", "AcknowledgeBody", None),
]

# The types for query strings, with the parameters that the client sets itself.
QUERIES = [
    ("ListParameters", "alerts", {"cursor"}),
    ("StreamParameters", "stream.ndjson", {"cursor", "name"}),
]
SCALARS = {
    "string": "str",
    "integer": "int",
    "number": "float",
    "boolean": "bool",
    "null": "None",
}

HEADER = '''"""Request and response types of the HTTP API.

Generated from the OpenAPI document by generate_types.py. Do not edit.
"""

from typing import Literal, TypedDict, Union
'''

Schema = dict[str, Any]


def wrap(opening: str, items: list[str], closing: str) -> str:
    """Joins `items` on one line, or on one line each if they are long."""
    line = opening + ", ".join(items) + closing
    if len(line) <= 90:
        return line

    lines = "".join(textwrap.indent(f"{item},\n", "    ") for item in items)
    return f"{opening}\n{lines}{closing}"


class Generator:
    """Collects definitions in dependency order. Its output uses no typing features newer than Python 3.9."""

    def __init__(self, schemas: dict[str, Schema]) -> None:
        self.schemas = schemas
        self.definitions: dict[str, str] = {}

    def reference(self, name: str) -> str:
        """Defines the named schema, if necessary, and returns its name."""
        if name not in self.definitions:
            expression = self.expression(self.schemas[name], name)
            if expression != name:
                self.definitions[name] = f"{name} = {expression}"

        return name

    def expression(self, schema: Schema, name: str) -> str:
        """Returns the type of `schema`. An inline object is defined as `name`."""
        if "$ref" in schema:
            return self.reference(schema["$ref"].rpartition("/")[2])
        if "enum" in schema or "const" in schema:
            values = schema.get("enum") or [schema["const"]]
            return wrap(
                "Literal[",
                [json.dumps(v) if isinstance(v, str) else repr(v) for v in values],
                "]",
            )

        kind = schema.get("type")
        if isinstance(kind, list):
            variants = [schema | {"type": item} for item in kind]
        else:
            variants = schema.get("oneOf") or schema.get("anyOf") or []

        if variants:
            types = [
                self.expression(variant, f"{name}{index}")
                for index, variant in enumerate(variants)
            ]
            return wrap("Union[", list(dict.fromkeys(types)), "]")
        if "properties" in schema:
            return self.typed_dict(schema, name)
        if kind == "array":
            return f"list[{self.expression(schema['items'], f'{name}Item')}]"
        if kind == "object":
            values = schema.get("additionalProperties")
            return f"dict[str, {self.expression(values, f'{name}Value') if isinstance(values, dict) else 'object'}]"
        return SCALARS[kind] if kind else "object"

    def typed_dict(self, schema: Schema, name: str) -> str:
        """Defines a TypedDict. Required keys go into a base class, because `NotRequired` needs Python 3.11."""
        properties = sorted(schema["properties"].items())
        fields = {
            key: self.expression(value, name + key.title()) for key, value in properties
        }
        required = {
            key: value
            for key, value in fields.items()
            if key in schema.get("required", [])
        }
        optional = {key: value for key, value in fields.items() if key not in required}
        parts = []

        for suffix, group, total in (
            ("Required", required, ""),
            ("Optional", optional, ", total=False"),
        ):
            if group:
                parts.append(
                    (
                        f"_{name}{suffix}" if required and optional else name,
                        group,
                        total,
                    )
                )

        definitions = []
        for part, group, total in parts:
            if any(keyword.iskeyword(key) or not key.isidentifier() for key in group):
                items = [f'"{key}": {value}' for key, value in group.items()]
                definitions.append(
                    wrap(f'{part} = TypedDict("{part}", {{', items, f"}}{total})")
                )
            else:
                body = "\n".join(f"{key}: {value}" for key, value in group.items())
                definitions.append(
                    f"class {part}(TypedDict{total}):\n{textwrap.indent(body, '    ')}"
                )

        if len(parts) > 1:
            definitions.append(
                f"class {name}(_{name}Required, _{name}Optional):\n    pass"
            )

        self.definitions[name] = "\n\n\n".join(definitions)
        return name


def generate(document: Schema) -> str:
    generator = Generator(document["components"]["schemas"])
    generator.reference("Problem")

    for method, path, request, response in OPERATIONS:
        operation = document["paths"][f"/api/v1/{path}"][method]
        for name, body in (
            (request, operation.get("requestBody")),
            (response, operation["responses"]["200"]),
        ):
            if name:
                if f'"#/components/schemas/{name}"' not in json.dumps(body):
                    sys.exit(
                        f"{method.upper()} {path} no longer uses {name}; update the client and OPERATIONS"
                    )
                generator.reference(name)

    for name, path, omitted in QUERIES:
        parameters = document["paths"][f"/api/v1/{path}"]["get"]["parameters"]
        query = {
            item["name"]: item["schema"] for item in parameters if item["in"] == "query"
        }
        generator.typed_dict(
            {"properties": {key: query[key] for key in query.keys() - omitted}}, name
        )

    return HEADER + "\n" + "\n\n\n".join(generator.definitions.values()) + "\n"


def main() -> None:
    text = generate(json.loads(DOCUMENT.read_text(encoding="utf-8")))
    if sys.argv[1:] != ["--check"]:
        OUTPUT.write_text(text, encoding="utf-8")
    elif OUTPUT.read_text(encoding="utf-8") != text:
        sys.exit(f"{OUTPUT} does not match the OpenAPI document; run `make reference`")


if __name__ == "__main__":
    main()
