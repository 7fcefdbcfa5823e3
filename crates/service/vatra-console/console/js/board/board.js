// The board: the attention list, and one page of alerts with their status at each member.
//
// This module connects the parts, and decides when rows may move: not while the user points at, has focused or has
// selected a row, so that no action hits another alert. The focus moves with its row, so it holds them only for a while.

import state, {
  byUrgency,
  isUnreachable,
  members,
  readOnlyReason,
  statusOf,
  unreachableLabel,
} from '../lib/state.js';
import { closestTo, h, patch, setChildren } from '../lib/dom.js';
import { t } from '../lib/i18n.js';
import { announce } from '../lib/toast.js';
import { attentionPanel } from '../alert/attention-list.js';
import { announceArrivals, renderArrivals } from './arrivals.js';
import {
  boardHash,
  boardQuery,
  clearFilters,
  filters,
  isSearching,
  matches,
  readFilters,
} from './filters.js';
import { emptyMessage, pager, readout } from './footer.js';
import { hasNarrowColumns } from './headings.js';
import { boardKeyboard } from './keyboard.js';
import { boardPage } from './page.js';
import { liveSearch } from './search.js';
import { searchSummary } from './search-summary.js';
import { BoardSelection } from './selection.js';
import { BoardTable, wideScreen } from './table.js';
import { boardToolbar } from './toolbar.js';

/** Delay before new alerts are inserted, once the pointer and the focus have left the list. */
const INSERT_DELAY_MS = 2500;
/** The longest time for which the focus alone keeps a new alert out of the list. */
const FOCUS_HOLD_MS = 20000;

/**
 * @param {HTMLElement} main
 * @param {Route} route
 * @returns {View}
 */
