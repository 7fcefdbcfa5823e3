// The section of the handover that lists the outages and late alerts of the shift.

import { h, patch, separated } from '../lib/dom.js';
import { formatNumber, t } from '../lib/i18n.js';
import { restriction } from '../lib/icons.js';
import {
  caveatsOf,
  lateRows,
  outageLoader,
  outageRows,
} from '../lib/outages.js';
import { formatTime } from '../lib/time.js';

/** Maximum number of outages, and of late alerts. A link that flaps all night must not fill the handover. */
const ROWS_MAX = 25;

/** @param {ReturnType<typeof outageRows>[number]} row */
const outageLine = ({ from, who, duration, isOngoing, cause, reason }) =>
  h(
    'li',
    separated(
      ' · ',
      formatTime(from),
      h('b', who),
      duration,
      isOngoing && h('b', t('outages.ongoing')),
      cause,
      reason && h('small', h('bdi', reason)),
    ),
  );

/** @param {ReturnType<typeof lateRows>[number]} row */
const lateLine = ({ alert, text, isDoubtful }) =>
  h(
    'li',
    { 'data-label': alert.tlp },
    separated(
      ' · ',
      formatTime(alert.published_at),
      h(
        'a',
        { class: 'link', href: `#/alert/${alert.id}` },
        restriction(alert),
        h('code', alert.code),
      ),
      text,
      isDoubtful && t('outages.doubtful'),
    ),
  );

/**
 * @template Row
 * @param {string} title
 * @param {Row[]} rows
 * @param {(row: Row) => Child} line
 */
const list = (title, rows, line) =>
  h(
    'section',
    h('h2', title, h('i', formatNumber(rows.length))),
    h('ul', rows.slice(-ROWS_MAX).map(line)),
    rows.length > ROWS_MAX &&
      h(
        'p',
        { class: 'hint' },
        t('outages.earlier', { count: rows.length - ROWS_MAX }),
      ),
  );

/** @param {number} hours The length of the shift. */
export function shiftOutages(hours) {
  const problem = h('p', { class: 'problem' });
  const content = h('div');

  const refresh = outageLoader(hours, (report, reason) => {
    patch(problem, reason);
    if (!report) return;

    const late = lateRows(report);
    patch(
      content,
      list(t('outages.title'), outageRows(report), outageLine),
      late.length > 0 && list(t('outages.lateAlerts'), late, lateLine),
      caveatsOf(report).map(text => h('p', { class: 'hint' }, text)),
    );
  });

  const element = h('div', { class: 'shift-outages' }, content, problem);
  return { element, refresh };
}
