// The duty roster: whom to call at each member. Printed, it is the contact sheet for use during an outage.

import state, {
  fullNameOf,
  isUnreachable,
  members,
  nameOf,
  needsVerification,
  onDuty,
  otherMembers,
  ownMember,
  phonesOf,
  unreachableLabel,
} from '../lib/state.js';
import { h, kbd, patch, separated, setChildren } from '../lib/dom.js';
import { callsTo, itemText } from '../lib/attention.js';
import {
  callListEntry,
  contactLists,
  matchesContact,
  verificationLabel,
} from './contacts.js';
import { callButtons } from './call-buttons.js';
import { sheetShifts } from './shifts.js';
import { strictestTlp } from '../lib/enums.js';
import { label, rich, t } from '../lib/i18n.js';
import { outdatedTag, restriction } from '../lib/icons.js';
import { languageName } from '../lib/language.js';
import { dialString, phoneLink } from '../lib/phones.js';
import { formatDateTime, formatTime, localTime, now } from '../lib/time.js';
import { toast } from '../lib/toast.js';

/** Maximum number of undelivered alerts listed per member. */
const LISTED_ALERTS_MAX = 4;
/** If more members than this are unreachable, only those with undelivered alerts get a callout. */
const CALLOUTS_MAX = 3;

const COLUMNS = [
  t('common.member'),
  t('roster.localTime'),
  t('roster.onDuty'),
  t('roster.phone'),
  t('roster.otherChannels'),
  t('roster.languages'),
  t('roster.connection'),
];

const PRINT_COLUMNS = [t('sheet.callLog'), t('sheet.undelivered')];

/** @param {string} number */
async function copyNumber(number) {
  try {
    await navigator.clipboard.writeText(dialString(number));
    toast(t('roster.copied', { number }));
  } catch {
    toast(t('roster.copyFailed', { number }));
  }
}

/** @param {Contact} contact */
function localTimeCell({ tz }) {
  const local = localTime(tz);
  if (!local) return '–';

  return [
    h('b', local.time),
    h(
      'small',
      local.isNight
        ? t('roster.night', { offset: local.offset })
        : local.offset,
    ),
  ];
}

/**
 * Warns of the next period in which none of a member's contacts has a shift. A member without shifts gets no warning.
 * The warning is not printed, because it may derive from contacts with a stricter label than the row.
 * @param {Duty} duty
 */
function gapNotice({ gap }) {
  if (!gap) return null;

  const from =
    Date.parse(gap.from) <= now() ? t('time.now') : formatTime(gap.from);
  const to = formatTime(gap.to);

  return h(
    'small',
    { class: 'stale gap' },
    gap.to ? t('roster.gap', { from, to }) : t('roster.openGap', { from }),
  );
}

/**
 * @param {Contact} contact
 * @param {Duty} duty
 */
function shiftCell(contact, { people: [first, second] }) {
  if (!first) return [h('b', contact.name), h('small', t('roster.noShift'))];

  const time = formatTime(first.until);
  const name = second?.name ?? '';

  let shift = t('roster.shift', { time });
  if (second?.duty === 'primary') {
    shift = t('roster.shiftWithPrimary', { time, name });
  } else if (second) {
    shift = t('roster.shiftWithBackup', { time, name });
  }

  return [h('b', first.name), h('small', shift)];
}

/**
 * Warns that the number or the person of a row may be wrong.
 * @param {Contact} contact
 */
