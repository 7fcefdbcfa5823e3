// The parts below the board's table: the message for an empty list, the pager and the legend.

import { closestTo, h, setChildren } from '../lib/dom.js';
import { t } from '../lib/i18n.js';
import { MEMBER_STATUSES, statusIcon, statusLabel } from '../lib/icons.js';
import { formatTime, now } from '../lib/time.js';
import { filterCount, isSearching, needsScan } from './filters.js';
import { describeCell } from './row.js';

/** @import { BoardTable } from './table.js' */
/** @typedef {ReturnType<typeof import('./page.js').boardPage>} Page */
/** @typedef {ReturnType<typeof import('./search.js').liveSearch>} Search */

/**
 * Explains why the table is empty. Errors are shown elsewhere.
 * @param {Page} page
 * @param {Search} search
 * @param {() => void} onClearFilters
 */
export function emptyMessage(page, search, onClearFilters) {
  if (search.error || page.error) return null;
  if (isSearching() && (!search.result || search.result.isBehind))
    return h('p', t('search.searching'));
  if (!isSearching() && !page.isLoaded) return h('p', t('board.loading'));

  if (isSearching() || filterCount()) {
    return [
      h('p', isSearching() ? t('search.noMatches') : t('board.noMatches')),
      h('button', { onclick: onClearFilters }, t('board.clearFilters')),
    ];
  }

  return [
    h('p', t('board.empty')),
    h('p', t('board.upToDate', { time: formatTime(now()) })),
  ];
}

/**
 * @param {Page} page
 * @param {(step: number) => void} onTurn Receives 1 for the next page, and -1 for the previous one.
 */
export function pager(page, onTurn) {
  const { next, error } = page;

  return [
    error &&
      h(
        'p',
        { class: 'problem', role: 'alert' },
        t('board.failed', { reason: error }),
      ),
    page.hasMoreExercises &&
      h('p', { class: 'hint' }, t('board.moreExercises')),
    (next || page.hasPrevious()) &&
      h(
        'p',
        { class: 'pager' },
        h('span', rangeLabel(page)),
        h(
          'button',
          { disabled: !page.hasPrevious(), onclick: () => onTurn(-1) },
          t('pager.previous'),
        ),
        h(
          'button',
          { disabled: !next, onclick: () => onTurn(1) },
          t('pager.next'),
        ),
      ),
  ];
}

/** @param {Page} page */
function rangeLabel({ isLoaded, offset, size, total }) {
  if (!isLoaded || size === 0) return null;

  const first = offset + 1;
  const last = offset + size;
  if (needsScan()) return t('board.scanned', { first, last, total });

  // With the filter for unacknowledged alerts, the node may count only some of the matches.
  return t('pager.range', { first, last, total: Math.max(total, last) });
}

/**
 * Creates the line that shows the legend, or describes the member's cell under the pointer.
 * @param {BoardTable} table
 * @param {HTMLElement} scroll The element that contains the table.
 */
export function readout(table, scroll) {
  const element = h('p', { class: 'readout', 'aria-hidden': 'true' }, legend());
  /** @type {HTMLElement | null} */
  let describedCell = null;

  /** @param {HTMLElement | null} cell */
  function describe(cell) {
    if (cell === describedCell) return;
    describedCell = cell;

    const alert = table.shown.get(cell?.closest('tr')?.dataset.id ?? '');
    const member = cell?.dataset.member;
    setChildren(
      element,
      alert && member ? describeCell(alert, member) : legend(),
    );
  }

  scroll.addEventListener('pointermove', event =>
    describe(closestTo(event, 'td.cell')),
  );
  scroll.addEventListener('pointerleave', () => describe(null));

  return element;
}

const legend = () => [
  MEMBER_STATUSES.map(status => [
    status === 'investigating' && h('i'),
    h('span', statusIcon(status), statusLabel(status)),
  ]),
  h('i'),
  h('span', h('span', { class: 'hatch swatch' }), t('member.unreachable')),
];
