// Dialogs for responding to an alert (`a`, then one more key), and for resolving or withdrawing it.

import state, { isUnacknowledged, nameOf, ownMember, readOnlyReason } from './state.js';
import { h, kbd, separated, setChildren } from './dom.js';
import { request } from './api.js';
import { errorLine, openDialog } from './dialog.js';
import { ASSESSMENTS } from './enums.js';
import { rich, t } from './i18n.js';
import { statusIcon, statusLabel } from './icons.js';
import { textOf } from './language.js';
import { formatTime } from './time.js';
import { toast } from './toast.js';

/** Updates this member's response. Omitted fields keep their values. */
export const sendResponse = (id, fields) => request('PUT', `/alerts/${id}/response`, { body: fields });

/** Returns the response fields for an acknowledgement by the current user. */
export const acknowledgement = () => ({ acknowledged: { by: state.me.name } });

/** Runs `write` and closes the dialog. If it fails, the dialog stays open and shows the error. */
async function submit(dialog, problem, write) {
  if (dialog.classList.contains('busy')) return;
  dialog.classList.add('busy');
  setChildren(problem);
  try {
    await write();
    dialog.close();
  } catch (error) {
    setChildren(problem, error.status === 412 ? t('end.stale') : error.message);
  } finally {
    dialog.classList.remove('busy');
  }
}

export function openResponseDialog(alert, onClose) {
  if (!alert) return;
  const reason = readOnlyReason(alert);
  if (reason) return toast(reason);
  const { title } = textOf(alert);
  const previous = alert.responses[ownMember()];
  // An alert must be acknowledged again after its severity is raised.
  const needsAck = alert.owner === ownMember() ? !previous?.acknowledged : isUnacknowledged(alert);
  const problem = errorLine();
  const respond = assessment => submit(dialog, problem, async () => {
    await sendResponse(alert.id, { ...(needsAck && acknowledgement()), ...(assessment && { assessment }) });
    toast(assessment ? t('response.statusSet', { status: statusLabel(assessment), title })
      : t('response.acknowledged', { title }));
  });
  const choice = (assessment, index) => {
    const isPressed = String(previous?.assessment === assessment);
    return h('button', { type: 'button', 'aria-pressed': isPressed, onclick: () => respond(assessment) },
      kbd(index + 1), statusIcon(assessment), statusLabel(assessment));
  };
  const confirm = () => (needsAck ? respond(null) : dialog.close());
  const props = { class: alert.exercise ? 'prompt exercise' : 'prompt', 'aria-labelledby': 'response-title' };
  const dialog = openDialog(props, [
    h('p', { id: 'response-title' }, h('b', t('response.title', { member: nameOf(ownMember()) })), ' ', h('bdi', title)),
    h('div', { class: 'choices' },
      h('button', { type: 'button', class: 'primary', autofocus: true, onclick: confirm }, kbd('Enter'),
        needsAck ? t('alert.acknowledge') : t('response.keep')),
      ASSESSMENTS.map(choice)),
    problem,
    h('p', { class: 'hint' }, separated(' ',
      previous?.acknowledged && t('response.previouslyAcknowledged',
        { time: formatTime(previous.acknowledged.at), name: previous.acknowledged.by }),
      previous?.outdated && t('response.outdated'),
      rich('response.hint', { key: kbd('Esc') }))),
  ], onClose);
  dialog.addEventListener('keydown', event => {
    // Otherwise the page would handle the digit as a navigation shortcut once the dialog has closed.
    event.stopPropagation();
    const assessment = ASSESSMENTS[Number(event.key) - 1];
    if (assessment) { event.preventDefault(); respond(assessment); }
  });
}

/** Opens the dialog that ends the alert version `etag`. `action` is `resolve` or `cancel`. */
export function openEndDialog(alert, etag, action) {
  const { title } = alert;
  const text = action === 'resolve'
    ? { heading: t('end.resolveTitle'), button: t('end.resolveSubmit'), done: t('end.resolved', { title }) }
    : { heading: t('end.withdrawTitle'), button: t('end.withdrawSubmit'), done: t('end.withdrawn', { title }) };
  const reason = h('input', { id: 'reason', maxlength: 256, autocomplete: 'off' });
  const problem = errorLine();
  const body = () => (reason.value.trim() ? { reason: reason.value.trim() } : {});
  const onSubmit = event => {
    event.preventDefault();
    submit(dialog, problem, async () => {
      await request('POST', `/alerts/${alert.id}/${action}`, { body: body(), headers: { 'If-Match': etag } });
      toast(text.done);
    });
  };
  const dialog = openDialog({ class: 'prompt', 'aria-labelledby': 'end-title' },
    h('form', { onsubmit: onSubmit },
      h('p', { id: 'end-title' }, h('b', text.heading), ' ', h('bdi', title)),
      h('p', { class: 'reason' }, h('label', { for: 'reason' }, t('common.reason')), reason,
        h('button', { class: 'primary' }, text.button),
        h('button', { type: 'button', onclick: () => dialog.close() }, t('common.back'))),
      problem,
      h('p', { class: 'hint' }, t('end.hint'))));
}
