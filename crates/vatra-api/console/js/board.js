// The board: what holds now, by severity and age, and how far each member is with it.

import state, { awaySince, bySeverityAndAge, isAway, isObserver, isWaiting, members, nameOf, own, standing,
  whyNot } from './state.js';
import { h, key, put, sr, sync } from './dom.js';
import { clock, now } from './time.js';
import { say } from './notice.js';
import { textOf } from './language.js';
import { chosen, isFiltered, matches, showEverything, toolbar } from './filters.js';
import { alertRow, amendRow, cellSentence, columnClass } from './row.js';
import { longTable } from './longtable.js';
import { openAnswer } from './answer.js';
import { SEVERITIES, STEP_NAMES, capital, severityMark, stepMark, stepName } from './words.js';

/** After the hand has left the list, so long until arrivals are put in. */
const HOLD_MS = 2500;
/** So long a new alert is called new. */
const FRESH_MS = 20000;
// Heights in rem, as in style.css.
const ROW = 3.15;
const GROUP = 2.3;
const HEAD = 2.7;

const wide = matchMedia('(min-width: 1800px)');
/** The row that was chosen last, by the id of its alert; coming back from an alert finds it again. */
let current = null;

const legend = () => [
  STEP_NAMES.map(step => [step === 'investigating' && h('i'), h('span', stepMark(step), stepName(step))]),
  h('i'), h('span', h('span', { class: 'hatch swatch' }), 'out of reach, last known'),
];

