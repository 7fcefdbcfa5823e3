// The report of outages and late alerts: its requests, and its rows in words.

import { messageOf, request } from './api.js';
import { formatList, label, t } from './i18n.js';
import { throttled } from './throttle.js';
import { DAY_MS, HOUR_MS, formatTime, now, pad } from './time.js';

/** Minimum length of a gap in the record. A shorter one is a difference between clocks, and hides no outage. */
const GAP_MIN_MS = 1000;

/**
 * Returns a function that requests the report of the last `hours`, and passes it to `render`, or else the reason for
 * the failure. It is separate from the other requests of a view, so that it can neither delay nor hide them.
 * @param {number} hours
 * @param {(report: Api<'OutageReport'> | null, problem?: string) => void} render
 */
export function outageLoader(hours, render) {
  async function load() {
    const since = new Date(now() - hours * HOUR_MS).toISOString();
    try {
      const { data } = await request('GET', '/outages', { query: { since } });
      render(data);
    } catch (error) {
      render(null, t('outages.failed', { reason: messageOf(error) }));
    }
  }

  return throttled(load, { pauseMs: 5000, factor: 20 });
}

/**
 * Formats a duration with its two largest units, rounded up to a second.
 * @param {number} milliseconds
 */
export function formatSpan(milliseconds) {
  const seconds = Math.ceil(milliseconds / 1000);
  const minutes = Math.floor(seconds / 60);
  const hours = Math.floor(minutes / 60);
  const days = Math.floor(milliseconds / DAY_MS);

  if (days) return t('outages.daysAndHours', { days, hours: hours % 24 });
  if (hours) return t('duration.hours', { hours, minutes: pad(minutes % 60) });
  return minutes
    ? t('duration.minutes', { minutes })
    : t('duration.seconds', { seconds });
}

/** @param {{ from: string, until: string }} period */
export const lengthOf = ({ from, until }) =>
  Date.parse(until) - Date.parse(from);

/** @param {Pick<Api<'Outage'>, 'scope' | 'name'>} subject */
export const subjectName = ({ scope, name }) =>
  scope === 'site' ? t('outages.site') : name;

/** @param {Api<'Outage'>} outage */
export function causeOf({ cause, planned }) {
  const text = label('outageCause', cause);
  return planned ? t('outages.plannedCause', { cause: text }) : text;
}

/**
 * @param {string[]} names
 * @param {Api<'OutageReport'>} report
 */
function membersIn(names, { availability }) {
  const count = availability.filter(row => row.scope === 'member').length;
  return names.length > 1 && names.length === count
    ? t('outages.allMembers')
    : formatList(names.toSorted());
}

/**
 * Returns one row for each outage, or for those of several members that are one event.
 * @param {Api<'OutageReport'>} report
 */
export function outageRows(report) {
  const groups = new Map();
  for (const outage of report.outages) {
    groups.set(outage.group, [...(groups.get(outage.group) ?? []), outage]);
  }

  return [...groups.values()].map((/** @type {Api<'Outage'>[]} */ outages) => {
    const [first] = outages;
    const ends = outages.map(outage => outage.until);
    const until = ends.sort().at(-1) ?? first.until;
    const duration = formatSpan(lengthOf({ from: first.from, until }));

    return {
      from: first.from,
      who: membersIn(outages.map(subjectName), report),
      duration:
        first.from === report.since
          ? t('outages.atLeast', { duration })
          : duration,
      isOngoing: until === report.until,
      cause: causeOf(first),
      reason: outages.length === 1 ? first.reason : undefined,
    };
  });
}

/**
 * @param {Api<'LateAlert'>} alert
 * @param {string} members
 * @param {string} duration
 */
function delayText({ direction, delivered_at }, members, duration) {
  if (direction === 'incoming') {
    return t('outages.lateFrom', { members, duration });
  }

  return delivered_at
    ? t('outages.lateTo', { members, duration })
    : t('outages.unconfirmed', { members, duration });
}

/**
 * Returns one row for each late alert, and another if some members still lack it.
 * @param {Api<'OutageReport'>} report
 */
export function lateRows(report) {
  const groups = new Map();
  for (const alert of report.late_alerts) {
    const key = `${alert.id} ${alert.delivered_at === null}`;
    groups.set(key, [...(groups.get(key) ?? []), alert]);
  }

  return [...groups.values()].map(
    (/** @type {Api<'LateAlert'>[]} */ alerts) => {
      const members = alerts.map(alert => alert.member);
      const longest = Math.max(...alerts.map(alert => alert.delay_ms));

      return {
        alert: alerts[0],
        text: delayText(
          alerts[0],
          membersIn(members, report),
          formatSpan(longest),
        ),
        isDoubtful: alerts.some(alert => alert.doubtful),
      };
    },
  );
}

/**
 * Returns the sentences about the start of the record, and about the later time that no node of the site has observed.
 * @param {Api<'OutageReport'>} report
 */
function describeGaps({ availability, since, until, complete_since }) {
  const site = availability.find(row => row.scope === 'site');
  const gaps = (site?.unknown ?? [])
    .map(gap => ({
      ...gap,
      lengthMs: Date.parse(gap.until) - Date.parse(gap.from),
    }))
    .filter(gap => gap.lengthMs >= GAP_MIN_MS);

  // A new site has lost nothing, so the time before its record is not a gap.
  const [first] = gaps;
  const startMs = Math.min(Date.parse(complete_since), Date.parse(until));
  const precedesRecord =
    first?.from === since &&
    Math.abs(Date.parse(first.until) - startMs) < GAP_MIN_MS;

  const sentences = [];
  const time = formatTime(complete_since);
  if (precedesRecord) {
    gaps.shift();
    sentences.push(t('outages.begins', { time }));
  } else if (Date.parse(complete_since) >= Date.parse(since) + GAP_MIN_MS) {
    sentences.push(t('outages.completeSince', { time }));
  }

  const [longest] = gaps.toSorted((a, b) => b.lengthMs - a.lengthMs);
  if (longest) {
    sentences.push(
      t('outages.gaps', {
        total: formatSpan(gaps.reduce((sum, gap) => sum + gap.lengthMs, 0)),
        from: formatTime(longest.from),
        until: formatTime(longest.until),
      }),
    );
  }
  return sentences;
}

/**
 * Returns a sentence for each thing that the report lacks.
 * @param {Api<'OutageReport'>} report
 */
export function caveatsOf(report) {
  const { silent_nodes, unsaved_nodes, truncated } = report;
  return [
    silent_nodes.length > 0 &&
      t('outages.silent', { nodes: formatList(silent_nodes) }),
    ...describeGaps(report),
    truncated && t('outages.truncated'),
    unsaved_nodes.length > 0 &&
      t('outages.unsaved', { nodes: formatList(unsaved_nodes) }),
  ].filter(text => text !== false);
}
