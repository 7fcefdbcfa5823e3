// The concurrent values of a field of any record: their text, and the patch that keeps one of them.
//
// A path is the name of a field, or that of a set followed by a slash and the key of an element. The node reports a
// structured value as JSON text.

import { defangedValue } from '../alert/indicators.js';
import { fieldValueLabel } from './fields.js';
import { label, t } from './i18n.js';
import { languageName } from './language.js';
import state from './state.js';
import { formatTime } from './time.js';

/** The members of an element that only identify it. */
const HIDDEN_MEMBERS = ['id', 'iid', 'source'];

/** @param {string} path */
function splitPath(path) {
  const [field, ...key] = path.split('/');
  return { field, key: key.length ? key.join('/') : null };
}

/**
 * Returns a value as the API accepts it. Another member's node may have written anything.
 * @param {string} path
 * @param {unknown} value
 * @returns {unknown}
 */
function parse(path, value) {
  const { field, key } = splitPath(path);
  if (key === null && field !== 'hours') return value;

  try {
    return JSON.parse(String(value));
  } catch {
    return value;
  }
}

/**
 * Names a field, or an element of one.
 * @param {string} path
 */
export function pathLabel(path) {
  const { field, key } = splitPath(path);
  const name = label('field', field);
  return key && field === 'translations'
    ? `${name}: ${languageName(key)}`
    : name;
}

/**
 * Describes a shift: who works it, when, and with which duty.
 * @param {Api<'Shift'>} shift
 */
export const shiftLabel = ({ person, from, to, duty = 'primary' }) =>
  [
    personOf(person),
    `${formatTime(from)} – ${formatTime(to)}`,
    label('shiftDuty', duty),
  ].join(' · ');

/**
 * Returns the name of the person of a shift.
 * @param {string} person
 */
export function personOf(person) {
  const name = state.contacts.get(person)?.name;
  if (name) return name;

  return /^[\da-f]{32}$/.test(person) ? t('contacts.unknownPerson') : person;
}

/**
 * Formats one of the values of `path` as text.
 * @param {string} path
 * @param {unknown} value
 */
export function valueLabel(path, value) {
  const { field } = splitPath(path);
  const parsed = parse(path, value);
  if (typeof parsed !== 'object' || parsed === null)
    return fieldValueLabel(field, parsed);

  if (field === 'shifts') {
    const shift = /** @type {Api<'Shift'>} */ (parsed);
    return [shiftLabel(shift), shift.note].filter(Boolean).join('\n');
  }
  if (field === 'indicators') {
    const {
      value: _,
      pattern,
      to_ids,
      ...details
    } = /** @type {Api<'Indicator'>} */ (parsed);
    const usage = label('usage', to_ids === false ? 'context' : 'detection');
    const shown = defangedValue(/** @type {Api<'Indicator'>} */ (parsed));
    return [shown, usage, ...linesOf(details)].join('\n');
  }
  return linesOf(parsed).join('\n');
}

/**
 * Returns one line for each member of a structured value.
 * @param {object} value
 * @returns {string[]}
 */
const linesOf = value =>
  Object.entries(value)
    .filter(([name]) => !HIDDEN_MEMBERS.includes(name))
    .map(([name, member]) =>
      typeof member === 'object' && member !== null
        ? linesOf(member).join(', ')
        : fieldValueLabel(name, member),
    );

/**
 * Returns the patch that settles the conflict of `path` with `value`.
 * @param {string} path
 * @param {unknown} value
 * @returns {Record<string, unknown>}
 */
export function settlement(path, value) {
  const { field, key } = splitPath(path);
  const parsed = parse(path, value);

  if (key === null) return { [field]: parsed };
  if (field === 'translations') return { translations: { [key]: parsed } };
  return { [field]: parsed === null ? { remove: [key] } : { add: [parsed] } };
}
