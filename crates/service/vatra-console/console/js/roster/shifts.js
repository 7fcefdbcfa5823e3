// The current and coming shifts in the roster, and those that put nobody on call.

import state, { currentUser } from '../lib/state.js';
import { DAY_MS, now } from '../lib/time.js';

/** The period whose shifts the printed sheet lists. */
const SHEET_MS = 3 * DAY_MS;
/** The start of the ID of a shift that was imported from a rota. */
const IMPORTED_PREFIX = 'rota-';

/** @param {string} member */
const contactsOf = member =>
  [...state.contacts.values()].filter(contact => contact.owner === member);

/** @param {Api<'Shift'>[]} shifts */
const coming = shifts =>
  shifts
    .filter(shift => Date.parse(shift.to) > now())
    .sort((a, b) => Date.parse(a.from) - Date.parse(b.from));

/**
 * Returns the contact that a shift of `member` puts on call, if any. The node applies the same rule.
 * @param {string} member
 * @param {Api<'Shift'>} shift
 */
export function officerOf(member, { person, from }) {
  const officer = state.contacts.get(person);
  if (officer?.owner !== member) return undefined;

  const start = Math.max(now(), Date.parse(from));
  const hasLeft = Date.parse(officer.valid_until ?? '') <= start;
  const hasNotJoined = Date.parse(officer.valid_from ?? '') > start;
  return hasLeft || hasNotJoined ? undefined : officer;
}

/** Returns whether the roster can have contacts that the user may not read. */
export const mayHideContacts = () => currentUser().clearance !== 'red';

/**
 * Returns whether the person of `shift` may be a contact above the user's clearance.
 * @param {Api<'Shift'>} shift
 */
export const mayBeRestricted = ({ person }) =>
  /^[\da-f]{32}$/.test(person) &&
  !state.contacts.has(person) &&
  mayHideContacts();

/**
 * Returns the shifts of `contact` that name no active contact.
 * @param {Contact} contact
 */
export const unstaffedShifts = ({ owner, shifts = [] }) =>
  coming(shifts).filter(shift => !officerOf(owner, shift));

/**
 * Returns the shifts that would put nobody on call without `contact`: those that it works, and those that it stores.
 * @param {Contact} contact
 */
export const shiftsLostWith = contact =>
  coming(
    contactsOf(contact.owner).flatMap(({ id, shifts = [] }) =>
      shifts.filter(shift => id === contact.id || shift.person === contact.id),
    ),
  );

/** @param {string} name */
const comparable = name =>
  name
    .normalize('NFKC')
    .toLowerCase()
    .replaceAll(/['’ʼ‘`]/g, "'")
    .replaceAll(/\s+/g, ' ')
    .trim();

/**
 * Returns the unstaffed shifts of `contact` whose text names exactly one contact, each linked to that contact.
 * @param {Contact} contact
 */
export function linkableShifts(contact) {
  const candidates = contactsOf(contact.owner);

  return unstaffedShifts(contact).flatMap(shift => {
    const named = candidates.filter(
      ({ name }) => comparable(name) === comparable(shift.person),
    );
    return named.length === 1 ? { ...shift, person: named[0].id } : [];
  });
}

/**
 * Returns the shifts of `member` for the printed sheet, each with the contacts whose labels apply to it.
 * @param {string} member
 */
export function sheetShifts(member) {
  const rows = contactsOf(member).flatMap(desk => {
    const shifts = coming(desk.shifts ?? []).filter(
      shift => Date.parse(shift.from) < now() + SHEET_MS,
    );

    return shifts.map(shift => ({
      shift,
      desk,
      officer: officerOf(member, shift),
      isSwap: shifts.some(other => overrides(shift, other)),
    }));
  });

  return rows.sort(
    (a, b) => Date.parse(a.shift.from) - Date.parse(b.shift.from),
  );
}

/**
 * Returns whether `shift` was entered by hand, and so replaces the imported shift `other` while they overlap.
 * @param {Api<'Shift'>} shift
 * @param {Api<'Shift'>} other
 */
const overrides = (shift, other) =>
  !shift.id.startsWith(IMPORTED_PREFIX) &&
  other.id.startsWith(IMPORTED_PREFIX) &&
  (shift.duty ?? 'primary') === (other.duty ?? 'primary') &&
  Date.parse(shift.from) < Date.parse(other.to) &&
  Date.parse(other.from) < Date.parse(shift.to);
