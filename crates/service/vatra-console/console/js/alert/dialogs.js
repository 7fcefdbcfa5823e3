// Dialogs for responding to an alert (`a`, then one more key), reporting a sighting, and resolving or withdrawing it.

import {
  currentUser,
  nameOf,
  needsAcknowledgement,
  ownMember,
  readOnlyReason,
} from '../lib/state.js';
import { h, kbd, patch, separated } from '../lib/dom.js';
import { ApiError, request } from '../lib/api.js';
import { errorLine, openDialog, submit } from '../lib/dialog.js';
import { loadDraft, newKey } from '../lib/draft.js';
import { bindForm } from '../lib/form.js';
import { shortcutOf } from '../lib/keyboard.js';
import { ASSESSMENTS, SIGHTING_KINDS } from '../lib/enums.js';
import { formatAuthor, label, rich, t } from '../lib/i18n.js';
import { statusIcon, statusLabel } from '../lib/icons.js';
import { currentSightings, defangedValue, sightingKind } from './indicators.js';
import { alertBrief, briefOf, coveredAlerts } from '../lib/brief.js';
import { formatTime, now } from '../lib/time.js';
import { awaitsAcknowledgement } from '../lib/attention.js';
import { toast } from '../lib/toast.js';
import { essenceOf, newerVersion, writeVersion } from './versions.js';

/** The node has another version of the alert than the user has seen. */
class AlertChangedError extends Error {}

/**
 * Updates this member's response, provided that `isAsShown` accepts the alert that the node has now.
 * @param {string} id
 * @param {Api<'ResponseDraft'>} fields
 * @param {(current: Api<'AlertDetail'>) => boolean | Promise<boolean>} isAsShown
 */
export async function respondIfUnchanged(id, fields, isAsShown) {
  // An edit that the user need not read, such as another member's response, can fall between the two requests.
  for (let attempt = 0; attempt < 3; attempt++) {
    const { data, etag } = await request('GET', '/alerts/{id}', { id });
    if (!(await isAsShown(data))) break;

    try {
      return await request('PUT', '/alerts/{id}/response', {
        id,
        body: fields,
        headers: { 'If-Match': etag },
      });
    } catch (error) {
      if (!(error instanceof ApiError && error.status === 412)) throw error;
    }
  }

  throw new AlertChangedError(t('response.changed'));
}

/**
 * Updates this member's response to the alert as it is `shown`. Omitted fields keep their values.
 * @param {Alert} shown
 * @param {Api<'ResponseDraft'>} fields
 */
export function sendResponse(shown, fields) {
  const { id, version } = shown;
  if (!fields.acknowledged) {
    return request('PUT', '/alerts/{id}/response', { id, body: fields });
  }

  // An acknowledgement clears the attention items about changes, so it must not cover one that the user has not seen.
  return respondIfUnchanged(
    id,
    fields,
    current => current.version.join() === version.join(),
  );
}

/** Returns the response fields for an acknowledgement by the current user. */
export const acknowledgement = () => ({
  acknowledged: { by: currentUser().name },
});

/**
 * @param {Alert | undefined} alert
 * @param {() => void} onClose
 */
