// Selects the translation of an alert that matches the browser's preferred languages.

import { LOCALE } from './messages.js';

/** @param {string} tag */
const primarySubtag = tag => tag.toLowerCase().split('-')[0];

/** @param {string} tag */
export function languageName(tag) {
  try {
    return new Intl.DisplayNames(LOCALE, { type: 'language' }).of(tag) ?? tag;
  } catch {
    return tag;
  }
}

/**
 * Returns the text to display as `{ title, body, lang, isTranslated, isForeign }`.
 * `isForeign` is true if neither the original nor a translation is in one of the preferred languages.
 * @param {Api<'AlertView'>} alert
 */
export function textOf({ title, body, lang, translations = {} }) {
  const original = { title, body, lang, isTranslated: false, isForeign: false };
  if (!lang) return original;
  for (const preferred of navigator.languages.map(primarySubtag)) {
    if (primarySubtag(lang) === preferred) return original;
    const tag = Object.keys(translations).find(other => primarySubtag(other) === preferred);
    if (tag)
      return {
        title: translations[tag].title,
        body: translations[tag].body ?? body,
        lang: tag,
        isTranslated: true,
        isForeign: false,
      };
  }
  return { ...original, isForeign: true };
}
