// Drafts of the publish form, one per alert, and the requests that they become.

import { NO_BLOCKING, strictestTlp } from '../lib/enums.js';
import {
  isSame,
  keyFor,
  loadDraft,
  merge,
  storeDraft,
  editedFields,
} from '../lib/draft.js';
import { loadItem, removeItem } from '../lib/session-storage.js';
import { ownMember } from '../lib/state.js';
import { essenceOf } from './versions.js';

export { newKey } from '../lib/draft.js';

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

/**
 * Returns the name of the draft that edits the alert `id`, or else of the new alert that has these `origins`.
 * @param {string | undefined} id
 * @param {string[]} origins
 */
const draftName = (id, origins = []) =>
  ['draft', id ?? 'new', ...origins].join('.');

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
 * Returns the saved draft or a new one, which edits the version `etag` of `alert` if that is given.
 * @param {string | undefined} id
 * @param {Alert | undefined} alert
 * @param {string | null} etag
 * @param {URLSearchParams} [origin] The `related` alerts of a new alert, and the `submission` that it was copied from.
 * @returns {Draft}
 */
export function openDraft(id, alert, etag, origin = new URLSearchParams()) {
  const related = origin.getAll('related');
  const name = draftName(id, [...related, ...origin.getAll('submission')]);
  const base = alert ? valuesOf(alert) : { ...FIELDS, related };

  return {
    id,
    etag,
    essence: alert && essenceOf(alert),
    pasted: '',
    indicators: [],
    ...loadDraft(name, base),
  };
}

/**
 * Starts the draft of a new alert from the content of a submission, unless the user has already done so.
 * @param {Api<'AlertDraft'>} content
 * @param {URLSearchParams} origin
 */
export function copyToDraft(content, origin) {
  const draft = openDraft(undefined, undefined, null, origin);
  if (hasInput(draft)) return;

  const copied = Object.entries(content).filter(
    ([field, value]) => field in FIELDS && field !== 'related' && value,
  );
  Object.assign(draft.values, Object.fromEntries(copied));

  // An ID would tie the copy to the submitter's item.
  draft.indicators = (content.indicators ?? []).map(
    ({ iid, ...indicator }) =>
      /** @type {ConfirmedIndicator} */ ({ to_ids: true, ...indicator }),
  );
  saveDraft(draft);
}

/** @param {Draft} draft */
export const hasInput = draft =>
  Boolean(
    editedFields(draft).length || draft.pasted || draft.indicators.length,
  );

/** @param {Draft} draft */
export const saveDraft = draft => storeDraft(draft, hasInput(draft));

/** @param {string | undefined} id */
export const hasDraft = id => loadItem(draftName(id)) !== null;

/** @param {Draft} draft */
export const discardDraft = draft => removeItem(draft.name);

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
 * Returns the restrictions of a draft that keep its indicators off the blocklists.
 * @param {Draft} draft
 */
export const blockingBans = ({ values }) =>
  values.handling.filter(rule => NO_BLOCKING.includes(rule));

/**
 * Returns the rows of a preview. A value with a warning starts as context. A value in `existing` is not added again,
 * because that would overwrite its comment and validity.
 * @param {Api<'ExtractedIndicator'>[]} extracted
 * @param {Partial<Api<'Indicator'>>[]} existing
 * @returns {ReviewRow[]}
 */
export function reviewRows(extracted, existing) {
  const byValue = new Map(existing.map(item => [item.value, item]));
  return extracted.map(item => {
    const isBanned = item.handling?.some(rule => NO_BLOCKING.includes(rule));

    // Only a restriction in the text changes a value that the alert has.
    const replaced = byValue.get(item.value);
    const isKnown = Boolean(
      replaced && !(isBanned && replaced.to_ids !== false),
    );
    return {
      ...item,
      replaced,
      isKnown,
      isBanned: Boolean(isBanned),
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
 * @param {Tlp | null} [tlp] The label that the alert must then have.
 */
export function confirmPaste(draft, rows, vulnerabilities, tlp) {
  const added = rows.filter(row => row.isSelected).map(confirmedIndicator);
  const values = new Set(added.map(item => item.value));
  const kept = draft.indicators.filter(item => !values.has(item.value));
  draft.indicators = [...kept, ...added];
  draft.values.vulnerabilities = [
    ...new Set([...draft.values.vulnerabilities, ...vulnerabilities]),
  ];

  if (tlp) {
    const entries = [...values, ...vulnerabilities].map(value => [value, tlp]);
    draft.pastedLabels = {
      ...draft.pastedLabels,
      ...Object.fromEntries(entries),
    };
  }
}

/**
 * @param {ReviewRow} row
 * @returns {ConfirmedIndicator}
 */
function confirmedIndicator({
  type,
  value,
  isContext,
  replaced,
  handling = [],
}) {
  const rules = handling.filter(
    rule => !['pap:clear', 'pap:green'].includes(rule),
  );
  const comment = rules.length
    ? { comment: rules.join(' ').toUpperCase() }
    : {};
  return { type, value, ...comment, ...replaced, to_ids: !isContext };
}

/**
 * Returns the strictest label of the pasted values that the draft still has, if it is above the draft's own.
 * @param {Draft} draft
 */
export function pastedLabelAbove({ pastedLabels = {}, indicators, values }) {
  const present = new Set([
    ...indicators.map(item => item.value),
    ...values.vulnerabilities,
  ]);
  const entries = Object.entries(pastedLabels).filter(([value]) =>
    present.has(value),
  );
  const labels = [...new Set(entries.map(([, tlp]) => tlp))];

  const strictest = strictestTlp([...labels, values.tlp]);
  return labels.length && strictest !== values.tlp ? strictest : undefined;
}

/**
 * Converts the draft of a new alert to a request body.
 * @param {Draft} draft
 */
export function alertOf(draft) {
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

  return body;
}

/**
 * Returns the request body and its idempotency key. The key changes only when the body changes.
 * @param {Draft} draft
 */
export function publishRequest(draft) {
  const body = alertOf(draft);
  const key = keyFor(draft, body);
  saveDraft(draft);
  return { body, key };
}

/**
 * Returns whether `alert` has nothing that the author of `draft` has not seen, and no other value in its fields.
 * @param {Draft} draft
 * @param {Alert} alert
 */
export const isBasedOn = (draft, alert) =>
  essenceOf(alert) === draft.essence && isSame(valuesOf(alert), draft.base);

/**
 * Merges a newer version of the alert into a draft, and returns what others have changed.
 * @param {Draft} draft
 * @param {Alert} alert
 * @param {string | null} etag
 */
export function rebase(draft, alert, etag) {
  const changes = merge(draft, valuesOf(alert));
  draft.etag = etag;
  draft.essence = essenceOf(alert);
  saveDraft(draft);

  return changes;
}