export function openResponseDialog(alert, onClose) {
  if (!alert) return;

  const reason = readOnlyReason(alert);
  if (reason) return toast(reason);

  const brief = briefOf(alert);
  const { title } = brief.text;
  const previous = alert.responses[ownMember()];
  const needsAck =
    awaitsAcknowledgement(alert) ||
    (alert.owner === ownMember()
      ? !previous?.acknowledged
      : needsAcknowledgement(alert));
  const problem = errorLine();

  /** @param {unknown} error */
  const onFailure = error => {
    // The message asks the user to read the alert again, so the old instruction must not stay beside it.
    if (error instanceof AlertChangedError) {
      for (const line of dialog.querySelectorAll('.brief-line')) {
        line.remove();
      }
    }
    throw error;
  };

  /** @param {Api<'Assessment'> | null} assessment */
  const respond = assessment =>
    submit(dialog, problem, async () => {
      await sendResponse(alert, {
        ...(needsAck && acknowledgement()),
        ...(assessment && { assessment }),
      }).catch(onFailure);
      toast(
        assessment
          ? t('response.statusSet', { status: statusLabel(assessment), title })
          : t('response.acknowledged', { title }),
      );
    });

  /**
   * @param {Api<'Assessment'>} assessment
   * @param {number} index
   */
  const choice = (assessment, index) => {
    const isPressed = String(previous?.assessment === assessment);
    return h(
      'button',
      {
        type: 'button',
        'aria-pressed': isPressed,
        onclick: () => respond(assessment),
      },
      kbd(index + 1),
      statusIcon(assessment),
      statusLabel(assessment),
    );
  };

  const confirm = () => (needsAck ? respond(null) : dialog.close());
  const props = {
    class: alert.exercise ? 'prompt exercise' : 'prompt',
    'aria-labelledby': 'response-title',
  };

  const dialog = openDialog(
    props,
    [
      h(
        'h2',
        { id: 'response-title' },
        t('response.title', { member: nameOf(ownMember()) }),
      ),
      coveredAlerts(alertBrief(brief)),
      h(
        'div',
        { class: 'choices' },
        h(
          'button',
          {
            type: 'button',
            class: 'primary',
            autofocus: true,
            onclick: confirm,
          },
          kbd('Enter'),
          needsAck ? t('alert.acknowledge') : t('response.keep'),
        ),
        ASSESSMENTS.map(choice),
        // A phone has no Escape key, and every other button would acknowledge.
        needsAck &&
          h(
            'button',
            { type: 'button', onclick: () => dialog.close() },
            t('common.back'),
          ),
      ),
      problem,
      h(
        'p',
        { class: 'hint' },
        separated(
          ' ',
          previous?.acknowledged &&
            t('response.previouslyAcknowledged', {
              time: formatTime(previous.acknowledged.at),
              name: formatAuthor(previous.acknowledged),
            }),
          previous?.outdated && t('response.outdated'),
          rich('response.hint', { key: kbd('Esc') }),
        ),
      ),
    ],
    onClose,
  );

  dialog.addEventListener('keydown', event => {
    // Otherwise the page would handle the digit as a navigation shortcut once the dialog has closed.
    event.stopPropagation();
    const assessment = ASSESSMENTS[Number(shortcutOf(event)) - 1];
    if (assessment) {
      event.preventDefault();
      respond(assessment);
    }
  });
}

/**
 * Opens the dialog that adds a sighting of `indicator` to this member's response.
 * @param {Alert} alert
 * @param {Api<'Indicator'>} indicator
 */
