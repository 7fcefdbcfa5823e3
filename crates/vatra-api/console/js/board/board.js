// The board: the attention list, and one page of alerts with their status at each member.

import state, {
  byUrgency,
  connectionOf,
  isObserver,
  isUnacknowledged,
  isUnreachable,
  members,
  nameOf,
  ownMember,
  readOnlyReason,
  statusOf,
  unreachableLabel,
  updated,
} from '../lib/state.js';
import {
  closestTo,
  h,
  kbd,
  patch,
  reorder,
  required,
  setChildren,
  srOnly,
} from '../lib/dom.js';
import { openResponseDialog } from '../alert/dialogs.js';
import { attentionPanel } from '../alert/attention-list.js';
import { selectionBar } from './actions.js';
import { boardPage } from './page.js';
import { alertRow, columnClass, describeCell, patchRow } from './row.js';
import { boardToolbar } from './toolbar.js';
import {
  boardHash,
  boardQuery,
  clearFilters,
  filterCount,
  filters,
  isSearching,
  matches,
  needsScan,
  readFilters,
} from './filters.js';
import { label, t } from '../lib/i18n.js';
import {
  MEMBER_STATUSES,
  severityIcon,
  statusIcon,
  statusLabel,
} from '../lib/icons.js';
import { textOf } from '../lib/language.js';
import { liveSearch } from './search.js';
import { searchSummary } from './search-summary.js';
import { formatTime, now } from '../lib/time.js';
import { announce, toast } from '../lib/toast.js';

/** Delay before new alerts are inserted, once the pointer and the focus have left the list. */
const INSERT_DELAY_MS = 2500;
/** How long an inserted alert is marked as new. */
const NEW_BADGE_MS = 20000;

const wide = matchMedia('(min-width: 1800px)');
/**
 * ID of the current alert. It is kept here so that it survives a visit to another view.
 * @type {string | null}
 */
let current = null;

const legend = () => [
  MEMBER_STATUSES.map(status => [
    status === 'investigating' && h('i'),
    h('span', statusIcon(status), statusLabel(status)),
  ]),
  h('i'),
  h('span', h('span', { class: 'hatch swatch' }), t('member.unreachable')),
];

/**
 * @param {HTMLElement} main
 * @param {Route} route
 * @returns {View}
 */
