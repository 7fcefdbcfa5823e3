// The draft of a form: what the user has entered, and the values that they started from. A draft survives navigation,
// a reload of the tab and the expiry of the session.

import { loadItem, removeItem, saveItem } from './session-storage.js';

/**
 * @param {unknown} a
 * @param {unknown} b
 */
export const isSame = (a, b) => JSON.stringify(a) === JSON.stringify(b);

/** Generates a unique key. `crypto.randomUUID` is not available outside a secure context. */
export const newKey = () =>
  Array.from(crypto.getRandomValues(new Uint32Array(4)), part =>
    part.toString(16),
  ).join('-');

/**
 * Returns the draft that is saved under `name`, or a new one that starts from `base`.
 * @template {object} Values
 * @param {string} name
 * @param {Values} base
 * @returns {FormDraft<Values>}
 */
export function loadDraft(name, base) {
  const saved = /** @type {FormDraft<Values> | null} */ (loadItem(name));

  // A draft that was saved before an upgrade lacks the newer fields.
  return {
    ...saved,
    name,
    base: structuredClone({ ...base, ...saved?.base }),
    values: structuredClone({ ...base, ...saved?.values }),
  };
}

/**
 * Returns the fields that the user has changed.
 * @template {object} Values
 * @param {FormDraft<Values>} draft
 */
export const editedFields = ({ base, values }) =>
  fieldsOf(values).filter(field => !isSame(values[field], base[field]));

/**
 * Saves a draft, or deletes it if it has no input.
 * @template {object} Values
 * @param {FormDraft<Values>} draft
 */
export function storeDraft(draft, hasInput = editedFields(draft).length > 0) {
  if (hasInput) {
    saveItem(draft.name, draft);
  } else {
    removeItem(draft.name);
  }
}

/**
 * Returns the idempotency key with which to send `content`. It is that of the last attempt if the content is the same,
 * so that a retry after a lost response creates no duplicate.
 * @param {Attempted} draft
 * @param {unknown} content
 */
export function keyFor(draft, content) {
  const sent = JSON.stringify(content);
  if (draft.attempt?.sent !== sent) draft.attempt = { sent, key: newKey() };

  return draft.attempt.key;
}

/**
 * Merges the `latest` values of a record into a draft (a three-way merge). Lists merge by element, and a list of objects
 * by their `id` and then by field.
 *
 * Returns what others have changed. A change clashes if the user has given the field another value, which is kept.
 * @template {object} Values
 * @param {FormDraft<Values>} draft
 * @param {Values} latest
 * @returns {{ field: keyof Values & string, value: Values[keyof Values & string], isClash: boolean }[]}
 */
export function merge(draft, latest) {
  const changes = [];

  for (const field of fieldsOf(latest)) {
    const original = draft.base[field];
    const ours = draft.values[field];
    const theirs = latest[field];
    if (isEquivalent(theirs, original) && !isSame(ours, original)) continue;

    if ([original, ours, theirs].some(isRowList)) {
      const { rows, clashes, isClash } = mergeRows(original, ours, theirs);
      if (!isSame(theirs, ours)) {
        changes.push({
          field,
          value: /** @type {typeof theirs} */ (isClash ? clashes : theirs),
          isClash,
        });
      }
      Object.assign(draft.values, { [field]: rows });
      continue;
    }

    const isList = Array.isArray(theirs);
    const isClash = !isList && !isSame(ours, original) && !isSame(ours, theirs);
    if (!isEquivalent(theirs, ours)) {
      changes.push({ field, value: theirs, isClash });
    }

    const merged = isList ? mergeLists(original, ours, theirs) : theirs;
    if (!isClash) Object.assign(draft.values, { [field]: merged });
  }

  draft.base = structuredClone(latest);
  return changes;
}

/**
 * Returns the elements of a list after both sides' additions and removals, in the order of `theirs`.
 * @param {...unknown} versions The original list, ours and theirs.
 */
function mergeLists(...versions) {
  const [original, ours, theirs] = /** @type {string[][]} */ (versions);
  const kept = theirs.filter(
    item => ours.includes(item) || !original.includes(item),
  );
  const added = ours.filter(item => !original.includes(item));

  return [...new Set([...kept, ...added])];
}

/** @param {unknown} value */
const isRowList = value => Array.isArray(value) && typeof value[0] === 'object';

/**
 * Merges lists of rows. `clashes` has their version of each row that both sides have changed differently. To change a
 * row that the other side has removed is a clash too.
 * @param {...unknown} versions The original list, ours and theirs.
 */
function mergeRows(...versions) {
  const [original, ours, theirs] = /** @type {{ id: string }[][]} */ (
    structuredClone(versions)
  );
  const [originalById, oursById, theirsById] = [original, ours, theirs].map(
    rows => new Map(rows.map(row => [row.id, row])),
  );

  // The order is theirs, unless we have changed it.
  const isReordered = ours.some(
    (row, index) => index < original.length && row.id !== original[index].id,
  );
  const ordered = isReordered ? [...ours, ...theirs] : [...theirs, ...ours];

  const rows = [];
  const clashes = [];
  let isClash = false;
  for (const id of new Set(ordered.map(row => row.id))) {
    const base = originalById.get(id);
    const values = oursById.get(id);
    const latest = theirsById.get(id);

    let differs = false;
    if (!base) {
      rows.push(values ?? latest);
    } else if (values && latest) {
      differs = merge({ name: id, base, values }, latest).some(
        it => it.isClash,
      );
      rows.push(values);
    } else {
      differs = !isSame(values ?? latest, base);
      if (values && differs) rows.push(values);
    }

    isClash ||= differs;
    if (differs && latest) clashes.push(latest);
  }

  return { rows, clashes, isClash };
}

/**
 * Compares two values. The node sorts lists, so their order does not count.
 * @param {unknown} a
 * @param {unknown} b
 */
const isEquivalent = (a, b) =>
  isSame([a].flat().toSorted(), [b].flat().toSorted());

/**
 * @template {object} Values
 * @param {Values} values
 */
const fieldsOf = values =>
  /** @type {(keyof Values & string)[]} */ (Object.keys(values));
