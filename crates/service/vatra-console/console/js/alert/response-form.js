// The "Add details" form of a response: impact, assistance and a comment. Empty fields keep their current values.
// It never acknowledges, because the alert can change out of sight while the user types.

import { ownMember } from '../lib/state.js';
import { h, kbd, setChildren } from '../lib/dom.js';
import { sendResponse } from './dialogs.js';
import { messageOf } from '../lib/api.js';
import { errorLine } from '../lib/dialog.js';
import { ASSISTANCE, OUTLOOKS } from '../lib/enums.js';
import { label, t } from '../lib/i18n.js';
import { loadItem, removeItem, saveItem } from '../lib/session-storage.js';
import { toast } from '../lib/toast.js';

/**
 * The fields of the form that are filled in.
 * @typedef {Pick<Api<'ResponseDraft'>, 'assistance' | 'assistance_text' | 'note'>
 *   & Pick<Api<'Impact'>, 'outlook' | 'text'>} Entered
 */

/**
 * Creates the form. `currentAlert()` returns the latest version of the alert. Unsent input is saved as a draft.
 * @param {string} id
 * @param {() => Alert | undefined} currentAlert
 */
export function responseForm(id, currentAlert) {
  const draftKey = `answer.${id}`;
  const draft = /** @type {Entered} */ (loadItem(draftKey) ?? {});
  const problem = errorLine();

  /**
   * @param {keyof Entered} name
   * @param {string} caption
   * @param {string[]} values
   * @param {(value: string) => string} render
   */
  const select = (name, caption, values, render) =>
    h(
      'select',
      { name, 'aria-label': caption },
      h('option', { value: '' }, caption),
      values.map(value =>
        h('option', { value, selected: draft[name] === value }, render(value)),
      ),
    );

  /**
   * @param {keyof Entered} name
   * @param {string} caption
   */
  const input = (name, caption) =>
    h('input', {
      name,
      'aria-label': caption,
      placeholder: caption,
      value: draft[name],
    });

  const form = h(
    'form',
    {
      class: 'more',
      onsubmit: send,
      oninput: () => saveItem(draftKey, enteredValues()),
    },
    h(
      'textarea',
      {
        name: 'text',
        rows: 2,
        'aria-label': t('field.impact'),
        placeholder: t('field.impact'),
      },
      draft.text,
    ),
    h(
      'p',
      select('outlook', t('field.outlook'), OUTLOOKS, value =>
        label('outlook', value),
      ),
      select('assistance', t('field.assistance'), ASSISTANCE, value =>
        label('assistance', value),
      ),
    ),
    input('assistance_text', t('field.assistance_text')),
    input('note', t('field.note')),
    problem,
    h('button', { class: 'primary' }, t('response.send')),
  );

  const details = h(
    'details',
    { open: Object.keys(draft).length > 0 },
    h('summary', t('response.addDetails'), kbd('r')),
    form,
  );

  /** @returns {Entered} */
  function enteredValues() {
    return Object.fromEntries(
      [...new FormData(form)].filter(([, value]) => value),
    );
  }

  /** @param {Event} event */
  async function send(event) {
    event.preventDefault();

    const alert = currentAlert();
    if (!alert) return setChildren(problem, t('alert.loading'));

    const { outlook, text, ...rest } = enteredValues();

    // The API replaces `impact` as a whole, so its unchanged parts must be sent again.
    const impact = {
      ...alert.responses[ownMember()]?.impact,
      sectors: alert.sectors,
      ...(outlook && { outlook }),
      ...(text && { text }),
    };

    setChildren(problem);
    try {
      await sendResponse(alert, {
        ...rest,
        ...((outlook || text) && { impact }),
      });
    } catch (error) {
      return setChildren(problem, messageOf(error));
    }

    removeItem(draftKey);
    form.reset();
    details.open = false;
    toast(t('response.saved'));
  }

  return details;
}
