// What the console knows, and the questions that views ask of it. Only feed.js writes here.

import { clock, now } from './time.js';
import { SEVERITIES } from './words.js';

const ROLES = ['subscriber', 'contributor', 'operator', 'admin'];
/** Who answers for a member, the first that its roster has. */
const CALLED = ['duty-officer', 'crisis', 'head', 'liaison', 'technical'];
const NUMBERS = ['emergency', 'voice', 'mobile', 'satellite'];
/** An extreme alert that waits longer for us is the next person's on the shift. */
export const TOO_LONG_MS = 10 * 60000;

const state = {
  me: null,
  /** Since when the node does not answer. */
  lostAt: null,
  /** Why the node tells no news although it answers. */
  deafTo: null,
  status: null,
  charter: null,
  /** The active alerts by id. */
  alerts: new Map(),
  isLoaded: false,
  /** More alerts are active than the node lists. */
  isPartial: false,
  contacts: new Map(),
  /** Who of our site has which alert, by the alert's id. */
  claims: new Map(),
};
export default state;

export const may = role => state.me !== null && ROLES.indexOf(state.me.role) >= ROLES.indexOf(role);

/** Why nothing can be written now, in a sentence; null when it can. */
export function whyNot() {
  const { store, name } = state.status;
  if (state.lostAt) return `${name} does not answer. Nothing can be sent now.`;
  if (!may('contributor')) return 'This token reads only. Publishing and answering need the role contributor.';
  if (store.state === 'ok') return null;
  const reason = store.reason ?? 'its store is read-only';
  return `${name} takes no writes: ${reason}. Use another node of yours; this one goes on by itself when it can.`;
}

export const own = () => state.me.member;

/** Ourselves, the others by code, observers last. */
export function members() {
  const rank = item => (item.code === own() ? 0 : item.role === 'observer' ? 2 : 1);
  return [...state.charter.members].sort((a, b) => rank(a) - rank(b) || a.code.localeCompare(b.code))
    .map(item => item.code);
}

const entry = member => state.charter.members.find(item => item.code === member);
export const isObserver = member => entry(member)?.role === 'observer';
/** `Ukraine, CERT-UA` */
export const fullNameOf = member => entry(member)?.name || member;
/** `Ukraine` */
export const nameOf = member => fullNameOf(member).split(', ')[0];

/** How a member can be reached. One that the node does not know yet is out of reach. */
export const standing = member => state.status.members.find(item => item.member === member)
  ?? { member, standing: 'unreachable', since: null, heard_at: null, behind: { entries: 0 }, nodes: [] };
export const isAway = member => standing(member).standing === 'unreachable';
/** `since 14:02`; a member of which nothing was heard has no such time. */
export function awaySince(member) {
  const { since } = standing(member);
  return since ? `since ${clock(since)}` : 'not heard yet';
}

/** An alert with the lists that its JSON leaves out because they are empty. */
export const whole = alert => ({ responses: {}, conflicts: {}, members: {}, timeline: [], ...alert });

/** The marks that follow from an answer of `/alerts/{id}/reach`. */
export const marksOf = reach => Object.fromEntries(reach.members
  .map(({ member, holds, reads }) => [member, { mark: holds && reads ? 'received' : 'missing' }]));

/** How far an alert has come at a member, and how the member is. */
export function cellOf({ owner, audience, members: told, responses }, member) {
  if (audience && !audience.includes(member)) return { mark: 'outside', assessment: null };
  const response = responses[member];
  const known = member === owner ? 'published' : member === own() ? 'received' : told[member]?.mark ?? 'missing';
  // Whoever acknowledged what was less grave may not have the change.
  const mark = response?.outdated ? (known === 'missing' ? known : 'seen')
    : response?.acknowledged ? 'acknowledged' : response?.seen_at ? 'seen' : known;
  return { mark, assessment: response?.assessment ?? null };
}

/** Somebody else's alert that nobody here has acknowledged, or that has become graver since. */
export function isWaiting({ owner, responses }) {
  const response = responses[own()];
  return owner !== own() && (!response?.acknowledged || Boolean(response.outdated));
}

