// The printable page of one member: its call list, and every contact that has not left.

import state, { fullNameOf, members, onDuty } from '../lib/state.js';
import { h, patch, setChildren } from '../lib/dom.js';
import { callListEntry, contactRow } from './contacts.js';
import { t } from '../lib/i18n.js';
import { restriction } from '../lib/icons.js';
import { sheetHeader, shiftSheet } from './roster.js';

/** @param {string} member */
function content(member) {
  const duty = onDuty(member);
  const contacts = [...state.contacts.values()]
    .filter(contact => contact.owner === member && contact.status === 'active')
    .sort((a, b) => a.name.localeCompare(b.name));

  return [
    sheetHeader(),
    h(
      'div',
      { class: 'top' },
      h('h1', `${member} · ${fullNameOf(member)}`),
      h(
        'p',
        { class: 'foot' },
        h('button', { onclick: () => window.print() }, t('alert.print')),
      ),
    ),
    h(
      'section',
      { 'data-label': duty.tlp },
      h('h2', t('roster.callList'), ' ', restriction(duty)),
      duty.phones.length
        ? h(
            'ol',
            duty.phones.map(phone => h('li', callListEntry(phone))),
          )
        : h('p', t('roster.noPhone')),
    ),
    h('div', shiftSheet([member])),
    h(
      'section',
      { class: 'contacts' },
      h('h2', t('roster.allContacts')),
      h(
        'ul',
        contacts.map(contact => contactRow(contact, true)),
      ),
    ),
  ];
}

/**
 * @param {HTMLElement} main
 * @param {Route} route
 * @returns {View}
 */
export function openMember(main, { id: member = '' }) {
  const page = h('div', { class: 'roster member-page', 'data-label': 'green' });
  setChildren(main, page);

  const render = () =>
    patch(
      page,
      members().includes(member)
        ? content(member)
        : h('p', t('roster.noMatches')),
    );

  render();
  return {
    title: `${t('roster.title')}: ${member}`,
    tab: '#/roster',
    update: changes => {
      if (changes.isContacts) render();
    },
    tick: render,
  };
}
