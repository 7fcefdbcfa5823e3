// Keeps the client state in sync with the node: follows the event stream, and polls the status and the attention list.

import { closeDialogsAbout } from './dialog.js';
import { toast } from './toast.js';
import state, { emit, remember, updated, withDefaults } from './state.js';
import {
  ApiError,
  NetworkError,
  fetchAll,
  messageOf,
  request,
  streamEvents,
} from './api.js';
import { addedItems, alertsToReport, attentionItems } from './attention.js';
import { STATUSES } from './enums.js';
import { t } from './i18n.js';
import { sleep, throttled } from './throttle.js';
import { now } from './time.js';

const REALMS = 'ops,exercise';
const STATUS_INTERVAL_MS = 5000;
const STATUS_TIMEOUT_MS = 4000;
const RETRY_MS = 1000;
/** The node counts as online for this long after a stream event (at least one per 5 s), even if a poll fails. */
const ONLINE_GRACE_MS = 7000;
/** A hidden tab closes its stream after this delay. */
const HIDDEN_GRACE_MS = 3000;
/** A deadline passes without an event, so the attention list is also fetched at this interval. */
const ATTENTION_INTERVAL_MS = 30000;
/** Maximum number of alerts that are loaded for the calls of one attention list. */
const REPORTED_ALERTS_MAX = 50;

let lastEventAt = -Infinity;
/** The time at which the current attention list was requested, by the node's clock. */
let attentionAt = 0;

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
    .catch(() => {
      // A browser that blocks storage also refuses locks. Without an election, every tab must watch for alarms.
      if (!signal.aborted) isLeader = true;
    });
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

  document.addEventListener('visibilitychange', check, {
    signal: AbortSignal.any([signal, hidden.signal]),
  });
  check();
  return hidden.signal;
}

/**
 * Keeps the data that all views need up to date until `signal` aborts.
 * @param {{ me: Api<'Me'>, status: Api<'Status'>, charter: Api<'CharterStatus'> }} initial
 * @param {AbortSignal} signal
 */
export function start(initial, signal) {
  Object.assign(state, initial);

  requestLeadership(signal);
  pollStatus(signal);
  followStream(signal);
}

/** @param {AbortSignal} signal */
async function pollStatus(signal) {
  while (!signal.aborted) {
    await sleep(state.offlineSince ? RETRY_MS : STATUS_INTERVAL_MS);
    if (signal.aborted || !needsStream()) continue;

    await refreshStatus();
    if (
      state.attentionError ||
      Math.abs(now() - attentionAt) >= ATTENTION_INTERVAL_MS
    ) {
      refreshAttention();
    }
  }
}

