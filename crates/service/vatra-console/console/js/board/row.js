// One row of the board: an alert and its status at each member.

import state, {
  isObserver,
  isUnacknowledged,
  isUnreachable,
  nameOf,
  otherMembers,
  ownMember,
  progressOf,
  readOnlyReason,
  statusOf,
  unreachableLabel,
} from '../lib/state.js';
import { h, srOnly } from '../lib/dom.js';
import { pathLabel } from '../lib/conflict-values.js';
import { formatAuthor, formatList, label, t } from '../lib/i18n.js';
import {
  displayStatus,
  outdatedTag,
  handlingBadges,
  sealedBadge,
  statusIcon,
  statusLabel,
  tlpText,
} from '../lib/icons.js';
import { languageName, textOf } from '../lib/language.js';
import { assistanceLabel } from '../alert/response-table.js';
import { formatDuration, formatPeriod, formatTime, now } from '../lib/time.js';

/** Maximum length of the name of an area in a row, in characters. */
const AREA_CHARS_MAX = 30;

/**
 * @param {Alert} alert
 * @param {string} member
 */
const statusAt = (alert, member) => displayStatus(progressOf(alert, member));

/** @param {string} member */
export function columnClass(member) {
  const kinds = [
    member === ownMember() && 'own',
    isUnreachable(member) && 'hatch',
    isObserver(member) && 'observer',
  ];

  return ['cell', ...kinds.filter(Boolean)].join(' ');
}

/**
 * @param {Alert} alert
 * @param {string} member
 */
function statusCell(alert, member) {
  const status = statusAt(alert, member);
  const needsAck = member === ownMember() && isUnacknowledged(alert);

  const prompt = () =>
    readOnlyReason(alert)
      ? h('span', { class: 'unacknowledged' }, statusIcon(status))
      : h('button', { class: 'ack', tabindex: -1 }, t('alert.acknowledge'));

  const description = [
    statusLabel(status),
    needsAck && t('filter.unacknowledged'),
    isUnreachable(member) && unreachableLabel(member),
  ];

  return h(
    'td',
    { class: columnClass(member), 'data-member': member },
    needsAck ? prompt() : statusIcon(status),
    srOnly(description.filter(Boolean).join(', ')),
  );
}

/**
 * Returns false for a response that only stores comments or cleared attention items.
 * @param {Api<'ResponseView'>} response
 */
const isAnswer = ({
  acknowledged,

  assessment,
  assistance,
  impact,
  note,
  sightings,
}) =>
  Boolean(
    acknowledged ||
      assessment ||
      assistance ||
      impact ||
      note ||
      sightings?.length,
  );

/**
 * Renders the most recent response. Only wide screens have this column.
 * @param {Alert} alert
 */
function latestResponseCell(alert) {
  const answers = Object.entries(alert.responses)
    .filter(([code, response]) => code !== alert.owner && isAnswer(response))
    .sort(([, a], [, b]) => b.modified_at.localeCompare(a.modified_at));
  if (!answers.length) return h('td', { class: 'latest' });

  const [member, response] = answers[0];

  const text =
    response.note ?? response.impact?.text ?? response.assistance_text;
  return h(
    'td',
    { class: 'latest' },
    h(
      'span',
      formatTime(response.modified_at),
      ' ',
      t('board.memberStatus', {
        member,
        status: statusLabel(statusAt(alert, member)),
      }),
    ),
    text && h('small', text),
  );
}

/**
 * @param {Alert} alert
 * @param {AlertText} text
 */
