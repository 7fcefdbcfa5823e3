// What the alert page takes from an event or from the new part of the history, instead of loading everything again.

import state, { updated } from '../lib/state.js';
import { ApiError, request } from '../lib/api.js';

/** The fields of the core section whose values affect neither the indicators nor the node's decisions about them. */
const DESCRIPTIVE_FIELDS = new Set([
  'areas',
  'attachments',
  'body',
  'correction',
  'countries',
  'event',
  'instruction',
  'references',
  'related',
  'revision',
  'timeline',
  'title',
  'translations',
]);

/**
 * @typedef {object} History
 * @property {Api<'HistoryItem'>[]} items
 * @property {number} total The node's count. It includes changes that have no item.
 * @property {string | null} cursor A place in the event stream up to which `items` is complete.
 */

/** @type {History} */
export const NO_HISTORY = { items: [], total: 0, cursor: null };

/**
 * Returns `shown` with the responses of a stream `event`, or null if the alert must be requested.
 *
 * An event has no ETag and no writers of conflicts, so it cannot replace another version of the core section. It can also
 * be older than what the page has loaded.
 * @param {Alert} shown
 * @param {Alert} event
 * @returns {Alert | null}
 */
export function withEvent(shown, event) {
  const hasSameCore = String(event.version) === String(shown.version);
  const isCurrent = Object.entries(shown.responses).every(
    ([member, { modified_at }]) =>
      (event.responses[member]?.modified_at ?? '') >= modified_at,
  );
  if (!hasSameCore || !isCurrent) return null;

  return { ...updated(shown, event), conflict_writers: shown.conflict_writers };
}

/**
 * Returns the comments of all members in the node's order.
 * @param {Alert} alert
 * @returns {Api<'ThreadComment'>[]}
 */
export function commentsOf(alert) {
  /** @type {(a: string, b: string) => number} */
  const compare = (a, b) => Number(a > b) - Number(a < b);

  const all = Object.entries(alert.responses).flatMap(([member, response]) =>
    (response.comments ?? []).map(comment => ({ ...comment, member })),
  );
  return all.sort(
    (a, b) =>
      a.number - b.number ||
      compare(a.at, b.at) ||
      compare(a.member, b.member) ||
      compare(a.id, b.id),
  );
}

/**
 * Returns a text that changes whenever a change in `items` can affect the indicators or their listings.
 * @param {Api<'HistoryItem'>[]} items
 */
export function indicatorsVersion(items) {
  /** @param {Api<'HistoryItem'>} item */
  const hasEffect = ({ section, ops }) =>
    ops.some(op => {
      if (op.op === 'unknown') return true;
      if (section.startsWith('response')) return op.field === 'sightings';
      return section !== 'core' || !DESCRIPTIVE_FIELDS.has(op.field);
    });

  // Any edit restarts the default lifetime of the indicators, whose end is shown to the minute.
  const edits = items.filter(item => item.section === 'core');
  const minutes = edits.map(item =>
    item.at.slice(0, 'YYYY-MM-DDThh:mm'.length),
  );

  const changes = items.filter(hasEffect);
  return `${changes.length} ${changes.at(-1)?.change} ${minutes.sort().at(-1)}`;
}

/**
 * Returns the history of the alert `id`. Requests only what follows the `known` one, unless that has shrunk.
 * @param {string} id
 * @param {History} known
 */
export async function loadHistory(id, known) {
  if (known.cursor === null) return fetchHistory(id, null);

  try {
    const newer = await fetchHistory(id, known.cursor);
    return appended(known, newer) ?? (await fetchHistory(id, null));
  } catch (error) {
    // A sibling refuses the cursor of another node's stream.
    if (!(error instanceof ApiError)) throw error;
    return fetchHistory(id, null);
  }
}

/**
 * Returns `known` followed by `newer`, or null if any of the known changes was retracted.
 * @param {History} known
 * @param {History} newer
 * @returns {History | null}
 */
export function appended(known, newer) {
  const positions = new Map(known.items.map(it => [it.change, it.position]));
  const added = newer.items.filter(it => !positions.has(it.change));

  // A change that was retracted and restored has another position.
  const hasMoved = newer.items.some(
    it => (positions.get(it.change) ?? it.position) !== it.position,
  );
  if (hasMoved || newer.total !== known.total + added.length) return null;

  return { ...newer, items: [...known.items, ...added] };
}

/**
 * Requests the changes that follow the stream's cursor `after`, or all of them.
 * @param {string} id
 * @param {string | null} after
 * @returns {Promise<History>}
 */
async function fetchHistory(id, after) {
  // The node has reached this place before it reads the history.
  const history = { ...NO_HISTORY, cursor: state.streamCursor };

  let cursor = after ?? undefined;
  do {
    const { data } = await request('GET', '/alerts/{id}/history', {
      id,
      query: { cursor },
    });
    history.items = [...history.items, ...data.items];
    history.total = data.total;
    cursor = data.next ?? undefined;
  } while (cursor);

  return history;
}
