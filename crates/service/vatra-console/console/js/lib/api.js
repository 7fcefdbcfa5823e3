// HTTP client for the node's API. The session secret is sent in a header and a cookie, never in a URL.

import { required } from './dom.js';
import { LOCALE, findLabel, t } from './i18n.js';
import { setClock } from './time.js';

const ROOT = '/api/v1';
/** Longer than the node's own request timeout of 30 s. */
const REQUEST_TIMEOUT_MS = 35000;
/** The node sends a heartbeat on an idle stream every 5 s. */
const STREAM_TIMEOUT_MS = 12000;
/** Enough for the largest attachment at 256 kbit/s. */
const TRANSFER_TIMEOUT_MS = 15 * 60000;

/**
 * The options of any request, after they have been checked against its operation.
 * @typedef {object} RequestParts
 * @property {string} [id]
 * @property {object} [query]
 * @property {object} [body]
 * @property {Record<string, string>} [headers]
 * @property {number} [timeoutMs]
 * @property {boolean} [isOutsideSession] Whether the request is independent of the page's session.
 */

/** Stands for the secret of a single sign-on session, which is in a cookie that scripts cannot read. */
export const COOKIE = 'cookie';

/**
 * @typedef {object} Session
 * @property {Record<string, string>} headers
 * @property {AbortSignal} ended
 * @property {() => void} onRejected
 */

/** @type {Session | null} */
let pageSession = null;

/**
 * Returns the options of a request that uses the session `token` instead of that of the page.
 * @param {string} token
 */
export const usingSession = token => ({
  isOutsideSession: true,
  headers: { 'vatra-session': token === COOKIE ? '1' : token },
});

/**
 * Sets the session of all later requests. Throws if the page has had one before.
 * @param {string} token
 * @param {AbortSignal} ended Aborts the requests of the session.
 * @param {() => void} onRejected Runs when the node rejects the session with status 401.
 */
export function authorize(token, ended, onRejected) {
  if (pageSession) throw new Error('a page can have only one session');
  pageSession = { headers: usingSession(token).headers, ended, onRejected };
}

/** @param {RequestParts} parts */
const sessionOf = parts => (parts.isOutsideSession ? null : pageSession);

/**
 * Returns a promise like `pending` that never settles once `session` has ended. No caller can then show the previous
 * user's data, or an error about it.
 * @template T
 * @param {Session | null} session
 * @param {Promise<T>} pending
 */
const during = (session, pending) =>
  pending.finally(() => session?.ended.aborted && new Promise(() => {}));

/**
 * Returns the text to show for a caught error.
 * @param {unknown} error
 */
export const messageOf = error =>
  error instanceof Error ? error.message : String(error);

/**
 * Returns true if a write failed because the record no longer matches `If-Match`.
 * @param {unknown} error
 */
export const isStaleWrite = error =>
  error instanceof ApiError && error.status === 412;

/** @param {unknown} error */
export const isUnauthorized = error =>
  error instanceof ApiError && error.status === 401;

/** The node rejected the request. Nothing was changed unless the message says otherwise. */
export class ApiError extends Error {
  /**
   * @param {Pick<Response, 'status' | 'headers'>} response
   * @param {Partial<Api<'Problem'>>} problem
   */
  constructor(response, problem) {
    const detail =
      problem.detail ?? t('error.http', { status: response.status });

    const advice = findLabel('cause', problem.code);
    const field = problem.field?.match(/^\w+/)?.[0] ?? null;

    // The node writes only English. Its text has the details, but other users get it only if nothing else says enough.
    const isEnglish = LOCALE.startsWith('en');
    const summary = !isEnglish && findLabel('refusal', String(response.status));
    const original = [summary, detail, problem.remedy]
      .flatMap(text => (text ? toSentence(text) : []))
      .join(' ');
    const translated = [findLabel('field', field), advice]
      .filter(Boolean)
      .join(': ');

    super(advice && !isEnglish ? translated : original);
    /** The cause and its remedy in the user's language, without the name of the field. */
    this.advice = advice;
    this.status = response.status;

    /** The value that is invalid, such as `shifts[3].to`. */
    this.path = problem.field ?? null;
    /** The top-level field that is invalid: `countries` for `countries[0]`. */
    this.field = field;

    /** For status 412: the current record and its ETag. */
    this.current = problem.current ?? null;
    this.etag = response.headers.get('etag');
  }
}

