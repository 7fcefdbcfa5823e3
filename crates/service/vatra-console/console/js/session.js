// Sign-in with a token, a one-time login code or an identity provider. Each opens a session that expires.
// A token is only exchanged for a session, and is never stored. The console gets half of a session's secret, which all
// tabs share, so that the link of a page needs no sign-in. The other half is in a cookie that scripts cannot read.

import { ApiError, COOKIE, authorize, request } from './lib/api.js';
import { t } from './lib/i18n.js';
import { start, stop } from './lib/live-updates.js';
import { getPreference, setPreference } from './lib/preferences.js';
import {
  clearItems,
  loadItem,
  removeItem,
  saveItem,
} from './lib/session-storage.js';
import state from './lib/state.js';

const TOKEN_KEY = 'token';
/** The preference with the latest sign-in of any tab. */
const SHARED_KEY = 'session';
const VIEW_KEY = 'view';
const AUTHOR_KEY = 'author';

/** Returns the code from `#login=CODE`, or null. Replaces it in the URL with the view that asked for the sign-in. */
export function takeLoginCode() {
  const code = location.hash.match(/^#login=(.+)$/)?.[1] ?? null;
  if (code) returnToView();
  return code;
}

/** Remembers the view in the URL, such as the alert that a page links to, until the sign-in has finished. */
export function rememberView() {
  if (location.hash.startsWith('#/')) saveItem(VIEW_KEY, location.hash);
}

function returnToView() {
  const view = loadItem(VIEW_KEY) || '#/board';
  removeItem(VIEW_KEY);
  history.replaceState(null, '', `${location.pathname}${view}`);
}

/** Returns the session that this tab used before it was reloaded, or else the browser's latest one, or null. */
export const savedToken = () =>
  /** @type {string | null} */ (loadItem(TOKEN_KEY)) ||
  getPreference(SHARED_KEY) ||
  null;

/**
 * Forgets a session that the node has rejected. Another tab may have signed in since.
 * @param {unknown} token
 */
function forget(token) {
  removeItem(TOKEN_KEY);
  if (getPreference(SHARED_KEY) === token) setPreference(SHARED_KEY, '');
}

/** Drafts outlast an expired session, but return only to the same person with the same clearance. */
function discardForeignDrafts() {
  const author = `${state.me?.clearance} ${state.me?.name}`;
  if (loadItem(AUTHOR_KEY) !== author) clearItems();
  saveItem(AUTHOR_KEY, author);
}

/**
 * Resumes a session, or throws an error with a message for the user. `onExpired` runs if it is rejected later.
 * @param {string} token
 * @param {() => void} onExpired
 */
export async function signIn(token, onExpired) {
  authorize(token);
  try {
    await start();
    discardForeignDrafts();
    authorize(token, onExpired);
    saveItem(TOKEN_KEY, token);
    setPreference(SHARED_KEY, token);
  } catch (error) {
    authorize(null);
    if (!(error instanceof ApiError && error.status === 401)) throw error;
    forget(token);
    throw new Error(t('login.expired'), { cause: error });
  }
}

/**
 * @param {string} token
 * @param {() => void} onExpired
 */
export async function signInWithToken(token, onExpired) {
  let code;
  try {
    const { data } = await request('POST', '/login-codes', {
      headers: { Authorization: `Bearer ${token}` },
    });
    code = data.code;
  } catch (error) {
    if (!(error instanceof ApiError && error.status === 401)) throw error;
    throw new Error(t('login.invalidToken'), { cause: error });
  }

  await signInWithCode(code, onExpired);
}

/**
 * Sends the browser to the identity provider.
 * @param {string} consoleUrl The address to which the provider returns. The cookies must be set for its origin.
 */
export async function beginSso(consoleUrl) {
  if (new URL(consoleUrl).origin !== location.origin) {
    return location.assign(consoleUrl + location.hash);
  }

  rememberView();
  const { data } = await request('POST', '/login/oidc');
  location.assign(data.url);
}

/** Returns the response of the identity provider, or null. Removes it from the URL and the browser history. */
export function takeSsoResponse() {
  const response = new URLSearchParams(location.search);
  if (!response.has('code') && !response.has('error')) return null;

  returnToView();
  return response;
}

/**
 * @param {URLSearchParams} response
 * @param {() => void} onExpired
 */
export async function signInWithSso(response, onExpired) {
  const code = response.get('code');
  const state = response.get('state') ?? '';

  // Anybody can link to this page, so show only an error code, not the free text that accompanies it.
  if (!code) {
    throw new Error(
      t('login.ssoRefused', {
        error: response.get('error')?.match(/^\w{0,40}/)?.[0] ?? '',
      }),
    );
  }

  await request('POST', '/login/oidc/callback', { body: { code, state } });
  await signIn(COOKIE, onExpired);
}

/**
 * @param {string} code
 * @param {() => void} onExpired
 */
export async function signInWithCode(code, onExpired) {
  let token;
  try {
    const { data } = await request('POST', '/login', {
      body: { code },
      headers: { 'vatra-session': '1' },
    });
    token = data.token;
  } catch (error) {
    // A proxy that replaces the Host header causes status 403, whose text has the remedy.
    if (!(error instanceof ApiError) || error.status === 403) throw error;
    throw new Error(t('login.invalidLink'), { cause: error });
  }

  await signIn(token, onExpired);
}

/** Ends the session. The tab forgets it at once, and the result rejects if the node could not be reached. */
export function signOut() {
  stop();

  const ended = request('DELETE', '/session');
  authorize(null);
  clearItems();

  // Whoever uses the browser next must not get the session of another tab either.
  setPreference(SHARED_KEY, '');

  return ended;
}

/** Ends a session that the node has rejected. Drafts are kept for their author's next sign-in. */
export function expireSession() {
  stop();
  authorize(null);
  forget(loadItem(TOKEN_KEY));
}
