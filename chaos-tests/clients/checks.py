"""What schemathesis checks beside its own rules; loaded by schemathesis.toml."""

import schemathesis
from schemathesis.specs.openapi.checks import positive_data_acceptance

# Rules that a schema cannot say. A refusal for one of them is no fault of the description.
BEYOND_SCHEMAS = (
    "repeats ",  # elements that are the same by their key
    "is before ",  # an end and its beginning
    "names no time zone",
    "does not contain UA",  # the owner is one of the writers
    "is above 0 for a not-seen",
    "needs readers",  # a label that needs an audience
    "no member or group of the charter",
    "is not in the audience",
    "cannot be stricter than green",
    "needs seq",
    "needs log",
    "is not the one in the address",
    "was changed since",  # If-Match
    "one change holds",  # all fields together
    "is not one that a page of this route gave",
    "is larger than",
    "was used for other content",  # Idempotency-Key
    "If-Match is",  # schemathesis loses the quotes of the pattern
)


@schemathesis.check
def accepts_what_it_describes(ctx, response, case):
    """A request that the description allows is refused only for what no schema can say."""
    if response.status_code in (400, 409, 412, 413, 422):
        detail = response.json().get("detail", "")
        # To JSON Schema 5.0 is an integer.
        is_fraction = "a whole number" in detail and detail.endswith(".0")
        if is_fraction or any(rule in detail for rule in BEYOND_SCHEMAS):
            return None
    return positive_data_acceptance(ctx, response, case)
