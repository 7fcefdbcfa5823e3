"""Custom schemathesis checks, loaded by schemathesis.toml."""

import generation
import schemathesis
from schemathesis.specs.openapi.checks import (
    negative_data_rejection,
    positive_data_acceptance,
)

generation.install()

# Messages of validation rules that JSON Schema cannot express. These rejections do not indicate an error in the OpenAPI document.
BEYOND_SCHEMAS = (
    "is a duplicate of ",  # elements with the same key
    "is before ",  # an end time before its start time
    "is not a known time zone",
    "encoding is not known",
    "and cannot be assigned",  # the enum value that only a view has
    "in the future",  # depends on the node's clock
    " bytes, but must have 1 to ",  # x-max-bytes; maxLength counts characters
    # The patterns describe the syntax of a shape, but not its closure or the ranges of its numbers.
    "is not a closed polygon",
    "is not a circle",
    # Indicator values that are invalid for their type.
    "is not an IP address or network",
    "is not a domain name",
    "is not a URL",
    "is not an e-mail address",
    "is not a hash of",
    "is not a file name",
    "is not of the form",
    "is not a valid address, domain name, URL or hash",
    "must include UA",  # the owner must be one of the writers
    "must be 0 when kind is not-seen",
    "is required when tlp is",  # a TLP label that requires an audience
    "audience must not be empty",
    "not a member or group in the charter",
    "is not in the audience",
    "cannot be stricter than green",
    "seq or from is required",
    "log is required",
    "text is missing",  # either text or file
    "file cannot be combined with text",
    "versions cannot be combined with restricted",
    "since must be before the end of the period",
    " cannot be imported: ",  # the content of a file, and its sheets and columns
    "does not match the id in the path",
    "is not a member of this federation",  # the addressee of a comment
    "is not a complete vCard",
    "malformed charter",  # a signed binary file
    "bytes that arrived have the hash",
    "text is empty",
    "body is empty",  # white space only, or a file without content
    "has been modified",  # If-Match
    "has changed since this event",
    "the maximum per change is",  # combined size of all fields
    "invalid cursor",
    "is larger than",
    "by must be at most",
    "was already used with different content",  # Idempotency-Key
    "If-Match must be",  # schemathesis drops the quotes in the pattern
)

# Rejections of empty values that match a rule above, but that the schema must express.
WITHIN_SCHEMAS = (
    'is not a closed polygon: ""',
    'is not a circle: ""',
    "has 0 bytes, but",
)


@schemathesis.check
def accepts_valid_requests(ctx, response, case):
    """Checks that a schema-valid request is rejected only for a rule that the schema cannot express."""
    if response.status_code in (400, 409, 412, 413, 422):
        detail = response.json().get("detail", "")
        # JSON Schema treats 5.0 as an integer, but the node does not.
        is_fraction = "integer" in detail and detail.endswith(".0")
        is_beyond = any(rule in detail for rule in BEYOND_SCHEMAS)
        is_within = any(rule in detail for rule in WITHIN_SCHEMAS)
        if is_fraction or (is_beyond and not is_within):
            return None

    return positive_data_acceptance(ctx, response, case)


@schemathesis.check
def rejects_invalid_requests(ctx, response, case):
    """Checks that a request that violates the schema is rejected.

    An import and the comparison of a site reject single items, in their reports.
    """
    is_import_report = case.path == "/api/v1/imports" and response.status_code == 200
    if is_import_report and response.json()["rejected"] > 0:
        return None

    is_site_diff = case.path == "/api/v1/site/diff" and response.status_code == 200
    if is_site_diff and any(
        it["state"] == "invalid" for it in response.json()["items"]
    ):
        return None

    return negative_data_rejection(ctx, response, case)
