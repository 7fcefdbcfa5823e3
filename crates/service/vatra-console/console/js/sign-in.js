// Signing in with a token, a one-time login code or an identity provider, and signing out.

import { reportSignedOut } from './alarm.js';
import {
  ApiError,
  COOKIE,
  NetworkError,
  isUnauthorized,
  messageOf,
  request,
} from './lib/api.js';
import { h, required, setChildren } from './lib/dom.js';
import { IS_REVIEWED, languageButton, rich, t } from './lib/i18n.js';
import { loadItem, removeItem, saveItem } from './lib/session-storage.js';
import state from './lib/state.js';
import {
  endAtNode,
  endPage,
  hasUserLeft,
  isSignedOut,
  leaveBrowser,
  leaveTab,
  openSession,
  pageEnded,
  savedToken,
} from './session.js';

const VIEW_KEY = 'view';
const LOGIN_LINK = /^#login=(.+)$/;
const RETRY_MS = 1000;
/** The options of a request that needs no session, and so also works on a page that has ended. */
const ANONYMOUS = { isOutsideSession: true };

let onSignedIn = () => {};
let isSigningIn = false;
/**
 * Resolves when the node has ended the sessions of the user who has left.
 * @type {Promise<unknown>}
 */
let signingOut = Promise.resolve();

/**
 * Signs in with what the address or the browser offers, or else shows the form.
 * @param {() => void} onOpened Runs once, when the page has its session.
 */
export function begin(onOpened) {
  onSignedIn = onOpened;

  const code = location.hash.match(LOGIN_LINK)?.[1];
  const response = new URLSearchParams(location.search);
  const isSsoResponse = response.has('code') || response.has('error');
  if (code || isSsoResponse) returnToView();

  // A tab that was discarded, or showed another site, has missed the change.
  const abandoned = hasUserLeft() && leaveTab();
  if (abandoned) signingOut = endAtNode(abandoned);

  const token = savedToken();
  if (isSsoResponse) {
    attempt(() => signInWithSso(response));
  } else if (code) {
    attempt(() => signInWithCode(code));
  } else if (token) {
    attempt(() => openSession(token, onExpired));
  } else {
    showForm();
    checkSsoCookie();
  }

  window.addEventListener('hashchange', onHashChange);
  for (const type of ['storage', 'pageshow']) {
    window.addEventListener(type, () => hasUserLeft() && leave());
  }
}

/** Ends the user's sessions and deletes their drafts, in every tab. */
export function signOut() {
  signingOut = Promise.resolve(leaveBrowser());
  leave();
}

/** Blanks the page, ends its session at the node, and reloads. */
async function leave() {
  const token = leaveTab();
  endPage();
  history.replaceState(null, '', location.pathname);

  // A reload would fail while the node is down, and nobody would see the warning or repeat the request.
  let hasFailed = false;
  const warn = () => {
    if (!hasFailed) showForm(t('login.signOutFailed'));
    hasFailed = true;
  };

  signingOut = Promise.all([token && endAtNode(token, warn), signingOut]);
  await signingOut;

  const isTyping = Boolean(document.querySelector('input')?.value);
  if (!hasFailed || !isTyping) location.reload();
}

/** The page is not reloaded until the next sign-in, because that would cut the alarm off. */
function onExpired() {
  showForm(t('login.expired'));
  reportSignedOut();
}

function onHashChange() {
  if (LOGIN_LINK.test(location.hash)) {
    endPage();
    signingOut.then(() => location.reload());
  } else {
    // A link can open in a tab that shows the form, while another tab has signed in.
    resumeSavedSession();
  }
}

/** Tries the saved session, as after a reload during an outage, unless the user has started to enter another. */
function resumeSavedSession() {
  const token = savedToken();
  if (!token || state.me || document.querySelector('input')?.value) return;

  if (pageEnded.aborted) {
    location.reload();
  } else {
    attempt(() => openSession(token, onExpired));
  }
}

/** Uses the single sign-on session of another tab, or ends one whose sign-out has not reached the node. */
async function checkSsoCookie() {
  const options = await loginOptions();
  if (!options?.is_signed_in) return;

  if (isSignedOut()) {
    signingOut = endAtNode(COOKIE);
  } else {
    attempt(() => openSession(COOKIE, onExpired));
  }
}

const loginOptions = () =>
  request('GET', '/login/options', ANONYMOUS).then(
    ({ data }) => data,
    () => null,
  );

/**
 * Runs `signIn`, unless the page has a session or is about to get one. If it fails, the form shows the reason.
 * @param {() => Promise<void>} signIn
 */
