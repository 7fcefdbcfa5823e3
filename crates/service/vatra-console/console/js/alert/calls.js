// Recording a telephone call. The note names the items that the user has seen, so that it closes no others.

import { request } from '../lib/api.js';
import { asSeen } from '../lib/attention.js';
import { keyFor } from '../lib/draft.js';
import { formatList, t } from '../lib/i18n.js';

/**
 * The last attempt to record a call to each member, until the node has confirmed it.
 * @type {Map<string, Attempted>}
 */
const unconfirmed = new Map();

/** @param {Api<'CallOutcome'>} call */
export const callLabel = ({ member, reached }) =>
  reached
    ? t('handover.reached', { member })
    : t('handover.notReached', { member });

/** @param {{ code: string }[]} calls */
export const referencesOf = calls =>
  formatList([...new Set(calls.map(call => call.code))]);

/**
 * Records a call to one member about `calls`, which `item` has listed. There may be none.
 * @param {AttentionItem | undefined} item
 * @param {AttentionItem[]} calls
 * @param {Api<'CallOutcome'>} call
 * @param {string} text
 * @param {Pick<AttentionItem, 'phone' | 'unanswered'>} offer The number that the user has seen.
 */
export async function recordCall(
  item,
  calls,
  call,
  text,
  { phone, unanswered } = calls[0],
) {
  const alerts = [...new Set(calls.map(other => other.alert))];
  const alert = alerts.length === 1 ? alerts[0] : undefined;

  const seen = asSeen(item ? [item] : []);
  const body = { text, alert, call, number: phone ?? undefined, seen };

  // Once the list offers another number, the same outcome is another call.
  const attempted = unconfirmed.get(call.member) ?? {};
  unconfirmed.set(call.member, attempted);
  const key = keyFor(attempted, [text, alert, phone, unanswered]);

  const headers = { 'Idempotency-Key': key };
  await request('POST', '/duty/notes', { body, headers });
  unconfirmed.delete(call.member);
}
