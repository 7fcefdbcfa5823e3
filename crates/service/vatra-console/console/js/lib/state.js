// Client-side state, the queries that views run on it, and change notification. live-updates.js keeps it current.

import { required } from './dom.js';
import { ROLES, SEVERITIES } from './enums.js';
import { t } from './i18n.js';
import { DAY_MS, formatTime, now } from './time.js';

/** Maximum number of alerts in `state.alerts`. */
const CACHED_ALERTS_MAX = 500;
/** A contact must be verified again after this time. `vatra doctor` uses the same interval. */
const VERIFICATION_INTERVAL_MS = 182 * DAY_MS;

const emptyState = () => ({
  me: /** @type {Api<'Me'> | null} */ (null),
  /** The time at which the node stopped responding, or null. */
  offlineSince: /** @type {number | null} */ (null),
  /** The reason why the event stream is failing, or null. */
  streamError: /** @type {string | null} */ (null),
  /** The cursor of the last event of the stream. */
  streamCursor: /** @type {string | null} */ (null),
  // These two are loaded at sign-in, before any view opens.
  status: /** @type {Api<'Status'>} */ ({}),
  charter: /** @type {Api<'CharterStatus'>} */ ({}),
  /** A cache of the alerts that were listed or changed most recently, by ID. */
  alerts: /** @type {Map<string, Alert>} */ (new Map()),
  /** The IDs of the rows that the board showed last. */
  boardOrder: /** @type {string[]} */ ([]),
  /** The attention list, or null until it has loaded. */
  attention: /** @type {Api<'Attention'> | null} */ (null),
  /** The reason why the attention list could not be updated, or null. */
  attentionError: /** @type {string | null} */ (null),
  /** The running exercises, or null until they have loaded. */
  exercises: /** @type {Api<'ExerciseStatus'>[] | null} */ (null),
  contacts: /** @type {Map<string, Contact>} */ (new Map()),
  /** Who is on call at each member, as the node has computed it. */
  onCall: /** @type {Api<'OnCall'>[]} */ ([]),
  /** Assignments at this site, by alert ID. */
  claims: /** @type {Map<string, Api<'ClaimedAlert'>>} */ (new Map()),
});

const state = emptyState();
export default state;

/** Drops everything that was loaded for the user. */
export function resetState() {
  Object.assign(state, emptyState());
}

/** Returns the signed-in user. Throws if there is no session. */
export const currentUser = () => required(state.me);

/** @param {string} role */
export const hasRole = role =>
  state.me !== null && ROLES.indexOf(state.me.role) >= ROLES.indexOf(role);

/**
 * Returns whether the token may write to `audience`: a list of members, or null for the whole federation.
 * @param {string[] | null | undefined} audience
 */
export function mayAddress(audience) {
  const { member: own, may_address: allowed } = currentUser();
  return (
    !allowed ||
    Boolean(
      audience?.every(member => member === own || allowed.includes(member)),
    )
  );
}

/**
 * Returns a message that explains why writing (to `alert`, if given) is not possible now, or null if it is.
 * @param {Api<'AlertView'>} [alert]
 */
export function readOnlyReason(alert) {
  const { store, name: node } = state.status;
  if (state.offlineSince) return t('error.offline', { node });
  if (!hasRole('contributor')) return t('error.readOnlyToken');
  if (alert && isObserver(ownMember())) return t('error.observer');
  if (alert && !mayAddress(alert.audience)) return t('error.audienceForbidden');
  if (store.state === 'ok') return null;

  return store.reason
    ? t('error.readOnlyNodeWithReason', { node, reason: store.reason })
    : t('error.readOnlyNode', { node });
}

export const ownMember = () => currentUser().member;

/** Returns all member codes: our own first, then the others alphabetically, with observers last. */
export function members() {
  /** @param {Api<'MemberInfo'>} item */
  const rank = item => {
    if (item.code === ownMember()) return 0;
    return item.role === 'observer' ? 2 : 1;
  };

  return [...state.charter.members]
    .sort((a, b) => rank(a) - rank(b) || a.code.localeCompare(b.code))
    .map(item => item.code);
}

export const otherMembers = () =>
  members().filter(member => member !== ownMember());

/** @param {string} member */
const charterEntry = member =>
  state.charter.members.find(item => item.code === member);

/** @param {string} member */
export const isObserver = member => charterEntry(member)?.role === 'observer';

/**
 * Returns the name from the charter, such as `Ukraine, CERT-UA`.
 * @param {string} member
 */
