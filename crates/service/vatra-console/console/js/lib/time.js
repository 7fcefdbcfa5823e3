// Time and duration formatting. Times are shown in UTC and follow the node's clock, not the browser's.

import { LOCALE, t } from './i18n.js';

/** The `Date` header has a resolution of one second, so smaller offsets are ignored. */
const TOLERANCE_MS = 1500;

export const HOUR_MS = 36e5;
export const DAY_MS = 24 * HOUR_MS;

let offsetMs = 0;

/** Returns the node's current time, in milliseconds since the Unix epoch. */
export const now = () => Date.now() + offsetMs;

/** @param {number} time */
export function setClock(time) {
  if (Math.abs(time - now()) > TOLERANCE_MS) offsetMs = time - Date.now();
}

/** @param {number} number */
export const pad = number => String(number).padStart(2, '0');

/**
 * Formats a time as `14:02 UTC`. Adds the weekday if it is not today, the date if it is six or more days away, and the
 * year if it is not the current one.
 * @param {string | number | Date | null | undefined} timestamp
 */
export function formatTime(timestamp) {
  if (!timestamp) return '–';

  const at = new Date(timestamp);
  const today = new Date(now());
  const time = t('time.utc', {
    time: `${pad(at.getUTCHours())}:${pad(at.getUTCMinutes())}`,
  });

  const isToday =
    at.toISOString().slice(0, 10) === today.toISOString().slice(0, 10);
  if (isToday) return time;

  const isThisYear = at.getUTCFullYear() === today.getUTCFullYear();
  const year = isThisYear ? undefined : 'numeric';
  /** @type {Intl.DateTimeFormatOptions} */
  const style =
    Math.abs(now() - at.getTime()) < 6 * DAY_MS
      ? { weekday: 'short' }
      : { day: 'numeric', month: 'short', year };

  return t('time.dayAndTime', {
    day: at.toLocaleDateString(LOCALE, { ...style, timeZone: 'UTC' }),
    time,
  });
}

/**
 * Formats the time in which an alert applies, such as `From 14:00 UTC until Wed 02:00 UTC`. Returns null if it has none.
 * @param {{ onset?: string | null, expires?: string | null }} alert
 */
export function formatPeriod({ onset, expires }) {
  const from = formatTime(onset);
  const to = formatTime(expires);

  if (onset && expires) return t('brief.period', { from, to });
  if (onset) return t('brief.from', { from });
  return expires ? t('brief.until', { to }) : null;
}

/**
 * Formats a time in full, for a page that is read later: `2026-03-04 14:02`.
 * @param {string | number} timestamp
 */
export const formatDateTime = timestamp =>
  new Date(timestamp).toISOString().slice(0, 16).replace('T', ' ');

/** @param {number} milliseconds */
function splitDuration(milliseconds) {
  const total = Math.floor(Math.max(0, milliseconds) / 60000);
  return {
    days: Math.floor(total / 1440),
    hours: Math.floor(total / 60) % 24,
    minutes: total % 60,
  };
}

/**
 * Formats a duration compactly: `16 min`, `4 h 25`, `3 d`.
 * @param {number} milliseconds
 */
export function formatDuration(milliseconds) {
  const { days, hours, minutes } = splitDuration(milliseconds);
  if (days) return t('duration.days', { days });
  if (hours) return t('duration.hours', { hours, minutes: pad(minutes) });
  return minutes ? t('duration.minutes', { minutes }) : t('time.now');
}

/**
 * Formats a past time relative to now: `just now`, `16 min ago`.
 * @param {string} timestamp
 */
export function formatAgo(timestamp) {
  const { days, hours, minutes } = splitDuration(now() - Date.parse(timestamp));
  if (days) return t('time.daysAgo', { count: days });
  if (hours) return t('time.hoursAgo', { hours, minutes });
  return minutes ? t('time.minutesAgo', { minutes }) : t('time.justNow');
}

/**
 * Formats a short duration in seconds or rounded minutes.
 * @param {number} seconds
 */
export const formatSeconds = seconds =>
  seconds < 90
    ? t('duration.seconds', { seconds })
    : t('duration.minutes', { minutes: Math.round(seconds / 60) });

/**
 * Returns the time `at` in a time zone as `{ time: '16:47', offset: 'UTC+2', isNight }`, or null without a valid zone.
 * @param {string | null | undefined} zone
 */
export function localTime(zone, at = now()) {
  // Without a zone, `Intl` would use the browser's.
  if (!zone) return null;

  try {
    // The locale is fixed because the parts are parsed below.
    const parts = new Intl.DateTimeFormat('en-GB', {
      timeZone: zone,
      hour: '2-digit',
      minute: '2-digit',
      timeZoneName: 'shortOffset',
    }).formatToParts(at);

    /** @param {string} type */
    const part = type => parts.find(item => item.type === type)?.value ?? '';
    const hour = Number(part('hour'));

    return {
      time: `${part('hour')}:${part('minute')}`,
      offset: part('timeZoneName').replace('GMT', 'UTC'),
      isNight: hour < 7 || hour >= 22,
    };
  } catch {
    return null;
  }
}

/**
 * Returns by how much the clocks of `zone` are ahead of UTC at the time `at`, or 0 without a valid zone.
 * @param {string} zone
 * @param {number} at
 */
export function zoneOffsetMs(zone, at) {
  const [, sign = '+', hours = 0, minutes = 0] =
    localTime(zone, at)?.offset.match(/([+-])(\d+)(?::(\d+))?/) ?? [];
  return Number(`${sign}1`) * (Number(hours) + Number(minutes) / 60) * HOUR_MS;
}

/**
 * Returns the current IANA name of a time zone. Some browsers still report the former one.
 * @param {string} zone
 */
export const zoneName = zone => (zone === 'Europe/Kiev' ? 'Europe/Kyiv' : zone);
