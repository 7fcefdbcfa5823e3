// Maps key presses to shortcuts independently of the keyboard layout.

/**
 * Returns the shortcut that a key press stands for. Latin letters are taken as typed, so that Dvorak and AZERTY users
 * press the letter that the help shows. Other letters and the digit row are identified by their position.
 * @param {Pick<KeyboardEvent, 'key' | 'code' | 'shiftKey'>} event
 */
export function shortcutOf({ key, code, shiftKey }) {
  // Lithuanian and French layouts have letters and punctuation on the digit row.
  if (/^Digit\d$/.test(code) && !shiftKey) return code.slice(-1);

  // Cyrillic layouts have the full stop and the comma where the slash is.
  if (code === 'Slash' && (key === '.' || key === ',')) {
    return shiftKey ? '?' : '/';
  }

  const isLetter = /^\p{L}$/u.test(key);
  if (!isLetter || /^[a-z]$/i.test(key) || !/^Key[A-Z]$/.test(code)) return key;

  return shiftKey ? code.slice(-1) : code.slice(-1).toLowerCase();
}