async function attempt(signIn) {
  if (isSigningIn || state.me) return;

  isSigningIn = true;
  try {
    await signIn();
  } catch (error) {
    showForm(messageOf(error));
    if (error instanceof NetworkError && !pageEnded.aborted) {
      setTimeout(resumeSavedSession, RETRY_MS);
    }
  } finally {
    isSigningIn = false;
  }

  if (state.me) onSignedIn();
}

/** @param {string} token */
async function signInWithToken(token) {
  // The browser refuses to send other characters in a header, which would look like an outage.
  if (!/^[!-~]+$/.test(token)) throw new Error(t('login.invalidToken'));

  const { data } = await request('POST', '/login-codes', {
    ...ANONYMOUS,
    headers: { Authorization: `Bearer ${token}` },
  }).catch(error => {
    if (!isUnauthorized(error)) throw error;
    throw new Error(t('login.invalidToken'), { cause: error });
  });

  if (pageEnded.aborted) {
    location.replace(`#login=${data.code}`);
  } else {
    await signInWithCode(data.code);
  }
}

/** @param {string} code */
async function signInWithCode(code) {
  const { data } = await request('POST', '/login', {
    body: { code },
    headers: { 'vatra-session': '1' },
  }).catch(error => {
    // A proxy that replaces the Host header causes status 403, whose text has the remedy.
    if (!(error instanceof ApiError) || error.status === 403) throw error;
    throw new Error(t('login.invalidLink'), { cause: error });
  });

  await openSession(data.token, onExpired);
}

/**
 * Sends the browser to the identity provider.
 * @param {string} consoleUrl The address to which the provider returns. The cookies must be set for its origin.
 */
async function beginSso(consoleUrl) {
  if (new URL(consoleUrl).origin !== location.origin) {
    return location.assign(consoleUrl + location.hash);
  }

  rememberView();
  const { data } = await request('POST', '/login/oidc', ANONYMOUS);

  // The new cookie replaces the only means of ending the previous session.
  await signingOut;
  location.assign(data.url);
}

/** @param {URLSearchParams} response */
async function signInWithSso(response) {
  const code = response.get('code');

  // Anybody can link to this page, so show only an error code, not the free text that accompanies it.
  if (!code) {
    throw new Error(
      t('login.ssoRefused', {
        error: response.get('error')?.match(/^\w{0,40}/)?.[0] ?? '',
      }),
    );
  }

  const body = { code, state: response.get('state') ?? '' };
  await request('POST', '/login/oidc/callback', { body });
  await openSession(COOKIE, onExpired);
}

/** Remembers the view in the URL, such as the alert that a page links to, until the sign-in has finished. */
function rememberView() {
  if (location.hash.startsWith('#/')) saveItem(VIEW_KEY, location.hash);
}

/** Replaces a code in the URL, and in the browser's history, with the view that asked for the sign-in. */
function returnToView() {
  const view = loadItem(VIEW_KEY) || '#/board';
  removeItem(VIEW_KEY);
  history.replaceState(null, '', `${location.pathname}${view}`);
}

/** @param {string} consoleUrl */
const ssoButton = consoleUrl =>
  h(
    'button',
    {
      id: 'sso',
      type: 'button',
      class: 'primary',
      onclick: () => attempt(() => beginSso(consoleUrl)),
    },
    t('login.sso'),
  );

/** @param {string} [problem] */
function showForm(problem) {
  rememberView();
  document.title = t('login.pageTitle');

  const field = h('input', {
    id: 'token',
    type: 'password',
    autocomplete: 'off',
    required: true,
    'aria-describedby': 'token-help',
  });

  /** @param {Event} event */
  const onsubmit = event => {
    event.preventDefault();
    attempt(() => signInWithToken(field.value.trim()));
  };

  const heading = h('h1', t('app.name'));
  loginOptions().then(options => {
    const url = options?.sso_console_url;
    if (url) heading.after(ssoButton(url));
  });

  const main = required(document.querySelector('main'));
  main.className = 'login';
  setChildren(
    main,
    h(
      'form',
      { onsubmit },
      h('img', { src: 'mark.svg', alt: '', width: 40, height: 40 }),
      heading,
      h('label', { for: 'token' }, t('login.token')),
      field,
      problem && h('p', { class: 'problem', role: 'alert' }, problem),
      h('button', { class: 'primary' }, t('login.submit')),
      h(
        'p',
        { id: 'token-help' },
        rich('login.help', { command: h('code', 'vatra console') }),
      ),
      h('p', languageButton(), !IS_REVIEWED && h('small', t('app.unreviewed'))),
    ),
  );

  field.focus();
}
