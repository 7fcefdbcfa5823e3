// The lists of contacts below the roster: our own with their actions, and those of other members that match a search.

import { openRotaDialog } from './rota-dialog.js';
import state, {
  needsVerification,
  onDuty,
  ownContacts,
  ownMember,
  phonesOf,
  readOnlyReason,
} from '../lib/state.js';
import { h, separated } from '../lib/dom.js';
import { isStaleWrite, messageOf, request } from '../lib/api.js';
import { loadContact, openContactDialog } from './contact-dialog.js';
import { openImportDialog } from './import-dialog.js';
import {
  linkableShifts,
  mayBeRestricted,
  mayHideContacts,
  shiftsLostWith,
  unstaffedShifts,
} from './shifts.js';
import { pathLabel, settlement, shiftLabel } from '../lib/conflict-values.js';
import { conflictsSection, mergedNotice } from '../alert/conflicts.js';
import { confirmAction } from '../lib/dialog.js';
import { download } from '../lib/downloads.js';
import { label, t } from '../lib/i18n.js';
import { restriction } from '../lib/icons.js';
import { phoneLink } from '../lib/phones.js';
import { DAY_MS, formatDateTime, now } from '../lib/time.js';
import { toast } from '../lib/toast.js';

/** Maximum number of contacts in one list. A search finds the others. */
const LISTED_MAX = 100;

/**
 * Returns true if every word of `query` occurs in a contact's name, role, team, numbers or shifts.
 * @param {Contact} contact
 * @param {string} query In lower case.
 */
export function matchesContact(
  { name, owner, role, team, phones = [], shifts = [] },
  query,
) {
  const numbers = phones.map(phone => phone.number);
  const names = shifts
    .map(shift => shift.person)
    .filter(person => !state.contacts.has(person));

  const text = [
    name,
    owner,
    role,
    label('contactRole', role),
    team,
    numbers,
    names,
  ]
    .flat()
    .join(' ')
    .toLowerCase();

  return query.split(/\s+/).every(word => text.includes(word));
}

/** @param {Contact} contact */
export function verificationLabel({ last_verified: verifiedAt }) {
  if (!verifiedAt) return t('roster.neverVerified');

  const count = Math.floor((now() - Date.parse(verifiedAt)) / DAY_MS);
  return count < 1
    ? t('roster.verifiedToday')
    : t('roster.verifiedDaysAgo', { count });
}

/**
 * Renders one number of a call list, with its owner and the date on which that contact was verified.
 * @param {Duty['phones'][number]} phone
 */
export const callListEntry = ({ name, owner, usage, number, comment }) =>
  h(
    'p',
    { class: 'call-entry' },
    usage === 'fax' ? h('span', number) : phoneLink(number),
    ' ',
    h(
      'span',
      separated(
        ' · ',
        h('bdi', name),
        h('small', label('phoneUsage', usage ?? 'voice')),
        comment && h('small', comment),
        owner &&
          h(
            'small',
            { class: needsVerification(owner) && 'stale' },
            verificationLabel(owner),
          ),
      ),
    ),
  );

/**
 * Runs `write` with the ETag of `contact`, unless the contact has changed since it was displayed.
 * @param {Contact} contact
 * @param {(headers: { 'If-Match': string | null }) => Promise<unknown>} write
 * @param {string} successMessage
 */
async function change({ id, version }, write, successMessage) {
  try {
    const { data, etag } = await request('GET', '/contacts/{id}', { id });
    if (data.version.join() !== version.join()) {
      return toast(t('contacts.stale'));
    }

    await write({ 'If-Match': etag });
    toast(successMessage);
  } catch (error) {
    toast(isStaleWrite(error) ? t('contacts.stale') : messageOf(error));
  }
}

/**
 * Renders a warning about shifts, and lists them.
 * @param {string} warning
 * @param {Api<'Shift'>[]} shifts
 * @param {Child} [remedy]
 */
const shiftNotice = (warning, shifts, remedy) =>
  shifts.length > 0 &&
  h(
    'div',
    { class: 'notice preview' },
    h('p', h('b', warning)),
    h(
      'ul',
      { class: 'targets', tabindex: 0, 'aria-label': warning },
      shifts.map(shift => h('li', h('bdi', shiftLabel(shift)))),
    ),
    remedy,
  );

/** @param {Contact} contact */
function removalWarning(contact) {
  const shifts = shiftsLostWith(contact);
  return [
    shiftNotice(t('contacts.shiftsLost', { count: shifts.length }), shifts),
    mayHideContacts() && h('p', { class: 'hint' }, t('contacts.shiftsHidden')),
  ];
}

/**
 * Changes the version of `contact` that is displayed.
 * @param {Contact} contact
 * @param {Api<'ContactPatch'>} body
 */
const update = (
  contact,
  body,
  successMessage = t('contacts.saved', { name: contact.name }),
) =>
  change(
    contact,
    headers =>
      request('PATCH', '/contacts/{id}', { id: contact.id, body, headers }),
    successMessage,
  );