export function openBoard(main, { parameters, search }) {
  const columns = members();
  /**
   * The alerts in the table. While the user interacts with it, they are updated but neither added, moved nor removed.
   * The value is null for an alert that can no longer be read.
   * @type {Map<string, Alert | null>}
   */
  let shown = new Map();
  /**
   * The row of each alert in `shown`, and the version from which it was rendered.
   * @type {Map<string, { element: HTMLElement, alert: Alert | null }>}
   */
  const rows = new Map();
  /** @type {Set<string>} */
  let selected = new Set();
  /** @type {Set<string>} */
  const recent = new Set();
  let hadNextPage = false;
  let isPointerInside = false;
  let needsFocus = true;
  let insertTimer = 0;
  let connectivity = connectivityKey();

  const readout = h('p', { class: 'readout', 'aria-hidden': 'true' }, legend());
  const empty = h('div', { class: 'empty' });
  const footer = h('div');
  const arrivals = h('button', { hidden: true, onclick: () => layOut() });
  const widths = h('colgroup');
  const head = h('thead');
  const body = h('tbody');
  const table = h('table', widths, head, body);
  const scroll = h('div', { class: 'scroll' }, table, empty, footer);
  const attention = attentionPanel();
  const tools = boardToolbar(arrivals, changeFilters, resetFilters);
  const actions = selectionBar(
    () => shownAlerts().filter(alert => selected.has(alert.id)),
    setSelection,
  );
  const summary = searchSummary();
  const page = boardPage(isNew => {
    render(isNew);
    if (isNew && needsFocus && document.activeElement === main) focusCurrent();
    if (isNew) needsFocus = false;
  });

  const found = liveSearch(isRepeat => {
    render(!isRepeat);
    if (!isRepeat && found.result) {
      announce(t('search.found', { count: shown.size }));
    }
  });

  const board = h(
    'section',
    { class: 'board', 'data-label': 'green' },
    h('div', tools.element, summary.element),
    scroll,
    h('div', actions.element, readout),
  );

  table.style.setProperty('--members', String(columns.length));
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

  /** Summarises the state that affects every row. All rows are rendered again only when this changes. */
  function connectivityKey() {
    return [
      readOnlyReason(),
      ...columns.map(
        member => isUnreachable(member) && unreachableLabel(member),
      ),
    ].join();
  }

  function renderHead() {
    // With many unreachable members, their columns stay narrow and show only the time.
    const isNarrow = columns.filter(isUnreachable).length > 2;
    board.classList.toggle('narrow', isNarrow);

    /** @param {string} member */
    const width = member => {
      if (isUnreachable(member) && !isNarrow) return 'off';
      if (member === ownMember()) return 'own';
      return isObserver(member) ? 'observer' : 'other';
    };

    /** @param {string} member */
    const note = member => {
      const { behind, since } = connectionOf(member);
      if (isUnreachable(member)) {
        const time = formatTime(since);
        return h(
          'small',
          h(
            'span',
            { 'aria-hidden': 'true' },
            since && !isNarrow ? t('member.since', { time }) : time,
          ),
          srOnly(unreachableLabel(member)),
        );
      }

      return (
        behind.entries > 0 &&
        h('small', { class: 'late' }, `−${behind.entries}`)
      );
    };

    patch(
      widths,
      ['pick', 'age', 'title', wide.matches && 'latest', ...columns.map(width)]
        .filter(Boolean)
        .map(name => h('col', { class: name })),
    );

    patch(
      head,
      h(
        'tr',
        h(
          'td',
          { class: 'pick' },
          h(
            'label',
            h('input', { type: 'checkbox', 'aria-label': t('selection.all') }),
          ),
        ),
        h('th', { scope: 'col', class: 'age' }, t('board.age')),
        h('th', { scope: 'col' }, t('board.alert')),
        wide.matches && h('th', { scope: 'col' }, t('board.latestResponse')),
        columns.map(member =>
          h(
            'th',
            { scope: 'col', class: columnClass(member) },
            h('abbr', { title: nameOf(member) }, member),
            note(member),
          ),
        ),
      ),
    );
  }

  const shownAlerts = () => [...shown.values()].filter(alert => alert !== null);

  /** Returns the alerts that the table should list, in order. */
  function listedAlerts() {
    if (!isSearching()) return [...page.alerts.values()];

    /** @param {Alert} alert */
    const hasEnded = alert => Number(statusOf(alert) !== 'active');
    return [...(found.result?.alerts.values() ?? [])]
      .filter(matches)
      .sort((a, b) => hasEnded(a) - hasEnded(b) || byUrgency(a, b));
  }

  /**
   * Renders the rows whose alerts have changed, and those that `isStale` selects.
   * @param {(id: string) => boolean} [isStale]
   */
  function renderRows(isStale) {
    for (const [id, alert] of shown) {
      const row = rows.get(id);
      if (row?.alert === alert && !isStale?.(id)) continue;

      const element = alertRow(
        id,
        alert,
        columns,
        wide.matches,
        recent.has(id),
      );

      if (row) patchRow(row.element, element);
      rows.set(id, { element: row?.element ?? element, alert });
    }

    renderSelection();
  }

  function renderSelection() {
    for (const [id, { element }] of rows) {
      element.classList.toggle('current', id === current);
      const box = element.querySelector('input');
      if (box) box.checked = selected.has(id);
    }

    const checked = selected.size > 0 && selected.size === shown.size;
    Object.assign(required(head.querySelector('input')), {
      checked,
      indeterminate: selected.size > 0 && !checked,
    });
    actions.render();
  }

  /** @param {string[]} ids */
  function setSelection(ids) {
    selected = new Set(ids.filter(id => shown.has(id)));
    renderSelection();
    scheduleInsert();
  }

  /** @param {string | null | undefined} id */
  function toggle(id) {
    if (id) {
      setSelection(
        selected.has(id)
          ? [...selected].filter(other => other !== id)
          : [...selected, id],
      );
    }
  }

  /**
   * Renders the heading of the group that an alert belongs to.
   * @param {Alert} alert
   */
  function headingRow(alert) {
    const { exercise, severity } = alert;
    const hasEnded = statusOf(alert) !== 'active';
    const isExercise = exercise && !(hasEnded && isSearching());

    const title = isExercise
      ? h('span', t('board.exerciseGroup', { name: exercise.name }))
      : hasEnded
        ? h('span', t('search.ended'))
        : [
            severityIcon(severity),
            h('span', label('severity', severity)),
            h('i', label('class', alert.class)),
          ];

    const colspan = columns.length + (wide.matches ? 4 : 3);
    return h(
      'tr',
      { class: isExercise ? 'group exercise' : 'group' },
      h('th', { colspan, scope: 'colgroup' }, title),
    );
  }

  /** Returns the listed alerts that are not in the table yet, except those that moved up from the next page. */
  function deferredAlerts() {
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

    const added = isNew ? [] : deferredAlerts().map(alert => alert.id);
    for (const id of added) {
      recent.add(id);
    }

    if (added.length) {
      setTimeout(() => {
        for (const id of added) {
          recent.delete(id);
        }
        renderRows(id => added.includes(id));
      }, NEW_BADGE_MS);
    }

    const alerts = listedAlerts();
    shown = new Map(alerts.map(alert => [alert.id, alert]));

    // An action must never apply to a row that the user cannot see.
    selected = new Set([...selected].filter(id => shown.has(id)));
    for (const id of rows.keys()) {
      if (!shown.has(id)) rows.delete(id);
    }

    hadNextPage = page.next !== null;
    state.boardOrder = [...shown.keys()];
    renderHead();
    renderRows();

    let group = '';
    const elements = alerts.flatMap(alert => {
      const key = [
        alert.exercise?.name,
        statusOf(alert) === 'active' && [alert.class, alert.severity],
      ];
      const previous = group;
      group = String(alert.exercise && !isSearching() ? key[0] : key);

      return [
        ...(group === previous ? [] : [headingRow(alert)]),
        required(rows.get(alert.id)).element,
      ];
    });

    reorder(body, elements);
    table.hidden = alerts.length === 0;
    renderControls();
  }

  /** Renders the listed alerts. Unless they are a new page or query, no row moves while the user is interacting. */
  function render(isNew = false) {
    if (isNew || !shown.size || !isInteracting()) return layOut(isNew);

    for (const alert of listedAlerts()) {
      if (shown.has(alert.id)) shown.set(alert.id, alert);
    }

    renderHead();
    renderRows();
    renderControls();
  }

  function renderControls() {
    tools.render();
    summary.render(found);
    renderArrivals();
    patch(empty, emptyState());
    patch(footer, !isSearching() && pager());
  }

  function pager() {
    const { offset, size, total, next, error } = page;
    const first = offset + 1;
    const last = offset + size;

    /** @param {number} step */
    const turn = step => {
      page.open(step);
      restart();
      main.focus({ preventScroll: true });
    };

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
          h(
            'span',
            page.isLoaded &&
              size > 0 &&
              (needsScan()
                ? t('board.scanned', { first, last, total })
                : // With the filter for unacknowledged alerts, the node may count only some of the matches.
                  t('pager.range', {
                    first,
                    last,
                    total: Math.max(total, last),
                  })),
          ),
          h(
            'button',
            { disabled: !page.hasPrevious(), onclick: () => turn(-1) },
            t('pager.previous'),
          ),
          h(
            'button',
            { disabled: !next, onclick: () => turn(1) },
            t('pager.next'),
          ),
        ),
    ];
  }

  function emptyState() {
    if (!table.hidden || found.error || page.error) return null;
    if (isSearching() && (!found.result || found.result.isBehind)) {
      return h('p', t('search.searching'));
    }
    if (!isSearching() && !page.isLoaded) return h('p', t('board.loading'));
    if (isSearching() || filterCount()) {
      return [
        h('p', isSearching() ? t('search.noMatches') : t('board.noMatches')),
        h(
          'button',
          { onclick: () => resetFilters(filters.view) },
          t('board.clearFilters'),
        ),
      ];
    }

    return [
      h('p', t('board.empty')),
      h('p', t('board.upToDate', { time: formatTime(now()) })),
    ];
  }

  /** Empties the table for another page or query. */
  function restart() {
    selected.clear();
    scroll.scrollTop = 0;
    layOut(true);
  }

  function applyFilters() {
    found.setQuery(
      isSearching() ? { text: filters.text, scope: boardQuery() } : null,
    );

    if (isSearching()) {
      page.close();
    } else {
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

  // Defer new alerts while the user points at, has focused or has selected a row, so that no action hits another alert.
  const isInteracting = () =>
    isPointerInside ||
    selected.size > 0 ||
    table.contains(document.activeElement) ||
    document.querySelector('dialog[open]') !== null;

  function renderArrivals() {
    const alerts = deferredAlerts();
    arrivals.hidden = alerts.length === 0;
    arrivals.className = '';

    if (!alerts.length) return;

    const [{ severity, owner, exercise }] = alerts;
    arrivals.className = `arrivals ${exercise ? 'exercise' : severity}`;

    patch(
      arrivals,
      severityIcon(severity),
      h('b', t('board.newAlerts', { count: alerts.length })),
      h('span', `${owner} ${textOf(alerts[0]).title}`),
      kbd('n'),
    );
  }

  function scheduleInsert() {
    clearTimeout(insertTimer);
    insertTimer = setTimeout(
      () => board.isConnected && render(),
      INSERT_DELAY_MS,
    );
  }

  /**
   * Announces the most urgent new alert to screen readers. A flash alert interrupts the current speech.
   * @param {Changes} changes
   */
  function announceArrivals(changes) {
    const [first, ...more] = [...changes.arrived]
      .flatMap(id => changes.alerts.get(id) ?? [])
      .filter(alert => alert.owner !== ownMember() && alert.class !== 'bulk')
      .sort(byUrgency);
    if (!first) return;

    const member = nameOf(first.owner);
    const { title } = textOf(first);

    const sentences = [
      first.exercise
        ? t('board.announceExercise', { member, title })
        : t('board.announce', {
            member,
            severity: label('severity', first.severity),
            title,
          }),
    ];

    if (more.length) {
      sentences.push(t('board.announceMore', { count: more.length }));
    }

    announce(sentences.join(' '), first.class === 'flash' && !first.exercise);
  }

  /** @param {Changes} changes */
  function update(changes) {
    page.update(changes);
    found.update(changes);
    announceArrivals(changes);

    for (const [id, before] of shown) {
      const alert = changes.alerts.get(id);
      if (alert !== undefined) shown.set(id, alert && updated(before, alert));
    }

    const before = connectivity;
    connectivity = connectivityKey();

    const affectsAll = connectivity !== before || changes.isClaims;
    render();

    if (affectsAll || changes.attention) {
      renderRows(id => affectsAll || Boolean(changes.attention?.has(id)));
    }

    if (affectsAll || changes.attention) attention.render();
  }

  /** @param {string | null} id */
  function focusRow(id) {
    const row = rows.get(id ?? '')?.element;
    row?.querySelector('a')?.focus({ preventScroll: true });
    row?.scrollIntoView({ block: 'nearest' });
  }

  const focusCurrent = () => focusRow(current);

  /** @param {number} step */
  function move(step) {
    const ids = [...shown.keys()];
    const at = current ? ids.indexOf(current) : -1;

    if (ids.length) {
      focusRow(
        ids[at < 0 ? 0 : Math.min(ids.length - 1, Math.max(0, at + step))],
      );
    }
  }

  /** @param {string | null} id */
  function setCurrent(id) {
    current = id;
    renderSelection();
  }

  /** Opens the response dialog for the current alert, or else for the first unacknowledged one. */
  function respond() {
    // The current alert is undefined if a filter has hidden it.
    const active = shownAlerts().filter(alert => statusOf(alert) === 'active');
    const alert = shown.get(current ?? '');
    if (alert !== undefined && !active.some(other => other === alert)) {
      return toast(t('board.inactive'));
    }

    openResponseDialog(
      alert ?? active.find(isUnacknowledged) ?? active[0],
      focusCurrent,
    );
  }

  /** @type {HTMLElement | null} */
  let describedCell = null;

  /** @param {HTMLElement | null} target */
  function showCellDetails(target) {
    if (target === describedCell) return;

    describedCell = target;

    const alert = shown.get(target?.closest('tr')?.dataset.id ?? '');
    const member = target?.dataset.member;
    setChildren(
      readout,
      alert && member ? describeCell(alert, member) : legend(),
    );
  }

  /** @param {Event} event */
  function onClick(event) {
    const id = closestTo(event, 'tr[data-id]')?.dataset.id;
    if (!id || closestTo(event, 'a, details, .pick')) return;
    if (!closestTo(event, '.ack')) {
      location.hash = `#/alert/${id}`;
      return;
    }

    setCurrent(id);
    respond();
  }

  const onWidthChange = () => {
    rows.clear();
    layOut();
  };

  table.addEventListener('focusin', event => {
    const id = closestTo(event, 'tr')?.dataset.id;
    if (id && id !== current) setCurrent(id);
  });
  table.addEventListener('focusout', scheduleInsert);

  table.addEventListener('change', event => {
    if (closestTo(event, 'thead')) {
      setSelection(selected.size ? [] : [...shown.keys()]);
    } else {
      toggle(closestTo(event, 'tr')?.dataset.id);
    }
  });

  scroll.addEventListener('pointerenter', () => {
    isPointerInside = true;
  });
  scroll.addEventListener('pointerleave', () => {
    isPointerInside = false;
    showCellDetails(null);
    scheduleInsert();
  });
  scroll.addEventListener('pointermove', event =>
    showCellDetails(closestTo(event, 'td.cell')),
  );
  scroll.addEventListener('click', onClick);
  wide.addEventListener('change', onWidthChange);
  readFilters(parameters);
  applyFilters();

  return {
    title: t('board.title'),
    tab: '#/board',
    keys: {
      j: () => move(1),
      k: () => move(-1),
      ArrowDown: () => move(1),
      ArrowUp: () => move(-1),
      a: respond,
      x: () => toggle(current),
      n: () => {
        layOut();
        focusCurrent();
      },
      Escape: () => {
        if (document.activeElement instanceof HTMLElement) {
          document.activeElement.blur();
        }

        current = null;
        setSelection([]);
      },
    },
    searchText: filters.text,
    search: text => {
      filters.text = text;
      applyFilters();
    },
    update,
    tick: () => {
      renderRows(() => true);
      attention.render();
      // No event is emitted when an alert leaves the period.
      if (filters.since) page.refresh();
    },
    focus: focusCurrent,
    close: () => {
      clearTimeout(insertTimer);
      wide.removeEventListener('change', onWidthChange);
      found.setQuery(null);
      page.close();
    },
  };
}
