// JSON values in sessionStorage: the session of this tab, and drafts. They survive a reload and are deleted when the tab closes.

/**
 * @param {string} name
 * @returns {unknown}
 */
export function loadItem(name) {
  try {
    return JSON.parse(sessionStorage.getItem(name) ?? 'null');
  } catch {
    return null;
  }
}

/**
 * @param {string} name
 * @param {unknown} value
 */
export function saveItem(name, value) {
  try {
    sessionStorage.setItem(name, JSON.stringify(value));
  } catch {
    /* Storage is full or unavailable. */
  }
}

/** @param {string} name */
export function removeItem(name) {
  try {
    sessionStorage.removeItem(name);
  } catch {
    /* Storage is unavailable, so nothing was saved. */
  }
}

export function clearItems() {
  try {
    sessionStorage.clear();
  } catch {
    /* Storage is unavailable, so nothing was saved. */
  }
}
