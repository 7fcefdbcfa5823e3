// Keeps the client state in sync with the node: loads a snapshot, follows the event stream and polls the status.

import state, { emit, isUnreachable, members, progressOf, unacknowledgedFlashAlerts, withDefaults } from './state.js';
import { ApiError, NetworkError, fetchAll, fetchPages, messageOf, request, streamEvents } from './api.js';
import { t } from './i18n.js';
import { now } from './time.js';
import { SEVERITIES } from './enums.js';

const REALMS = 'ops,exercise';
const STATUS_INTERVAL_MS = 5000;
const STATUS_TIMEOUT_MS = 4000;
const RETRY_MS = 1000;
/** The node counts as online for this long after a stream event (at least one per 5 s), even if a poll fails. */
const ONLINE_GRACE_MS = 7000;
/** A hidden tab closes its stream after this delay. */
const HIDDEN_GRACE_MS = 3000;
/** Delay before delivery marks are refreshed, so that other members have time to confirm receipt. */
const MARKS_DELAY_MS = 1500;
/** The pause between refreshes of the marks is at least this multiple of the last refresh's duration. */
const MARKS_PAUSE_FACTOR = 20;

/** @type {AbortController | null} */
let running = null;
let lastEventAt = -Infinity;

// Browsers open at most six connections per host. One tab, elected with a Web Lock, keeps its stream open for alarms.
// Other tabs close their streams while hidden, and resume from their cursors when they become visible.
let isLeader = !navigator.locks;
const needsStream = () => isLeader || !document.hidden;

/** @param {AbortSignal} signal */
function requestLeadership(signal) {
  navigator.locks
    ?.request(
      'vatra.watch',
      { signal },
      () =>
        new Promise(resolve => {
          isLeader = true;
          signal.addEventListener('abort', () => {
            isLeader = false;
            resolve(null);
          });
        }),
    )
    .catch(() => null);
}

/**
 * Returns a signal that aborts once this tab has been hidden for a while, unless it is the leader.
 * @param {AbortSignal} signal
 */
function untilHidden(signal) {
  const hidden = new AbortController();
  const check = () =>
    setTimeout(() => {
      if (!needsStream()) hidden.abort();
    }, HIDDEN_GRACE_MS);
  document.addEventListener('visibilitychange', check, { signal: AbortSignal.any([signal, hidden.signal]) });
  check();
  return hidden.signal;
}

/** @param {number} milliseconds */
const sleep = milliseconds =>
  new Promise(resolve => {
    setTimeout(resolve, milliseconds);
  });

/** Loads the data that all views need, and keeps it up to date until `stop` is called. */
export async function start() {
  const [me, status, charter] = await Promise.all([
    request('GET', '/me'),
    request('GET', '/status'),
    request('GET', '/charter'),
  ]);
  [state.me, state.status, state.charter, state.offlineSince] = [me.data, status.data, charter.data, null];
  running = new AbortController();
  requestLeadership(running.signal);
  pollStatus(running.signal);
  followStream(running.signal);
}

export function stop() {
  running?.abort();
  running = null;
  Object.assign(state, { me: null, alerts: new Map(), contacts: new Map(), isLoaded: false });
}

/** @param {AbortSignal} signal */
async function pollStatus(signal) {
  while (!signal.aborted) {
    await sleep(state.offlineSince ? RETRY_MS : STATUS_INTERVAL_MS);
    if (!signal.aborted && needsStream()) await refreshStatus();
  }
}

/** Fetches the node's status, and marks the node as offline if it does not respond. */
export async function refreshStatus() {
  try {
    const { data } = await request('GET', '/status', { timeoutMs: STATUS_TIMEOUT_MS });
    [state.status, state.offlineSince] = [data, null];
    if (data.charter_epoch !== state.charter.epoch) {
      state.charter = (await request('GET', '/charter')).data;
      emit(changes => {
        changes.isCharter = true;
      });
    }
  } catch (error) {
    if (!(error instanceof NetworkError || error instanceof ApiError)) throw error;
    if (error instanceof NetworkError && performance.now() - lastEventAt > ONLINE_GRACE_MS)
      state.offlineSince ??= now();
  }
  emit(changes => {
    changes.isStatus = true;
  });
}

/** @param {AbortSignal} signal */
async function followStream(signal) {
  /** @type {string | null} */
  let cursor = null;
  while (!signal.aborted) {
    if (!needsStream()) {
      await sleep(RETRY_MS / 4);
      continue;
    }
    let hasTimedOut = true;
    const hidden = untilHidden(signal);
    try {
      /** @type {QueryOf<'GET', '/stream.ndjson'>} */
      const query = {
        from: cursor === null ? 'now' : undefined,
        cursor: cursor ?? undefined,
        status_changes: true,
        realm: REALMS,
      };
      for await (const event of streamEvents(query, AbortSignal.any([signal, hidden]))) {
        if (signal.aborted) return;
        // Load the snapshot after the stream has opened, so that no change is missed between the two.
        if (cursor === null || event.type === 'vatra.reset') {
          await Promise.all([loadBoard(signal), loadContacts(signal), loadClaims()]);
        }
        [state.streamError, hasTimedOut, lastEventAt] = [null, false, performance.now()];
        applyEvent(event);
        cursor = event.cursor ?? cursor;
      }
    } catch (error) {
      // Report any failure, because the user must know that updates have stopped. The loop then retries.
      if (!(error instanceof NetworkError)) [state.streamError, hasTimedOut] = [messageOf(error), false];
    }
    if (signal.aborted) return;
    if (hidden.aborted) continue;
    lastEventAt = -Infinity;
    if (hasTimedOut) state.streamError = t('error.streamTimeout');
    // Check at once whether the node is down, so that the page does not look live until the next poll.
    await refreshStatus();
    await sleep(RETRY_MS);
  }
}

