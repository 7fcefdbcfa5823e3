"""Request and response types of the HTTP API.

Generated from the OpenAPI document by generate_types.py. Do not edit.
"""

from typing import Literal, TypedDict, Union

Action = Literal[
    "report-sightings",
    "patch",
    "isolate",
    "monitor",
    "shelter",
    "evacuate",
    "prepare",
    "execute",
    "avoid",
    "assess",
    "none",
]


class _AreaRequired(TypedDict):
    description: str


class _AreaOptional(TypedDict, total=False):
    circles: list[str]
    codes: list[str]
    geocodes: dict[str, list[str]]
    polygons: list[str]


class Area(_AreaRequired, _AreaOptional):
    pass


class Attachment(TypedDict):
    mime: str
    name: str
    sha256: str
    size: int


Audience = list[str]


Certainty = Literal["observed", "likely", "possible", "unlikely", "unknown"]


Class = Literal["flash", "priority", "routine", "bulk"]


Scalar = Union[None, bool, int, str]


EndReason = Literal["member_removed", "tombstone"]


class Exercise(TypedDict):
    id: str
    name: str


Handling = Literal[
    "no-public-reference",
    "no-automated-action",
    "chatham-house",
    "encrypt-at-rest",
    "pap:clear",
    "pap:green",
    "pap:amber",
    "pap:red",
]


class _IndicatorRequired(TypedDict):
    iid: str
    type: str


class _IndicatorOptional(TypedDict, total=False):
    comment: str
    first_seen: str
    last_seen: str
    modified: str
    pattern: str
    to_ids: bool
    valid_from: str
    valid_until: str
    value: str


class Indicator(_IndicatorRequired, _IndicatorOptional):
    pass


AlertKind = Literal[
    "incident",
    "outage",
    "threat",
    "vulnerability",
    "campaign",
    "advisory",
    "request",
    "note",
]


OwnerStatus = Literal["removed", "observer"]


class Reference(TypedDict, total=False):
    hash: str
    id: str
    source: str
    url: str


class _AcknowledgementRequired(TypedDict):
    at: str
    by: str


class _AcknowledgementOptional(TypedDict, total=False):
    credential: str


class Acknowledgement(_AcknowledgementRequired, _AcknowledgementOptional):
    pass


class _AdvisoryRequired(TypedDict):
    url: str


class _AdvisoryOptional(TypedDict, total=False):
    lang: str
    published: str
    title: str


class Advisory(_AdvisoryRequired, _AdvisoryOptional):
    pass


Agreement = Literal["strongly-disagree", "disagree", "neutral", "agree", "strongly-agree"]


Severity = Literal["unknown", "minor", "moderate", "severe", "extreme"]


class Answered(TypedDict):
    content: str
    revision: int
    severity: Severity
    urgent: bool
    version: str


Assessment = Literal["unknown", "not-affected", "investigating", "affected", "contained", "recovered"]


Assistance = Literal["none", "requested", "offered"]


class _CommentRequired(TypedDict):
    at: str
    by: str
    id: str
    number: int
    text: str


class _CommentOptional(TypedDict, total=False):
    credential: str
    to: Union[str, None]


class Comment(_CommentRequired, _CommentOptional):
    pass


Outlook = Literal["improving", "stable", "worsening"]


Sector = Literal[
    "energy",
    "transport",
    "communications",
    "digital-infrastructure",
    "ict-services",
    "health",
    "banking",
    "financial-markets",
    "water",
    "government",
    "state-registries",
    "elections",
    "civil-defence",
    "defence-civil",
    "food",
    "space",
    "chemical",
    "nuclear",
    "manufacturing",
    "research",
    "media",
    "postal",
]


class Impact(TypedDict, total=False):
    outlook: Outlook
    sectors: list[Sector]
    text: str


Tlp = Literal["clear", "green", "amber", "amber+strict", "red"]


SightingKind = Literal["seen", "false-positive", "true-positive", "not-seen"]


class _SightingRequired(TypedDict):
    id: str


class _SightingOptional(TypedDict, total=False):
    clearance: Tlp
    count: int
    first_seen: str
    kind: SightingKind
    last_seen: str
    of: str
    replaces: str
    source: str
    values: list[str]
    where: str


class Sighting(_SightingRequired, _SightingOptional):
    pass