/** The order of the board: real before played, then the gravest, then the newest. Plain comparison, as there may be ten thousand. */
export const bySeverityAndAge = (a, b) => Boolean(a.exercise) - Boolean(b.exercise) || bySeverity(a, b) || newestFirst(a, b);
const bySeverity = (a, b) => SEVERITIES.indexOf(a.severity) - SEVERITIES.indexOf(b.severity);
const newestFirst = (a, b) => (a.issued_at < b.issued_at) - (a.issued_at > b.issued_at);

const realAlerts = () => [...state.alerts.values()].filter(alert => !alert.exercise);

/** The alerts that announce running exercises. */
export const exercises = () => [...state.alerts.values()].filter(alert => alert.exercise && alert.external_id === 'exercise');

/** Urgent alerts that wait for us, the gravest first and of these the longest waiting. */
export const waitingForUs = () => realAlerts()
  .filter(alert => alert.class === 'flash' && isWaiting(alert))
  .sort((a, b) => bySeverity(a, b) || newestFirst(b, a));

/** Those that nobody here has acknowledged for too long. */
export const unheard = () => waitingForUs()
  .filter(alert => alert.severity === 'extreme' && now() - Date.parse(alert.raised_at ?? cameAt(alert)) >= TOO_LONG_MS);

/** When an alert came to this node; until the board is read again, when it was issued. */
export const cameAt = alert => alert.received_at ?? alert.issued_at;

/** Active alerts that a member out of reach does not hold: what it must be told by telephone. */
export const untold = member => realAlerts().filter(alert => cellOf(alert, member).mark === 'missing');

/** The contact that answers for a member now, its numbers in the order to try them, and the people on its shifts. */
export function onDuty(member) {
  const at = now();
  // A time that is not given is NaN, and no comparison with it holds.
  const isValid = ({ valid_from: from, valid_until: until }) => !(Date.parse(from) > at || Date.parse(until) <= at);
  const present = item => (item?.shifts ?? []).filter(shift => Date.parse(shift.from) <= at && at < Date.parse(shift.to));
  const rank = item => (present(item).length ? 0 : 10) + (CALLED.indexOf(item.role) + 1 || CALLED.length + 1);
  const [contact] = [...state.contacts.values()]
    .filter(item => item.owner === member && item.phones?.length && isValid(item)).sort((a, b) => rank(a) - rank(b));
  const people = present(contact)
    .sort((a, b) => (a.duty === 'backup') - (b.duty === 'backup'))
    .map(({ person, to }) => {
      const { name, phones: [phone] = [] } = state.contacts.get(person) ?? { name: person };
      return { name, to, number: phone?.number ?? null };
    });
  const place = phone => NUMBERS.indexOf(phone.usage ?? 'voice') + 1 || NUMBERS.length + 1;
  const phones = [...(contact?.phones ?? [])].sort((a, b) => place(a) - place(b));
  return { contact, people, phones, number: people[0]?.number ?? phones[0]?.number ?? null };
}

// Changes are told together while the page rests, as long as it has drawn: a burst of a thousand alerts must not draw it a
// thousand times.
const listeners = new Set();
let news = null;
let restsUntil = 0;

/**
 * Listeners get the ids of changed `alerts`, of those that `arrived` and of known ones that are `urgent` now, and `isReloaded`, `isStatus`, `isReach`,
 * `isCharter` or `isContacts` where these are new.
 */
export const listen = listener => listeners.add(listener);

export function tell(change) {
  if (!news) {
    news = { alerts: new Set(), arrived: new Set(), urgent: new Set() };
    setTimeout(flush, Math.max(0, restsUntil - performance.now()));
  }
  change(news);
}

function flush() {
  const told = news;
  news = null;
  const begun = performance.now();
  if (state.me) listeners.forEach(listener => listener(told));
  const ended = performance.now();
  restsUntil = 2 * ended - begun;
}
