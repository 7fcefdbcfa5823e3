// Toasts and screen reader announcements (ARIA live regions).

const TOAST_MS = 6000;

const element = document.getElementById('toast');
let timer;

/** Announces `text` to screen readers. An urgent announcement interrupts the current speech. */
export function announce(text, isUrgent = false) {
  document.getElementById(isUrgent ? 'urgent' : 'polite').textContent = text;
}

/** Shows `text` for a few seconds and announces it. */
export function toast(text) {
  element.textContent = text;
  element.hidden = false;
  announce(text);
  clearTimeout(timer);
  timer = setTimeout(() => { element.hidden = true; }, TOAST_MS);
}
