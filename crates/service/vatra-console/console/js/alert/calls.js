// Recording a telephone call. The note names the items that the user has seen, so that it closes no others.

import { request } from '../lib/api.js';
import { asSeen } from '../lib/attention.js';
import { formatList } from '../lib/i18n.js';

/** @param {{ code: string }[]} calls */
export const referencesOf = calls =>
  formatList([...new Set(calls.map(call => call.code))]);

/**
 * Records a call to one member about `calls`, which `item` has listed.
 * @param {AttentionItem} item
 * @param {AttentionItem[]} calls
 * @param {Api<'CallOutcome'>} call
 * @param {string} text
 */
export function recordCall(item, calls, call, text) {
  const alerts = [...new Set(calls.map(other => other.alert))];
  const alert = alerts.length === 1 ? alerts[0] : undefined;

  const body = { text, alert, call, seen: asSeen([item]) };
  return request('POST', '/duty/notes', { body });
}
