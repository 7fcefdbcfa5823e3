// The dialog that adds or edits one of our contacts with its shifts.

import state, { ownContacts } from '../lib/state.js';
import { h, patch } from '../lib/dom.js';
import { request } from '../lib/api.js';
import { errorLine, openDialog, submit } from '../lib/dialog.js';
import { newKey } from '../alert/draft.js';
import { CONTACT_ROLES, PHONE_USAGES, SHIFT_DUTIES } from '../lib/enums.js';
import { controls } from '../lib/fields.js';
import { label, rich, t } from '../lib/i18n.js';
import { sealedBadge, tlpBadge } from '../lib/icons.js';
import {
  allowedTlpLevels,
  audienceOptions,
  needsAudience,
} from '../alert/recipients.js';
import { HOUR_MS, localTime, now } from '../lib/time.js';
import { toast } from '../lib/toast.js';

const DEFAULT_SHIFT_MS = 12 * HOUR_MS;

/**
 * @param {unknown} a
 * @param {unknown} b
 */
const isSame = (a, b) => JSON.stringify(a) === JSON.stringify(b);

/**
 * Returns the additions and removals that turn `before` into `after`, or undefined if there are none.
 * @template T
 * @param {T[]} before
 * @param {T[]} after
 * @param {(item: T) => string} keyOf
 */
export function setChanges(before, after, keyOf) {
  const add = after.filter(item => !before.some(old => isSame(old, item)));
  const remove = before
    .map(keyOf)
    .filter(key => !after.some(item => keyOf(item) === key));
  return add.length || remove.length ? { add, remove } : undefined;
}

/**
 * Creates a list of rows that the user can add to and remove from. `items` is modified in place.
 * @template T
 * @param {string} caption
 * @param {string} addLabel
 * @param {T[]} items
 * @param {() => T} create
 * @param {(item: T) => Child} cells
 */
function repeated(caption, addLabel, items, create, cells) {
  /** @param {T} item */
  const row = item => {
    const remove = () => {
      items.splice(items.indexOf(item), 1);
      element.remove();
      button.focus();
    };

    const element = h(
      'p',
      { class: 'buttons' },
      cells(item),
      h(
        'button',
        { type: 'button', class: 'quiet', onclick: remove },
        t('common.remove'),
      ),
    );

    return element;
  };

  const add = () => {
    const item = create();
    const element = row(item);
    items.push(item);
    button.before(element);
    element.querySelector('input')?.focus();
  };

  const button = h('button', { type: 'button', onclick: add }, addLabel);
  const rows = h(
    'div',
    { class: 'repeated', role: 'group', 'aria-label': caption },
    items.map(row),
    button,
  );

  return h('div', { class: 'line' }, h('span', caption), rows);
}

/**
 * Creates a required input.
 * @param {string} caption
 * @param {Props<HTMLInputElement>} props
 * @param {(value: string) => void} onInput
 */
const input = (caption, props, onInput) =>
  h(
    'label',
    h('small', caption),
    h('input', {
      required: true,
      autocomplete: 'off',
      oninput: event => onInput(event.target.value),
      ...props,
    }),
  );

/**
 * @template {string} T
 * @param {string} caption
 * @param {T[]} options
 * @param {T | undefined} value
 * @param {(option: T) => string} labelOf
 * @param {(option: T) => void} onChange
 */
const menu = (caption, options, value, labelOf, onChange) =>
  h(
    'select',
    {
      'aria-label': caption,
      onchange: event => onChange(options[event.target.selectedIndex]),
    },
    options.map(option =>
      h(
        'option',
        { value: option, selected: option === value },
        labelOf(option),
      ),
    ),
  );

/** @param {Api<'Phone'>} phone */
const phoneCells = phone => [
  input(
    t('contacts.number'),
    { type: 'tel', value: phone.number, placeholder: '+380 44 555 0100' },
    number => {
      phone.number = number.trim();
    },
  ),
  menu(
    t('contacts.phoneType'),
    PHONE_USAGES,
    phone.usage,
    usage => label('phoneUsage', usage),
    usage => {
      phone.usage = usage;
    },
  ),
];

/** @param {Api<'Email'>} email */
const emailCells = email =>
  input(
    t('contacts.address'),
    { inputmode: 'email', value: email.address },
    address => {
      email.address = address.trim();
    },
  );