class _ResponseViewRequired(TypedDict):
    modified_at: str
    version: list[str]


class _ResponseViewOptional(TypedDict, total=False):
    acknowledged: Union[Acknowledgement, None]
    advisories: list[Advisory]
    agreement: Union[Agreement, None]
    answered: Union[Answered, None]
    assessment: Union[Assessment, None]
    assistance: Union[Assistance, None]
    assistance_text: Union[str, None]
    cleared: dict[str, str]
    comments: list[Comment]
    conflicts: dict[str, list[Scalar]]
    contact: Union[str, None]
    impact: Union[Impact, None]
    note: Union[str, None]
    outdated: bool
    received_at: Union[str, None]
    sightings: list[Sighting]


class ResponseView(_ResponseViewRequired, _ResponseViewOptional):
    pass


class _SourceStateRequired(TypedDict):
    hash: str
    number: int


class _SourceStateOptional(TypedDict, total=False):
    document: Union[str, None]
    ended: bool
    modified_at: Union[str, None]
    source: Union[str, None]


class SourceState(_SourceStateRequired, _SourceStateOptional):
    pass


AlertStatus = Literal["active", "resolved", "superseded", "cancelled"]


class _TimelineEntryRequired(TypedDict):
    at: str
    text: str


class _TimelineEntryOptional(TypedDict, total=False):
    author: str


class TimelineEntry(_TimelineEntryRequired, _TimelineEntryOptional):
    pass


class _TranslationRequired(TypedDict):
    title: str


class _TranslationOptional(TypedDict, total=False):
    areas: dict[str, str]
    body: str
    event: str
    instruction: str
    outdated: bool
    source: Union[str, None]


class Translation(_TranslationRequired, _TranslationOptional):
    pass


Urgency = Literal["immediate", "expected", "future", "past", "unknown"]


_AlertViewRequired = TypedDict("_AlertViewRequired", {
    "cancel_disputed": bool,
    "class": Class,
    "code": str,
    "id": str,
    "indicators_total": int,
    "issued_at": str,
    "kind": AlertKind,
    "modified_at": str,
    "newer_than_node": bool,
    "owner": str,
    "record": Literal["alert"],
    "sectors": list[Sector],
    "severity": Severity,
    "status": AlertStatus,
    "title": str,
    "tlp": Tlp,
    "version": list[str],
    "writers": list[str],
})


class _AlertViewOptional(TypedDict, total=False):
    actions: list[Action]
    areas: list[Area]
    attachments: list[Attachment]
    audience: Union[Audience, None]
    body: Union[str, None]
    certainty: Union[Certainty, None]
    classification: list[str]
    confidence: Union[int, None]
    conflicts: dict[str, list[Scalar]]
    correction: Union[str, None]
    countries: list[str]
    effective: Union[str, None]
    end_reason: Union[EndReason, None]
    event: Union[str, None]
    exercise: Union[Exercise, None]
    expires: Union[str, None]
    external_id: Union[str, None]
    forked: bool
    handling: list[Handling]
    indicators: list[Indicator]
    instruction: Union[str, None]
    lang: Union[str, None]
    merged: dict[str, list[str]]
    onset: Union[str, None]
    owner_status: Union[OwnerStatus, None]
    references: list[Reference]
    related: list[str]
    responses: dict[str, ResponseView]
    revision: int
    source_states: list[SourceState]
    supersedes: list[str]
    timeline: list[TimelineEntry]
    translations: dict[str, Translation]
    urgency: Union[Urgency, None]
    vulnerabilities: list[str]


class AlertView(_AlertViewRequired, _AlertViewOptional):
    pass


ChatService = Literal["matrix", "signal", "xmpp", "threema", "sip", "radio", "unknown"]


class Chat(TypedDict):
    address: str
    service: ChatService


EmailUsage = Literal["contact", "abuse", "alerts"]


class _EmailRequired(TypedDict):
    address: str


class _EmailOptional(TypedDict, total=False):
    usage: EmailUsage


class Email(_EmailRequired, _EmailOptional):
    pass


Day = Literal["mon", "tue", "wed", "thu", "fri", "sat", "sun"]


Hours = TypedDict("Hours", {"days": list[Day], "from": str, "to": str})


WeekHours = list[Hours]


KeyKind = Literal["openpgp", "smime", "age", "taxii", "unknown"]


