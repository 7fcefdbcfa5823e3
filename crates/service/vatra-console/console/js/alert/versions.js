// Writes that are bound to the version of an alert that the user has seen.
//
// The node takes such a write as proof that its author has read the whole version. It is therefore repeated on a newer
// one only if that has nothing new to read, as after the upload of a file.

import { ApiError, isStaleWrite } from '../lib/api.js';
import { withDefaults } from '../lib/state.js';

const ATTEMPTS_MAX = 3;

/**
 * The fields whose change a person must see before they write.
 * @type {(keyof Api<'AlertView'>)[]}
 */
const ESSENTIAL_FIELDS = [
  'title',
  'event',
  'body',
  'instruction',
  'lang',
  'status',
  'severity',
  'urgency',
  'certainty',
  'tlp',
  'handling',
  'areas',
  'countries',
  'onset',
  'expires',
  'revision',
  'conflicts',
  'cancel_disputed',
];

/**
 * Returns a text that changes whenever an alert has something new to read.
 * @param {Alert} alert
 */
export const essenceOf = alert =>
  JSON.stringify(ESSENTIAL_FIELDS.map(field => alert[field]));

/**
 * Returns the version because of which the node has refused a write, or null for any other error.
 * @param {unknown} error
 */
export function newerVersion(error) {
  if (!(error instanceof ApiError && isStaleWrite(error))) return null;

  const { current, etag } = error;
  return current && 'severity' in current
    ? { alert: withDefaults(current), etag }
    : null;
}

/**
 * Runs `write` on the version `etag`, or on a newer one that `isAsShown` accepts. Otherwise throws the node's refusal.
 * @template T
 * @param {string | null} etag
 * @param {(current: Alert) => boolean} isAsShown
 * @param {(headers: { 'If-Match': string | null }) => Promise<T>} write
 */
export async function writeVersion(etag, isAsShown, write) {
  let version = etag;
  for (let attempt = 1; ; attempt += 1) {
    try {
      return await write({ 'If-Match': version });
    } catch (error) {
      const newer = newerVersion(error);
      if (!newer || !isAsShown(newer.alert) || attempt === ATTEMPTS_MAX) {
        throw error;
      }
      version = newer.etag;
    }
  }
}
