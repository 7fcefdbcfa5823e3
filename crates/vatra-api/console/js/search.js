// Searches on the node: turns the text of the search box into requests, and keeps the latest result.

import state, { withDefaults } from './state.js';
import { messageOf, request } from './api.js';

const DEBOUNCE_MS = 200;
/** Delay before a search is repeated because alerts changed, the index was behind or the request failed. */
const REPEAT_MS = 2000;
/** Maximum number of active alerts in a result, and of ended ones. */
const RESULTS_MAX = 200;
/** A lookup returns no titles, so up to this many ended alerts are fetched one by one. */
const FETCHES_MAX = 20;
/** The node's limit for the `text` parameter. */
const TEXT_MAX_BYTES = 512;
const ID_OR_CODE = /^([\da-f]{8,32}|[\da-tv-z]{4}-[\da-tv-z]{4})$/i;

/**
 * Returns true if a term has the shape of an address, name, URL or hash. Only the node validates it.
 * @param {string} term
 */
const isValue = term => /[.:@].*[^.:*]$|[[({](dot|at)[\])}]|^[\da-f]{32,}$/i.test(term);

/**
 * Decides what to request: a text search, a lookup of `values`, an alert by its `id`, or several of these.
 * @param {string} input
 * @returns {{ text?: string, id?: string, values: string[] }}
 */
export function planSearch(input) {
  const text = input.trim();
  if (/["«»“”„]/.test(text)) return { text, values: [] };
  // A URL can contain commas and semicolons.
  const terms = text
    .split(/\s+/)
    .flatMap(term => (/\/\/|\/\]/.test(term) ? term.replace(/[,;]$/, '') : term.split(/[,;]/)))
    .filter(Boolean);
  const count = terms.filter(isValue).length;
  // A text search requires all terms, but a list of values asks about each of them.
  const isList = count > 1 && count > terms.length / 2;
  const isSingleValue = count === 1 && terms.length === 1;
  if (isList || (isSingleValue && new TextEncoder().encode(text).length > TEXT_MAX_BYTES)) {
    return { values: [...new Set(terms)] };
  }
  const last = input.split(/\s/).at(-1) ?? '';
  const isTyping = /^[\p{L}\p{N}'’-]{2,}$/u.test(last) && !isValue(last);
  return {
    text: isTyping ? `${text}*` : text,
    id: ID_OR_CODE.test(text) ? text : undefined,
    values: isSingleValue ? terms : [],
  };
}

/**
 * @param {SearchQuery} query
 * @returns {Promise<SearchResult>}
 */
async function fetchResult({ text: input, sector, owner }) {
  const { text, id, values } = planSearch(input);
  const scope = { realm: 'ops,exercise', sector: sector || undefined, owner: owner || undefined };
  /** @param {QueryOf<'GET', '/alerts'>} query */
  const list = async query =>
    (await request('GET', '/alerts', { query: { ...scope, limit: RESULTS_MAX, ...query } })).data;
  // An exercise must not make a value look reported or sighted, so the lookup covers only real alerts.
  const lookUp = async () => (await request('POST', '/indicators/lookup', { body: { values } })).data;
  const [lookup, pages] = await Promise.all([
    values.length ? lookUp() : null,
    Promise.all([
      // Separate requests, so that ended alerts cannot displace active ones.
      ...(text ? ['active', 'resolved,superseded,cancelled,expired'].map(status => list({ text, status })) : []),
      ...(id ? [list({ id })] : []),
    ]),
  ]);
  const listed = text ? [] : (lookup?.items ?? []);
  const matched = new Set(listed.flatMap(item => item.alerts.map(alert => alert.id)));
  const unknown = [...matched].filter(id => !state.alerts.has(id));
  pages.push(...(await Promise.all(unknown.slice(0, FETCHES_MAX).map(id => list({ id })))));
  const alerts = new Map(pages.flatMap(page => page.items).map(item => [item.id, withDefaults(item)]));
  return {
    ids: new Set([...matched, ...alerts.keys()]),
    ended: new Map([...alerts].filter(([, alert]) => alert.status !== 'active' || alert.expired)),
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
      [search.result, search.error] = typeof outcome === 'string' ? [null, outcome] : [outcome, null];
      isBusy = false;
      if (isStale || !search.result || search.result.isBehind) schedule(REPEAT_MS, true);
      onResult(isRepeat);
    }, delayMs);
  }

  const search = {
    result: /** @type {SearchResult | null} */ (null),
    error: /** @type {string | null} */ (null),
    /**
     * Starts a search, unless the query is unchanged. Null or blank text ends the search.
     * @param {SearchQuery | null} next
     */
    setQuery(next) {
      const wanted = next?.text.trim() ? { text: next.text, sector: next.sector, owner: next.owner } : null;
      if (JSON.stringify(wanted) === JSON.stringify(query)) return;
      [query, search.result, search.error] = [wanted, null, null];
      schedule(DEBOUNCE_MS, false);
    },
    /** Repeats the search soon. A stream of changes does not postpone it. */
    refresh() {
      if (isBusy) isStale = true;
      else schedule(REPEAT_MS, true);
    },
  };
  return search;
}
