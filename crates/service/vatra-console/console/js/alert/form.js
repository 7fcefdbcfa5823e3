// The form for publishing or editing an alert, with a preview of its recipients.

import state, {
  exercises,
  isObserver,
  mayAddress,
  otherMembers,
  ownMember,
  readOnlyReason,
} from '../lib/state.js';
import { h, kbd, patch, required, setChildren } from '../lib/dom.js';
import { ApiError, NetworkError, messageOf, request } from '../lib/api.js';
import { draftFilesField } from './attachments.js';
import { errorLine } from '../lib/dialog.js';
import {
  changesOf,
  discardDraft,
  hasDraft,
  openDraft,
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
import {
  VALUE_LABELS,
  controls,
  fieldValueLabel,
  showFieldError,
} from '../lib/fields.js';
import { formatList, label, rich, t } from '../lib/i18n.js';
import { severityIcon, tlpBadge } from '../lib/icons.js';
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
import { toast } from '../lib/toast.js';
import { draftFiles, upload } from './uploads.js';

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
      discardDraft(id);
      if (!id) draftFiles.length = 0;
      parameters.delete('related');
      open();
    };

    /**
     * @param {Api<'AlertView'>} alert
     * @param {string | null} etag
     */
    const onConflict = (alert, etag) => {
      const changes = rebase(draft, alert, etag);
      show(draft);
      form?.showNotice(
        h('p', h('b', t('form.stale')), ' ', t('form.reviewChanges')),
        h('ul', changes.map(changeItem)),
      );
    };

    form = renderForm(main, draft, onDiscard, onConflict);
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
      if (!hasDraft(id)) return showError(messageOf(error));
    }

    if (isClosed) return;
    if (view && !view.data.writers.includes(ownMember())) {
      return showError(t('form.editForbidden'));
    }

    const alertReason = view && readOnlyReason(view.data);
    if (alertReason) return showError(alertReason);

    const draft = openDraft(id, view?.data, view?.etag ?? null);
    draft.values.related = [
      ...new Set([...draft.values.related, ...parameters.getAll('related')]),
    ];
    show(draft);
    form?.focus();
  }

  open();
  return {
    title: formTitle(id),
    tab: '#/board',
    update: changes => form?.update(changes),
    close: () => {
      isClosed = true;
    },
  };
}

/** @param {ReturnType<typeof rebase>[number]} change */
function changeItem({ field, value, isEdited }) {
  const text = [value]
    .flat()
    .map(item => fieldValueLabel(field, item))
    .join(', ');

  return h(
    'li',
    rich('form.fieldChanged', {
      field: label('field', field),
      value: h('bdi', text),
    }),
    isEdited && [' ', t('form.ownValueKept')],
  );
}

/**
 * @param {HTMLElement} main
 * @param {Draft} draft
 * @param {() => void} onDiscard
 * @param {(alert: Api<'AlertView'>, etag: string | null) => void} onConflict
 */
function renderForm(main, draft, onDiscard, onConflict) {
  const { id, values } = draft;
  let isSending = false;

  const { text, textArea, list, time, radios, checkboxes } = controls(
    values,
    () => {
      saveDraft(draft);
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
      indicators,
      !id && draftFilesField(),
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
    h('div', { class: 'side' }, h('div', recipients, button, problem, hint)),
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
    if (draft.pasted.trim()) return t('paste.unconfirmed');
    if (id && !Object.keys(changesOf(draft)).length) return t('form.noChanges');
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

  function preview() {
    const reason = readOnlyReason() ?? validate();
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
    showFieldError(form, null);
    setChildren(problem);
    preview();

    try {
      const { data } = id ? await update(id) : await publish();
      discardDraft(id);

      // The alert does not wait for its files. Its page shows their progress.
      if (!id) upload(data.id, draftFiles.splice(0));
      toast(
        missingKeyWarning(data) ??
          (id ? t('form.updated') : t('form.published')),
      );

      // Navigating closes any dialog, so it must wait for this one.
      if (data.still_readable) await warnStillReadable(data.still_readable);
      location.hash = `#/alert/${data.id}`;
    } catch (error) {
      isSending = false;
      preview();

      if (
        error instanceof ApiError &&
        error.current &&
        'severity' in error.current
      ) {
        onConflict(error.current, error.etag);
      } else if (error instanceof NetworkError) {
        setChildren(problem, t('form.noResponse'));
      } else {
        const isShown =
          error instanceof ApiError && showFieldError(form, error);
        if (!isShown) setChildren(problem, messageOf(error));
      }
    }
  }

  async function publish() {
    const { body, key } = publishRequest(draft);
    return await request('POST', '/alerts', {
      body,
      headers: { 'Idempotency-Key': key },
    });
  }

  /** @param {string} id */
  async function update(id) {
    return request('PATCH', '/alerts/{id}', {
      id,
      body: { ...changesOf(draft), minor: minor.checked || undefined },
      headers: { 'If-Match': draft.etag },
    });
  }

  /**
   * Warns if the alert was edited concurrently. Member responses do not change the ETag.
   * @param {string} id
   */
  async function checkVersion(id) {
    const { data, etag } = await request('GET', '/alerts/{id}', { id });
    if (etag === draft.etag) return;

    showNotice(
      h(
        'p',
        h('b', t('form.stale')),
        ' ',
        h(
          'button',
          { type: 'button', onclick: () => onConflict(data, etag) },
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
    focus: () =>
      /** @type {HTMLElement} */ (form.querySelector('[name=title]')).focus(),
    /** @param {Changes} changes */
    update(changes) {
      if (changes.isStatus) preview();
      if (id && changes.alerts.has(id) && !isSending) checkVersion(id);
    },
  };
}
