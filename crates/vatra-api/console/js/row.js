// One line of the board: an alert, and how far each member is with it.

import state, { awaySince, cellOf, isAway, isObserver, isWaiting, nameOf, own, whyNot } from './state.js';
import { h, sr } from './dom.js';
import { clock, now, span } from './time.js';
import { languageName, textOf } from './language.js';
import { lock, plain, stepMark, stepName, stepOf } from './words.js';

export function columnClass(member) {
  const kinds = [member === own() && 'own', isAway(member) && 'hatch', isObserver(member) && 'observer'];
  return ['cell', ...kinds.filter(Boolean)].join(' ');
}

function cell(alert, member) {
  const step = stepOf(cellOf(alert, member));
  const isOurTurn = member === own() && isWaiting(alert);
  const ask = () => (whyNot() ? h('span', { class: 'waits' }, stepMark(step))
    : h('kbd', { class: 'ask', 'aria-hidden': 'true' }, 'a'));
  return h('td', { class: columnClass(member), 'data-member': member },
    isOurTurn ? ask() : stepMark(step), sr(stepName(step)), isOurTurn && sr(', waits for our acknowledgement'),
    isAway(member) && sr(`, out of reach, ${awaySince(member)}`));
}

/** What was said last: on wide screens there is room for it. */
function latest(alert) {
  const [member, response] = Object.entries(alert.responses).filter(([code]) => code !== alert.owner)
    .sort(([, a], [, b]) => b.modified_at.localeCompare(a.modified_at))[0] ?? [];
  if (!response) return h('td', { class: 'latest' });
  const text = response.note ?? response.impact?.text ?? response.assistance_text;
  return h('td', { class: 'latest' },
    h('span', `${clock(response.modified_at)} ${member} ${stepName(stepOf(cellOf(alert, member)))}`),
    text && h('small', text));
}

function tags(alert, isForeign) {
  const disputed = Object.keys(alert.conflicts);
  const claim = state.claims.get(alert.id);
  const wants = Object.keys(alert.responses).filter(member => alert.responses[member].assistance === 'requested');
  return [
    claim && h('b', { class: 'tag' }, `${claim.by} has it`),
    wants.length > 0 && h('b', { class: 'tag' }, `${wants.join(', ')} ${wants.length === 1 ? 'asks' : 'ask'} for help`),
    disputed.length > 0 && h('b', { class: 'tag warn' }, `two values: ${disputed.map(plain).join(', ')}`),
    alert.cancel_disputed && h('b', { class: 'tag warn' }, 'end disputed'),
    alert.responses[own()]?.outdated && h('b', { class: 'tag warn' }, 'graver since we answered'),
    !['green', 'clear'].includes(alert.tlp) && h('b', { class: 'tag' }, `TLP:${alert.tlp.toUpperCase()}`),
    alert.audience && lock(alert.audience),
    isForeign && h('span', { class: 'tag' }, `in ${languageName(alert.lang)}`),
  ];
}

/** `columns` are the members in their order; `isWide` adds what was said last. */
export function alertRow(id, columns, isWide, isFresh) {
  const alert = state.alerts.get(id);
  // It ended while a hand was on the list: it keeps its place until the hand is gone.
  if (!alert) {
    return h('tr', { 'data-id': id, class: 'over' }, h('td', { class: 'age' }, 'ended'),
      h('th', { scope: 'row', colspan: columns.length + (isWide ? 2 : 1) },
        h('a', { href: `#/alert/${id}` }, 'This alert holds no more')));
  }
  const text = textOf(alert);
  return h('tr', { 'data-id': id, class: [alert.severity, alert.exercise && 'exercise', isFresh && 'fresh'].filter(Boolean).join(' ') },
    h('td', { class: 'age' }, h('b', span(now() - Date.parse(alert.issued_at))), h('small', clock(alert.issued_at))),
    h('th', { scope: 'row' },
      h('a', { href: `#/alert/${id}`, title: text.title }, sr(`${alert.severity}, from ${nameOf(alert.owner)}: `),
        h('span', { class: 'owner', 'aria-hidden': 'true' }, alert.owner), h('bdi', { lang: text.lang }, text.title)),
      h('small', [alert.kind, ...alert.sectors].map(plain).join(' · '), tags(alert, text.isForeign),
        h('span', { class: 'code' }, alert.code))),
    isWide && latest(alert), columns.map(member => cell(alert, member)));
}

/** Brings a row up to date in its place; cells of members that changed are marked for a moment. */
export function amendRow(row, fresh) {
  row.className = fresh.className;
  const cells = [...fresh.children];
  cells.forEach((next, index) => {
    const old = row.children[index];
    old?.classList.remove('changed');
    if (!old) return row.append(next);
    if (old.isEqualNode(next)) return;
    const hadFocus = old.contains(document.activeElement);
    const isSameMember = next.dataset.member && next.dataset.member === old.dataset.member;
    if (isSameMember && old.textContent !== next.textContent) next.classList.add('changed');
    old.replaceWith(next);
    if (hadFocus) next.querySelector('a')?.focus({ preventScroll: true });
  });
  while (row.children.length > cells.length) row.lastElementChild.remove();
}

/** The sentence behind a cell. */
export function cellSentence(alert, member) {
  const response = alert.responses[member];
  return [
    isAway(member) && `${member} out of reach, ${awaySince(member)}; last known`,
    `${member} ${nameOf(member)}: ${stepName(stepOf(cellOf(alert, member)))}`,
    response?.acknowledged && `acknowledged ${clock(response.acknowledged.at)} by ${response.acknowledged.by}`,
    response?.outdated && 'before it became graver',
    response?.impact?.text, response?.note,
    ['requested', 'offered'].includes(response?.assistance) && `help ${response.assistance}`,
  ].filter(Boolean).join(' · ');
}
