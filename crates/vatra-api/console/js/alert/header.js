// Header of the alert page: severity, publisher, times, actions and warnings.

import state, {
  currentUser,
  isUnacknowledged,
  nameOf,
  ownMember,
  readOnlyReason,
} from '../lib/state.js';
import { h, kbd } from '../lib/dom.js';
import { formatAuthor, formatList, label, rich, t } from '../lib/i18n.js';
import { sealedBadge, severityIcon, tlpBadge } from '../lib/icons.js';
import { languageName } from '../lib/language.js';
import { formatAgo, formatTime } from '../lib/time.js';

/**
 * @param {string} text
 * @param {string} [kind]
 */
const tag = (text, kind = '') => h('b', { class: `tag ${kind}` }, text);

/**
 * Renders the conditions that a reader must know about before relying on the alert.
 * @param {Alert} alert
 * @param {string | undefined} newerId
 */
function warnings(alert, newerId) {
  const { outdated } = alert.responses[ownMember()] ?? {};
  const isInactive = alert.status !== 'active' || alert.expired;

  return [
    isInactive &&
      tag(
        t('alert.inactive', {
          status: label(
            'alertStatus',
            alert.expired ? 'expired' : alert.status,
          ),
        }),
      ),
    alert.status === 'superseded' &&
      (newerId
        ? h(
            'a',
            { class: 'button', href: `#/alert/${newerId}` },
            t('alert.viewNewer'),
          )
        : tag(t('alert.newerUnavailable'))),
    outdated && tag(t('response.outdated'), 'warn'),
    alert.end_reason && tag(t('alert.endedByRemoval', { member: alert.owner })),
    alert.owner_status === 'removed' &&
      tag(t('alert.ownerRemoved', { member: alert.owner }), 'warn'),
    alert.owner_status === 'observer' &&
      tag(t('alert.ownerObserver', { member: alert.owner }), 'warn'),
    alert.forked && tag(t('alert.forked'), 'warn'),
    alert.newer_than_node && tag(t('alert.newerFormat')),
    alert.cancel_disputed && tag(t('alert.statusConflict'), 'warn'),
  ];
}

/**
 * @param {Alert} alert
 * @param {Child} language
 */
function summaryLine(alert, language) {
  const severity = label('severity', alert.severity);
  const assessment = [
    label('urgency', alert.urgency),
    label('certainty', alert.certainty),
  ]
    .filter(Boolean)
    .join(' · ');

  return h(
    'p',
    { class: 'lead' },
    h(
      'span',
      { class: 'level' },
      severityIcon(alert.severity),
      alert.exercise ? t('alert.exerciseSeverity', { severity }) : severity,
    ),
    h(
      'span',
      t('alert.origin', {
        kind: label('kind', alert.kind),
        member: nameOf(alert.owner),
      }),
    ),
    h(
      'span',
      t('alert.issued', {
        time: formatTime(alert.issued_at),
        ago: formatAgo(alert.issued_at),
      }),
    ),
    alert.onset &&
      h('span', t('alert.onset', { time: formatTime(alert.onset) })),
    assessment &&
      h(
        'span',
        alert.confidence
          ? t('alert.withConfidence', { assessment, percent: alert.confidence })
          : assessment,
      ),
    tlpBadge(alert.tlp),
    alert.audience && sealedBadge(alert.audience),
    language,
    h('span', { class: 'grow' }),
    h(
      'span',
      { class: 'reference' },
      rich('alert.reference', { code: alert.code }),
    ),
  );
}

/**
 * Names a language that the user may not read, or renders a toggle between the translation and the original.
 * @param {Alert} alert
 * @param {AlertText} text
 * @param {boolean} showsOriginal
 * @param {() => void} onToggle
 */