/**
 * Warns of the shifts of one of our contacts that put nobody on call.
 * @param {Contact} contact
 */
function unstaffedNotice(contact) {
  const shifts = unstaffedShifts(contact);
  const add = linkableShifts(contact);
  const link = () => update(contact, { shifts: { add } });

  const remedy =
    add.length > 0 && !readOnlyReason()
      ? h(
          'button',
          { 'data-version': contact.version.join(), onclick: link },
          t('contacts.linkShifts', { count: add.length }),
        )
      : h(
          'p',
          shifts.some(mayBeRestricted)
            ? t('contacts.restrictedHint')
            : t('contacts.unstaffedHint'),
        );
  return shiftNotice(
    t('contacts.unstaffed', { count: shifts.length }),
    shifts,
    remedy,
  );
}

/**
 * Renders the conflicts of a contact. Two desks that have both verified it do not disagree.
 * @param {Contact} contact
 * @param {boolean} canSettle
 */
function contactConflicts(contact, canSettle) {
  const conflicts = Object.entries(contact.conflicts ?? {})
    .filter(([path]) => path !== 'last_verified')
    .map(([path, values]) => [path, values.map(value => ({ value }))]);

  /** @type {(path: string, value: unknown) => Promise<void>} */
  const settle = (path, value) =>
    update(
      contact,
      settlement(path, value),
      t('conflicts.resolved', { field: pathLabel(path) }),
    );

  const record = {
    ...contact,
    conflict_writers: Object.fromEntries(conflicts),
  };
  return conflictsSection(record, canSettle && settle);
}

/** @param {Contact | undefined} contact */
const isMarkedAsDesk = contact =>
  contact?.party === 'team' && contact.role === 'duty-officer';

/**
 * Marks the contact that the node lists as its member's desk. Until that is a team, offers to make a contact the desk.
 * @param {Contact} contact
 * @param {boolean} canWrite
 */
function deskMark(contact, canWrite) {
  const { name, owner, party, role, phones = [] } = contact;
  const desk = onDuty(owner).contact;
  const isCandidate =
    !isMarkedAsDesk(desk) &&
    !isMarkedAsDesk(contact) &&
    party !== 'person' &&
    (role ?? 'duty-officer') === 'duty-officer' &&
    phones.length > 0;

  const action = t('contacts.markDesk');
  const caption = `${action}: ${name}`;
  const mark = async () => {
    if (
      await confirmAction(caption, action, h('p', t('contacts.markDeskHint')))
    ) {
      update(contact, { party: 'team', role: 'duty-officer' });
    }
  };

  return [
    desk?.id === contact.id && h('b', { class: 'tag' }, t('contacts.desk')),
    canWrite &&
      isCandidate &&
      h(
        'button',
        { class: 'quiet', 'aria-label': caption, onclick: mark },
        action,
      ),
  ];
}

/** @param {Contact} contact */
function actions(contact) {
  const { id, name, version } = contact;

  const verify = () =>
    update(contact, { last_verified: new Date(now()).toISOString() });

  const edit = () =>
    loadContact(id).then(openContactDialog, error => toast(messageOf(error)));

  const remove = async () => {
    const isConfirmed = await confirmAction(
      t('contacts.removeTitle', { name }),
      t('common.remove'),
      [removalWarning(contact), h('p', t('end.hint'))],
    );
    if (!isConfirmed) return;

    change(
      contact,
      headers => request('DELETE', '/contacts/{id}', { id, headers }),
      t('contacts.removed', { name }),
    );
  };

  /**
   * @param {string} text
   * @param {() => void} onclick
   */
  const button = (text, onclick) =>
    // A new version replaces the button, so that a click in progress cannot apply to it.
    h(
      'button',
      {
        'aria-label': `${text}: ${name}`,
        'data-version': version.join(),
        onclick,
      },
      text,
    );

  return [
    button(t('contacts.verify'), verify),
    button(t('alert.edit'), edit),
    button(t('rota.import'), () => openRotaDialog(contact)),
    button(t('common.remove'), remove),
  ];
}

/**
 * Renders one of a contact's free texts, and its notice if it was merged.
 * @param {Contact} contact
 * @param {'note' | 'constituency' | 'holidays'} field
 */
function freeText(contact, field) {
  const { version, writers, [field]: text } = contact;
  if (!text) return null;

  const members = contact.merged?.[field];
  const canWrite = writers.includes(ownMember()) && !readOnlyReason();
  const confirm = () =>
    update(contact, { [field]: text }, t('merged.confirmed'));

  return h(
    'div',
    { class: 'free-text' },
    members && mergedNotice(members, version, canWrite && confirm),
    h('small', label('contactText', field)),
    h('p', h('bdi', text)),
  );
}

/**
 * Renders the ways to reach a contact other than by telephone, its keys and its hours.
 * @param {Contact} contact
 */
