// The status bar below the header. It lists conditions that need attention, most urgent first.

import state, {
  connectionOf,
  fullNameOf,
  integrationIssues,
  isUnreachable,
  isolatedSince,
  needsVerification,
  onDuty,
  otherMembers,
  ownContacts,
  unreachableSince,
} from './lib/state.js';
import { h, patch, required, separated } from './lib/dom.js';
import { attentionItems, callsTo, pageOf, headline } from './lib/attention.js';
import { IS_REVIEWED, formatList, rich, t } from './lib/i18n.js';
import { formatAgo, formatSeconds, formatTime } from './lib/time.js';

/** Maximum number of unreachable members that get an item each. More are combined into one item. */
const SEPARATE_ITEMS_MAX = 3;
/** The number at which the node stops counting withheld changes. */
const WITHHELD_MAX = 10_000;

const bar = required(document.getElementById('status-bar'));
bar.setAttribute('aria-label', t('statusBar.label'));

/**
 * @param {string} kind
 * @param {string} href
 * @param {...Child} messages
 */
const item = (kind, href, ...messages) =>
  h('a', { class: kind, href }, separated(' · ', ...messages));

function attention() {
  const items = attentionItems();

  const first = items.at(0);
  if (!first) return null;

  const link = item(
    first.severity,
    pageOf(first),
    rich('statusBar.attention', {
      headline: headline(first),
      ago: formatAgo(first.at),
    }),
    items.length > 1 && t('statusBar.moreAlerts', { count: items.length - 1 }),
  );

  // A new alert must not take the focus from this link or from those after it.
  link.dataset.key = 'attention';
  return link;
}

function unverifiedContacts() {
  const count = ownContacts().filter(needsVerification).length;
  return (
    count > 0 && item('late', '#/roster', t('contacts.unverified', { count }))
  );
}

function failingIntegrations() {
  const count = integrationIssues().filter(
    issue => issue.severity !== 'note',
  ).length;

  return (
    count > 0 &&
    item('late', '#/integrations', t('statusBar.integrations', { count }))
  );
}

const quarantines = () =>
  Object.entries(state.status.quarantined ?? {}).map(([origin, count]) =>
    item(
      'late',
      '#/mesh',
      count < WITHHELD_MAX
        ? rich('statusBar.quarantine', { origin, count })
        : rich('statusBar.quarantineMany', { origin, count }),
    ),
  );

const drills = () =>
  state.status.cuts.map(({ members, nodes, until, reason }) =>
    item(
      'drill',
      '#/mesh',
      members !== 'all'
        ? rich('statusBar.drill', {
            members: formatList([...members, ...nodes.map(node => node.name)]),
            time: formatTime(until),
            reason,
          })
        : rich('statusBar.drillAll', { time: formatTime(until), reason }),
    ),
  );

const maintenance = () =>
  (state.status.maintenance ?? []).map(
    ({ scope, name, site, member, until, reason }) => {
      const time = formatTime(until);
      return item(
        'drill',
        '#/mesh',
        scope === 'site'
          ? rich('statusBar.siteMaintenance', { site, member, time })
          : rich('statusBar.nodeMaintenance', { node: name, member, time }),
        reason,
      );
    },
  );

/** @param {Api<'Status'>} status */
function streamFailure({ name }) {
  const reason = state.streamError ?? state.attentionError;
  return (
    reason &&
    item('bad', '#/board', rich('statusBar.noUpdates', { node: name, reason }))
  );
}

/** @param {Api<'Status'>} status */
const readOnly = ({ store }) =>
  store.state !== 'ok' &&
  item(
    'bad',
    '#/mesh',
    store.reason
      ? rich('statusBar.readOnlyWithReason', { reason: store.reason })
      : rich('statusBar.readOnly'),
  );

/**
 * @param {string[]} others
 * @param {string[]} unreachable
 */
function outages(others, unreachable) {
  if (unreachable.length && unreachable.length === others.length) {
    const node = state.status.name;
    const since = isolatedSince();
    const summary = since
      ? rich('statusBar.isolatedSince', { node, time: formatTime(since) })
      : rich('statusBar.isolated', { node });

    return item('off', '#/roster', [
      summary,
      ' ',
      t('statusBar.isolatedAdvice'),
    ]);
  }
  if (unreachable.length > SEPARATE_ITEMS_MAX) {
    return item(
      'off',
      '#/roster',
      rich('statusBar.manyUnreachable', {
        count: unreachable.length,
        members: formatList(unreachable),
      }),
    );
  }

  return unreachable.map(member => {
    const since = unreachableSince(member);
    const count = callsTo(member).length;

    return item(
      'off',
      '#/roster',
      since
        ? rich('statusBar.unreachableSince', {
            member,
            time: formatTime(since),
          })
        : rich('statusBar.neverSeen', { member }),
      count > 0 &&
        rich('statusBar.reportByPhone', {
          count,
          number: onDuty(member).number ?? t('member.noPhone'),
        }),
    );
  });
}

/** @param {string[]} others */
const backlogs = others =>
  others.map(member => {
    const { entries: count, eta_seconds: eta } = connectionOf(member).behind;
    return (
      count > 0 &&
      !isUnreachable(member) &&
      item(
        'late',
        '#/mesh',
        eta
          ? rich('statusBar.syncingWithEta', {
              member,
              count,
              duration: formatSeconds(eta),
            })
          : rich('statusBar.syncing', { member, count }),
      )
    );
  });

export function renderStatusBar() {
  const { status, offlineSince } = state;
  document.body.classList.toggle('offline', offlineSince !== null);

  if (offlineSince) {
    return patch(
      bar,
      h(
        'span',
        { role: 'alert' },
        rich('statusBar.offline', {
          node: status.name,
          time: formatTime(offlineSince),
        }),
      ),
    );
  }

  const others = otherMembers();

  // A node that is starting has not connected to any peer yet. That is not an outage.
  const unreachable =
    status.state === 'starting' ? [] : others.filter(isUnreachable);
  const summary =
    status.state === 'starting'
      ? t('statusBar.starting')
      : t('statusBar.reachable', {
          reachable: others.length - unreachable.length,
          count: others.length,
        });

  patch(
    bar,
    attention(),
    drills(),
    maintenance(),
    quarantines(),
    readOnly(status),
    streamFailure(status),
    outages(others, unreachable),
    backlogs(others),
    failingIntegrations(),
    unverifiedContacts(),
    !IS_REVIEWED && h('span', { class: 'unreviewed' }, t('app.unreviewed')),
    h(
      'span',
      { class: 'reachable', title: others.map(fullNameOf).join('; ') },
      summary,
    ),
  );
}
