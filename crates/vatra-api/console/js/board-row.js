// One row of the board: an alert and its status at each member.

import state, {
  isObserver,
  isUnacknowledged,
  isUnreachable,
  nameOf,
  ownMember,
  progressOf,
  readOnlyReason,
  unreachableLabel,
} from './state.js';
import { h, srOnly } from './dom.js';
import { formatList, label, t } from './i18n.js';
import { displayStatus, sealedBadge, statusIcon, statusLabel, tlpText } from './icons.js';
import { languageName, textOf } from './language.js';
import { assistanceLabel } from './response-table.js';
import { formatDuration, formatTime, now } from './time.js';

/**
 * @param {Alert} alert
 * @param {string} member
 */
const statusAt = (alert, member) => displayStatus(progressOf(alert, member));

/** @param {string} member */
export function columnClass(member) {
  const kinds = [member === ownMember() && 'own', isUnreachable(member) && 'hatch', isObserver(member) && 'observer'];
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
      : h('kbd', { class: 'ack', 'aria-hidden': 'true' }, 'a');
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
 * Renders the most recent response. Only wide screens have this column.
 * @param {Alert} alert
 */
function latestResponseCell(alert) {
  const [member, response] =
    Object.entries(alert.responses)
      .filter(([code]) => code !== alert.owner)
      .sort(([, a], [, b]) => b.modified_at.localeCompare(a.modified_at))[0] ?? [];
  if (!response) return h('td', { class: 'latest' });
  const text = response.note ?? response.impact?.text ?? response.assistance_text;
  return h(
    'td',
    { class: 'latest' },
    h(
      'span',
      formatTime(response.modified_at),
      ' ',
      t('board.memberStatus', { member, status: statusLabel(statusAt(alert, member)) }),
    ),
    text && h('small', text),
  );
}

/**
 * @param {Alert} alert
 * @param {boolean} isForeign
 */
function tags(alert, isForeign) {
  const conflicts = Object.keys(alert.conflicts).map(field => label('field', field));
  const claim = state.claims.get(alert.id);
  const requesters = Object.keys(alert.responses).filter(member => alert.responses[member].assistance === 'requested');
  return [
    claim && h('b', { class: 'tag' }, t('tag.assigned', { name: claim.by })),
    requesters.length > 0 &&
      h('b', { class: 'tag' }, t('tag.assistanceRequested', { members: formatList(requesters) })),
    conflicts.length > 0 && h('b', { class: 'tag warn' }, t('tag.conflicts', { fields: conflicts.join(', ') })),
    alert.owner_status && h('b', { class: 'tag warn' }, t('tag.formerMember')),
    alert.cancel_disputed && h('b', { class: 'tag warn' }, t('tag.statusConflict')),
    alert.responses[ownMember()]?.outdated && h('b', { class: 'tag warn' }, t('tag.severityRaised')),
    !['green', 'clear'].includes(alert.tlp) && h('b', { class: 'tag' }, tlpText(alert.tlp)),
    alert.audience && sealedBadge(alert.audience),
    isForeign && alert.lang && h('span', { class: 'tag' }, t('tag.language', { language: languageName(alert.lang) })),
  ];
}

/**
 * Renders a row. `columns` lists the members in column order, and `isWide` adds the latest response.
 * @param {string} id
 * @param {string[]} columns
 * @param {boolean} isWide
 * @param {boolean} isNew
 * @param {Alert} [ended] The alert, if it is a search result that is no longer active.
 */
export function alertRow(id, columns, isWide, isNew, ended) {
  const alert = ended ?? state.alerts.get(id);
  // The alert ended while the user was interacting with the list. Keep a placeholder so that no row moves.
  if (!alert) {
    return h(
      'tr',
      { 'data-id': id, class: 'ended' },
      h('td', { class: 'age' }, t('board.ended')),
      h(
        'th',
        { scope: 'row', colspan: columns.length + (isWide ? 2 : 1) },
        h('a', { href: `#/alert/${id}` }, t('board.inactive')),
      ),
    );
  }
  const text = textOf(alert);
  const prefix = t('board.rowLabel', { severity: label('severity', alert.severity), member: nameOf(alert.owner) });
  const categories = [label('kind', alert.kind), ...alert.sectors.map(sector => label('sector', sector))];
  const status = label('alertStatus', alert.status === 'active' ? 'expired' : alert.status);
  return h(
    'tr',
    { 'data-id': id, class: `${ended ? 'ended' : alert.severity}${alert.exercise ? ' exercise' : ''}` },
    h(
      'td',
      { class: 'age' },
      h('b', { 'data-badge': isNew && t('board.newBadge') }, formatDuration(now() - Date.parse(alert.issued_at))),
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
        categories.join(' · '),
        ended?.exercise && h('b', { class: 'tag' }, t('form.exercise', { name: ended.exercise.name })),
        tags(alert, text.isForeign),
        h('span', { class: 'code' }, alert.code),
      ),
    ),
    isWide && latestResponseCell(alert),
    ended
      ? h('td', { class: 'cell', colspan: columns.length }, h('b', status))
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
  const cells = /** @type {HTMLElement[]} */ ([...updated.children]);
  for (const [index, next] of cells.entries()) {
    const old = /** @type {HTMLElement | undefined} */ (row.children[index]);
    old?.classList.remove('changed');
    if (!old) row.append(next);
    if (!old || old.isEqualNode(next)) continue;
    const hadFocus = old.contains(document.activeElement);
    const isSameMember = next.dataset.member && next.dataset.member === old.dataset.member;
    if (isSameMember && old.textContent !== next.textContent) next.classList.add('changed');
    old.replaceWith(next);
    if (hadFocus) next.querySelector('a')?.focus({ preventScroll: true });
  }
  while (row.children.length > cells.length) row.lastElementChild?.remove();
}

/**
 * Describes a member's cell in one line.
 * @param {Alert} alert
 * @param {string} code
 */
export function describeCell(alert, code) {
  const response = alert.responses[code];
  const [member, status] = [`${code} ${nameOf(code)}`, statusLabel(statusAt(alert, code))];
  return [
    isUnreachable(code) ? t('board.lastKnownStatus', { member, status }) : t('board.memberStatus', { member, status }),
    isUnreachable(code) && unreachableLabel(code),
    response?.acknowledged &&
      t('response.acknowledgedBy', { time: formatTime(response.acknowledged.at), name: response.acknowledged.by }),
    response?.outdated && t('tag.severityRaised'),
    response?.impact?.text,
    response?.note,
    assistanceLabel({ assistance: response?.assistance }),
  ]
    .filter(Boolean)
    .join(' · ');
}
