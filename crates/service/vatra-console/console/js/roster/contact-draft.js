// The draft of the contact dialog, and the requests that it becomes. No DOM access.

import { ApiError } from '../lib/api.js';
import { editedFields, isSame, merge, newKey } from '../lib/draft.js';
import { strictestTlp } from '../lib/enums.js';
import { InputError } from '../lib/form.js';
import { t } from '../lib/i18n.js';
import { phoneKey, splitExtension } from '../lib/phones.js';
import { phonesOf } from '../lib/state.js';
import { HOUR_MS, now, zoneName, zoneOffsetMs } from '../lib/time.js';

const DEFAULT_SHIFT_MS = 12 * HOUR_MS;

/** The person of a shift that belongs to a new contact itself, which has no ID yet. */
export const NEW_CONTACT = 'new-contact';

/** Returns the ID of a new row. */
export const newRowId = () => newKey().slice(0, 16);

/**
 * Converts a contact to the values of the dialog. The ID of a row is the key of its element.
 * @param {Contact | null} contact
 * @returns {ContactValues}
 */
export const valuesOf = contact => ({
  name: contact?.name ?? '',
  party: contact?.party ?? '',
  role: contact?.role ?? '',
  team: contact?.team ?? '',
  tz: zoneName(
    contact
      ? (contact.tz ?? '')
      : Intl.DateTimeFormat().resolvedOptions().timeZone,
  ),
  languages: contact?.languages ?? [],
  tlp: contact?.tlp ?? 'green',
  audience: [],
  phones: (contact ? phonesOf(contact) : []).map(
    ({ number, usage, tz, comment = '' }) => ({
      id: phoneKey(number),
      number,
      comment,
      usage,
      tz,
    }),
  ),
  emails: (contact?.emails ?? []).map(({ address, usage }) => ({
    id: address.toLowerCase(),
    address,
    usage,
  })),
  shifts: (contact?.shifts ?? [])
    .map(({ id, person, from, to, duty = 'primary', note }) => ({
      id,
      person,
      from,
      to,
      duty,
      note,
    }))
    .sort((a, b) => Date.parse(a.from) - Date.parse(b.from)),
});

/**
 * Converts a row to a phone. Like an import, it moves an extension into the comment.
 * @param {PhoneRow} row
 * @returns {Api<'Phone'>}
 */
function phoneOf({ number: text, usage, tz, comment }) {
  const { number, extension } = splitExtension(text);
  const remarks = [extension && `ext. ${extension}`, comment.trim()];

  return {
    number,
    usage,
    tz,
    comment: remarks.filter(Boolean).join(', ') || undefined,
  };
}

/** @param {EmailRow} row */
const emailOf = ({ address, usage }) => ({ address: address.trim(), usage });

/** @param {Api<'Phone'>} phone */
const keyOfPhone = ({ number }) => phoneKey(splitExtension(number).number);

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
 * Like `setChanges`. The node puts a new number last, so any other order needs a change that writes every number.
 * @param {Api<'Phone'>[]} before
 * @param {Api<'Phone'>[]} after
 */
function phoneChanges(before, after) {
  const changes = setChanges(before, after, keyOfPhone);
  const wanted = after.map(keyOfPhone);
  const kept = before.map(keyOfPhone).filter(key => wanted.includes(key));

  return isSame([...new Set([...kept, ...wanted])], wanted)
    ? changes
    : { add: after, remove: changes?.remove ?? [] };
}

/**
 * Throws if two rows have the same number. The node would take the second for a change of the first.
 * @param {PhoneRow[]} phones
 */
export function checkPhones(phones) {
  const keys = phones.map(keyOfPhone);
  const repeated = phones.find(
    (_, index) => keys[index] && keys.indexOf(keys[index]) < index,
  );
  if (repeated) {
    throw new InputError(`phones[${repeated.id}]`, t('contacts.samePhone'));
  }
}

/**
 * Converts the values of a new contact to a request body.
 * @param {ContactValues} values
 * @param {boolean} isSealed
 * @returns {Api<'ContactDraft'>}
 */