class _ContactKeyRequired(TypedDict):
    fingerprint: str
    kind: KeyKind


class _ContactKeyOptional(TypedDict, total=False):
    expires: str
    url: str


class ContactKey(_ContactKeyRequired, _ContactKeyOptional):
    pass


Party = Literal["person", "team", "organisation"]


PhoneUsage = Literal["voice", "emergency", "mobile", "fax", "satellite"]


class _PhoneRequired(TypedDict):
    number: str


class _PhoneOptional(TypedDict, total=False):
    comment: str
    tz: str
    usage: PhoneUsage


class Phone(_PhoneRequired, _PhoneOptional):
    pass


ContactRole = Literal["duty-officer", "head", "liaison", "technical", "press", "crisis", "exercise"]


ShiftDuty = Literal["primary", "backup", "unknown"]


_ShiftRequired = TypedDict("_ShiftRequired", {
    "from": str,
    "id": str,
    "person": str,
    "to": str,
})


class _ShiftOptional(TypedDict, total=False):
    duty: ShiftDuty
    note: str


class Shift(_ShiftRequired, _ShiftOptional):
    pass


ContactStatus = Literal["active", "left"]


class _ContactViewRequired(TypedDict):
    code: str
    id: str
    issued_at: str
    modified_at: str
    name: str
    newer_than_node: bool
    owner: str
    record: Literal["contact"]
    status: ContactStatus
    tlp: Tlp
    version: list[str]
    writers: list[str]


class _ContactViewOptional(TypedDict, total=False):
    agency: Union[str, None]
    audience: Union[Audience, None]
    chat: list[Chat]
    conflicts: dict[str, list[Scalar]]
    constituency: Union[str, None]
    emails: list[Email]
    end_reason: Union[EndReason, None]
    external_id: Union[str, None]
    forked: bool
    groups: list[str]
    holidays: Union[str, None]
    hours: Union[WeekHours, None]
    keys: list[ContactKey]
    languages: list[str]
    last_verified: Union[str, None]
    merged: dict[str, list[str]]
    note: Union[str, None]
    owner_status: Union[OwnerStatus, None]
    party: Union[Party, None]
    phones: list[Phone]
    rfc2350: Union[str, None]
    role: Union[ContactRole, None]
    security_txt: Union[str, None]
    shifts: list[Shift]
    team: Union[str, None]
    team_type: Union[str, None]
    ti_status: Union[str, None]
    tlp_clearance: Union[Tlp, None]
    tz: Union[str, None]
    valid_from: Union[str, None]
    valid_until: Union[str, None]


class ContactView(_ContactViewRequired, _ContactViewOptional):
    pass


View = Union[AlertView, ContactView]


class _ProblemRequired(TypedDict):
    detail: str
    status: int
    title: str
    type: str


class _ProblemOptional(TypedDict, total=False):
    code: Union[str, None]
    current: View
    field: Union[str, None]
    limit: Union[int, None]
    remedy: Union[str, None]


class Problem(_ProblemRequired, _ProblemOptional):
    pass


class IndicatorDraft(TypedDict, total=False):
    comment: str
    first_seen: str
    iid: str
    last_seen: str
    modified: str
    pattern: str
    to_ids: bool
    type: str
    valid_from: str
    valid_until: str
    value: str


class _AlertDraftRequired(TypedDict):
    kind: AlertKind
    sectors: list[Sector]
    severity: Severity
    title: str
    tlp: Tlp


_AlertDraftOptional = TypedDict("_AlertDraftOptional", {
    "actions": list[Action],
    "areas": list[Area],
    "attachments": list[Attachment],
    "audience": Union[list[str], None],
    "body": Union[str, None],
    "certainty": Union[Certainty, None],
    "class": Union[Class, None],
    "classification": list[str],
    "confidence": Union[int, None],
    "countries": list[str],
    "effective": Union[str, None],
    "event": Union[str, None],
    "exercise": Union[str, None],
    "expires": Union[str, None],
    "external_id": Union[str, None],
    "handling": list[Handling],
    "indicators": list[IndicatorDraft],
    "instruction": Union[str, None],
    "lang": Union[str, None],
    "onset": Union[str, None],
    "references": list[Reference],
    "related": list[str],
    "source_modified": Union[str, None],
    "source_partial": bool,
    "source_status": Union[AlertStatus, None],
    "supersedes": list[str],
    "timeline": list[TimelineEntry],
    "translations": dict[str, Translation],
    "urgency": Union[Urgency, None],
    "vulnerabilities": list[str],
    "writers": list[str],
}, total=False)


