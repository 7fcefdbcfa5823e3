// Sign-in with a token or a one-time login code. The session lasts as long as the tab.

import { ApiError, authorize, request } from './api.js';
import { t } from './i18n.js';
import { start, stop } from './live-updates.js';
import { clearItems, loadItem, removeItem, saveItem } from './session-storage.js';

const TOKEN_KEY = 'token';

/** Returns the code from `#login=CODE`, or null. Removes it from the URL and the browser history. */
export function takeLoginCode() {
  const code = location.hash.match(/^#login=(.+)$/)?.[1] ?? null;
  if (code) history.replaceState(null, '', `${location.pathname}#/board`);
  return code;
}

/** Returns the token that this tab used before it was reloaded, or null. */
export const savedToken = () => /** @type {string | null} */ (loadItem(TOKEN_KEY));

/**
 * Signs in, or throws an error with a message for the user. `onExpired` runs if the token is rejected later.
 * @param {string} token
 * @param {() => void} onExpired
 */
export async function signIn(token, onExpired) {
  authorize(token);
  try {
    await start();
    authorize(token, onExpired);
    saveItem(TOKEN_KEY, token);
  } catch (error) {
    authorize(null);
    if (!(error instanceof ApiError && error.status === 401)) throw error;
    removeItem(TOKEN_KEY);
    throw new Error(t('login.invalidToken'), { cause: error });
  }
}

/**
 * @param {string} code
 * @param {() => void} onExpired
 */
export async function signInWithCode(code, onExpired) {
  let token;
  try {
    ({
      data: { token },
    } = await request('POST', '/login', { body: { code } }));
  } catch (error) {
    if (!(error instanceof ApiError)) throw error;
    throw new Error(t('login.invalidLink'), { cause: error });
  }
  await signIn(token, onExpired);
}

export function signOut() {
  stop();
  authorize(null);
  clearItems();
}

/** Ends a session whose token was rejected. Drafts are kept for the next sign-in. */
export function expireSession() {
  stop();
  authorize(null);
  removeItem(TOKEN_KEY);
}
