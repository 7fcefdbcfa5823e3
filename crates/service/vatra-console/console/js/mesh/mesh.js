// The mesh view, from this node's perspective: round-trip times, replication backlogs, problems and drills.

import state, { hasRole, isUnreachable, otherMembers } from '../lib/state.js';
import { h, inlineCode, patch, setChildren } from '../lib/dom.js';
import { request } from '../lib/api.js';
import { drillControls } from './drill.js';
import { formatList, formatNumber, label, rich, t } from '../lib/i18n.js';
import { peersOf } from './peers.js';
import { meshPicture } from './picture.js';
import { outageTimeline } from './timeline.js';
import { formatAgo, formatSeconds, formatTime } from '../lib/time.js';

const COLUMNS = [
  [t('common.member')],
  [t('mesh.link')],
  [t('mesh.transport')],
  [t('mesh.roundTrip'), 'number-cell'],
  [t('mesh.linkType')],
  [t('mesh.since')],
  [t('mesh.toReceive')],
  [t('mesh.toSend')],
  [t('mesh.version')],
];

function summary() {
  const others = otherMembers();
  const reachable = others.filter(member => !isUnreachable(member)).length;
  const { name, store, digest } = state.status;

  return h(
    'p',
    { class: 'sum' },
    rich('mesh.summary', { reachable, total: others.length, node: name }),
    h(
      'span',
      { title: t('mesh.fingerprint', { hash: state.charter.hash }) },
      t('mesh.charter', { epoch: state.charter.epoch }),
    ),
    h('span', t('mesh.store', { state: label('storeState', store.state) })),
    h(
      'span',
      { title: t('mesh.digestTooltip') },
      rich('mesh.digest', { digest: h('code', digest.slice(0, 8)) }),
    ),
    h('a', { class: 'link', href: '#/integrations' }, t('integrations.title')),
    h(
      'a',
      { class: 'link', href: '#/false-positives' },
      t('falsePositives.title'),
    ),
  );
}

/** @param {Peer} peer */
function linkLabel(peer) {
  if (peer.isUp) return t('mesh.connected');
  if (peer.isUnreachable) return t('member.unreachable');
  if (!peer.relays.length) return t('mesh.relayed');

  return t('mesh.relayedVia', {
    members: formatList(peer.relays.map(relay => relay.id)),
  });
}

/**
 * Renders a number of entries that remain to be replicated, with the estimated time if there is one.
 * @param {number | null} entries
 * @param {number | null} [eta]
 */
function backlog(entries, eta) {
  if (!entries) {
    return h(
      'span',
      { class: 'none' },
      entries === 0 ? '0' : t('mesh.unknown'),
    );
  }

  return [
    h('b', formatNumber(entries)),
    h(
      'small',
      ' ',
      eta ? t('mesh.eta', { duration: formatSeconds(eta) }) : t('mesh.queued'),
    ),
  ];
}

/** @param {number | null} rtt */
function rttLabel(rtt) {
  if (rtt === null) return '–';

  const milliseconds = rtt < 10 ? Math.round(rtt * 10) / 10 : Math.round(rtt);
  return t('duration.milliseconds', { milliseconds });
}

/**
 * Renders the software version of a peer, or of each of its nodes if they differ.
 * @param {Peer} peer
 */
function versions({ nodes }) {
  const distinct = new Set(nodes.map(node => node.version));
  if (distinct.size <= 1) return nodes[0]?.version ?? '–';

  return nodes.map(node => h('div', `${node.name}: ${node.version ?? '–'}`));
}

/** @param {Peer} peer */
function stateLabel(peer) {
  const link = linkLabel(peer);
  if (peer.isCut) return t('mesh.duringDrill', { state: link });

  return peer.isInMaintenance
    ? t('mesh.duringMaintenance', { state: link })
    : link;
}