class AlertDraft(_AlertDraftRequired, _AlertDraftOptional):
    pass


class _WriteResultRequired(TypedDict):
    changed: bool
    created: bool
    id: str
    log: str
    position: int
    seq: int


class _WriteResultOptional(TypedDict, total=False):
    kept: list[str]
    limit_used_percent: Union[int, None]
    still_readable: list[str]
    without_key: list[str]


class WriteResult(_WriteResultRequired, _WriteResultOptional):
    pass


class SameItem(TypedDict):
    id: str
    issued_at: str
    owner: str
    severity: Severity
    status: AlertStatus
    title: str
    tlp: Tlp


_AlertListItemRequired = TypedDict("_AlertListItemRequired", {
    "cancel_disputed": bool,
    "class": Class,
    "code": str,
    "id": str,
    "indicators_total": int,
    "issued_at": str,
    "kind": AlertKind,
    "modified_at": str,
    "newer_than_node": bool,
    "owner": str,
    "received_at": str,
    "record": Literal["alert"],
    "sectors": list[Sector],
    "severity": Severity,
    "status": AlertStatus,
    "title": str,
    "tlp": Tlp,
    "version": list[str],
    "writers": list[str],
})


class _AlertListItemOptional(TypedDict, total=False):
    actions: list[Action]
    areas: list[Area]
    attachments: list[Attachment]
    audience: Union[Audience, None]
    body: Union[str, None]
    certainty: Union[Certainty, None]
    classification: list[str]
    confidence: Union[int, None]
    conflicts: dict[str, list[Scalar]]
    correction: Union[str, None]
    countries: list[str]
    effective: Union[str, None]
    end_reason: Union[EndReason, None]
    event: Union[str, None]
    exercise: Union[Exercise, None]
    expired: bool
    expires: Union[str, None]
    external_id: Union[str, None]
    forked: bool
    handling: list[Handling]
    indicators: list[Indicator]
    instruction: Union[str, None]
    lang: Union[str, None]
    merged: dict[str, list[str]]
    onset: Union[str, None]
    owner_status: Union[OwnerStatus, None]
    references: list[Reference]
    related: list[str]
    responses: dict[str, ResponseView]
    revision: int
    same_item: list[SameItem]
    source_states: list[SourceState]
    supersedes: list[str]
    timeline: list[TimelineEntry]
    translations: dict[str, Translation]
    urgency: Union[Urgency, None]
    vulnerabilities: list[str]


class AlertListItem(_AlertListItemRequired, _AlertListItemOptional):
    pass


class _AlertListItemPageRequired(TypedDict):
    items: list[AlertListItem]
    next: Union[str, None]
    total: int


class _AlertListItemPageOptional(TypedDict, total=False):
    index_behind: bool


class AlertListItemPage(_AlertListItemPageRequired, _AlertListItemPageOptional):
    pass


class _ClaimRequired(TypedDict):
    by: str
    node: str
    since: str
    token: int
    until: str


class _ClaimOptional(TypedDict, total=False):
    credential: Union[str, None]


class Claim(_ClaimRequired, _ClaimOptional):
    pass


class ConflictingValue(TypedDict):
    at: Union[str, None]
    member: Union[str, None]
    value: object


_AlertDetailRequired = TypedDict("_AlertDetailRequired", {
    "cancel_disputed": bool,
    "class": Class,
    "code": str,
    "id": str,
    "indicators_total": int,
    "issued_at": str,
    "kind": AlertKind,
    "modified_at": str,
    "newer_than_node": bool,
    "owner": str,
    "received_at": str,
    "record": Literal["alert"],
    "sectors": list[Sector],
    "severity": Severity,
    "status": AlertStatus,
    "title": str,
    "tlp": Tlp,
    "version": list[str],
    "writers": list[str],
})


