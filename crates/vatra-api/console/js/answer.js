// Dialogs that write: the answer bar (`a`, then one more key) and the end of an alert.

import state, { isWaiting, nameOf, own, whyNot } from './state.js';
import { h, key, put } from './dom.js';
import { ask } from './api.js';
import { openDialog, problemLine } from './dialog.js';
import { toast } from './notice.js';
import { clock } from './time.js';
import { textOf } from './language.js';
import { ASSESSMENTS, capital, stepMark, stepName } from './words.js';

const STALE = 'Somebody changed the alert meanwhile. Leave this, look at it again, then end it.';

/** Answers for this member. What is left out stays as it was. */
export const respond = (id, answer) => ask('PUT', `/alerts/${id}/response`, { body: answer });

/** Acknowledged by whoever is signed in. */
export const acknowledged = () => ({ acknowledged: { by: state.me.name } });

/** Runs a write; the dialog stays with the reason in it when that fails. */
async function write(dialog, problem, act) {
  if (dialog.classList.contains('busy')) return;
  dialog.classList.add('busy');
  put(problem);
  try {
    await act();
    dialog.close();
  } catch (error) {
    put(problem, error.status === 412 ? STALE : error.message);
  } finally {
    dialog.classList.remove('busy');
  }
}

export function openAnswer(alert, after) {
  if (!alert) return;
  const reason = whyNot();
  if (reason) return toast(reason);
  const { title } = textOf(alert);
  const before = alert.responses[own()];
  // Who acknowledged an alert that has become graver since has to look again, and to say so.
  const isOpen = alert.owner === own() ? !before?.acknowledged : isWaiting(alert);
  const problem = problemLine();
  const answer = assessment => write(dialog, problem, async () => {
    await respond(alert.id, { ...(isOpen && acknowledged()), ...(assessment && { assessment }) });
    toast(`${nameOf(own())} ${assessment ? stepName(assessment) : 'acknowledged'}: ${title}`);
  });
  const choice = (assessment, index) => {
    const isPressed = String(before?.assessment === assessment);
    return h('button', { type: 'button', 'aria-pressed': isPressed, onclick: () => answer(assessment) },
      key(index + 1), stepMark(assessment), capital(assessment));
  };
  const enter = () => (isOpen ? answer(null) : dialog.close());
  const dialog = openDialog({ class: alert.exercise ? 'answer exercise' : 'answer', 'aria-labelledby': 'answer-title' }, [
    h('p', { id: 'answer-title' }, h('b', `Answer for ${nameOf(own())}`), ' ', h('bdi', title)),
    h('div', { class: 'choices' },
      h('button', { type: 'button', class: 'primary', autofocus: true, onclick: enter }, key('Enter'),
        isOpen ? 'Acknowledge' : 'Keep as it is'),
      ASSESSMENTS.map(choice)),
    problem,
    h('p', { class: 'hint' },
      before?.acknowledged && `Acknowledged ${clock(before.acknowledged.at)} by ${before.acknowledged.by}. `,
      before?.outdated && 'It has become graver since. ',
      'Signed by this node and told to all who hold the alert. ', key('Esc'), ' to leave it.'),
  ], after);
  dialog.addEventListener('keydown', event => {
    // The digit is used up here: once the dialog is closed, the page would take it for its own key.
    event.stopPropagation();
    const assessment = ASSESSMENTS[Number(event.key) - 1];
    if (assessment) { event.preventDefault(); answer(assessment); }
  });
}

const ENDS = {
  resolve: { verb: 'Resolve', done: 'Resolved', meaning: 'What it warned of is over' },
  cancel: { verb: 'Cancel', done: 'Cancelled', meaning: 'It should not have been sent' },
};

/** Ends an alert in the version that was looked at. */
export function openEnd(alert, etag, end) {
  const { verb, done, meaning } = ENDS[end];
  const reason = h('input', { id: 'reason', maxlength: 256, autocomplete: 'off' });
  const problem = problemLine();
  const body = () => (reason.value.trim() ? { reason: reason.value.trim() } : {});
  const finish = event => {
    event.preventDefault();
    write(dialog, problem, async () => {
      await ask('POST', `/alerts/${alert.id}/${end}`, { body: body(), headers: { 'If-Match': etag } });
      toast(`${done}: ${alert.title}`);
    });
  };
  const dialog = openDialog({ class: 'answer', 'aria-labelledby': 'end-title' },
    h('form', { onsubmit: finish },
      h('p', { id: 'end-title' }, h('b', meaning), ' ', h('bdi', alert.title)),
      h('p', { class: 'reason' }, h('label', { for: 'reason' }, 'Reason'), reason,
        h('button', { class: 'primary' }, `${verb} for everybody`),
        h('button', { type: 'button', onclick: () => dialog.close() }, 'Leave it')),
      problem,
      h('p', { class: 'hint' },
        'All who ever got the alert are told, also those that are out of reach, once they are back.')));
}