/** @param {AbortSignal} signal */
async function loadBoard(signal) {
  /** @type {Map<string, Alert>} */
  const alerts = new Map();
  for await (const page of fetchPages('/board', { query: { limit: 1000, realm: REALMS } })) {
    if (signal.aborted) return;
    for (const item of page) alerts.set(item.id, withDefaults(item));
    // Show the first page while the others load.
    if (!state.isLoaded) state.alerts = alerts;
    emit(changes => {
      changes.isReloaded = true;
    });
  }
  if (signal.aborted) return;
  Object.assign(state, { alerts, isLoaded: true });
  // These alerts may have arrived while the stream was disconnected, so raise alarms for them.
  emit(changes => {
    changes.isReloaded = true;
    for (const alert of unacknowledgedFlashAlerts()) changes.urgent.add(alert.id);
  });
}

/** @param {AbortSignal} signal */
async function loadContacts(signal) {
  const contacts = await fetchAll('/contacts', { query: { status: 'active' } });
  if (signal.aborted) return;
  state.contacts = new Map(contacts.map(contact => [contact.id, contact]));
  emit(changes => {
    changes.isContacts = true;
  });
}

/** Reloads the alert assignments of this site. */
export async function loadClaims() {
  const { items } = (await request('GET', '/claims')).data;
  const claims = new Map(items.map(claim => [claim.alert, claim]));
  const changed = [...claims.keys(), ...state.claims.keys()].filter(
    id => claims.get(id)?.token !== state.claims.get(id)?.token,
  );
  state.claims = claims;
  emit(changes => {
    for (const id of changed) changes.alerts.add(id);
  });
}

/** @param {Api<'Event'>} event */
function applyEvent({ type, subject, data, recordedtime }) {
  if (type === 'vatra.status.changed') refreshStatus();
  else if (type === 'vatra.reach.changed') {
    refreshMarksSoon();
    emit(changes => {
      changes.isReach = true;
    });
  } else if (type === 'vatra.claims.changed') loadClaims().catch(() => null);
  else if (subject && /^vatra\.(exercise\.)?alert\./.test(type))
    applyAlert(subject, /** @type {ReceivedAlert} */ (data), recordedtime ?? undefined);
  else if (subject && type.startsWith('vatra.contact.'))
    applyContact(subject, /** @type {Api<'StoredContactView'>} */ (data));
}

/**
 * @param {string} id
 * @param {ReceivedAlert} data
 * @param {string | undefined} receivedAt
 */
function applyAlert(id, data, receivedAt) {
  const before = state.alerts.get(id);
  // For an alert that we may no longer read, the event contains little more than the ID.
  if (data.status === 'active' && !data.expired) {
    const isRaised = before && SEVERITIES.indexOf(data.severity) < SEVERITIES.indexOf(before.severity);
    state.alerts.set(
      id,
      withDefaults({
        received_at: before?.received_at ?? receivedAt,
        ...data,
        members: before?.members ?? {},
        raised_at: isRaised ? receivedAt : before?.raised_at,
      }),
    );
    const isUrgentNow = before && data.class === 'flash' && (isRaised || before.class !== 'flash');
    emit(changes => {
      (before ? changes.alerts : changes.arrived).add(id);
      if (isUrgentNow) changes.urgent.add(id);
    });
    refreshMarksSoon();
  } else {
    state.alerts.delete(id);
    emit(changes => {
      changes.alerts.add(id);
      changes.arrived.delete(id);
    });
  }
}

/**
 * @param {string} id
 * @param {Api<'StoredContactView'>} data
 */
function applyContact(id, data) {
  if (data.status === 'active' && !data.expired) state.contacts.set(id, data);
  else state.contacts.delete(id);
  emit(changes => {
    changes.isContacts = true;
  });
}

let isRefreshScheduled = false;
let marksPauseMs = MARKS_DELAY_MS;
let areMarksStale = false;

function refreshMarksSoon() {
  areMarksStale = true;
  if (isRefreshScheduled) return;
  isRefreshScheduled = true;
  setTimeout(async () => {
    const startedAt = performance.now();
    areMarksStale = false;
    await refreshMarks().catch(() => null);
    marksPauseMs = Math.max(MARKS_DELAY_MS, (performance.now() - startedAt) * MARKS_PAUSE_FACTOR);
    isRefreshScheduled = false;
    if (areMarksStale) refreshMarksSoon();
  }, marksPauseMs);
}

/** Reloads delivery marks, from the newest alert back to the oldest that a reachable member has not received. */
async function refreshMarks() {
  if (!state.me || state.offlineSince) return;
  const reachable = members().filter(member => !isUnreachable(member));
  const pending = new Set(
    [...state.alerts.values()]
      .filter(alert => reachable.some(member => progressOf(alert, member).mark === 'missing'))
      .map(alert => alert.id),
  );
  if (!pending.size) return;
  for await (const page of fetchPages('/board', { query: { limit: 100, realm: REALMS } })) {
    for (const item of page) {
      pending.delete(item.id);
      const alert = state.alerts.get(item.id);
      if (!alert || JSON.stringify(alert.members) === JSON.stringify(item.members)) continue;
      state.alerts.set(item.id, { ...alert, members: item.members });
      emit(changes => {
        changes.alerts.add(item.id);
      });
    }
    if (!pending.size) return;
  }
}
