// Phone numbers.

import { h } from './dom.js';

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
