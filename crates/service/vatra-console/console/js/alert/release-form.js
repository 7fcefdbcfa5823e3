// The form that releases a draft from the inbox. It shows the node's dry run before it can be sent.

import { ownMember } from '../lib/state.js';
import { h, patch, required } from '../lib/dom.js';
import { ApiError, messageOf, request } from '../lib/api.js';
import { errorLine } from '../lib/dialog.js';
import { controls } from '../lib/fields.js';
import { sendForm } from '../lib/form.js';
import { formatList, label, t } from '../lib/i18n.js';
import { tlpBadge } from '../lib/icons.js';
import { livePreview } from '../lib/preview.js';
import { copyToDraft } from './draft.js';
import {
  addressingLine,
  allowedTlpLevels,
  audienceOptions,
  confirmRed,
  needsAudience,
} from './recipients.js';

/**
 * Returns true if a request failed because a newer version has replaced the draft.
 * @param {unknown} error
 */
export const isReplaced = error =>
  error instanceof ApiError && error.status === 404;

/**
 * Explains a refusal. The node's remedies for the audience name command-line options.
 * @param {unknown} error
 * @param {Api<'Submission'>} submission
 * @param {Api<'Drafts'>} content
 * @param {Api<'ReleaseBody'>} body
 */
function refusalOf(error, { id, tlp }, { drafts, changes }, body) {
  if (!(error instanceof ApiError && error.field === 'audience')) {
    return messageOf(error);
  }

  // No choice of recipients can put restricted text into an alert that is not sealed.
  const open = changes.find(it => it.action === 'update' && !it.audience);
  if (open && needsAudience(tlp)) {
    const origin = new URLSearchParams({ related: open.id, submission: id });
    const onclick = () => {
      copyToDraft(
        /** @type {Api<'AlertDraft'>} */ (/** @type {unknown} */ (drafts[0])),
        origin,
      );
      location.hash = `#/publish?${origin}`;
    };
    return [
      t('inbox.tooRestricted'),
      ' ',
      h('button', { type: 'button', onclick }, t('inbox.copy')),
    ];
  }

  if (error.status === 409) return t('inbox.otherAudience');
  if (error.status !== 422 || body.audience) return messageOf(error);

  return needsAudience(tlp)
    ? t('inbox.needsAudience')
    : t('inbox.needsAudienceOrLabel');
}

/**
 * Creates the form. Call `close` when it leaves the page.
 * @param {Api<'Submission'>} submission
 * @param {Api<'Drafts'>} content
 * @param {object} page
 * @param {HTMLElement} page.rejectButton
 * @param {(tlp: Tlp | undefined) => void} page.onLabel Gets the label of the release, if the node has stated one.
 * @param {(message: string) => void} page.onDecided
 */
export function releaseForm(
  submission,
  content,
  { rejectButton, onLabel, onDecided },
) {
  const { id } = submission;
  const { drafts, changes } = content;

  // An update must repeat the audience of its alert.
  const updated = changes.find(target => target.action === 'update');
  const sealedFor = updated?.audience ?? [];
  const audience =
    sealedFor.length > 1
      ? sealedFor.filter(code => code !== ownMember())
      : [...sealedFor];

  /** @type {{ audience: string[], unlabelled_tlp: Tlp | null }} */
  const values = { audience, unlabelled_tlp: null };
  const { radios, checkboxes } = controls(values, render);
  const summary = h('div', { class: 'preview', role: 'status' });
  const problem = errorLine();
  const button = h('button', { class: 'primary' }, t('inbox.release'));

  const element = h(
    'form',
    { class: 'fields', onsubmit: release },
    drafts.length > 0 && [
      !submission.from_source && [
        radios(
          'unlabelled_tlp',
          t('inbox.unlabelled'),
          allowedTlpLevels(null),
          tlpBadge,
        ),
        h('p', { class: 'hint' }, t('inbox.unlabelledHint')),
      ],
      checkboxes(
        'audience',
        t('field.audience'),
        [...new Set([...audienceOptions(), ...audience])],
        String,
      ),
    ],
    summary,
    h('p', { class: 'buttons' }, button, rejectButton),
    problem,
  );

  const preview = livePreview(
    /** @param {Api<'ReleaseBody'>} body */
    async body =>
      (
        await request('POST', '/inbox/{submission}/release/preview', {
          id,
          body,
        })
      ).data,
    render,
  );

  /** The node uses the audience of the draft unless the reviewer chooses one. */
  const requestBody = () => ({
    ...values,
    audience: values.audience.length ? values.audience : null,
  });

  function render() {
    preview.update(requestBody());

    const { result, error } = preview;
    if (isReplaced(error)) return onDecided(t('inbox.replaced'));

    button.disabled = !result;
    onLabel(result?.alerts.at(0)?.tlp);

    if (result) {
      patch(summary, result.alerts.map(addressingLine));
    } else if (error) {
      const reason = refusalOf(error, submission, content, requestBody());
      patch(summary, h('p', { class: 'notice' }, reason));
    } else {
      patch(summary, h('p', { class: 'hint' }, t('form.checking')));
    }
  }

  /** @param {Event} event */
  async function release(event) {
    event.preventDefault();

    const red = required(preview.result).alerts.find(
      ({ tlp }) => tlp === 'red',
    );
    if (
      red &&
      !(await confirmRed({ tlp: 'red', audience: red.audience ?? [] }))
    )
      return;

    await sendForm(element, problem, write);
  }

  async function write() {
    try {
      const { data } = await request('POST', '/inbox/{submission}/release', {
        id,
        body: requestBody(),
      });
      const kept = [...new Set(Object.values(data.kept ?? {}).flat())].map(
        field => label('field', field),
      );
      onDecided(
        kept.length
          ? t('inbox.releasedInPart', { fields: formatList(kept) })
          : t('inbox.released'),
      );
    } catch (error) {
      if (!isReplaced(error)) throw error;
      onDecided(t('inbox.replaced'));
    }
  }

  render();
  return { element, close: () => preview.update(null) };
}
