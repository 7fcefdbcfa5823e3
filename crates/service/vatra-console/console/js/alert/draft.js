// Drafts of the publish form, one per alert. A draft survives navigation, session expiry and a reload of the tab.

import { loadItem, removeItem, saveItem } from '../lib/session-storage.js';
import { ownMember } from '../lib/state.js';

/**
 * The form's fields and their default values.
 * @type {FormValues}
 */
const FIELDS = {
  title: '',
  severity: null,
  tlp: null,
  kind: 'incident',
  sectors: [],
  instruction: '',
  body: '',
  actions: [],
  urgency: null,
  certainty: null,
  countries: [],
  subdivisions: [],
  vulnerabilities: [],
  related: [],
  lang: '',
  expires: '',
  handling: [],
  audience: [],
  writers: [],
  exercise: null,
};

const FIELD_NAMES = /** @type {(keyof FormValues)[]} */ (Object.keys(FIELDS));

/** @param {string | undefined} id */
const storageKey = id => `draft.${id ?? 'new'}`;

/**
 * @param {unknown} a
 * @param {unknown} b
 */
const isSame = (a, b) => JSON.stringify(a) === JSON.stringify(b);

/**
 * A subdivision is an area that is named by its code. The form leaves all other areas alone.
 * @param {string} code
 */
const areaOf = code => ({ description: code, codes: [code] });

/**
 * @param {Api<'AlertView'>} alert
 * @param {keyof FormValues} field
 */
function fieldOf(alert, field) {
  if (field === 'exercise') return alert.exercise?.name;
  if (field !== 'subdivisions') return alert[field];

  return alert.areas
    ?.filter(area => area.codes?.join() === area.description)
    .map(area => area.description);
}

/**
 * Converts an alert to form values.
 * @param {Api<'AlertView'>} alert
 */
const valuesOf = alert =>
  /** @type {FormValues} */ (
    Object.fromEntries(
      FIELD_NAMES.map(field => [field, fieldOf(alert, field) ?? FIELDS[field]]),
    )
  );

/**
 * Returns the saved draft or a new one. `base` and `etag` identify the version of the alert that it started from.
 * @param {string | undefined} id
 * @param {Api<'AlertView'> | undefined} alert
 * @param {string | null} etag
 * @returns {Draft}
 */
export function openDraft(id, alert, etag) {
  const saved = /** @type {Draft | null} */ (loadItem(storageKey(id)));
  const additions = { pasted: '', indicators: [] };

  // A draft that an earlier version of the console saved lacks the newer fields.
  if (saved) {
    return {
      ...additions,
      ...saved,
      base: { ...FIELDS, ...saved.base },
      values: { ...FIELDS, ...saved.values },
    };
  }

  const base = alert ? valuesOf(alert) : structuredClone(FIELDS);
  return {
    id,
    etag,
    base,
    values: structuredClone(base),
    key: '',
    sent: null,
    ...additions,
  };
}

/**
 * Saves a draft, or deletes it if it has no changes.
 * @param {Draft} draft
 */
export function saveDraft(draft) {
  if (
    isSame(draft.values, draft.base) &&
    !draft.pasted &&
    !draft.indicators.length
  ) {
    removeItem(storageKey(draft.id));
  } else {
    saveItem(storageKey(draft.id), draft);
  }
}

/** @param {string | undefined} id */
export const hasDraft = id => loadItem(storageKey(id)) !== null;

/** @param {string | undefined} id */
export const discardDraft = id => removeItem(storageKey(id));

/**
 * Returns the changed fields as a merge patch, in which `null` clears a field.
 * @param {Draft} draft
 * @returns {Pick<Api<'AlertPatch'>, Exclude<keyof FormValues, 'kind' | 'audience' | 'writers' | 'exercise' | 'subdivisions'> | 'indicators' | 'areas'>}
 */
