// Indicators and sightings: defanging, use for detection, filtering and export formats. No DOM access.

import { label } from '../lib/i18n.js';
import { tlpText } from '../lib/icons.js';
import { now } from '../lib/time.js';

const NETWORK_TYPE = /^(ip|domain|host|ur[il]|link|email)/;
const EMBEDDED_ADDRESS = /\b[a-z]+:\/\/[^\s'"]+|\b\d{1,3}(\.\d{1,3}){3}\b/gi;
const NO_AUTOMATION = ['no-automated-action', 'pap:amber', 'pap:red'];

/** @type {(keyof Api<'Indicator'>)[]} */
const CSV_FIELDS = [
  'type',
  'value',
  'pattern',
  'comment',
  'first_seen',
  'last_seen',
  'valid_from',
  'valid_until',
];

/** @param {Pick<Api<'Indicator'>, 'value' | 'pattern'>} item */
export const plainValue = item => item.value ?? item.pattern ?? '';

/**
 * Rewrites an address, name or URL so that other programs do not turn it into a link.
 * @param {string} text
 */
export const defang = text =>
  text
    .replace(/^http(?=s?:)/i, 'hxxp')
    .replace(/^ftp(?=s?:)/i, 'fxp')
    .replace(/^[\da-f]*:[\da-f]*:[\da-f:]*/i, address =>
      address.replaceAll(':', '[:]'),
    )
    .replace(/(?<!\[)[.@]/g, '[$&]');

/**
 * Returns the defanged value. In a file name or a rule, only URLs and IPv4 addresses are changed. Invisible
 * characters are escaped, because they can disguise a file extension.
 * @param {Pick<Api<'Indicator'>, 'type' | 'value' | 'pattern'>} item
 */
export function defangedValue(item) {
  const text = plainValue(item);
  const safe =
    item.value && NETWORK_TYPE.test(item.type)
      ? defang(text)
      : text.replace(EMBEDDED_ADDRESS, defang);

  return safe.replace(
    /\p{Cf}/gu,
    character => `\\u{${character.codePointAt(0)?.toString(16)}}`,
  );
}

/**
 * Returns `detection` if an indicator is actionable now, and otherwise the reason why it is not. This mirrors the
 * node's rule in docs/integrations/indicators.md.
 * @param {Alert} alert
 * @param {Api<'Indicator'>} item
 */
export function usageOf(alert, item) {
  if (
    item.to_ids === false ||
    alert.handling?.some(rule => NO_AUTOMATION.includes(rule))
  ) {
    return 'context';
  }
  if (alert.exercise) return 'exercise';

  // A missing bound parses as NaN, and every comparison with NaN is false.
  const hasExpired = [alert.expires, item.valid_until].some(
    time => Date.parse(time ?? '') <= now(),
  );
  if (alert.status !== 'active' || hasExpired) return 'ended';

  return Date.parse(item.valid_from ?? '') > now() ? 'pending' : 'detection';
}

/**
 * Returns the indicators whose value, type, comment or usage contains each word of `text`, which may be defanged.
 * @param {Alert} alert
 * @param {Api<'Indicator'>[]} items
 * @param {string} text
 */
export function filterIndicators(alert, items, text) {
  /** @param {string} value */
  const fold = value =>
    value.toLowerCase().replace(/[[\]]/g, '').replaceAll('hxxp', 'http');

  const words = fold(text).split(/\s+/).filter(Boolean);
  if (!words.length) return items;

  return items.filter(item => {
    const row = fold(
      [
        plainValue(item),
        item.type,
        item.comment,
        label('usage', usageOf(alert, item)),
      ].join(' '),
    );

    return words.every(word => row.includes(word));
  });
}

/**
 * Returns a member's sightings, except those that it has replaced.
 * @param {Api<'ResponseView'> | undefined} response
 */
export function currentSightings(response) {
  const replaced = new Set(response?.sightings?.map(item => item.replaces));
  return (response?.sightings ?? []).filter(item => !replaced.has(item.id));
}

/** @param {Api<'Sighting'>} sighting */
export const sightingKind = ({ kind = 'seen', count }) =>
  count === 0 && kind !== 'false-positive' ? 'not-seen' : kind;

/** @param {string} kind */
export const isPositive = kind =>
  kind !== 'not-seen' && kind !== 'false-positive';

/**
 * Returns the number of times that a member observed malicious activity.
 * @param {Api<'ResponseView'>} response
 */
export const positiveCount = response =>
  currentSightings(response)
    .filter(item => isPositive(sightingKind(item)))
    .reduce((sum, item) => sum + (item.count ?? 1), 0);

/**
 * Returns the current sightings by indicator ID, with one total for each member and kind.
 * @param {Alert} alert
 */
export function sightingTotals(alert) {
  /** @type {Map<string | undefined, { member: string, kind: string, count: number }[]>} */
  const byIndicator = new Map();
  for (const [member, response] of Object.entries(alert.responses)) {
    for (const sighting of currentSightings(response)) {
      const kind = sightingKind(sighting);
      const count = sighting.count ?? 1;
      const totals = byIndicator.get(sighting.of) ?? [];
      const total = totals.find(
        item => item.member === member && item.kind === kind,
      );

      if (total) {
        total.count += count;
      } else {
        byIndicator.set(sighting.of, [...totals, { member, kind, count }]);
      }
    }
  }

  return byIndicator;
}

/**
 * Formats one value per line. The list may be loaded into a firewall, so patterns, multi-line values and values that
 * are not actionable become comments.
 * @param {Alert} alert
 * @param {Api<'Indicator'>[]} items
 */
export function toList(alert, items) {
  const lines = items.map(item => {
    const usage = usageOf(alert, item);
    const text = plainValue(item).replace(/[\n\r\u2028\u2029]+/g, ' ');
    if (usage === 'detection' && text === item.value) return text;
    return `# ${usage === 'detection' ? item.type : usage}: ${text}`;
  });

  return `${[`# ${tlpText(alert.tlp)}`, ...lines].join('\n')}\n`;
}

/**
 * Formats a table (RFC 4180) in which `to_ids` is true only for an actionable indicator. A cell that a spreadsheet
 * would evaluate as a formula gets a leading apostrophe.
 * @param {Alert} alert
 * @param {Api<'Indicator'>[]} items
 */
export function toCsv(alert, items) {
  // A spreadsheet that splits at semicolons or tabs ignores the quotes, so a formula can also start after one.
  /** @param {string | boolean | undefined} value */
  const cell = (value = '') =>
    `"${String(value)
      .replace(/(^|[;\t\r\n])(?=[ "]*[=+\-@＝＋－＠])/g, "$1'")
      .replaceAll('"', '""')}"`;

  const rows = items.map(item =>
    [
      ...CSV_FIELDS.map(field => item[field]),
      usageOf(alert, item) === 'detection',
      tlpText(alert.tlp),
    ].map(cell),
  );

  return [[...CSV_FIELDS, 'to_ids', 'tlp'], ...rows]
    .map(row => `${row.join(',')}\r\n`)
    .join('');
}