/** @param {Peer} peer */
function peerRow(peer) {
  const { isUnreachable: isOff, rtt, behind } = peer;
  const cost = peer.cost ? label('linkCost', peer.cost) : '–';

  return h(
    'tr',
    { 'data-peer': peer.id, class: isOff && 'off' },
    h(
      'th',
      { scope: 'row' },
      h('b', peer.label),
      peer.name !== peer.label && peer.name,
    ),
    h('td', { class: isOff && 'strong', title: peer.reason }, stateLabel(peer)),
    h(
      'td',
      peer.transports
        .map(transport => label('transport', transport))
        .join(', ') || '–',
    ),
    h('td', { class: 'number-cell' }, rttLabel(rtt)),
    h('td', peer.cost === 'metered' ? h('b', cost) : cost),
    h('td', formatTime(peer.unreachable_since ?? peer.since)),
    h(
      'td',
      isOff ? backlog(null) : backlog(behind.entries, behind.eta_seconds),
    ),
    h(
      'td',
      isOff
        ? backlog(peer.missingEntries || null)
        : backlog(peer.missingEntries),
    ),
    h('td', versions(peer)),
  );
}

/** @param {Peer[]} peers */
function table(peers) {
  // List unreachable peers first, then relayed or lagging ones.
  /** @param {Peer} peer */
  const rank = peer => {
    if (peer.isUnreachable) return 0;
    return !peer.isUp || peer.behind.entries ? 1 : 2;
  };

  return h(
    'table',
    { class: 'members' },
    h(
      'thead',
      h(
        'tr',
        COLUMNS.map(([name, kind]) =>
          h('th', { scope: 'col', class: kind }, name),
        ),
      ),
    ),
    h('tbody', [...peers].sort((a, b) => rank(a) - rank(b)).map(peerRow)),
  );
}

/** @param {string} text */
const sentence = text =>
  inlineCode(text.replace(/^./, letter => letter.toUpperCase()));

/** @param {Api<'Issue'> & Partial<Pick<Api<'Finding'>, 'remedy'>>} finding */
export const issueItem = ({ severity, message, since, remedy }) =>
  h(
    'li',
    { class: severity },
    h(
      'p',
      h('b', sentence(message)),
      since && h('small', ' ', formatAgo(since)),
    ),
    remedy && h('p', sentence(remedy)),
  );

/** @param {Parameters<typeof issueItem>[0][]} findings */
function issues(findings) {
  return h(
    'section',
    { class: 'issues' },
    h('h2', t('mesh.problems')),
    findings.length
      ? h('ol', findings.map(issueItem))
      : h('p', t('mesh.noProblems')),
    !hasRole('operator') && h('p', { class: 'hint' }, t('mesh.remediesHidden')),
  );
}

/**
 * @param {HTMLElement} main
 * @returns {View}
 */
export function openMesh(main) {
  const report = h('div');
  const timeline = outageTimeline();
  const drill = drillControls();
  let isClosed = false;

  const page = h(
    'div',
    { class: 'mesh' },
    h('h1', { class: 'sr' }, t('mesh.title')),
    report,
    timeline.element,
    drill.element,
  );
  setChildren(main, page);

  async function load() {
    drill.render();
    timeline.refresh();

    const requests = Promise.all([
      request('GET', '/mesh'),
      hasRole('operator') && request('GET', '/doctor'),
    ]);

    // On failure, keep the previous data. The status bar reports that the node is offline.
    const [mesh, doctor] = await requests.catch(() => []);
    if (isClosed || !mesh) return;

    patch(
      report,
      summary(),
      meshPicture(mesh.data),
      table(peersOf(mesh.data)),
      issues(doctor ? doctor.data.findings : state.status.issues),
    );
  }

  load();
  return {
    title: t('mesh.title'),
    tab: '#/mesh',
    update: changes => {
      if (changes.isStatus) load();
    },
    tick: timeline.refresh,
    keys: {
      d: () =>
        /** @type {HTMLElement | null} */ (
          page.querySelector(
            'form.drill:not([hidden]) input, section.drill button',
          )
        )?.focus(),
    },
    close: () => {
      isClosed = true;
    },
  };
}
