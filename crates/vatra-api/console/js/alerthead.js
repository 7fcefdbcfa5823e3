// The head of an alert: how grave it is, whose, since when, and what can be done with it.

import state, { isWaiting, nameOf, own, whyNot } from './state.js';
import { h, key } from './dom.js';
import { ago, clock } from './time.js';
import { languageName } from './language.js';
import { capital, lock, plain, severityMark, tlpLabel } from './words.js';

/** What somebody must know before trusting the text. */
function warnings(alert) {
  const { outdated, answered } = alert.responses[own()] ?? {};
  const isOver = alert.status !== 'active' || alert.expired;
  const newer = [...state.alerts.values()].find(other => other.supersedes?.includes(alert.id) && alert.writers.includes(other.owner));
  const tag = (text, kind = '') => h('b', { class: `tag ${kind}` }, text);
  return [
    isOver && tag(`${capital(alert.expired ? 'expired' : alert.status)}. It holds no more.`),
    alert.status === 'superseded' && (newer ? h('a', { class: 'button', href: `#/alert/${newer.id}` }, 'To the newer version')
      : tag('Replaced; no newer version in force is shared with you.')),
    outdated && tag(`It was ${answered?.severity} when we answered.`, 'warn'),
    alert.forked && tag('Its origin contradicted itself: compare it by telephone.', 'warn'),
    alert.newer_than_node && tag('A newer version wrote a part that this node cannot show.'),
    alert.cancel_disputed
      && tag('It was ended while another change was under way. It holds until somebody who has seen both decides.',
      'warn'),
  ];
}

function lead(alert, language) {
  const assessed = [alert.urgency, alert.certainty].filter(Boolean).map(plain).join(', ');
  return h('p', { class: 'lead' },
    h('span', { class: 'level' }, severityMark(alert.severity), capital(alert.severity), alert.exercise && ' (played)'),
    h('span', `${capital(alert.kind)} from ${nameOf(alert.owner)}`),
    h('span', `${clock(alert.issued_at)}, ${ago(alert.issued_at)}`),
    alert.onset && h('span', `began ${clock(alert.onset)}`),
    assessed && h('span', assessed, alert.confidence > 0 && ` (${alert.confidence} %)`),
    tlpLabel(alert.tlp), alert.audience && lock(alert.audience), language,
    h('span', { class: 'grow' }), h('span', { class: 'say' }, 'say ', h('b', alert.code)));
}

/** Names the language that the reader may not know, or offers the text as it was written. */
function languageNote(alert, text, isAsWritten, turn) {
  if (text.isForeign && !isAsWritten) return h('span', `in ${languageName(alert.lang)}`);
  if (isAsWritten) return h('button', { class: 'quiet', onclick: turn }, 'Translated');
  return text.isTranslated
    && h('button', { class: 'quiet', onclick: turn },
      `Translated by ${alert.owner}; as written in ${languageName(alert.lang)}`);
}

/** Who of our site has it, and what to do about that. */
function claimOf(alert, isOpen, acts) {
  const claim = state.claims.get(alert.id);
  const [mine, isMine] = [state.me.name, claim?.by === state.me.name];
  return [
    claim && h('b', { class: 'tag' }, `${isMine ? 'You have' : `${claim.by} has`} it since ${clock(claim.since)}`),
    isOpen && !isMine && h('button', { title: `So that nobody else here works on it: ${mine}`, onclick: acts.take },
      claim ? 'Take it over' : 'Take it', key('m')),
    isOpen && isMine && h('button', { onclick: acts.release }, 'Let go of it'),
  ];
}

/** `acts` are `answer()`, `end(how)`, `keep()`, `take()`, `release()` and `turn()`; `canWrite` says whether this member may change the alert. */
export function headOf(alert, { text, isAsWritten, canWrite, acts, formerReaders }) {
  const isWaitingForUs = isWaiting(alert);
  const canEnd = canWrite && alert.status === 'active' && !alert.expired;
  return h('header',
    alert.exercise && h('p', { class: 'exercise-band' }, h('b', 'EXERCISE EXERCISE EXERCISE'),
      ` ${alert.exercise.name}. Nothing on this page is real. Do not act outside the exercise.`),
    lead(alert, languageNote(alert, text, isAsWritten, acts.turn)),
    h('h1', { lang: text.lang }, h('bdi', text.title)),
    h('p', { class: 'acts' },
      !whyNot() && h('button', { class: isWaitingForUs && 'primary', onclick: acts.answer },
        isWaitingForUs ? 'Acknowledge' : 'Answer', key('a')),
      claimOf(alert, !whyNot() && alert.status === 'active' && !alert.expired, acts),
      canWrite && h('a', { class: 'button', href: `#/alert/${alert.id}/update` }, 'Update', key('u')),
      canEnd && !alert.exercise && h('button', { onclick: acts.readdress }, 'Other readers'),
      canEnd && h('button', { onclick: () => acts.end('resolve') }, 'Resolve'),
      canEnd && h('button', { onclick: () => acts.end('cancel') }, 'Cancel'),
      canWrite && alert.cancel_disputed && h('button', { onclick: acts.keep }, 'Let it hold'),
      h('button', { onclick: () => window.print() }, 'Print'),
      formerReaders.length > 0 && h('b', { class: 'tag warn' }, `The version before was already delivered to ${formerReaders.join(', ')}.`),
      warnings(alert)));
}
