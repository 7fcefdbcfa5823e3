// Phone numbers and on-call coverage.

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

/**
 * Returns the first period between `start` and `end` that no shift covers, or null. Times are in milliseconds since
 * the Unix epoch. `to` is null if no shift follows the gap.
 * @param {{ from: string, to: string }[]} shifts
 * @param {number} start
 * @param {number} end
 */
export function firstGap(shifts, start, end) {
  const periods = shifts
    .map(({ from, to }) => [Date.parse(from), Date.parse(to)])
    .sort(([a], [b]) => a - b);
  let coveredUntil = start;
  for (const [from, to] of periods) {
    if (from > coveredUntil) {
      return coveredUntil < end ? { from: coveredUntil, to: from } : null;
    }
    coveredUntil = Math.max(coveredUntil, to);
  }

  return coveredUntil < end ? { from: coveredUntil, to: null } : null;
}
