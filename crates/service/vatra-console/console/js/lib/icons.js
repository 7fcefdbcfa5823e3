// Icons and badges for severity, TLP, sealing and member status. Each has its own shape, so none relies on colour.

import { h, svg } from './dom.js';
import { label, t } from './i18n.js';

/**
 * Renders four bars, filled according to the severity.
 * @param {Api<'Severity'>} severity
 */
export function severityIcon(severity) {
  const level =
    ['minor', 'moderate', 'severe', 'extreme'].indexOf(severity) + 1;
  const bars = [0, 1, 2, 3].map(n =>
    svg('rect', {
      x: 1 + n * 4,
      y: 10 - n * 3,
      width: 3,
      height: 4 + n * 3,
      rx: 0.6,
      class: n < level ? 'on' : 'off',
    }),
  );

  return svg(
    'svg',
    {
      class: `severity ${severity}`,
      viewBox: '0 0 17 15',
      'aria-hidden': 'true',
    },
    bars,
  );
}

/**
 * Returns a TLP 2.0 label such as `TLP:AMBER`. The standard does not allow it to be translated.
 * @param {string} tlp
 */
export const tlpText = tlp => `TLP:${tlp.toUpperCase()}`;

/**
 * Renders a TLP label in the colours that FIRST prescribes.
 * @param {Tlp} tlp
 */
export const tlpBadge = tlp =>
  h('span', { class: 'tlp', 'data-tlp': tlp }, tlpText(tlp));

/**
 * Returns true for a record that is sealed, or labelled stricter than TLP:GREEN.
 * @param {Labelled} record
 */
export const isRestricted = ({ tlp, audience, sealed }) =>
  Boolean(audience || sealed) || !['clear', 'green'].includes(tlp ?? 'green');

/**
 * Renders the handling restrictions of a record. They belong wherever its label is shown.
 * @param {Labelled} record
 */
export const handlingBadges = ({ handling = [] }) =>
  handling.map(rule => [
    h(
      'span',
      { class: 'tlp handling', 'data-rule': rule },
      label('handling', rule),
    ),
    ' ',
  ]);

/**
 * Renders the label of a restricted record, and the handling restrictions of any record.
 * @param {Labelled} record
 */
export const restriction = record => [
  record.tlp && isRestricted(record) && [tlpBadge(record.tlp), ' '],
  handlingBadges(record),
];

/**
 * Explains why a title is shown in its original language, if its translation is outdated.
 * @param {AlertText} text
 */
export const outdatedTag = ({ outdated }) =>
  outdated && h('b', { class: 'tag warn' }, t('tag.outdatedTranslation'));

/**
 * Renders a padlock and the codes of the members that can decrypt the alert.
 * @param {string[]} audience
 */
export const sealedBadge = audience =>
  h(
    'b',
    { class: 'tag sealed' },
    svg(
      'svg',
      { viewBox: '0 0 16 16', role: 'img', 'aria-label': t('tag.sealed') },
      svg('path', { d: 'M3.5 7.5h9v6h-9zM5.5 7.5V5a2.5 2.5 0 0 1 5 0v2.5' }),
    ),
    audience.join(' '),
  );

// Circles show delivery status. Squares show the member's own assessment.
const ring = () => svg('circle', { cx: 8, cy: 8, r: 5.5 });
const box = () => svg('rect', { x: 2.5, y: 2.5, width: 11, height: 11, rx: 2 });

/** @param {string} d */
const path = d => svg('path', { d });

/** @type {Record<string, () => SVGElement[]>} */
const STATUS_SHAPES = {
  missing: () => [svg('circle', { cx: 8, cy: 8, r: 5.5, class: 'dash' })],
  received: () => [ring()],
  acknowledged: () => [ring(), path('M5.4 8.2l1.9 1.9 3.4-3.9')],
  published: () => [svg('circle', { cx: 8, cy: 8, r: 4, class: 'solid' })],
  investigating: () => [
    box(),
    path('M6.2 6.6c.1-2.1 3.7-2 3.6 0 0 1.2-1.7 1.3-1.7 2.6M8.05 11.1v.1'),
  ],
  affected: () => [
    svg('rect', {
      x: 1.8,
      y: 1.8,
      width: 12.4,
      height: 12.4,
      rx: 2.4,
      class: 'solid',
    }),
    svg('path', { class: 'cut', d: 'M8 4.7v4.1M8 11.2v.1' }),
  ],
  'affected-outdated': () => [
    svg('rect', { x: 2, y: 2, width: 12, height: 12, rx: 2, class: 'dash' }),
    path('M8 4.7v4.1M8 11.2v.1'),
  ],
  contained: () => [
    box(),
    svg('rect', {
      x: 5.5,
      y: 5.5,
      width: 5,
      height: 5,
      rx: 0.8,
      class: 'solid',
    }),
  ],
  recovered: () => [box(), path('M5.3 8.2l1.9 1.9 3.5-4')],
  outside: () => [path('M6.5 8h3')],
  'not-affected': () => [box(), path('M5.5 8h5')],
};

export const MEMBER_STATUSES = Object.keys(STATUS_SHAPES);

/** @param {string} status */
export const statusIcon = status =>
  svg(
    'svg',
    { class: `status ${status}`, viewBox: '0 0 16 16', 'aria-hidden': 'true' },
    STATUS_SHAPES[status](),
  );

/** @param {string} status */
export const statusLabel = status => label('memberStatus', status);

/**
 * Selects the status to display. A member's assessment takes precedence over the delivery mark.
 * @param {{ mark: string, assessment: string | null }} progress
 */
export const displayStatus = ({ mark, assessment }) =>
  assessment && assessment in STATUS_SHAPES ? assessment : mark;

/**
 * Renders a status icon with its label.
 * @param {string} status
 */
export const statusBadge = status =>
  h(
    'span',
    { class: 'labelled' },
    statusIcon(status),
    h('span', statusLabel(status)),
  );