function tags(alert, text) {
  const conflicts = [...new Set(Object.keys(alert.conflicts).map(pathLabel))];
  const claim = state.claims.get(alert.id);
  const requesters = Object.keys(alert.responses).filter(
    member => alert.responses[member].assistance === 'requested',
  );
  const comments = Object.values(alert.responses).reduce(
    (sum, item) => sum + (item.comments?.length ?? 0),
    0,
  );

  return [
    outdatedTag(text),
    claim &&
      h(
        'b',
        { class: 'tag' },
        t('tag.assigned', { name: formatAuthor(claim) }),
      ),
    requesters.length > 0 &&
      h(
        'b',
        { class: 'tag' },
        t('tag.assistanceRequested', { members: formatList(requesters) }),
      ),
    conflicts.length > 0 &&
      h(
        'b',
        { class: 'tag warn' },
        t('tag.conflicts', { fields: conflicts.join(', ') }),
      ),
    alert.merged && h('b', { class: 'tag' }, t('tag.merged')),
    alert.owner_status && h('b', { class: 'tag warn' }, t('tag.formerMember')),
    alert.cancel_disputed &&
      h('b', { class: 'tag warn' }, t('tag.statusConflict')),
    alert.responses[ownMember()]?.outdated &&
      h('b', { class: 'tag warn' }, t('tag.changed')),
    alert.audience && sealedBadge(alert.audience),
    comments > 0 &&
      h('span', { class: 'tag' }, t('tag.comments', { count: comments })),
    Boolean(alert.attachments?.length) &&
      h(
        'span',
        { class: 'tag' },
        t('tag.attachments', { count: alert.attachments?.length ?? 0 }),
      ),
    text.isForeign &&
      alert.lang &&
      h(
        'span',
        { class: 'tag' },
        t('tag.language', { language: languageName(alert.lang) }),
      ),
  ];
}

/**
 * Names the recipients that lack an alert of ours. Only a telephone shows this, because it has no columns for them.
 * @param {Alert} alert
 */
function undeliveredTag(alert) {
  const missing = otherMembers().filter(
    member => progressOf(alert, member).mark === 'missing',
  );

  return (
    alert.owner === ownMember() &&
    missing.length > 0 &&
    h(
      'b',
      { class: 'tag warn undelivered' },
      t('attention.undelivered', { member: missing.join(' ') }),
    )
  );
}

/**
 * Returns the first area and an onset that is still ahead, which tell the warnings of one storm apart.
 * @param {Alert} alert
 */
function circumstances({ areas = [], onset }) {
  const [first, ...others] = areas.map(area => area.description);
  const name =
    first?.length > AREA_CHARS_MAX
      ? `${first.slice(0, AREA_CHARS_MAX)}…`
      : first;
  const isAhead = onset && Date.parse(onset) > now();

  return [
    others.length ? `${name} +${others.length}` : name,
    isAhead && formatPeriod({ onset }),
  ].filter(Boolean);
}

/**
 * Renders the other alerts of the same publisher about the same item.
 * @param {Api<'SameItem'>[]} others
 */
const duplicates = others =>
  others.length > 0 &&
  h(
    'details',
    h('summary', t('board.duplicates', { count: others.length })),
    others.map(({ id, title }) =>
      h('a', { href: `#/alert/${id}` }, h('bdi', title)),
    ),
  );

/**
 * Renders a row. `columns` lists the members in column order, and `isWide` adds the latest response.
 * @param {string} id
 * @param {Alert | null} alert
 * @param {string[]} columns
 * @param {boolean} isWide
 * @param {boolean} isNew
 */