/** No response arrived, so the request may or may not have been applied. */
export class NetworkError extends Error {
  constructor() {
    super(t('error.noResponse'));
  }
}

/** @param {string} text */
const toSentence = text =>
  `${text.replace(/^./, letter => letter.toUpperCase())}${/[.!?]$/.test(text) ? '' : '.'}`;

/**
 * Returns the URL of an operation. Query parameters that are undefined are omitted.
 * @param {string} path
 * @param {RequestParts} parts
 */
function urlOf(path, { id = '', query = {} }) {
  const parameters = Object.entries(query).filter(
    ([, value]) => value !== undefined,
  );
  const search = new URLSearchParams(
    parameters.map(([name, value]) => [name, String(value)]),
  ).toString();
  const root = path.split('/')[1] === 'login' ? '' : ROOT;

  return `${root}${path.replace(/\{\w+\}/, encodeURIComponent(id))}${search && `?${search}`}`;
}

/**
 * @param {Method} method
 * @param {string} url
 * @param {RequestParts} parts
 * @param {AbortSignal} signal
 */
async function send(method, url, parts, signal) {
  const { body, headers = {} } = parts;
  const session = sessionOf(parts);

  let response;
  try {
    response = await fetch(url, {
      method,
      signal: session ? AbortSignal.any([signal, session.ended]) : signal,
      cache: 'no-store',
      credentials: 'same-origin',
      headers: {
        ...session?.headers,
        ...(body && { 'Content-Type': 'application/json' }),
        ...headers,
      },
      body: body && JSON.stringify(body),
    });
  } catch {
    throw new NetworkError();
  }

  if (response.ok) return response;

  throw errorOf(response, await response.json().catch(() => null), session);
}

/**
 * Returns the error for a failed request, and reports a rejected session.
 * @param {Pick<Response, 'status' | 'headers'>} response
 * @param {Partial<Api<'Problem'>> | null} problem
 * @param {Session | null} session
 */
function errorOf(response, problem, session) {
  // A gateway error without a problem document comes from a proxy that cannot reach the node.
  if (!problem && response.status >= 502) return new NetworkError();

  if (response.status === 401 && !session?.ended.aborted) session?.onRejected();

  return new ApiError(response, problem ?? {});
}

/**
 * Fetches a file. `url` is a path on the node.
 * @param {string} url
 */
export function fetchFile(url) {
  const timeout = AbortSignal.timeout(TRANSFER_TIMEOUT_MS);
  const content = send('GET', url, {}, timeout).then(response =>
    response.blob().catch(() => Promise.reject(new NetworkError())),
  );

  return during(pageSession, content);
}

/**
 * Attaches a file to an alert. Uses `XMLHttpRequest` because `fetch` does not report the progress of an upload.
 * @param {string} id
 * @param {QueryOf<'POST', '/alerts/{id}/attachments'>} query
 * @param {Blob} content
 * @param {(sentBytes: number) => void} onProgress
 * @returns {Promise<void>}
 */
export function sendFile(id, query, content, onProgress) {
  const session = required(pageSession);

  /** @type {Promise<void>} */
  const sending = new Promise((resolve, reject) => {
    session.ended.throwIfAborted();

    const transfer = new XMLHttpRequest();
    const abort = () => transfer.abort();
    session.ended.addEventListener('abort', abort);
    transfer.open('POST', urlOf('/alerts/{id}/attachments', { id, query }));

    for (const [name, value] of Object.entries(session.headers)) {
      transfer.setRequestHeader(name, value);
    }

    transfer.setRequestHeader(
      'Content-Type',
      content.type || 'application/octet-stream',
    );
    transfer.responseType = 'json';
    transfer.timeout = TRANSFER_TIMEOUT_MS;
    transfer.upload.onprogress = event => onProgress(event.loaded);

    transfer.onloadend = () => {
      session.ended.removeEventListener('abort', abort);

      const { status, response } = transfer;
      if (status === 0) {
        reject(new NetworkError());
      } else if (status < 300) {
        resolve();
      } else {
        reject(errorOf({ status, headers: new Headers() }, response, session));
      }
    };

    transfer.send(content);
  });

  return during(session, sending);
}

