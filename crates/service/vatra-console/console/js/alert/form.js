// The form for publishing or editing an alert, with a preview of its recipients.

import state, {
  acceptsEdits,
  exercises,
  isObserver,
  mayAddress,
  otherMembers,
  ownMember,
  readOnlyReason,
  withDefaults,
} from '../lib/state.js';
import { h, kbd, patch, required, setChildren } from '../lib/dom.js';
import { ApiError, messageOf, request } from '../lib/api.js';
import { draftFilesField } from './attachments.js';
import { alertBrief, briefOf, coveredAlerts } from '../lib/brief.js';
import { errorLine } from '../lib/dialog.js';
import {
  alertOf,
  blockingBans,
  changesOf,
  discardDraft,
  hasDraft,
  hasInput,
  isBasedOn,
  openDraft,
  pastedLabelAbove,
  publishRequest,
  rebase,
  saveDraft,
} from './draft.js';
import {
  ACTIONS,
  CERTAINTIES,
  HANDLING,
  KINDS,
  SECTORS,
  SEVERITIES,
  URGENCIES,
  strictestTlp,
} from '../lib/enums.js';
import { VALUE_LABELS, controls, fieldValueLabel } from '../lib/fields.js';
import { InputError, sendForm } from '../lib/form.js';
import { formatList, label, rich, t } from '../lib/i18n.js';
import { severityIcon, tlpBadge, tlpText } from '../lib/icons.js';
import { indicatorField } from './indicator-paste.js';
import { loadExercises } from '../lib/live-updates.js';
import {
  allowedTlpLevels,
  audienceOptions,
  confirmRed,
  missingKeyWarning,
  needsAudience,
  recipientsOf,
  recipientsPreview,
  warnStillReadable,
} from './recipients.js';
import { livePreview } from '../lib/preview.js';
import { findReference, referenceOf } from '../lib/references.js';
import { now } from '../lib/time.js';
import { toast } from '../lib/toast.js';
import { draftFiles, upload } from './uploads.js';
import { newerVersion, writeVersion } from './versions.js';

/**
 * The fields in the collapsed section of the form.
 * @type {(keyof FormValues)[]}
 */
const OPTIONAL_FIELDS = [
  'urgency',
  'certainty',
  'vulnerabilities',
  'related',
  'lang',
  'expires',
];

/** @param {string | undefined} id */
const formTitle = id => (id ? t('form.editTitle') : t('form.publishTitle'));

/**
 * @param {HTMLElement} main
 * @param {Route} route
 * @returns {View}
 */
export function openForm(main, { id, parameters }) {
  /** @type {ReturnType<typeof renderForm> | null} */
  let form = null;
  let isClosed = false;
  let isEnded = false;

  /** @param {string} message */
  const showError = message =>
    setChildren(
      main,
      h(
        'div',
        { class: 'empty' },
        h('p', message),
        h(
          'a',
          { class: 'button', href: id ? `#/alert/${id}` : '#/board' },
          t('common.back'),
        ),
      ),
    );

  /**
   * Shows a draft. The form is rebuilt when the draft is discarded or rebased on a concurrent change.
   * @param {Draft} draft
   */
  function show(draft) {
    const onDiscard = () => {
      discardDraft(draft);
      draftFiles(draft).length = 0;
      open();
    };

    /**
     * @param {Alert} alert
     * @param {string | null} etag
     */
    const onConflict = (alert, etag) => {
      if (isClosed) return;

      isEnded = !acceptsEdits(alert);
      const hadInput = hasInput(draft);
      const changes = rebase(draft, alert, etag);

      // The newer version is the user's own, whose response was lost, or has the same changes.
      if (hadInput && !hasInput(draft) && !changes.length) {
        toast(t('form.alreadySaved'));
        location.hash = `#/alert/${id}`;
        return;
      }

      show(draft);
      form?.showNotice(
        h('p', h('b', t('form.stale')), ' ', t('form.reviewChanges')),
        h('ul', changes.map(changeItem)),
        coveredAlerts(alertBrief(briefOf(alert))),
      );

      // On a telephone, the notice is far above the button.
      main.scrollTop = 0;
    };

    form?.close();
    form = renderForm(main, draft, onDiscard, onConflict);
    if (isEnded) form.limitToLabel();
  }

  async function open() {
    // A draft can be edited while the node is offline. Only sending is disabled.
    const reason = readOnlyReason();
    if (reason && !state.offlineSince) return showError(reason);

    if (!id && !state.exercises && !state.offlineSince) {
      await loadExercises().catch(() => null);
    }

    let view = null;
    try {
      if (id) view = await request('GET', '/alerts/{id}', { id });
    } catch (error) {
      // The draft has the text of the alert, which may have been erased.
      const isGone = error instanceof ApiError && error.status < 500;
      if (isGone || !hasDraft(id)) return showError(messageOf(error));
    }

    if (isClosed) return;
    if (view && !view.data.writers.includes(ownMember())) {
      return showError(t('form.editForbidden'));
    }

    const alertReason = view && readOnlyReason(view.data);
    if (alertReason) return showError(alertReason);

    const alert = view ? withDefaults(view.data) : undefined;
    isEnded = Boolean(alert && !acceptsEdits(alert));
    show(openDraft(id, alert, view?.etag ?? null, id ? undefined : parameters));
    form?.focus();
  }

  open();
  return {
    title: formTitle(id),
    tab: '#/board',
    update: changes => form?.update(changes),
    close: () => {
      isClosed = true;
      form?.close();
    },
  };
}

