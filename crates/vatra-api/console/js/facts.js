// The aside of an alert: who holds it, what happened, and every field that has no place of its own.

import { awaySince, fullNameOf, isAway, members, nameOf, onDuty, own } from './state.js';
import { h } from './dom.js';
import { clock, span } from './time.js';
import { languageName } from './language.js';
import { plain, stepName } from './words.js';

/** Later than that an entry has waited for a link. */
const LATE_MS = 60000;

/** `reach` is the answer of `/alerts/{id}/reach`. */
export function reachOf(alert, reach) {
  if (!reach) return null;
  const reads = member => reach.members.find(item => item.member === member)?.reads;
  const others = members().filter(member => member !== own() && reads(member));
  const closed = (alert.audience ?? []).filter(member => !reads(member));
  const relays = members().filter(member => !reads(member) && !closed.includes(member));
  const lacking = others.filter(member => !reach.members.find(item => item.member === member)?.holds);
  const coming = lacking.filter(member => !isAway(member));
  const call = member => {
    const { people, number } = onDuty(member);
    return h('p', { class: 'call hatch-edge' },
      h('b', `${nameOf(member)} does not have it. ${number ? 'Call' : 'No number is held.'}`),
      number && h('a', { class: 'number', href: '#/roster' }, number),
      h('small', `${people[0]?.name ?? 'Duty desk'} · out of reach, ${awaySince(member)} · say `, h('b', alert.code)));
  };
  return h('section', h('h2', 'Reach'),
    h('meter', { min: 0, max: others.length, value: String(others.length - lacking.length),
      'aria-label': 'Members that hold it' }),
    h('p', h('b', `${others.length - lacking.length} of ${others.length}`), ' other members hold it.',
      coming.length > 0 && ` On its way to ${coming.map(nameOf).join(', ')}.`),
    lacking.filter(isAway).map(call),
    closed.length > 0 && h('p', { class: 'call hatch-edge' }, h('b', `${closed.join(', ')} cannot open it: held back, or no key.`)),
    relays.length > 0 && h('p', { class: 'hint' }, `Relay it unread: ${relays.join(', ')}.`));
}

function describe({ section, action, ops }) {
  const fields = ops.map(op => plain(op.field ?? 'what a newer version wrote'));
  if (section === 'core') return action === 'create' ? 'published it' : `changed ${[...new Set(fields)].join(', ')}`;
  const said = Object.fromEntries(ops.map(op => [op.field, op.value]));
  if (said.received_at) return 'received it';
  if (said.assessment) return stepName(said.assessment);
  if (said.acknowledged) return 'acknowledged';
  return fields.every(field => field === 'seen at') ? 'saw it'
    : `said ${fields.filter(field => field !== 'seen at' && field !== 'answered').join(', ')}`;
}

/** Changes and the owner's timeline, the newest first. */
export function historyOf(alert, items) {
  // What was added to the timeline is shown as what it says. Changes from before the label allowed us have no ops.
  const changes = items.filter(item => !item.ops.length || item.ops.some(op => op.field !== 'timeline')).map(item => ({
    at: item.at,
    late: Date.parse(item.received_at) - Date.parse(item.at),
    who: item.member,
    what: item.ops.length ? describe(item) : 'changed it',
    isEvent: item.section === 'core',
  }));
  const events = alert.timeline.map(({ at, author, text }) => ({ at, who: author ?? alert.owner, what: text, isEvent: true }));
  const lines = [...changes, ...events].sort((a, b) => Date.parse(b.at) - Date.parse(a.at));
  return lines.length > 0 && h('section', h('h2', 'History'),
    h('ol', { class: 'history', tabindex: 0, 'aria-label': 'History, the newest first' },
      lines.map(({ at, late, who, what, isEvent }) => h('li', { class: isEvent && 'event' }, h('time', clock(at)),
        h('p', h('b', who), ' ', what, late > LATE_MS && h('small', ` came ${span(late)} later`))))));
}

/** `indicators` are those that are shown, `showAll` fetches the rest. */
export function factsOf(alert, indicators, showAll) {
  const fact = (name, value) => (Array.isArray(value) ? value.length > 0 : value) && [h('dt', name), h('dd', value)];
  const lines = (items, show) => (items ?? []).map(item => h('p', show(item)));
  const words = items => (items ?? []).map(plain).join(', ');
  const more = alert.indicators_total - indicators.length;
  const others = ids => lines(ids, id => h('a', { class: 'link', href: `#/alert/${id}` }, id));
  const found = lines(indicators, item => [h('code', item.value ?? item.pattern), h('small', ` ${item.type}`)]);
  if (more > 0) found.push(h('button', { onclick: showAll }, `Show ${more.toLocaleString('en')} more`));
  return h('section', h('h2', 'Facts'), h('dl',
    fact('From', fullNameOf(alert.owner)),
    alert.serial && fact('Serial', alert.serial),
    fact('Sectors', words(alert.sectors)),
    fact('Countries', words(alert.countries)),
    fact('Asked for', words(alert.actions)),
    fact('Handling', words(alert.handling)),
    fact('Class', alert.class),
    fact('Kind', words(alert.classification)),
    fact('Came here', alert.received_at && clock(alert.received_at)),
    fact('Holds from', alert.effective && clock(alert.effective)),
    fact('Expires', alert.expires && clock(alert.expires)),
    fact('Written in', alert.lang && languageName(alert.lang)),
    fact('Also in', Object.keys(alert.translations ?? {}).map(languageName).join(', ')),
    fact('In place of', others(alert.supersedes)),
    fact('Related', others(alert.related)),
    fact('Outside id', alert.external_id),
    fact('Weaknesses', (alert.vulnerabilities ?? []).join(', ')),
    fact('Indicators', found),
    fact('Files', lines(alert.attachments, item => `${item.name}, ${(item.size / 1e6).toFixed(1)} MB`)),
    fact('References', lines(alert.references, item => [item.id, ' ', h('small', item.url)])),
    fact('May write', alert.writers.join(', ')),
    fact('Record', h('code', alert.id))));
}