/** `search` is the search field of the frame: whoever wants to see all empties it, too. */
export function openBoard(main, _, search) {
  const columns = members();
  /** Alerts that have come while a hand was on the list. */
  const waiting = new Set();
  const fresh = new Set();
  let isPointerInside = false;
  let release = null;
  let outlook = describeOutlook();

  const readout = h('p', { class: 'readout', 'aria-hidden': 'true' }, legend());
  const scroll = h('div', { class: 'scroll' });
  const empty = h('div', { class: 'empty' });
  const arrivals = h('button', { hidden: true, onclick: () => admit() });
  const head = h('thead');
  const widths = h('colgroup');
  const list = longTable(scroll, widths, head);
  const tools = toolbar(arrivals, draw);
  const board = h('section', { class: 'board' }, h('h1', { class: 'sr' }, 'Board'), tools.element, scroll, readout);
  // The title keeps its room; what then is too wide scrolls.
  list.table.style.minWidth = `${40 + columns.length * 2.65}rem`;
  scroll.append(list.table, empty);
  put(main, board);

  /** How members can be reached shows in every row, but seldom changes. */
  function describeOutlook() {
    return [whyNot(), ...columns.map(member => isAway(member) && awaySince(member))].join();
  }

  function drawHead() {
    // Many columns out of reach have no room for the word; the line above says it once.
    const isNarrow = columns.filter(isAway).length > 2;
    board.classList.toggle('narrow', isNarrow);
    const width = member => {
      if (isAway(member) && !isNarrow) return 'off';
      return member === own() ? 'own' : isObserver(member) ? 'observer' : 'other';
    };
    const note = member => {
      const { behind, since } = standing(member);
      if (isAway(member)) return h('small', sr('out of reach '), since && !isNarrow && 'since ', clock(since));
      return behind.entries > 0 && h('small', { class: 'late' }, `−${behind.entries}`);
    };
    sync(widths, ['age', 'title', wide.matches && 'latest', ...columns.map(width)].filter(Boolean)
      .map(name => h('col', { class: name })));
    sync(head, h('tr', h('th', { scope: 'col', class: 'age' }, 'Age'), h('th', { scope: 'col' }, 'Alert'),
      wide.matches && h('th', { scope: 'col' }, 'Said last'),
      columns.map(member => h('th', { scope: 'col', class: columnClass(member) },
        h('abbr', { title: nameOf(member) }, member), note(member)))));
  }

  const buildRow = id => alertRow(id, columns, wide.matches, fresh.has(id));
  const markRow = row => { row.classList.toggle('current', row.dataset.id === current); return row; };
  const groupRow = ([{ severity, exercise }], count) => h('tr', { class: exercise ? 'group exercise' : 'group' },
    h('th', { colspan: columns.length + (wide.matches ? 3 : 2), scope: 'colgroup' },
      exercise ? h('span', `EXERCISE ${exercise.name}, not real`) : [severityMark(severity), h('span', capital(severity))],
      h('i', count.toLocaleString('en'))));

  const admitted = () => [...state.alerts.values()].filter(alert => !waiting.has(alert.id));

  function lines() {
    const alerts = admitted().filter(matches).sort(bySeverityAndAge);
    const groupOf = alert => alert.exercise?.name ?? alert.severity;
    return [...new Set([...SEVERITIES, ...alerts.map(groupOf)])].flatMap(name => {
      const group = alerts.filter(alert => groupOf(alert) === name);
      if (!group.length) return [];
      // The number is part of the id: the line is built anew when it changes.
      const title = { id: `${name} ${group.length}`, height: GROUP, build: () => groupRow(group, group.length) };
      return [title, ...group.map(({ id }) => ({ id, height: ROW, build: () => markRow(buildRow(id)) }))];
    });
  }

  /** Puts every alert in its place. */
  function draw() {
    drawHead();
    list.show(lines());
    list.table.hidden = list.lines().length === 0;
    sync(empty, emptiness());
    tools.draw(admitted());
  }

  function emptiness() {
    if (state.isPartial) return h('p', 'More alerts are active than stand here: ', h('code', 'vatra alert list'), ' has all.');
    if (!list.table.hidden) return null;
    if (!state.isLoaded) return h('p', 'Reading the alerts …');
    const showAll = () => { showEverything(); search.value = ''; draw(); };
    if (isFiltered()) return [h('p', 'No active alert matches.'), h('button', { onclick: showAll }, 'Show all')];
    return [h('p', 'No active alerts.'),
      h('p', `Everything up to ${clock(now())} is here, except from members out of reach.`)];
  }

  /** Brings rows up to date in their places. */
  function refreshRows(ids = list.built.keys()) {
    for (const id of ids) {
      const row = list.built.get(id);
      if (row?.dataset.id) { amendRow(row, buildRow(id)); markRow(row); }
    }
  }

  // Arrivals wait while somebody points at a row or has chosen one: nothing moves under a hand.
  const isHeld = () => isPointerInside || scroll.contains(document.activeElement)
    || document.querySelector('dialog[open]') !== null;

  function drawArrivals() {
    const alerts = [...waiting].map(id => state.alerts.get(id)).sort(bySeverityAndAge);
    arrivals.hidden = alerts.length === 0;
    if (!alerts.length) return;
    const [{ severity, owner, exercise }] = alerts;
    arrivals.className = `arrivals ${exercise ? 'exercise' : severity}`;
    put(arrivals, severityMark(severity), h('b', `${alerts.length} new`),
      h('span', `${owner} ${textOf(alerts[0]).title}`), key('n'));
  }

  /** Puts in what has waited. */
  function admit() {
    clearTimeout(release);
    const ids = [...waiting];
    waiting.clear();
    if (ids.length) {
      ids.forEach(id => fresh.add(id));
      setTimeout(() => { ids.forEach(id => fresh.delete(id)); refreshRows(ids); }, FRESH_MS);
    }
    drawArrivals();
    draw();
  }

  function letGo() {
    clearTimeout(release);
    release = setTimeout(() => { if (!isHeld()) admit(); }, HOLD_MS);
  }

  /** Tells screen readers of the gravest; urgent ones at once. */
  function announce(ids) {
    const alerts = ids.map(id => state.alerts.get(id)).filter(alert => alert && alert.owner !== own());
    if (!alerts.length) return;
    const [first, ...more] = alerts.sort(bySeverityAndAge);
    const rest = more.length ? `, and ${more.length} more` : '';
    const text = `New ${first.exercise ? 'exercise' : first.severity} alert from ${nameOf(first.owner)}: ${textOf(first).title}${rest}`;
    say(text, first.class === 'flash' && !first.exercise);
  }

  function update(news) {
    for (const id of news.arrived) waiting.add(id);
    for (const id of waiting) if (!state.alerts.has(id)) waiting.delete(id);
    announce([...news.arrived]);
    const before = outlook;
    outlook = describeOutlook();
    refreshRows(outlook === before && !news.isReloaded ? news.alerts : undefined);
    if (!isHeld()) return admit();
    drawHead();
    drawArrivals();
    tools.draw(admitted());
  }

  const ids = () => list.lines().filter(line => line.height === ROW).map(line => line.id);
  const focusRow = id => list.reveal(id, HEAD)?.querySelector('a').focus({ preventScroll: true });
  const focusCurrent = () => { if (current) focusRow(current); };

  function move(step) {
    const rows = ids();
    const at = rows.indexOf(current);
    if (rows.length) focusRow(rows[at < 0 ? 0 : Math.min(rows.length - 1, Math.max(0, at + step))]);
  }

  function choose(id) {
    current = id;
    for (const row of list.built.values()) if (row.dataset.id) markRow(row);
  }

  /** Answers the chosen alert, else the first that waits for us. */
  function answer() {
    const alerts = ids().map(id => state.alerts.get(id)).filter(Boolean);
    openAnswer(state.alerts.get(current) ?? alerts.find(isWaiting) ?? alerts[0], focusCurrent);
  }

  let told = null;
  function tellCell(target) {
    if (target === told) return;
    told = target;
    const alert = target && state.alerts.get(target.closest('tr').dataset.id);
    put(readout, alert ? cellSentence(alert, target.dataset.member) : legend());
  }

  function press(event) {
    const id = event.target.closest('tr[data-id]')?.dataset.id;
    if (!id || event.target.closest('a')) return;
    if (!event.target.closest('.ask')) { location.hash = `#/alert/${id}`; return; }
    choose(id);
    answer();
  }

  const changeWidth = () => { refreshRows(); draw(); };
  scroll.addEventListener('focusin', event => choose(event.target.closest('tr')?.dataset.id ?? current));
  scroll.addEventListener('focusout', letGo);
  scroll.addEventListener('pointerenter', () => { isPointerInside = true; });
  scroll.addEventListener('pointerleave', () => { isPointerInside = false; tellCell(null); letGo(); });
  scroll.addEventListener('pointermove', event => tellCell(event.target.closest('td.cell')));
  scroll.addEventListener('click', press);
  wide.addEventListener('change', changeWidth);
  draw();

  return {
    title: 'Board',
    tab: '#/board',
    keys: {
      j: () => move(1), k: () => move(-1), ArrowDown: () => move(1), ArrowUp: () => move(-1), a: answer,
      n: () => { admit(); focusCurrent(); },
      Escape: () => { document.activeElement.blur(); choose(null); },
    },
    searched: chosen.text,
    search: text => { chosen.text = text.trim().toLowerCase(); draw(); },
    update,
    tick: () => refreshRows(),
    focus: focusCurrent,
    close: () => { clearTimeout(release); wide.removeEventListener('change', changeWidth); list.close(); },
  };
}