export const changesOf = ({ base, values, indicators }) => ({
  ...Object.fromEntries(
    FIELD_NAMES.filter(
      field => field !== 'subdivisions' && !isSame(values[field], base[field]),
    ).map(field => [field, values[field] === '' ? null : values[field]]),
  ),
  ...(!isSame(values.subdivisions, base.subdivisions) && {
    areas: {
      add: values.subdivisions
        .filter(code => !base.subdivisions.includes(code))
        .map(areaOf),
      remove: base.subdivisions.filter(
        code => !values.subdivisions.includes(code),
      ),
    },
  }),
  ...(indicators.length > 0 && { indicators: { add: indicators } }),
});

/**
 * Returns the rows of a preview. A value with a warning starts as context. A value in `existing` is not added again,
 * because that would overwrite its comment and validity.
 * @param {Api<'ExtractedIndicator'>[]} extracted
 * @param {{ value?: string }[]} existing
 * @returns {ReviewRow[]}
 */
export function reviewRows(extracted, existing) {
  const known = new Set(existing.map(item => item.value));
  return extracted.map(item => {
    const isKnown = known.has(item.value);
    return {
      ...item,
      isKnown,
      isSelected: !isKnown,
      isContext: Boolean(item.warning),
    };
  });
}

/**
 * Adds the selected rows of a preview and its CVE IDs to the draft.
 * @param {Draft} draft
 * @param {ReviewRow[]} rows
 * @param {string[]} vulnerabilities
 */
export function confirmPaste(draft, rows, vulnerabilities) {
  const added = rows
    .filter(row => row.isSelected)
    .map(({ type, value, isContext }) => ({ type, value, to_ids: !isContext }));
  draft.indicators = [...draft.indicators, ...added];
  draft.values.vulnerabilities = [
    ...new Set([...draft.values.vulnerabilities, ...vulnerabilities]),
  ];
}

/** Generates a unique key. `crypto.randomUUID` is not available outside a secure context. */
export const newKey = () =>
  Array.from(crypto.getRandomValues(new Uint32Array(4)), part =>
    part.toString(16),
  ).join('-');

/**
 * Returns the request body and its idempotency key. The key changes only when the body changes.
 * @param {Draft} draft
 */
export function publishRequest(draft) {
  const { subdivisions, ...values } = draft.values;
  const filled = Object.entries(values).filter(
    ([, value]) => value !== null && value.length > 0,
  );

  // The form has checked that the required fields are filled in.
  const body = /** @type {Api<'AlertDraft'>} */ (
    /** @type {Partial<FormValues>} */ (Object.fromEntries(filled))
  );
  if (draft.indicators.length) body.indicators = draft.indicators;
  if (subdivisions.length) body.areas = subdivisions.map(areaOf);
  if (body.exercise) delete body.audience;
  if (body.writers) body.writers = [ownMember(), ...body.writers];

  if (!isSame(body, draft.sent)) {
    draft.sent = body;
    draft.key = newKey();
  }

  saveDraft(draft);
  return { body, key: draft.key };
}

/**
 * Rebases a draft on the current version of the alert. Edited fields keep the user's value; others take the new one.
 * Returns the remote changes as `{ field, value, isEdited }`, where `isEdited` means that the user's value was kept.
 * @param {Draft} draft
 * @param {Api<'AlertView'>} alert
 * @param {string | null} etag
 */
export function rebase(draft, alert, etag) {
  const latest = valuesOf(alert);
  const changed = FIELD_NAMES.filter(
    field => !isSame(latest[field], draft.base[field]),
  );
  const changes = changed.map(field => ({
    field,
    value: latest[field],
    isEdited: !isSame(draft.values[field], draft.base[field]),
  }));

  for (const { field, value, isEdited } of changes) {
    if (!isEdited) Object.assign(draft.values, { [field]: value });
  }

  draft.base = latest;
  draft.etag = etag;
  saveDraft(draft);

  return changes;
}
