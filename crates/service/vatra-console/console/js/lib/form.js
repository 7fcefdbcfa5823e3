// What every form and dialog does to write: it sends once at a time, shows an error at its field, and keeps a draft
// until the node has confirmed it.

import { ApiError, NetworkError, isStaleWrite, messageOf } from './api.js';
import { h, setChildren } from './dom.js';
import { keyFor, storeDraft } from './draft.js';
import { t } from './i18n.js';

const CONTROLS = 'input, select, textarea';

/** The console itself has found the value of a field invalid. */
export class InputError extends Error {
  /**
   * @param {string} path The name of the field.
   * @param {string} message
   */
  constructor(path, message) {
    super(message);
    this.path = path;
  }
}

/**
 * Runs `write`, unless `form` is already sending. Returns whether it has succeeded.
 * @param {HTMLElement} form
 * @param {HTMLElement} problem Shows an error that belongs to no field.
 * @param {() => Promise<unknown>} write
 * @param {string} [staleMessage] The error for a record that another user has changed.
 */
export async function sendForm(
  form,
  problem,
  write,
  staleMessage = t('end.stale'),
) {
  if (form.classList.contains('busy')) return false;

  form.classList.add('busy');
  clearFieldError(form);
  setChildren(problem);

  try {
    await write();
    return true;
  } catch (error) {
    if (error instanceof NetworkError) {
      setChildren(problem, t('form.noResponse'));
    } else if (isStaleWrite(error)) {
      setChildren(problem, staleMessage);
    } else if (!showFieldError(form, error)) {
      setChildren(problem, messageOf(error));
    }
    return false;
  } finally {
    form.classList.remove('busy');
  }
}

/**
 * Connects the named controls of `form` to `draft`, and sends it on submission. After a success, every field returns to
 * the values that `write` has returned, or else to the draft's base, and a dialog closes.
 * @template {Record<string, string | boolean>} Values
 * @param {HTMLFormElement} form
 * @param {object} options
 * @param {FormDraft<Values>} options.draft
 * @param {HTMLElement} options.problem
 * @param {(values: Values, key: string) => Promise<Values | void>} options.write Gets the idempotency key too.
 * @param {() => void} [options.onChange] Runs after the values have changed.
 * @param {string} [options.staleMessage]
 */
export function bindForm(form, options) {
  const { draft, problem, onChange, staleMessage } = options;
  let editCount = 0;

  const controls = () =>
    /** @type {HTMLInputElement[]} */ ([...form.elements]).filter(
      control => control.name in draft.values,
    );

  /** @param {HTMLInputElement} control */
  const propertyOf = ({ type }) => (type === 'checkbox' ? 'checked' : 'value');

  /** Shows the draft. A control that has the right value is not touched, so that its caret stays. */
  function fill() {
    for (const control of controls()) {
      const property = propertyOf(control);
      const value = draft.values[control.name];
      if (control[property] !== value) {
        Object.assign(control, { [property]: value });
      }
    }

    storeDraft(draft);
    onChange?.();
  }

  /** Takes the values from the controls, so that nothing is sent that the form does not show. */
  function read() {
    for (const control of controls()) {
      const value = control[propertyOf(control)];
      if (value !== draft.values[control.name]) editCount += 1;
      Object.assign(draft.values, { [control.name]: value });
    }

    storeDraft(draft);
    onChange?.();
  }

  async function send(write = options.write) {
    read();

    const sent = { ...draft.values };
    const editsSent = editCount;
    const attempt = async () => {
      const key = keyFor(draft, sent);
      storeDraft(draft);
      const next = (await write(sent, key)) ?? draft.base;

      draft.base = next;
      draft.attempt = undefined;

      // What the user has typed meanwhile is kept with all its choices, such as the alert that gives a note its label.
      if (editCount === editsSent) Object.assign(draft.values, next);
      fill();
    };

    if (await sendForm(form, problem, attempt, staleMessage)) {
      form.closest('dialog')?.close();
    }
  }

  form.addEventListener('input', read, { capture: true });
  form.addEventListener('change', read, { capture: true });
  form.addEventListener('submit', event => {
    event.preventDefault();
    send();
  });

  return { fill, send };
}

/** @param {HTMLElement} form */
function clearFieldError(form) {
  form.querySelector('.invalid')?.classList.remove('invalid');
  form.querySelector('.field-error')?.remove();

  const control = form.querySelector('[aria-invalid]');
  control?.removeAttribute('aria-invalid');
  control?.removeAttribute('aria-describedby');
}

/**
 * Returns the `data-field` row or the named control that matches most of `path`. For `shifts[3].to`, it tries that,
 * `shifts[3]` and `shifts`.
 * @param {HTMLElement} form
 * @param {string} path
 */
function findField(form, path) {
  const rows = [...form.querySelectorAll('[data-field]')];
  const controls = [...form.querySelectorAll(CONTROLS)];

  const parts = path.split(/(?=[.[])/);
  while (parts.length) {
    const name = parts.join('');
    const found =
      rows.find(row => row.getAttribute('data-field') === name) ??
      controls.find(control => control.getAttribute('name') === name);
    if (found) return found;
    parts.pop();
  }

  return null;
}

/**
 * Shows `error` beside its field and focuses that field. Returns false if the form shows no such field.
 * @param {HTMLElement} form
 * @param {unknown} error
 */
function showFieldError(form, error) {
  if (!(error instanceof ApiError || error instanceof InputError)) return false;

  const field = findField(form, error.path ?? '');
  const control = field?.matches(CONTROLS)
    ? field
    : field?.querySelector(CONTROLS);
  if (!field || !(control instanceof HTMLElement)) return false;
  if (control.closest('[hidden]')) return false;

  const id = `error-${control.getAttribute('name')}`;
  const message = h(
    'p',
    { class: 'problem field-error', role: 'alert', id },
    error.message,
  );
  if (field === control) {
    (control.closest('.reason, p') ?? control).after(message);
  } else {
    field.classList.add('invalid');
    field.lastElementChild?.append(message);
  }

  const details = field.closest('details');
  if (details) details.open = true;

  control.setAttribute('aria-invalid', 'true');
  control.setAttribute('aria-describedby', id);
  control.focus();

  return true;
}
