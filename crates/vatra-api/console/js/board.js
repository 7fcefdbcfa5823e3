// The board: active alerts by severity and age, with their status at each member. A search also lists ended alerts.

import state, {
  bySeverityAndAge,
  connectionOf,
  isObserver,
  isUnacknowledged,
  isUnreachable,
  members,
  nameOf,
  ownMember,
  readOnlyReason,
  unreachableLabel,
} from './state.js';
import { closestTo, h, kbd, patch, setChildren, srOnly } from './dom.js';
import { openResponseDialog } from './alert-dialogs.js';
import { alertRow, columnClass, describeCell, patchRow } from './board-row.js';
import { SEVERITIES } from './enums.js';
import { clearFilters, filters, isFiltered, matches, toolbar } from './filters.js';
import { formatNumber, label, t } from './i18n.js';
import { MEMBER_STATUSES, severityIcon, statusIcon, statusLabel } from './icons.js';
import { textOf } from './language.js';
import { liveSearch } from './search.js';
import { searchSummary } from './search-summary.js';
import { formatTime, now } from './time.js';
import { announce, toast } from './toast.js';
import { virtualTable } from './virtual-table.js';

/** Delay before new alerts are inserted, once the pointer and the focus have left the list. */
const INSERT_DELAY_MS = 2500;
/** How long an inserted alert is marked as new. */
const NEW_BADGE_MS = 20000;
// Heights in rem. They must match style.css.
const ROW_REM = 3.15;
const GROUP_REM = 2.3;
const HEADER_REM = 2.7;

const wide = matchMedia('(min-width: 1800px)');
/**
 * ID of the selected alert. It is kept here so that the selection survives a visit to another view.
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
 * Opens the board. `search` is the search field in the header, which is cleared together with the filters.
 * @param {HTMLElement} main
 * @param {unknown} _
 * @param {HTMLInputElement} search
 * @returns {View}
 */