function languageNote(alert, text, showsOriginal, onToggle) {
  if (showsOriginal) {
    return h(
      'button',
      { class: 'quiet', onclick: onToggle },
      t('alert.showTranslation'),
    );
  }
  if (!alert.lang) return null;
  if (text.isForeign) {
    return h('span', t('tag.language', { language: languageName(alert.lang) }));
  }

  return (
    text.isTranslated &&
    h(
      'button',
      { class: 'quiet', onclick: onToggle },
      t('alert.showOriginal', {
        member: alert.owner,
        language: languageName(alert.lang),
      }),
    )
  );
}

/**
 * Renders the current assignee and the button that changes the assignment.
 * @param {Alert} alert
 * @param {boolean} canAssign
 * @param {AlertActions} actions
 */
function assignment(alert, canAssign, actions) {
  const claim = state.claims.get(alert.id);
  const isMine = claim?.by === currentUser().name && !claim.credential;
  const time = formatTime(claim?.since);

  return [
    claim &&
      h(
        'b',
        { class: 'tag' },
        isMine
          ? t('alert.assignedToYou', { time })
          : t('alert.assignedTo', { name: formatAuthor(claim), time }),
      ),
    canAssign &&
      !isMine &&
      h(
        'button',
        {
          title: t('alert.assignTooltip', { name: currentUser().name }),
          onclick: actions.assign,
        },
        claim ? t('alert.reassign') : t('alert.assign'),
        kbd('m'),
      ),
    canAssign &&
      isMine &&
      h('button', { onclick: actions.unassign }, t('alert.unassign')),
  ];
}

/**
 * Renders the header. `actions` has the button handlers; `canWrite` is true if this member may edit the alert.
 * @param {Alert} alert
 * @param {{ text: AlertText, showsOriginal: boolean, canWrite: boolean, actions: AlertActions, formerRecipients: string[], newerId?: string }} page
 */
export function alertHeader(
  alert,
  { text, showsOriginal, canWrite, actions, formerRecipients, newerId },
) {
  const needsAck = isUnacknowledged(alert);
  const isActive = alert.status === 'active' && !alert.expired;
  const canEnd = canWrite && isActive;

  return h(
    'header',
    alert.exercise &&
      h(
        'p',
        { class: 'exercise-band' },
        rich('alert.exerciseBanner', { name: alert.exercise.name }),
      ),
    summaryLine(
      alert,
      languageNote(alert, text, showsOriginal, actions.toggleOriginal),
    ),
    h('h1', { lang: text.lang }, h('bdi', text.title)),
    h(
      'p',
      { class: 'actions' },
      !readOnlyReason(alert) &&
        h(
          'button',
          { class: needsAck && 'primary', onclick: actions.respond },
          needsAck ? t('alert.acknowledge') : t('alert.respond'),
          kbd('a'),
        ),
      assignment(alert, !readOnlyReason() && isActive, actions),
      canWrite &&
        h(
          'a',
          { class: 'button', href: `#/alert/${alert.id}/update` },
          t('alert.edit'),
          kbd('u'),
        ),
      canWrite &&
        h('button', { onclick: actions.translate }, t('translation.edit')),
      canEnd &&
        !alert.exercise &&
        alert.owner === ownMember() &&
        h(
          'button',
          { onclick: actions.readdress },
          t('alert.changeRecipients'),
        ),
      canEnd &&
        h(
          'button',
          { onclick: () => actions.end('resolve') },
          t('alert.resolve'),
        ),
      canEnd &&
        h(
          'button',
          { onclick: () => actions.end('cancel') },
          t('alert.withdraw'),
        ),
      canWrite &&
        alert.cancel_disputed &&
        h('button', { onclick: actions.keepActive }, t('alert.keepActive')),
      h('button', { onclick: () => window.print() }, t('alert.print')),
      formerRecipients.length > 0 &&
        tag(
          t('alert.formerRecipients', {
            members: formatList(formerRecipients),
          }),
          'warn',
        ),
      warnings(alert, newerId),
    ),
  );
}
