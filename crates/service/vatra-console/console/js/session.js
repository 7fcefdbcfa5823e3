// The session of this page. A page load has at most one: once it has ended, the page is blank and can only be reloaded.
//
// A browser has one user at a time. The preference `author` names that user, and every tab that belongs to another one
// ends its session and deletes its drafts.
//
// A token is only exchanged for a session, and is never stored. The console gets half of a session's secret, which all
// tabs share, so that the link of a page needs no sign-in. The other half is in a cookie that scripts cannot read.

import {
  ApiError,
  authorize,
  isUnauthorized,
  request,
  usingSession,
} from './lib/api.js';
import { t } from './lib/i18n.js';
import { start } from './lib/live-updates.js';
import { getPreference, setPreference } from './lib/preferences.js';
import {
  clearItems,
  loadItem,
  removeItem,
  saveItem,
} from './lib/session-storage.js';
import { resetState } from './lib/state.js';
import { sleep } from './lib/throttle.js';

/** The item with the session of this tab. */
const TOKEN_KEY = 'token';
/** The preference with the latest session of any tab. It is empty once that has ended. */
const SHARED_KEY = 'session';
/** The item and the preference with the user of this tab and of the browser. */
const AUTHOR_KEY = 'author';

/** The page stays blank for this long at most while the node ends its session. */
const SIGN_OUT_TIMEOUT_MS = 4000;
const RETRY_MS = 1000;

const lifetime = new AbortController();

// These are also kept in memory, because a browser may refuse to store them.
let ownToken = /** @type {string | null} */ (loadItem(TOKEN_KEY));
let ownAuthor = /** @type {string | null} */ (loadItem(AUTHOR_KEY));

/** Aborts when the page has ended, and with it the stream and every request of its session. */
export const pageEnded = lifetime.signal;

/** Returns the session that this tab used before it was reloaded, or else the browser's latest one, or null. */
export const savedToken = () => ownToken || getPreference(SHARED_KEY) || null;

/** Returns whether the browser's latest session has ended, so that a cookie must not resume it. */
export const isSignedOut = () => getPreference(SHARED_KEY) === '';

/** Returns whether the user of this tab has signed out in another tab, or somebody else has signed in there. */
export function hasUserLeft() {
  const author = getPreference(AUTHOR_KEY);
  return ownAuthor !== null && author !== null && author !== ownAuthor;
}

/**
 * Gives the page its session, or throws an error with a message for the user.
 * @param {string} token
 * @param {() => void} onExpired Runs after the page has ended because the node has rejected the session.
 */
export async function openSession(token, onExpired) {
  const options = usingSession(token);
  const [me, status, charter] = await Promise.all([
    request('GET', '/me', options),
    request('GET', '/status', options),
    request('GET', '/charter', options),
  ]).catch(error => {
    if (!isUnauthorized(error)) throw error;

    forget(token);
    throw new Error(t('login.expired'), { cause: error });
  });
  pageEnded.throwIfAborted();

  authorize(token, pageEnded, () => {
    forget(token);
    endPage();
    onExpired();
  });
  takeOver(token, `${me.data.clearance} ${me.data.name}`);
  start({ me: me.data, status: status.data, charter: charter.data }, pageEnded);
}

/**
 * Makes `author` the user of the tab and of the browser. Drafts outlast an expired session, but return only to the same
 * person with the same clearance.
 * @param {string} token
 * @param {string} author
 */
function takeOver(token, author) {
  const replaced = new Set([
    ownAuthor !== author && leaveTab(),
    getPreference(AUTHOR_KEY) !== author && getPreference(SHARED_KEY),
  ]);

  ownToken = token;
  ownAuthor = author;
  saveItem(TOKEN_KEY, token);
  saveItem(AUTHOR_KEY, author);
  setPreference(SHARED_KEY, token);
  setPreference(AUTHOR_KEY, author);

  for (const previous of replaced) {
    if (previous) endAtNode(previous);
  }
}

/**
 * Forgets a session that the node has rejected. Another tab may have signed in since.
 * @param {string} token
 */
function forget(token) {
  ownToken = null;
  removeItem(TOKEN_KEY);
  if (getPreference(SHARED_KEY) === token) setPreference(SHARED_KEY, '');
}

/** Ends the page. It keeps no data, and cannot get another session. */
export function endPage() {
  lifetime.abort();
  resetState();
}

/** Deletes what the tab stores for its user. Returns their session, which is still open at the node, or null. */
export function leaveTab() {
  const token = ownToken;
  ownToken = null;
  ownAuthor = null;
  clearItems();

  return token;
}

/** Forgets the user of the browser. The other tabs notice that, and end their sessions. */
export function leaveBrowser() {
  const latest = getPreference(SHARED_KEY);
  setPreference(SHARED_KEY, '');
  setPreference(AUTHOR_KEY, '');

  // The tab that opened it may have been closed.
  if (latest && latest !== ownToken) return endAtNode(latest);
}

/**
 * Ends a session at the node. Retries until the node responds, and calls `onFailure` after each failed attempt.
 * @param {string} token
 * @param {() => void} [onFailure]
 */
export async function endAtNode(token, onFailure) {
  const options = { ...usingSession(token), timeoutMs: SIGN_OUT_TIMEOUT_MS };

  // All single sign-on sessions use one cookie, which may belong to the next user by now.
  while (token !== getPreference(SHARED_KEY)) {
    try {
      await request('DELETE', '/session', options);
      return;
    } catch (error) {
      // A refusal means that the session can no longer be used.
      if (error instanceof ApiError && [401, 403].includes(error.status))
        return;
    }

    onFailure?.();
    await sleep(RETRY_MS);
  }
}
