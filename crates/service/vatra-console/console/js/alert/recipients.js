// Recipients of an alert: the preview beside the form, and the TLP:RED confirmation.

import state, {
  connectionOf,
  currentUser,
  isUnreachable,
  mayAddress,
  members,
  nameOf,
  onDuty,
  otherMembers,
  ownMember,
  unreachableLabel,
} from '../lib/state.js';
import { h } from '../lib/dom.js';
import { openDialog } from '../lib/dialog.js';
import { TLP_LEVELS } from '../lib/enums.js';
import { formatList, label, rich, t } from '../lib/i18n.js';
import { sealedBadge, tlpBadge } from '../lib/icons.js';

/**
 * Returns the TLP levels from `lowest` up to the token's clearance.
 * @param {Tlp | null} lowest
 */
export const allowedTlpLevels = lowest =>
  TLP_LEVELS.slice(
    TLP_LEVELS.indexOf(lowest ?? 'clear'),
    TLP_LEVELS.indexOf(currentUser().clearance) + 1,
  );

/** @param {Tlp | null} tlp */
export const needsAudience = tlp => ![null, 'clear', 'green'].includes(tlp);

/** Returns the members and groups that the token may address. */
export const audienceOptions = () =>
  [
    ...otherMembers(),
    ...Object.keys(state.charter.groups).map(name => `@${name}`),
    '@all',
  ].filter(name => mayAddress(recipientsOf({ audience: [name] })));

/**
 * Returns the other members that could read the alert. A restricted alert without an audience has no recipients.
 * @param {{ tlp?: Tlp | null, audience: string[] }} values
 */
export function recipientsOf({ tlp = null, audience }) {
  if (!audience.length) return needsAudience(tlp) ? [] : otherMembers();

  const expanded = audience.flatMap(name => {
    if (name === '@all') return members();
    if (name.startsWith('@')) return state.charter.groups[name.slice(1)] ?? [];
    return name;
  });

  return otherMembers().filter(member => expanded.includes(member));
}

/**
 * Renders the recipients of a draft, with the expected delivery time for each.
 * @param {FormValues} values
 */
export function recipientsPreview(values) {
  const { tlp, severity, audience } = values;
  const recipients = recipientsOf(values);
  const count = otherMembers().length;

  // Flash alerts are sent ahead of any backlog on the link.
  const isFlash = severity === 'extreme' || severity === 'severe';

  /** @param {string} member */
  const delivery = member => {
    if (isUnreachable(member)) return unreachableLabel(member);
    return isFlash || !connectionOf(member).behind.entries
      ? t('recipients.immediate')
      : t('recipients.delayed');
  };

  const total =
    audience.length || needsAudience(tlp)
      ? rich('recipients.some', { selected: recipients.length, count })
      : rich('recipients.all', { count });

  return [
    h('h2', t('recipients.title')),
    tlp
      ? [
          h('p', { class: 'count' }, total),
          h('p', label('tlpDescription', tlp)),
        ]
      : h('p', t('recipients.selectTlp')),
    audience.length > 0 &&
      h(
        'p',
        rich('recipients.readableBy', {
          members: sealedBadge([ownMember(), ...recipients].sort()),
        }),
      ),
    audience.length > 0 &&
      recipients.length < count &&
      h('p', t('recipients.othersRelay')),
    h(
      'ul',
      { class: 'recipients' },
      recipients.map(member =>
        h(
          'li',
          { class: isUnreachable(member) ? 'later' : 'now' },
          h('b', member),
          h('span', nameOf(member)),
          h('small', delivery(member)),
        ),
      ),
    ),
    recipients
      .filter(isUnreachable)
      .map(member =>
        h(
          'p',
          { class: 'call hatch-edge', 'data-label': onDuty(member).tlp },
          h('b', t('recipients.call', { member: nameOf(member) })),
          h(
            'span',
            { class: 'number' },
            onDuty(member).number ?? t('member.noPhone'),
          ),
        ),
      ),
  ];
}

/**
 * Renders the label and the readers that the node's dry run has found.
 * @param {Api<'ReleasedAlert'>} preview
 */
export const addressingLine = ({ tlp, audience }) =>
  h(
    'p',
    tlpBadge(tlp),
    ' ',
    audience
      ? rich('recipients.readableBy', { members: sealedBadge(audience) })
      : t('readdress.federation'),
  );

/**
 * Asks for confirmation before a TLP:RED alert is sent. Resolves to true if the user confirms.
 * @param {Pick<FormValues, 'tlp' | 'audience'>} values
 * @returns {Promise<boolean>}
 */
export const confirmRed = values =>
  new Promise(resolve => {
    const dialog = openDialog(
      { class: 'prompt', 'aria-label': t('recipients.confirmLabel') },
      [
        h(
          'p',
          rich('recipients.confirm', {
            tlp: tlpBadge('red'),
            members: formatList(recipientsOf(values).map(nameOf)),
          }),
        ),
        h(
          'p',
          { class: 'reason' },
          h('button', { onclick: () => dialog.close() }, t('common.back')),
          h(
            'button',
            { class: 'primary', onclick: () => dialog.close('yes') },
            t('recipients.confirmSubmit'),
          ),
        ),
      ],
      () => resolve(dialog.returnValue === 'yes'),
    );
  });

/**
 * Returns a warning if a write result lists members that have no key for the alert.
 * @param {Api<'WriteResult'>} result
 */
export const missingKeyWarning = ({ without_key: codes }) =>
  codes && t('recipients.missingKey', { members: formatList(codes) });

/**
 * Returns the members that can read `before` but not `after`.
 * @param {Pick<Alert, 'audience'>} before
 * @param {Pick<Alert, 'audience'>} after
 */
export const removedRecipients = (before, after) =>
  (before.audience ?? members()).filter(
    member => after.audience && !after.audience.includes(member),
  );

/**
 * Names the versions of an alert that keep a lower label. A toast would disappear before the command can be copied.
 * @param {string[]} ids
 * @returns {Promise<void>}
 */
export const warnStillReadable = ids =>
  new Promise(resolve => {
    const dialog = openDialog(
      { class: 'prompt', 'aria-label': t('readdress.stillReadable') },
      [
        h('p', t('readdress.stillReadable')),
        ids.map(id =>
          h('p', h('code', `vatra erase ${id} --only-this --reason TEXT`)),
        ),
        h(
          'p',
          { class: 'reason' },
          h('button', { onclick: () => dialog.close() }, t('common.close')),
        ),
      ],
      () => resolve(),
    );
  });
