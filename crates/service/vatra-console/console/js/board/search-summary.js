// The panel above search results: warnings, and the members that reported or sighted the values.

import { h, patch } from '../lib/dom.js';
import { formatList, formatNumber, t } from '../lib/i18n.js';
import { tlpBadge, tlpText } from '../lib/icons.js';
import { dateOf, defang, reasonText } from '../alert/indicators.js';
import { pagedTable } from '../lib/paged-table.js';

/** Maximum number of unrecognised values that are named. */
const UNRECOGNISED_MAX = 10;

/**
 * @param {Api<'LookupItem'>} item
 * @returns {Child[]}
 */
function cells({
  value,
  normalised,
  reported_by,
  sighted_by,
  blocking,
  total,
  alerts,
}) {
  const negative = alerts
    .flatMap(alert => alert.sightings ?? [])
    .filter(sighting => !sighting.positive);

  /** @param {boolean} isFalsePositive */
  const membersWith = isFalsePositive =>
    formatList([
      ...new Set(
        negative
          .filter(item => (item.kind === 'false-positive') === isFalsePositive)
          .map(item => item.member),
      ),
    ]);

  const harmless = membersWith(true);
  const absent = membersWith(false);

  // The matches are ordered by relation, so the first is the closest.
  const [{ relation, covered_by }] = alerts;
  return [
    [
      h('code', normalised ? defang(normalised) : value),
      covered_by &&
        h('small', t('search.coveredBy', { value: defang(covered_by) })),
      relation === 'within' && h('small', t('search.within')),
    ],
    blockingCell(blocking),
    reported_by.join(', '),
    [
      sighted_by.length ? h('b', sighted_by.join(', ')) : '–',
      harmless && h('small', t('search.falsePositive', { members: harmless })),
      absent && h('small', t('search.notSeen', { members: absent })),
    ],
    formatNumber(total),
  ];
}

/**
 * @param {Api<'LookupItem'>['blocking']} blocking
 * @returns {Child}
 */
function blockingCell(blocking) {
  if (!blocking) return t('search.blockingUnknown');

  const { blocked, listed_by, until, tlp, reasons } = blocking;
  if (!blocked) {
    return [
      t('search.notBlocked'),
      reasons.map(reason => h('small', reasonText(reason))),
    ];
  }

  return [
    h('b', t('search.blocked', { members: formatList(listed_by) })),
    until &&
      h('small', t('indicators.validUntil', { time: `${dateOf(until)} UTC` })),
    tlp &&
      tlp !== 'clear' &&
      tlp !== 'green' &&
      h('small', t('search.blockedFor', { label: tlpText(tlp) })),
  ];
}

export function searchSummary() {
  const warnings = h('div', { class: 'notice', role: 'status' });
  const caption = h('p');

  const headings = [
    t('indicators.value'),
    t('indicators.blocklists'),
    t('search.reportedBy'),
    t('search.sightedBy'),
    t('search.alerts'),
  ];

  const table = pagedTable(t('search.lookup'), headings, cells);
  const element = h(
    'div',
    { class: 'lookup', tabindex: 0, hidden: true },
    warnings,
    caption,
    table.element,
  );

  return {
    element,
    /** @param {{ result: SearchResult | null, error: string | null }} search */
    render({ result, error }) {
      const { lookup, values = [] } = result ?? {};

      // A single term such as `node.js` is not a mistyped value if it was found in a text.
      const unrecognised =
        values.length > 1 || !result?.alerts.size
          ? (lookup?.unrecognised ?? [])
          : [];
      const examples = unrecognised.slice(0, UNRECOGNISED_MAX).join(', ');

      patch(
        warnings,
        error &&
          h('p', { class: 'problem' }, t('search.failed', { reason: error })),
        result?.isBehind && h('p', h('b', t('search.behind'))),
        result?.isPartial && h('p', t('search.partial')),
        examples !== '' &&
          h(
            'p',
            t('search.unrecognised', {
              count: unrecognised.length,
              values: examples,
            }),
          ),
      );

      patch(
        caption,
        lookup &&
          lookup.items.length > 0 && [
            tlpBadge(lookup.tlp),
            ' ',
            t('search.known', {
              known: lookup.items.length,
              count: values.length,
            }),
          ],
      );

      table.setItems(lookup?.items ?? []);
      element.dataset.label = lookup?.tlp ?? 'green';
      element.hidden = !warnings.hasChildNodes() && !caption.hasChildNodes();
    },
  };
}