export function openBoard(main, _, search) {
  const columns = members();
  /**
   * Alerts that arrived while the user was interacting with the list, and are not inserted yet.
   * @type {Set<string>}
   */
  const deferred = new Set();
  /** @type {Set<string>} */
  const recent = new Set();
  let isPointerInside = false;
  let insertTimer = 0;
  let connectivity = connectivityKey();

  const readout = h('p', { class: 'readout', 'aria-hidden': 'true' }, legend());
  const scroll = h('div', { class: 'scroll' });
  const empty = h('div', { class: 'empty' });
  const arrivals = h('button', { hidden: true, onclick: () => insertDeferred() });
  const head = h('thead');
  const widths = h('colgroup');
  const list = virtualTable(scroll, widths, head);
  const tools = toolbar(arrivals, render);
  const summary = searchSummary();
  const found = liveSearch(isRepeat => {
    // A repeated search must not move the rows under the pointer.
    if (isRepeat && isInteracting() && !list.table.hidden && found.result) return;
    render();
    refreshRows();
    if (!isRepeat && found.result) announce(t('search.found', { count: ids().length }));
  });
  const isSearching = () => filters.text.trim() !== '';
  const board = h(
    'section',
    { class: 'board', 'data-label': 'green' },
    h('h1', { class: 'sr' }, t('board.title')),
    h('div', tools.element, summary.element),
    scroll,
    readout,
  );
  list.table.style.setProperty('--members', String(columns.length));
  scroll.append(list.table, empty);
  setChildren(main, board);

  /** Summarises the state that affects every row. All rows are rendered again only when this changes. */
  function connectivityKey() {
    return [readOnlyReason(), ...columns.map(member => isUnreachable(member) && unreachableLabel(member))].join();
  }

  function renderHead() {
    // With many unreachable members, their columns stay narrow and show only the time.
    const isNarrow = columns.filter(isUnreachable).length > 2;
    board.classList.toggle('narrow', isNarrow);
    /** @param {string} member */
    const width = member => {
      if (isUnreachable(member) && !isNarrow) return 'off';
      return member === ownMember() ? 'own' : isObserver(member) ? 'observer' : 'other';
    };
    /** @param {string} member */
    const note = member => {
      const { behind, since } = connectionOf(member);
      if (isUnreachable(member)) {
        const time = formatTime(since);
        return h(
          'small',
          h('span', { 'aria-hidden': 'true' }, since && !isNarrow ? t('member.since', { time }) : time),
          srOnly(unreachableLabel(member)),
        );
      }
      return behind.entries > 0 && h('small', { class: 'late' }, `−${behind.entries}`);
    };
    patch(
      widths,
      ['age', 'title', wide.matches && 'latest', ...columns.map(width)]
        .filter(Boolean)
        .map(name => h('col', { class: name })),
    );
    patch(
      head,
      h(
        'tr',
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

  /** @param {string} id */
  const buildRow = id => alertRow(id, columns, wide.matches, recent.has(id), found.result?.ended.get(id));
  /** @param {HTMLElement} row */
  const markRow = row => {
    row.classList.toggle('current', row.dataset.id === current);
    return row;
  };
  /**
   * @param {string} className
   * @param {Child} title
   * @param {number} count
   */
  const headingRow = (className, title, count) =>
    h(
      'tr',
      { class: className },
      h(
        'th',
        { colspan: columns.length + (wide.matches ? 3 : 2), scope: 'colgroup' },
        title,
        h('i', formatNumber(count)),
      ),
    );
  /**
   * @param {Alert[]} alerts
   * @param {number} count
   */
  const groupRow = ([{ severity, exercise }], count) =>
    exercise
      ? headingRow('group exercise', h('span', t('board.exerciseGroup', { name: exercise.name })), count)
      : headingRow('group', [severityIcon(severity), h('span', label('severity', severity))], count);

  const insertedAlerts = () => [...state.alerts.values()].filter(alert => !deferred.has(alert.id));

  /** @param {Alert} alert */
  const tableRow = ({ id }) => ({ id, height: ROW_REM, build: () => markRow(buildRow(id)) });

  function endedRows() {
    const alerts = [...(found.result?.ended.values() ?? [])].filter(matches);
    if (!alerts.length) return [];
    const build = () => headingRow('group', h('span', t('search.ended')), alerts.length);
    return [{ id: `ended ${alerts.length}`, height: GROUP_REM, build }, ...alerts.map(tableRow)];
  }

  function activeRows() {
    /** @param {Alert} alert */
    const isFound = ({ id }) => !isSearching() || (found.result?.ids.has(id) && !found.result.ended.has(id));
    const alerts = insertedAlerts().filter(isFound).filter(matches).sort(bySeverityAndAge);
    /** @param {Alert} alert */
    const groupOf = alert => alert.exercise?.name ?? alert.severity;
    return [...new Set([...SEVERITIES, ...alerts.map(groupOf)])].flatMap(name => {
      const group = alerts.filter(alert => groupOf(alert) === name);
      if (!group.length) return [];
      // The count is part of the ID, so that the heading is rebuilt when the count changes.
      const title = { id: `${name} ${group.length}`, height: GROUP_REM, build: () => groupRow(group, group.length) };
      return [title, ...group.map(tableRow)];
    });
  }

  /** Filters, sorts and renders the whole list. */
  function render() {
    renderHead();
    found.setQuery(filters);
    summary.render(found);
    list.setRows([...activeRows(), ...endedRows()]);
    list.table.hidden = list.rows().length === 0;
    patch(empty, emptyState());
    tools.render(insertedAlerts());
  }

  function emptyState() {
    if (!list.table.hidden) return null;
    if (!state.isLoaded) return h('p', t('board.loading'));
    const showAll = () => {
      clearFilters();
      search.value = '';
      render();
    };
    if (found.error) return null;
    if (isSearching() && (!found.result || found.result.isBehind)) return h('p', t('search.searching'));
    if (isFiltered())
      return [
        h('p', isSearching() ? t('search.noMatches') : t('board.noMatches')),
        h('button', { onclick: showAll }, t('board.clearFilters')),
      ];
    return [h('p', t('board.empty')), h('p', t('board.upToDate', { time: formatTime(now()) }))];
  }

  /**
   * Updates rendered rows without moving them.
   * @param {Iterable<string>} [ids]
   */
  function refreshRows(ids = list.rendered.keys()) {
    for (const id of ids) {
      const row = list.rendered.get(id);
      if (row?.dataset.id) {
        patchRow(row, buildRow(id));
        markRow(row);
      }
    }
  }

  // Defer new alerts while the user points at or has focused a row, so that a click cannot hit the wrong alert.
  const isInteracting = () =>
    isPointerInside || scroll.contains(document.activeElement) || document.querySelector('dialog[open]') !== null;

  function renderArrivals() {
    const alerts = [...deferred].flatMap(id => state.alerts.get(id) ?? []).sort(bySeverityAndAge);
    arrivals.hidden = alerts.length === 0;
    if (!alerts.length) return;
    const [{ severity, owner, exercise }] = alerts;
    arrivals.className = `arrivals ${exercise ? 'exercise' : severity}`;
    setChildren(
      arrivals,
      severityIcon(severity),
      h('b', t('board.newAlerts', { count: alerts.length })),
      h('span', `${owner} ${textOf(alerts[0]).title}`),
      kbd('n'),
    );
  }

  /** Inserts the deferred alerts. */
  function insertDeferred() {
    clearTimeout(insertTimer);
    const ids = [...deferred];
    deferred.clear();
    if (ids.length) {
      for (const id of ids) recent.add(id);
      setTimeout(() => {
        for (const id of ids) recent.delete(id);
        refreshRows(ids);
      }, NEW_BADGE_MS);
    }
    renderArrivals();
    render();
  }

  function scheduleInsert() {
    clearTimeout(insertTimer);
    insertTimer = setTimeout(() => {
      if (!isInteracting()) insertDeferred();
    }, INSERT_DELAY_MS);
  }

  /**
   * Announces the most severe new alert to screen readers. A flash alert interrupts the current speech.
   * @param {string[]} ids
   */
  function announceArrivals(ids) {
    const alerts = ids.flatMap(id => state.alerts.get(id) ?? []).filter(alert => alert.owner !== ownMember());
    if (!alerts.length) return;
    const [first, ...more] = alerts.sort(bySeverityAndAge);
    const [member, { title }] = [nameOf(first.owner), textOf(first)];
    const sentences = [
      first.exercise
        ? t('board.announceExercise', { member, title })
        : t('board.announce', { member, severity: label('severity', first.severity), title }),
    ];
    if (more.length) sentences.push(t('board.announceMore', { count: more.length }));
    announce(sentences.join(' '), first.class === 'flash' && !first.exercise);
  }

  /** @param {Changes} changes */
  function update(changes) {
    for (const id of changes.arrived) deferred.add(id);
    for (const id of deferred) if (!state.alerts.has(id)) deferred.delete(id);
    announceArrivals([...changes.arrived]);
    if (changes.alerts.size || changes.arrived.size || changes.isReloaded) found.refresh();
    const before = connectivity;
    connectivity = connectivityKey();
    refreshRows(connectivity === before && !changes.isReloaded ? changes.alerts : undefined);
    if (!isInteracting()) return insertDeferred();
    renderHead();
    renderArrivals();
    tools.render(insertedAlerts());
  }

  const ids = () =>
    list
      .rows()
      .filter(row => row.height === ROW_REM)
      .map(row => row.id);
  /** @param {string} id */
  const focusRow = id => list.reveal(id, HEADER_REM)?.querySelector('a')?.focus({ preventScroll: true });
  const focusCurrent = () => {
    if (current) focusRow(current);
  };

  /** @param {number} step */
  function move(step) {
    const rows = ids();
    const at = current ? rows.indexOf(current) : -1;
    if (rows.length) focusRow(rows[at < 0 ? 0 : Math.min(rows.length - 1, Math.max(0, at + step))]);
  }

  /** @param {string | null} id */
  function select(id) {
    current = id;
    for (const row of list.rendered.values()) if (row.dataset.id) markRow(row);
  }

  /** Opens the response dialog for the selected alert, or else for the first unacknowledged one. */
  function respond() {
    // Otherwise the dialog would open for another alert than the selected one.
    if (found.result?.ended.has(current ?? '')) return toast(t('board.inactive'));
    const alerts = ids().flatMap(id => state.alerts.get(id) ?? []);
    // A filter may have hidden the selected alert.
    const selected = alerts.find(alert => alert.id === current);
    openResponseDialog(selected ?? alerts.find(isUnacknowledged) ?? alerts[0], focusCurrent);
  }

  /** @type {HTMLElement | null} */
  let describedCell = null;
  /** @param {HTMLElement | null} target */
  function showCellDetails(target) {
    if (target === describedCell) return;
    describedCell = target;
    const alert = state.alerts.get(target?.closest('tr')?.dataset.id ?? '');
    const member = target?.dataset.member;
    setChildren(readout, alert && member ? describeCell(alert, member) : legend());
  }

  /** @param {Event} event */
  function onClick(event) {
    const id = closestTo(event, 'tr[data-id]')?.dataset.id;
    if (!id || closestTo(event, 'a')) return;
    if (!closestTo(event, '.ack')) {
      location.hash = `#/alert/${id}`;
      return;
    }
    select(id);
    respond();
  }

  const onWidthChange = () => {
    refreshRows();
    render();
  };
  scroll.addEventListener('focusin', event => select(closestTo(event, 'tr')?.dataset.id ?? current));
  scroll.addEventListener('focusout', scheduleInsert);
  scroll.addEventListener('pointerenter', () => {
    isPointerInside = true;
  });
  scroll.addEventListener('pointerleave', () => {
    isPointerInside = false;
    showCellDetails(null);
    scheduleInsert();
  });
  scroll.addEventListener('pointermove', event => showCellDetails(closestTo(event, 'td.cell')));
  scroll.addEventListener('click', onClick);
  wide.addEventListener('change', onWidthChange);
  render();

  return {
    title: t('board.title'),
    tab: '#/board',
    keys: {
      j: () => move(1),
      k: () => move(-1),
      ArrowDown: () => move(1),
      ArrowUp: () => move(-1),
      a: respond,
      n: () => {
        insertDeferred();
        focusCurrent();
      },
      Escape: () => {
        if (document.activeElement instanceof HTMLElement) document.activeElement.blur();
        select(null);
      },
    },
    searchText: filters.text,
    search: text => {
      filters.text = text;
      render();
    },
    update,
    tick: () => refreshRows(),
    focus: focusCurrent,
    close: () => {
      clearTimeout(insertTimer);
      wide.removeEventListener('change', onWidthChange);
      found.setQuery(null);
      list.close();
    },
  };
}
