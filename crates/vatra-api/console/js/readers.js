// Who will be able to read an alert, and when; and giving one to other readers.

import state, { awaySince, isAway, members, nameOf, onDuty, own, standing } from './state.js';
import { h, put, sync } from './dom.js';
import { ask } from './api.js';
import { openDialog, problemLine } from './dialog.js';
import { controls } from './fields.js';
import { toast } from './notice.js';
import { counted, lock, tlpLabel } from './words.js';

/** TLP 2.0 says what readers may do with it. */
const MEANING = {
  clear: 'Anybody may read it and pass it on, also in public.',
  green: 'Its readers, and those they work with. Not for the public.',
  amber: 'Their organisations and clients, where they need to know.',
  'amber+strict': 'Their organisations only.',
  red: 'Those who read it, and nobody else.',
};

/** The labels that the token may write. */
export const labels = () => Object.keys(MEANING).slice(0, Object.keys(MEANING).indexOf(state.me.clearance) + 1);
export const needsAudience = tlp => ![null, 'clear', 'green'].includes(tlp);

const everybody = () => members().filter(member => member !== own());
/** What an audience can name. */
export const addressees = () => [...everybody(), ...Object.keys(state.charter.groups).map(name => `@${name}`), '@all'];

/** The other members that would read it. A restricted alert without an audience has none, never all. */
export function othersOf({ tlp, audience }) {
  if (!audience.length) return needsAudience(tlp) ? [] : everybody();
  const named = audience.flatMap(name => (name === '@all' ? members()
    : name.startsWith('@') ? state.charter.groups[name.slice(1)] ?? [] : name));
  return everybody().filter(member => named.includes(member));
}

export function readersOf(values) {
  const { tlp, severity, audience } = values;
  const others = othersOf(values);
  // Extreme and severe alerts overtake whatever else waits for a slow link.
  const isFlash = ['extreme', 'severe'].includes(severity);
  const when = member => {
    if (isAway(member)) return `when it is back; ${awaySince(member)}`;
    return isFlash || !standing(member).behind.entries ? 'at once' : 'soon: its link is busy';
  };
  const count = audience.length || needsAudience(tlp) ? [h('b', String(others.length)), ' of'] : h('b', 'All');
  return [
    h('h2', 'Who will be able to read it'),
    tlp ? [h('p', { class: 'count' }, count, ` ${counted(everybody().length, 'other')}`), h('p', MEANING[tlp])]
      : h('p', 'Choose under “May be told” how far it may travel.'),
    audience.length > 0 && h('p', 'Readable by ', lock([own(), ...others].sort()),
      others.length < everybody().length && ' The others relay it unread.'),
    h('ul', { class: 'readers' }, others.map(member => h('li', { class: isAway(member) ? 'later' : 'now' },
      h('b', member), h('span', nameOf(member)), h('small', when(member))))),
    others.filter(isAway).map(member => h('p', { class: 'call hatch-edge' }, h('b', `Tell ${nameOf(member)} by telephone`),
      h('span', { class: 'number' }, onDuty(member).number ?? 'No number is held'))),
  ];
}

/** Asks before a RED alert is sent; gives whether it was confirmed. */
export const confirmRed = values => new Promise(resolve => {
  const dialog = openDialog({ class: 'answer', 'aria-label': 'Confirm the readers' }, [
    h('p', tlpLabel('red'), ' will be readable by ', h('b', othersOf(values).map(nameOf).join(', ')), '. It cannot be recalled.'),
    h('p', { class: 'reason' }, h('button', { onclick: () => dialog.close() }, 'Back'),
      h('button', { class: 'primary', onclick: () => dialog.close('yes') }, 'Send it to them'))],
  () => resolve(dialog.returnValue === 'yes'));
});

/** What a receipt says of members that cannot open what was written. */
export const withoutKey = ({ without_key: codes }) => codes && `Written, but ${codes.join(', ')} cannot open it: tell them by telephone`;

/** Those who read `before` and do not read `after`. */
export const dropped = (before, after) => (before.audience ?? members())
  .filter(member => after.audience && !after.audience.includes(member));

export function openReaddress(alert, etag) {
  const values = { tlp: alert.tlp, audience: (alert.audience ?? ['@all']).filter(code => addressees().includes(code)), reason: '', open: [] };
  const [summary, problem] = [h('div', { role: 'status' }), problemLine()];
  const button = h('button', { class: 'primary', type: 'button', onclick: send }, 'Replace the alert');
  const { one, several, text } = controls(values, (field, value) => { values[field] = value; draw(); });
  const isOpen = () => values.open.length > 0;
  function draw() {
    const audience = [own(), ...(values.audience.length ? othersOf(values) : [])].sort();
    const left = isOpen() ? [] : dropped(alert, { audience });
    button.disabled = isOpen() ? needsAudience(values.tlp) : !values.audience.length;
    sync(summary, h('p', isOpen() ? 'Readable by the whole federation; only for CLEAR and GREEN.' : ['Readable by ', lock(audience)]),
      left.length > 0 && h('p', h('b', `Already delivered to ${left.join(', ')}.`), ' They keep it as it is now.'));
  }
  async function send() {
    if (values.tlp === 'red' && !await confirmRed(values)) return;
    const body = { tlp: values.tlp, audience: isOpen() ? ['@federation'] : values.audience, reason: values.reason.trim() || null };
    try {
      const { data } = await ask('POST', `/alerts/${alert.id}/readdress`, { body, headers: { 'If-Match': etag } });
      dialog.close();
      toast(withoutKey(data) ?? 'Replaced, and on its way');
      location.hash = `#/alert/${data.id}`;
    } catch (error) {
      put(problem, error.message);
    }
  }
  const dialog = openDialog({ class: 'answer readdress', 'aria-label': 'Other readers' }, [
    h('div', { class: 'fields' }, one('tlp', 'May be told', labels(), tlpLabel), several('audience', 'Sealed for', addressees(), String),
      several('open', 'Or', ['everybody, unsealed']), text('reason', 'Reason', { maxlength: 200 })),
    summary, h('p', { class: 'reason' }, button, h('button', { onclick: () => dialog.close() }, 'Leave it')), problem]);
  draw();
}
