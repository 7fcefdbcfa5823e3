"""Client for publishing and following alerts on a Vatra site, with retries and failover between its nodes.

    site = Site(["http://127.0.0.1:4101"], token)
    site.publish("ticket-4711", {"kind": "outage", "title": "Substation tripped", "severity": "severe",
                                 "sectors": ["energy"], "tlp": "green"})
    for event in site.follow("siem", {"min_severity": "severe"}, acknowledge=True):
        ship(event)

A service that needs the current alerts or contacts rather than their events uses a `Mirror`.

Requests and responses are dictionaries. Their types are in `vatra.types`.
"""

from ._client import Refused, Site, alert_of, contact_of
from ._mirror import Mirror

__all__ = ["Mirror", "Refused", "Site", "alert_of", "contact_of"]
