// Tells the user about new alerts: with a button while their rows are deferred, and through screen readers.

import { byUrgency, nameOf, ownMember } from '../lib/state.js';
import { h, kbd, patch } from '../lib/dom.js';
import { label, t } from '../lib/i18n.js';
import { severityIcon } from '../lib/icons.js';
import { textOf } from '../lib/language.js';
import { announce } from '../lib/toast.js';

/**
 * Shows the number of deferred alerts and the first of them on `button`, or hides it if there are none.
 * @param {HTMLElement} button
 * @param {Alert[]} alerts
 */
export function renderArrivals(button, alerts) {
  button.hidden = alerts.length === 0;
  button.className = '';
  if (!alerts.length) return;

  const [first] = alerts;
  button.className = `arrivals ${first.exercise ? 'exercise' : first.severity}`;
  patch(
    button,
    severityIcon(first.severity),
    h('b', t('board.newAlerts', { count: alerts.length })),
    h('span', `${first.owner} ${textOf(first).title}`),
    kbd('n'),
  );
}

/**
 * Announces the most urgent new alert to screen readers. An extreme alert interrupts the current speech.
 * @param {Changes} changes
 */
export function announceArrivals(changes) {
  const [first, ...more] = [...changes.arrived]
    .flatMap(id => changes.alerts.get(id) ?? [])
    .filter(alert => alert.owner !== ownMember() && alert.class !== 'bulk')
    .sort(byUrgency);
  if (!first) return;

  const member = nameOf(first.owner);
  const severity = label('severity', first.severity);
  const { title } = textOf(first);

  const sentences = [
    first.exercise
      ? t('board.announceExercise', { member, title })
      : t('board.announce', { member, severity, title }),
  ];
  if (more.length)
    sentences.push(t('board.announceMore', { count: more.length }));

  announce(
    sentences.join(' '),
    first.severity === 'extreme' && !first.exercise,
  );
}