class _AlertDetailOptional(TypedDict, total=False):
    actions: list[Action]
    areas: list[Area]
    attachments: list[Attachment]
    audience: Union[Audience, None]
    body: Union[str, None]
    certainty: Union[Certainty, None]
    claim: Union[Claim, None]
    classification: list[str]
    confidence: Union[int, None]
    conflict_writers: dict[str, list[ConflictingValue]]
    conflicts: dict[str, list[Scalar]]
    correction: Union[str, None]
    countries: list[str]
    effective: Union[str, None]
    end_reason: Union[EndReason, None]
    event: Union[str, None]
    exercise: Union[Exercise, None]
    expired: bool
    expires: Union[str, None]
    external_id: Union[str, None]
    forked: bool
    handling: list[Handling]
    indicators: list[Indicator]
    instruction: Union[str, None]
    lang: Union[str, None]
    merged: dict[str, list[str]]
    onset: Union[str, None]
    owner_status: Union[OwnerStatus, None]
    references: list[Reference]
    related: list[str]
    responses: dict[str, ResponseView]
    revision: int
    source_states: list[SourceState]
    supersedes: list[str]
    timeline: list[TimelineEntry]
    translations: dict[str, Translation]
    urgency: Union[Urgency, None]
    vulnerabilities: list[str]


class AlertDetail(_AlertDetailRequired, _AlertDetailOptional):
    pass


class ActionChanges1(TypedDict, total=False):
    add: list[Action]
    remove: list[str]


ActionChanges = Union[list[Action], ActionChanges1]


class AreaChanges1(TypedDict, total=False):
    add: list[Area]
    remove: list[str]


AreaChanges = Union[list[Area], AreaChanges1]


class AttachmentChanges1(TypedDict, total=False):
    add: list[Attachment]
    remove: list[str]


AttachmentChanges = Union[list[Attachment], AttachmentChanges1]


class IdChanges1(TypedDict, total=False):
    add: list[str]
    remove: list[str]


IdChanges = Union[list[str], IdChanges1]


class CountryChanges1(TypedDict, total=False):
    add: list[str]
    remove: list[str]


CountryChanges = Union[list[str], CountryChanges1]


class HandlingChanges1(TypedDict, total=False):
    add: list[Handling]
    remove: list[str]


HandlingChanges = Union[list[Handling], HandlingChanges1]


class IndicatorDraftChanges1(TypedDict, total=False):
    add: list[IndicatorDraft]
    remove: list[str]


IndicatorDraftChanges = Union[list[IndicatorDraft], IndicatorDraftChanges1]


class ReferenceChanges1(TypedDict, total=False):
    add: list[Reference]
    remove: list[str]


ReferenceChanges = Union[list[Reference], ReferenceChanges1]


class RecordIdChanges1(TypedDict, total=False):
    add: list[str]
    remove: list[str]


RecordIdChanges = Union[list[str], RecordIdChanges1]


class SectorChanges1(TypedDict, total=False):
    add: list[Sector]
    remove: list[str]


SectorChanges = Union[list[Sector], SectorChanges1]


AlertPatch = TypedDict("AlertPatch", {
    "actions": ActionChanges,
    "areas": AreaChanges,
    "attachments": AttachmentChanges,
    "body": Union[str, None],
    "certainty": Union[Certainty, None],
    "class": Union[Class, None],
    "classification": IdChanges,
    "confidence": Union[int, None],
    "countries": CountryChanges,
    "effective": Union[str, None],
    "event": Union[str, None],
    "expires": Union[str, None],
    "handling": HandlingChanges,
    "indicators": IndicatorDraftChanges,
    "instruction": Union[str, None],
    "lang": Union[str, None],
    "minor": bool,
    "onset": Union[str, None],
    "references": ReferenceChanges,
    "related": RecordIdChanges,
    "sectors": SectorChanges,
    "severity": Severity,
    "status": AlertStatus,
    "supersedes": RecordIdChanges,
    "timeline": list[TimelineEntry],
    "title": str,
    "tlp": Tlp,
    "translations": dict[str, Union[Translation, None]],
    "urgency": Union[Urgency, None],
    "vulnerabilities": IdChanges,
}, total=False)


class Closing(TypedDict, total=False):
    reason: Union[str, None]


class _AcknowledgementDraftRequired(TypedDict):
    by: str


class _AcknowledgementDraftOptional(TypedDict, total=False):
    at: str


class AcknowledgementDraft(_AcknowledgementDraftRequired, _AcknowledgementDraftOptional):
    pass


class AdvisoryChanges1(TypedDict, total=False):
    add: list[Advisory]
    remove: list[str]


