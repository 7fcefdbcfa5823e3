// The "Add details" form of a response: impact, assistance and a comment. It sends only what the user has changed.
// It never acknowledges, because the alert can change out of sight while the user types.

import { ownMember } from '../lib/state.js';
import { h, kbd, required, setChildren } from '../lib/dom.js';
import { sendResponse } from './dialogs.js';
import { errorLine } from '../lib/dialog.js';
import { editedFields, isSame, loadDraft, merge } from '../lib/draft.js';
import { ASSISTANCE, OUTLOOKS } from '../lib/enums.js';
import { bindForm } from '../lib/form.js';
import { formatList, label, t } from '../lib/i18n.js';
import { toast } from '../lib/toast.js';

/**
 * Converts a response to the values of the form. A comment is always a new one.
 * @param {Partial<Api<'ResponseView'>>} [response]
 */
export const detailsOf = ({ impact, assistance, assistance_text } = {}) => ({
  impact: impact?.text ?? '',
  outlook: /** @type {Api<'Outlook'> | ''} */ (impact?.outlook ?? ''),
  assistance: /** @type {Api<'Assistance'> | ''} */ (assistance ?? ''),
  assistance_text: assistance_text ?? '',
  note: '',
});

/** @typedef {ReturnType<typeof detailsOf>} Details */

/**
 * Returns whether the user has chosen that no assistance is requested or offered.
 * @param {FormDraft<Details>} draft
 */
const hasNoAssistance = ({ base, values }) =>
  values.assistance === 'none' ||
  Boolean(base.assistance && !values.assistance);

/**
 * Returns the changes to a response, in which `null` clears a field.
 * @param {FormDraft<Details>} draft
 * @param {Api<'Sector'>[]} sectors
 * @returns {Api<'ResponseDraft'>}
 */
export function responseChanges(draft, sectors) {
  const edited = editedFields(draft);
  const { impact, outlook, assistance, assistance_text, note } = draft.values;

  /** @type {Api<'ResponseDraft'>} */
  const changes = {};
  if (note.trim()) changes.note = note;
  if (edited.includes('assistance')) changes.assistance = assistance || null;

  // A text alone counts as a request.
  const text = hasNoAssistance(draft) ? '' : assistance_text;
  if (text !== draft.base.assistance_text) {
    changes.assistance_text = text || null;
  }

  // The API replaces `impact` as a whole, so its unchanged part must be sent again.
  if (edited.includes('impact') || edited.includes('outlook')) {
    changes.impact =
      impact || outlook
        ? { sectors, text: impact || undefined, outlook: outlook || undefined }
        : null;
  }

  return changes;
}

/**
 * @param {keyof Details} name
 * @param {string[]} values
 * @param {(value: string) => string} render
 */
const select = (name, values, render) =>
  h(
    'select',
    { name, 'aria-label': label('field', name) },
    h('option', { value: '' }, label('field', name)),
    values.map(value => h('option', { value }, render(value))),
  );

/** @param {keyof Details} name */
const textProps = name => ({
  name,
  'aria-label': label('field', name),
  placeholder: label('field', name),
});

/**
 * Creates the form. Call `update` with each version of the alert.
 * @param {string} id
 */
export function responseForm(id) {
  const draft = loadDraft(`answer.${id}`, detailsOf());
  /** @type {Alert | null} */
  let alert = null;
  /**
   * Our response as the node last reported it.
   * @type {Details | null}
   */
  let reported = null;

  const problem = errorLine();
  const assistanceText = h('input', textProps('assistance_text'));
  const form = h(
    'form',
    { class: 'more' },
    h('textarea', { rows: 2, ...textProps('impact') }),
    h(
      'p',
      select('outlook', OUTLOOKS, value => label('outlook', value)),
      select('assistance', ASSISTANCE, value => label('assistance', value)),
    ),
    assistanceText,
    h('input', textProps('note')),
    problem,
    h('button', { class: 'primary' }, t('response.send')),
  );

  const element = h(
    'details',
    { open: editedFields(draft).length > 0 },
    h('summary', t('response.addDetails'), kbd('r')),
    form,
  );

  /** @param {Details} values */
  async function write(values) {
    const shown = required(alert);
    const changes = responseChanges(draft, shown.sectors);
    if (isSame(changes, {})) throw new Error(t('form.noChanges'));

    const text = hasNoAssistance(draft) ? '' : values.assistance_text;
    await sendResponse(shown, changes);
    element.open = false;
    toast(t('response.saved'));

    return { ...values, assistance_text: text, note: '' };
  }

  const { fill } = bindForm(form, {
    draft,
    problem,
    write,
    onChange: () => {
      assistanceText.hidden = hasNoAssistance(draft);
    },
  });

  /** @param {Alert} latest */
  function update(latest) {
    alert = latest;

    // The page may render again before it has heard of the user's own write.
    const details = detailsOf(latest.responses[ownMember()]);
    if (isSame(details, reported)) return;
    reported = details;

    const clashes = merge(draft, details).filter(change => change.isClash);
    fill();

    if (clashes.length && !form.classList.contains('busy')) {
      const fields = clashes.map(({ field }) => label('field', field));
      setChildren(problem, t('response.clash', { fields: formatList(fields) }));
    }
  }

  return { element, update };
}
