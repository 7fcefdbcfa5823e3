// The timeline of the mesh view: when this site was down, and when each member was unreachable.

import { h, patch, svg } from '../lib/dom.js';
import { LOCALE, t } from '../lib/i18n.js';
import {
  causeOf,
  caveatsOf,
  formatSpan,
  lengthOf,
  outageLoader,
  subjectName,
} from '../lib/outages.js';
import { DAY_MS, HOUR_MS, formatTime, pad } from '../lib/time.js';

const DAY_HOURS = 24;
const WEEK_HOURS = 7 * DAY_HOURS;

/**
 * Returns the position of a time on the axis, in percent.
 * @param {Api<'OutageReport'>} report
 * @param {number} time
 */
const position = ({ since, until }, time) =>
  (100 * (time - Date.parse(since))) / lengthOf({ from: since, until });

/** @param {number} value */
const percent = value => `${value.toFixed(3)}%`;

/**
 * Returns the marks of the axis: one for each day of a week, or for every third hour of a day.
 * @param {Api<'OutageReport'>} report
 */
function ticksOf(report) {
  const since = Date.parse(report.since);
  const until = Date.parse(report.until);
  const step = until - since > 2 * DAY_MS ? DAY_MS : 3 * HOUR_MS;

  const ticks = [];
  for (let at = Math.ceil(since / step) * step; at <= until; at += step) {
    const date = new Date(at);
    const text = date.getUTCHours()
      ? `${pad(date.getUTCHours())}:00`
      : date.toLocaleDateString(LOCALE, {
          weekday: 'short',
          day: 'numeric',
          timeZone: 'UTC',
        });
    ticks.push({ x: percent(position(report, at)), text });
  }
  return ticks;
}

/**
 * @param {Api<'OutageReport'>} report
 * @param {{ from: string, until: string }} period
 * @param {string} kind
 * @param {string} description
 */
function band(report, period, kind, description) {
  const x = position(report, Date.parse(period.from));
  const width = position(report, Date.parse(period.until)) - x;
  const title = [
    formatTime(period.from),
    formatSpan(lengthOf(period)),
    description,
  ];

  return svg(
    'rect',
    { class: kind, x: percent(x), width: percent(width), height: '100%' },
    svg('title', title.join(' · ')),
  );
}

/**
 * Formats an availability. It rounds down, so that only a period without an unplanned outage has 100%.
 * @param {number | null} ratio
 */
const formatRatio = ratio =>
  ratio === null
    ? '–'
    : (Math.floor(ratio * 10000) / 10000).toLocaleString(LOCALE, {
        style: 'percent',
        minimumFractionDigits: ratio < 1 ? 2 : 0,
      });

/** @param {number} milliseconds */
const totalCell = milliseconds =>
  h(
    'td',
    { class: !milliseconds && 'none' },
    milliseconds ? formatSpan(milliseconds) : '–',
  );

/**
 * @param {Api<'OutageReport'>} report
 * @param {Api<'Availability'>} row
 * @param {{ x: string }[]} ticks
 */
function lane(report, row, ticks) {
  const outages = report.outages.filter(
    ({ scope, name }) => scope === row.scope && name === row.name,
  );

  const picture = svg(
    'svg',
    // The key lets `patch` keep the element, and with it an open tooltip.
    {
      'data-key': 'lane',
      role: 'img',
      'aria-label': t('outages.count', { count: outages.length }),
    },
    svg('rect', { class: 'available', width: '100%', height: '100%' }),
    ticks.map(({ x }) => svg('line', { x1: x, x2: x, y2: '100%' })),
    row.unknown.map(period =>
      band(report, period, 'unobserved', t('mesh.unknown')),
    ),
    outages.map(outage =>
      band(
        report,
        outage,
        outage.planned ? 'planned' : 'unplanned',
        [causeOf(outage), outage.reason].filter(Boolean).join(': '),
      ),
    ),
  );

  return h(
    'tr',
    { 'data-scope': row.scope },
    h('th', { scope: 'row' }, subjectName(row)),
    h('td', { class: 'lane' }, picture),
    h('td', formatRatio(row.ratio)),
    [row.unplanned_ms, row.planned_ms, row.unknown_ms].map(totalCell),
  );
}

/** @param {Api<'OutageReport'>} report */
function chart(report) {
  const ticks = ticksOf(report);
  const axis = svg(
    'svg',
    { 'aria-hidden': 'true' },
    ticks.map(({ x, text }) => svg('text', { x, y: '80%' }, text)),
  );

  /**
   * @param {string} kind
   * @param {string} text
   */
  const heading = (kind, text) =>
    h('th', { scope: 'col' }, h('i', { class: kind }), text);

  return h(
    'table',
    h(
      'thead',
      h(
        'tr',
        h('th', { scope: 'col' }, t('outages.utc')),
        h('td', { class: 'lane' }, axis),
        heading('available', t('outages.available')),
        heading('unplanned', t('outages.unplanned')),
        heading('planned', t('outages.planned')),
        heading('unobserved', t('mesh.unknown')),
      ),
    ),
    h(
      'tbody',
      report.availability.map(row => lane(report, row, ticks)),
    ),
  );
}

export function outageTimeline() {
  let hours = DAY_HOURS;
  const problem = h('p', { class: 'problem' });
  const content = h('div', h('p', { class: 'hint' }, t('common.loading')));

  /** @param {number} length */
  const loaderOf = length =>
    outageLoader(length, (report, reason) => {
      if (length !== hours) return;

      // On failure, keep the previous timeline.
      patch(problem, reason);
      if (!report) return;

      patch(
        content,
        chart(report),
        caveatsOf(report).map(text => h('p', { class: 'hint' }, text)),
      );
    });
  let load = loaderOf(hours);

  const period = h(
    'select',
    {
      'aria-label': t('outages.period'),
      onchange: event => {
        hours = Number(event.target.value);
        load = loaderOf(hours);
        load();
      },
    },
    h('option', { value: DAY_HOURS }, t('outages.lastDay')),
    h('option', { value: WEEK_HOURS }, t('outages.lastWeek')),
  );

  const element = h(
    'section',
    { class: 'outage-timeline' },
    h('div', { class: 'heading' }, h('h2', t('outages.title')), period),
    problem,
    content,
  );
  return { element, refresh: () => load() };
}