/**
 * Sends a request and parses the response. The callers give the data its type.
 * @param {Method} method
 * @param {string} path
 * @param {RequestParts} parts
 */
function exchange(method, path, parts) {
  const timeout = AbortSignal.timeout(parts.timeoutMs ?? REQUEST_TIMEOUT_MS);
  const result = send(method, urlOf(path, parts), parts, timeout).then(parse);

  return during(sessionOf(parts), result);
}

/** @param {Response} response */
async function parse(response) {
  setClock(Date.parse(response.headers.get('date') ?? ''));
  try {
    return { data: await response.json(), etag: response.headers.get('etag') };
  } catch {
    throw new NetworkError();
  }
}

/**
 * Sends a request and returns `{ data, etag }`. Throws `ApiError` or `NetworkError`.
 * @template {Method} M
 * @template {PathOf<M>} P
 * @param {M} method
 * @param {P} path
 * @param {RequestArguments<M, P>} options
 * @returns {Promise<{ data: DataOf<M, P>, etag: string | null }>}
 */
export const request = (method, path, ...options) =>
  exchange(
    method,
    path,
    /** @type {RequestParts[]} */ (/** @type {unknown} */ (options))[0] ?? {},
  );

/**
 * Yields the items of each page of a paginated list.
 * @template {ListPath} P
 * @param {P} path
 * @param {RequestOptions<'GET', P>} options
 */
export async function* fetchPages(path, options) {
  const parts = /** @type {RequestParts} */ (/** @type {unknown} */ (options));
  /** @type {string | undefined} */
  let cursor;
  do {
    const { data } = await exchange('GET', path, {
      ...parts,
      query: { ...parts.query, cursor },
    });
    /** @type {{ items: ItemOf<P>[], next: string | null }} */
    const { items, next } = data;
    yield items;
    cursor = next ?? undefined;
  } while (cursor !== undefined);
}

/**
 * Returns all items of a paginated list.
 * @template {ListPath} P
 * @param {P} path
 * @param {RequestOptions<'GET', P>} options
 */
export async function fetchAll(path, options) {
  const items = [];
  for await (const page of fetchPages(path, options)) {
    items.push(...page);
  }

  return items;
}

/**
 * Yields events until the stream ends or times out. Uses `fetch` because `EventSource` cannot send a token.
 * @param {QueryOf<'GET', '/stream.ndjson'>} query
 * @param {AbortSignal} signal
 * @returns {AsyncGenerator<DataOf<'GET', '/stream.ndjson'>>}
 */
export async function* streamEvents(query, signal) {
  const timeout = new AbortController();
  let timer = setTimeout(() => timeout.abort(), STREAM_TIMEOUT_MS);
  try {
    const response = await send(
      'GET',
      urlOf('/stream.ndjson', { query }),
      {},
      AbortSignal.any([signal, timeout.signal]),
    );
    if (!response.body) return;

    const reader = response.body
      .pipeThrough(new TextDecoderStream())
      .getReader();
    let partialLine = '';
    for (;;) {
      const { done, value } = await reader
        .read()
        .catch(() => ({ done: true, value: '' }));
      if (done) return;

      clearTimeout(timer);
      timer = setTimeout(() => timeout.abort(), STREAM_TIMEOUT_MS);

      const lines = (partialLine + value).split('\n');
      partialLine = lines.pop() ?? '';

      for (const line of lines) {
        if (line) yield JSON.parse(line);
      }
    }
  } finally {
    clearTimeout(timer);
    timeout.abort();
  }
}