export const fullNameOf = member => charterEntry(member)?.name || member;

/**
 * Returns the first part of the name, such as `Ukraine`.
 * @param {string} member
 */
export const nameOf = member => fullNameOf(member).split(', ')[0];

/**
 * Returns a member's entry in `/status`. A member that the node has not seen yet counts as unreachable.
 * @param {string} member
 * @returns {Connection}
 */
export const connectionOf = member =>
  state.status.members.find(item => item.member === member) ?? {
    reachability: 'unreachable',
    since: null,
    behind: { entries: 0 },
    nodes: [],
  };

/** @param {string} member */
export const isUnreachable = member =>
  connectionOf(member).reachability === 'unreachable';

/**
 * Returns the time since which an unreachable member has been so, or null if it has never been seen.
 * @param {string} member
 */
export function unreachableSince(member) {
  const { unreachable_since, since } = connectionOf(member);
  return unreachable_since ?? since;
}

/** Returns the time at which an isolated node lost the last other member, or undefined if it has never seen one. */
export const isolatedSince = () =>
  otherMembers()
    .flatMap(member => unreachableSince(member) ?? [])
    .sort((a, b) => Date.parse(a) - Date.parse(b))
    .at(-1);

/**
 * Returns a label such as `Unreachable since 14:02`.
 * @param {string} member
 */
export function unreachableLabel(member) {
  const since = unreachableSince(member);
  return since
    ? t('member.unreachableSince', { time: formatTime(since) })
    : t('member.neverSeen');
}

/**
 * Adds the collections that the API omits when they are empty.
 * @param {ReceivedAlert} alert
 * @returns {Alert}
 */
export const withDefaults = alert => ({
  responses: {},
  conflicts: {},
  members: {},
  timeline: [],
  ...alert,
});

/**
 * Returns the version of an alert from a stream event, with the fields that only the board supplies.
 * @param {Alert | null | undefined} before
 * @param {Alert} alert
 * @returns {Alert}
 */
export const updated = (before, alert) =>
  before
    ? {
        ...alert,
        members: before.members,
        received_at: before.received_at,
        same_item: before.same_item,
      }
    : alert;

/**
 * Adds an alert to the cache, and evicts the oldest entry if the cache is full.
 * @param {Alert} alert
 */
export function remember(alert) {
  state.alerts.delete(alert.id);
  state.alerts.set(alert.id, alert);

  if (state.alerts.size > CACHED_ALERTS_MAX) {
    state.alerts.delete(required(state.alerts.keys().next().value));
  }
}

/**
 * Returns the status of an alert, which is `expired` for an active alert that has expired.
 * @param {Alert} alert
 */
export const statusOf = ({ status, expired }) =>
  status === 'active' && expired ? 'expired' : status;

/**
 * Returns whether the node accepts edits of an alert. Otherwise only its label can be raised.
 * @param {Alert} alert
 */
export const acceptsEdits = ({ status, cancel_disputed, conflicts }) =>
  status === 'active' ||
  Boolean(cancel_disputed) ||
  Object.keys(conflicts).length > 0;

/**
 * Converts a response from `/alerts/{id}/reach` to delivery marks by member.
 * @param {Api<'Reach'>} reach
 * @returns {Marks}
 */
export const marksOf = reach =>
  Object.fromEntries(
    reach.members.map(({ member, delivered, can_read }) => [
      member,
      { mark: delivered && can_read ? 'received' : 'missing' },
    ]),
  );

/**
 * Returns a member's delivery mark and assessment for an alert.
 * @param {Alert} alert
 * @param {string} member
 */
export function progressOf(
  { owner, audience, members: marks, responses },
  member,
) {
  if (audience && !audience.includes(member)) {
    return { mark: 'outside', assessment: null };
  }

  /** @type {Marks[string]['mark'] | 'published'} */
  let mark = marks[member]?.mark ?? 'missing';
  if (member === owner) {
    mark = 'published';
  } else if (member === ownMember()) {
    mark = 'received';
  }

  const response = responses[member];

  // A status that refers to an earlier version must not look like an acknowledgement. But an update heals nobody.
  if (response?.outdated && member !== owner) {
    const isAffected = response.assessment === 'affected';
    return { mark, assessment: isAffected ? 'affected-outdated' : null };
  }
  if (response?.acknowledged && !response.outdated) mark = 'acknowledged';

  return { mark, assessment: response?.assessment ?? null };
}

