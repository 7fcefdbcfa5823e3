// Selects the translation of an alert that matches the user's preferred languages.

import { LOCALE, preferredLanguages, primarySubtag } from './i18n.js';

/** @param {string} tag */
export function languageName(tag) {
  try {
    return new Intl.DisplayNames(LOCALE, { type: 'language' }).of(tag) ?? tag;
  } catch {
    return tag;
  }
}

/**
 * Returns the text to display. An outdated translation never replaces the original, because it may say the opposite.
 * @param {Pick<Api<'AlertView'>, 'title' | 'event' | 'body' | 'instruction' | 'lang' | 'translations'>} alert
 * @param {string[]} [languages] In order of preference.
 * @returns {AlertText}
 */
export function textOf(
  { title, event, body, instruction, lang, translations = {} },
  languages = preferredLanguages(),
) {
  const original = {
    title,
    event,
    body,
    instruction,
    lang,
    isTranslated: false,
    isForeign: false,
  };
  if (!lang) return original;

  for (const preferred of languages) {
    // A tag that names a translation exactly has been chosen by the reader.
    const isExact = preferred.includes('-') && preferred in translations;
    if (!isExact && primarySubtag(lang) === primarySubtag(preferred))
      return original;

    const tags = isExact
      ? [preferred]
      : Object.keys(translations).filter(
          other => primarySubtag(other) === preferred,
        );
    const tag = tags.find(other => !translations[other].outdated) ?? tags.at(0);
    if (!tag) continue;

    const translation = translations[tag];
    if (translation.outdated) {
      return {
        ...original,
        isForeign: true,
        outdated: { ...translation, lang: tag },
      };
    }

    return {
      title: translation.title,
      event: translation.event ?? event,
      body: translation.body ?? body,
      instruction: translation.instruction ?? instruction,
      lang: tag,
      isTranslated: true,
      isForeign: false,
    };
  }

  return { ...original, isForeign: true };
}
