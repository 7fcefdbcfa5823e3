// The column headings of the board's table, and the headings of its groups of alerts.

import {
  connectionOf,
  isObserver,
  isUnreachable,
  nameOf,
  ownMember,
  statusOf,
  unreachableLabel,
  unreachableSince,
} from '../lib/state.js';
import { h, srOnly } from '../lib/dom.js';
import { label, t } from '../lib/i18n.js';
import { severityIcon } from '../lib/icons.js';
import { formatTime } from '../lib/time.js';
import { isSearching } from './filters.js';
import { columnClass } from './row.js';

/**
 * Returns true if so many members are unreachable that their columns stay narrow and show only the time.
 * @param {string[]} columns
 */
export const hasNarrowColumns = columns =>
  columns.filter(isUnreachable).length > 2;

/**
 * Renders the `col` elements, whose classes set the widths of the columns.
 * @param {string[]} columns
 * @param {boolean} isWide
 */
export function columnWidths(columns, isWide) {
  const isNarrow = hasNarrowColumns(columns);

  const names = ['pick', 'age', 'title'];
  if (isWide) names.push('latest');
  for (const member of columns) {
    names.push(widthClass(member, isNarrow));
  }

  return names.map(name => h('col', { class: name }));
}

/**
 * @param {string} member
 * @param {boolean} isNarrow
 */
function widthClass(member, isNarrow) {
  if (isUnreachable(member) && !isNarrow) return 'off';
  if (member === ownMember()) return 'own';
  return isObserver(member) ? 'observer' : 'other';
}

/**
 * @param {string[]} columns
 * @param {boolean} isWide
 */
export function columnHeadings(columns, isWide) {
  const isNarrow = hasNarrowColumns(columns);
  const selectAll = h('input', {
    type: 'checkbox',
    'aria-label': t('selection.all'),
  });

  return h(
    'tr',
    h('td', { class: 'pick' }, h('label', selectAll)),
    h('th', { scope: 'col', class: 'age' }, t('board.age')),
    h('th', { scope: 'col' }, t('board.alert')),
    isWide && h('th', { scope: 'col' }, t('board.latestResponse')),
    columns.map(member =>
      h(
        'th',
        { scope: 'col', class: columnClass(member) },
        h('abbr', { title: nameOf(member) }, member),
        connectionNote(member, isNarrow),
      ),
    ),
  );
}

/**
 * Renders the time since which a member is unreachable, or else its backlog.
 * @param {string} member
 * @param {boolean} isNarrow
 */
function connectionNote(member, isNarrow) {
  const { behind } = connectionOf(member);
  if (!isUnreachable(member)) {
    return (
      behind.entries > 0 && h('small', { class: 'late' }, `−${behind.entries}`)
    );
  }

  const since = unreachableSince(member);
  const time = formatTime(since);
  const text = since && !isNarrow ? t('member.since', { time }) : time;
  return h(
    'small',
    h('span', { 'aria-hidden': 'true' }, text),
    srOnly(unreachableLabel(member)),
  );
}

/**
 * Identifies the group of an alert. Consecutive alerts with the same key share a heading.
 * @param {Alert} alert
 */
export function groupKey(alert) {
  if (alert.exercise && !isSearching()) return alert.exercise.name;

  const rank = statusOf(alert) === 'active' ? alert.severity : 'ended';
  return [alert.exercise?.name, rank].join();
}

/**
 * Renders the heading of the group that an alert belongs to.
 * @param {Alert} alert
 * @param {number} colspan
 */
export function groupHeading(alert, colspan) {
  const { exercise, severity } = alert;
  const hasEnded = statusOf(alert) !== 'active';
  const isExercise = exercise && !(hasEnded && isSearching());

  let title;
  if (isExercise) {
    title = h('span', t('board.exerciseGroup', { name: exercise.name }));
  } else if (hasEnded) {
    title = h('span', t('search.ended'));
  } else {
    title = [severityIcon(severity), h('span', label('severity', severity))];
  }

  return h(
    'tr',
    { class: isExercise ? 'group exercise' : 'group' },
    h('th', { colspan, scope: 'colgroup' }, title),
  );
}