export function openSightingDialog(alert, indicator) {
  const key = newKey();
  const openedAt = new Date(now()).toISOString();
  const problem = errorLine();
  let [kind] = SIGHTING_KINDS;

  const count = h('input', {
    id: 'count',
    type: 'number',
    min: 1,
    max: 999999999,
    value: 1,
    required: true,
  });

  const earlier = currentSightings(alert.responses[ownMember()]).filter(
    item => item.of === indicator.iid,
  );
  const replaces = h(
    'select',
    { 'aria-label': t('sighting.earlier'), hidden: !earlier.length },
    h('option', { value: '' }, t('sighting.keep')),
    earlier.map(item =>
      h(
        'option',
        { value: item.id },
        t('sighting.replace', {
          kind: label('sightingKind', sightingKind(item)),
          time: formatTime(item.last_seen),
        }),
      ),
    ),
  );

  /** @param {Api<'SightingKind'>} value */
  const choice = value => {
    const onchange = () => {
      kind = value;
      count.disabled = kind === 'not-seen';
    };

    return h(
      'label',
      h('input', {
        type: 'radio',
        name: 'kind',
        value,
        checked: value === kind,
        onchange,
      }),
      label('sightingKind', value),
    );
  };

  /** @param {Event} event */
  const onSubmit = event => {
    event.preventDefault();

    const number = count.disabled ? 0 : count.valueAsNumber;

    // A retry has the same ID, so it counts once. Sightings are immutable, so different input needs another ID.
    const id = [key, kind, number, replaces.selectedIndex].join('-');
    const sighting = {
      id,
      of: indicator.iid,
      kind,
      count: number,
      last_seen: openedAt,
      replaces: replaces.value || undefined,
    };

    submit(dialog, problem, async () => {
      await sendResponse(alert, { sightings: [sighting] });
      toast(t('response.saved'));
    });
  };

  const dialog = openDialog(
    {
      class: alert.exercise ? 'prompt sighting exercise' : 'prompt sighting',
      'aria-labelledby': 'sighting-title',
    },
    h(
      'form',
      { onsubmit: onSubmit },
      h(
        'p',
        { id: 'sighting-title' },
        h('b', t('sighting.report')),
        ' ',
        h('code', defangedValue(indicator)),
      ),
      h(
        'div',
        {
          class: 'choice',
          role: 'radiogroup',
          'aria-label': t('sighting.result'),
        },
        SIGHTING_KINDS.map(choice),
      ),
      h(
        'p',
        { class: 'reason' },
        h('label', { for: 'count' }, t('sighting.count')),
        count,
        replaces,
        h('button', { class: 'primary' }, t('response.send')),
        h(
          'button',
          { type: 'button', onclick: () => dialog.close() },
          t('common.back'),
        ),
      ),
      problem,
      h('p', { class: 'hint' }, rich('response.hint', { key: kbd('Esc') })),
    ),
  );
}

/**
 * Opens the dialog that ends the alert version `etag`. `action` is `resolve` or `cancel`.
 * @param {Alert} alert
 * @param {string | null} etag
 * @param {'resolve' | 'cancel'} action
 */
export function openEndDialog(alert, etag, action) {
  let shown = { alert, etag };
  const { title } = briefOf(alert).text;
  const text =
    action === 'resolve'
      ? {
          heading: t('end.resolveTitle'),
          button: t('end.resolveSubmit'),
          done: t('end.resolved', { title }),
        }
      : {
          heading: t('end.withdrawTitle'),
          button: t('end.withdrawSubmit'),
          done: t('end.withdrawn', { title }),
        };

  const covered = coveredAlerts(alertBrief(briefOf(alert)));
  const problem = errorLine();
  const form = h(
    'form',
    h('h2', { id: 'end-title' }, text.heading),
    covered,
    h(
      'p',
      { class: 'reason' },
      h('label', { for: 'reason' }, t('common.reason')),
      h('input', {
        id: 'reason',
        name: 'reason',
        autofocus: true,
        maxlength: 256,
        autocomplete: 'off',
      }),
      h('button', { class: 'primary' }, text.button),
      h(
        'button',
        { type: 'button', onclick: () => dialog.close() },
        t('common.back'),
      ),
    ),
    problem,
    h('p', { class: 'hint' }, t('end.hint')),
  );

  /** @param {{ reason: string }} values */
  async function write({ reason }) {
    const body = { reason: reason.trim() || undefined };

    try {
      await writeVersion(
        shown.etag,
        current => essenceOf(current) === essenceOf(shown.alert),
        headers =>
          request('POST', `/alerts/{id}/${action}`, {
            id: alert.id,
            body,
            headers,
          }),
      );
    } catch (error) {
      shown = newerVersion(error) ?? shown;
      patch(covered, alertBrief(briefOf(shown.alert)));

      // After a lost response, the newer version is the user's own.
      const wanted = action === 'resolve' ? 'resolved' : 'cancelled';
      if (shown.alert.status !== wanted) throw error;
    }

    toast(text.done);
  }

  const draft = loadDraft(`${action}.${alert.id}`, { reason: '' });
  const staleMessage = t('end.changed');
  bindForm(form, { draft, problem, write, staleMessage }).fill();

  const dialog = openDialog(
    { class: 'prompt', 'aria-labelledby': 'end-title' },
    form,
  );
}
