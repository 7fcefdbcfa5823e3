// One acknowledgement for the alerts that wait for it. It covers the versions that are ticked in its dialog, and no others.

import { h } from '../lib/dom.js';
import { request } from '../lib/api.js';
import { asSeen, headline, itemBrief, itemDetail } from '../lib/attention.js';
import { alertBrief, coveredAlerts } from '../lib/brief.js';
import { confirmAction } from '../lib/dialog.js';
import { formatList, t } from '../lib/i18n.js';

/** @param {AttentionItem[]} items */
export const unacknowledgedCount = items =>
  new Set(
    items.filter(item => item.action === 'acknowledge').map(item => item.alert),
  ).size;

/**
 * Creates the row of one alert.
 * @param {AttentionItem[]} items
 */
function alertRow(items) {
  const brief = itemBrief(items.find(item => item.brief) ?? items[0]);
  const box = h('input', {
    type: 'checkbox',
    checked: true,
    'aria-label': t('selection.row', { code: brief.code }),
  });

  const reasons = items.map(item => [
    h('p', h('small', headline(item))),
    itemDetail(item, true),
  ]);
  const element = h(
    'div',
    { class: 'listed' },
    h('label', box),
    h('div', alertBrief(brief), reasons),
  );

  return { items, box, element };
}

/**
 * Names every skipped alert, grouped by the reason.
 * @param {{ alert: string, reason: string }[]} skipped
 * @param {AttentionItem[]} items
 */
export function describeSkipped(skipped, items) {
  const codes = new Map(items.map(item => [item.alert, item.code]));
  const reasons = new Set(skipped.map(({ reason }) => reason));

  return [...reasons].map(reason => {
    const alerts = skipped.filter(other => other.reason === reason);
    const names = alerts.map(({ alert }) => codes.get(alert) ?? alert);
    return t('attention.skipped', { codes: formatList(names), reason });
  });
}

/** Lists the alerts, and acknowledges them if the user agrees. Returns the message to show, or null if they do not. */
export async function acknowledgeAll() {
  const query = { unacknowledged: true };
  const { items, truncated } = (await request('GET', '/attention', { query }))
    .data;
  const listed = unacknowledgedCount(items);
  if (!listed) return t('attention.empty');

  const rows = [...new Set(items.map(item => item.alert))].map(id =>
    alertRow(items.filter(item => item.alert === id)),
  );
  const question = t('attention.acknowledgeTitle', { count: listed });
  const isConfirmed = await confirmAction(question, t('alert.acknowledge'), [
    coveredAlerts(rows.map(row => row.element)),
    truncated && h('p', { class: 'stale' }, t('attention.truncated')),
    h('p', { class: 'hint' }, t('attention.acknowledgeHint')),
  ]);

  const chosen = rows.flatMap(row => (row.box.checked ? row.items : []));
  if (!isConfirmed || !chosen.length) return null;

  const body = { seen: asSeen(chosen) };
  const { data } = await request('POST', '/attention/acknowledge', { body });

  const done = t('selection.done', {
    action: t('alert.acknowledge'),
    done: data.acknowledged,
    count: unacknowledgedCount(chosen),
  });
  return [done, ...describeSkipped(data.skipped, items)].join(' ');
}
