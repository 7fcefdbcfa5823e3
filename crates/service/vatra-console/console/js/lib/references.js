// Reference codes, such as `108M-SBXH`, by which people identify an alert on the telephone.

import { request } from './api.js';

/**
 * Returns the reference code that `text` is, with its hyphen, or null.
 * @param {string} text
 */
export function referenceOf(text) {
  const parts = text.match(/^([\da-tv-z]{4})[ -]?([\da-tv-z]{4})$/i);
  return parts && `${parts[1]}-${parts[2]}`;
}

/**
 * Returns the ID of the alert with the reference `code`, or null unless exactly one alert has it.
 * @param {string} code
 */
export async function findReference(code) {
  const query = { id: code, realm: 'ops,exercise' };
  const { items } = (await request('GET', '/alerts', { query })).data;
  return items.length === 1 ? items[0].id : null;
}
