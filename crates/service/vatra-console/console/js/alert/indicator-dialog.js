// The dialog in which a writer of an alert corrects or removes an indicator.

import { h } from '../lib/dom.js';
import { request } from '../lib/api.js';
import { errorLine, openDialog } from '../lib/dialog.js';
import { isSame, loadDraft } from '../lib/draft.js';
import { InputError, bindForm } from '../lib/form.js';
import { t } from '../lib/i18n.js';
import { defangedValue, plainValue, sightingTotals } from './indicators.js';
import { toast } from '../lib/toast.js';
import { essenceOf, writeVersion } from './versions.js';

/** Types that the node infers from a value, so that a correction can change them. */
const INFERRED_TYPE = /^(ipv[46]-addr|domain|url|email|md5|sha1|sha256)$/;

/** Maximum length of the ID of an indicator, without the suffix that counts its corrections. */
const STEM_CHARS_MAX = 120;

/**
 * Returns the ID for a correction of the indicator `iid`. It is new, so that the value inherits no sightings. It depends
 * only on `iid`, so that concurrent corrections write the same element, which the node then reports as a conflict.
 * @param {string} iid
 * @param {Set<string | undefined>} taken
 */
function successorId(iid, taken) {
  const [, stem = iid, count = 0] = iid.match(/^(.*)~(\d{1,6})$/) ?? [];
  for (let number = Number(count) + 1; ; number += 1) {
    const id = `${[...stem].slice(0, STEM_CHARS_MAX).join('')}~${number}`;
    if (!taken.has(id)) return id;
  }
}

/**
 * Returns the change to an alert's indicators.
 * @param {ListedIndicator} indicator
 * @param {string} text The corrected value or pattern.
 * @param {boolean} isContext
 * @param {string} newId The ID that a new value gets.
 */
function correction(
  { listings, iid, type, value, pattern, ...details },
  text,
  isContext,
  newId,
) {
  const common = { ...details, to_ids: !isContext };
  if (text === plainValue({ value, pattern }))
    return { add: [{ ...common, iid, type, value, pattern }] };

  const content =
    value === undefined
      ? { type, pattern: text }
      : { type: INFERRED_TYPE.test(type) ? undefined : type, value: text };
  return { remove: [iid], add: [{ ...common, ...content, iid: newId }] };
}

/**
 * Throws if `text` is the value of one of `others`, in any spelling. The correction would overwrite that row.
 * @param {string} text
 * @param {ListedIndicator[]} others
 */
async function checkUnique(text, others) {
  const { data } = await request('POST', '/indicators/extract', {
    body: { text },
  });
  const [first, second] = data.indicators;
  const spellings = [text, !second && first?.value];

  if (others.some(other => spellings.includes(plainValue(other)))) {
    throw new InputError('indicators', t('indicators.duplicate'));
  }
}

/**
 * @param {Alert} alert
 * @param {string | null} etag
 * @param {ListedIndicator} indicator
 * @param {ListedIndicator[]} all The indicators of the version `etag`.
 */
export function openIndicatorDialog(alert, etag, indicator, all) {
  const problem = errorLine();
  const draft = loadDraft(`indicator.${alert.id}.${indicator.iid}`, {
    indicators: plainValue(indicator),
    isContext: indicator.to_ids === false,
  });

  /** @param {Alert} current */
  const hasSameIndicators = current =>
    essenceOf(current) === essenceOf(alert) &&
    isSame(current.indicators, alert.indicators);

  /** @param {Api<'AlertPatch'>['indicators']} indicators */
  async function save(indicators) {
    await writeVersion(etag, hasSameIndicators, headers =>
      request('PATCH', '/alerts/{id}', {
        id: alert.id,
        body: { indicators },
        headers,
      }),
    );
    toast(t('indicators.corrected'));
  }

  const remove = () => send(() => save({ remove: [indicator.iid] }));
  const form = h(
    'form',
    h(
      'p',
      { id: 'correction-title' },
      h('b', t('indicators.correct')),
      ' ',
      h('code', defangedValue(indicator)),
    ),
    h('textarea', {
      name: 'indicators',
      rows: 2,
      required: true,
      spellcheck: 'false',
      'aria-label': t('indicators.value'),
    }),
    h(
      'p',
      h(
        'label',
        h('input', { type: 'checkbox', name: 'isContext' }),
        ' ',
        t('indicators.contextOnly'),
      ),
    ),
    h(
      'p',
      { class: 'reason' },
      h('button', { class: 'primary' }, t('indicators.save')),
      h('button', { type: 'button', onclick: remove }, t('common.remove')),
      h(
        'button',
        { type: 'button', onclick: () => dialog.close() },
        t('common.back'),
      ),
    ),
    problem,
  );

  const { fill, send } = bindForm(form, {
    draft,
    problem,
    staleMessage: t('indicators.stale'),
    write: async values => {
      const text = values.indicators.trim();
      if (text !== plainValue(indicator)) {
        await checkUnique(
          text,
          all.filter(other => other.iid !== indicator.iid),
        );
      }

      const taken = [
        ...all.map(other => other.iid),
        ...sightingTotals(alert).keys(),
      ];
      const newId = successorId(indicator.iid, new Set(taken));
      await save(correction(indicator, text, values.isContext, newId));
    },
  });

  fill();
  const dialog = openDialog(
    { class: 'prompt correction', 'aria-labelledby': 'correction-title' },
    form,
  );
}
