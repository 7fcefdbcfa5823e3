// HTTP client for the node's API. The token is sent in a header, never in a URL.

import { t } from './i18n.js';
import { setClock } from './time.js';

const ROOT = '/api/v1';
/** Longer than the node's own request timeout of 30 s. */
const REQUEST_TIMEOUT_MS = 35000;
/** The node sends a heartbeat on an idle stream every 5 s. */
const STREAM_TIMEOUT_MS = 12000;

let token = null;
let onUnauthorized = () => {};

/** Sets the token for later requests. `onRejected` runs when the node rejects it with status 401. */
export function authorize(value, onRejected = () => {}) {
  token = value;
  onUnauthorized = onRejected;
}

/** The node rejected the request. Nothing was changed unless the message says otherwise. */
export class ApiError extends Error {
  constructor(response, problem) {
    const detail = problem.detail ?? t('error.http', { status: response.status });
    super([detail, problem.remedy].filter(Boolean).map(toSentence).join(' '));
    this.status = response.status;
    /** The top-level field that is invalid: `countries` for `countries[0]`. */
    this.field = problem.field?.match(/^\w+/)?.[0] ?? null;
    /** For status 412: the current record and its ETag. */
    this.current = problem.current ?? null;
    this.etag = response.headers.get('etag');
  }
}

/** No response arrived, so the request may or may not have been applied. */
export class NetworkError extends Error {
  constructor() { super(t('error.noResponse')); }
}

const toSentence = text => `${text.replace(/^./, letter => letter.toUpperCase())}${/[.!?]$/.test(text) ? '' : '.'}`;

async function send(method, path, { body, headers = {}, signal, root = ROOT }) {
  const sentToken = token;
  let response;
  try {
    response = await fetch(root + path, {
      method, signal, cache: 'no-store', credentials: 'omit',
      headers: { ...(token && { Authorization: `Bearer ${token}` }),
        ...(body && { 'Content-Type': 'application/json' }), ...headers },
      body: body && JSON.stringify(body),
    });
  } catch {
    throw new NetworkError();
  }
  if (response.ok) return response;
  const problem = await response.json().catch(() => null);
  // A gateway error without a problem document comes from a proxy that cannot reach the node.
  if (!problem && response.status >= 502) throw new NetworkError();
  // A late 401 for a previous token must not end the current session.
  if (response.status === 401 && sentToken !== null && sentToken === token) onUnauthorized();
  throw new ApiError(response, problem ?? {});
}

/** Sends a request and returns `{ data, etag }`. Throws `ApiError` or `NetworkError`. */
export async function request(method, path, { timeoutMs = REQUEST_TIMEOUT_MS, ...options } = {}) {
  const response = await send(method, path, { ...options, signal: AbortSignal.timeout(timeoutMs) });
  setClock(Date.parse(response.headers.get('date')));
  try {
    return { data: await response.json(), etag: response.headers.get('etag') };
  } catch {
    throw new NetworkError();
  }
}

/** Yields the pages of a paginated list. */
export async function* fetchPages(path) {
  let cursor = null;
  do {
    const { data } = await request('GET', cursor === null ? path
      : `${path}${path.includes('?') ? '&' : '?'}cursor=${encodeURIComponent(cursor)}`);
    yield data;
    cursor = data.next ?? null;
  } while (cursor !== null);
}

/** Returns all items of a paginated list. */
export async function fetchAll(path) {
  const items = [];
  for await (const page of fetchPages(path)) items.push(...page.items);
  return items;
}

/** Yields events until the stream ends or times out. Uses `fetch` because `EventSource` cannot send a token. */
export async function* streamEvents(query, signal) {
  const timeout = new AbortController();
  let timer = setTimeout(() => timeout.abort(), STREAM_TIMEOUT_MS);
  try {
    const response = await send('GET', `/stream.ndjson?${query}`,
      { signal: AbortSignal.any([signal, timeout.signal]) });
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    let partialLine = '';
    for (;;) {
      const { done, value } = await reader.read().catch(() => ({ done: true }));
      if (done) return;
      clearTimeout(timer);
      timer = setTimeout(() => timeout.abort(), STREAM_TIMEOUT_MS);
      const lines = (partialLine + value).split('\n');
      partialLine = lines.pop();
      for (const line of lines) if (line) yield JSON.parse(line);
    }
  } finally {
    clearTimeout(timer);
    timeout.abort();
  }
}
