// What is being written, by alert. It outlives the form, the sign-in and a reload of the tab: nothing typed is lost.

import { forget, keep, kept } from './tab.js';

/** Fields of the form with what they hold when nothing was chosen. */
const FIELDS = {
  title: '', severity: null, tlp: null, kind: 'incident', sectors: [], instruction: '', body: '', actions: [],
  urgency: null, certainty: null, countries: [], vulnerabilities: [], lang: '', expires: '', audience: [], exercise: null,
};

const nameOf = id => `draft.${id ?? 'new'}`;
const isSame = (a, b) => JSON.stringify(a) === JSON.stringify(b);

/** The fields of an alert as the form shows them. */
const valuesOf = alert => Object.fromEntries(Object.entries(FIELDS).map(([field, empty]) =>
  [field, (field === 'exercise' ? alert.exercise?.name : alert[field]) ?? empty]));

/** What was begun before, else a new beginning. `base` is the alert as it was then, `etag` its version. */
export function openDraft(id, alert, etag) {
  const before = kept(nameOf(id));
  if (before) return before;
  const base = alert ? valuesOf(alert) : structuredClone(FIELDS);
  return { id, etag, base, values: structuredClone(base), key: null, sent: null };
}

/** A draft in which nothing was changed is none. */
export function keepDraft(draft) {
  if (isSame(draft.values, draft.base)) forget(nameOf(draft.id)); else keep(nameOf(draft.id), draft);
}

export const hasDraft = id => kept(nameOf(id)) !== null;
export const dropDraft = id => forget(nameOf(id));

/** What was changed here; `null` clears a field that was emptied. */
export const changesOf = ({ base, values }) => Object.fromEntries(Object.entries(values)
  .filter(([field, value]) => !isSame(value, base[field])).map(([field, value]) =>
    [field, value === '' ? null : value]));

/** `crypto.randomUUID` is missing on pages that came without TLS from another machine. */
const newKey = () => Array.from(crypto.getRandomValues(new Uint32Array(4)), part => part.toString(16)).join('-');

/** The alert to publish, and the key that makes sending the same again safe. */
export function publication(draft) {
  const body = Object.fromEntries(Object.entries(draft.values).filter(([, value]) => value !== '' && value !== null
    && value.length !== 0));
  if (body.exercise) delete body.audience;
  if (!isSame(body, draft.sent)) Object.assign(draft, { sent: body, key: newKey() });
  keepDraft(draft);
  return { body, key: draft.key };
}

/**
 * Goes on from the alert as it is now: what was not touched here follows it, what was typed stays. Gives the fields that
 * somebody else changed: `{ field, value, isOurs }`, where `isOurs` says that our own text stands in the field.
 */
export function rebase(draft, alert, etag) {
  const fresh = valuesOf(alert);
  const changed = Object.keys(FIELDS).filter(field => !isSame(fresh[field], draft.base[field]));
  const changes = changed.map(field =>
    ({ field, value: fresh[field], isOurs: !isSame(draft.values[field], draft.base[field]) }));
  for (const { field, value, isOurs } of changes) if (!isOurs) draft.values[field] = value;
  Object.assign(draft, { base: fresh, etag });
  keepDraft(draft);
  return changes;
}