AdvisoryChanges = Union[list[Advisory], AdvisoryChanges1]


class ResponseDraft(TypedDict, total=False):
    acknowledged: Union[AcknowledgementDraft, None]
    advisories: AdvisoryChanges
    agreement: Union[Agreement, None]
    assessment: Union[Assessment, None]
    assistance: Union[Assistance, None]
    assistance_text: Union[str, None]
    contact: Union[str, None]
    impact: Union[Impact, None]
    note: Union[str, None]
    sightings: list[Sighting]


class Fallback(TypedDict):
    as_of: str
    contact: str
    name: str
    phones: list[Phone]


Period = TypedDict("Period", {"from": str, "to": Union[str, None]})


class OnShift(TypedDict):
    as_of: Union[str, None]
    contact: str
    duty: ShiftDuty
    emails: list[str]
    name: str
    phones: list[Phone]
    until: str


class _OnCallRequired(TypedDict):
    as_of: Union[str, None]
    contact: Union[str, None]
    fallbacks: list[Fallback]
    gap: Union[Period, None]
    local_time: Union[str, None]
    member: str
    name: Union[str, None]
    next: Union[int, None]
    people: list[OnShift]
    phones: list[Phone]
    tlp: Union[Tlp, None]
    unanswered: int
    unreachable: bool


class _OnCallOptional(TypedDict, total=False):
    phone_order: dict[str, list[int]]


class OnCall(_OnCallRequired, _OnCallOptional):
    pass


class OnCallList(TypedDict):
    items: list[OnCall]


class RemovedRecord(TypedDict):
    id: str
    kind: str
    shown: bool


class _AlertEventRequired(TypedDict):
    cursor: str
    data: Union[AlertView, RemovedRecord]
    datacontenttype: str
    id: str
    source: str
    specversion: str
    time: str
    type: Literal[
        "vatra.alert.created",
        "vatra.exercise.alert.created",
        "vatra.alert.updated",
        "vatra.exercise.alert.updated",
        "vatra.alert.responded",
        "vatra.exercise.alert.responded",
        "vatra.alert.cancelled",
        "vatra.exercise.alert.cancelled",
        "vatra.alert.resolved",
        "vatra.exercise.alert.resolved",
        "vatra.alert.retracted",
        "vatra.exercise.alert.retracted",
        "vatra.alert.expired",
        "vatra.exercise.alert.expired",
    ]


class _AlertEventOptional(TypedDict, total=False):
    cause: Union[str, None]
    recordedtime: Union[str, None]
    subject: Union[str, None]


class AlertEvent(_AlertEventRequired, _AlertEventOptional):
    pass


class HiddenRecord(TypedDict):
    id: str
    kind: str


class _AlertLeftEventRequired(TypedDict):
    cursor: str
    data: Union[AlertView, HiddenRecord]
    datacontenttype: str
    id: str
    source: str
    specversion: str
    time: str
    type: Literal["vatra.alert.left", "vatra.exercise.alert.left"]


class _AlertLeftEventOptional(TypedDict, total=False):
    cause: Union[str, None]
    recordedtime: Union[str, None]
    subject: Union[str, None]


class AlertLeftEvent(_AlertLeftEventRequired, _AlertLeftEventOptional):
    pass


class _ContactEventRequired(TypedDict):
    cursor: str
    data: Union[ContactView, RemovedRecord]
    datacontenttype: str
    id: str
    source: str
    specversion: str
    time: str
    type: Literal[
        "vatra.contact.created",
        "vatra.exercise.contact.created",
        "vatra.contact.updated",
        "vatra.exercise.contact.updated",
        "vatra.contact.removed",
        "vatra.exercise.contact.removed",
        "vatra.contact.retracted",
        "vatra.exercise.contact.retracted",
        "vatra.contact.expired",
        "vatra.exercise.contact.expired",
    ]


class _ContactEventOptional(TypedDict, total=False):
    cause: Union[str, None]
    recordedtime: Union[str, None]
    subject: Union[str, None]


class ContactEvent(_ContactEventRequired, _ContactEventOptional):
    pass


class _ContactLeftEventRequired(TypedDict):
    cursor: str
    data: Union[ContactView, HiddenRecord]
    datacontenttype: str
    id: str
    source: str
    specversion: str
    time: str
    type: Literal["vatra.contact.left", "vatra.exercise.contact.left"]


