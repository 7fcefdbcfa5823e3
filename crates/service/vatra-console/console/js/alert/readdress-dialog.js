// The dialog that replaces an alert with a copy for other recipients. It shows the node's dry run before it can be sent.

import { hasRole, mayAddress } from '../lib/state.js';
import { h, patch, required } from '../lib/dom.js';
import { isStaleWrite, messageOf, request } from '../lib/api.js';
import { alertBrief, briefOf, coveredAlerts } from '../lib/brief.js';
import { errorLine, openDialog } from '../lib/dialog.js';
import { controls } from '../lib/fields.js';
import { sendForm } from '../lib/form.js';
import { formatList, label, rich, t } from '../lib/i18n.js';
import { tlpBadge } from '../lib/icons.js';
import { livePreview } from '../lib/preview.js';
import { toast } from '../lib/toast.js';
import {
  addressingLine,
  allowedTlpLevels,
  audienceOptions,
  confirmRed,
  missingKeyWarning,
  needsAudience,
  recipientsOf,
  warnStillReadable,
} from './recipients.js';

/** @param {string[]} fields */
const fieldNames = fields =>
  formatList(fields.map(field => label('field', field)));

/**
 * @param {Alert} alert
 * @param {Api<'ReaddressPreview'>} preview
 */
function consequences(alert, preview) {
  const { already_delivered_to: removed, left_out: leftOut } = preview;
  const hasResponses = Object.keys(alert.responses).length > 0;

  return [
    addressingLine(preview),
    removed.length > 0 &&
      h(
        'p',
        rich('readdress.alreadyDelivered', { members: formatList(removed) }),
      ),
    leftOut.length > 0 &&
      h(
        'p',
        { class: 'notice' },
        rich('readdress.willLeaveOut', { fields: fieldNames(leftOut) }),
      ),
    hasResponses && h('p', t('readdress.responsesStay')),
  ];
}

/**
 * @param {Alert} alert
 * @param {string | null} etag
 */
export function openReaddressDialog(alert, etag) {
  // Only an operator may lower the label or add readers.
  const mayWiden = hasRole('operator');
  const mayAddReaders = mayWiden || !alert.audience;

  const options = audienceOptions().filter(
    name =>
      mayAddReaders ||
      recipientsOf({ audience: [name] }).every(code =>
        alert.audience?.includes(code),
      ),
  );

  const selected = (alert.audience ?? ['@all']).filter(code =>
    options.includes(code),
  );
  /** @type {{ tlp: Tlp, audience: string[], reason: string, open: string[] }} */
  const values = { tlp: alert.tlp, audience: selected, reason: '', open: [] };
  const summary = h('div', { class: 'preview', role: 'status' });
  const problem = errorLine();
  const button = h(
    'button',
    { class: 'primary', type: 'button', onclick: send },
    t('readdress.submit'),
  );
  const { radios, checkboxes, text } = controls(values, render);

  // The dry run and the write are bound to the same version.
  const target = { id: alert.id, headers: { 'If-Match': etag } };
  const preview = livePreview(
    /** @param {Api<'ReaddressRequest'>} body */
    async body =>
      (
        await request('POST', '/alerts/{id}/readdress/preview', {
          ...target,
          body,
        })
      ).data,
    render,
  );

  const addressing = () => ({
    tlp: values.tlp,
    audience: values.open.length ? values.open : values.audience,
  });

  function missingChoice() {
    if (values.open.length) {
      return needsAudience(values.tlp) && t('readdress.federationLabel');
    }
    return !values.audience.length && t('form.recipientsRequired');
  }

  function render() {
    const missing = missingChoice();
    preview.update(missing ? null : addressing());

    const { result, error } = preview;
    button.disabled = !result;

    if (result) {
      patch(summary, consequences(alert, result));
    } else if (error) {
      const reason = isStaleWrite(error) ? t('end.stale') : messageOf(error);
      patch(summary, h('p', { class: 'problem' }, reason));
    } else {
      patch(summary, h('p', { class: 'hint' }, missing || t('form.checking')));
    }
  }

  async function send() {
    const { tlp, audience, left_out: announced } = required(preview.result);
    if (tlp === 'red' && !(await confirmRed({ tlp, audience: audience ?? [] })))
      return;

    await sendForm(dialog, problem, () => write(announced));
  }

  /** @param {string[]} announced The fields that the dialog has said would be left out. */
  async function write(announced) {
    const body = { ...addressing(), reason: values.reason.trim() || null };
    const { data } = await request('POST', '/alerts/{id}/readdress', {
      ...target,
      body,
    });
    dialog.close();

    // Only the write itself finds out that a file cannot be copied.
    const lost = data.left_out?.filter(field => !announced.includes(field));
    const warnings = [
      missingKeyWarning(data),
      lost?.length && t('readdress.leftOut', { fields: fieldNames(lost) }),
    ];
    toast(warnings.filter(Boolean).join(' ') || t('readdress.done'));

    // Navigating closes any dialog, so it must wait for this one.
    if (data.still_readable) await warnStillReadable(data.still_readable);
    location.hash = `#/alert/${data.id}`;
  }

  const dialog = openDialog(
    { class: 'prompt readdress', 'aria-labelledby': 'readdress-title' },
    [
      h('h2', { id: 'readdress-title' }, t('readdress.title')),
      coveredAlerts(alertBrief(briefOf(alert))),
      h(
        'div',
        { class: 'fields' },
        radios(
          'tlp',
          t('field.tlp'),
          allowedTlpLevels(mayWiden ? null : alert.tlp),
          tlpBadge,
        ),
        checkboxes('audience', t('field.audience'), options, String),
        mayAddReaders &&
          mayAddress(null) &&
          checkboxes('open', t('readdress.or'), ['@federation'], () =>
            t('readdress.federation'),
          ),
        text('reason', t('common.reason'), { maxlength: 200 }),
      ),
      !mayWiden && h('p', { class: 'hint' }, t('readdress.operatorHint')),
      summary,
      h(
        'p',
        { class: 'reason' },
        button,
        h('button', { onclick: () => dialog.close() }, t('common.back')),
      ),
      problem,
    ],
    () => preview.update(null),
  );

  render();
}
