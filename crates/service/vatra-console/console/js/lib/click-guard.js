// Protection for buttons that write without a confirmation. A live update can put such a button under the pointer or
// the finger after the user has decided to click another, so the button ignores clicks until the user can have noticed.

import { h } from './dom.js';
import { t } from './i18n.js';
import { toast } from './toast.js';

const HOLD_MS = 1000;
const RECHECK_MS = 100;
/** A button that moves by less than this cannot have taken the place of another. */
const TOLERANCE_PX = 8;

/**
 * The buttons that ignore clicks, and the timers that release them.
 * @type {Map<Element, number>}
 */
const held = new Map();

/**
 * The user's latest movement or click.
 * @type {PointerEvent | null}
 */
let lastInput = null;

for (const type of /** @type {const} */ (['pointermove', 'pointerup'])) {
  document.addEventListener(type, event => {
    lastInput = event;
  });
}

/**
 * Creates a guarded button. `subject` identifies its action and the versions to which that applies.
 * @param {Props<HTMLButtonElement> & { subject: string, action: () => void }} props
 * @param {...Child} children
 */
export function guardedButton({ subject, action, ...props }, ...children) {
  /** @param {MouseEvent} event */
  const onclick = ({ detail: clicks, currentTarget }) => {
    // A double click is one action, and its first click reports the outcome.
    if (clicks > 1) return;

    // The focus moves with its button, so a key press cannot hit another.
    const isKeyPress = clicks === 0;
    if (!isKeyPress && held.has(/** @type {Element} */ (currentTarget))) {
      toast(t('app.clickIgnored'));
    } else {
      action();
    }
  };

  return h(
    'button',
    { ...props, class: 'guarded', 'data-key': subject, onclick },
    children,
  );
}

/**
 * Runs `render`, and briefly disables the guarded buttons that it adds or moves on the screen.
 * @param {() => void} render
 */
export function guardClicks(render) {
  const before = positions();
  render();

  for (const [button, { x, y }] of positions()) {
    const old = before.get(button);
    if (!old || Math.hypot(x - old.x, y - old.y) >= TOLERANCE_PX) hold(button);

    // Rendering also removes this attribute from the buttons that were already held.
    if (held.has(button)) button.setAttribute('aria-disabled', 'true');
  }
}

function positions() {
  const buttons = [...document.querySelectorAll('button.guarded')];
  return new Map(
    buttons.map(button => [button, button.getBoundingClientRect()]),
  );
}

/** @param {Element} button */
function hold(button) {
  const inputBefore = lastInput;

  const release = () => {
    // A mouse that has rested since the update is still aimed at what was there before, however long ago that was.
    const isResting =
      lastInput === inputBefore && lastInput?.pointerType === 'mouse';
    if (isResting && button.matches(':hover')) {
      held.set(button, setTimeout(release, RECHECK_MS));
      return;
    }

    held.delete(button);
    button.removeAttribute('aria-disabled');
  };

  clearTimeout(held.get(button));
  held.set(button, setTimeout(release, HOLD_MS));
}
