// The dialog in which a writer of an alert corrects or removes an indicator.

import { h } from '../lib/dom.js';
import { request } from '../lib/api.js';
import { errorLine, openDialog, submit } from '../lib/dialog.js';
import { t } from '../lib/i18n.js';
import { defangedValue, plainValue } from './indicators.js';
import { toast } from '../lib/toast.js';

/** Types that the node infers from a value, so that a correction can change them. */
const INFERRED_TYPE = /^(ipv[46]-addr|domain|url|email|md5|sha1|sha256)$/;

/**
 * Returns the change to an alert's indicators. A new value gets a new ID, so that it does not inherit sightings.
 * @param {ListedIndicator} indicator
 * @param {string} text The corrected value or pattern.
 * @param {boolean} isContext
 */
function correction(
  { listings, iid, type, value, pattern, ...details },
  text,
  isContext,
) {
  const common = { ...details, to_ids: !isContext };
  if (text === plainValue({ value, pattern }))
    return { add: [{ ...common, iid, type, value, pattern }] };

  const content =
    value === undefined
      ? { type, pattern: text }
      : { type: INFERRED_TYPE.test(type) ? undefined : type, value: text };
  return { remove: [iid], add: [{ ...common, ...content }] };
}

/**
 * @param {Alert} alert
 * @param {string | null} etag
 * @param {ListedIndicator} indicator
 */
export function openIndicatorDialog(alert, etag, indicator) {
  const problem = errorLine();
  const input = h(
    'textarea',
    {
      name: 'value',
      rows: 2,
      required: true,
      spellcheck: 'false',
      'aria-label': t('indicators.value'),
    },
    plainValue(indicator),
  );
  const context = h('input', {
    type: 'checkbox',
    checked: indicator.to_ids === false,
  });

  /** @param {Api<'AlertPatch'>['indicators']} indicators */
  const send = indicators =>
    submit(
      dialog,
      problem,
      async () => {
        await request('PATCH', '/alerts/{id}', {
          id: alert.id,
          body: { indicators },
          headers: { 'If-Match': etag },
        });
        toast(t('indicators.corrected'));
      },
      t('selection.stale'),
    );

  /** @param {Event} event */
  const onSubmit = event => {
    event.preventDefault();
    send(correction(indicator, input.value.trim(), context.checked));
  };

  const dialog = openDialog(
    { class: 'prompt correction', 'aria-labelledby': 'correction-title' },
    h(
      'form',
      { onsubmit: onSubmit },
      h(
        'p',
        { id: 'correction-title' },
        h('b', t('indicators.correct')),
        ' ',
        h('code', defangedValue(indicator)),
      ),
      input,
      h('p', h('label', context, ' ', t('indicators.contextOnly'))),
      h(
        'p',
        { class: 'reason' },
        h('button', { class: 'primary' }, t('indicators.save')),
        h(
          'button',
          { type: 'button', onclick: () => send({ remove: [indicator.iid] }) },
          t('common.remove'),
        ),
        h(
          'button',
          { type: 'button', onclick: () => dialog.close() },
          t('common.back'),
        ),
      ),
      problem,
    ),
  );
}