function details({
  emails = [],
  chat = [],
  keys = [],
  hours,
  tz,
  valid_until,
}) {
  /**
   * @param {string} name
   * @param {string} text
   */
  const line = (name, text) => h('p', h('small', name), ' ', h('bdi', text));
  const periods = (hours ?? []).map(
    ({ days, from, to }) =>
      `${days.map(day => label('day', day)).join(', ')} ${from}–${to}`,
  );

  return h(
    'div',
    { class: 'free-text' },
    emails.map(({ address }) => line(t('roster.email'), address)),
    chat.map(({ service, address }) =>
      line(label('chatService', service), address),
    ),
    keys.map(({ kind, fingerprint }) =>
      line(t('contacts.key', { kind }), fingerprint),
    ),
    periods.length > 0 &&
      line(t('contacts.hours'), [periods.join('; '), tz].join(' ')),
    valid_until &&
      line(
        t('contacts.validUntil'),
        t('time.utc', { time: formatDateTime(valid_until) }),
      ),
  );
}

/**
 * @param {Contact} contact
 * @param {boolean} [isPrintable] Whether the row is on the page of its member, which shows everything and has a marking.
 */
export function contactRow(contact, isPrintable = false) {
  const { owner, name, role, team, shifts = [] } = contact;
  const count = shifts.filter(shift => Date.parse(shift.to) > now()).length;
  const isOwn = owner === ownMember();
  const isDue = needsVerification(contact);
  const canWrite = isOwn && !isPrintable && !readOnlyReason();

  return h(
    'li',
    { 'data-contact': contact.id, 'data-label': isPrintable && contact.tlp },
    h(
      'p',
      restriction(contact),
      h('b', h('bdi', name)),
      deskMark(contact, canWrite),
      h(
        'small',
        separated(
          ' · ',
          !isOwn && !isPrintable && owner,
          label('contactRole', role),
          team,
          count > 0 && t('contacts.shifts', { count }),
        ),
      ),
    ),
    h(
      'p',
      phonesOf(contact).map(({ number, usage, comment }) =>
        h(
          'span',
          { class: 'channel' },
          h('small', label('phoneUsage', usage ?? 'voice')),
          ' ',
          usage === 'fax' ? number : phoneLink(number, 'link'),
          comment && h('small', ' ', comment),
        ),
      ),
    ),
    h(
      'p',
      h('small', { class: isDue && 'stale' }, verificationLabel(contact)),
      contact.newer_than_node &&
        h('small', { class: 'stale' }, ' ', t('contacts.newerFormat')),
    ),
    h('p', { class: 'buttons' }, canWrite && actions(contact)),
    contactConflicts(contact, canWrite),
    isOwn && !isPrintable && unstaffedNotice(contact),
    isPrintable && details(contact),
    freeText(contact, 'note'),
    freeText(contact, 'constituency'),
    freeText(contact, 'holidays'),
  );
}

/** @param {Contact[]} contacts */
const list = contacts => [
  h(
    'ul',
    contacts.slice(0, LISTED_MAX).map(contact => contactRow(contact)),
  ),
  contacts.length > LISTED_MAX &&
    h(
      'p',
      { class: 'hint' },
      t('contacts.more', { count: contacts.length - LISTED_MAX }),
    ),
];

/**
 * Renders the lists. They are not printed, so their labels do not affect the marking of the contact sheet.
 * @param {string} query In lower case.
 */
export function contactLists(query) {
  const own = ownContacts().sort(
    (a, b) =>
      Number(Boolean(b.conflicts)) - Number(Boolean(a.conflicts)) ||
      Number(needsVerification(b)) - Number(needsVerification(a)),
  );
  const count = own.filter(needsVerification).length;
  const found = [...state.contacts.values()].filter(
    contact =>
      query && contact.owner !== ownMember() && matchesContact(contact, query),
  );

  /**
   * @param {string} text
   * @param {string} name
   */
  const exportButton = (text, name) =>
    h('button', { onclick: () => download(`/feeds/${name}`, name) }, text);

  return h(
    'div',
    { class: 'contacts' },
    h(
      'div',
      found.length > 0 &&
        h('section', h('h2', t('contacts.found')), list(found)),
    ),
    h(
      'section',
      h(
        'div',
        { class: 'buttons' },
        h('h2', t('contacts.title')),
        !readOnlyReason() && [
          h(
            'button',
            { onclick: () => openContactDialog(null) },
            t('contacts.add'),
          ),
          h('button', { onclick: openImportDialog }, t('contacts.import')),
        ],
        h('span', { class: 'grow' }),
        exportButton(t('contacts.exportContacts'), 'roster.vcf'),
        exportButton(t('contacts.exportShifts'), 'shifts.ics'),
      ),
      h(
        'div',
        count > 0 &&
          h(
            'p',
            { class: 'notice' },
            h('b', t('contacts.unverified', { count })),
            ' ',
            t('contacts.verifyHint'),
          ),
        !own.length && h('p', { class: 'hint' }, t('contacts.none')),
      ),
      list(own.filter(contact => matchesContact(contact, query))),
    ),
  );
}