export const contactOf = (values, isSealed) => ({
  name: values.name,
  party: values.party || undefined,
  role: values.role || undefined,
  team: values.team || undefined,
  tz: values.tz || undefined,
  languages: values.languages,
  tlp: values.tlp,
  audience: isSealed ? values.audience : undefined,
  phones: values.phones.map(phoneOf),
  emails: values.emails.map(emailOf),
  // The node links a shift that has the name of the new contact.
  shifts: values.shifts.map(shift =>
    shift.person === NEW_CONTACT ? { ...shift, person: values.name } : shift,
  ),
});

/**
 * Returns what the user has changed as a merge patch, in which `null` clears a field.
 * @param {FormDraft<ContactValues>} draft
 * @returns {Api<'ContactPatch'>}
 */
export function changesOf(draft) {
  const { base, values } = draft;
  const edited = editedFields(draft);

  return {
    ...Object.fromEntries(edited.map(field => [field, values[field] || null])),
    phones: phoneChanges(base.phones.map(phoneOf), values.phones.map(phoneOf)),
    emails: edited.includes('emails') ? values.emails.map(emailOf) : undefined,
    shifts: setChanges(base.shifts, values.shifts, shift => shift.id),
  };
}

/**
 * Returns an error about an element of `body` as one about its row, because a patch lists only some of the rows.
 * Returns any other error as it is.
 * @param {unknown} error
 * @param {Api<'ContactDraft'> | Api<'ContactPatch'>} body
 * @param {ContactValues} values
 */
export function errorAtRow(error, body, values) {
  if (!(error instanceof ApiError)) return error;

  const match = error.path?.match(/^(phones|emails|shifts)\[(\d+)\](.*)/);
  if (!match) return error;

  const field = /** @type {'phones' | 'emails' | 'shifts'} */ (match[1]);
  const index = Number(match[2]);
  const sent = body[field];
  const added = Array.isArray(sent) ? null : sent?.add?.[index];
  const elements =
    field === 'phones' ? values.phones.map(phoneOf) : values[field];
  const position = added ? elements.findIndex(it => isSame(it, added)) : index;

  const path = `${field}[${values[field][position]?.id}]${match[3]}`;
  return new InputError(path, error.advice ?? error.message);
}

/**
 * Merges the latest version of the contact into a draft. Returns the fields that both sides have changed differently.
 * @param {FormDraft<ContactValues>} draft
 * @param {Contact} contact
 */
export function rebase(draft, contact) {
  const { base, values } = draft;
  const latest = valuesOf(contact);

  // The contact can already have a row that the user has added, as after a lost response.
  /**
   * @template {{ id: string }} Row
   * @param {Record<'original' | 'ours' | 'theirs', Row[]>} rows
   * @param {(row: Row) => string} keyOf
   */
  const adoptIds = ({ original, ours, theirs }, keyOf) => {
    const added = theirs.filter(row => original.every(it => it.id !== row.id));
    for (const row of ours) {
      row.id = added.find(it => it.id === keyOf(row))?.id ?? row.id;
    }
  };
  adoptIds(
    { original: base.phones, ours: values.phones, theirs: latest.phones },
    keyOfPhone,
  );
  adoptIds(
    { original: base.emails, ours: values.emails, theirs: latest.emails },
    row => row.address.trim().toLowerCase(),
  );

  // A label never falls.
  values.tlp = strictestTlp([values.tlp, latest.tlp]) ?? latest.tlp;

  return merge(draft, latest).filter(change => change.isClash);
}

/**
 * Returns a shift that follows the last of `shifts`, or else starts at the current hour. It is as long as that one by
 * the clocks of `zone`, so that the handover stays at its local time when daylight saving time begins or ends.
 * @param {Api<'Shift'>[]} shifts
 * @param {string} zone
 * @returns {Api<'Shift'>}
 */
export function nextShift(shifts, zone) {
  /** @param {number} time */
  const local = time => time + zoneOffsetMs(zone, time);

  const last = shifts.at(-1);
  const lastFrom = Date.parse(last?.from ?? '');
  const lastTo = Date.parse(last?.to ?? '');
  const length =
    lastTo > lastFrom ? local(lastTo) - local(lastFrom) : DEFAULT_SHIFT_MS;

  const start = lastTo > now() ? lastTo : Math.floor(now() / HOUR_MS) * HOUR_MS;
  const end = local(start) + length - zoneOffsetMs(zone, start + length);

  return {
    id: newRowId(),
    person: '',
    from: new Date(start).toISOString(),
    to: new Date(end).toISOString(),
    duty: 'primary',
  };
}
