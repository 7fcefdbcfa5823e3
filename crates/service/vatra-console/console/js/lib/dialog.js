// Modal dialogs, and the error line used in dialogs and forms.

import { closestTo, h } from './dom.js';
import { sendForm } from './form.js';
import { t } from './i18n.js';

/**
 * Shows a modal dialog. When it closes, it is removed from the document and `onClose` runs.
 * @param {Props<HTMLDialogElement>} props
 * @param {Child} children
 * @param {() => void} [onClose]
 */
export function openDialog(props, children, onClose) {
  const close = () => {
    dialog.remove();
    onClose?.();
  };

  const dialog = h('dialog', { ...props, onclose: close }, children);
  ignoreOpeningGesture(dialog);
  document.body.append(dialog);
  dialog.showModal();

  return dialog;
}

/**
 * Keeps the double click or the held key that has opened `dialog` from also answering it.
 * @param {HTMLDialogElement} dialog
 */
function ignoreOpeningGesture(dialog) {
  /** @param {MouseEvent} event */
  const onFirstClick = event => {
    if (event.detail < 2) return;

    event.preventDefault();
    event.stopPropagation();
  };
  dialog.addEventListener('click', onFirstClick, { capture: true, once: true });

  dialog.addEventListener('keydown', event => {
    const isHeldEnter = event.repeat && event.key === 'Enter';
    if (isHeldEnter && !closestTo(event, 'textarea')) event.preventDefault();
  });
}

/** Creates an empty live region. Screen readers announce an error as soon as it is inserted. */
export const errorLine = () => h('p', { class: 'problem', role: 'alert' });

/**
 * Asks for confirmation. Resolves to true if the user chooses the button `action`.
 * @param {string} question
 * @param {string} action
 * @param {Child} details
 * @returns {Promise<boolean>}
 */
export const confirmAction = (question, action, details) =>
  new Promise(resolve => {
    const dialog = openDialog(
      { class: 'prompt', 'aria-label': question },
      [
        h('h2', question),
        details,
        h(
          'p',
          { class: 'reason' },
          h('button', { onclick: () => dialog.close() }, t('common.back')),
          h(
            'button',
            { class: 'primary', onclick: () => dialog.close('yes') },
            action,
          ),
        ),
      ],
      () => resolve(dialog.returnValue === 'yes'),
    );
  });

/**
 * Runs `write` and closes the dialog. If it fails, the dialog stays open and shows the error.
 * @param {HTMLDialogElement} dialog
 * @param {HTMLElement} problem
 * @param {() => Promise<void>} write
 * @param {string} [staleMessage] The error for a record that another user has changed.
 */
export async function submit(dialog, problem, write, staleMessage) {
  if (await sendForm(dialog, problem, write, staleMessage)) dialog.close();
}

/**
 * Closes the dialogs that show the alert `id`, and returns whether there were any.
 * @param {string} id
 */
export function closeDialogsAbout(id) {
  const brief = `.brief[data-key="${CSS.escape(id)}"]`;
  const dialogs = [...document.querySelectorAll('dialog')].filter(dialog =>
    dialog.querySelector(brief),
  );

  for (const dialog of dialogs) dialog.close();
  return dialogs.length > 0;
}
