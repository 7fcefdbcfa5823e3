// The warning about an outdated translation, and the dialog that writes, confirms or removes a translation.

import { h, patch, setChildren } from '../lib/dom.js';
import { request } from '../lib/api.js';
import { errorLine, openDialog, submit } from '../lib/dialog.js';
import { t } from '../lib/i18n.js';
import { languageName } from '../lib/language.js';
import { markdown } from '../lib/markdown.js';
import { toast } from '../lib/toast.js';

/**
 * Explains why the original is shown. The outdated translation stays collapsed.
 * @param {AlertText} text
 */
export const outdatedNotice = ({ outdated }) =>
  outdated &&
  h(
    'div',
    { class: 'notice outdated' },
    h(
      'p',
      h(
        'b',
        t('translation.outdated', { language: languageName(outdated.lang) }),
      ),
    ),
    h(
      'details',
      h('summary', t('translation.showOutdated')),
      h(
        'div',
        { class: 'markdown', lang: outdated.lang },
        h('p', h('b', outdated.title)),
        markdown(outdated.body ?? ''),
        markdown(outdated.instruction ?? ''),
      ),
    ),
  );

/**
 * Opens the dialog for the alert version `etag`. It sends only the chosen translation, and without a `source`, so the
 * node binds it to the text that the dialog shows.
 * @param {Alert} alert
 * @param {string | null} etag
 */
export function openTranslationDialog(alert, etag) {
  const translations = new Map(Object.entries(alert.translations ?? {}));
  const tags = [...translations.keys()];
  const languageProps = {
    required: true,
    placeholder: t('form.languageExample'),
    autocomplete: 'off',
  };
  const source = h('input', {
    name: 'source',
    value: alert.lang,
    ...languageProps,
  });
  const initial =
    tags.find(tag => translations.get(tag)?.outdated) ?? tags.at(0);

  const language = h('input', {
    name: 'language',
    value: initial,
    list: 'languages',
    oninput: load,
    ...languageProps,
  });

  const title = h('input', { name: 'title', required: true, maxlength: 256 });
  const body = h('textarea', { name: 'body', rows: 7 });
  const hazard = h('input', { name: 'event', maxlength: 256 });
  const instruction = h('textarea', { name: 'instruction', rows: 3 });
  const status = h('p', { class: 'stale', role: 'status' });
  const problem = errorLine();
  const remove = h(
    'button',
    { type: 'button', onclick: () => send(null) },
    t('common.remove'),
  );
  /** @type {Api<'Translation'> | undefined} */
  let loaded;

  function load() {
    const next = translations.get(language.value.trim());

    // Keep what the user has written when only the language is corrected.
    const isEdited =
      title.value !== (loaded?.title ?? '') ||
      body.value !== (loaded?.body ?? '') ||
      instruction.value !== (loaded?.instruction ?? '');
    if (!isEdited) {
      title.value = next?.title ?? '';
      body.value = next?.body ?? '';
      hazard.value = next?.event ?? '';
      instruction.value = next?.instruction ?? '';
      loaded = next;
    }

    remove.hidden = !next;
    patch(status, next?.outdated && t('translation.review'));
  }

  /** @param {Api<'Translation'> | null} translation */
  const send = translation =>
    submit(dialog, problem, async () => {
      await request('PATCH', '/alerts/{id}', {
        id: alert.id,
        body: {
          translations: { [language.value.trim()]: translation },
          lang: alert.lang ? undefined : source.value.trim() || undefined,
        },
        headers: { 'If-Match': etag },
      });

      toast(t('form.updated'));
    });

  /** @param {Event} event */
  const onsubmit = event => {
    event.preventDefault();
    setChildren(problem);
    send({
      title: title.value,
      event: (alert.event && hazard.value) || undefined,
      body: body.value || undefined,
      instruction: (alert.instruction && instruction.value) || undefined,
      areas: translations.get(language.value.trim())?.areas,
    });
  };

  /**
   * @param {string} caption
   * @param {Child} control
   */
  const line = (caption, control) =>
    h('label', { class: 'line' }, h('span', caption), h('div', control));

  const dialog = openDialog(
    { class: 'editor', 'aria-labelledby': 'translation-title' },
    h(
      'form',
      { class: 'fields', onsubmit },
      h('h2', { id: 'translation-title' }, t('field.translations')),
      h(
        'div',
        { class: 'original markdown', lang: alert.lang, tabindex: 0 },
        h('p', h('b', alert.title)),
        markdown(alert.body ?? ''),
        markdown(alert.instruction ?? ''),
      ),
      !alert.lang && line(t('translation.sourceLanguage'), source),
      line(t('translation.language'), language),
      h(
        'datalist',
        { id: 'languages' },
        tags.map(value => h('option', { value }, languageName(value))),
      ),
      line(t('field.title'), title),
      alert.event && line(t('field.event'), hazard),
      line(t('field.body'), body),
      alert.instruction && line(t('field.instruction'), instruction),
      status,
      problem,
      h(
        'p',
        { class: 'buttons' },
        h('button', { class: 'primary' }, t('translation.save')),
        remove,
        h(
          'button',
          { type: 'button', onclick: () => dialog.close() },
          t('common.back'),
        ),
      ),
    ),
  );

  load();
}