const conflictTag = ({ conflicts = {} }) =>
  Object.keys(conflicts).some(path => /^(shifts|phones)\//.test(path)) &&
  h('small', { class: 'stale' }, t('roster.conflict'));

/**
 * Renders the coming shifts of `listed` members, for the printed sheet.
 * @param {string[]} listed
 */
export function shiftSheet(listed) {
  /** @param {ReturnType<typeof sheetShifts>[number]} row */
  const entry = ({ shift, desk, officer, isSwap }) =>
    h(
      'li',
      { 'data-label': strictestTlp([desk.tlp, officer?.tlp]) },
      separated(
        ' · ',
        `${formatDateTime(shift.from)} – ${formatDateTime(shift.to)}`,
        label('shiftDuty', shift.duty ?? 'primary'),
        officer ? h('b', h('bdi', officer.name)) : t('sheet.unstaffed'),
        officer &&
          phonesOf(officer).find(phone => phone.usage !== 'fax')?.number,
        isSwap && t('sheet.swap'),
      ),
    );

  const lists = listed.flatMap(member => {
    const rows = sheetShifts(member);
    return rows.length
      ? h('div', h('h3', member), h('ul', rows.map(entry)))
      : [];
  });

  return (
    lists.length > 0 &&
    h(
      'section',
      { class: 'shift-sheet' },
      h('h2', t('sheet.shifts')),
      h('div', lists),
    )
  );
}

/**
 * @param {string} member
 * @param {Duty} duty
 */
const phoneCell = (member, { phones: [{ number, comment, name, owner }] }) => [
  phoneLink(number, 'number'),
  h(
    'button',
    {
      class: 'quiet',
      'aria-label': t('roster.copyLabel', { member: nameOf(member) }),
      onclick: () => copyNumber(number),
    },
    t('roster.copy'),
  ),
  h('small', separated(' · ', h('bdi', name), comment)),
  owner &&
    h(
      'small',
      { class: needsVerification(owner) && 'stale' },
      verificationLabel(owner),
    ),
];

/**
 * Lists the other phone numbers in calling order, then radio. Channels that need the internet come last and are not printed.
 * @param {Contact} contact
 * @param {Duty} duty
 */
function channelsCell(contact, { phones }) {
  /**
   * @param {string} name
   * @param {Child} address
   * @param {boolean} [isOnline]
   */
  const channel = (name, address, isOnline) =>
    h('p', { class: isOnline && 'online' }, h('small', name), address);

  const chats = [...(contact.chat ?? [])].sort(
    (a, b) => Number(b.service === 'radio') - Number(a.service === 'radio'),
  );

  return [
    phones.slice(1).map(callListEntry),
    chats.map(chat =>
      channel(
        label('chatService', chat.service),
        chat.address,
        chat.service !== 'radio',
      ),
    ),
    (contact.emails ?? [])
      .slice(0, 1)
      .map(email => channel(t('roster.email'), email.address, true)),
  ];
}

/** @param {string} member */
function linkCell(member) {
  if (isUnreachable(member)) {
    return h('b', { class: 'hatch since' }, unreachableLabel(member));
  }
  return member === ownMember() ? t('roster.ownSite') : t('roster.reachable');
}

/** @param {string} member */
function row(member) {
  const duty = onDuty(member);
  const { contact } = duty;
  const team = contact?.team ?? fullNameOf(member).split(', ')[1];
  const codes = callsTo(member).map(item => item.code);

  return h(
    'tr',
    {
      'data-key': member,
      'data-member': member,
      'data-label': duty.tlp,
      class: isUnreachable(member) && 'off',
      tabindex: -1,
    },
    h(
      'th',
      { scope: 'row' },
      h('b', h('a', { class: 'link', href: `#/roster/${member}` }, member)),
      h(
        'span',
        nameOf(member) !== member &&
          h('a', { href: `#/roster/${member}`, tabindex: -1 }, nameOf(member)),
        h('small', team),
      ),
    ),
    contact
      ? [
          h('td', { class: 'local-time' }, localTimeCell(contact)),
          h(
            'td',
            restriction(duty),
            shiftCell(contact, duty),
            gapNotice(duty),
            conflictTag(contact),
          ),
          h('td', { class: 'phone' }, phoneCell(member, duty)),
          h('td', { class: 'channels' }, channelsCell(contact, duty)),
          h('td', (contact.languages ?? []).map(languageName).join(', ')),
          h('td', { class: 'verified' }, linkCell(member)),
        ]
      : h('td', { colspan: COLUMNS.length - 1 }, t('roster.noPhone')),
    h('td', { class: 'log' }),
    h(
      'td',
      { class: 'log' },
      separated(
        ' ',
        ...codes.slice(0, LISTED_ALERTS_MAX),
        codes.length > LISTED_ALERTS_MAX &&
          t('sheet.moreAlerts', { count: codes.length - LISTED_ALERTS_MAX }),
      ),
    ),
  );
}

/**
 * Renders the callout for an unreachable member: whom to call, and which alerts to report.
 * @param {string} code
 */
function callout(code) {
  const { next, number, tlp, unanswered } = onDuty(code);
  const alerts = callsTo(code);
  const member = nameOf(code);
  const name = next?.name ?? '';

  let advice;
  if (!number) {
    advice = t('roster.noPhone');
  } else if (
    (next?.owner?.languages ?? onDuty(code).contact?.languages)?.includes('en')
  ) {
    advice = t('roster.askForInEnglish', { name });
  } else {
    advice = t('roster.askFor', { name });
  }

  return h(
    'section',
    { class: 'callnow hatch-edge', 'data-label': tlp },
    h(
      'div',
      h(
        'h2',
        number ? t('roster.call', { member }) : t('roster.contact', { member }),
      ),
      h('p', unreachableLabel(code)),
      h('p', advice),
      unanswered > 0 &&
        h('p', t('attention.unanswered', { count: unanswered })),
    ),
    h(
      'div',
      h('p', { class: 'big' }, number && phoneLink(number)),
      h('p', h('bdi', next?.comment)),
      callButtons(code),
    ),
    h(
      'div',
      h(
        'h3',
        alerts.length ? t('roster.undelivered') : t('roster.allDelivered'),
      ),
      h(
        'ol',
        alerts
          .slice(0, LISTED_ALERTS_MAX)
          .map(alert =>
            h(
              'li',
              { 'data-label': alert.tlp },
              h('code', alert.code),
              restriction(alert),
              alert.status !== 'active' && [
                h('b', label('alertStatus', alert.status)),
                ' ',
              ],
              h(
                'a',
                { href: `#/alert/${alert.alert}` },
                h('bdi', itemText(alert).title),
              ),
              outdatedTag(itemText(alert)),
            ),
          ),
      ),
      alerts.length > LISTED_ALERTS_MAX &&
        h(
          'p',
          t('roster.moreAlerts', { count: alerts.length - LISTED_ALERTS_MAX }),
        ),
    ),
  );
}

/** Renders the header of the printed contact sheet, which says if the search `query` has left members out. */
export function sheetHeader(query = '') {
  const time = formatDateTime(now());
  return h(
    'header',
    { class: 'sheet' },
    h('b', t('sheet.title')),
    h(
      'p',
      t('sheet.printed', {
        node: state.status.name,
        time,
        epoch: state.charter.epoch,
      }),
    ),
    query && h('b', t('sheet.filtered', { query })),
    h('p', { class: 'copy-number' }, t('sheet.copyNumber')),
  );
}

/**
 * @param {HTMLElement} main
 * @returns {View}
 */
export function openRoster(main) {
  let query = '';
  const page = h('div', { class: 'roster', 'data-label': 'green' });
  setChildren(main, page);

  /** @param {string} member */
  const matches = member =>
    `${member} ${fullNameOf(member)}`.toLowerCase().includes(query) ||
    [...state.contacts.values()].some(
      contact => contact.owner === member && matchesContact(contact, query),
    );

  function render() {
    const unreachable = otherMembers().filter(isUnreachable);
    const toCall = unreachable.filter(
      member =>
        unreachable.length <= CALLOUTS_MAX || callsTo(member).length > 0,
    );
    const shown = members().filter(matches);

    patch(
      page,
      h('h1', { class: 'sr' }, t('roster.title')),
      sheetHeader(query),
      h('div', toCall.map(callout)),
      h(
        'table',
        h(
          'thead',
          h(
            'tr',
            COLUMNS.map(name => h('th', { scope: 'col' }, name)),
            PRINT_COLUMNS.map(name =>
              h('th', { scope: 'col', class: 'log' }, name),
            ),
          ),
        ),
        h(
          'tbody',
          shown.length
            ? shown.map(row)
            : h(
                'tr',
                h('td', { colspan: COLUMNS.length }, t('roster.noMatches')),
              ),
        ),
      ),
      h(
        'p',
        { class: 'foot' },
        h('button', { onclick: () => window.print() }, t('roster.print')),
        h(
          'span',
          rich('roster.shortcuts', {
            move: [kbd('j'), kbd('k')],
            copy: kbd('c'),
          }),
        ),
      ),
      h('div', shiftSheet(shown)),
      contactLists(query),
    );
  }

  const rows = () =>
    [...page.querySelectorAll('tr')].filter(item => item.dataset.member);

  const focusedRow = () =>
    rows().find(item => item.contains(document.activeElement));

  /** @param {number} offset */
  function move(offset) {
    const from = focusedRow();
    const index = from ? rows().indexOf(from) + offset : 0;
    rows()[index]?.focus();
  }

  function copyFocusedNumber() {
    const button = focusedRow()?.querySelector('.phone button');
    if (button instanceof HTMLElement) {
      button.click();
    } else {
      toast(t('roster.nothingToCopy'));
    }
  }

  render();
  return {
    title: t('roster.title'),
    tab: '#/roster',
    search: value => {
      query = value.trim().toLowerCase();
      render();
    },
    keys: {
      j: () => move(1),
      k: () => move(-1),
      c: copyFocusedNumber,
    },
    update: changes => {
      if (changes.isContacts || changes.isStatus || changes.attention) render();
    },
    tick: render,
  };
}
