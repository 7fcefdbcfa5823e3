// Per-browser preferences (theme, shortcuts, alarms) and the latest sign-in, in localStorage, which a locked-down browser may disable.

/**
 * The values that could not be stored. They apply until a reload, so that alarms can still be turned on.
 * @type {Map<string, string>}
 */
const unsaved = new Map();

/** @param {string} name */
export function getPreference(name) {
  try {
    return unsaved.get(name) ?? localStorage.getItem(`vatra.${name}`);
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
    unsaved.delete(name);
  } catch {
    unsaved.set(name, value);
  }
}
