"""Tests that ordinary SSE libraries read Ukrainian text, and resume from an event's ID."""

import itertools
import json

import sseclient
from node import TOKEN, URL, javascript, publish

# In UTF-8, the second byte of "х" is a line break in ISO 8859-1.
TITLES = ["Витік даних", "Шлюзи під загрозою"]
STREAM = f"{URL}/api/v1/stream?from=start&record=alert"
HEADERS = {"Authorization": f"Bearer {TOKEN}"}


def python_events(last_id):
    for message in sseclient.SSEClient(STREAM, last_id, headers=dict(HEADERS)):
        event = json.loads(message.data)
        if "subject" in event:
            yield message.id, event["data"]["title"]


for title in TITLES:
    publish(title)

received = list(itertools.islice(python_events(None), 2))
assert [title for _, title in received] == TITLES, received
assert next(python_events(received[0][0]))[1] == TITLES[1]

# The task breaks its first connection after one alert, so the library must resume by itself.
titles = javascript("eventsource", {"url": STREAM, "headers": HEADERS, "count": 2})
assert titles == TITLES, titles
