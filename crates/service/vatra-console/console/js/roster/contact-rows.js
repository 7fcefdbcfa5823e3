// The rows of the contact dialog that can repeat: telephone numbers, e-mail addresses and shifts.

import { ownContacts, ownMember } from '../lib/state.js';
import { h, patch, setChildren } from '../lib/dom.js';
import { personOf } from '../lib/conflict-values.js';
import { NEW_CONTACT, newRowId, nextShift } from './contact-draft.js';
import { PHONE_USAGES, SHIFT_DUTIES } from '../lib/enums.js';
import { formatList, label, t } from '../lib/i18n.js';
import { isNational } from '../lib/phones.js';
import { mayBeRestricted, officerOf } from './shifts.js';
import { localTime, now } from '../lib/time.js';

/**
 * Returns constructors for the controls of one row. They edit `item`, and then call `onChange`.
 * @template {{ id: string }} Item
 * @param {string} path The `data-field` of the row.
 * @param {Item} item
 * @param {() => void} onChange
 */
function rowControls(path, item, onChange) {
  /**
   * @param {keyof Item & string} field
   * @param {string} value
   */
  const set = (field, value) => {
    Object.assign(item, { [field]: value });
    onChange();
  };

  /**
   * @param {keyof Item & string} field
   * @param {string} caption
   * @param {Props<HTMLInputElement>} props
   */
  const input = (field, caption, props) =>
    h(
      'label',
      h('small', caption),
      h('input', {
        name: field,
        'data-field': `${path}.${field}`,
        value: String(item[field]),
        required: true,
        autocomplete: 'off',
        oninput: event => set(field, event.target.value),
        ...props,
      }),
    );

  return {
    input,

    /**
     * A date and time in UTC.
     * @param {keyof Item & string} field
     * @param {string} caption
     */
    time: (field, caption) =>
      input(field, caption, {
        type: 'datetime-local',
        value: String(item[field]).slice(0, 16),
        oninput: event => set(field, `${event.target.value}:00Z`),
      }),

    /**
     * @template {string} T
     * @param {keyof Item & string} field
     * @param {string} caption
     * @param {T[]} options
     * @param {(option: T) => string} labelOf
     */
    menu: (field, caption, options, labelOf) =>
      h(
        'label',
        h('small', caption),
        h(
          'select',
          {
            name: field,
            'data-field': `${path}.${field}`,
            required: true,
            onchange: event => set(field, event.target.value),
          },
          options.map(value =>
            h(
              'option',
              { value, selected: value === item[field] },
              labelOf(value),
            ),
          ),
        ),
      ),
  };
}

/**
 * @template {{ id: string }} Item
 * @typedef {object} RowList
 * @property {string} field
 * @property {string} caption
 * @property {string} addLabel
 * @property {Item[]} items Modified in place.
 * @property {() => Item} create
 * @property {(controls: ReturnType<typeof rowControls<Item>>, item: Item) => Child} cells
 * @property {(item: Item) => Child} [remarks] Renders what follows from the values of a row.
 * @property {string} [orderHint] Explains the order of the rows, and lets the user change it.
 */

/**
 * Creates a list of rows that the user can add to and remove from. `refresh` renders their remarks again.
 * @template {{ id: string }} Item
 * @param {RowList<Item>} list
 * @param {() => void} onChange
 */
function repeated(list, onChange) {
  const { field, caption, items, cells, remarks, orderHint } = list;
  /** @type {Map<Item, HTMLElement>} */
  const remarkLines = new Map();

  /**
   * @param {string} text
   * @param {() => void} onclick
   */
  const quietButton = (text, onclick, className = '') =>
    h('button', { type: 'button', class: `quiet ${className}`, onclick }, text);

  /** @param {Item} item */
  function row(item) {
    const path = `${field}[${item.id}]`;
    const remarkLine = h('div', { role: 'status' }, remarks?.(item));
    remarkLines.set(item, remarkLine);

    const remove = () => {
      items.splice(items.indexOf(item), 1);
      remarkLines.delete(item);
      element.remove();
      addButton.focus();
      onChange();
    };

    const moveUp = () => {
      const index = items.indexOf(item);
      items.splice(index - 1, 2, item, items[index - 1]);
      element.previousElementSibling?.before(element);
      element.querySelector('input')?.focus();
      onChange();
    };

    const element = h(
      'div',
      { 'data-field': path },
      h(
        'p',
        { class: 'buttons' },
        cells(rowControls(path, item, onChange), item),
        quietButton(t('common.remove'), remove),
        orderHint && quietButton(t('contacts.moveUp'), moveUp, 'move-up'),
      ),
      h('div', remarkLine),
    );

    return element;
  }

  function add() {
    const item = list.create();
    const element = row(item);
    items.push(item);
    rows.append(element);
    /** @type {HTMLElement} */ (element.querySelector('[name]')).focus();
    onChange();
  }

  const rows = h('div', { class: 'rows' }, items.map(row));
  const hint = h('p', { class: 'hint' });
  const addButton = h(
    'button',
    { type: 'button', onclick: add },
    list.addLabel,
  );

  function refresh() {
    for (const [item, line] of remarkLines) {
      patch(line, remarks?.(item));
    }
    setChildren(hint, items.length > 1 && orderHint);
  }

  const element = h(
    'div',
    { class: 'line', 'data-field': field },
    h('span', caption),
    h(
      'div',
      { class: 'repeated', role: 'group', 'aria-label': caption },
      rows,
      hint,
      addButton,
    ),
  );

  return { element, refresh };
}

