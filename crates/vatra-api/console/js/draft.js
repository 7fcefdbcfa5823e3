// Drafts of the publish form, one per alert. A draft survives navigation, session expiry and a reload of the tab.

import { loadItem, removeItem, saveItem } from './session-storage.js';

/** The form's fields and their default values. */
const FIELDS = {
  title: '', severity: null, tlp: null, kind: 'incident', sectors: [], instruction: '', body: '', actions: [],
  urgency: null, certainty: null, countries: [], vulnerabilities: [], lang: '', expires: '', audience: [], exercise: null,
};

const storageKey = id => `draft.${id ?? 'new'}`;
const isSame = (a, b) => JSON.stringify(a) === JSON.stringify(b);

/** Converts an alert to form values. */
const valuesOf = alert => Object.fromEntries(Object.entries(FIELDS).map(([field, empty]) =>
  [field, (field === 'exercise' ? alert.exercise?.name : alert[field]) ?? empty]));

/** Returns the saved draft or a new one. `base` and `etag` identify the version of the alert that it started from. */
export function openDraft(id, alert, etag) {
  const saved = loadItem(storageKey(id));
  if (saved) return saved;
  const base = alert ? valuesOf(alert) : structuredClone(FIELDS);
  return { id, etag, base, values: structuredClone(base), key: null, sent: null };
}

/** Saves a draft, or deletes it if it has no changes. */
export function saveDraft(draft) {
  if (isSame(draft.values, draft.base)) removeItem(storageKey(draft.id)); else saveItem(storageKey(draft.id), draft);
}

export const hasDraft = id => loadItem(storageKey(id)) !== null;
export const discardDraft = id => removeItem(storageKey(id));

/** Returns the changed fields as a merge patch, in which `null` clears a field. */
export const changesOf = ({ base, values }) => Object.fromEntries(Object.entries(values)
  .filter(([field, value]) => !isSame(value, base[field])).map(([field, value]) =>
    [field, value === '' ? null : value]));

/** Generates an idempotency key. `crypto.randomUUID` is not available outside a secure context. */
const newKey = () => Array.from(crypto.getRandomValues(new Uint32Array(4)), part => part.toString(16)).join('-');

/** Returns the request body and its idempotency key. The key changes only when the body changes. */
export function publishRequest(draft) {
  const body = Object.fromEntries(Object.entries(draft.values).filter(([, value]) => value !== '' && value !== null
    && value.length !== 0));
  if (body.exercise) delete body.audience;
  if (!isSame(body, draft.sent)) Object.assign(draft, { sent: body, key: newKey() });
  saveDraft(draft);
  return { body, key: draft.key };
}

/**
 * Rebases a draft on the current version of the alert. Edited fields keep the user's value; others take the new one.
 * Returns the remote changes as `{ field, value, isEdited }`, where `isEdited` means that the user's value was kept.
 */
export function rebase(draft, alert, etag) {
  const latest = valuesOf(alert);
  const changed = Object.keys(FIELDS).filter(field => !isSame(latest[field], draft.base[field]));
  const changes = changed.map(field =>
    ({ field, value: latest[field], isEdited: !isSame(draft.values[field], draft.base[field]) }));
  for (const { field, value, isEdited } of changes) if (!isEdited) draft.values[field] = value;
  Object.assign(draft, { base: latest, etag });
  saveDraft(draft);
  return changes;
}
