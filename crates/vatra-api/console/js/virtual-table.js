// Virtual scrolling for a table of thousands of rows. Only the rows near the viewport exist in the DOM.

import { h, reorder, required } from './dom.js';

/** Number of rows rendered above and below the viewport. */
const OVERSCAN = 30;
/** The overscan when printing, which gives about twenty pages. */
const PRINT_OVERSCAN = 500;

/**
 * Creates a virtual table. `scroll` is the scroll container, and `head` contains the elements before the table body.
 * @param {HTMLElement} scroll
 * @param {...HTMLElement} head
 */
export function virtualTable(scroll, ...head) {
  const above = h('td');
  const below = h('td');
  const body = h('tbody');
  const table = h(
    'table',
    head,
    h('tbody', { 'aria-hidden': 'true' }, h('tr', above)),
    body,
    h('tbody', { 'aria-hidden': 'true' }, h('tr', below)),
  );
  /** @type {Map<string, HTMLElement>} */
  const rendered = new Map();
  /** @type {TableRow[]} */
  let rows = [];
  /** The offset of each row in rem, followed by the total height. */
  let tops = [0];

  const rem = () => parseFloat(getComputedStyle(document.documentElement).fontSize);

  /** @param {number} top */
  function rowAt(top) {
    let [low, high] = [0, rows.length];
    while (low < high) {
      const middle = (low + high) >> 1;
      if (tops[middle + 1] <= top) low = middle + 1;
      else high = middle;
    }
    return low;
  }

  function render(overscan = OVERSCAN) {
    const size = rem();
    const first = Math.max(0, rowAt(scroll.scrollTop / size) - overscan);
    const last = Math.min(rows.length, rowAt((scroll.scrollTop + scroll.clientHeight) / size) + overscan + 1);
    const near = rows.slice(first, last);
    const ids = new Set(near.map(row => row.id));
    for (const id of rendered.keys()) if (!ids.has(id)) rendered.delete(id);
    reorder(
      body,
      near.map(row => {
        if (!rendered.has(row.id)) rendered.set(row.id, row.build());
        return required(rendered.get(row.id));
      }),
    );
    above.style.height = `${tops[first]}rem`;
    below.style.height = `${tops[rows.length] - tops[last]}rem`;
  }

  const beforePrint = () => render(PRINT_OVERSCAN);
  const afterPrint = () => render();
  scroll.addEventListener('scroll', () => render(), { passive: true });
  window.addEventListener('beforeprint', beforePrint);
  window.addEventListener('afterprint', afterPrint);

  return {
    table,
    /** The rendered row elements by ID. */
    rendered,
    rows: () => rows,
    /**
     * Replaces the rows. The first visible row keeps its position, unless the table is scrolled to the top.
     * @param {TableRow[]} next
     */
    setRows(next) {
      const size = rem();
      const first = rowAt(scroll.scrollTop / size);
      const indexes = new Map(next.map((row, index) => [row.id, index]));
      const anchor = scroll.scrollTop > 0 ? rows.findIndex((row, index) => index >= first && indexes.has(row.id)) : -1;
      const newIndex = indexes.get(rows[anchor]?.id);
      const offset = scroll.scrollTop - tops[Math.max(0, anchor)] * size;
      rows = next;
      tops = [0];
      for (const row of rows) tops.push(tops[tops.length - 1] + row.height);
      render();
      if (newIndex !== undefined) {
        scroll.scrollTop = tops[newIndex] * size + offset;
        render();
      }
    },
    /**
     * Scrolls a row into view and returns its element. `headerHeight` is the height of the sticky header in rem.
     * @param {string} id
     * @param {number} headerHeight
     */
    reveal(id, headerHeight) {
      const index = rows.findIndex(row => row.id === id);
      if (index < 0) return null;
      const size = rem();
      const top = tops[index] * size;
      const bottom = (tops[index + 1] + headerHeight) * size;
      if (top < scroll.scrollTop) scroll.scrollTop = top;
      else if (bottom > scroll.scrollTop + scroll.clientHeight) scroll.scrollTop = bottom - scroll.clientHeight;
      render();
      return rendered.get(id);
    },
    close() {
      window.removeEventListener('beforeprint', beforePrint);
      window.removeEventListener('afterprint', afterPrint);
    },
  };
}