/** @param {string} text */
const warning = text => h('small', { class: 'stale' }, text);

/**
 * @param {ContactValues} values
 * @param {() => void} onChange
 */
export const phoneRows = (values, onChange) =>
  repeated(
    {
      field: 'phones',
      caption: t('contacts.phones'),
      addLabel: t('contacts.addPhone'),
      orderHint: t('contacts.phoneOrder'),
      items: values.phones,
      create: () =>
        /** @type {PhoneRow} */ ({ id: newRowId(), number: '', comment: '' }),
      cells: ({ input, menu }) => [
        input('number', t('contacts.number'), {
          type: 'tel',
          placeholder: '+380 44 555 0100',
        }),
        menu('usage', t('contacts.phoneType'), PHONE_USAGES, usage =>
          label('phoneUsage', usage),
        ),
        input('comment', t('contacts.phoneComment'), { required: false }),
      ],
      remarks: ({ number }) =>
        isNational(number) && warning(t('contacts.nationalNumber')),
    },
    onChange,
  );

/**
 * @param {ContactValues} values
 * @param {() => void} onChange
 */
export const emailRows = (values, onChange) =>
  repeated(
    {
      field: 'emails',
      caption: t('roster.email'),
      addLabel: t('contacts.addEmail'),
      items: values.emails,
      create: () => ({ id: newRowId(), address: '' }),
      cells: ({ input }) =>
        input('address', t('contacts.address'), { inputmode: 'email' }),
    },
    onChange,
  );

/**
 * Returns the labels of the people who can work a shift, by their IDs. Namesakes are told apart by their references.
 * @param {boolean} isNewContact
 */
function peopleLabels(isNewContact) {
  const contacts = ownContacts();
  const labels = new Map();

  for (const { id, name, code } of contacts) {
    const hasNamesake = contacts.some(it => it.name === name && it.id !== id);
    labels.set(id, hasNamesake ? `${name} (${code})` : name);
  }
  if (isNewContact) labels.set(NEW_CONTACT, t('contacts.thisContact'));

  return labels;
}

/**
 * Repeats the times of a shift in a time zone. Names their offsets if the clocks change in between.
 * @param {Api<'Shift'>} shift
 * @param {string} zone
 */
function localPeriod(shift, zone) {
  const from = localTime(zone, Date.parse(shift.from));
  const to = localTime(zone, Date.parse(shift.to));
  if (!from || !to) return null;

  /** @param {typeof from} local */
  const format = ({ time, offset }) =>
    from.offset === to.offset ? time : `${time} (${offset})`;
  return h(
    'small',
    { class: 'local' },
    t('contacts.localShift', { from: format(from), to: format(to), zone }),
  );
}

/**
 * Returns whether a current or coming shift would put nobody on call.
 * @param {Api<'Shift'>} shift
 */
const isUnstaffed = shift =>
  !['', NEW_CONTACT].includes(shift.person) &&
  Date.parse(shift.to) > now() &&
  !officerOf(ownMember(), shift);

/**
 * Says which members see the person of `shift` on call, unless all do.
 * @param {Api<'Shift'>} shift
 */
function sealedRemark(shift) {
  const audience = officerOf(ownMember(), shift)?.audience;
  return (
    audience &&
    h('small', t('contacts.shiftSealed', { members: formatList(audience) }))
  );
}

/**
 * Creates the rows of the shifts. Their times are entered in UTC, and repeated in the contact's time zone as a check.
 * @param {ContactValues} values
 * @param {boolean} isNewContact
 * @param {() => void} onChange
 */
export function shiftRows(values, isNewContact, onChange) {
  const people = peopleLabels(isNewContact);

  /** @param {string} person */
  const personLabel = person =>
    people.get(person) ?? (personOf(person) || t('contacts.choosePerson'));

  return repeated(
    {
      field: 'shifts',
      caption: t('contacts.shiftList'),
      addLabel: t('contacts.addShift'),
      items: values.shifts,
      create: () => nextShift(values.shifts, values.tz),
      // A person who is no contact and a duty from a newer version can be kept, but not assigned.
      cells: ({ menu, time }, { person, duty = 'primary' }) => [
        menu(
          'person',
          t('contacts.person'),
          people.has(person) ? [...people.keys()] : [person, ...people.keys()],
          personLabel,
        ),
        time('from', t('contacts.from')),
        time('to', t('contacts.to')),
        menu(
          'duty',
          t('contacts.duty'),
          [...new Set([...SHIFT_DUTIES, duty])],
          value => label('shiftDuty', value),
        ),
      ],
      remarks: shift => [
        localPeriod(shift, values.tz),
        !shift.person && h('small', t('contacts.personHint')),
        isUnstaffed(shift) &&
          warning(
            mayBeRestricted(shift)
              ? t('contacts.restrictedHint')
              : t('contacts.shiftUnstaffed'),
          ),
        sealedRemark(shift),
      ],
    },
    onChange,
  );
}