/** Fetches the node's status, and marks the node as offline if it does not respond. */
export async function refreshStatus() {
  try {
    const { data } = await request('GET', '/status', {
      timeoutMs: STATUS_TIMEOUT_MS,
    });
    state.status = data;
    state.offlineSince = null;

    if (data.charter_epoch !== state.charter.epoch) {
      state.charter = (await request('GET', '/charter')).data;
      emit(changes => {
        changes.isCharter = true;
      });
    }
  } catch (error) {
    if (!(error instanceof NetworkError || error instanceof ApiError)) {
      throw error;
    }

    if (
      error instanceof NetworkError &&
      performance.now() - lastEventAt > ONLINE_GRACE_MS
    ) {
      state.offlineSince ??= now();
    }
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

      for await (const event of streamEvents(
        query,
        AbortSignal.any([signal, hidden]),
      )) {
        if (signal.aborted) return;

        // Load the snapshot after the stream has opened, so that no change is missed between the two.
        if (cursor === null || event.type === 'vatra.reset') {
          state.alerts.clear();
          state.streamCursor = event.cursor ?? null;
          await Promise.all([loadContacts(), loadClaims(), loadExercises()]);
          refreshAttention();
          emit(changes => {
            changes.isReloaded = true;
          });
        }

        state.streamError = null;
        hasTimedOut = false;
        lastEventAt = performance.now();
        applyEvent(event);
        cursor = event.cursor ?? cursor;
        state.streamCursor = cursor;
      }
    } catch (error) {
      // Report any failure, because the user must know that updates have stopped. The loop then retries.
      if (!(error instanceof NetworkError)) {
        state.streamError = messageOf(error);
        hasTimedOut = false;
      }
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

/** @param {Api<'Attention'> | null} attention */
const offersOf = attention =>
  (attention?.items ?? [])
    .flatMap(item => item.calls ?? [item])
    .flatMap(({ member, unanswered }) =>
      unanswered ? `${member} ${unanswered}` : [],
    )
    .join();

async function loadAttention() {
  const requestedAt = now();

  if (state.offlineSince) return;

  const outcome = await request('GET', '/attention').then(
    ({ data }) => data,
    messageOf,
  );

  const previous = state.attention;
  const hadError = state.attentionError !== null;

  if (typeof outcome === 'string') {
    state.attentionError = outcome;
    return emit(changes => {
      changes.attention ??= new Set();
    });
  }

  const added = previous ? addedItems(previous, outcome, attentionAt) : [];
  const hasNewDrafts =
    previous &&
    outcome.inbox?.some(
      ({ by }) => !previous.inbox?.some(item => item.by === by),
    );
  state.attention = outcome;
  state.attentionError = null;
  attentionAt = requestedAt;
  refreshReportedAlerts();

  if (!hadError && JSON.stringify(previous) === JSON.stringify(outcome)) return;

  // A recorded call moves a member's list on to its next number.
  if (offersOf(previous) !== offersOf(outcome)) refreshOnCall();

  emit(changes => {
    changes.attention ??= new Set();
    changes.addedItems.push(...added);
    changes.hasNewDrafts ||= Boolean(hasNewDrafts);
    changes.isFirstAttention ||= !previous;
  });
}

/** Fetches the attention list soon. During a burst of events, this keeps the node busy a fifth of the time at most. */
export const refreshAttention = throttled(loadAttention, {
  delayMs: 100,
  pauseMs: 400,
  factor: 4,
});

/**
 * Returns an alert from the cache, or else loads it into the cache. Returns undefined if it cannot be read.
 * @param {string} id
 */
export async function loadAlert(id) {
  if (!state.alerts.has(id)) {
    const query = { id, realm: REALMS, status: STATUSES.join() };
    const [alert] = (await request('GET', '/board', { query })).data.items;

    // An event that has arrived meanwhile may be newer.
    if (alert && !state.alerts.has(id)) remember(withDefaults(alert));
  }

  return state.alerts.get(id);
}

/** Loads the alerts that must be reported by telephone, because their items lack the orders to read out. */
async function loadReportedAlerts() {
  const missing = alertsToReport(attentionItems())
    .flatMap(call => call.alert ?? [])
    .filter(id => !state.alerts.has(id));
  if (!missing.length) return;

  // After a failure, the next attention list causes another attempt.
  for (const id of missing.slice(0, REPORTED_ALERTS_MAX)) {
    await loadAlert(id).catch(() => null);
  }

  emit(changes => {
    changes.attention ??= new Set();
  });
}

const refreshReportedAlerts = throttled(loadReportedAlerts, {
  pauseMs: RETRY_MS,
  factor: 4,
});

export async function loadExercises() {
  const { items } = (await request('GET', '/exercises')).data;
  state.exercises = items.filter(item => item.running);
  emit(() => {});
}

// A failed request is repeated, because the publish form must know of every running exercise.
/** @type {() => void} */
const refreshExercises = throttled(
  () => loadExercises().catch(refreshExercises),
  { pauseMs: RETRY_MS, factor: 4 },
);

/** Loads who is on call. */
export async function loadOnCall() {
  const { items } = (await request('GET', '/on-call')).data;
  if (JSON.stringify(items) === JSON.stringify(state.onCall)) return;

  state.onCall = items;
  emit(changes => {
    changes.isContacts = true;
  });
}

/** Asks the node who is on call. After a failure, the previous answer stays. */
export const refreshOnCall = throttled(() => loadOnCall().catch(() => {}), {
  pauseMs: 200,
  factor: 4,
});

async function loadContacts() {
  const contacts = await fetchAll('/contacts', { query: { status: 'active' } });
  state.contacts = new Map(contacts.map(contact => [contact.id, contact]));
  await loadOnCall();
  emit(changes => {
    changes.isContacts = true;
  });
}

/** Reloads the alert assignments of this site. */
export async function loadClaims() {
  const { items } = (await request('GET', '/claims')).data;
  state.claims = new Map(items.map(claim => [claim.alert, claim]));
  emit(changes => {
    changes.isClaims = true;
  });
}

/** @param {Api<'Event'>} event */
function applyEvent({ type, subject, data, recordedtime }) {
  if (type === 'vatra.status.changed') {
    refreshStatus();
    refreshAttention();
  } else if (type === 'vatra.reach.changed') {
    if (attentionItems().some(item => item.calls)) {
      refreshAttention();
    }

    emit(changes => {
      changes.isReach = true;
    });
  } else if (type === 'vatra.claims.changed') {
    loadClaims().catch(() => null);
  } else if (subject && /^vatra\.(exercise\.)?alert\./.test(type)) {
    applyAlert(
      subject,
      type,
      /** @type {ReceivedAlert} */ (data),
      recordedtime ?? undefined,
    );
  } else if (subject && type.startsWith('vatra.contact.')) {
    applyContact(subject, /** @type {Api<'StoredContactView'>} */ (data));
  }
}

/**
 * @param {string} id
 * @param {string} type
 * @param {ReceivedAlert} data
 * @param {string | undefined} receivedAt
 */
function applyAlert(id, type, data, receivedAt) {
  const before = state.alerts.get(id);
  const isCreated = type.endsWith('.created');

  // For an alert that we may no longer read, the event contains little more than the ID.
  const alert =
    data.title === undefined
      ? null
      : updated(before, withDefaults({ received_at: receivedAt, ...data }));

  if (!alert) {
    state.alerts.delete(id);
    if (closeDialogsAbout(id)) toast(t('alert.notFound'));
  } else if (before || alert.class !== 'bulk') {
    remember(alert);
  }

  if (type.startsWith('vatra.exercise.')) {
    if (!alert || alert.external_id === 'exercise') refreshExercises();
  } else {
    refreshAttention();
  }

  emit(changes => {
    changes.alerts.set(id, alert);
    if (isCreated) changes.arrived.add(id);
  });
}

/**
 * @param {string} id
 * @param {Api<'StoredContactView'>} data
 */
function applyContact(id, data) {
  if (data.status === 'active' && !data.expired) {
    state.contacts.set(id, data);
  } else {
    state.contacts.delete(id);
  }

  refreshOnCall();

  // Items contain the number to call.
  refreshAttention();
  emit(changes => {
    changes.isContacts = true;
  });
}
