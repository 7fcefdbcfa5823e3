// A table that shows one page of a long list.

import { h, patch } from './dom.js';
import { t } from './i18n.js';

const PAGE_ROWS = 50;

/**
 * Creates the table, which is hidden while it is empty. `cells` renders the content of each cell of a row. Rows are
 * patched, so a control must have a label that identifies its item.
 * @template T
 * @param {string} name
 * @param {Child[]} headings
 * @param {(item: T) => Child[]} cells
 */
export function pagedTable(name, headings, cells) {
  /** @type {T[]} */
  let items = [];
  let first = 0;
  const body = h('tbody');
  const range = h('span');
  const previous = h(
    'button',
    { type: 'button', onclick: () => show(first - PAGE_ROWS) },
    t('pager.previous'),
  );
  const next = h(
    'button',
    { type: 'button', onclick: () => show(first + PAGE_ROWS) },
    t('pager.next'),
  );
  const pager = h('p', { class: 'pager' }, range, previous, next);

  const head = h(
    'thead',
    h(
      'tr',
      headings.map(heading => h('th', { scope: 'col' }, heading)),
    ),
  );

  const element = h(
    'div',
    { class: 'paged', hidden: true },
    pager,
    h('table', { 'aria-label': name }, head, body),
  );

  /** @param {number} start */
  function show(start) {
    first = start < items.length ? start : 0;

    const last = Math.min(items.length, first + PAGE_ROWS);
    patch(
      body,
      items.slice(first, last).map(item =>
        h(
          'tr',
          cells(item).map(cell => h('td', cell)),
        ),
      ),
    );

    range.textContent = t('pager.range', {
      first: first + 1,
      last,
      total: items.length,
    });
    previous.disabled = first === 0;
    next.disabled = last === items.length;
    pager.hidden = items.length <= PAGE_ROWS;
    element.hidden = items.length === 0;
  }

  return {
    element,
    /**
     * Replaces the items. The page stays the same unless `isNewList` is true.
     * @param {T[]} list
     * @param {boolean} [isNewList]
     */
    setItems(list, isNewList = false) {
      items = list;
      if (isNewList) body.replaceChildren();
      show(isNewList ? 0 : first);
    },
  };
}