/**
 * Renders a shift. Its times are entered in UTC, and repeated in the contact's time zone as a check.
 * @param {Api<'Shift'>} shift
 * @param {() => string} zone
 * @param {(() => void)[]} previews Receives the function that updates the local times.
 */
function shiftCells(shift, zone, previews) {
  const local = h('small', { class: 'local' });

  const preview = () => {
    const from = localTime(zone(), Date.parse(shift.from));
    const to = localTime(zone(), Date.parse(shift.to));
    patch(
      local,
      from &&
        to &&
        t('contacts.localShift', {
          from: from.time,
          to: to.time,
          zone: zone(),
        }),
    );
  };

  /**
   * @param {'from' | 'to'} field
   * @param {string} caption
   */
  const time = (field, caption) =>
    input(
      caption,
      { type: 'datetime-local', name: field, value: shift[field].slice(0, 16) },
      value => {
        shift[field] = `${value}:00Z`;
        preview();
      },
    );

  /** @param {string} text */
  const setPerson = text => {
    // A reference to a contact lets other members see the numbers of the person on shift.
    const named = ownContacts().filter(contact => contact.name === text.trim());
    shift.person = named.length === 1 ? named[0].id : text.trim();
  };

  const person = state.contacts.get(shift.person)?.name ?? shift.person;
  previews.push(preview);
  preview();

  return [
    input(
      t('contacts.person'),
      { name: 'person', list: 'people', value: person },
      setPerson,
    ),
    time('from', t('contacts.from')),
    time('to', t('contacts.to')),
    menu(
      t('contacts.duty'),
      // A duty from a newer version can be kept, but not assigned.
      shift.duty === 'unknown' ? [shift.duty, ...SHIFT_DUTIES] : SHIFT_DUTIES,
      shift.duty,
      duty => label('shiftDuty', duty),
      duty => {
        shift.duty = duty;
      },
    ),
    local,
  ];
}

/**
 * Returns a shift that follows the last of `shifts` and is as long, or else starts at the current hour.
 * @param {Api<'Shift'>[]} shifts
 * @returns {Api<'Shift'>}
 */
function nextShift(shifts) {
  const last = shifts.at(-1);
  const lastFrom = Date.parse(last?.from ?? '');
  const lastTo = Date.parse(last?.to ?? '');

  const start = lastTo > now() ? lastTo : Math.floor(now() / HOUR_MS) * HOUR_MS;
  const end =
    start + (lastTo > lastFrom ? lastTo - lastFrom : DEFAULT_SHIFT_MS);

  return {
    id: newKey().slice(0, 16),
    person: '',
    from: new Date(start).toISOString(),
    to: new Date(end).toISOString(),
  };
}

/**
 * @param {HTMLElement} problem
 * @param {HTMLElement} button
 * @param {() => void} onBack
 */
export const formEnd = (problem, button, onBack) => [
  problem,
  h(
    'p',
    { class: 'buttons' },
    button,
    h('button', { type: 'button', onclick: onBack }, t('common.back')),
  ),
];

/**
 * Opens the dialog for a new contact, or for the version `etag` of `contact`. An edit sends only what was changed.
 * @param {Contact | null} contact
 * @param {string | null} etag
 */