export function openBoard(main, { parameters, search }) {
  const columns = members();
  let connectivity = connectivityKey(columns);
  let hadNextPage = false;
  let isPointerInside = false;
  let needsFocus = true;
  let wantsResult = false;
  let insertTimer = 0;
  let holdTimer = 0;

  const page = boardPage(onPageLoaded);
  const found = liveSearch(onSearchResult);

  const table = new BoardTable(columns, () => selection.render());
  const selection = new BoardSelection(table, scheduleInsert);
  const attention = attentionPanel();
  const keyboard = boardKeyboard(table, selection, attention, showNewAlerts);

  const arrivals = h('button', { hidden: true, onclick: () => layOut() });
  const tools = boardToolbar(arrivals, changeFilters, resetFilters);
  const summary = searchSummary();
  const empty = h('div', { class: 'empty' });
  const footer = h('div');
  const scroll = h('div', { class: 'scroll' }, table.element, empty, footer);

  const board = h(
    'section',
    { class: 'board', 'data-label': 'green' },
    h('div', tools.element, summary.element),
    scroll,
    h('div', selection.bar.element, readout(table, scroll)),
  );
  setChildren(
    main,
    h(
      'div',
      { class: 'desk' },
      h('h1', { class: 'sr' }, t('board.title')),
      attention.element,
      board,
    ),
  );

  /** Returns the alerts that the table should list, in order. */
  function listedAlerts() {
    if (!isSearching()) return [...page.alerts.values()];

    const results = [...(found.result?.alerts.values() ?? [])];
    return results.filter(matches).sort(byStatusAndUrgency);
  }

  /** Returns the listed alerts that are not in the table yet, except those that moved up from the next page. */
  function deferredAlerts() {
    const { shown } = table;
    const alerts = listedAlerts();
    const end = hadNextPage
      ? alerts.findLastIndex(alert => shown.has(alert.id) && !alert.exercise)
      : Infinity;

    return alerts.filter(
      (alert, index) => !shown.has(alert.id) && (index < end || alert.exercise),
    );
  }

  /** Adds, moves and removes rows to match the listed alerts. `isNew` is true for another page or query. */
  function layOut(isNew = false) {
    clearTimeout(insertTimer);
    clearTimeout(holdTimer);
    holdTimer = 0;
    if (!isNew) table.markAsNew(deferredAlerts().map(alert => alert.id));

    table.layOut(listedAlerts());
    hadNextPage = page.next !== null;
    state.boardOrder = [...table.shown.keys()];

    renderControls();
  }

  /** Renders the listed alerts. Unless they are a new page or query, no row moves while the user is interacting. */
  function render(isNew = false) {
    if (isNew || !table.shown.size || !isInteracting()) {
      layOut(isNew);
    } else {
      table.updateInPlace(listedAlerts());
      renderControls();
      if (deferredAlerts().length)
        holdTimer ||= setTimeout(endHold, FOCUS_HOLD_MS);
    }
  }

  function endHold() {
    holdTimer = 0;
    if (isAiming()) {
      render();
    } else {
      layOut();
    }
  }

  function showNewAlerts() {
    const first = deferredAlerts().at(0);
    layOut();
    return first?.id;
  }

  function renderControls() {
    board.classList.toggle('narrow', hasNarrowColumns(columns));
    tools.render();
    summary.render(found);
    renderArrivals(arrivals, deferredAlerts());
    patch(
      empty,
      table.element.hidden &&
        emptyMessage(page, found, () => resetFilters(filters.view)),
    );
    patch(footer, !isSearching() && pager(page, turnPage));
  }

  /** Returns whether a row that moves could make an action hit another alert. */
  function isAiming() {
    return (
      isPointerInside ||
      !selection.isEmpty ||
      document.querySelector('dialog[open]') !== null
    );
  }

  function isInteracting() {
    return isAiming() || table.element.contains(document.activeElement);
  }

  function scheduleInsert() {
    clearTimeout(insertTimer);
    insertTimer = setTimeout(() => {
      if (board.isConnected) render();
    }, INSERT_DELAY_MS);
  }

  /** Empties the table for another page or query. */
  function restart() {
    selection.reset();
    scroll.scrollTop = 0;
    layOut(true);
  }

  /** @param {number} step */
  function turnPage(step) {
    page.open(step);
    restart();
    main.focus({ preventScroll: true });
  }

  function applyFilters() {
    if (isSearching()) {
      found.setQuery({ text: filters.text, scope: boardQuery() });
      page.close();
    } else {
      found.setQuery(null);
      page.open();
    }

    restart();
  }

  function changeFilters() {
    if (location.hash !== boardHash()) history.pushState(null, '', boardHash());
    applyFilters();
  }

  /** @param {string} view */
  function resetFilters(view) {
    clearFilters(view);
    search.value = '';
    changeFilters();
  }

  /** @param {boolean} isNew */
  function onPageLoaded(isNew) {
    render(isNew);
    if (!isNew) return;

    if (needsFocus && document.activeElement === main) keyboard.focusCurrent();
    needsFocus = false;
  }

  /** @param {boolean} isRepeat */
  function onSearchResult(isRepeat) {
    render(!isRepeat);
    if (!isRepeat && found.result)
      announce(t('search.found', { count: table.shown.size }));

    if (wantsResult && document.activeElement === search) focusResult();
  }

  function focusResult() {
    wantsResult = isSearching() && !found.result && !found.error;
    if (!wantsResult) keyboard.focusRow([...table.shown.keys()].at(0) ?? null);
  }

  /** @param {Changes} changes */
  function update(changes) {
    page.update(changes);
    found.update(changes);
    announceArrivals(changes);
    table.apply(changes);

    const before = connectivity;
    connectivity = connectivityKey(columns);
    const affectsAll = connectivity !== before || changes.isClaims;

    render();
    if (affectsAll || changes.attention) {
      table.renderRows(id => affectsAll || Boolean(changes.attention?.has(id)));
      attention.render();
    }
  }

  /** @param {Event} event */
  function onClick(event) {
    const id = closestTo(event, 'tr[data-id]')?.dataset.id;
    if (!id || closestTo(event, 'a, details, .pick')) return;

    if (closestTo(event, '.ack')) {
      selection.setCurrent(id);
      keyboard.respond();
    } else {
      location.hash = `#/alert/${id}`;
    }
  }

  function onWidthChange() {
    table.rows.clear();
    layOut();
  }

  table.element.addEventListener('focusout', scheduleInsert);
  scroll.addEventListener('pointerenter', () => {
    isPointerInside = true;
  });
  scroll.addEventListener('pointerleave', () => {
    isPointerInside = false;
    scheduleInsert();
  });
  scroll.addEventListener('click', onClick);
  wideScreen.addEventListener('change', onWidthChange);

  readFilters(parameters);
  applyFilters();

  return {
    title: t('board.title'),
    tab: '#/board',
    keys: keyboard.keys,
    searchText: filters.text,
    search: text => {
      filters.text = text;
      wantsResult = false;
      applyFilters();
    },
    focusResult,
    update,
    tick: () => {
      table.renderRows(() => true);
      attention.render();

      // No event is emitted when an alert leaves the period.
      if (filters.since) page.refresh();
    },
    focus: keyboard.focusCurrent,
    close: () => {
      clearTimeout(insertTimer);
      clearTimeout(holdTimer);
      wideScreen.removeEventListener('change', onWidthChange);
      found.setQuery(null);
      page.close();
    },
  };
}

/**
 * Summarises the state that affects every row. All rows are rendered again only when this changes.
 * @param {string[]} columns
 */
function connectivityKey(columns) {
  const outages = columns.map(
    member => isUnreachable(member) && unreachableLabel(member),
  );
  return [readOnlyReason(), ...outages].join();
}

/**
 * Compares search results: active alerts before ended ones, then in board order.
 * @param {Alert} a
 * @param {Alert} b
 */
function byStatusAndUrgency(a, b) {
  return (
    Number(statusOf(a) !== 'active') - Number(statusOf(b) !== 'active') ||
    byUrgency(a, b)
  );
}
