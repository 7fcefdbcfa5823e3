// The board's views and filters. They are stored in the URL, and applied by the node wherever it supports them.

import state, {
  isUnacknowledged,
  members,
  ownMember,
  statusOf,
} from '../lib/state.js';
import {
  CLASSES,
  KINDS,
  SECTORS,
  SEVERITIES,
  STATUSES,
  TLP_LEVELS,
} from '../lib/enums.js';
import { HOUR_MS, now } from '../lib/time.js';

/**
 * @template {keyof Api<'ResponseView'>} Field
 * @param {Field} field
 * @param {Api<'ResponseView'>[Field]} value
 * @returns {(alert: Alert) => boolean}
 */
const anyResponse = (field, value) => alert =>
  Object.values(alert.responses).some(response => response[field] === value);

/** @type {Record<string, (alert: Alert) => boolean>} */
const RESPONSE_FILTERS = {
  unacknowledged: isUnacknowledged,
  affected: anyResponse('assessment', 'affected'),
  assistance: anyResponse('assistance', 'requested'),
  conflicts: alert =>
    Object.keys(alert.conflicts).length > 0 || alert.cancel_disputed,
};

/** @type {Record<string, number>} */
const PERIOD_HOURS = {
  '1h': 1,
  '12h': 12,
  '24h': 24,
  '7d': 7 * 24,
  '30d': 30 * 24,
};

/** The pattern of a list of countries. */
export const PLACES = '[A-Z]{2}(,[A-Z]{2})*';

/** Returns the valid values of each filter. */
export const filterOptions = () => ({
  view: ['feeds', 'ended'],
  show: Object.keys(RESPONSE_FILTERS),
  severity: SEVERITIES.slice(0, -1),
  kind: KINDS,
  place: /** @type {string[]} */ ([]),
  tlp: TLP_LEVELS,
  status: STATUSES,
  since: Object.keys(PERIOD_HOURS),
  sector: SECTORS,
  owner: members(),
  realm: ['exercise'],
});

/** @type {Record<FilterName, string>} */
const NONE = {
  view: '',
  show: '',
  severity: '',
  kind: '',
  place: '',
  tlp: '',
  status: '',
  since: '',
  sector: '',
  owner: '',
  realm: '',
};

const NAMES = /** @type {FilterName[]} */ (Object.keys(NONE));

/** The active filters. The search text is not in the URL, because the browser's history would keep it. */
export const filters = { ...NONE, text: '' };
export const isSearching = () => filters.text.trim() !== '';

export const filterCount = () =>
  NAMES.filter(name => name !== 'view' && filters[name]).length;

export function clearFilters(view = '') {
  for (const name of NAMES) {
    filters[name] = '';
  }

  filters.view = view;
  filters.text = '';
}

/** Returns the fragment of the URL that opens the board with the current filters. */
export function boardHash() {
  const query = new URLSearchParams(
    NAMES.filter(name => filters[name]).map(name => [name, filters[name]]),
  ).toString();
  return `#/board${query && `?${query}`}`;
}

/**
 * Sets the filters from the parameters of a URL. Invalid values are ignored.
 * @param {URLSearchParams} parameters
 */
export function readFilters(parameters) {
  const options = filterOptions();
  for (const name of NAMES) {
    filters[name] =
      options[name].find(value => value === parameters.get(name)) ?? '';
  }

  const place = parameters.get('place') ?? '';
  if (new RegExp(`^${PLACES}$`).test(place)) filters.place = place;
}

/**
 * Opens the board with the results for `text`.
 * @param {string} text
 */
export function searchBoard(text) {
  clearFilters();
  filters.text = text;
  location.hash = '#/board';
}

/** @returns {string[]} */
function listedClasses() {
  // A search covers all views.
  return CLASSES.filter(
    name => isSearching() || (name === 'bulk') === (filters.view === 'feeds'),
  );
}

/** @returns {string[]} */
function listedStatuses() {
  if (filters.status) return [filters.status];
  return STATUSES.filter(
    name => isSearching() || (name !== 'active') === (filters.view === 'ended'),
  );
}

/** Returns true if the node cannot apply one of the filters, so that the console must examine its results. */
export const needsScan = () =>
  filters.show !== '' && filters.show !== 'unacknowledged';

/**
 * Returns the parameters of `/board` for the filters. `since` stays a period, so that equal filters compare equal.
 * @returns {BoardQuery}
 */
export function boardQuery() {
  const isAwaiting = filters.show === 'unacknowledged';
  const others = isAwaiting
    ? state.charter.members
        .map(item => item.code)
        .filter(code => code !== ownMember())
    : [];

  return {
    class: listedClasses().join(),
    status: listedStatuses().join(),
    min_severity: SEVERITIES.find(value => value === filters.severity),
    kind: filters.kind || undefined,
    place: filters.place || undefined,
    tlp: filters.tlp || undefined,
    since: filters.since || undefined,
    sector: filters.sector || undefined,
    owner: filters.owner || others.join() || undefined,
    awaiting: isAwaiting ? ownMember() : undefined,
    realm: filters.realm || undefined,
  };
}

/**
 * Replaces the period of a query with its start time.
 * @param {BoardQuery} query
 * @returns {BoardQuery}
 */
export const asOfNow = query => ({
  ...query,
  since:
    query.since &&
    new Date(now() - PERIOD_HOURS[query.since] * HOUR_MS).toISOString(),
});

/**
 * Applies the view and the filters, except for the period, the place and the search text.
 * @param {Alert} alert
 */
export function matches(alert) {
  const { show, severity, kind, tlp, sector, owner, realm } = filters;

  /** @param {string} value */
  const rank = value => /** @type {string[]} */ (SEVERITIES).indexOf(value);
  return (
    listedClasses().includes(alert.class) &&
    listedStatuses().includes(statusOf(alert)) &&
    (!show || RESPONSE_FILTERS[show](alert)) &&
    (!severity || rank(alert.severity) <= rank(severity)) &&
    (!kind || alert.kind === kind) &&
    (!tlp || alert.tlp === tlp) &&
    (!sector || alert.sectors.some(value => value === sector)) &&
    (!owner || alert.owner === owner) &&
    (!realm || Boolean(alert.exercise))
  );
}
