// Phone numbers.

import { h } from './dom.js';

const EXTENSION =
  /[\s,;(]*(?:extension|ext|x|доб|дод|внутр|вн)[\s.:=]*(\d+)\)?$/iu;

/**
 * Separates the extension from a typed or pasted number, and replaces its typographic spaces and dashes.
 * @param {string} text
 */
export function splitExtension(text) {
  const plain = text
    .normalize('NFKC')
    .replaceAll(/\p{Pd}/gu, '-')
    .replaceAll(/\p{Cf}/gu, '')
    .trim();
  return {
    number: plain.replace(EXTENSION, ''),
    extension: plain.match(EXTENSION)?.[1],
  };
}

/**
 * Returns whether a number lacks its country code.
 * @param {string} text
 */
export const isNational = text => /^[^+\d]*\d/.test(text);

/**
 * Returns the key under which a contact stores a number.
 * @param {string} number
 */
export const phoneKey = number => number.replace(/[^+\d*#]/g, '');

/**
 * Returns a number in the form that a phone dials: without separators, and without the national prefix of
 * `+44 (0)20`. Pauses (`,`) and the keys `*` and `#` are kept.
 * @param {string} number
 */
export const dialString = number =>
  number.replace(/^(\+[\d\s]+)\(0\)/, '$1').replace(/[^+\d,*#]/g, '');

/**
 * Renders a number as a `tel:` link.
 * @param {string} number
 * @param {string} [className]
 */
export const phoneLink = (number, className) =>
  h(
    'a',
    {
      class: className,
      href: `tel:${dialString(number).replaceAll('#', '%23')}`,
    },
    number,
  );
