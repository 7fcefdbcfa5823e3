// The line above the board: which alerts are shown.

import { isWaiting, members, nameOf, whyNot } from './state.js';
import { h, key, sync } from './dom.js';
import { textOf } from './language.js';
import { SECTORS, capital } from './words.js';

const says = (field, value) => alert => Object.values(alert.responses).some(response => response[field] === value);
const QUICK = {
  all: ['All', () => true],
  ours: ['Waits for us', isWaiting],
  affected: ['Somebody affected', says('assessment', 'affected')],
  help: ['Help wanted', says('assistance', 'requested')],
  conflicts: ['To settle', alert => Object.keys(alert.conflicts).length > 0 || alert.cancel_disputed],
};
const EVERYTHING = { quick: 'all', sector: '', owner: '', text: '' };

/** Kept while the console is open, so that coming back from an alert changes nothing. */
export const chosen = { ...EVERYTHING };
export const isFiltered = () => Object.keys(EVERYTHING).some(name => chosen[name] !== EVERYTHING[name]);
export const showEverything = () => Object.assign(chosen, EVERYTHING);

export function matches(alert) {
  if (!QUICK[chosen.quick][1](alert)) return false;
  if (chosen.sector && !alert.sectors.includes(chosen.sector)) return false;
  if (chosen.owner && alert.owner !== chosen.owner) return false;
  if (!chosen.text) return true;
  const texts = [alert.title, textOf(alert).title, alert.code, alert.owner, nameOf(alert.owner), alert.kind,
    ...alert.sectors, alert.body, alert.external_id];
  return texts.join(' ').toLowerCase().includes(chosen.text);
}

/** `element` with `arrivals` in it; `draw(alerts)` counts. The controls are made once: an open list stays open. */
export function toolbar(arrivals, changed) {
  const choose = (field, value) => { chosen[field] = value; changed(); };
  const quick = Object.entries(QUICK).map(([id, [name, test]]) => {
    const count = h('i');
    return { id, test, count, button: h('button', { onclick: () => choose('quick', id) }, name, count) };
  });
  const select = (field, label) => {
    const element = h('select', { 'aria-label': label, onchange: () => choose(field, element.value) });
    return {
      element,
      draw(options, show) {
        const shown = options.filter(([value, isThere]) => isThere || chosen[field] === value);
        sync(element, h('option', { value: '' }, label), shown.map(([value]) => h('option', { value }, show(value))));
        element.value = chosen[field];
      },
    };
  };
  const sector = select('sector', 'Any sector');
  const owner = select('owner', 'From anybody');
  const publish = h('a', { class: 'button', href: '#/publish' }, 'Publish', key('p'));

  return {
    element: h('div', { class: 'toolbar', role: 'group', 'aria-label': 'Filters' }, quick.map(({ button }) => button),
      sector.element, owner.element, h('span', { class: 'grow' }), arrivals, publish),
    draw(alerts) {
      for (const { id, test, count, button } of quick) {
        const number = alerts.filter(alert => !alert.exercise && test(alert)).length;
        count.textContent = number.toLocaleString('en');
        button.hidden = number === 0 && chosen.quick !== id && id !== 'all';
        button.setAttribute('aria-pressed', String(chosen.quick === id));
      }
      const sectors = new Set(alerts.flatMap(alert => alert.sectors));
      const owners = new Set(alerts.map(alert => alert.owner));
      sector.draw(SECTORS.map(item => [item, sectors.has(item)]), capital);
      owner.draw(members().map(item => [item, owners.has(item)]), nameOf);
      publish.hidden = whyNot() !== null;
    },
  };
}
