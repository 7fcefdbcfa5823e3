// The node data that the unit tests need. Import this module before the console's.

import { storage } from './globals.js';
import state, { withDefaults } from '../../console/js/lib/state.js';

export const NOW = Date.parse('2026-03-04T12:00:00Z');

export const minutesAgo = minutes =>
  new Date(NOW - minutes * 60000).toISOString();

Date.now = () => NOW;

/** Resets the state to an operator at UA, which has a link to LT, reaches PL through LT and cannot reach EE. */
export function signIn() {
  storage.clear();

  const reachabilities = {
    EE: 'unreachable',
    LT: 'linked',
    PL: 'relayed',
    UA: 'own',
  };

  state.me = {
    name: 'desk',
    member: 'UA',
    role: 'operator',
    clearance: 'amber',
  };

  state.offlineSince = null;
  state.alerts = new Map();
  state.attention = null;
  state.contacts = new Map();

  state.charter = {
    groups: { baltic: ['EE', 'LT'] },
    members: Object.keys(reachabilities).map(code => ({
      code,
      role: code === 'EE' ? 'observer' : 'member',
    })),
  };

  state.status = {
    name: 'ua-1',
    node: 'UA-key',
    store: { state: 'ok' },
    cuts: [],
    links: [{ node: 'LT-key', state: 'up', rtt_ms: 20, transport: 'quic' }],
    members: Object.entries(reachabilities).map(([member, reachability]) => ({
      member,
      reachability,
      behind: { entries: 0 },
      nodes: [{ node: `${member}-key` }],
    })),
  };
}

/** Adds an alert from LT to the state and returns it. */
export function addAlert(id, fields = {}) {
  const alert = withDefaults({
    id,
    code: 'AAAA-BBBB',
    owner: 'LT',
    title: 'Substation tripped',
    kind: 'outage',
    sectors: ['energy'],
    status: 'active',
    severity: 'severe',
    class: 'flash',
    tlp: 'green',
    issued_at: minutesAgo(1),
    ...fields,
  });

  state.alerts.set(id, alert);
  return alert;
}
