// Message lookup and locale-aware formatting. The text itself is in locales/en.js and its translations.
//
// Pass keys as string literals and parameters as object literals, so that both can be checked statically.

import { h } from './dom.js';
import * as english from '../locales/en.js';
import { getPreference, setPreference } from './preferences.js';

/** @param {string} tag */
export const primarySubtag = tag => tag.toLowerCase().split('-')[0];

/** Returns the user's languages in order of preference: the one chosen in the console, then those of the browser. */
export const preferredLanguages = () =>
  [getPreference('language') ?? [], navigator.languages]
    .flat()
    .map(primarySubtag);

const wantsUkrainian =
  preferredLanguages().find(tag => tag === 'en' || tag === 'uk') === 'uk';
// The console must start even if the translation fails to load.
const language = wantsUkrainian
  ? await import('../locales/uk.js').catch(() => english)
  : english;

/** The BCP 47 tag of the interface language. */
export const { LOCALE } = language;
/** Whether a native speaker has reviewed the interface language. */
export const { IS_REVIEWED } = language;
/** The language that `switchLanguage` selects. */
const OTHER_LANGUAGE = language === english ? 'uk' : 'en';

/** Reloads the page in the other language, because modules look up their messages when they load. */
function switchLanguage() {
  setPreference('language', OTHER_LANGUAGE);
  location.reload();
}

export const languageButton = () =>
  h(
    'button',
    {
      id: 'language',
      type: 'button',
      class: 'quiet',
      lang: OTHER_LANGUAGE,
      onclick: switchLanguage,
    },
    t('app.otherLanguage'),
  );

/** @type {Record<string, string | Record<string, string> | undefined>} */
const catalogue = language.MESSAGES;
const pluralRules = new Intl.PluralRules(LOCALE);
const numberFormat = new Intl.NumberFormat(LOCALE);
const listFormat = new Intl.ListFormat(LOCALE);

/**
 * Formats a number with the locale's separators.
 * @param {number} number
 */
export const formatNumber = number => numberFormat.format(number);

/**
 * Formats the size of a file: `12 KiB`.
 * @param {number} bytes
 */
export function formatBytes(bytes) {
  if (bytes < 1024) return t('size.bytes', { size: bytes });
  if (bytes < 1024 ** 2) {
    return t('size.kibibytes', { size: Math.round(bytes / 1024) });
  }

  return t('size.mebibytes', {
    size: Math.ceil((bytes / 1024 ** 2) * 10) / 10,
  });
}

/**
 * Formats strings as a list for use inside a sentence: `EE, LT and PL`.
 * @param {string[]} items
 */
export const formatList = items => listFormat.format(items);

/**
 * Returns the message for `key` as a string. For a plural message, `params.count` selects the form.
 * @param {MessageKey} key
 * @param {Record<string, string | number>} [params]
 */
export const t = (key, params = {}) =>
  interpolate(template(key, params), params).join('');

/**
 * Returns the message for `key` as an array of children for `h`. Parameters may be DOM nodes.
 * Only the catalogue text is scanned for `<b>` tags, so a parameter cannot inject markup.
 * @param {MessageKey} key
 * @param {Record<string, Child>} [params]
 */
export const rich = (key, params = {}) =>
  template(key, params)
    .split(/<\/?b>/)
    .map((text, index) =>
      index % 2 ? h('b', interpolate(text, params)) : interpolate(text, params),
    );

/**
 * Returns the author of a comment, acknowledgement or claim. A name that a client supplied follows its credential.
 * @param {{ by: string, credential?: string | null }} authored
 */
export const formatAuthor = ({ by, credential }) =>
  credential ? t('author.stated', { credential, name: by }) : by;

/**
 * Returns the label of an enum value, if the catalogue has one.
 * @param {string} group
 * @param {string | null | undefined} value
 */
export const findLabel = (group, value) =>
  /** @type {string | undefined} */ (catalogue[`${group}.${value}`]);

/**
 * Returns the label of an enum value. A value from a newer node has no label and is shown as words.
 * @param {string} group
 * @param {string | null | undefined} value
 */
export const label = (group, value) =>
  /** @type {string | undefined} */ (catalogue[`${group}.${value}`]) ??
  String(value ?? '')
    .replaceAll(/[-_]/g, ' ')
    .replace(/^./, letter => letter.toUpperCase());

/**
 * @param {string} key
 * @param {Record<string, Child>} params
 */
function template(key, { count }) {
  const message = catalogue[key];
  if (message === undefined) {
    // Do not throw: a missing message must not prevent an alert from being shown.
    console.error(`missing message: ${key}`);
    return key;
  }

  return typeof message === 'string'
    ? message
    : (message[pluralRules.select(Number(count))] ?? message.other);
}

/**
 * @param {string} text
 * @param {Record<string, Child>} params
 */
function interpolate(text, params) {
  /** @param {Child} value */
  const format = value =>
    typeof value === 'number' ? formatNumber(value) : value;

  // Splitting on a capture group puts the placeholder names at the odd indexes.
  return text
    .split(/\{(\w+)\}/)
    .map((part, index) => (index % 2 ? format(params[part]) : part))
    .filter(part => part !== '');
}
