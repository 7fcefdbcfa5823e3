// Toasts and screen reader announcements (ARIA live regions).

import { required } from './dom.js';

const TOAST_MS = 6000;

const element = required(document.getElementById('toast'));
const politeRegion = required(document.getElementById('polite'));
const urgentRegion = required(document.getElementById('urgent'));
let timer = 0;

/**
 * Announces `text` to screen readers. An urgent announcement interrupts the current speech.
 * @param {string} text
 * @param {boolean} [isUrgent]
 */
export function announce(text, isUrgent = false) {
  const region = isUrgent ? urgentRegion : politeRegion;
  region.textContent = text;
}

/**
 * Shows `text` for a few seconds and announces it.
 * @param {string} text
 */
export function toast(text) {
  element.textContent = text;
  element.hidden = false;
  announce(text);

  clearTimeout(timer);
  timer = setTimeout(() => {
    element.hidden = true;
  }, TOAST_MS);
}