export function alertRow(id, alert, columns, isWide, isNew) {
  // The alert was removed while the user was interacting with the list. Keep a placeholder so that no row moves.
  if (!alert) {
    return h(
      'tr',
      { 'data-id': id, class: 'ended' },
      h('td', { class: 'pick' }),
      h('td', { class: 'age' }, t('board.ended')),
      h(
        'th',
        { scope: 'row', colspan: columns.length + (isWide ? 2 : 1) },
        h('a', { href: `#/alert/${id}` }, t('board.inactive')),
      ),
    );
  }

  const text = textOf(alert);
  const prefix = t('board.rowLabel', {
    severity: label('severity', alert.severity),
    member: nameOf(alert.owner),
  });
  const categories = [
    label('kind', alert.kind),
    ...alert.sectors.map(sector => label('sector', sector)),
  ];
  const ended = statusOf(alert) !== 'active';

  return h(
    'tr',
    {
      'data-id': id,
      class: `${ended ? 'ended' : alert.severity}${alert.exercise ? ' exercise' : ''}`,
    },
    h(
      'td',
      { class: 'pick' },
      h(
        'label',
        h('input', {
          type: 'checkbox',
          'aria-label': t('selection.row', { code: alert.code }),
        }),
      ),
    ),
    h(
      'td',
      { class: 'age' },
      h(
        'b',
        { 'data-badge': isNew && t('board.newBadge') },
        formatDuration(now() - Date.parse(alert.issued_at)),
      ),
      h('small', formatTime(alert.issued_at)),
    ),
    h(
      'th',
      { scope: 'row', 'data-label': alert.tlp },
      h(
        'a',
        { href: `#/alert/${id}`, title: text.title },
        srOnly(`${prefix} `),
        h('span', { class: 'owner', 'aria-hidden': 'true' }, alert.owner),
        h('bdi', { lang: text.lang }, text.title),
      ),
      h(
        'small',
        // The label comes first, because a narrow screen cuts off the end of this line.
        !['green', 'clear'].includes(alert.tlp) &&
          h('b', { class: 'tag label' }, tlpText(alert.tlp)),
        handlingBadges(alert),
        [...circumstances(alert), ...categories].join(' · '),
        ended &&
          alert.exercise &&
          h(
            'b',
            { class: 'tag' },
            t('form.exercise', { name: alert.exercise.name }),
          ),
        !ended && undeliveredTag(alert),
        tags(alert, text),
        h('span', { class: 'code' }, alert.code),
      ),
      duplicates(alert.same_item ?? []),
    ),
    isWide && latestResponseCell(alert),
    ended
      ? h(
          'td',
          { class: 'cell', colspan: columns.length },
          h('b', label('alertStatus', statusOf(alert))),
        )
      : columns.map(member => statusCell(alert, member)),
  );
}

/**
 * Updates `row` in place to match `updated`. Member cells that changed are highlighted briefly.
 * @param {HTMLElement} row
 * @param {HTMLElement} updated
 */
export function patchRow(row, updated) {
  row.className = updated.className;
  updated
    .querySelector('details')
    ?.toggleAttribute('open', row.querySelector('details[open]') !== null);

  const cells = /** @type {HTMLElement[]} */ ([...updated.children]);
  for (const [index, next] of cells.entries()) {
    const old = /** @type {HTMLElement | undefined} */ (row.children[index]);
    old?.classList.remove('changed');
    if (!old) {
      row.append(next);
      continue;
    }
    if (old.isEqualNode(next)) continue;

    const hadFocus = old.contains(document.activeElement);
    const isSameMember =
      next.dataset.member && next.dataset.member === old.dataset.member;
    if (isSameMember && old.textContent !== next.textContent) {
      next.classList.add('changed');
    }

    old.replaceWith(next);
    if (hadFocus) next.querySelector('a')?.focus({ preventScroll: true });
  }

  while (row.children.length > cells.length) {
    row.lastElementChild?.remove();
  }
}

/**
 * Describes a member's cell in one line.
 * @param {Alert} alert
 * @param {string} code
 */
export function describeCell(alert, code) {
  const response = alert.responses[code];
  const member = `${code} ${nameOf(code)}`;
  const status = statusLabel(statusAt(alert, code));

  return [
    isUnreachable(code)
      ? t('board.lastKnownStatus', { member, status })
      : t('board.memberStatus', { member, status }),
    isUnreachable(code) && unreachableLabel(code),
    response?.acknowledged &&
      t('response.acknowledgedBy', {
        time: formatTime(response.acknowledged.at),
        name: formatAuthor(response.acknowledged),
      }),
    response?.outdated && t('tag.changed'),
    response?.impact?.text,
    response?.note,
    assistanceLabel({ assistance: response?.assistance }),
  ]
    .filter(Boolean)
    .join(' · ');
}