/** @param {ReturnType<typeof rebase>[number]} change */
function changeItem({ field, value, isClash }) {
  const text = [value]
    .flat()
    .map(item => fieldValueLabel(field, item))
    .join(', ');

  return h(
    'li',
    rich('form.fieldChanged', {
      field: label('field', field),
      value: h('bdi', text || t('common.emptyValue')),
    }),
    isClash && [' ', h('b', { class: 'stale' }, t('form.ownValueKept'))],
  );
}

/**
 * @param {HTMLElement} main
 * @param {Draft} draft
 * @param {() => void} onDiscard
 * @param {(alert: Alert, etag: string | null) => void} onConflict
 */
function renderForm(main, draft, onDiscard, onConflict) {
  const { id, values } = draft;
  let isSending = false;

  const { text, textArea, list, time, radios, checkboxes } = controls(
    values,
    () => {
      saveDraft(draft);
      indicators.refresh();
      preview();
    },
  );

  const vulnerabilities = list(
    'vulnerabilities',
    t('field.vulnerabilities'),
    t('form.vulnerabilitiesExample'),
  );
  const indicators = indicatorField(draft, () => {
    // A confirmed preview can add CVE IDs.
    const input = required(vulnerabilities.querySelector('input'));
    input.value = values.vulnerabilities.join(', ');
    if (input.value) required(input.closest('details')).open = true;
    saveDraft(draft);
    preview();
  });

  const banner = h('div');
  const minor = h('input', { type: 'checkbox', name: 'minor' });
  const minorRow =
    id &&
    h(
      'div',
      { class: 'line', 'data-field': 'minor' },
      h('span'),
      h('div', h('label', { class: 'check' }, minor, t('form.minor'))),
    );

  const audienceRow =
    !id &&
    checkboxes('audience', t('field.audience'), audienceOptions(), String);

  /** Returns the values with the effective audience. An exercise alert goes to all members of the exercise. */
  const effectiveValues = () => ({
    ...values,
    audience:
      exercises().find(item => item.name === values.exercise)?.members ??
      values.audience,
  });

  // Keep an ended exercise selected, so that its draft cannot silently become a real alert.
  const realms = [
    ...new Set([
      '',
      values.exercise ?? '',
      ...exercises().map(item => item.name),
    ]),
  ];

  /** @param {string} name */
  const realmLabel = name =>
    name ? t('form.exercise', { name }) : t('form.real');

  const notice = h('div', { class: 'notice', role: 'alert' });
  const recipients = h('aside', { 'aria-label': t('recipients.title') });
  const warnings = h('div', { class: 'preview', role: 'status' });
  const problem = errorLine();
  const hint = h('p', { class: 'hint' });

  // Only this button and Ctrl+Enter send. Enter in the title field must not publish.
  const button = h('button', {
    type: 'button',
    class: 'primary send',
    onclick: send,
  });
  const form = h(
    'form',
    { class: 'publish', onsubmit: event => event.preventDefault() },
    h(
      'div',
      { class: 'fields' },
      h(
        'div',
        { class: 'top' },
        h('h1', formTitle(id)),
        h('span', { class: 'grow' }),
        h(
          'button',
          { type: 'button', class: 'quiet', onclick: onDiscard },
          t('form.discard'),
        ),
      ),
      banner,
      notice,
      !id &&
        realms.length > 1 &&
        radios('exercise', t('field.exercise'), realms, realmLabel),
      text('title', t('field.title'), { maxlength: 256 }),
      radios('severity', t('field.severity'), SEVERITIES, value => [
        severityIcon(value),
        label('severity', value),
      ]),
      radios('tlp', t('field.tlp'), allowedTlpLevels(draft.base.tlp), tlpBadge),
      checkboxes(
        'handling',
        t('field.handling'),
        HANDLING,
        VALUE_LABELS.handling,
      ),
      audienceRow,
      !id &&
        checkboxes(
          'writers',
          t('form.coWriters'),
          otherMembers().filter(member => !isObserver(member)),
          String,
        ),
      radios('kind', t('field.kind'), KINDS, VALUE_LABELS.kind, Boolean(id)),
      checkboxes('sectors', t('field.sectors'), SECTORS, VALUE_LABELS.sectors),
      list(
        'countries',
        t('field.countries'),
        t('form.countriesExample'),
        code => code.toUpperCase(),
      ),
      list(
        'subdivisions',
        t('field.subdivisions'),
        t('form.subdivisionsExample'),
        code => code.toUpperCase(),
      ),
      textArea('instruction', t('field.instruction'), 2),
      textArea('body', t('field.body'), 9),
      minorRow,
      indicators.element,
      !id && draftFilesField(draft),
      checkboxes('actions', t('field.actions'), ACTIONS, VALUE_LABELS.actions),
      h(
        'details',
        { open: OPTIONAL_FIELDS.some(field => values[field]?.length) },
        h('summary', t('form.moreOptions')),
        radios('urgency', t('field.urgency'), URGENCIES, VALUE_LABELS.urgency),
        radios(
          'certainty',
          t('field.certainty'),
          CERTAINTIES,
          VALUE_LABELS.certainty,
        ),

        vulnerabilities,
        list('related', t('field.related'), t('form.relatedExample')),
        text('lang', t('field.lang'), {
          placeholder: t('form.languageExample'),
        }),
        time('expires', t('form.expiresUtc')),
      ),
    ),
    h(
      'div',
      { class: 'side' },
      h('div', recipients, button, problem, hint, warnings),
    ),
  );

  setChildren(main, form);

  /** Returns the first reason why the draft cannot be sent, or null. */
  function validate() {
    if (!values.title.trim()) return t('form.titleRequired');
    if (!id && realms.length > 1 && values.exercise === null) {
      return t('form.realmRequired');
    }
    if (!values.severity) return t('form.severityRequired');
    if (!values.tlp || !allowedTlpLevels(draft.base.tlp).includes(values.tlp)) {
      return t('form.tlpRequired');
    }
    if (
      needsAudience(values.tlp) &&
      !values.audience.length &&
      !values.exercise
    ) {
      return id
        ? t('form.changeRecipientsFirst')
        : t('form.recipientsRequired');
    }

    const effective = effectiveValues();
    const audience = effective.audience.length ? recipientsOf(effective) : null;
    if (!mayAddress(audience)) {
      return values.exercise
        ? t('error.audienceForbidden')
        : t('form.recipientsRequired');
    }

    const outsiders = values.writers.filter(
      member => audience && !audience.includes(member),
    );
    if (!id && outsiders.length) {
      return t('form.coWritersMustRead', { members: formatList(outsiders) });
    }
    if (!values.sectors.length) return t('form.sectorRequired');

    // What is already stored must not prevent another edit.
    const changes = changesOf(draft);
    const papLabels = values.handling.filter(rule => rule.startsWith('pap:'));
    if (changes.handling && papLabels.length > 1) return t('form.onePap');
    if (changes.expires && Date.parse(changes.expires) <= now()) {
      return t('form.expiryPast');
    }

    if (draft.pasted.trim()) return t('paste.unconfirmed');

    const pastedLabel = pastedLabelAbove(draft);
    if (pastedLabel) {
      return t('paste.stricter', { label: tlpText(pastedLabel) });
    }
    if (id && !Object.keys(changes).length) return t('form.noChanges');
    return null;
  }

  function buttonLabel() {
    if (isSending) return t('form.sending');

    const count = recipientsOf(effectiveValues()).length;
    if (id) return t('form.submitUpdate', { count });

    return values.exercise
      ? t('form.submitExercise', { count })
      : t('form.submit', { count });
  }

  // Sending never waits for this, because the write makes the same checks and an alert may be urgent.
  const dryRun = livePreview(
    /** @param {Api<'AlertDraft'>} body */
    async body => (await request('POST', '/alerts/preview', { body })).data,
    renderWarnings,
  );

  function renderWarnings() {
    const { result, error } = dryRun;
    const withoutKey = result?.without_key ?? [];
    const rules = blockingBans(draft);
    const hasDetection = draft.indicators.some(item => item.to_ids);

    const messages = [
      error instanceof ApiError && t('form.refused', { reason: error.message }),
      withoutKey.length > 0 &&
        t('recipients.noKey', { members: formatList(withoutKey) }),
      hasDetection &&
        rules.length > 0 &&
        t('form.notBlocked', {
          rules: formatList(rules.map(VALUE_LABELS.handling)),
        }),
    ];
    patch(
      warnings,
      messages.map(message => message && h('p', { class: 'notice' }, message)),
    );
  }

  function preview() {
    const reason = readOnlyReason() ?? validate();

    // The node has checked the indicators at their extraction, and there may be thousands. References are resolved later.
    const related = values.related.filter(text => !referenceOf(text));
    const checked = {
      ...draft,
      values: { ...values, related },
      indicators: [],
    };
    dryRun.update(id || reason ? null : alertOf(checked));
    renderWarnings();
    patch(recipients, recipientsPreview(effectiveValues()));

    // Like an imported item, a draft without a label is treated as TLP:AMBER+STRICT.
    form.dataset.label = strictestTlp([
      values.tlp ?? 'amber+strict',
      draft.base.tlp,
    ]);
    form.classList.toggle('exercise', Boolean(values.exercise));
    if (audienceRow) audienceRow.hidden = Boolean(values.exercise);

    patch(
      banner,
      values.exercise &&
        h(
          'p',
          { class: 'exercise-band' },
          rich('form.exerciseBanner', { name: values.exercise }),
        ),
    );

    button.disabled = reason !== null || isSending;
    patch(button, buttonLabel(), kbd('Ctrl Enter'));
    patch(hint, reason);
  }

  async function send() {
    if (readOnlyReason() || validate() || isSending) return;

    if (!id && values.tlp === 'red') {
      const isConfirmed = await confirmRed(effectiveValues());
      if (!isConfirmed) return;
    }

    isSending = true;
    preview();

    isSending = await sendForm(form, problem, write);
    preview();
  }

  /** Replaces the references among the related alerts with record IDs, which the node requires. */
  async function resolveReferences() {
    const ids = [];
    for (const text of values.related) {
      const code = referenceOf(text);
      const found = code ? await findReference(code) : text;
      if (!found)
        throw new InputError(
          'related',
          t('form.unknownReference', { code: text }),
        );
      ids.push(found);
    }

    values.related = [...new Set(ids)];
  }

  async function write() {
    await resolveReferences();

    const { data } = id ? await update(id) : await publish();
    discardDraft(draft);

    // The alert does not wait for its files. Its page shows their progress.
    upload(data.id, draftFiles(draft).splice(0));
    toast(
      missingKeyWarning(data) ?? (id ? t('form.updated') : t('form.published')),
    );

    // Navigating closes any dialog, so it must wait for this one.
    if (data.still_readable) await warnStillReadable(data.still_readable);
    location.hash = `#/alert/${data.id}`;
  }

  async function publish() {
    const { body, key } = publishRequest(draft);
    return await request('POST', '/alerts', {
      body,
      headers: { 'Idempotency-Key': key },
    });
  }

  /** @param {string} id */
  function update(id) {
    const body = { ...changesOf(draft), minor: minor.checked || undefined };

    return writeVersion(
      draft.etag,
      current => isBasedOn(draft, current),
      headers => request('PATCH', '/alerts/{id}', { id, body, headers }),
    ).catch(error => {
      const newer = newerVersion(error);
      if (newer) onConflict(newer.alert, newer.etag);
      throw error;
    });
  }

  /**
   * Warns if the alert was edited concurrently.
   * @param {string} id
   */
  async function checkVersion(id) {
    const { data, etag } = await request('GET', '/alerts/{id}', { id });
    const alert = withDefaults(data);
    if (isBasedOn(draft, alert)) return;

    showNotice(
      h(
        'p',
        h('b', t('form.stale')),
        ' ',
        h(
          'button',
          { type: 'button', onclick: () => onConflict(alert, etag) },
          t('form.showChanges'),
        ),
      ),
    );
  }

  /** @param {...Child} children */
  const showNotice = (...children) => setChildren(notice, children);
  form.addEventListener('keydown', event => {
    if (event.key !== 'Enter' || !(event.ctrlKey || event.metaKey)) return;
    // Otherwise the same keystroke would activate a button in the TLP:RED confirmation.
    event.preventDefault();
    send();
  });

  preview();
  return {
    showNotice,
    /** Hides what the node would refuse to change. What the user has already written stays, so that they can copy it. */
    limitToLabel() {
      const kept = ['tlp', ...Object.keys(changesOf(draft))];
      for (const row of form.querySelectorAll(
        '.fields > :is(.line, details)',
      )) {
        const rows = [row, ...row.querySelectorAll('[data-field]')];
        const isKept = rows.some(it =>
          kept.includes(it.getAttribute('data-field') ?? ''),
        );
        row.toggleAttribute('hidden', !isKept);
      }
      notice.before(h('p', { class: 'stale' }, t('form.ended')));
    },
    close: () => dryRun.update(null),
    focus: () =>
      /** @type {HTMLElement} */ (form.querySelector('[name=title]')).focus(),
    /** @param {Changes} changes */
    update(changes) {
      if (changes.isStatus) preview();
      if (id && changes.alerts.has(id) && !isSending) checkVersion(id);
    },
  };
}
