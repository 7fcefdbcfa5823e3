// Keeps the state like the node's: reads it once, then follows the stream and asks every few seconds how the node is.

import state, { cellOf, isAway, members, tell, waitingForUs, whole } from './state.js';
import { Refusal, Silence, all, ask, events, pages } from './api.js';
import { now } from './time.js';
import { SEVERITIES } from './words.js';

const REALMS = 'realm=ops,exercise';
const STATUS_EVERY_MS = 5000;
const STATUS_MS_MAX = 4000;
const RETRY_MS = 1000;
/** A stream says something every 5 s: so long after that the node answers, whatever becomes of another request. */
const HEARD_MS_MAX = 7000;
/** A tab that nobody looks at keeps its stream so long. */
const HIDDEN_MS_MAX = 3000;
/** So long after an alert arrived others have told whether they hold it. */
const MARKS_AFTER_MS = 1500;
/** Reading marks takes at most one part in so many of the time. */
const MARKS_SHARE = 20;

let running = null;
let heardAt = -Infinity;

// Browsers open six connections to a node at most. Of the tabs that nobody looks at one keeps its stream, for the alarms; the
// others go on from where they were when somebody looks at them.
let isOnWatch = !navigator.locks;
const isNeeded = () => isOnWatch || !document.hidden;

function standWatch(signal) {
  navigator.locks?.request('vatra.watch', { signal }, () => new Promise(resolve => {
    isOnWatch = true;
    signal.addEventListener('abort', () => { isOnWatch = false; resolve(); });
  })).catch(() => null);
}

/** Aborts when nobody has looked at this tab for a while, unless it is on watch. */
function untilHidden(signal) {
  const hidden = new AbortController();
  const look = () => setTimeout(() => { if (!isNeeded()) hidden.abort(); }, HIDDEN_MS_MAX);
  document.addEventListener('visibilitychange', look, { signal: AbortSignal.any([signal, hidden.signal]) });
  look();
  return hidden.signal;
}

const pause = milliseconds => new Promise(resolve => { setTimeout(resolve, milliseconds); });

/** Reads what every view needs, then keeps it up to date until `stop`. */
export async function start() {
  const [me, status, charter] = await Promise.all([ask('GET', '/me'), ask('GET', '/status'), ask('GET', '/charter')]);
  Object.assign(state, { me: me.data, status: status.data, charter: charter.data, lostAt: null });
  running = new AbortController();
  standWatch(running.signal);
  watch(running.signal);
  follow(running.signal);
}

export function stop() {
  running?.abort();
  running = null;
  Object.assign(state, { me: null, alerts: new Map(), contacts: new Map(), isLoaded: false, isPartial: false });
}

async function watch(signal) {
  while (!signal.aborted) {
    await pause(state.lostAt ? RETRY_MS : STATUS_EVERY_MS);
    if (!signal.aborted && isNeeded()) await refreshStatus();
  }
}

/** Asks how the node is. That it does not answer is news, too. */
export async function refreshStatus() {
  try {
    const { data } = await ask('GET', '/status', { wait: STATUS_MS_MAX });
    Object.assign(state, { status: data, lostAt: null });
    if (data.charter_epoch !== state.charter.epoch) {
      state.charter = (await ask('GET', '/charter')).data;
      tell(news => { news.isCharter = true; });
    }
  } catch (error) {
    if (error instanceof Silence) { if (performance.now() - heardAt > HEARD_MS_MAX) state.lostAt ??= now(); }
    else if (!(error instanceof Refusal)) throw error;
  }
  tell(news => { news.isStatus = true; });
}

async function follow(signal) {
  let cursor = null;
  while (!signal.aborted) {
    if (!isNeeded()) { await pause(RETRY_MS / 4); continue; }
    let isSilent = true;
    const hidden = untilHidden(signal);
    try {
      const from = cursor === null ? 'from=now' : `cursor=${encodeURIComponent(cursor)}`;
      for await (const event of events(`${from}&status_changes=true&${REALMS}`, AbortSignal.any([signal, hidden]))) {
        if (signal.aborted) return;
        // The stream runs already while the lists are read, so nothing falls between them.
        if (cursor === null || event.type === 'vatra.reset') await Promise.all([loadBoard(signal), loadContacts(signal), loadClaims()]);
        [state.deafTo, isSilent, heardAt] = [null, false, performance.now()];
        take(event);
        cursor = event.cursor ?? cursor;
      }
    } catch (error) {
      // Whatever it is, somebody has to know that no news come; and it is tried again.
      if (!(error instanceof Silence)) [state.deafTo, isSilent] = [error.message, false];
    }
    if (signal.aborted) return;
    if (hidden.aborted) continue;
    heardAt = -Infinity;
    if (isSilent) state.deafTo = 'its stream is silent';
    // Did the stream end or the node? The page must not look alive for another five seconds.
    await refreshStatus();
    await pause(RETRY_MS);
  }
}

