"""Makes schemathesis generate its requests faster, without omitting any. Imported by checks.py."""

import gc
import re

from hypothesis.errors import Unsatisfiable
from schemathesis.specs.openapi.coverage._schema import CoverageContext

# Matches the pattern of a comma-separated list of fixed words, such as ^(ops|exercise)(,(ops|exercise))*$.
WORD_LIST = re.compile(r"\^\(((?:[a-z|-]|\\\+)+)\)\(,\(\1\)\)\*\$")

# This method is private, so requirements.txt must pin the version of schemathesis.
search_for_string = CoverageContext._try_pattern


def string_for_pattern(context, schema):
    """Returns a string that matches `schema`. A list of words with an exact length is constructed.

    Schemathesis tests each parameter at its maximum length, and draws random strings until one has that length. For a list
    of words, it gives up after seconds, and sends no request.
    """
    word_list = WORD_LIST.fullmatch(schema.get("pattern", ""))
    length = schema.get("minLength")
    if not word_list or not length or length != schema.get("maxLength"):
        return search_for_string(context, schema)

    words = word_list[1].replace("\\", "").split("|")
    lists_by_length = {len(word): word for word in words}
    for shorter in range(length):
        if start := lists_by_length.get(shorter):
            for word in words:
                longer = f"{start},{word}"
                lists_by_length[len(longer)] = longer

    if length not in lists_by_length:
        raise Unsatisfiable
    return lists_by_length[length]


def install():
    CoverageContext._try_pattern = string_for_pattern

    # By default, Python collects garbage after 700 allocations, and keeps traversing the large caches of strategies.
    gc.set_threshold(200_000)
