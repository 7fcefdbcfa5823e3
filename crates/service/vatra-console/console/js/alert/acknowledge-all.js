// One acknowledgement for all alerts that wait for it. It covers the versions that its dialog lists, and no others.

import { h } from '../lib/dom.js';
import { request } from '../lib/api.js';
import { asSeen, headline, itemDetail, itemText } from '../lib/attention.js';
import { confirmAction } from '../lib/dialog.js';
import { t } from '../lib/i18n.js';
import { restriction, severityIcon } from '../lib/icons.js';

/** @param {AttentionItem[]} items */
export const unacknowledgedCount = items =>
  new Set(
    items.filter(item => item.action === 'acknowledge').map(item => item.alert),
  ).size;

/** @param {AttentionItem} item */
function row(item) {
  const detail = itemDetail(item);

  return h(
    'li',
    h(
      'p',
      severityIcon(item.severity),
      ' ',
      h('code', item.code),
      ' ',
      restriction(item),
      h('b', h('bdi', itemText(item).title)),
      ' ',
      h('small', headline(item)),
    ),
    detail && h('p', { class: 'detail' }, detail),
  );
}

/** Lists the alerts, and acknowledges them if the user agrees. Returns the message to show, or null if they do not. */
export async function acknowledgeAll() {
  const query = { unacknowledged: true };
  const { items, truncated } = (await request('GET', '/attention', { query }))
    .data;
  const count = unacknowledgedCount(items);
  if (!count) return t('attention.empty');

  const question = t('attention.acknowledgeTitle', { count });
  const isConfirmed = await confirmAction(question, t('alert.acknowledge'), [
    h(
      'ul',
      { class: 'targets listed', tabindex: 0, 'aria-label': question },
      items.map(row),
    ),
    truncated && h('p', { class: 'stale' }, t('attention.truncated')),
    h('p', { class: 'hint' }, t('attention.acknowledgeHint')),
  ]);
  if (!isConfirmed) return null;

  const body = { seen: asSeen(items) };
  const { data } = await request('POST', '/attention/acknowledge', { body });

  const done = t('selection.done', {
    action: t('alert.acknowledge'),
    done: data.acknowledged,
    count,
  });
  const [skipped] = data.skipped;
  if (!skipped) return done;

  const code = items.find(item => item.alert === skipped.alert)?.code ?? '';
  return `${done} ${t('attention.skipped', { code, reason: skipped.reason })}`;
}