export function openContactDialog(contact, etag) {
  const base = {
    name: contact?.name ?? '',
    role: /** @type {Api<'ContactRole'> | ''} */ (contact?.role ?? ''),
    team: contact?.team ?? '',
    tz: contact
      ? (contact.tz ?? '')
      : Intl.DateTimeFormat().resolvedOptions().timeZone,
    languages: contact?.languages ?? [],
    tlp: contact?.tlp ?? 'green',
    audience: /** @type {string[]} */ ([]),
  };

  const values = structuredClone(base);
  const phones = structuredClone(contact?.phones ?? []);
  const emails = structuredClone(contact?.emails ?? []);
  const shifts = structuredClone(contact?.shifts ?? []).sort(
    (a, b) => Date.parse(a.from) - Date.parse(b.from),
  );
  /** @type {(() => void)[]} */
  const previews = [];

  /** The last attempt to create the contact. A retry of the same body has the same idempotency key. */
  let attempt = { json: '', key: '' };
  const problem = errorLine();

  const { text, list, radios, checkboxes } = controls(values, () => {
    audience.hidden = !needsAudience(values.tlp);
    for (const preview of previews) {
      preview();
    }
  });

  const audience = checkboxes(
    'audience',
    t('field.audience'),
    audienceOptions(),
    String,
  );

  audience.hidden = true;

  // The audience of a stored contact cannot change, so one without an audience cannot become restricted.
  const levels = allowedTlpLevels(contact?.tlp ?? null).filter(
    tlp => !contact || contact.audience || !needsAudience(tlp),
  );

  function create() {
    const { name, role, team, tz, languages, tlp } = values;
    if (needsAudience(tlp) && !values.audience.length) {
      throw new Error(t('form.recipientsRequired'));
    }

    /** @type {Api<'ContactDraft'>} */
    const body = {
      name,
      role: role || undefined,
      team: team || undefined,
      tz: tz || undefined,
      languages,
      tlp,
      audience: needsAudience(tlp) ? values.audience : undefined,
      phones,
      emails,
      shifts,
    };

    if (attempt.json !== JSON.stringify(body)) {
      attempt = { json: JSON.stringify(body), key: newKey() };
    }

    return request('POST', '/contacts', {
      body,
      headers: { 'Idempotency-Key': attempt.key },
    });
  }

  /** @param {Contact} contact */
  function update(contact) {
    const changed = Object.entries(values).filter(
      ([field, value]) => !isSame(value, Reflect.get(base, field)),
    );
    /** @type {Api<'ContactPatch'>} */
    const body = {
      ...Object.fromEntries(
        changed.map(([field, value]) => [field, value === '' ? null : value]),
      ),
      phones: isSame(phones, contact.phones ?? []) ? undefined : phones,
      emails: isSame(emails, contact.emails ?? []) ? undefined : emails,
      shifts: setChanges(contact.shifts ?? [], shifts, shift => shift.id),
    };
    if (isSame(body, {})) throw new Error(t('form.noChanges'));

    return request('PATCH', '/contacts/{id}', {
      id: contact.id,
      body,
      headers: { 'If-Match': etag },
    });
  }

  /** @param {Event} event */
  function onsubmit(event) {
    event.preventDefault();

    const write = async () => {
      if (contact) {
        await update(contact);
      } else {
        await create();
      }

      toast(t('contacts.saved', { name: values.name }));
    };

    submit(dialog, problem, write, t('contacts.stale'));
  }

  /**
   * @param {string} id
   * @param {string[]} options
   */
  const suggestions = (id, options) =>
    h(
      'datalist',
      { id },
      options.map(value => h('option', { value })),
    );

  const dialog = openDialog(
    { class: 'editor', 'aria-labelledby': 'contact-title' },
    h(
      'form',
      { class: 'fields', onsubmit },
      h(
        'h2',
        { id: 'contact-title' },
        contact ? t('contacts.edit') : t('contacts.add'),
      ),
      text('name', t('contacts.name'), { required: true, maxlength: 256 }),
      radios('role', t('contacts.role'), [...CONTACT_ROLES, ''], role =>
        role ? label('contactRole', role) : t('contacts.noRole'),
      ),
      text('team', t('contacts.team'), { maxlength: 256 }),
      text('tz', t('contacts.timeZone'), { list: 'zones' }),
      list('languages', t('roster.languages'), t('form.languageExample')),
      repeated(
        t('contacts.phones'),
        t('contacts.addPhone'),
        phones,
        () => ({ number: '' }),
        phoneCells,
      ),
      repeated(
        t('roster.email'),
        t('contacts.addEmail'),
        emails,
        () => ({ address: '' }),
        emailCells,
      ),
      repeated(
        t('contacts.shiftList'),
        t('contacts.addShift'),
        shifts,
        () => nextShift(shifts),
        shift => shiftCells(shift, () => values.tz, previews),
      ),
      radios('tlp', t('field.tlp'), levels, tlpBadge),
      contact
        ? contact.audience &&
            h(
              'p',
              rich('recipients.readableBy', {
                members: sealedBadge(contact.audience),
              }),
            )
        : audience,
      suggestions('zones', Intl.supportedValuesOf('timeZone')),
      suggestions(
        'people',
        ownContacts().map(item => item.name),
      ),
      formEnd(
        problem,
        h('button', { class: 'primary' }, t('contacts.save')),
        () => dialog.close(),
      ),
    ),
  );
}
