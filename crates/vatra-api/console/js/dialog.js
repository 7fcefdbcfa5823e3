// Modal dialogs, and the error line used in dialogs and forms.

import { h } from './dom.js';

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
  document.body.append(dialog);
  dialog.showModal();
  return dialog;
}

/** Creates an empty live region. Screen readers announce an error as soon as it is inserted. */
export const errorLine = () => h('p', { class: 'problem', role: 'alert' });
