// Header of the alert page: severity, publisher, times, warnings, the instruction and the actions.

import state, {
  acceptsEdits,
  currentUser,
  nameOf,
  ownMember,
  readOnlyReason,
} from '../lib/state.js';
import { awaitsAcknowledgement } from '../lib/attention.js';
import { h, kbd } from '../lib/dom.js';
import { formatAuthor, formatList, label, rich, t } from '../lib/i18n.js';
import {
  handlingBadges,
  sealedBadge,
  severityIcon,
  tlpBadge,
} from '../lib/icons.js';
import { languageName } from '../lib/language.js';
import { markdown } from '../lib/markdown.js';
import { formatAgo, formatPeriod, formatTime } from '../lib/time.js';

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
    !isInactive &&
      alert.conflicts?.instruction &&
      tag(t('brief.disputedInstruction'), 'warn'),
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
    (alert.onset || alert.expires) && h('span', formatPeriod(alert)),
    assessment &&
      h(
        'span',
        alert.confidence
          ? t('alert.withConfidence', { assessment, percent: alert.confidence })
          : assessment,
      ),
    h('span', tlpBadge(alert.tlp), ' ', handlingBadges(alert)),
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
 * Renders the menu of the original and its translations, or else names a language that the user may not read.
 * @param {Alert} alert
 * @param {AlertText} text
 * @param {(language: string) => void} onChoose
 */
function languageNote({ lang, owner, translations = {} }, text, onChoose) {
  if (!lang) return null;

  const tags = Object.keys(translations);
  if (!tags.length) {
    return (
      text.isForeign &&
      h('span', t('tag.language', { language: languageName(lang) }))
    );
  }

  /**
   * @param {string} value
   * @param {string} caption
   */
  const option = (value, caption) =>
    h(
      'option',
      { value, selected: value === (text.outdated ?? text).lang },
      caption,
    );

  return h(
    'select',
    {
      name: 'translation',
      'data-key': 'translation',
      'aria-label': t('field.lang'),
      onchange: event => onChoose(event.target.value),
    },
    option(lang, t('alert.original', { language: languageName(lang) })),
    tags.map(tag =>
      option(
        tag,
        t('alert.translation', { language: languageName(tag), member: owner }),
      ),
    ),
  );
}

/** @param {Api<'Claim'> | undefined} claim */
const isOwnClaim = claim =>
  claim?.by === currentUser().name && !claim.credential;

/** @param {Alert} alert */
function assignee(alert) {
  const claim = state.claims.get(alert.id);
  if (!claim) return null;

  const time = formatTime(claim.since);
  return tag(
    isOwnClaim(claim)
      ? t('alert.assignedToYou', { time })
      : t('alert.assignedTo', { name: formatAuthor(claim), time }),
  );
}

/**
 * @param {Alert} alert
 * @param {AlertActions} actions
 */
function assignmentButton(alert, actions) {
  const claim = state.claims.get(alert.id);
  if (isOwnClaim(claim)) {
    return h('button', { onclick: actions.unassign }, t('alert.unassign'));
  }

  return h(
    'button',
    {
      title: t('alert.assignTooltip', { name: currentUser().name }),
      onclick: actions.assign,
    },
    claim ? t('alert.reassign') : t('alert.assign'),
    kbd('m'),
  );
}

/**
 * Renders the menu with every action except the primary one.
 * @param {Alert} alert
 * @param {boolean} canWrite
 * @param {AlertActions} actions
 */
function actionMenu(alert, canWrite, actions) {
  const isActive = alert.status === 'active' && !alert.expired;
  const canEnd = canWrite && isActive;
  const canReaddress =
    canEnd &&
    !alert.exercise &&
    alert.kind !== 'note' &&
    alert.owner === ownMember();

  /**
   * @param {string} text
   * @param {() => void} onclick
   */
  const entry = (text, onclick) => h('button', { onclick }, text);

  return [
    h('button', { popovertarget: 'alert-menu' }, t('alert.moreActions')),
    h(
      'div',
      {
        id: 'alert-menu',
        popover: 'auto',
        onclick: () => document.getElementById('alert-menu')?.hidePopover(),
      },
      !readOnlyReason() && isActive && assignmentButton(alert, actions),
      canWrite &&
        h(
          'a',
          { class: 'button', href: `#/alert/${alert.id}/update` },
          acceptsEdits(alert) ? t('alert.edit') : t('alert.raiseLabel'),
          kbd('u'),
        ),
      canWrite &&
        acceptsEdits(alert) &&
        entry(t('translation.edit'), actions.translate),
      canReaddress && entry(t('alert.changeRecipients'), actions.readdress),
      canEnd && entry(t('alert.resolve'), () => actions.end('resolve')),
      canEnd && entry(t('alert.withdraw'), () => actions.end('cancel')),
      canWrite &&
        alert.cancel_disputed &&
        entry(t('alert.keepActive'), actions.keepActive),
      entry(t('alert.print'), () => window.print()),
    ),
  ];
}

/**
 * @param {Alert} alert
 * @param {AlertText} text
 */
const instruction = (alert, { instruction: shown, lang }) =>
  shown &&
  h(
    'section',
    { class: 'todo' },
    h('h2', t('field.instruction')),
    h(
      'div',
      {
        class: 'markdown',
        lang: shown === alert.instruction ? alert.lang : lang,
      },
      markdown(shown),
    ),
  );

/**
 * Renders the header. `actions` has the button handlers; `canWrite` is true if this member may edit the alert.
 * @param {Alert} alert
 * @param {{ text: AlertText, canWrite: boolean, actions: AlertActions, formerRecipients: string[], newerId?: string, endReason?: string }} page
 */
export function alertHeader(
  alert,
  { text, canWrite, actions, formerRecipients, newerId, endReason },
) {
  const needsAck = awaitsAcknowledgement(alert);

  return h(
    'header',
    alert.exercise &&
      h(
        'p',
        { class: 'exercise-band' },
        rich('alert.exerciseBanner', { name: alert.exercise.name }),
      ),
    summaryLine(alert, languageNote(alert, text, actions.chooseLanguage)),
    h('h1', { lang: text.lang }, h('bdi', text.title)),
    h(
      'p',
      { class: 'warnings' },
      warnings(alert, newerId),
      endReason &&
        h('span', rich('alert.endReason', { reason: h('bdi', endReason) })),
      formerRecipients.length > 0 &&
        tag(
          t('alert.formerRecipients', {
            members: formatList(formerRecipients),
          }),
          'warn',
        ),
    ),
    // The wrapper keeps the buttons in place, and the menu open, when an instruction is added.
    h('div', instruction(alert, text)),
    h(
      'div',
      { class: 'actions' },
      !readOnlyReason(alert) &&
        h(
          'button',
          { class: needsAck && 'primary', onclick: actions.respond },
          needsAck ? t('alert.acknowledge') : t('alert.respond'),
          kbd('a'),
        ),
      actionMenu(alert, canWrite, actions),
      assignee(alert),
    ),
  );
}
