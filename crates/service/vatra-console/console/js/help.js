// The help dialog (`?`): keyboard shortcuts and the icon legend.

import { h, kbd } from './lib/dom.js';
import { openDialog } from './lib/dialog.js';
import { SEVERITIES } from './lib/enums.js';
import { label, t } from './lib/i18n.js';
import {
  MEMBER_STATUSES,
  severityIcon,
  statusIcon,
  statusLabel,
} from './lib/icons.js';

/** @type {[keys: string[], description: string][]} */
const SHORTCUTS = [
  [['1', '2', '3', '4', '5'], t('help.views')],
  [['j', 'k'], t('help.move')],
  [['Enter'], t('help.open')],
  [['Esc'], t('help.back')],
  [['a', 'Enter'], t('help.acknowledge')],
  [['a', '1–5'], t('help.assess')],
  [['x'], t('help.select')],
  [['r'], t('help.addDetails')],
  [['w'], t('help.comment')],
  [['m'], t('help.assign')],
  [['n'], t('help.showNew')],
  [['p'], t('help.publish')],
  [['u'], t('help.edit')],
  [['Ctrl Enter'], t('help.send')],
  [['c'], t('help.copy')],
  [['d'], t('help.drill')],
  [['/'], t('help.search')],
  [['t'], t('help.theme')],
];

/**
 * Opens the dialog. `onToggle` enables or disables single-key shortcuts, as WCAG 2.1.4 requires.
 * @param {boolean} hasShortcuts
 * @param {(isOn: boolean) => void} onToggle
 */
export function openHelp(hasShortcuts, onToggle) {
  openDialog({ class: 'help', 'aria-label': t('help.title') }, [
    h(
      'div',
      h('h2', t('help.shortcuts')),
      h(
        'table',
        h(
          'tbody',
          SHORTCUTS.map(([keys, text]) =>
            h('tr', h('td', keys.map(kbd)), h('td', text)),
          ),
        ),
      ),
      h(
        'label',
        { class: 'check' },
        h('input', {
          type: 'checkbox',
          checked: hasShortcuts,
          onchange: event => onToggle(event.target.checked),
        }),
        t('help.enableShortcuts'),
      ),
    ),
    h(
      'div',
      h('h2', t('help.legend')),
      h('p', t('help.shapes')),
      h(
        'ul',
        { class: 'marks' },
        MEMBER_STATUSES.map(status =>
          h('li', statusIcon(status), statusLabel(status)),
        ),
        h('li', h('span', { class: 'hatch swatch' }), t('help.unreachable')),
        SEVERITIES.map(severity =>
          h('li', severityIcon(severity), label('severity', severity)),
        ),
      ),
    ),
    h('form', { method: 'dialog' }, h('button', t('common.close'))),
  ]);
}