class _ContactLeftEventOptional(TypedDict, total=False):
    cause: Union[str, None]
    recordedtime: Union[str, None]
    subject: Union[str, None]


class ContactLeftEvent(_ContactLeftEventRequired, _ContactLeftEventOptional):
    pass


class Checkpoint(TypedDict):
    caught_up: bool
    isolated: bool
    position: int
    ready: bool


class _CheckpointEventRequired(TypedDict):
    cursor: str
    data: Checkpoint
    datacontenttype: str
    id: str
    source: str
    specversion: str
    time: str
    type: Literal["vatra.checkpoint"]


class _CheckpointEventOptional(TypedDict, total=False):
    cause: Union[str, None]
    recordedtime: Union[str, None]
    subject: Union[str, None]


class CheckpointEvent(_CheckpointEventRequired, _CheckpointEventOptional):
    pass


Gap = TypedDict("Gap", {"from": str, "to": str})


class _LaggedEventRequired(TypedDict):
    cursor: str
    data: Gap
    datacontenttype: str
    id: str
    source: str
    specversion: str
    time: str
    type: Literal["vatra.lagged"]


class _LaggedEventOptional(TypedDict, total=False):
    cause: Union[str, None]
    recordedtime: Union[str, None]
    subject: Union[str, None]


class LaggedEvent(_LaggedEventRequired, _LaggedEventOptional):
    pass


class Reset(TypedDict):
    reason: str
    to: str


class _ResetEventRequired(TypedDict):
    cursor: str
    data: Reset
    datacontenttype: str
    id: str
    source: str
    specversion: str
    time: str
    type: Literal["vatra.reset"]


class _ResetEventOptional(TypedDict, total=False):
    cause: Union[str, None]
    recordedtime: Union[str, None]
    subject: Union[str, None]


class ResetEvent(_ResetEventRequired, _ResetEventOptional):
    pass


class Incomplete(TypedDict):
    reason: str


class _IncompleteEventRequired(TypedDict):
    cursor: str
    data: Incomplete
    datacontenttype: str
    id: str
    source: str
    specversion: str
    time: str
    type: Literal["vatra.incomplete"]


class _IncompleteEventOptional(TypedDict, total=False):
    cause: Union[str, None]
    recordedtime: Union[str, None]
    subject: Union[str, None]


class IncompleteEvent(_IncompleteEventRequired, _IncompleteEventOptional):
    pass


NoData = dict[str, object]


class _StatusEventRequired(TypedDict):
    cursor: str
    data: NoData
    datacontenttype: str
    id: str
    source: str
    specversion: str
    time: str
    type: Literal["vatra.status.changed", "vatra.reach.changed", "vatra.claims.changed"]


class _StatusEventOptional(TypedDict, total=False):
    cause: Union[str, None]
    recordedtime: Union[str, None]
    subject: Union[str, None]


class StatusEvent(_StatusEventRequired, _StatusEventOptional):
    pass


Event = Union[
    AlertEvent,
    AlertLeftEvent,
    ContactEvent,
    ContactLeftEvent,
    CheckpointEvent,
    LaggedEvent,
    ResetEvent,
    IncompleteEvent,
    StatusEvent,
]


class AcknowledgeBody(TypedDict):
    cursor: str


ListParameters = TypedDict("ListParameters", {
    "awaiting": str,
    "class": str,
    "exercise": str,
    "external_id": str,
    "grouped": bool,
    "id": str,
    "indicator": str,
    "kind": str,
    "limit": int,
    "min_severity": Severity,
    "owner": str,
    "place": str,
    "realm": str,
    "record": str,
    "sector": str,
    "severity": str,
    "since": Union[int, str],
    "status": str,
    "text": str,
    "tlp": str,
}, total=False)


StreamParameters = TypedDict("StreamParameters", {
    "awaiting": str,
    "class": str,
    "exercise": str,
    "external_id": str,
    "from": Literal["start", "now"],
    "grouped": bool,
    "kind": str,
    "max_ack_pending": int,
    "min_severity": Severity,
    "owner": str,
    "place": str,
    "realm": str,
    "record": str,
    "reset": bool,
    "sector": str,
    "severity": str,
    "status": str,
    "status_changes": bool,
    "text": str,
    "tlp": str,
}, total=False)
