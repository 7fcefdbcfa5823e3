// Actions on several selected alerts. Each alert is a separate request, so an action can fail for some of them.

import {
  needsAcknowledgement,
  ownMember,
  readOnlyReason,
  statusOf,
} from '../lib/state.js';
import { h, patch } from '../lib/dom.js';
import { acknowledgement, sendResponse } from '../alert/dialogs.js';
import { NetworkError, isStaleWrite, messageOf, request } from '../lib/api.js';
import { awaitsAcknowledgement, itemsOf } from '../lib/attention.js';
import { alertBrief, briefOf, coveredAlerts, hasOrders } from '../lib/brief.js';
import { clearItems } from '../alert/attention-list.js';
import { guardedButton } from '../lib/click-guard.js';
import { confirmAction } from '../lib/dialog.js';
import { formatNumber, t } from '../lib/i18n.js';
import { statusLabel } from '../lib/icons.js';
import { toast } from '../lib/toast.js';

/** @param {Alert} alert */
const itemsToClear = alert =>
  itemsOf(alert.id).filter(item => item.action === 'clear');

/**
 * @typedef {object} Action
 * @property {string} name
 * @property {(alert: Alert) => boolean} appliesTo
 * @property {(alert: Alert) => (reason: string) => Promise<unknown>} prepare Binds a write to what the user sees now.
 * @property {boolean} [acknowledges] Asks for confirmation if an alert has orders, which its row does not show.
 * @property {string} [question] Asks for confirmation and a reason.
 */

/** @param {Alert} alert */
const isOthers = alert => alert.owner !== ownMember();

/** @param {Alert} alert */
const canEnd = alert =>
  alert.writers.includes(ownMember()) && statusOf(alert) === 'active';

/**
 * @param {'resolve' | 'cancel'} action
 * @returns {Action['prepare']}
 */
const ending =
  action =>
  ({ id, version }) =>
  async reason => {
    const { data, etag } = await request('GET', '/alerts/{id}', { id });
    if (data.version.join() !== version.join()) {
      throw new Error(t('selection.stale'));
    }

    const body = reason ? { reason } : {};
    return request('POST', `/alerts/{id}/${action}`, {
      id,
      body,
      headers: { 'If-Match': etag },
    });
  };

/** @type {Action[]} */
const ACTIONS = [
  {
    name: t('alert.acknowledge'),
    appliesTo: alert =>
      awaitsAcknowledgement(alert) ||
      (isOthers(alert) && needsAcknowledgement(alert)),
    prepare: alert => () => sendResponse(alert, acknowledgement()),
    acknowledges: true,
  },
  {
    name: statusLabel('not-affected'),
    appliesTo: alert =>
      isOthers(alert) &&
      alert.responses[ownMember()]?.assessment !== 'not-affected',
    prepare: alert => () =>
      sendResponse(alert, {
        ...(needsAcknowledgement(alert) && acknowledgement()),
        assessment: 'not-affected',
      }),
    acknowledges: true,
  },
  {
    name: t('selection.clearAttention'),
    appliesTo: alert => itemsToClear(alert).length > 0,
    prepare: alert => {
      const items = itemsToClear(alert);
      return () => clearItems(items);
    },
  },
  {
    name: t('alert.resolve'),
    appliesTo: canEnd,
    prepare: ending('resolve'),
    question: t('selection.resolveTitle'),
  },
  {
    name: t('selection.withdraw'),
    appliesTo: canEnd,
    prepare: ending('cancel'),
    question: t('selection.withdrawTitle'),
  },
];

/**
 * Creates the bar of actions, which is hidden while nothing is selected.
 * @param {() => Alert[]} selectedAlerts Returns the selected alerts among the rows of the page.
 * @param {(ids: string[]) => void} select Replaces the selection.
 */
export function selectionBar(selectedAlerts, select) {
  const element = h('div', {
    class: 'selection',
    role: 'group',
    'aria-label': t('selection.label'),
    hidden: true,
  });

  /** @type {{ alert: Alert, reason: string }[]} */
  let failures = [];
  let isBusy = false;

  /**
   * Each alert as it was when the user selected it. A row does not show that its instruction has changed since.
   * @type {Map<string, Alert>}
   */
  let asSelected = new Map();

  /** @param {Alert} alert */
  const seenVersion = alert => asSelected.get(alert.id) ?? alert;

  /** @param {Action} action */
  const targetsOf = action =>
    selectedAlerts().filter(
      alert => !readOnlyReason(alert) && action.appliesTo(alert),
    );

  /** @param {Action} action */
  async function run(action) {
    const alerts = targetsOf(action);
    const briefs = alerts.map(briefOf);
    const needsDialog =
      action.question || (action.acknowledges && briefs.some(hasOrders));

    const targets = alerts.map(alert => ({
      alert,
      write: action.prepare(needsDialog ? alert : seenVersion(alert)),
    }));
    const reason = h('input', { maxlength: 256, autocomplete: 'off' });

    if (needsDialog) {
      const question =
        action.question ??
        t('attention.acknowledgeTitle', { count: alerts.length });
      const isConfirmed = await confirmAction(question, action.name, [
        coveredAlerts(briefs.map(alertBrief)),
        action.question && [
          h('label', { class: 'reason' }, t('common.reason'), reason),
          h('p', { class: 'hint' }, t('end.hint')),
        ],
      ]);
      if (!isConfirmed) return;
    }

    isBusy = true;
    failures = [];
    render();

    /** @type {NetworkError | null} */
    let outage = null;
    for (const { alert, write } of targets) {
      try {
        // After one timeout, do not wait for another per alert.
        if (outage) throw outage;
        await write(reason.value.trim());
      } catch (error) {
        if (error instanceof NetworkError) outage = error;
        failures.push({
          alert,
          reason: isStaleWrite(error) ? t('selection.stale') : messageOf(error),
        });
      }
    }

    isBusy = false;
    toast(
      t('selection.done', {
        action: action.name,
        done: targets.length - failures.length,
        count: targets.length,
      }),
    );

    // The user has now been told of the changes.
    asSelected.clear();
    select(failures.map(({ alert }) => alert.id));
  }

  function render() {
    asSelected = new Map(
      selectedAlerts().map(alert => [alert.id, seenVersion(alert)]),
    );

    const count = asSelected.size;
    element.hidden = count === 0;
    if (!count && !isBusy) failures = [];

    /** @param {Action} action */
    const button = action => {
      const targets = targetsOf(action);
      if (!targets.length) return null;

      const props = {
        disabled: isBusy,
        subject: [action.name, ...targets.map(alert => alert.version)].join(),
        action: () => run(action),
      };
      const count = h('i', formatNumber(targets.length));
      return guardedButton(props, action.name, ' ', count);
    };

    patch(
      element,
      h(
        'ul',
        {
          class: 'problem targets',
          tabindex: 0,
          'aria-label': t('selection.failures'),
        },
        failures.map(({ alert, reason }) =>
          h('li', t('selection.failed', { code: alert.code, reason })),
        ),
      ),
      h(
        'p',
        { class: 'buttons' },
        h('b', t('selection.count', { count })),
        ACTIONS.map(button),
        h(
          'button',
          { class: 'quiet', onclick: () => select([]) },
          t('selection.none'),
        ),
      ),
    );
  }

  return { element, render };
}