/**
 * Returns true if we have not acknowledged the current content of an alert.
 * @param {Alert} alert
 */
export function needsAcknowledgement({ responses }) {
  const response = responses[ownMember()];
  return !response?.acknowledged || Boolean(response.outdated);
}

/**
 * Returns true if the console should ask for an acknowledgement. Our own alerts and imports need none.
 * @param {Alert} alert
 */
export const isUnacknowledged = alert =>
  alert.owner !== ownMember() &&
  alert.class !== 'bulk' &&
  needsAcknowledgement(alert);

/**
 * Compares alerts in board order: real before exercise, feeds last, then by severity.
 * @param {Pick<Alert, 'exercise' | 'class' | 'severity'>} a
 * @param {Pick<Alert, 'exercise' | 'class' | 'severity'>} b
 */
export const byUrgency = (a, b) =>
  (a.exercise?.name ?? '').localeCompare(b.exercise?.name ?? '') ||
  Number(a.class === 'bulk') - Number(b.class === 'bulk') ||
  SEVERITIES.indexOf(a.severity) - SEVERITIES.indexOf(b.severity);

/** Returns the node's issues that concern sinks, subscriptions and sources. */
export const integrationIssues = () =>
  state.status.issues.filter(({ code }) =>
    /^(sink-|source-|pager-|feed-|alarms-|dead-letters$|paused$)/.test(code),
  );

export const exercises = () => state.exercises ?? [];

/** Returns our member's contacts, sorted by name. */
export const ownContacts = () =>
  [...state.contacts.values()]
    .filter(item => item.owner === ownMember())
    .sort((a, b) => a.name.localeCompare(b.name));

/** @param {Contact} contact */
export const needsVerification = contact =>
  now() - Date.parse(contact.last_verified ?? contact.issued_at) >=
  VERIFICATION_INTERVAL_MS;

/**
 * Returns the numbers of a contact in the order in which they were entered.
 * @param {Contact} contact
 */
export function phonesOf({ id, owner, phones = [] }) {
  const call = state.onCall.find(item => item.member === owner);
  const order = call?.phone_order?.[id];

  // The order is loaded separately, so it can briefly belong to another version.
  return order?.length === phones.length
    ? order.map(index => phones[index])
    : phones;
}

/**
 * Returns whom to call at a member, with the contact and the owner of each number looked up.
 * @param {string} member
 */
export function onDuty(member) {
  const call = state.onCall.find(item => item.member === member);
  const people = call?.people ?? [];
  const owners = [...people, ...(call?.fallbacks ?? [])];
  const phones = (call?.phones ?? []).map(phone => {
    const owner = owners.find(({ phones: own }) =>
      own.some(
        ({ number, comment }) =>
          number === phone.number && comment === phone.comment,
      ),
    );
    return {
      ...phone,
      name: owner?.name ?? call?.name,
      owner: state.contacts.get(owner?.contact ?? call?.contact ?? ''),
    };
  });
  const next = phones.at(call?.next ?? phones.length);

  return {
    contact: state.contacts.get(call?.contact ?? ''),
    people,
    phones,
    gap: call?.gap,
    tlp: call?.tlp,
    next,
    number: next?.number ?? null,
    unanswered: call?.unanswered ?? 0,
  };
}

// Changes are batched. After a render, the next one is delayed by as long as that render took, so that a burst of a
// thousand alerts does not cause a thousand renders.
/** @type {Set<(changes: Changes) => void>} */
const listeners = new Set();
/** @type {Changes | null} */
let pendingChanges = null;
let nextFlushAt = 0;

/**
 * Registers a listener for batches of changes.
 * @param {(changes: Changes) => void} listener
 */
export const subscribe = listener => listeners.add(listener);

/**
 * Calls `record` with the pending batch of changes, and schedules its delivery to the listeners.
 * @param {(changes: Changes) => void} record
 */
export function emit(record) {
  if (!pendingChanges) {
    pendingChanges = { alerts: new Map(), arrived: new Set(), addedItems: [] };
    setTimeout(flush, Math.max(0, nextFlushAt - performance.now()));
  }

  record(pendingChanges);
}

function flush() {
  const changes = required(pendingChanges);
  pendingChanges = null;

  const startedAt = performance.now();
  if (state.me) {
    for (const listener of listeners) {
      listener(changes);
    }
  }

  const endedAt = performance.now();
  nextFlushAt = 2 * endedAt - startedAt;
}
