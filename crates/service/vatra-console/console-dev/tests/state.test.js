import assert from 'node:assert/strict';
import { beforeEach, test } from 'node:test';
import { addAlert, minutesAgo, signIn } from './fixtures.js';
import state, {
  byUrgency,
  isUnacknowledged,
  mayAddress,
  members,
  progressOf,
  readOnlyReason,
} from '../../console/js/lib/state.js';
import { peersOf } from '../../console/js/mesh/peers.js';

const ids = items => items.map(item => item.id);
const acknowledged = { at: minutesAgo(1), by: 'desk' };

beforeEach(signIn);

test('members are ordered with our own first and observers last', () => {
  assert.deepEqual(members(), ['UA', 'LT', 'PL', 'EE']);
});

test('the board orders real alerts first, feeds last, then by severity', () => {
  addAlert('exercise', { severity: 'extreme', exercise: { name: 'x' } });
  addAlert('feed', { severity: 'extreme', class: 'bulk' });
  addAlert('severe');
  addAlert('extreme', { severity: 'extreme' });

  assert.deepEqual(ids([...state.alerts.values()].sort(byUrgency)), [
    'extreme',
    'severe',
    'feed',
    'exercise',
  ]);
});

test('an import needs no acknowledgement', () => {
  assert.equal(isUnacknowledged(addAlert('feed', { class: 'bulk' })), false);
});

test('a raised severity needs a new acknowledgement', () => {
  assert.equal(isUnacknowledged(addAlert('own', { owner: 'UA' })), false);
  assert.equal(
    isUnacknowledged(addAlert('done', { responses: { UA: { acknowledged } } })),
    false,
  );

  assert.equal(
    isUnacknowledged(
      addAlert('raised', {
        responses: { UA: { acknowledged, outdated: true } },
      }),
    ),
    true,
  );
});

test('an update makes the mark of an affected member outdated, and removes the others', () => {
  const responses = {
    PL: { acknowledged, outdated: true, assessment: 'affected' },
    UA: { acknowledged, outdated: true, assessment: 'not-affected' },
  };
  const alert = addAlert('updated', { responses });
  assert.equal(progressOf(alert, 'PL').assessment, 'affected-outdated');
  assert.equal(progressOf(alert, 'UA').assessment, null);
});

test('an outdated acknowledgement does not hide an undelivered change', () => {
  const alert = addAlert('raised', {
    audience: ['LT', 'PL', 'UA'],
    responses: { PL: { acknowledged, outdated: true } },
  });
  assert.deepEqual(
    members().map(member => progressOf(alert, member).mark),
    ['received', 'published', 'missing', 'outside'],
  );
  assert.equal(
    progressOf({ ...alert, members: { PL: { mark: 'received' } } }, 'PL').mark,
    'received',
  );
});

test('a restricted token cannot address other members or the federation', () => {
  state.me.may_address = ['LT'];
  assert.deepEqual([['UA', 'LT'], ['PL'], null].map(mayAddress), [
    true,
    false,
    false,
  ]);
  assert.equal(readOnlyReason(), null);
  assert.notEqual(readOnlyReason(addAlert('open')), null);
});

test('a relayed peer names its relay', () => {
  const links = [
    { from: 'LT-key', to: 'UA-key', rtt_ms: 20, cost: 'metered' },
    { from: 'LT-key', to: 'PL-key', rtt_ms: 30, cost: 'normal' },
  ];
  const [lt, pl, ee] = peersOf({
    links,
    nodes: [{ key: 'LT-key', missing_entries: 3 }],
  });
  assert.deepEqual(
    [lt.isUp, lt.rtt, lt.transports, lt.cost, lt.missingEntries],
    [true, 20, ['quic'], 'metered', 3],
  );
  assert.deepEqual([pl.isUp, ids(pl.relays), pl.cost], [false, ['LT'], null]);
  assert.deepEqual([ee.isUnreachable, ee.relays], [true, []]);
});

test('a drill marks the members and nodes that it cuts off', () => {
  state.status.members.at(-1).nodes.push({ node: 'sibling-key', name: 'ua-2' });
  const peers = () => peersOf({ links: [], nodes: [] });

  state.status.cuts = [{ members: 'all', nodes: [] }];
  assert.deepEqual(ids(peers().filter(peer => !peer.isCut)), []);

  state.status.cuts = [{ members: ['LT'], nodes: [{ node: 'sibling-key' }] }];
  assert.deepEqual(ids(peers().filter(peer => peer.isCut)).sort(), [
    'LT',
    'ua-2',
  ]);
});

test('a member is in maintenance if it is excused, or all of its nodes are covered', () => {
  const [ee, lt, pl] = state.status.members;
  const until = '2026-03-04T13:00:00Z';
  ee.excused_until = until;
  lt.nodes[0].maintenance_until = until;
  pl.nodes.push({ node: 'second-key', maintenance_until: until });

  const peers = peersOf({ links: [], nodes: [] });
  assert.deepEqual(ids(peers.filter(peer => peer.isInMaintenance)).sort(), [
    'EE',
    'LT',
  ]);
});
