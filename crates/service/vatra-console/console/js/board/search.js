// Searches on the node: turns the text of the search box into requests, and keeps the latest result.

import state, { updated, withDefaults } from '../lib/state.js';
import { messageOf, request } from '../lib/api.js';
import { referenceOf } from '../lib/references.js';
import { asOfNow } from './filters.js';

const DEBOUNCE_MS = 200;
/** Delay before a search is repeated because alerts changed, the index was behind or the request failed. */
const REPEAT_MS = 2000;
/** Maximum number of active alerts in a result, and of ended ones. */
const RESULTS_MAX = 200;
/** A lookup returns no titles, so up to this many alerts are fetched one by one. */
const FETCHES_MAX = 50;
/** The node's limit for the `text` parameter. */
const TEXT_MAX_BYTES = 512;
const RECORD_ID = /^[\da-f]{8,32}$/i;
/** A separator of a defanged value, with the spaces that a PDF or an email has put around it. */
const SPACED_SEPARATOR = /[ \t]*([[({](?:\.|@|:|dot|at)[\])}])[ \t]*/gi;

/**
 * Returns true if a term has the shape of an address, name, URL or hash. Only the node validates it.
 * @param {string} term
 */
const isValue = term =>
  /[.:@].*[^.:*]$|[[({](dot|at)[\])}]|^[\da-f]{32,}$/i.test(term);

/**
 * Removes the punctuation of a sentence from around a value. Any other term is returned unchanged.
 * @param {string} term
 */
function bareValue(term) {
  // A colon can end an IPv6 address, and a bracket can be part of a URL.
  let bare = term.replace(/[.!?…]+$|(?<!:):$/, '');
  bare = bare.match(/^[(<](.*)[)>]$/)?.[1] ?? bare;
  if (!bare.includes('(')) bare = bare.replace(/\)$/, '');

  return isValue(bare) ? bare : term;
}

/**
 * Decides what to request: a text search, a lookup of `values`, alerts by their `ids` or references, or several of these.
 * @param {string} input
 * @returns {{ text?: string, ids?: string[], values: string[] }}
 */
