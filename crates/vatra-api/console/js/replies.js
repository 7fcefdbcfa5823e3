// The table of an alert's members: how far it has come there, how they are, what they say.

import state, { awaySince, cellOf, isAway, isObserver, marksOf, members, nameOf } from './state.js';
import { h } from './dom.js';
import { clock } from './time.js';
import { capital, labelled, stepOf } from './words.js';

/** The gravest first. */
export function membersByImpact(alert) {
  const rank = member => ['affected', 'investigating', 'contained'].indexOf(alert.responses[member]?.assessment) + 1
    || 9;
  return members().filter(member => alert.audience?.includes(member) ?? true).sort((a, b) => rank(a) - rank(b));
}

function help({ assistance, assistance_text: text }) {
  if (!text && !['requested', 'offered'].includes(assistance)) return null;
  return h('b', `${assistance === 'offered' ? 'Offers' : 'Needs'}: ${text ?? 'help'}`);
}

function saidBy(response) {
  const seen = (response.sightings ?? []).reduce((sum, item) => sum + (item.count ?? 1), 0);
  const advisories = (response.advisories ?? []).map(item => `${item.title ?? 'Advisory'}: ${item.url}`);
  return [response.impact?.text, response.note, help(response),
    seen > 0 && `Seen ${seen === 1 ? 'once' : `${seen} times`}`,
    ...advisories, response.agreement && capital(response.agreement)].filter(Boolean).map(text => h('p', text));
}

/** `reach` is the answer of `/alerts/{id}/reach`; before it has come, the marks of the board stand in. */
export function repliesOf(alert, reach, order) {
  const held = reach ? marksOf(reach) : state.alerts.get(alert.id)?.members ?? {};
  const acknowledgement = (member, response) => {
    if (response?.acknowledged) return [clock(response.acknowledged.at), h('small', response.acknowledged.by)];
    return isAway(member) ? h('span', { class: 'hatch since' }, awaySince(member)) : '–';
  };
  const row = member => {
    const response = alert.responses[member];
    return h('tr', { class: isAway(member) && 'off' },
      h('th', { scope: 'row' }, h('b', member), nameOf(member) !== member && nameOf(member),
        isObserver(member) && h('small', ' observes')),
      h('td', labelled(stepOf(cellOf({ ...alert, members: held }, member))),
        response?.impact?.outlook && h('small', response.impact.outlook)),
      h('td', acknowledgement(member, response)),
      h('td', response && saidBy(response)));
  };
  return h('section', h('table', { class: 'answers' }, h('caption', 'Members'),
    h('thead', h('tr', ['Member', 'State', 'Acknowledged', 'Says'].map(name => h('th', { scope: 'col' }, name)))),
    h('tbody', order.map(row))));
}