async function loadBoard(signal) {
  const alerts = new Map();
  let isPartial = false;
  for await (const page of pages(`/board?limit=1000&${REALMS}`)) {
    if (signal.aborted) return;
    for (const item of page.items) alerts.set(item.id, whole(item));
    isPartial = page.more && !page.next;
    // The first page is shown while the others come.
    if (!state.isLoaded) state.alerts = alerts;
    tell(news => { news.isReloaded = true; });
  }
  if (signal.aborted) return;
  Object.assign(state, { alerts, isPartial, isLoaded: true });
  // They may have come while nobody listened.
  tell(news => { news.isReloaded = true; waitingForUs().forEach(alert => news.urgent.add(alert.id)); });
}

async function loadContacts(signal) {
  const contacts = await all('/contacts?status=active');
  if (signal.aborted) return;
  state.contacts = new Map(contacts.map(contact => [contact.id, contact]));
  tell(news => { news.isContacts = true; });
}

/** Who of our site has which alert. */
export async function loadClaims() {
  const { items } = (await ask('GET', '/claims')).data;
  const claims = new Map(items.map(claim => [claim.alert, claim]));
  const changed = [...claims.keys(), ...state.claims.keys()]
    .filter(id => claims.get(id)?.token !== state.claims.get(id)?.token);
  state.claims = claims;
  tell(news => { for (const id of changed) news.alerts.add(id); });
}

function take({ type = '', subject, data, recordedtime }) {
  if (type === 'vatra.status.changed') refreshStatus();
  else if (type === 'vatra.reach.changed') { refreshMarksSoon(); tell(news => { news.isReach = true; }); }
  else if (type === 'vatra.claims.changed') loadClaims().catch(() => null);
  else if (/^vatra\.(exercise\.)?alert\./.test(type)) takeAlert(subject, data, recordedtime);
  else if (type.startsWith('vatra.contact.')) takeContact(subject, data);
}

function takeAlert(id, data, receivedAt) {
  const before = state.alerts.get(id);
  // An alert that is no longer shown to us comes as little more than its id.
  if (data.status === 'active' && !data.expired) {
    const isRaised = before && SEVERITIES.indexOf(data.severity) < SEVERITIES.indexOf(before.severity);
    state.alerts.set(id, whole({
      received_at: before?.received_at ?? receivedAt,
      ...data,
      members: before?.members ?? {},
      raised_at: isRaised ? receivedAt : before?.raised_at,
    }));
    const isUrgentNow = before && data.class === 'flash' && (isRaised || before.class !== 'flash');
    tell(news => { (before ? news.alerts : news.arrived).add(id); if (isUrgentNow) news.urgent.add(id); });
    refreshMarksSoon();
  } else {
    state.alerts.delete(id);
    tell(news => { news.alerts.add(id); news.arrived.delete(id); });
  }
}

function takeContact(id, data) {
  if (data.status === 'active' && !data.expired) state.contacts.set(id, data);
  else state.contacts.delete(id);
  tell(news => { news.isContacts = true; });
}

let marksTimer = null;
let marksPause = MARKS_AFTER_MS;
let areMarksOld = false;

function refreshMarksSoon() {
  areMarksOld = true;
  marksTimer ??= setTimeout(async () => {
    const begun = performance.now();
    areMarksOld = false;
    await refreshMarks().catch(() => null);
    marksPause = Math.max(MARKS_AFTER_MS, (performance.now() - begun) * MARKS_SHARE);
    marksTimer = null;
    if (areMarksOld) refreshMarksSoon();
  }, marksPause);
}

/** Reads the marks again, from the newest alert to the last that is on its way to somebody who can be reached. */
async function refreshMarks() {
  if (!state.me || state.lostAt) return;
  const reachable = members().filter(member => !isAway(member));
  const coming = new Set([...state.alerts.values()]
    .filter(alert => reachable.some(member => cellOf(alert, member).mark === 'missing')).map(alert => alert.id));
  if (!coming.size) return;
  for await (const page of pages(`/board?limit=100&${REALMS}`)) {
    for (const item of page.items) {
      coming.delete(item.id);
      const alert = state.alerts.get(item.id);
      if (!alert || JSON.stringify(alert.members) === JSON.stringify(item.members)) continue;
      state.alerts.set(item.id, { ...alert, members: item.members });
      tell(news => { news.alerts.add(item.id); });
    }
    if (!coming.size) return;
  }
}
