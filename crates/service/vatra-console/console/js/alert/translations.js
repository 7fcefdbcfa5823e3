// The warning about an outdated translation, and the dialog that writes, confirms or removes a translation.

import { h, patch } from '../lib/dom.js';
import { request } from '../lib/api.js';
import { errorLine, openDialog } from '../lib/dialog.js';
import { editedFields, isSame, loadDraft, merge } from '../lib/draft.js';
import { bindForm } from '../lib/form.js';
import { label, t } from '../lib/i18n.js';
import { languageName } from '../lib/language.js';
import { markdown } from '../lib/markdown.js';
import { toast } from '../lib/toast.js';
import { essenceOf, newerVersion, writeVersion } from './versions.js';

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
 * @param {Alert} alert
 * @param {string} language
 */
const translationOf = ({ translations = {} }, language) =>
  new Map(Object.entries(translations)).get(language.trim());

/**
 * Converts one translation of an alert to the values of the form.
 * @param {Alert} alert
 * @param {string} language
 */
function valuesOf(alert, language) {
  const stored = translationOf(alert, language);
  return {
    lang: alert.lang ?? '',
    language,
    title: stored?.title ?? '',
    event: stored?.event ?? '',
    body: stored?.body ?? '',
    instruction: stored?.instruction ?? '',
  };
}

/**
 * @param {string} caption
 * @param {Child} control
 */
const line = (caption, control) =>
  h('label', { class: 'line' }, h('span', caption), h('div', control));

/**
 * Opens the dialog for the alert version `etag`. It sends only the chosen translation, and without a `source`, so the
 * node binds it to the text that the dialog shows.
 * @param {Alert} alert
 * @param {string | null} etag
 */
export function openTranslationDialog(alert, etag) {
  let shown = { alert, etag };
  const tags = Object.keys(alert.translations ?? {});
  const initial =
    tags.find(tag => translationOf(alert, tag)?.outdated) ?? tags.at(0) ?? '';
  const draft = loadDraft(`translation.${alert.id}`, valuesOf(alert, initial));
  const { values } = draft;
  let clashes = mergeStored();

  const languageProps = {
    required: true,
    placeholder: t('form.languageExample'),
    autocomplete: 'off',
  };
  const original = h('div', { class: 'original markdown', tabindex: 0 });
  const hazard = line(
    t('field.event'),
    h('input', { name: 'event', maxlength: 256 }),
  );
  const instruction = line(
    t('field.instruction'),
    h('textarea', { name: 'instruction', rows: 3 }),
  );
  const status = h('p', { class: 'stale', role: 'status' });
  const others = h('div', { class: 'clashes' });
  const problem = errorLine();
  const remove = h(
    'button',
    { type: 'button', onclick: () => send(() => save(null)) },
    t('common.remove'),
  );

  const form = h(
    'form',
    { class: 'fields' },
    h('h2', { id: 'translation-title' }, t('field.translations')),
    original,
    !alert.lang &&
      line(
        t('translation.sourceLanguage'),
        h('input', { name: 'lang', ...languageProps }),
      ),
    line(
      t('translation.language'),
      h('input', {
        name: 'language',
        list: 'languages',
        oninput: changeLanguage,
        ...languageProps,
      }),
    ),
    h(
      'datalist',
      { id: 'languages' },
      tags.map(value => h('option', { value }, languageName(value))),
    ),
    line(
      t('field.title'),
      h('input', { name: 'title', required: true, maxlength: 256 }),
    ),
    hazard,
    line(t('field.body'), h('textarea', { name: 'body', rows: 7 })),
    instruction,
    status,
    others,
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
  );

  function render() {
    const { alert: source } = shown;
    const stored = translationOf(source, values.language);

    original.lang = source.lang ?? '';
    patch(
      original,
      h('p', h('b', source.title)),
      source.event && h('p', source.event),
      markdown(source.body ?? ''),
      markdown(source.instruction ?? ''),
    );
    hazard.hidden = !source.event;
    instruction.hidden = !source.instruction;
    remove.hidden = !stored;
    patch(status, stored?.outdated && t('translation.review'));
    patch(
      others,
      clashes.map(({ field, value }) =>
        h(
          'p',
          { class: 'stale' },
          t('translation.clash', { field: label('field', field), value }),
        ),
      ),
    );
  }

  /** Takes over what others have changed in the translation, and returns their changes to fields that we have edited. */
  function mergeStored() {
    const changes = merge(draft, valuesOf(shown.alert, values.language));
    return changes.filter(change => change.isClash);
  }

  /** Loads the translation of the chosen language, but keeps what the user has written. */
  function changeLanguage() {
    const hasText = editedFields(draft).some(
      field => !field.startsWith('lang'),
    );
    if (hasText) return;

    merge(draft, valuesOf(shown.alert, values.language));
    fill();
  }

  /** @param {Alert} current */
  const isAsShown = current =>
    essenceOf(current) === essenceOf(shown.alert) &&
    isSame(
      translationOf(current, values.language),
      translationOf(shown.alert, values.language),
    );

  /** @param {Api<'Translation'> | null} translation */
  async function save(translation) {
    const body = {
      translations: { [values.language.trim()]: translation },
      lang: shown.alert.lang ? undefined : values.lang.trim() || undefined,
    };

    try {
      await writeVersion(shown.etag, isAsShown, headers =>
        request('PATCH', '/alerts/{id}', { id: alert.id, body, headers }),
      );
    } catch (error) {
      const newer = newerVersion(error);
      if (newer) {
        shown = newer;
        clashes = mergeStored();
        fill();
      }
      throw error;
    }

    toast(t('form.updated'));
  }

  const { fill, send } = bindForm(form, {
    draft,
    problem,
    onChange: render,
    staleMessage: t('translation.stale'),
    write: () =>
      save({
        title: values.title,
        event: (shown.alert.event && values.event) || undefined,
        body: values.body || undefined,
        instruction:
          (shown.alert.instruction && values.instruction) || undefined,
        areas: translationOf(shown.alert, values.language)?.areas,
      }),
  });

  fill();
  const dialog = openDialog(
    { class: 'editor', 'aria-labelledby': 'translation-title' },
    form,
  );
}