export function planSearch(input) {
  const text = input.trim();
  if (/["«»“”„]/.test(text)) return { text, values: [] };

  // A URL can contain commas and semicolons.
  const terms = text
    .replaceAll(SPACED_SEPARATOR, '$1')
    .split(/\s+/)
    .flatMap(term =>
      /\/\/|\/\]/.test(term) ? term.replace(/[,;]$/, '') : term.split(/[,;]/),
    )
    .filter(Boolean)
    .map(bareValue);

  const count = terms.filter(isValue).length;

  // A text search requires all terms, but a list of values asks about each of them.
  const isList = count > 1 && count > terms.length / 2;
  const isSingleValue = count === 1 && terms.length === 1;
  if (
    isList ||
    (isSingleValue && new TextEncoder().encode(text).length > TEXT_MAX_BYTES)
  ) {
    return { values: [...new Set(terms)] };
  }

  if (isSingleValue && terms[0] !== text) return planSearch(terms[0]);

  const ids = [RECORD_ID.test(text) && text, referenceOf(text)];
  const last = input.split(/\s/).at(-1) ?? '';
  const isTyping = /^[\p{L}\p{N}'’-]{2,}$/u.test(last) && !isValue(last);

  return {
    text: isTyping ? `${text}*` : text,
    ids: ids.filter(id => typeof id === 'string'),
    values: isSingleValue ? terms : [],
  };
}

/**
 * @param {SearchQuery} query
 * @returns {Promise<SearchResult>}
 */
async function fetchResult({ text: input, scope }) {
  const { text, ids = [], values } = planSearch(input);
  const common = {
    ...asOfNow(scope),
    realm: scope.realm ?? 'ops,exercise',
    limit: RESULTS_MAX,
  };

  /** @param {BoardQuery} query */
  const list = async query =>
    (await request('GET', '/board', { query: { ...common, ...query } })).data;

  // Separate requests, so that ended alerts cannot displace active ones.
  const statuses = scope.status?.startsWith('active,')
    ? ['active', scope.status.replace('active,', '')]
    : [scope.status];

  // An exercise must not make a value look reported or sighted, so the lookup covers only real alerts.
  const lookUp = async () =>
    (await request('POST', '/indicators/lookup', { body: { values } })).data;

  const [lookup, pages] = await Promise.all([
    values.length ? lookUp() : null,
    Promise.all([
      ...(text ? statuses.map(status => list({ text, status })) : []),
      ...ids.map(id => list({ id })),
    ]),
  ]);

  const listed = text ? [] : (lookup?.items ?? []);
  const matched = new Set(
    listed.flatMap(item => item.alerts.map(alert => alert.id)),
  );

  // The cache cannot tell whether an alert changed within a period.
  const cached = scope.since
    ? []
    : [...matched].flatMap(id => state.alerts.get(id) ?? []);
  const unknown = [...matched].filter(
    id => !cached.some(alert => alert.id === id),
  );
  const fetched = await Promise.all(
    unknown.slice(0, FETCHES_MAX).map(id => list({ id })),
  );
  pages.push(...fetched);

  const alerts = [
    ...cached,
    ...pages.flatMap(page => page.items).map(withDefaults),
  ];

  return {
    alerts: new Map(alerts.map(alert => [alert.id, alert])),
    values,
    lookup,
    isPartial:
      pages.some(page => page.next) ||
      unknown.length > FETCHES_MAX ||
      listed.some(item => item.total > item.alerts.length),
    isBehind: [lookup, ...pages].some(page => page?.index_behind),
  };
}

/**
 * Creates a debounced search. `onResult` runs when `result` or `error` has changed. Its argument is true if the query
 * was only repeated.
 * @param {(isRepeat: boolean) => void} onResult
 */
export function liveSearch(onResult) {
  /** @type {SearchQuery | null} */
  let query = null;
  let timer = 0;
  let isBusy = false;
  let isStale = false;

  /**
   * @param {number} delayMs
   * @param {boolean} isRepeat
   */
  function schedule(delayMs, isRepeat) {
    const sent = query;
    clearTimeout(timer);
    isBusy = sent !== null;

    if (!sent) return;

    timer = setTimeout(async () => {
      isStale = false;

      const outcome = await fetchResult(sent).catch(messageOf);
      if (query !== sent) return;

      if (typeof outcome === 'string') {
        search.result = null;
        search.error = outcome;
      } else {
        search.result = outcome;
        search.error = null;
      }
      isBusy = false;

      if (isStale || !search.result || search.result.isBehind) {
        schedule(REPEAT_MS, true);
      }

      onResult(isRepeat);
    }, delayMs);
  }

  const search = {
    result: /** @type {SearchResult | null} */ (null),
    error: /** @type {string | null} */ (null),
    /**
     * Starts a search, unless the query is unchanged. Null ends the search.
     * @param {SearchQuery | null} wanted
     */
    setQuery(wanted) {
      if (JSON.stringify(wanted) === JSON.stringify(query)) return;

      query = wanted;
      search.result = null;
      search.error = null;
      schedule(DEBOUNCE_MS, false);
    },
    /**
     * Applies stream events to the result, and repeats the search soon. A stream of changes does not postpone that.
     * @param {Changes} changes
     */
    update({ alerts, isReloaded }) {
      if (!alerts.size && !isReloaded) return;

      for (const [id, before] of search.result?.alerts ?? []) {
        const alert = alerts.get(id);
        if (alert) {
          search.result?.alerts.set(id, updated(before, alert));
        } else if (alert === null) {
          search.result?.alerts.delete(id);
        }
      }

      if (isBusy) {
        isStale = true;
      } else {
        schedule(REPEAT_MS, true);
      }
    },
  };

  return search;
}
