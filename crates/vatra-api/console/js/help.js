// Keys and marks, on `?`.

import { h, key } from './dom.js';
import { openDialog } from './dialog.js';
import { SEVERITIES, STEP_NAMES, severityMark, stepMark, stepName } from './words.js';

const KEYS = [
  [['1', '2', '3'], 'board, mesh, roster'], [['j', 'k'], 'next, previous'], [['Enter'], 'open'], [['Esc'], 'back'],
  [['a', 'Enter'], 'acknowledge'], [['a', '1–5'], 'acknowledge and say how we are'], [['r'], 'say more'],
  [['m'], 'take an alert: it is mine'],
  [['n'], 'show what waits'], [['p'], 'publish'], [['u'], 'update an alert'], [['Ctrl Enter'], 'send'],
  [['c'], 'copy a number'], [['d'], 'drill'], [['/'], 'search'], [['t'], 'dark or light'],
];

/** `hasKeys` says whether single keys act; `setKeys` changes it (WCAG 2.1.4). */
export function openHelp(hasKeys, setKeys) {
  openDialog({ class: 'help', 'aria-label': 'Keys and marks' }, [
    h('div', h('h2', 'Keys'),
      h('table', h('tbody', KEYS.map(([keys, text]) => h('tr', h('td', keys.map(name => key(name))), h('td', text))))),
      h('label', { class: 'check' },
        h('input', { type: 'checkbox', checked: hasKeys, onchange: event => setKeys(event.target.checked) }),
        'Single keys act (off for speech input)')),
    h('div', h('h2', 'Marks'), h('p', 'Round: how far the message has come. Square: how the member is.'),
      h('ul', { class: 'marks' }, STEP_NAMES.map(step => h('li', stepMark(step), stepName(step))),
        h('li', h('span', { class: 'hatch swatch' }), 'out of reach; the mark is the last known'),
        SEVERITIES.map(severity => h('li', severityMark(severity), severity)))),
    h('form', { method: 'dialog' }, h('button', 'Close')),
  ]);
}
