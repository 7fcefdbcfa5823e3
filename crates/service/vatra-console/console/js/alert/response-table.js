// The table of member responses on the alert page: delivery status, assessment and details.

import {
  isObserver,
  isUnreachable,
  marksOf,
  members,
  nameOf,
  progressOf,
  unreachableLabel,
} from '../lib/state.js';
import { h } from '../lib/dom.js';
import { formatAuthor, label, t } from '../lib/i18n.js';
import { displayStatus, statusBadge, statusLabel } from '../lib/icons.js';
import { positiveCount } from './indicators.js';
import { formatTime } from '../lib/time.js';

/**
 * Returns the members in the alert's audience, the most affected first.
 * @param {Alert} alert
 */
export function membersByImpact(alert) {
  /** @param {string} member */
  const rank = member =>
    ['affected', 'investigating', 'contained'].indexOf(
      alert.responses[member]?.assessment ?? '',
    ) + 1 || 9;

  return members()
    .filter(member => alert.audience?.includes(member) ?? true)
    .sort((a, b) => rank(a) - rank(b));
}

/**
 * Describes a request for or an offer of assistance. Text without an explicit offer counts as a request.
 * @param {Pick<Api<'ResponseView'>, 'assistance' | 'assistance_text'>} response
 */
export function assistanceLabel({ assistance, assistance_text: text }) {
  if (assistance === 'none') return null;
  if (assistance === 'offered') {
    return text
      ? t('responses.assistanceOfferedWithText', { text })
      : t('responses.assistanceOffered');
  }
  if (text) return t('responses.assistanceRequestedWithText', { text });
  return assistance === 'requested' ? t('responses.assistanceRequested') : null;
}

/** @param {Api<'ResponseView'>} response */
function responseDetails(response) {
  const assistance = assistanceLabel(response);
  const sightings = positiveCount(response);
  const advisories = (response.advisories ?? []).map(({ title, url }) =>
    title
      ? t('responses.titledAdvisory', { title, url })
      : t('responses.advisory', { url }),
  );

  return [
    response.impact?.text,
    response.note,
    assistance && h('b', assistance),
    sightings > 0 && t('responses.sightings', { count: sightings }),
    ...advisories,
    label('agreement', response.agreement),
  ]
    .filter(Boolean)
    .map(text => h('p', text));
}

/**
 * Renders the table. Until `reach` (from `/alerts/{id}/reach`) has loaded, the board's delivery marks are used.
 * @param {Alert} alert
 * @param {Api<'Reach'> | null} reach
 * @param {string[]} order
 */
export function responseTable(alert, reach, order) {
  const marks = reach ? marksOf(reach) : alert.members;

  /**
   * @param {string} member
   * @param {Api<'ResponseView'> | undefined} response
   */
  const acknowledgement = (member, response) => {
    if (response?.acknowledged && response.outdated) {
      return [
        h('b', { class: 'tag warn' }, t('tag.changed')),
        response.assessment && h('small', statusLabel(response.assessment)),
      ];
    }
    if (response?.acknowledged) {
      return [
        formatTime(response.acknowledged.at),
        h('small', formatAuthor(response.acknowledged)),
      ];
    }

    return isUnreachable(member)
      ? h('span', { class: 'hatch since' }, unreachableLabel(member))
      : '–';
  };

  /** @param {string} member */
  const row = member => {
    const response = alert.responses[member];
    return h(
      'tr',
      { class: isUnreachable(member) && 'off' },
      h(
        'th',
        { scope: 'row' },
        h('b', member),
        nameOf(member) !== member && nameOf(member),
        isObserver(member) && h('small', ' ', t('member.observer')),
      ),
      h(
        'td',
        statusBadge(
          displayStatus(progressOf({ ...alert, members: marks }, member)),
        ),
        response?.impact?.outlook &&
          h('small', label('outlook', response.impact.outlook)),
      ),
      h('td', acknowledgement(member, response)),
      h('td', response && responseDetails(response)),
    );
  };

  const columns = [
    t('common.member'),
    t('responses.status'),
    t('responses.acknowledged'),
    t('responses.details'),
  ];

  return h(
    'section',
    h(
      'table',
      { class: 'responses' },
      h('caption', t('responses.title')),
      h(
        'thead',
        h(
          'tr',
          columns.map(name => h('th', { scope: 'col' }, name)),
        ),
      ),
      h('tbody', order.map(row)),
    ),
  );
}
