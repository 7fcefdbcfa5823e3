// The selected rows of the board, to which the action bar applies, and the current row, to which shortcuts apply.

import { closestTo } from '../lib/dom.js';
import { selectionBar } from './actions.js';

/** @import { BoardTable } from './table.js' */

/**
 * ID of the current alert. It is kept here so that it survives a visit to another view.
 * @type {string | null}
 */
let current = null;

export class BoardSelection {
  /** @type {Set<string>} */
  #selected = new Set();
  #table;
  #onChange;

  /** The bar of actions on the selected alerts. */
  bar = selectionBar(
    () => this.#table.alerts().filter(alert => this.#selected.has(alert.id)),
    ids => this.select(ids),
  );

  /**
   * @param {BoardTable} table
   * @param {() => void} onChange Runs after `select`.
   */
  constructor(table, onChange) {
    this.#table = table;
    this.#onChange = onChange;

    table.element.addEventListener('focusin', event => {
      const id = closestTo(event, 'tr')?.dataset.id;
      if (id && id !== current) this.setCurrent(id);
    });

    table.element.addEventListener('change', event => {
      if (closestTo(event, 'thead')) {
        this.select(this.isEmpty ? [...table.shown.keys()] : []);
      } else {
        this.toggle(closestTo(event, 'tr')?.dataset.id);
      }
    });
  }

  get isEmpty() {
    return this.#selected.size === 0;
  }

  get current() {
    return current;
  }

  /** @param {string | null} id */
  setCurrent(id) {
    current = id;
    this.render();
  }

  /**
   * Replaces the selection.
   * @param {string[]} ids
   */
  select(ids) {
    this.#selected = new Set(ids);
    this.render();
    this.#onChange();
  }

  /** @param {string | null | undefined} id */
  toggle(id) {
    if (!id) return;

    const others = [...this.#selected].filter(other => other !== id);
    this.select(this.#selected.has(id) ? others : [...others, id]);
  }

  /** Empties the selection without rendering, before the table shows another page or query. */
  reset() {
    this.#selected.clear();
  }

  render() {
    const { shown, rows } = this.#table;

    // An action must never apply to a row that the user cannot see.
    for (const id of this.#selected) {
      if (!shown.has(id)) this.#selected.delete(id);
    }

    for (const [id, { element }] of rows) {
      element.classList.toggle('current', id === current);
      const box = element.querySelector('input');
      if (box) box.checked = this.#selected.has(id);
    }

    const selectAll = this.#table.selectAllBox();
    selectAll.checked = !this.isEmpty && this.#selected.size === shown.size;
    selectAll.indeterminate = !this.isEmpty && !selectAll.checked;

    this.bar.render();
  }
}
