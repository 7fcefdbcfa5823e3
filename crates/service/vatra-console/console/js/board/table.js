// The board's table. It keeps one row per alert, and renders a row again only when its alert has changed.

import { updated } from '../lib/state.js';
import { h, patch, reorder, required } from '../lib/dom.js';
import {
  columnHeadings,
  columnWidths,
  groupHeading,
  groupKey,
} from './headings.js';
import { alertRow, patchRow } from './row.js';

/** How long an inserted alert is marked as new. */
const NEW_BADGE_MS = 20000;

/** Matches a screen that has room for the column with the latest response. */
export const wideScreen = matchMedia('(min-width: 1800px)');

export class BoardTable {
  /**
   * The alerts in the table, in order. Only `layOut` adds, moves or removes one.
   * The value is null for an alert that can no longer be read.
   * @type {Map<string, Alert | null>}
   */
  shown = new Map();

  /**
   * The row of each alert in `shown`, and the version from which it was rendered.
   * @type {Map<string, { element: HTMLElement, alert: Alert | null }>}
   */
  rows = new Map();

  /**
   * The IDs of the alerts that are marked as new.
   * @type {Set<string>}
   */
  #recent = new Set();

  #widths = h('colgroup');
  #head = h('thead');
  #body = h('tbody');
  #columns;
  #onRender;

  element = h('table', this.#widths, this.#head, this.#body);

  /**
   * @param {string[]} columns The members, in column order.
   * @param {() => void} onRender Runs after the rows have been rendered.
   */
  constructor(columns, onRender) {
    this.#columns = columns;
    this.#onRender = onRender;
    this.element.style.setProperty('--members', String(columns.length));
  }

  /** Returns the alerts in the table that can still be read. */
  alerts() {
    return [...this.shown.values()].filter(alert => alert !== null);
  }

  /** Returns the checkbox that selects all rows. */
  selectAllBox() {
    return required(this.#head.querySelector('input'));
  }

  /**
   * Adds, moves and removes rows to match `alerts`.
   * @param {Alert[]} alerts
   */
  layOut(alerts) {
    this.shown = new Map(alerts.map(alert => [alert.id, alert]));
    for (const id of this.rows.keys()) {
      if (!this.shown.has(id)) this.rows.delete(id);
    }

    this.#renderHead();
    this.renderRows();

    const colspan = this.#columns.length + (wideScreen.matches ? 4 : 3);
    const elements = [];
    let previousGroup = '';
    for (const alert of alerts) {
      const group = groupKey(alert);
      if (group !== previousGroup) elements.push(groupHeading(alert, colspan));
      elements.push(required(this.rows.get(alert.id)).element);
      previousGroup = group;
    }

    reorder(this.#body, elements);
    this.element.hidden = alerts.length === 0;
  }

  /**
   * Renders those of `alerts` that already have a row. No row moves.
   * @param {Alert[]} alerts
   */
  updateInPlace(alerts) {
    for (const alert of alerts) {
      if (this.shown.has(alert.id)) this.shown.set(alert.id, alert);
    }

    this.#renderHead();
    this.renderRows();
  }

  /**
   * Applies stream events to `shown`, without rendering.
   * @param {Changes} changes
   */
  apply(changes) {
    for (const [id, before] of this.shown) {
      const alert = changes.alerts.get(id);
      if (alert !== undefined)
        this.shown.set(id, alert && updated(before, alert));
    }
  }

  /**
   * Marks alerts as new for `NEW_BADGE_MS`, starting when their rows are rendered next.
   * @param {string[]} ids
   */
  markAsNew(ids) {
    if (!ids.length) return;

    for (const id of ids) {
      this.#recent.add(id);
    }

    setTimeout(() => {
      for (const id of ids) {
        this.#recent.delete(id);
      }
      this.renderRows(id => ids.includes(id));
    }, NEW_BADGE_MS);
  }

  /**
   * Renders the rows whose alerts have changed, and those that `isStale` selects.
   * @param {(id: string) => boolean} [isStale]
   */
  renderRows(isStale) {
    for (const [id, alert] of this.shown) {
      const row = this.rows.get(id);
      if (row?.alert === alert && !isStale?.(id)) continue;

      const isNew = this.#recent.has(id);
      const element = alertRow(
        id,
        alert,
        this.#columns,
        wideScreen.matches,
        isNew,
      );
      if (row) patchRow(row.element, element);
      this.rows.set(id, { element: row?.element ?? element, alert });
    }

    this.#onRender();
  }

  #renderHead() {
    patch(this.#widths, columnWidths(this.#columns, wideScreen.matches));
    patch(this.#head, columnHeadings(this.#columns, wideScreen.matches));
  }
}
