// Per-browser preferences (theme, shortcuts, alarms) and the latest sign-in, in localStorage, which a locked-down browser may disable.

/** @param {string} name */
export function getPreference(name) {
  try {
    return localStorage.getItem(`vatra.${name}`);
  } catch {
    return null;
  }
}

/**
 * @param {string} name
 * @param {string} value
 */
export function setPreference(name, value) {
  try {
    localStorage.setItem(`vatra.${name}`, value);
  } catch {
    /* Storage is unavailable: the value is not saved. */
  }
}
