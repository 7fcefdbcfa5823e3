// The dialog that previews the contacts in a vCard file or a table, and adds the selected ones.

import { ownContacts } from '../lib/state.js';
import { h, patch, separated, setChildren } from '../lib/dom.js';
import { NetworkError, messageOf, request } from '../lib/api.js';
import { errorLine, openDialog, submit } from '../lib/dialog.js';
import { newKey } from '../lib/draft.js';
import { strictestTlp } from '../lib/enums.js';
import { controls } from '../lib/fields.js';
import { label, t } from '../lib/i18n.js';
import { restriction, tlpBadge } from '../lib/icons.js';
import {
  allowedTlpLevels,
  audienceOptions,
  needsAudience,
} from '../alert/recipients.js';
import { toast } from '../lib/toast.js';
import { fileField, omissions } from './file-field.js';

export function openImportDialog() {
  /** @type {{ draft: Api<'ContactDraft'>, key: string, isSelected: boolean, error?: string }[]} */
  let cards = [];
  /** @type {{ tlp: Tlp, audience: string[] }} */
  const values = { tlp: 'green', audience: [] };
  const preview = h('ul', { class: 'cards' });
  const warnings = h('div', { class: 'notice' });
  const problem = errorLine();
  const button = h('button', { class: 'primary' });
  const { radios, checkboxes } = controls(values, renderControls);

  const audience = checkboxes(
    'audience',
    t('field.audience'),
    audienceOptions(),
    String,
  );

  const selected = () => cards.filter(card => card.isSelected);

  /** @param {Api<'ContactDraft'>} draft */
  const labelOf = draft => strictestTlp([draft.tlp, values.tlp]) ?? values.tlp;

  function renderControls() {
    audience.hidden =
      !needsAudience(values.tlp) &&
      !selected().some(card => needsAudience(labelOf(card.draft)));
    button.disabled = !selected().length;
    patch(button, t('contacts.importSubmit', { count: selected().length }));
  }

  /** @param {string} name */
  const isKnown = name => ownContacts().some(contact => contact.name === name);

  /** @param {(typeof cards)[number]} card */
  function row(card) {
    const { name, role, tlp, phones = [], emails = [] } = card.draft;

    const onchange = () => {
      card.isSelected = !card.isSelected;
      renderControls();
    };

    const channels = [
      ...phones.map(phone => phone.number),
      ...emails.map(email => email.address),
    ];

    return h(
      'li',
      h(
        'label',
        { class: 'check' },
        h('input', { type: 'checkbox', checked: card.isSelected, onchange }),
        h(
          'span',
          restriction({ tlp }),
          h('b', h('bdi', name)),
          ' ',
          h('small', separated(' · ', label('contactRole', role), ...channels)),
          isKnown(name) &&
            h('span', { class: 'tag warn' }, t('contacts.known')),
        ),
      ),
      card.error && h('p', { class: 'problem' }, card.error),
    );
  }

  function render() {
    setChildren(preview, cards.map(row));
    renderControls();
  }

  /** @param {Api<'ExtractedContacts'>} [found] */
  function show(found) {
    const drafts = /** @type {Api<'ContactDraft'>[]} */ (found?.contacts ?? []);
    cards = drafts.map(draft => ({
      draft,
      key: newKey(),
      isSelected:
        !isKnown(draft.name) ||
        ownContacts().some(
          contact => contact.external_id === draft.external_id,
        ),
    }));

    setChildren(warnings, found && omissions(found));
    if (found && !cards.length) setChildren(problem, t('contacts.noCards'));
    render();
  }

  async function addSelected() {
    if (!audience.hidden && !values.audience.length) {
      throw new Error(t('form.recipientsRequired'));
    }

    const chosen = selected();
    for (const card of chosen) {
      const tlp = labelOf(card.draft);
      const body = {
        ...card.draft,
        tlp,
        audience: needsAudience(tlp) ? values.audience : undefined,
      };

      try {
        await request('POST', '/contacts', {
          body,
          headers: { 'Idempotency-Key': card.key },
        });
        cards = cards.filter(other => other !== card);
      } catch (error) {
        card.error = messageOf(error);
        if (error instanceof NetworkError) break;
      }
    }

    render();

    const summary = t('contacts.imported', {
      done: chosen.length - selected().length,
      count: chosen.length,
    });
    if (selected().length) throw new Error(summary);

    toast(summary);
  }

  const file = fileField({
    kind: 'contacts',
    accept: '.vcf,text/vcard',
    problem,
    read: async file =>
      (await request('POST', '/contacts/extract', { body: { file } })).data,
    show,
  });

  /** @param {Event} event */
  const onsubmit = event => {
    event.preventDefault();
    submit(dialog, problem, addSelected);
  };

  const dialog = openDialog(
    { class: 'editor', 'aria-labelledby': 'import-title' },
    h(
      'form',
      { class: 'fields', onsubmit },
      h('h2', { id: 'import-title' }, t('contacts.import')),
      file,
      warnings,
      preview,
      radios('tlp', t('field.tlp'), allowedTlpLevels(null), tlpBadge),
      audience,
      h('p', { class: 'hint' }, t('contacts.importHint')),
      problem,
      h(
        'p',
        { class: 'buttons' },
        button,
        h(
          'button',
          { type: 'button', onclick: () => dialog.close() },
          t('common.back'),
        ),
      ),
    ),
  );

  render();
}
